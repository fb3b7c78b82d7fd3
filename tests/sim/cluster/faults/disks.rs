//! Faults of single disks and volumes: remounts, hangs, failures that outlast a restart, and changes to `log.dirs`.
//!
//! A remount loses unsynced data and leaves no evidence. An election may trust `min.insync.replicas` logs that show no
//! sign of loss, so a node is remounted only while no other node may lack records.

use std::path::Path;

use turmoil::Sim;

use super::{Action, FaultInjector, Schedule, submit};
use crate::cluster::Cluster;
use crate::cluster::liveness::MAX_REACTION_TIME;
use crate::cluster::monitor::{Loss, Monitor, host_of};
use crate::cluster::node::{AdminOp, NAMES, SPARE_LOG_DIR};
use crate::hosts::node_at;
use crate::world::rng::SharedRng;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    Remount,
    /// One disk, the disks of one node, or all disks hang.
    Hang,
    /// The disk of a partition leader hangs for so long that the leader must be replaced.
    LeaderHang,
    /// A disk fails, is still unreadable at the next start, and is repaired at a later one.
    LastingFailure,
    LogDirsChange,
    /// An operator cordons a disk, which then takes no new logs, rebuilds or moves.
    Cordon,
}

/// One step of a disk fault. The fields are the host and the log directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskAction {
    /// Kills the node and loses its unsynced data. The boot id stays the same.
    Remount(usize),
    Hang(usize, &'static str),
    Respond(usize, &'static str),
    Fail(usize, &'static str),
    Repair(usize),
    /// Kills the node and adds an empty disk to its `log.dirs`.
    Add(usize),
    /// Kills the node and takes a disk out of its `log.dirs` for good.
    Remove(usize, &'static str),
    Cordon(usize, &'static str),
    Uncordon(usize),
}

impl FaultInjector {
    pub(super) fn schedule_disk_fault(
        &self,
        fault: DiskFault,
        cluster: &Cluster,
        monitor: &Monitor,
        host: usize,
        duration_ms: u64,
    ) -> Schedule {
        let dirs = cluster.hosts[host].log_dirs();
        let dir = *self.rng.pick(&dirs);
        let restart_after = |action| vec![(0, Action::Disk(action)), (duration_ms, Action::Start(host))];
        match fault {
            _ if !cluster.workload.has_disk_faults() => {
                vec![(0, Action::Kill(host)), (duration_ms, Action::Start(host))]
            }
            DiskFault::Remount => restart_after(DiskAction::Remount(host)),
            DiskFault::Hang => {
                let disks_of = |host: usize| cluster.hosts[host].log_dirs().into_iter().map(move |dir| (host, dir));
                let disks: Vec<_> = match self.rng.below(3) {
                    0 => vec![(host, dir)],
                    1 => disks_of(host).collect(),
                    _ => (0..NAMES.len()).flat_map(disks_of).collect(),
                };
                hang(disks, duration_ms)
            }
            DiskFault::LeaderHang => {
                let disk = find_leader_disk(cluster, monitor).unwrap_or((host, dir));
                hang(vec![disk], MAX_REACTION_TIME.as_millis() as u64 + 3_000)
            }
            DiskFault::LastingFailure => {
                // In the mixed suite, the disk may stay failed through all later faults.
                let max_delay_ms = if cluster.workload.is_mixed && self.rng.chance(50) { 40_000 } else { 4_000 };
                let repair_ms = duration_ms + self.rng.between(500, max_delay_ms);
                let mut schedule = restart_after(DiskAction::Fail(host, dir));
                schedule.push((repair_ms, Action::Disk(DiskAction::Repair(host))));
                schedule.push((repair_ms, Action::Start(host)));
                schedule
            }
            DiskFault::LogDirsChange if self.rng.chance(40) => restart_after(DiskAction::Add(host)),
            DiskFault::LogDirsChange => restart_after(DiskAction::Remove(host, dir)),
            DiskFault::Cordon => {
                // The cordon lasts long enough for other faults to meet it.
                let uncordon = Action::Disk(DiskAction::Uncordon(host));
                vec![(0, Action::Disk(DiskAction::Cordon(host, dir))), (duration_ms + 5_000, uncordon)]
            }
        }
    }

    pub(super) fn apply_to_disk(
        &mut self,
        sim: &mut Sim<'_>,
        cluster: &Cluster,
        monitor: &mut Monitor,
        action: DiskAction,
    ) {
        match action {
            DiskAction::Remount(host) => self.remount(sim, cluster, monitor, host),
            DiskAction::Hang(host, dir) => {
                self.hung_hosts.insert(host);
                cluster.hosts[host].machine.disk_gates.get(Path::new(dir)).close();
                *self.counts.entry("hung disks").or_default() += 1;
            }
            DiskAction::Respond(host, dir) => cluster.hosts[host].machine.disk_gates.get(Path::new(dir)).open(),
            DiskAction::Fail(host, dir) => {
                let disk = &cluster.hosts[host].machine.disk;
                if !disk.has_failed_dir() && self.permit_disk_failure(sim, cluster, monitor, host) {
                    disk.fail_dir(Path::new(dir));
                    *self.counts.entry("lasting disk failures").or_default() += 1;
                }
            }
            DiskAction::Repair(host) => cluster.hosts[host].machine.disk.repair_dir(),
            DiskAction::Add(host) => self.change_log_dirs(sim, cluster, monitor, host, None),
            DiskAction::Remove(host, dir) => self.change_log_dirs(sim, cluster, monitor, host, Some(dir)),
            DiskAction::Cordon(host, dir) => {
                submit(cluster, monitor, AdminOp::Cordon { node: node_at(host), dir: Some(dir) });
                *self.counts.entry("cordoned disks").or_default() += 1;
            }
            DiskAction::Uncordon(host) => submit(cluster, monitor, AdminOp::Cordon { node: node_at(host), dir: None }),
        }
    }

    /// Returns whether a disk of this host has hung at any time in the run.
    pub fn has_hung(&self, host: usize) -> bool {
        self.hung_hosts.contains(&host)
    }

    fn remount(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) {
        self.kill(sim, cluster, host);
        if !cluster.plan.is_fsync {
            if !self.can_lose_data(monitor, host) || self.lossy.keys().any(|other| *other != host) {
                return self.log(sim, "skipped the remount: it could lose committed records");
            }
            self.lossy.insert(host, monitor.broker_epoch(host));
        }
        cluster.hosts[host].machine.disk.remount();
        monitor.on_data_loss(host, Loss::UnsyncedData);
        *self.counts.entry("remounts").or_default() += 1;
    }

    /// Removes the log directory `removed`, or adds one if that is `None`.
    fn change_log_dirs(
        &mut self,
        sim: &mut Sim<'_>,
        cluster: &Cluster,
        monitor: &mut Monitor,
        host: usize,
        removed: Option<&'static str>,
    ) {
        // A node refuses to start if one directory is unformatted and another is missing, because a volume may not be
        // mounted. Each node therefore gets only one change, at a time when all its directories are formatted.
        let node_host = &cluster.hosts[host];
        let may_fail = node_host.process().may_fail;
        let is_formatted = node_host.node().is_some() && !may_fail;
        let mut dirs = node_host.log_dirs();
        self.kill(sim, cluster, host);
        if !is_formatted || dirs.len() != 2 || removed.is_some() && !self.can_lose_data(monitor, host) {
            return self.log(sim, "skipped the change of log.dirs");
        }
        if let Some(removed) = removed {
            dirs.retain(|dir| *dir != removed);
            self.lossy.insert(host, monitor.broker_epoch(host));
            node_host.machine.disk.remove_volume(Path::new(removed));
            monitor.on_data_loss(host, Loss::LogDir);
        } else {
            dirs.push(SPARE_LOG_DIR);
        }
        node_host.set_log_dirs(dirs);
        *self.counts.entry(if removed.is_some() { "removed disks" } else { "added disks" }).or_default() += 1;
    }
}

/// Remounts the volume of a leader whose only in-sync follower dies at the same time. The leader returns first, and
/// must wait for that follower.
pub fn remounted_leader(rng: &SharedRng, monitor: &Monitor) -> Schedule {
    let leader = monitor.partitions().find_map(|(_, partition)| partition.state.leader);
    let Some(leader) = leader.map(host_of) else { return Schedule::new() };
    let (behind, complete) = ((leader + 1) % NAMES.len(), (leader + 2) % NAMES.len());
    let crash = rng.between(500, 2_000);
    vec![
        (0, Action::Kill(behind)),
        (crash, Action::Disk(DiskAction::Remount(leader))),
        (crash, Action::Kill(complete)),
        (crash + 200, Action::Start(leader)),
        (crash + 200, Action::Start(behind)),
        (crash + rng.between(2_000, 5_000), Action::Start(complete)),
    ]
}

/// Fails a leader's disk, whose logs are then rebuilt on the other disk. The node stops while the ISR needs it, and
/// returns with both copies. The next election depends on its choice between them.
pub fn repaired_disk(rng: &SharedRng, cluster: &Cluster, monitor: &Monitor) -> Schedule {
    let Some((host, dir)) = find_leader_disk(cluster, monitor) else { return Schedule::new() };
    let (behind, complete) = ((host + 1) % NAMES.len(), (host + 2) % NAMES.len());
    let rebuilt = rng.between(2_500, 5_500);
    vec![
        (0, Action::Disk(DiskAction::Fail(host, dir))),
        (rebuilt, Action::Kill(behind)),
        (rebuilt + 1_000, Action::Stop(host)),
        (rebuilt + 1_500, Action::Kill(complete)),
        (rebuilt + 2_000, Action::Disk(DiskAction::Repair(host))),
        (rebuilt + 2_000, Action::Start(host)),
        (rebuilt + 2_000, Action::Start(behind)),
        (rebuilt + rng.between(4_000, 6_000), Action::Start(complete)),
    ]
}

fn hang(disks: Vec<(usize, &'static str)>, duration_ms: u64) -> Schedule {
    let mut schedule = Schedule::new();
    for (host, dir) in disks {
        schedule.push((0, Action::Disk(DiskAction::Hang(host, dir))));
        schedule.push((duration_ms, Action::Disk(DiskAction::Respond(host, dir))));
    }
    schedule
}

/// Returns the host and the log directory of some partition's leader.
fn find_leader_disk(cluster: &Cluster, monitor: &Monitor) -> Option<(usize, &'static str)> {
    monitor.partitions().find_map(|(index, partition)| {
        let host = host_of(partition.state.leader?);
        let path = monitor.log_dir(host, index)?;
        let dir = cluster.hosts[host].log_dirs().into_iter().find(|dir| Path::new(dir) == path)?;
        Some((host, dir))
    })
}
