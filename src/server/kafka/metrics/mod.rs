//! Counts the requests, errors and connections of the Kafka port.

pub(crate) mod port;
pub(crate) mod request_errors;
pub mod request_times;
