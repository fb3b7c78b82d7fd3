//! The metrics of mirrors. Like the findings, the gauges cover the whole cluster, so every node reports the same ones.
//!
//! A figure that is unknown has no sample, because zero would mean that the mirror has caught up.

use crate::admin::findings::ClusterState;
use crate::admin::mirror_status::describe;
use crate::grpc::admin::MirrorStatus;
use crate::telemetry::Exposition;

pub(super) fn write(state: &ClusterState, out: &mut Exposition) {
    let mirrors = state.image.mirrors().iter();
    let statuses: Vec<_> = mirrors.map(|it| describe(&state.image, it, state.mirrors.get(&it.id), false)).collect();
    if !statuses.is_empty() {
        write_gauges(&statuses, out);
        write_copied_bytes(state, out);
    }
}

fn write_gauges(statuses: &[MirrorStatus], out: &mut Exposition) {
    let mut gauge = |name, help, value: &dyn Fn(&MirrorStatus) -> Option<f64>| {
        let mut metric = out.gauge(name, help);
        for status in statuses.iter().filter(|status| !status.is_promoted) {
            if let Some(value) = value(status) {
                metric.sample(&[("mirror", &status.name)], value);
            }
        }
    };
    gauge("dohle_mirror_lag_records", "Offsets that a mirror has yet to copy, in the whole cluster.", &|it| {
        it.lag_records.map(|records| records as f64)
    });
    gauge("dohle_mirror_lag_seconds", "Longest time since one of a mirror's partitions was complete.", &|it| {
        it.lag_ms.map(to_seconds)
    });
    gauge("dohle_mirror_offsets_age_seconds", "Age of the group offsets that a mirror has copied.", &|it| {
        it.offsets_age_ms.map(to_seconds)
    });
    gauge("dohle_mirror_stopped_partitions", "Partitions that a mirror has stopped, in the whole cluster.", &|it| {
        Some(it.stopped_partitions as f64)
    });
}

fn write_copied_bytes(state: &ClusterState, out: &mut Exposition) {
    let mut metric = out.counter("dohle_mirror_copied_bytes_total", "Bytes that this broker has copied for a mirror.");
    for mirror in state.image.mirrors().iter() {
        if let Some(bytes) = state.mirrors.get(&mirror.id).and_then(|observation| observation.own_copied_bytes) {
            metric.sample(&[("mirror", &mirror.name)], bytes);
        }
    }
}

fn to_seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::admin::mirror_status::tests::{Change, Fixture, MIRROR};

    fn scrape(change: Change) -> String {
        let mut fixture = Fixture::new();
        change(&mut fixture);
        let mirrors = Arc::new([(MIRROR, fixture.observation)].into());
        let mut out = Exposition::default();
        write(&ClusterState { image: Arc::new(fixture.image), mirrors, ..ClusterState::default() }, &mut out);
        out.into_text()
    }

    #[test]
    fn an_unknown_lag_has_no_sample() {
        assert!(scrape(|it| it.leader().source_end = Some(130)).contains("lag_records{mirror=\"old\"} 30\n"));
        assert!(!scrape(|it| it.leader().source_end = None).contains("lag_records{"));
    }
}
