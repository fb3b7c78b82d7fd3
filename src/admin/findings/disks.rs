//! The findings about log directories that have failed, hang, run out of space, or are used unevenly, and about a
//! data directory that runs out of space.

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::phrases::{format_period, format_size};
use super::state::ClusterState;
use crate::admin::election_wait::advise_before_stop;
use crate::base::ids::NodeId;
use crate::grpc::controller::{DiskReport, NodeReport};
use crate::metadata::configs::ConfigScope;

/// A disk needs at least this share of free space to be suggested for the replicas of a fuller one.
const AMPLE_FREE_PERCENT: u64 = 25;

/// A disk with less than 2.5 times the minimum share of free space is nearly full if it fills within this time.
/// Retention frees space in steps, so the growth of the last minutes predicts little for a disk that has more room.
const FILL_WARNING_SECONDS: u64 = 6 * 60 * 60;

/// The difference in free space, in percentage points, from which the disks of one node count as uneven.
const SKEW_PERCENT: u64 = 30;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    for node in state.image.nodes().iter() {
        let id = node.id;
        let found_before = findings.len();
        let report = state.report_of(id).filter(|report| !report.is_starting);
        let disks = report.map_or(&[][..], |report| report.disks.as_slice());
        let min_free = min_free_percent(state, id);

        // The metadata also has the failures of a node that is down, but not their causes. A node that reports is
        // believed instead, because it cannot update the metadata without an active controller.
        if report.is_none() {
            findings.extend(node.failed_log_dirs.iter().map(|path| describe_failure(id, path, None)));
        }
        for path in &node.full_log_dirs {
            let sentence = format!("Node {id} is out of disk space in {path}, so it rejects writes there.");
            let finding = Finding::new(Id::DiskFull, Resource::Node(id), sentence).with_evidence("directory", path);
            findings.push(suggest_room(finding, id, path, disks, min_free));
        }

        for disk in disks {
            if let Some(cause) = &disk.failure {
                let finding = describe_failure(id, &disk.path, disk.directory_id.as_deref());
                findings.push(finding.with_evidence("cause", cause));
            } else if disk.is_stalled {
                findings.push(describe_stall(id, &disk.path));
            } else if !node.full_log_dirs.contains(&disk.path) {
                let finding = check_space(id, disk, min_free);
                findings.extend(finding.map(|finding| suggest_room(finding, id, &disk.path, disks, min_free)));
            }
        }

        // A disk that needs a repair or more room comes first.
        if findings.len() == found_before {
            findings.extend(check_skew(id, disks));
        }
    }
    findings.extend(state.reports().filter_map(|(id, report)| check_data_dir(id, report, min_free_percent(state, id))));
}

/// Returns the share of free space below which a disk of the node is nearly full, however slowly it fills.
fn min_free_percent(state: &ClusterState, id: NodeId) -> u64 {
    let configs = state.image.configs();
    let read =
        |scope: &ConfigScope| configs.value(scope, "dohle.findings.disk.min.free.percent")?.trim().parse::<u64>().ok();
    let dynamic = [ConfigScope::Node(id), ConfigScope::Cluster].iter().find_map(read);
    let at_startup = state.report_of(id).map_or(0, |report| report.min_free_percent);
    dynamic.unwrap_or(at_startup)
}

/// Reports a data directory that is short of space. Its growth is not measured, so there is no forecast.
fn check_data_dir(id: NodeId, report: &NodeReport, min_free: u64) -> Option<Finding> {
    let free = report.data_free_bytes;
    let total = report.data_total_bytes;
    let percent = (u128::from(free) * 100).checked_div(total.into())?;

    // A log directory of about the same size that is short of space too is taken for the same disk, and has the
    // finding. The sizes can differ slightly, because they were measured at different times.
    let is_short = |disk: &DiskReport| check_space(id, disk, min_free).is_some();
    let is_reported = report.disks.iter().any(|disk| disk.total_bytes.abs_diff(total) <= total / 100 && is_short(disk));
    if percent >= u128::from(min_free) || is_reported {
        return None;
    }
    let path = &report.data_dir;
    let sentence = format!("The disk of the data directory {path} on node {id} has {percent}% of its space left.");
    let hint = "enlarge the disk, or find other files on it with `du -x` and move them away. Do not delete the node's \
                own files. If you must stop the node, the command shows whether that is safe";
    let finding = Finding::new(Id::DiskNearlyFull, Resource::Node(id), sentence)
        .with_evidence("directory", path)
        .with_evidence("free", format!("{} of {}", format_size(free), format_size(total)))
        .with_hint(hint)
        .with_command(&["node", "can-stop", &id.to_string()]);
    Some(finding)
}

/// Returns whether `dohle node balance-disks` could move replicas to the disk.
fn takes_replicas(disk: &DiskReport) -> bool {
    disk.failure.is_none() && !disk.is_stalled && !disk.is_cordoned
}

fn check_skew(id: NodeId, disks: &[DiskReport]) -> Option<Finding> {
    let usable = disks.iter().filter(|disk| takes_replicas(disk));
    let free: Vec<(u64, &str)> = usable.filter_map(|disk| Some((free_percent(disk)?, disk.path.as_str()))).collect();
    let (least, fullest) = *free.iter().min()?;
    let (most, emptiest) = *free.iter().max()?;
    if most - least < SKEW_PERCENT {
        return None;
    }
    let sentence =
        format!("The disks of node {id} are uneven: {fullest} has {least}% free, and {emptiest} has {most}%.");
    let finding = Finding::new(Id::DisksSkewed, Resource::Node(id), sentence)
        .with_hint("the command cannot make up for other files on a disk, or for one very large replica")
        .with_command(&["node", "balance-disks", &id.to_string()]);
    Some(finding)
}

fn describe_failure(id: NodeId, path: &str, directory_id: Option<&str>) -> Finding {
    let sentence = format!("A disk of node {id} has failed, so the node does not use the log directory {path}.");
    let setting = match directory_id {
        Some(directory_id) => format!("`--set dohle.lost.log.dir.ids={directory_id}`"),
        None => "`dohle.lost.log.dir.ids` set to the id that its error names".to_owned(),
    };
    let hint = format!(
        "first {}. Then mount or repair the disk, and restart the node. If you replace the disk, start the node with \
         {setting}, or put that setting in its configuration file. Then fill the new disk with \
         `dohle node balance-disks {id}`. See docs/disks.md",
        advise_before_stop(&[id])
    );
    Finding::new(Id::DiskFailed, Resource::Node(id), sentence)
        .with_evidence("directory", path)
        .with_hint(hint)
        .with_command(&["node", "disks", &id.to_string()])
}

fn describe_stall(id: NodeId, path: &str) -> Finding {
    let sentence = format!("A disk of node {id} hangs: a call to the log directory {path} has not returned.");
    // `dohle node disks` would wait for the locks of the partitions on that disk.
    Finding::new(Id::DiskStalled, Resource::Node(id), sentence)
        .with_evidence("directory", path)
        .with_hint("check the device. If it never responds, stop the node once the command allows that, and replace it")
        .with_command(&["node", "can-stop", &id.to_string()])
}

fn free_percent(disk: &DiskReport) -> Option<u64> {
    (u128::from(disk.free_bytes) * 100).checked_div(disk.total_bytes.into()).map(|percent| percent as u64)
}

fn check_space(id: NodeId, disk: &DiskReport, min_free: u64) -> Option<Finding> {
    let percent = free_percent(disk)?;
    let seconds_left = disk.free_bytes.checked_div(disk.growth_bytes_per_second);
    let forecast_below = u128::from(disk.total_bytes) * u128::from(min_free.min(100)) * 25 / 1_000;
    let has_forecast = u128::from(disk.free_bytes) < forecast_below;
    let fills_soon = has_forecast && seconds_left.is_some_and(|it| it < FILL_WARNING_SECONDS);
    if percent >= min_free && !fills_soon {
        return None;
    }

    let outlook = match seconds_left {
        Some(0..60) => "At the recent rate, it is full in less than a minute.".to_owned(),
        Some(seconds) => format!("At the recent rate, it is full in {}.", format_period(seconds)),
        None => "Its use is not growing steadily.".to_owned(),
    };
    let sentence = format!("The disk of {} on node {id} has {percent}% of its space left. {outlook}", disk.path);
    let finding = Finding::new(Id::DiskNearlyFull, Resource::Node(id), sentence)
        .with_evidence("directory", &disk.path)
        .with_evidence("free", format!("{} of {}", format_size(disk.free_bytes), format_size(disk.total_bytes)));
    Some(match seconds_left {
        Some(seconds) => finding.with_evidence("seconds until full", seconds),
        None => finding,
    })
}

/// Suggests how to free space in `path`, which is one of a node's `disks`.
fn suggest_room(mut finding: Finding, id: NodeId, path: &str, disks: &[DiskReport], min_free: u64) -> Finding {
    if let Some(disk) = disks.iter().find(|disk| disk.path == path)
        && let Some(replica_bytes) = disk.replica_bytes
    {
        let other_bytes = disk.total_bytes.saturating_sub(disk.free_bytes).saturating_sub(replica_bytes);
        finding = finding
            .with_evidence("replicas", format_size(replica_bytes))
            .with_evidence("other files", format_size(other_bytes));

        // A lower retention deletes records, and would free little here.
        if other_bytes > replica_bytes {
            let hint = "other files take more space than the replicas. Find them with `du -x` on that file system, \
                        and move them away or enlarge the disk. Stray replicas and deleted topics count among them";
            return finding.with_hint(hint).with_command(&["node", "disks", &id.to_string()]);
        }
    }

    let has_room = |disk: &DiskReport| {
        let is_ample = free_percent(disk) >= Some(AMPLE_FREE_PERCENT);
        takes_replicas(disk) && is_ample && check_space(id, disk, min_free).is_none()
    };
    if disks.len() > 1 && disks.iter().any(has_room) {
        return finding.with_command(&["node", "balance-disks", &id.to_string()]);
    }
    let hint = "enlarge the disk, add a node, or lower the retention of the largest topics";
    finding.with_hint(hint).with_command(&["topic", "list", "--sort", "size"])
}
