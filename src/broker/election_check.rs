//! An exhaustive check of the election rule, on one partition with three replicas and a min ISR of two.
//!
//! A breadth-first search drives the real controller and the real `Leader` and `Follower` state machines through every
//! order of the steps that [`Bounds`] allows. It checks these properties:
//!
//! 1. A leader that is elected without an unclean epoch has every committed record.
//! 2. No election loses a committed record while fewer than min ISR replicas have lost data.
//! 3. The partition has a leader whenever all replicas run and an ELR member has not lost its whole log.
//!
//! To keep the search small, running brokers see new metadata at once, and report at once. A follower copies all that
//! it lacks in one step. Nobody can observe the disk of a stopped broker, so the step that starts it again chooses how
//! it had stopped and what it has lost. The simulator covers the delays that are left out here.

mod cluster;
mod key;
mod model;
mod replica;

use std::collections::{BTreeSet, VecDeque};

use crate::replication_rules::Durability;
use cluster::Cluster;
use model::{Bounds, Outage, Settings, Step, Violation};

/// The bounds of the usual search. They are small enough for every test run.
const DEFAULT_BOUNDS: Bounds = Bounds { appends: 1, flushes: 0, lags: 1, stops: 2, losses: 1 };

/// The bounds for `durability=fsync`, where a commit needs flushes. Lags are left out to keep the search small.
const FSYNC_BOUNDS: Bounds = Bounds { appends: 1, flushes: 2, lags: 0, stops: 2, losses: 1 };

/// The bounds of the nightly search, which takes minutes.
const LARGE_BOUNDS: Bounds = Bounds { appends: 2, flushes: 0, lags: 1, stops: 2, losses: 2 };

/// The default durability, without a planted defect.
const DEFAULT_SETTINGS: Settings = Settings { durability: Durability::Replicated, trusts_page_cache: false };

/// A shortest sequence of steps that leads to a violation.
#[derive(Debug)]
struct Counterexample {
    violation: Violation,
    steps: Vec<Step>,
}

/// Visits every state within `bounds`, and returns their number.
fn search(settings: Settings, bounds: Bounds) -> Result<usize, Counterexample> {
    let initial = Cluster::new(settings, bounds);
    let mut visited = BTreeSet::from([key::encode(&initial)]);
    let mut queue: VecDeque<(Cluster, Vec<Step>)> = VecDeque::from([(initial, Vec::new())]);
    while let Some((cluster, path)) = queue.pop_front() {
        for step in cluster.enabled_steps() {
            let extended_path = || [path.as_slice(), &[step]].concat();
            let mut next = cluster.clone();
            if let Err(violation) = next.apply(step) {
                println!("found a counterexample after {} states", visited.len());
                return Err(Counterexample { violation, steps: extended_path() });
            }
            if visited.insert(key::encode(&next)) {
                queue.push_back((next, extended_path()));
            }
        }
    }
    Ok(visited.len())
}

fn assert_properties_hold(settings: Settings, bounds: Bounds) {
    match search(settings, bounds) {
        Ok(states) => println!("checked {states} states within {bounds:?}"),
        Err(Counterexample { violation, steps }) => panic!("{violation:?} after {steps:?}"),
    }
}

#[test]
fn elections_are_safe_in_every_order() {
    assert_properties_hold(DEFAULT_SETTINGS, DEFAULT_BOUNDS);
}

#[test]
fn elections_are_safe_in_every_order_with_fsync() {
    assert_properties_hold(Settings { durability: Durability::Fsync, ..DEFAULT_SETTINGS }, FSYNC_BOUNDS);
}

#[test]
#[ignore = "takes minutes, so `.ci/nightly sim` runs it"]
fn elections_are_safe_within_larger_bounds() {
    assert_properties_hold(DEFAULT_SETTINGS, LARGE_BOUNDS);
}

#[test]
fn the_search_finds_a_broker_that_trusts_its_page_cache() {
    let settings = Settings { trusts_page_cache: true, ..DEFAULT_SETTINGS };
    let found = search(settings, DEFAULT_BOUNDS).expect_err("the defect should lose a committed record");
    println!("{found:?}");
    assert_eq!(found.violation, Violation::IntactLeaderLacksRecords, "{found:?}");
}

/// A leader can commit a record of an older epoch without appending, as in figure 8 of the Raft paper. Its followers
/// outrank a deposed leader only because they copy the empty epoch. This needs more stops than the searches allow.
#[test]
fn a_deposed_leader_does_not_outrank_a_record_that_was_committed_later() {
    let first_leader_appends = [Step::Append, Step::Replicate(2), Step::Stop(0), Step::Fence(0)];
    let second_leader_lacks_the_record = [Step::Stop(1), Step::Fence(1)];
    let third_leader_commits = [Step::Start(0, Outage::Clean), Step::Replicate(0), Step::ChangeIsr];
    let only_third_leader_loses_data = [
        Step::Stop(0),
        Step::Stop(2),
        Step::Start(1, Outage::Clean),
        Step::Start(0, Outage::Crash { kept: 1, has_evidence: false }),
        Step::Start(2, Outage::Crash { kept: 0, has_evidence: false }),
    ];
    let phases: [&[Step]; 4] =
        [&first_leader_appends, &second_leader_lacks_the_record, &third_leader_commits, &only_third_leader_loses_data];

    let mut cluster = Cluster::new(DEFAULT_SETTINGS, Bounds { stops: 4, ..LARGE_BOUNDS });
    for step in phases.concat() {
        assert_eq!(cluster.apply(step), Ok(()), "after {step:?}");
    }
    assert_eq!(cluster.committed.len(), 1, "the record should have been committed");
}
