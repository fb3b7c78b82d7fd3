//! Scripted fault sequences that random faults would rarely produce. Each tests one safety rule, with random timing.

use dohle::base::ids::NodeId;

use super::faults::{Action, Schedule};
use super::monitor::{Monitor, host_of};
use super::node::NAMES;
use super::{PARTITIONS, TOPIC};
use crate::world::rng::SharedRng;

/// Delays a leader's request to add a follower to the ISR (KIP-903). Meanwhile the follower's machine crashes and loses
/// its unsynced records, so the request is stale when it arrives.
pub fn late_proposal(rng: &SharedRng, monitor: &Monitor) -> Schedule {
    let Some(active) = active_controller(monitor) else { return Schedule::new() };
    let leaders = monitor.partitions().filter_map(|(_, partition)| partition.state.leader.map(host_of));
    let Some(leader) = leaders.into_iter().find(|leader| *leader != active) else { return Schedule::new() };
    let follower = third_host(leader, active);
    let (to_controller, to_leader) = ((NAMES[leader], NAMES[active]), (NAMES[follower], NAMES[leader]));
    let crash = rng.between(80, 400);
    let release = crash + rng.between(60, 500);
    vec![
        (0, Action::Kill(follower)),
        (1, Action::Start(follower)),
        (rng.between(1, 60), Action::HoldOneWay(to_controller)),
        (crash, Action::CrashMachine(follower)),
        (crash, Action::Cut(to_leader)),
        (crash + 1, Action::Start(follower)),
        (release, Action::Release(to_controller)),
        (release + rng.between(200, 1_000), Action::Repair(to_leader)),
    ]
}

/// Delays a follower's acknowledgements until a later leader epoch, in which the leader must ignore them.
///
/// During the delay, a replica with a shorter log becomes leader, and the follower truncates its log. The first leader
/// is then re-elected, without the follower learning of it, and receives the stale acknowledgements.
pub fn late_acks(rng: &SharedRng, monitor: &Monitor) -> Schedule {
    let Some(active) = active_controller(monitor) else { return Schedule::new() };
    let fits = |replicas: &[NodeId]| {
        let (leader, next) = (host_of(replicas[0]), host_of(replicas[1]));
        (leader == active || next == active).then_some((leader, next))
    };
    let fitting: Vec<_> = monitor.partitions().filter_map(|(_, partition)| fits(&partition.replicas)).collect();
    if fitting.is_empty() {
        return Schedule::new();
    }
    let (leader, next) = *rng.pick(&fitting);
    let follower = third_host(leader, next);
    if rng.chance(50) {
        return late_acks_without_truncation(rng, [leader, next, follower]);
    }
    let (lagging, acks) = ((NAMES[leader], NAMES[next]), (NAMES[follower], NAMES[leader]));
    let metadata_link = (NAMES[active], NAMES[follower]);
    let begin = rng.between(200, 400);
    let drain = begin + rng.between(250, 700);
    let undrain = drain + rng.between(60, 350);
    let isolate = undrain + rng.between(0, 60) - rng.between(0, 50);
    let release = undrain + rng.between(300, 900);
    let end = release + rng.between(300, 900);
    let only_acks = if active == leader { Action::HoldOneWay(metadata_link) } else { Action::Release(acks) };
    vec![
        (0, Action::Undrain(leader)),
        (begin, Action::Slow(lagging, rng.between(60, 200))),
        (begin + rng.between(50, 200), Action::HoldOneWay(acks)),
        (drain, Action::Drain(leader)),
        (undrain, Action::Undrain(leader)),
        (isolate, Action::Hold(metadata_link)),
        (release, only_acks),
        (end, Action::Release(metadata_link)),
        (end, Action::ResetLatency(lagging)),
    ]
}

/// Delays a follower's acknowledgements while leadership moves to another node and back. The follower does not learn of
/// the leader changes, so it does not truncate its log.
fn late_acks_without_truncation(rng: &SharedRng, [leader, next, follower]: [usize; 3]) -> Schedule {
    let (acks, to_next) = ((NAMES[follower], NAMES[leader]), (NAMES[follower], NAMES[next]));
    let step = rng.between(60, 120);
    vec![
        (0, Action::Undrain(leader)),
        (2 * step, Action::HoldOneWay(acks)),
        (4 * step, Action::Hold(acks)),
        (4 * step, Action::Hold(to_next)),
        (4 * step, Action::Drain(leader)),
        (5 * step, Action::Undrain(leader)),
        (6 * step, Action::HoldOneWay((NAMES[leader], NAMES[follower]))),
        (7 * step, Action::Release(acks)),
        (7 * step, Action::Release(to_next)),
    ]
}

/// Forces an unclean leader election, the only case in which a follower may truncate committed records.
///
/// One follower's disk fails and the other follower is killed, so the leader commits alone. Then the leader stops, and
/// a replica without those records is elected. It gains a follower before the old leader returns with the records.
pub fn unclean_election(rng: &SharedRng, monitor: &Monitor) -> Schedule {
    let Some(leader) = monitor.unclean().and_then(|partition| partition.state.leader).map(host_of) else {
        return Schedule::new();
    };
    let broken = (leader + 1 + rng.below(2) as usize) % NAMES.len();
    let elected = third_host(leader, broken);
    let alone = rng.between(100, 1_000);
    let dies = alone + rng.between(300, 1_500);
    let repaired = dies + rng.between(500, 2_000);
    vec![
        (0, Action::FailSync(broken)),
        (alone, Action::Kill(elected)),
        (dies, Action::Stop(leader)), // stop cleanly, so that its checkpoint covers all committed records
        (dies + rng.between(0, 500), Action::Start(elected)),
        (repaired, Action::Start(broken)),
        (repaired + rng.between(500, 2_000), Action::Start(leader)),
    ]
}

/// Cuts only the link between one node and the active controller, then changes the metadata. A broker that gets its
/// metadata over that link must switch to another controller.
pub fn lost_leader(rng: &SharedRng, monitor: &Monitor) -> Schedule {
    let Some(active) = active_controller(monitor) else { return Schedule::new() };
    let lost = (active + 1 + rng.below(NAMES.len() as u64 - 1) as usize) % NAMES.len();
    let (link, drained) = ((NAMES[active], NAMES[lost]), third_host(active, lost));
    let drain = rng.between(100, 1_500);
    vec![
        (0, Action::Cut(link)),
        (drain, Action::Drain(drained)),
        (drain + rng.between(300, 1_000), Action::Undrain(drained)),
        (rng.between(7_000, 10_000), Action::Repair(link)),
    ]
}

/// Reassigns a partition from node `removed` to node `added` while one of the target replicas is down. Then cancels the
/// reassignment, which by then may be either still in progress or complete.
pub fn swapped_replica(rng: &SharedRng, added: usize, removed: usize) -> Schedule {
    let partition = rng.below(PARTITIONS as u64) as usize;
    let down = *rng.pick(&[added, third_host(added, removed)]);
    let dies = rng.between(200, 600);
    let swap = dies + rng.between(100, 600);
    vec![
        (0, reassign(partition, Some(added))),
        (dies, Action::Kill(down)),
        (swap, reassign(partition, Some(removed))),
        (swap + rng.between(50, 2_000), Action::CancelMove(partition)),
        (swap + rng.between(300, 1_500), Action::Start(down)),
        (swap + 2_500, reassign(partition, None)),
    ]
}

/// Slows down the disk of one node, or those of all nodes.
pub fn slow_disks(rng: &SharedRng, host: usize, duration_ms: u64) -> Schedule {
    let (nodes, ms) = (if rng.chance(50) { host..host + 1 } else { 0..NAMES.len() }, rng.between(50, 500));
    nodes
        .flat_map(|host| [(0, Action::SetSyncLatency(host, ms)), (duration_ms, Action::SetSyncLatency(host, 0))])
        .collect()
}

/// Slows down all links between nodes, so that a round trip takes 100 to 300 ms.
pub fn slow_network(rng: &SharedRng, duration_ms: u64) -> Schedule {
    let ms = rng.between(50, 150);
    let links = (0..NAMES.len()).map(|host| (NAMES[host], NAMES[(host + 1) % NAMES.len()]));
    links.flat_map(|link| [(0, Action::Slow(link, ms)), (duration_ms, Action::ResetLatency(link))]).collect()
}

/// Moves the wall clock of a node forward or backward.
pub fn clock_jump(rng: &SharedRng, host: usize) -> Schedule {
    let ms = *rng.pick(&[1_000, 60_000, 3_600_000, 200_000_000]) as i64;
    vec![(0, Action::SetClock(host, if rng.chance(50) { ms } else { -ms }))]
}

/// Moves a replica off a node, and later back again.
pub fn move_replica(rng: &SharedRng, host: usize, duration_ms: u64) -> Schedule {
    let partition = rng.below(PARTITIONS as u64) as usize;
    vec![(0, reassign(partition, Some(host))), (duration_ms, reassign(partition, None))]
}

pub fn full_disk(rng: &SharedRng, host: usize, duration_ms: u64) -> Schedule {
    let free_bytes = *rng.pick(&[0, 1_000, 20_000]);
    vec![(0, Action::FillDisk(host, free_bytes)), (duration_ms, Action::FreeDisk(host))]
}

fn reassign(partition: usize, without: Option<usize>) -> Action {
    Action::Reassign { topic: TOPIC, partition, without }
}

fn active_controller(monitor: &Monitor) -> Option<usize> {
    monitor.newest().cluster().controller.map(|controller| host_of(controller.node))
}

/// Returns the index of the host that is neither `one` nor `other`.
fn third_host(one: usize, other: usize) -> usize {
    (0..NAMES.len()).find(|host| *host != one && *host != other).expect("the cluster has three nodes")
}
