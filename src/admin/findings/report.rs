//! Describes what only this node knows, for the findings of any node.
//!
//! A report is built on Raft's thread, and matters most when a disk hangs. This code therefore does no I/O and takes no
//! partition lock. Anything slower must run on another thread, and give up within `MAX_REPORT_WAIT`.

use std::path::Path;
use std::time::Duration;

use crate::admin::group_lag::{TieringDelays, shorten_error};
use crate::admin::handle::JoinedNode;
use crate::admin::{NodeServices, convert};
use crate::base::error::HintedError;
use crate::base::time::to_millis;
use crate::broker::{Broker, DiskCondition};
use crate::config::key;
use crate::grpc::controller::{CertificateReport, DamagedRemoteObject, DiskReport, NodeReport, RemoteReport};

/// How long a report may wait for one of its parts. The parts wait at the same time.
pub(super) const MAX_REPORT_WAIT: Duration = Duration::from_secs(1);

/// The offline replicas that a report names. A failed disk takes many offline for the same reason.
const MAX_OFFLINE_EXAMPLES: usize = 5;

pub(super) async fn describe(node: &JoinedNode) -> NodeReport {
    // The index is read first, so that the rest of the report is at least as new.
    let applied_index = node.services.images.borrow().applied().0;
    let mut report = node.services.broker.as_ref().map(describe_broker).unwrap_or_default();
    report.applied_index = applied_index;
    report.remote = describe_remote(&node.services);
    if let Some(broker) = &node.services.broker
        && let Some(lag) = node.group_lag.measure(broker, MAX_REPORT_WAIT).await
    {
        report.groups = Some(lag.report.clone());
        report.stuck_move_targets = lag.moves.stuck_nodes().map(|target| target.0).collect();
        report.hanging_transactions = lag.hanging.list().cloned().collect();
        if report.remote.is_some() || !lag.tiering.waiting_leaders.is_empty() {
            add_delays(report.remote.get_or_insert_default(), &lag.tiering);
        }
        for disk in &mut report.disks {
            disk.replica_bytes = lag.disk_use.replica_bytes(Path::new(&disk.path));
        }
    }
    report.certificates = describe_certificates(&node.services);
    report
}

fn describe_broker(broker: &Broker) -> NodeReport {
    // This is read first, so that a log that fails to open in between is in at least one of the two counts.
    let opening_logs = broker.count_opening_logs() as u64;
    let (offline_replicas, examples) = broker.sample_offline_replicas(MAX_OFFLINE_EXAMPLES);
    NodeReport {
        opening_logs,
        disks: broker.disk_conditions().into_iter().map(describe_disk).collect(),
        offline_replicas: offline_replicas as u64,
        offline_examples: examples.into_iter().map(convert::offline_replica).collect(),
        max_metadata_bytes: Some(broker.settings().number(key!("dohle.metadata.max.bytes")).unsigned_abs()),
        ..NodeReport::default()
    }
}

fn describe_disk(disk: DiskCondition) -> DiskReport {
    DiskReport {
        path: disk.path.display().to_string(),
        directory_id: disk.id.map(|id| id.to_string()),
        failure: disk.failure.map(|cause| cause.to_string()),
        is_stalled: disk.is_stalled,
        is_cordoned: disk.is_cordoned,
        free_bytes: disk.space.map_or(0, |space| space.free),
        total_bytes: disk.space.map_or(0, |space| space.total),
        growth_bytes_per_second: disk.growth_bytes_per_second,
        replica_bytes: None,
    }
}

fn describe_remote(services: &NodeServices) -> Option<RemoteReport> {
    let broker = services.broker.as_ref()?;
    let access = broker.remote()?;
    let status = services.remote.as_ref()?.status();
    let counts = access.stats().snapshot();
    let now = broker.world().clock.now();
    let to_text = |error: HintedError| shorten_error(&error.message);
    let damaged = counts.damaged.into_iter().map(|object| {
        let error = shorten_error(&object.error.to_string());
        DamagedRemoteObject { key: object.key, error }
    });
    Some(RemoteReport {
        url: access.url().to_owned(),
        sees_marker: status.sees_marker,
        misses_marker: status.misses_marker,
        check_error: status.claim_error.map(to_text),
        check_interval_ms: broker.settings().number(key!("dohle.remote.check.interval.ms")).unsigned_abs(),
        request_error: counts.last_error.as_ref().map(|error| shorten_error(&error.message)),
        request_error_age_ms: counts.last_error.as_ref().map_or(0, |error| to_millis(error.age)),
        damaged: damaged.collect(),
        backup_age_ms: status.backup.written_at.map(|time| now.ms_since(time)),
        offsets_age_ms: status.backup.offsets_read_at.map(|time| now.ms_since(time)),
        offsets_held_back_by: status.backup.held_back_by.as_deref().map(shorten_error),
        backup_error: status.backup_error.map(to_text),
        sweep_error: status.sweep_error.map(to_text),
        kept_bytes: status.kept_bytes,
        ..RemoteReport::default()
    })
}

fn add_delays(report: &mut RemoteReport, delays: &TieringDelays) {
    report.uploads.clone_from(&delays.uploads);
    report.waiting_leaders.clone_from(&delays.waiting_leaders);
    report.waiting_followers.clone_from(&delays.waiting_followers);
}

fn describe_certificates(services: &NodeServices) -> Vec<CertificateReport> {
    let listeners = services.kafka.iter().flat_map(|port| port.tls.iter());
    let expiries = listeners.filter_map(|(listener, tls)| Some((listener.clone(), tls.expiry()?)));
    expiries.map(|(listener, expiry)| CertificateReport { listener, expiry_ms: expiry.0 }).collect()
}
