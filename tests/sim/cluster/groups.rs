//! Checks the coordinator's responses to the members of a consumer group against these invariants:
//!
//! - A committed offset is durable: a later fetch returns that offset or a higher one (I16).
//! - No partition has two owners in one generation, or at the same time. A member owns a partition until it reports the
//!   revocation or its session expires (I15).
//! - An offset is committed only after all earlier records were delivered to some member.
//!
//! The first invariant holds because the members never move an offset backwards. Only a partition's owner commits, it
//! sends one request at a time, and it rejoins as a new member if a request gets no response.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::kafka_wire::Text;
use tokio::time::Instant;

use super::GroupProtocol;
use super::tasks::TaskChecker;

/// The time for which a member stays in its group without sending a heartbeat.
pub const SESSION_TIMEOUT: Duration = Duration::from_millis(super::members::SESSION_MS as u64);

/// An offset for each partition.
pub type Positions = BTreeMap<PartitionIndex, Offset>;

/// The state of the consumer group, as observed by its members.
#[derive(Default)]
pub struct GroupChecker {
    /// The highest offsets acknowledged by OffsetCommit or returned by OffsetFetch.
    committed: Positions,
    /// The offset up to which each partition was delivered to any member.
    delivered: Positions,
    owners: BTreeMap<(i32, PartitionIndex), Text>,
    /// For each partition, the index of the member that owns it, and the earliest time that its session can expire.
    leases: BTreeMap<PartitionIndex, (usize, Instant)>,
    /// The generation of each running member, by member index. `None` until the member has an assignment.
    members: BTreeMap<usize, Option<i32>>,
    pub commits: u64,
    /// The tasks of the members, if the group is a streams group.
    pub tasks: TaskChecker,
    /// Whether an empty group may switch protocols, which restarts its generation numbers, as in Kafka.
    generations_may_reset: bool,
}

impl GroupChecker {
    pub fn new(protocol: GroupProtocol) -> Self {
        Self { generations_may_reset: protocol == GroupProtocol::Mixed, ..Self::default() }
    }

    /// Records that a member is waiting to join, so it has no generation and owns no partitions.
    pub fn on_unassigned(&mut self, slot: usize) {
        self.members.insert(slot, None);
        self.tasks.on_unassigned(slot);
        self.leases.retain(|_, (holder, _)| *holder != slot);
    }

    /// Records that a group member has exited and that no new member will replace it. `slot` is the member's index.
    pub fn on_slot_closed(&mut self, slot: usize) {
        self.members.remove(&slot);
    }

    /// Records a successful heartbeat, which extends the member's session to at least `until`.
    pub fn on_heartbeat(&mut self, slot: usize, until: Instant) {
        self.leases.values_mut().filter(|(holder, _)| *holder == slot).for_each(|(_, end)| *end = until);
    }

    /// Records and checks a member's assignment. The member's session lasts at least until `until`.
    pub fn on_assigned(
        &mut self,
        slot: usize,
        member: &Text,
        generation: i32,
        partitions: &[PartitionIndex],
        until: Instant,
    ) -> Result<(), String> {
        self.members.insert(slot, Some(generation));
        self.leases.retain(|_, (holder, _)| *holder != slot);
        // The session may have expired while the coordinator held the response for a commit. The next heartbeat would
        // reveal that.
        let may_have_expired = until <= Instant::now();
        for index in partitions {
            let first = self.owners.entry((generation, *index)).or_insert_with(|| member.clone());
            if first != member && !self.generations_may_reset {
                return Err(format!("both {first} and {member} own partition {index} in generation {generation}"));
            }
            if may_have_expired {
                continue;
            }
            let holder = self.leases.insert(*index, (slot, until));
            if let Some((other, end)) = holder.filter(|(_, end)| *end > Instant::now()) {
                let left = end - Instant::now();
                return Err(format!(
                    "{member} was assigned partition {index}, which slot {other} still owns for {left:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the minimum offsets that any later OffsetFetch must return.
    pub fn committed(&self) -> Positions {
        self.committed.clone()
    }

    /// Checks an offset returned by OffsetFetch. `before` holds the offsets committed before the request was sent.
    pub fn on_offset_fetched(
        &mut self,
        before: &Positions,
        index: PartitionIndex,
        offset: Offset,
    ) -> Result<(), String> {
        let min = before.get(&index).copied().unwrap_or_default();
        let max = self.delivered.get(&index).copied().unwrap_or_default();
        if offset < min {
            return Err(format!("committed offset of partition {index} went back from {min} to {offset}"));
        }
        if offset > max {
            return Err(format!("committed offset {offset} of partition {index} is past the delivered offset {max}"));
        }
        advance(&mut self.committed, index, offset);
        Ok(())
    }

    /// Records that a member received the records in `from..next`, and checks that none were skipped.
    pub fn on_delivered(&mut self, index: PartitionIndex, (from, next): (Offset, Offset)) -> Result<(), String> {
        let before = self.delivered.get(&index).copied().unwrap_or_default();
        advance(&mut self.delivered, index, next);
        if from > before { Err(format!("partition {index} skipped offsets {before}..{from}")) } else { Ok(()) }
    }

    pub fn on_committed(&mut self, positions: &Positions) {
        self.commits += 1;
        positions.iter().for_each(|(index, offset)| advance(&mut self.committed, *index, *offset));
    }

    /// Returns the latest group generation in which a member was assigned a partition.
    pub fn generation(&self) -> Option<i32> {
        self.owners.keys().next_back().map(|(generation, _)| *generation)
    }

    /// Returns the number of group generations in which a member was assigned a partition.
    pub fn generations(&self) -> usize {
        self.owners.keys().map(|(generation, _)| *generation).collect::<BTreeSet<_>>().len()
    }

    /// Returns `None` if all members are in the same generation and the group has committed the offsets in `ends`.
    /// Otherwise returns a message that says which of the two is not true yet.
    pub fn convergence_blocker(&self, ends: &Positions) -> Option<String> {
        let generations: BTreeSet<_> = self.members.values().copied().collect();
        if generations.len() != 1 || generations.contains(&None) {
            return Some(format!("the group members are not all in one generation: {:?}", self.members));
        }
        let committed = |index| self.committed.get(index).copied().unwrap_or_default();
        let behind = ends.iter().find(|(index, end)| committed(*index) < **end);
        behind.map(|(index, end)| {
            format!("partition {index} ends at {end}, but the group committed {:?}", self.committed)
        })
    }
}

fn advance(positions: &mut Positions, index: PartitionIndex, offset: Offset) {
    let position = positions.entry(index).or_default();
    *position = offset.max(*position);
}
