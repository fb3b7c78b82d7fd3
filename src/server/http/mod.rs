//! The HTTP endpoints of the admin port.

pub mod health;
pub mod metrics;
