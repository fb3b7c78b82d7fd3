//! The metrics of the schema registry.

use crate::admin::NodeServices;
use crate::telemetry::Exposition;

pub(super) fn write(services: &NodeServices, out: &mut Exposition) {
    let mut requests = out.counter(
        "dohle_schema_registry_requests_total",
        "Schema registry requests that this node received from clients, by the class of their HTTP status.",
    );
    for ((request, class), count) in services.schema_registry.request_counts() {
        requests.sample(&[("request", &request), ("status", &format!("{class}xx"))], count);
    }
    let Some(shard) = services.broker.as_ref().and_then(|broker| broker.coordinators().registry_shard()) else {
        return;
    };
    let counts = shard.counts();
    out.gauge("dohle_schema_registry_subjects", "Subjects in this broker's replica of the schema registry.")
        .value(counts.subjects);
    out.gauge("dohle_schema_registry_versions", "Subject versions in this broker's replica of the schema registry.")
        .value(counts.versions);
    out.gauge("dohle_schema_registry_schemas", "Distinct schemas in this broker's replica of the schema registry.")
        .value(counts.schemas);
}
