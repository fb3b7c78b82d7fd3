//! Tests of TLS, SASL, ACLs and quotas.
mod acls;
mod admin;
mod apis;
mod authorization;
pub mod certificates;
pub mod commands;
mod conversion;
mod peers;
mod principal;
mod quotas;
mod raft;
mod relay;
mod rollback;
mod rotation;
mod sasl;
mod secrets;
mod tls;
mod validate;
