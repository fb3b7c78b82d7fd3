//! Authentication, authorization and quota logic that performs no I/O.
//!
//! The `server` module runs this logic for the Kafka and admin ports, and `tls` provides TLS. Users, ACLs and quotas
//! are stored in `metadata`.

pub mod authorizer;
pub mod certificate;
pub(crate) mod delegation;
pub mod login;
pub mod oauth;
pub mod plain;
mod principal;
pub(crate) mod quota;
pub mod scram;
pub mod secret;

pub use crate::config::jaas;
pub use principal::Principal;
