//! Metrics for client requests by API, and for client connections by listener.

use std::time::Duration;

use crate::server::kafka::PortMetrics;
use crate::telemetry::Exposition;

/// The quantiles that Kafka reports, each with its value in thousandths.
const QUANTILES: [(&str, u64); 6] =
    [("0.50", 500), ("0.75", 750), ("0.95", 950), ("0.98", 980), ("0.99", 990), ("0.999", 999)];

pub fn write(port: &PortMetrics, out: &mut Exposition) {
    let by_api = port.times.by_api();
    let mut count = out.counter("kafka_network_requestmetrics_requests_total", "Completed requests.");
    by_api.iter().for_each(|(api, times)| count.sample(&[("request", api)], times.count));
    let mut quantiles = out.gauge(
        "kafka_network_requestmetrics_totaltimems",
        "Request latency over the last one to two minutes, in milliseconds.",
    );
    for (api, times) in &by_api {
        for (quantile, thousandths) in QUANTILES {
            let Some(latency) = times.quantile(thousandths) else { continue };
            quantiles.sample(&[("request", api), ("quantile", &quantile)], milliseconds(latency));
        }
    }
    let mut total = out.counter("dohle_request_seconds_total", "Total time spent on requests, in seconds.");
    by_api.iter().for_each(|(api, times)| total.sample(&[("request", api)], times.total.as_secs_f64()));
    let mut errors = out.counter("kafka_network_requestmetrics_errors_total", "Errors returned in responses.");
    for ((api, error), count) in port.errors.counts() {
        errors.sample(&[("request", &api), ("error", &error)], count);
    }
    let mut open = out.gauge("kafka_server_socket_server_metrics_connection_count", "Open client connections.");
    for (listener, connections) in port.connection_quotas.open_connections() {
        open.sample(&[("listener", &listener)], connections);
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
