//! The request and connection metrics of the Kafka port.
//!
//! To add a metric, add a field here, update it through the listener's context, export it in
//! `server/http/metrics/requests.rs`, and test it in `tests/it/kafka_api/metrics.rs`.

use super::request_errors::RequestErrors;
use super::request_times::RequestTimes;
use crate::server::kafka::transport::connection_quotas::ConnectionQuotas;

/// The metrics of all listeners combined. Clones share the same counters.
#[derive(Clone)]
pub struct PortMetrics {
    pub times: RequestTimes,
    pub errors: RequestErrors,
    pub connection_quotas: ConnectionQuotas,
}
