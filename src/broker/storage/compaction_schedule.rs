//! Decides which log of a disk gets the next compaction step.
//!
//! Each owner of topics has at most one pass in progress, and compacts its logs dirtiest first. The passes of different
//! owners share the disk's worker equally: the next step goes to the pass that has used the least time. A waiting pass
//! keeps its state, so no work is repeated and every pass ends.
//!
//! One pass at a time may use all the memory for keys, so an owner that is alone loses nothing. The other passes share
//! the same amount once more. A smaller map only makes a pass cover a shorter range.
//!
//! A tenant chooses how many logs are queued, so no operation visits all logs or all owners.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::copies::PartitionKey;
use crate::base::ledger::Owner;

/// The number of passes that may be in progress apart from the one with the full map. Further owners wait in order.
const MAX_EXTRA_PASSES: usize = 8;

/// The least time that a step is charged, so that the passes take turns even if the clock does not advance.
const MIN_STEP_TIME: Duration = Duration::from_millis(1);

/// The queued logs of one owner.
struct OwnerQueue<T, K> {
    /// The owner's key in `CompactionSchedule::line`.
    place: u64,
    /// The logs, ordered by descending dirty ratio in parts per million.
    logs: BTreeMap<(Reverse<u32>, K), T>,
}

/// The queued logs and the passes in progress. `T` is the caller's state for one log, and `K` identifies a log.
pub(super) struct CompactionSchedule<T, K = PartitionKey> {
    /// No queue is empty.
    queues: BTreeMap<Owner, OwnerQueue<T, K>>,
    /// The owners in `queues`, in the order in which they may start a pass.
    line: BTreeMap<u64, Owner>,
    last_place: u64,
    /// The owner and the dirty ratio under which each log is queued.
    queued: BTreeMap<K, (Owner, u32)>,
    passes: Vec<(Turn<K>, T)>,
    /// The used time with which a new pass starts. An owner therefore saves up no time while it is idle.
    start_time: Duration,
}

/// The place of one pass in the schedule.
pub(super) struct Turn<K = PartitionKey> {
    owner: Owner,
    log: K,
    has_full_map: bool,
    used_time: Duration,
}

impl<K> Turn<K> {
    /// Returns the memory that this pass may use for keys, if a pass that is alone may use `full_bytes`.
    pub(super) fn key_bytes(&self, full_bytes: usize) -> usize {
        if self.has_full_map { full_bytes } else { full_bytes / MAX_EXTRA_PASSES }
    }
}

impl<T, K: Ord + Copy> CompactionSchedule<T, K> {
    pub(super) fn new() -> Self {
        Self {
            queues: BTreeMap::new(),
            line: BTreeMap::new(),
            last_place: 0,
            queued: BTreeMap::new(),
            passes: Vec::new(),
            start_time: Duration::ZERO,
        }
    }

    /// Queues a log, replacing any earlier entry for it.
    pub(super) fn enqueue(&mut self, owner: Owner, log: K, dirty_ppm: u32, state: T) {
        // The earlier entry may be in another queue, because the owner of a topic can change.
        if let Some((old_owner, old_ppm)) = self.queued.insert(log, (owner.clone(), dirty_ppm)) {
            let old_queue = self.queues.get_mut(&old_owner).expect("a queued log should be in its owner's queue");
            old_queue.logs.remove(&(Reverse(old_ppm), log));
            if old_queue.logs.is_empty() && old_owner != owner {
                self.line.remove(&old_queue.place);
                self.queues.remove(&old_owner);
            }
        }

        let rank = (Reverse(dirty_ppm), log);
        if let Some(queue) = self.queues.get_mut(&owner) {
            queue.logs.insert(rank, state);
        } else {
            self.join_line(owner, BTreeMap::from([(rank, state)]));
        }
    }

    /// Puts an owner that is not in the line at its end.
    fn join_line(&mut self, owner: Owner, logs: BTreeMap<(Reverse<u32>, K), T>) {
        self.last_place += 1;
        self.line.insert(self.last_place, owner.clone());
        self.queues.insert(owner, OwnerQueue { place: self.last_place, logs });
    }

    /// Takes the pass that runs the next step. The caller must call `end_step` before it takes another.
    pub(super) fn begin_step(&mut self) -> Option<(Turn<K>, T)> {
        self.start_passes();
        let next = (0..self.passes.len()).min_by_key(|index| self.passes[*index].0.used_time)?;
        let (turn, state) = self.passes.remove(next);
        self.start_time = self.start_time.max(turn.used_time);
        Some((turn, state))
    }

    /// Charges a step to its pass. `state` is `None` if the pass has ended.
    pub(super) fn end_step(&mut self, mut turn: Turn<K>, elapsed: Duration, state: Option<T>) {
        turn.used_time += elapsed.max(MIN_STEP_TIME);
        match state {
            Some(state) => self.passes.push((turn, state)),
            // Otherwise the last step would be free, and a series of passes with one step each could always go first.
            None => self.start_time = self.start_time.max(turn.used_time),
        }
    }

    /// Gives the free places to the dirtiest logs of the owners that have no pass in progress.
    fn start_passes(&mut self) {
        while self.passes.len() <= MAX_EXTRA_PASSES {
            // Each pass in progress holds back at most two owners, so this search is short.
            let Some(owner) = self.line.values().find(|owner| self.can_start(owner)).cloned() else { return };
            let OwnerQueue { place, mut logs } = self.queues.remove(&owner).expect("an owner in line should have logs");
            self.line.remove(&place);
            let ((_, log), state) = logs.pop_first().expect("an owner's queue should not be empty");
            self.queued.remove(&log);
            if !logs.is_empty() {
                self.join_line(owner.clone(), logs);
            }
            let has_full_map = self.passes.iter().all(|(turn, _)| !turn.has_full_map);
            self.passes.push((Turn { owner, log, has_full_map, used_time: self.start_time }, state));
        }
    }

    fn can_start(&self, owner: &Owner) -> bool {
        // The log may still have a pass under its previous owner, and two passes would write the same files.
        let dirtiest = self.queues[owner].logs.keys().next().map(|(_, log)| *log);
        self.passes.iter().all(|(turn, _)| turn.owner != *owner && Some(turn.log) != dirtiest)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Ordering;

    use super::*;
    use crate::base::ids::{PartitionIndex, TopicId, Uuid};

    const FULL_BYTES: usize = 800;

    /// A pass, as the milliseconds that each step takes and the number of steps that are left.
    type Pass = (u64, u32);

    fn enqueue(schedule: &mut CompactionSchedule<Pass>, owner: &str, log: i32, dirty_ppm: u32, pass: Pass) {
        schedule.enqueue(Owner::new(owner), (TopicId(Uuid([1; 16])), PartitionIndex(log)), dirty_ppm, pass);
    }

    /// Runs at most `limit` steps. Returns the log of each step, and the memory that it had for keys.
    fn run(schedule: &mut CompactionSchedule<Pass>, limit: usize) -> Vec<(i32, usize)> {
        let mut steps = Vec::new();
        while steps.len() < limit {
            let Some((turn, (millis, left))) = schedule.begin_step() else { break };
            let (_, PartitionIndex(log)) = turn.log;
            steps.push((log, turn.key_bytes(FULL_BYTES)));
            schedule.end_step(turn, Duration::from_millis(millis), (left > 1).then_some((millis, left - 1)));
        }
        steps
    }

    #[test]
    fn one_owner_runs_whole_passes_dirtiest_first_with_the_full_map() {
        let mut schedule = CompactionSchedule::new();
        enqueue(&mut schedule, "User:ada", 1, 10, (5, 2));
        enqueue(&mut schedule, "User:ada", 2, 20, (5, 2));
        assert_eq!(run(&mut schedule, 1), [(2, FULL_BYTES)]);
        enqueue(&mut schedule, "User:ada", 3, 30, (5, 2));
        assert_eq!(run(&mut schedule, 100), [2, 3, 3, 1, 1].map(|log| (log, FULL_BYTES)));
    }

    #[test]
    fn a_long_pass_does_not_delay_another_owner() {
        let mut schedule = CompactionSchedule::new();
        enqueue(&mut schedule, "User:eve", 1, 1_000_000, (500, 1_000));
        run(&mut schedule, 10);
        enqueue(&mut schedule, "User:bob", 2, 1, (5, 20));
        assert_eq!(run(&mut schedule, 20), [(2, 100); 20]);
        assert_eq!(run(&mut schedule, 2_000), [(1, FULL_BYTES); 990]);
    }

    #[test]
    fn many_short_passes_do_not_delay_another_owner() {
        let mut schedule = CompactionSchedule::new();
        for log in 1..100 {
            enqueue(&mut schedule, "User:eve", log, 1_000_000, (0, 1));
        }
        enqueue(&mut schedule, "User:bob", 0, 1, (0, 5));
        assert_eq!(run(&mut schedule, 10).iter().filter(|(log, _)| *log == 0).count(), 5);
    }

    #[test]
    fn many_owners_all_finish_within_twice_the_memory() {
        let mut schedule = CompactionSchedule::new();
        for log in 0..30 {
            enqueue(&mut schedule, &format!("User:u{log}"), log, 1, (5, 3));
        }
        for _ in 0..90 {
            assert_eq!(run(&mut schedule, 1).len(), 1);
            let key_bytes: usize = schedule.passes.iter().map(|(turn, _)| turn.key_bytes(FULL_BYTES)).sum();
            assert!(key_bytes <= 2 * FULL_BYTES, "the maps may use {key_bytes} bytes");
        }
        assert!(schedule.begin_step().is_none());
    }

    thread_local! {
        static COMPARISONS: Cell<u64> = const { Cell::new(0) };
    }

    /// Identifies a log, and counts how often the schedule compares two logs.
    #[derive(Clone, Copy)]
    struct CountedKey(u64);

    impl Ord for CountedKey {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARISONS.set(COMPARISONS.get() + 1);
            self.0.cmp(&other.0)
        }
    }

    impl PartialOrd for CountedKey {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    impl PartialEq for CountedKey {
        fn eq(&self, other: &Self) -> bool {
            self.cmp(other).is_eq()
        }
    }

    impl Eq for CountedKey {}

    #[test]
    fn the_work_for_one_log_does_not_grow_with_the_queue() {
        let comparisons_per_log = |logs: u64, owners: u64| {
            COMPARISONS.set(0);
            let mut schedule: CompactionSchedule<(), CountedKey> = CompactionSchedule::new();
            for dirty_ppm in [1, 2] {
                for log in 0..logs {
                    schedule.enqueue(Owner::new(&format!("User:u{}", log % owners)), CountedKey(log), dirty_ppm, ());
                }
            }
            let mut passes = 0;
            while let Some((turn, ())) = schedule.begin_step() {
                schedule.end_step(turn, Duration::ZERO, None);
                passes += 1;
            }
            assert_eq!(passes, logs, "a log that is queued twice should have one pass");
            COMPARISONS.get() / logs
        };
        for (few_owners, many_owners) in [(1, 1), (500, 10_000)] {
            let short = comparisons_per_log(500, few_owners);
            let long = comparisons_per_log(10_000, many_owners);
            assert!(long < 3 * short, "a log cost {short} comparisons in a short queue, and {long} in a long one");
        }
    }

    #[test]
    fn a_log_that_changes_its_owner_has_one_pass_at_a_time() {
        let mut schedule = CompactionSchedule::new();
        enqueue(&mut schedule, "User:ada", 1, 1, (5, 3));
        run(&mut schedule, 1);
        enqueue(&mut schedule, "User:ada", 1, 1, (5, 3));
        enqueue(&mut schedule, "User:bob", 1, 1, (5, 3));
        assert_eq!(run(&mut schedule, 100), [(1, FULL_BYTES); 5]);
    }
}
