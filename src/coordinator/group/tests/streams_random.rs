//! A randomized test of the rules of streams groups, with lost responses, failed writes and failovers.

use std::collections::BTreeSet;

use super::harness::*;
use super::streams::{Thread, described_state, settle};
use crate::base::rng::Rng;
use crate::coordinator::AppendError;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::group::kind::GroupKind;
use crate::coordinator::group::streams::{Role, StreamsState};
use crate::coordinator::tests::fixtures::{compact, for_seeds};

const PROCESSES: [&str; 3] = ["p", "q", "r"];
const TASKS: usize = 7;

#[test]
fn tasks_are_never_shared_and_a_replay_gives_the_same_group() {
    for_seeds("GROUP", 20, |seed| {
        run(seed);
        0
    });
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let mut shard = TestShard::with_partitions(TASKS);
    shard.settings.streams.initial_rebalance_delay_ms = rng.choose(&[0, 300]);
    shard.settings.streams.assignment_interval_ms = rng.choose(&[0, 500]);
    shard.settings.streams.standby_replicas = 1;
    let mut threads: Vec<Thread> =
        (0..6).map(|index| Thread::new(&format!("m{index}"), PROCESSES[index / 2]).with_endpoint()).collect();
    for step in 0..300 {
        let index = rng.below(threads.len());
        act(&mut rng, &mut shard, &mut threads[index]);
        check_holders(&shard, &threads);
        assert!(shard.groups.by_id.iter().all(|(id, group)| group.is_charged(id)), "the ledger is out of date");
        if step % 50 == 49 {
            let records = &shard.log.records;
            assert_eq!(state_of(&replay_log(records)), state_of(&shard.groups), "a replay differs");
            assert_eq!(
                state_of(&replay_log(&compact(records))),
                state_of(&shard.groups),
                "compaction changes a replay"
            );
        }
    }

    settle(&mut shard, &mut threads);
    assert_eq!(described_state(&mut shard), "Stable", "the group did not converge");
    let active: usize = threads.iter().map(|thread| thread.active.len()).sum();
    assert_eq!(active, TASKS, "a task has no owner");
}

fn act(rng: &mut Rng, shard: &mut TestShard, thread: &mut Thread) {
    match rng.below(40) {
        0 => {
            thread.leave(shard);
        }
        1 => thread.reset(),
        2 => {
            thread.reset();
            thread.process = rng.choose(&PROCESSES).into();
        }
        3 => shard.fail_over(),
        4 => shard.settings.streams.standby_replicas = rng.below(3),
        5 => shard.advance(20_000),
        6..=9 => shard.advance(200),
        10..=12 => thread.lose_response(shard),
        13..=14 => {
            shard.log.error = Some(AppendError::NotAvailable);
            shard.log.fail_after = rng.below(3);
            thread.heartbeat(shard);
            shard.log.error = None;
        }
        _ => {
            thread.heartbeat(shard);
        }
    }
}

fn state_of(groups: &GroupCoordinatorShard) -> Option<&StreamsState> {
    let GroupKind::Streams(group) = &groups.by_id.get("g")?.kind else { return None };
    Some(group.state())
}

/// Checks rules 1 and 2 in the coordinator's state, and that this state covers all tasks that its members run.
fn check_holders(shard: &TestShard, threads: &[Thread]) {
    let Some(state) = state_of(&shard.groups) else { return };
    let mut active = BTreeSet::new();
    let mut in_process = BTreeSet::new();
    for thread in threads {
        let Some(member) = state.members.get(&thread.id) else { continue };
        let mut held = BTreeSet::new();
        for task in member.current.owned() {
            assert!(task.role != Role::Active || active.insert(task.partition), "an active task has two owners");
            assert!(in_process.insert((&member.info.process_id, task.partition)), "a process holds a task twice");
            held.insert((task.partition, task.role));
        }
        for (partitions, role) in [(&thread.active, Role::Active), (&thread.standby, Role::Standby)] {
            let is_held = |partition: &i32| held.contains(&(*partition, role));
            assert!(partitions.iter().all(is_held), "a member runs a task that the coordinator has released");
        }
    }
}
