//! Injects random faults into the simulated cluster.
//!
//! Processes and machines crash. Disks fail, fill up or are wiped. Links are cut, slowed or held, in one or both
//! directions. Clocks jump, processes pause, and leaders and replicas move. `faults/disks.rs` has the faults of
//! single disks, and `faults/operator.rs` those of the mixed suite.
//!
//! Each fault is a schedule of actions, whose last actions undo the first. Faults can overlap. Each seed weights the
//! kinds of fault differently, because otherwise two faults of the same kind would rarely overlap.
//!
//! A machine crash loses unsynced data. `durability=replicated` survives that only if one replica of each partition
//! keeps all committed records, so a crash that would lose the last such replica is skipped. With `durability=fsync`,
//! all machines may lose power at once. A disk is wiped only while all three nodes are voters, so the wiped node must
//! become a controller again before the next wipe.

mod disks;
mod operator;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dohle::base::ids::{BrokerEpoch, NodeId, PartitionIndex};
use dohle::metadata::Image;
use dohle::metadata::configs::{ConfigScope, QUORUM_MEMBER};
use dohle::metadata::partitions::Partition;
use dohle::quorum::limits::VOTER_REPLACEMENT_WAIT;
use turmoil::Sim;

use super::monitor::{Loss, Monitor, host_of};
use super::node::{AdminOp, NAMES};
use super::{CLIENTS, Cluster, MIN_INSYNC, TOPIC, Workload, fault_scripts};
use crate::hosts::node_at;
use crate::world::disk::DiskOp;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;
use disks::{DiskAction, DiskFault};
use operator::LastingFault;

/// A directed network link, as the host names `(from, to)`.
pub type Link = (&'static str, &'static str);

/// One step of a fault. Nodes are identified by their index in `NAMES`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Kill(usize),
    /// Crashes the machine, which loses unsynced data.
    CrashMachine(usize),
    Wipe(usize),
    Start(usize),
    /// Shuts the node down gracefully.
    Stop(usize),
    /// Makes the next sync of the node's disk fail.
    FailSync(usize),
    /// Limits the free space on the node's disk to this many bytes.
    FillDisk(usize, u64),
    /// Lifts the disk space limit, and restarts the process if it has exited.
    FreeDisk(usize),
    Disk(DiskAction),
    Cut(Link),
    CutOneWay(Link),
    Repair(Link),
    /// Withholds the messages between two hosts until a later `Release` action delivers them.
    Hold(Link),
    HoldOneWay(Link),
    Release(Link),
    Slow(Link, u64),
    ResetLatency(Link),
    Pause(usize),
    Resume(usize),
    /// Adds this many milliseconds to each sync of the node's disk.
    SetSyncLatency(usize, u64),
    SetClock(usize, i64),
    /// Moves all partition leaders off the node.
    Drain(usize),
    /// Lets the node lead partitions again, and elects the preferred leaders.
    Undrain(usize),
    /// Removes the node from the voters of the controller quorum.
    RemoveVoter(usize),
    /// Allows the node to become a voter again.
    AddVoter(usize),
    /// Reassigns a partition to all nodes except `without`.
    Reassign {
        topic: &'static str,
        partition: usize,
        without: Option<usize>,
    },
    /// Cancels the reassignment of this partition of the main topic.
    CancelMove(usize),
    /// Limits all moves and rebuilds to this many bytes per second.
    Throttle(u64),
    Unthrottle,
    RepairAll,
    /// Stops all nodes, and recovers the metadata on this one.
    Recover(usize),
    /// Kills the node, and soon afterwards removes it from the cluster if the other nodes can do without it.
    Retire(usize),
    RemoveNode(usize),
}

/// The actions of a fault, each with its delay from now in milliseconds.
pub type Schedule = Vec<(u64, Action)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FaultKind {
    ProcessCrash,
    MachineCrash,
    Wipe,
    Stop,
    /// Cuts all links of a node and then kills the node, so that its peers do not see the connections close.
    SilentCrash,
    /// Cuts a node off from all other nodes and all clients.
    Isolate,
    /// Drops all messages sent to a node.
    DropInbound,
    /// Drops all messages sent by a node.
    DropOutbound,
    /// Cuts the link between two nodes.
    CutLink,
    CutLinkOneWay,
    CutClients,
    HoldLink,
    HoldLinkOneWay,
    SlowLink,
    Pause,
    SetClock,
    Drain,
    RemoveVoter,
    /// Moves a replica off a node and later back again.
    Move,
    DiskFailure,
    DiskFull,
    AllProcessesCrash,
    PowerFailure,
    LateProposal,
    LateAcks,
    UncleanElection,
    LostLeader,
    SwappedReplica,
    /// A process stops for longer than every timeout, while requests keep arriving in its socket buffers.
    Freeze,
    /// Slows down the disk of one node or of all nodes.
    SlowDisks,
    /// Slows down all links between nodes.
    SlowNetwork,
    Disk(DiskFault),
    RemountedLeader,
    RepairedDisk,
    /// Like `Move`, for any other topic.
    OtherMove,
    /// Sets the cluster's rates for long enough that other faults start moves and rebuilds under them.
    Throttle,
    Recovery,
    /// An operator removes a node that is down. It later returns with its disk.
    Removal,
}

/// The relative weight of each kind of fault. A seed may double a weight or set it to zero.
const WEIGHTS: [(u64, FaultKind); 36] = [
    (6, FaultKind::ProcessCrash),
    (6, FaultKind::MachineCrash),
    (3, FaultKind::Wipe),
    (3, FaultKind::Stop),
    (3, FaultKind::SilentCrash),
    (4, FaultKind::Isolate),
    (3, FaultKind::DropInbound),
    (3, FaultKind::DropOutbound),
    (3, FaultKind::CutLink),
    (3, FaultKind::CutLinkOneWay),
    (1, FaultKind::CutClients),
    (2, FaultKind::HoldLink),
    (3, FaultKind::HoldLinkOneWay),
    (3, FaultKind::SlowLink),
    (3, FaultKind::Pause),
    (2, FaultKind::SetClock),
    (3, FaultKind::Drain),
    (3, FaultKind::RemoveVoter),
    (4, FaultKind::Move),
    (1, FaultKind::DiskFailure),
    (3, FaultKind::DiskFull),
    (1, FaultKind::AllProcessesCrash),
    (2, FaultKind::PowerFailure),
    (2, FaultKind::LateProposal),
    (4, FaultKind::LateAcks),
    (4, FaultKind::UncleanElection),
    (2, FaultKind::LostLeader),
    (4, FaultKind::SwappedReplica),
    (3, FaultKind::Freeze),
    (3, FaultKind::SlowDisks),
    (2, FaultKind::SlowNetwork),
    (4, FaultKind::Disk(DiskFault::Remount)),
    (3, FaultKind::Disk(DiskFault::Hang)),
    (3, FaultKind::Disk(DiskFault::LeaderHang)),
    (4, FaultKind::Disk(DiskFault::LastingFailure)),
    (4, FaultKind::Disk(DiskFault::LogDirsChange)),
];

/// The weights of the faults that only the mixed suite has.
const MIXED_WEIGHTS: [(u64, FaultKind); 7] = [
    (8, FaultKind::RemountedLeader),
    (8, FaultKind::RepairedDisk),
    (5, FaultKind::Disk(DiskFault::Cordon)),
    (6, FaultKind::OtherMove),
    (6, FaultKind::Throttle),
    (10, FaultKind::Recovery),
    (6, FaultKind::Removal),
];

/// The faults that delay handshakes, logins and ACL changes. They are more frequent in a secured cluster.
const DELAYS: [FaultKind; 3] = [FaultKind::Freeze, FaultKind::SlowDisks, FaultKind::SlowNetwork];
const SECURED_DELAY_PERCENT: u64 = 25;

/// The ways in which a link can be faulty. Each is repaired independently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum LinkFault {
    Cut,
    Held,
    Slow,
}

pub struct FaultInjector {
    rng: SharedRng,
    trace: Trace,
    weights: Vec<(u64, FaultKind)>,
    pending: Vec<(Duration, Action)>,
    started_at: Duration,
    next: Duration,
    /// The hosts that may be missing committed records after a crash or disk fault, each with its broker epoch at that
    /// time. A host is removed once its broker has registered with a newer epoch and is in sync.
    lossy: BTreeMap<usize, Option<BrokerEpoch>>,
    /// The host pairs `(from, to)` for which the simulated network withholds messages from `from` to `to` until the
    /// fault ends. Messages in the opposite direction are still delivered.
    held_one_way: Vec<Link>,
    /// The active faults on each link, regardless of direction.
    link_faults: BTreeSet<(Link, LinkFault)>,
    /// The hosts on which a disk has hung, and which may therefore log that it stalled.
    hung_hosts: BTreeSet<usize>,
    /// The metadata as of the operator's last backup.
    backup: Option<Arc<Image>>,
    lasting: Option<LastingFault>,
    /// The host on which the metadata is being recovered, while all others are down.
    recovering: Option<usize>,
    pub counts: BTreeMap<&'static str, u64>,
}

impl FaultInjector {
    pub fn new(rng: SharedRng, trace: Trace, workload: Workload, start: Duration) -> Self {
        let next = start + Duration::from_millis(rng.between(1_000, 4_000));
        let scale = |(weight, kind)| (weight * *rng.pick(&[0, 1, 1, 2]), kind);
        let mixed = MIXED_WEIGHTS.into_iter().filter(|_| workload.is_mixed);
        let mut weights: Vec<_> = WEIGHTS.into_iter().chain(mixed).map(scale).collect();
        weights[0].0 = weights[0].0.max(1); // keep the total weight above zero
        Self {
            rng,
            trace,
            weights,
            pending: Vec::new(),
            started_at: start,
            next,
            lossy: BTreeMap::new(),
            held_one_way: Vec::new(),
            link_faults: BTreeSet::new(),
            hung_hosts: BTreeSet::new(),
            backup: None,
            lasting: None,
            recovering: None,
            counts: BTreeMap::new(),
        }
    }

    /// Runs the scheduled actions that are due, and starts a new fault when the next one is due.
    pub fn step(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor) {
        let now = sim.elapsed();
        let due: Vec<_> = self.pending.extract_if(.., |(time, _)| *time <= now).collect();
        due.into_iter().for_each(|(_, action)| self.apply(sim, cluster, monitor, action));
        if let Some(host) = self.recovering {
            self.continue_recovery(sim, cluster, host);
        } else if self.next <= now {
            let quiet = self.start_fault(sim, cluster, monitor);
            self.next = now + quiet + Duration::from_millis(self.rng.between(300, 5_000));
        }
        self.deliver_reverse_traffic(sim);
    }

    /// Repairs all active faults and restarts the nodes that are down.
    fn heal(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor) {
        self.log(sim, "healing all faults");
        let pending = std::mem::take(&mut self.pending);
        let repairs = pending.into_iter().map(|(_, action)| action).filter(|action| action.is_repair());
        repairs.for_each(|action| self.apply(sim, cluster, monitor, action));
        for (i, host) in cluster.hosts.iter().enumerate() {
            if host.process().has_exited || !sim.is_host_running(NAMES[i]) {
                self.apply(sim, cluster, monitor, Action::Start(i));
            }
        }
    }

    /// Crashes and restarts a partition leader, so that every run tests at least one leader change.
    pub fn crash_leader(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor) {
        let leader = monitor.partitions().find_map(|(_, partition)| partition.state.leader);
        if let Some(host) = leader.map(host_of) {
            self.crash_and_restart(sim, cluster, monitor, host);
        }
    }

    /// Kills the process of a node now and restarts it two seconds later.
    pub fn crash_and_restart(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) {
        self.apply(sim, cluster, monitor, Action::Kill(host));
        self.pending.push((sim.elapsed() + Duration::from_secs(2), Action::Start(host)));
    }

    /// Crashes a random machine in the next few milliseconds, while the nodes apply a new security stage.
    pub fn crash_during_stage_change(&mut self, sim: &Sim<'_>) {
        let host = self.rng.below(NAMES.len() as u64) as usize;
        let crash_at = sim.elapsed() + Duration::from_millis(self.rng.below(15));
        let start_at = crash_at + Duration::from_millis(self.rng.between(20, 400));
        self.pending.extend([(crash_at, Action::CrashMachine(host)), (start_at, Action::Start(host))]);
        *self.counts.entry("stage crashes").or_default() += 1;
    }

    /// Starts a random fault and returns the extra time to wait before the next one.
    fn start_fault(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor) -> Duration {
        let host = self.rng.below(NAMES.len() as u64) as usize;
        let is_delay = cluster.workload.is_secured() && self.rng.chance(SECURED_DELAY_PERCENT);
        let kind = if is_delay { *self.rng.pick(&DELAYS) } else { self.choose_kind() };
        let other = (host + 1 + self.rng.below(NAMES.len() as u64 - 1) as usize) % NAMES.len();
        let duration_ms = *self.rng.pick(&[self.rng.between(100, 1_000), self.rng.between(500, 8_000)]);
        self.log(sim, format_args!("{kind:?} {} ({}), for {duration_ms} ms", NAMES[host], NAMES[other]));
        let actions = self.schedule_for(kind, sim, cluster, monitor, (host, other), duration_ms);
        if cluster.workload.is_mixed && kind != FaultKind::Recovery {
            self.take_backup(monitor);
        }
        // Detecting stale metadata or a leader on a hung disk takes several otherwise fault-free seconds.
        let needs_quiet =
            matches!(kind, FaultKind::LostLeader | FaultKind::Disk(DiskFault::LeaderHang) | FaultKind::Recovery);
        let quiet = actions.iter().map(|(delay_ms, _)| *delay_ms).max().filter(|_| needs_quiet);
        for (delay_ms, action) in actions {
            match delay_ms {
                0 => self.apply(sim, cluster, monitor, action),
                _ => self.pending.push((sim.elapsed() + Duration::from_millis(delay_ms), action)),
            }
        }
        Duration::from_millis(quiet.unwrap_or_default())
    }

    fn choose_kind(&self) -> FaultKind {
        let mut roll = self.rng.below(self.weights.iter().map(|(weight, _)| weight).sum());
        let chosen = self.weights.iter().find(|(weight, _)| {
            let is_chosen = roll < *weight;
            roll = roll.saturating_sub(*weight);
            is_chosen
        });
        chosen.expect("the random value is below the total weight").1
    }

    /// Returns the schedule of actions for a fault of this kind.
    fn schedule_for(
        &self,
        kind: FaultKind,
        sim: &Sim<'_>,
        cluster: &Cluster,
        monitor: &Monitor,
        (host, other): (usize, usize),
        duration_ms: u64,
    ) -> Schedule {
        let name = NAMES[host];
        let link = (name, NAMES[other]);
        let others = || NAMES.into_iter().chain(CLIENTS).filter(|other| *other != name);
        let links =
            |action: fn(Link) -> Action, delay_ms: u64| others().map(move |other| (delay_ms, action((name, other))));
        let cut_inbound = || others().map(|other| (0, Action::CutOneWay((other, name))));
        match kind {
            FaultKind::ProcessCrash => vec![(0, Action::Kill(host)), (duration_ms, Action::Start(host))],
            FaultKind::MachineCrash => vec![(0, Action::CrashMachine(host)), (duration_ms, Action::Start(host))],
            FaultKind::Wipe => vec![(0, Action::Wipe(host)), (duration_ms, Action::Start(host))],
            FaultKind::Stop => vec![(0, Action::Stop(host)), (duration_ms, Action::Start(host))],
            FaultKind::SilentCrash => links(Action::Cut, 0)
                .chain([(0, Action::Kill(host))])
                .chain(links(Action::Repair, duration_ms))
                .chain([(duration_ms, Action::Start(host))])
                .collect(),
            FaultKind::Isolate => links(Action::Cut, 0).chain(links(Action::Repair, duration_ms)).collect(),
            FaultKind::DropOutbound => links(Action::CutOneWay, 0).chain(links(Action::Repair, duration_ms)).collect(),
            FaultKind::DropInbound => cut_inbound().chain(links(Action::Repair, duration_ms)).collect(),
            FaultKind::CutLink => vec![(0, Action::Cut(link)), (duration_ms, Action::Repair(link))],
            FaultKind::CutLinkOneWay => vec![(0, Action::CutOneWay(link)), (duration_ms, Action::Repair(link))],
            FaultKind::CutClients => {
                let cuts = CLIENTS.map(|client| (0, Action::Cut((name, client))));
                cuts.into_iter().chain(CLIENTS.map(|client| (duration_ms, Action::Repair((name, client))))).collect()
            }
            FaultKind::HoldLink => vec![(0, Action::Hold(link)), (duration_ms, Action::Release(link))],
            FaultKind::HoldLinkOneWay => vec![(0, Action::HoldOneWay(link)), (duration_ms, Action::Release(link))],
            FaultKind::SlowLink => {
                vec![(0, Action::Slow(link, self.rng.between(20, 300))), (duration_ms, Action::ResetLatency(link))]
            }
            FaultKind::Pause => {
                let held =
                    links(Action::Hold, 0).chain([(0, Action::Pause(host)), (duration_ms, Action::Resume(host))]);
                held.chain(links(Action::Release, duration_ms)).collect()
            }
            FaultKind::SetClock => fault_scripts::clock_jump(&self.rng, host),
            FaultKind::Drain => vec![(0, Action::Drain(host)), (duration_ms, Action::Undrain(host))],
            FaultKind::RemoveVoter => {
                let delay_ms = VOTER_REPLACEMENT_WAIT.as_millis() as u64 + duration_ms;
                vec![(0, Action::RemoveVoter(host)), (delay_ms, Action::AddVoter(host))]
            }
            FaultKind::Move => fault_scripts::move_replica(&self.rng, host, duration_ms),
            FaultKind::DiskFailure => vec![(0, Action::FailSync(host)), (duration_ms, Action::Start(host))],
            FaultKind::DiskFull => fault_scripts::full_disk(&self.rng, host, duration_ms),
            FaultKind::PowerFailure if cluster.plan.is_fsync => {
                on_all_hosts(Action::CrashMachine, 0).chain(on_all_hosts(Action::Start, duration_ms)).collect()
            }
            FaultKind::AllProcessesCrash | FaultKind::PowerFailure => {
                on_all_hosts(Action::Kill, 0).chain(on_all_hosts(Action::Start, duration_ms)).collect()
            }
            FaultKind::LateProposal => fault_scripts::late_proposal(&self.rng, monitor),
            FaultKind::LateAcks => fault_scripts::late_acks(&self.rng, monitor),
            FaultKind::UncleanElection => fault_scripts::unclean_election(&self.rng, monitor),
            FaultKind::SwappedReplica => fault_scripts::swapped_replica(&self.rng, host, other),
            FaultKind::Freeze => vec![(0, Action::Pause(host)), (duration_ms + 4_000, Action::Resume(host))],
            FaultKind::SlowDisks => fault_scripts::slow_disks(&self.rng, host, duration_ms),
            FaultKind::SlowNetwork => fault_scripts::slow_network(&self.rng, duration_ms),
            FaultKind::LostLeader => fault_scripts::lost_leader(&self.rng, monitor),
            FaultKind::Disk(fault) => self.schedule_disk_fault(fault, cluster, monitor, host, duration_ms),
            FaultKind::RemountedLeader => disks::remounted_leader(&self.rng, monitor),
            FaultKind::RepairedDisk => disks::repaired_disk(&self.rng, cluster, monitor),
            FaultKind::OtherMove => self.schedule_other_move(monitor, host, duration_ms),
            FaultKind::Throttle => {
                let rate = *self.rng.pick(&[0, 20_000, 2_000_000]);
                vec![(0, Action::Throttle(rate)), (duration_ms + 10_000, Action::Unthrottle)]
            }
            FaultKind::Recovery => self.schedule_recovery(sim, cluster, host),
            FaultKind::Removal => vec![(0, Action::Retire(host)), (duration_ms + 1_000, Action::Start(host))],
        }
    }

    fn apply(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, action: Action) {
        self.log(sim, format_args!("  {action:?}"));
        self.count(action);
        self.track_link_fault(action);
        match action {
            Action::Kill(host) => self.kill(sim, cluster, host),
            Action::CrashMachine(host) => self.crash_machine(sim, cluster, monitor, host),
            // A converted node keeps its secret file and its stage on its disk. After a wipe it would need new flags.
            Action::Wipe(host) if cluster.workload.is_converted() => self.kill(sim, cluster, host),
            Action::Wipe(host) => self.wipe(sim, cluster, monitor, host),
            Action::Start(host) => {
                self.kill(sim, cluster, host);
                sim.bounce(NAMES[host]);
            }
            Action::Stop(host) => cluster.hosts[host].stop(),
            Action::FailSync(host) => self.fail_sync(sim, cluster, monitor, host),
            Action::FillDisk(host, bytes) => {
                cluster.hosts[host].process().may_fail = true;
                cluster.hosts[host].machine.disk.set_free_space(bytes);
            }
            Action::FreeDisk(host) => {
                cluster.hosts[host].machine.disk.set_capacity(u64::MAX);
                if cluster.hosts[host].process().has_exited {
                    self.apply(sim, cluster, monitor, Action::Start(host));
                }
            }
            Action::Disk(action) => self.apply_to_disk(sim, cluster, monitor, action),
            Action::Cut((from, to)) => sim.partition(from, to),
            Action::CutOneWay((from, to)) => sim.partition_oneway(from, to),
            Action::Repair((from, to)) => sim.repair(from, to),
            Action::Hold(link) => self.hold(sim, link),
            Action::HoldOneWay(link) => {
                self.hold(sim, link);
                self.held_one_way.push(link);
            }
            Action::Release((from, to)) => {
                self.hold(sim, (from, to));
                sim.release(from, to);
            }
            Action::Slow((from, to), ms) => sim.set_link_latency(from, to, Duration::from_millis(ms)),
            Action::ResetLatency((from, to)) => {
                sim.set_link_latency(from, to, super::MIN_LATENCY);
                sim.set_link_max_message_latency(from, to, super::MAX_LATENCY);
            }
            Action::Pause(host) => cluster.hosts[host].machine.gate.close(),
            Action::Resume(host) => cluster.hosts[host].machine.gate.open(),
            Action::SetSyncLatency(host, ms) => cluster.hosts[host].machine.set_sync_latency(ms),
            Action::SetClock(host, ms) => cluster.hosts[host].machine.shift_clock(ms),
            Action::RemoveVoter(host) => submit(cluster, monitor, AdminOp::Vote { node: node_at(host), votes: false }),
            Action::AddVoter(host) => add_voter(cluster, monitor, host),
            Action::Drain(host) => submit(cluster, monitor, AdminOp::Drain { node: node_at(host), draining: true }),
            Action::Undrain(host) => submit(cluster, monitor, AdminOp::Drain { node: node_at(host), draining: false }),
            Action::Reassign { topic, partition, without } => reassign(cluster, monitor, topic, partition, without),
            Action::CancelMove(partition) => {
                let partition = PartitionIndex(partition as i32);
                submit(cluster, monitor, AdminOp::Reassign { topic: TOPIC, partition, replicas: None });
            }
            Action::Throttle(rate) => submit(cluster, monitor, AdminOp::Throttle { rate: Some(rate) }),
            Action::Unthrottle => submit(cluster, monitor, AdminOp::Throttle { rate: None }),
            Action::RepairAll => self.heal(sim, cluster, monitor),
            Action::Recover(host) => self.recover(sim, cluster, monitor, host),
            Action::Retire(host) => self.retire(sim, cluster, monitor, host),
            Action::RemoveNode(host) => {
                cluster.hosts[host].is_removal_requested.store(true, Ordering::Relaxed);
                submit(cluster, monitor, AdminOp::Remove { node: node_at(host) });
            }
        }
    }

    /// Updates the set of active link faults for an action.
    fn track_link_fault(&mut self, action: Action) {
        let (link, fault) = match action {
            Action::Cut(link) | Action::CutOneWay(link) | Action::Repair(link) => (link, LinkFault::Cut),
            Action::Hold(link) | Action::HoldOneWay(link) | Action::Release(link) => (link, LinkFault::Held),
            Action::Slow(link, _) | Action::ResetLatency(link) => (link, LinkFault::Slow),
            _ => return,
        };
        self.link_faults.remove(&(undirected(link), fault));
        if !action.is_repair() {
            self.link_faults.insert((undirected(link), fault));
        }
    }

    /// Returns whether the link between two hosts is free of faults.
    pub fn is_link_healthy(&self, one: &'static str, other: &'static str) -> bool {
        !self.link_faults.iter().any(|(link, _)| *link == undirected((one, other)))
    }

    /// Makes the simulated network withhold all messages between two hosts, in both directions. This replaces any
    /// fault that withheld them in only one direction.
    fn hold(&mut self, sim: &Sim<'_>, (from, to): Link) {
        self.held_one_way.retain(|held| *held != (from, to) && *held != (to, from));
        sim.hold(from, to);
    }

    fn kill(&self, sim: &mut Sim<'_>, cluster: &Cluster, host: usize) {
        cluster.hosts[host].drop_handle();
        if sim.is_host_running(NAMES[host]) {
            sim.crash(NAMES[host]);
        }
    }

    fn crash_machine(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) {
        self.kill(sim, cluster, host);
        if !cluster.plan.is_fsync {
            if !self.can_lose_data(monitor, host) {
                return self.log(
                    sim,
                    format_args!("skipped the machine crash of {}: it could lose committed records", NAMES[host]),
                );
            }
            self.lossy.insert(host, monitor.broker_epoch(host));
        }
        cluster.hosts[host].machine.disk.crash_machine();
        monitor.on_data_loss(host, Loss::UnsyncedData);
        *self.counts.entry("machine crashes").or_default() += 1;
    }

    /// Makes the host's next disk sync fail.
    fn fail_sync(&mut self, sim: &Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) {
        if self.permit_disk_failure(sim, cluster, monitor, host) {
            *self.counts.entry("failed syncs").or_default() += 1;
            cluster.hosts[host].machine.disk.fail_next(DiskOp::Sync);
        }
    }

    /// Returns whether a disk of the host may fail now, and if so, prepares the checks for that. Like a machine crash,
    /// a failure may lose unsynced data.
    fn permit_disk_failure(&mut self, sim: &Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) -> bool {
        if !cluster.plan.is_fsync {
            if !self.can_lose_data(monitor, host) {
                self.log(sim, "skipped the disk failure: it could lose committed records");
                return false;
            }
            self.lossy.insert(host, monitor.broker_epoch(host));
        }
        cluster.hosts[host].process().may_fail = true;
        monitor.suspect_logs(host);
        true
    }

    fn wipe(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) {
        if !self.kill_and_give_up(sim, cluster, monitor, host) {
            return self.log(
                sim,
                format_args!("skipped the disk wipe of {}: it could lose the quorum or committed records", NAMES[host]),
            );
        }
        cluster.hosts[host].machine.disk.wipe();
        monitor.on_data_loss(host, Loss::Everything);
        *self.counts.entry("wiped disks").or_default() += 1;
    }

    /// Kills a node. Returns whether the others can do without its vote and its logs, and if so, counts them as lost.
    fn kill_and_give_up(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &Monitor, host: usize) -> bool {
        // If a voter is about to be removed, the remaining quorum of two tolerates no failure.
        let is_leaving =
            |host| monitor.newest().configs().value(&ConfigScope::Node(node_at(host)), QUORUM_MEMBER) == Some("never");
        let all_nodes_vote = all_nodes_vote(cluster, monitor) && !(0..NAMES.len()).any(is_leaving);
        self.kill(sim, cluster, host);
        let is_dispensable = all_nodes_vote && self.can_lose_data(monitor, host);
        if is_dispensable {
            self.lossy.insert(host, monitor.broker_epoch(host));
        }
        is_dispensable
    }

    /// Returns whether every partition has all its committed records on some host other than this one.
    fn can_lose_data(&mut self, monitor: &Monitor, host: usize) -> bool {
        self.lossy.retain(|lossy, before| !has_recovered(monitor, *lossy, *before));
        let is_complete = |node: NodeId| host_of(node) != host && !self.lossy.contains_key(&host_of(node));
        // After a recovery of the metadata, the ELR may name replicas that have fallen behind since.
        monitor.durable_partitions().all(|it| !it.state.awaits_recovery && it.isr().chain(it.elr()).any(is_complete))
    }

    /// Delivers the messages in the open direction of links blocked one way. Turmoil can only block both directions.
    fn deliver_reverse_traffic(&self, sim: &Sim<'_>) {
        if self.held_one_way.is_empty() {
            return;
        }
        let passing: Vec<_> = self.held_one_way.iter().map(|(from, to)| (sim.lookup(*to), sim.lookup(*from))).collect();
        sim.links(|links| {
            for sent in links.flatten() {
                let (from, to) = sent.pair();
                if passing.contains(&(from.ip(), to.ip())) {
                    sent.deliver();
                }
            }
        });
    }

    fn count(&mut self, action: Action) {
        let name = match action {
            Action::Pause(_) => "pauses",
            Action::SetSyncLatency(_, 1..) => "slow disks",
            Action::Slow(..) => "slow links",
            Action::SetClock(..) => "clock jumps",
            Action::Hold(_) | Action::HoldOneWay(_) => "held links",
            Action::Drain(_) => "drains",
            Action::RemoveVoter(_) => "voter removals",
            Action::Reassign { without: Some(_), .. } => "reassignments",
            Action::CancelMove(_) => "cancelled moves",
            Action::Throttle(_) => "throttles",
            Action::FillDisk(..) => "full disks",
            _ => return,
        };
        *self.counts.entry(name).or_default() += 1;
    }

    fn log(&self, sim: &Sim<'_>, event: impl std::fmt::Display) {
        self.trace.event_at(sim.elapsed().as_micros(), event);
    }
}

impl Action {
    /// Returns whether this action undoes an earlier one.
    fn is_repair(self) -> bool {
        matches!(
            self,
            Self::Start(_)
                | Self::FreeDisk(_)
                | Self::Disk(DiskAction::Respond(..) | DiskAction::Repair(_) | DiskAction::Uncordon(_))
                | Self::Repair(_)
                | Self::Release(_)
                | Self::ResetLatency(_)
                | Self::Resume(_)
                | Self::SetSyncLatency(_, 0)
                | Self::Undrain(_)
                | Self::Unthrottle
                | Self::AddVoter(_)
        )
    }
}

/// Sorts the two ends of a link, so that both directions compare equal.
fn undirected((from, to): Link) -> Link {
    if from <= to { (from, to) } else { (to, from) }
}

fn on_all_hosts(action: fn(usize) -> Action, delay_ms: u64) -> impl Iterator<Item = (u64, Action)> {
    (0..NAMES.len()).map(move |host| (delay_ms, action(host)))
}

/// Submits an admin operation through a running broker, preferably the one on the active controller's node.
fn submit(cluster: &Cluster, monitor: &Monitor, op: AdminOp) {
    let active = monitor.newest().cluster().controller.map(|controller| host_of(controller.node));
    let hosts = active.into_iter().chain(0..NAMES.len()).filter(|host| Some(*host) != cluster.excused());
    if let Some(host) = hosts.map(|host| &cluster.hosts[host]).find(|host| host.node().is_some()) {
        host.submit(op);
    }
}

/// Allows a node to become a quorum voter again.
pub fn add_voter(cluster: &Cluster, monitor: &Monitor, host: usize) {
    submit(cluster, monitor, AdminOp::Vote { node: node_at(host), votes: true });
}

/// Reassigns a partition to all hosts except `without`. Each partition gets a different preferred leader.
pub fn reassign(cluster: &Cluster, monitor: &Monitor, topic: &'static str, partition: usize, without: Option<usize>) {
    let hosts = (0..NAMES.len()).map(|host| (host + partition) % NAMES.len());
    let replicas = Some(hosts.filter(|host| Some(*host) != without).map(node_at).collect());
    submit(cluster, monitor, AdminOp::Reassign { topic, partition: PartitionIndex(partition as i32), replicas });
}

/// Returns whether every node without a lasting fault is a voting controller with the latest metadata.
///
/// This avoids querying when a peer was last contacted, because outside a simulated host that reads the real clock.
pub fn all_nodes_vote(cluster: &Cluster, monitor: &Monitor) -> bool {
    let newest = monitor.newest().applied();
    cluster.healthy_hosts().iter().all(|host| {
        let node = host.node();
        let controller = node.as_ref().and_then(|node| node.controller.get().ok());
        controller.is_some_and(|it| it.voters().len() == NAMES.len() && it.is_voter() && it.image().applied() >= newest)
    })
}

/// Returns whether a host's broker has registered with an epoch newer than `before`, and is in the ISR of every
/// partition that must not lose records.
fn has_recovered(monitor: &Monitor, host: usize, before: Option<BrokerEpoch>) -> bool {
    let is_in = |partition: &Partition| partition.isr().any(|node| host_of(node) == host);
    monitor.broker_epoch(host) > before && monitor.durable_partitions().all(is_in)
}

const _: () = assert!(MIN_INSYNC < NAMES.len(), "the cluster must tolerate the loss of one replica");
