//! Tests of TLS, SASL, ACLs and quotas.
mod acls;
mod admin;
mod apis;
pub mod certificates;
mod commands;
mod conversion;
mod peers;
mod quotas;
mod sasl;
mod tls;
