//! The ports that Kafka clients, schema registry clients and other nodes connect to. The admin port is in `admin`.
//!
//! A handler decodes a request, checks its permissions, calls the broker or the controller, and encodes the response.
//! This module keeps only the state of its clients: connections, logins, fetch sessions and quotas.
//!
//! The admin port shares the code that checks a caller (`authorizer.rs`, `login.rs` and `http_auth/`), and the audit
//! log (`audit.rs`).

pub mod audit;
pub mod authorizer;
pub(crate) mod handshake_slots;
pub(crate) mod http_auth;
pub mod kafka;
pub(crate) mod lazy_reactor;
pub mod limits;
pub mod login;
pub mod mirror;
pub mod peer_port;
pub mod peer_services;
pub mod plaintext;
pub mod registry;
pub(crate) mod relay;
pub mod remote;
pub mod security;
