//! TLS for the Kafka, admin and peer ports, and for Dohle's own clients.
//!
//! [`accept`] and [`connect`] wrap a connection in TLS. The result is a connection again, so the code above this module
//! does not know whether it is encrypted. [`ServerTls`] and [`client_config`] turn Kafka's `ssl.*` settings into rustls
//! configurations. `authority.rs` is the cluster's own certificate authority.
//!
//! The cryptography provider and the clock are passed to every configuration, because a process may run several nodes.

pub mod authority;
mod chain;
mod client;
mod provider;
mod server;
mod stores;
mod stream;
pub(crate) mod token;

pub use client::client_config;
pub use provider::TlsError;
pub(crate) use provider::{client_builder, provider, server_builder};
pub use server::ServerTls;
pub use stores::{StoreFiles, TlsSettings};
pub(crate) use stream::{HANDSHAKE_BYTE, peek};
pub use stream::{accept, connect};

#[cfg(test)]
mod tests;
