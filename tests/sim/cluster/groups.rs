//! What the members of a consumer group were told by its coordinator, and the rules that hold for it:
//!
//! - a committed offset stays: whoever asks later is shown it, or a later one (I16);
//! - no partition has two owners in one generation, nor at one time: an owner is one until it says that it has given
//!   the partition up, or until its session has ended (I15);
//! - no offset is committed before all records in front of it were delivered to some member.
//!
//! The first holds because an offset never goes back by the members' own doing: only the owner of a partition commits,
//! one request after the other, and one whose request was not answered comes back as another member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::wire::Text;
use tokio::time::Instant;

use super::GroupProtocol;

/// How long a member stays in its group without a word.
pub const SESSION: Duration = Duration::from_millis(super::members::SESSION_MS as u64);

/// Where a group is in each partition.
pub type Positions = BTreeMap<PartitionIndex, Offset>;

/// What is known of the group.
#[derive(Default)]
pub struct Group {
    /// The highest offsets whose commit was acknowledged, or that were shown as committed.
    committed: Positions,
    /// Up to where each partition was delivered, to whichever member.
    delivered: Positions,
    owners: BTreeMap<(i32, PartitionIndex), Text>,
    /// Who reads a partition, and until when nobody else may, if nothing more is heard of them.
    held: BTreeMap<PartitionIndex, (usize, Instant)>,
    /// The generation that each of those who take part is in, once it has its assignment.
    present: BTreeMap<usize, Option<i32>>,
    pub commits: u64,
    /// Whether an empty group may become one of the other protocol, whose generations begin anew, as in Kafka.
    begins_anew: bool,
}

impl Group {
    pub fn of(protocol: GroupProtocol) -> Self {
        Self { begins_anew: protocol == GroupProtocol::Mixed, ..Self::default() }
    }

    /// Somebody wants to take part, is in no generation, and reads nothing.
    pub fn on_outside(&mut self, seat: usize) {
        self.present.insert(seat, None);
        self.held.retain(|_, (holder, _)| *holder != seat);
    }

    /// Nobody will sit there any more.
    pub fn on_gone(&mut self, seat: usize) {
        self.present.remove(&seat);
    }

    /// The coordinator has heard of a member, whose session lasts until then at least.
    pub fn on_heard(&mut self, seat: usize, until: Instant) {
        self.held.values_mut().filter(|(holder, _)| *holder == seat).for_each(|(_, end)| *end = until);
    }

    /// A member was told which partitions it owns, and that its session lasts until then at least.
    pub fn on_assigned(
        &mut self,
        seat: usize,
        member: &Text,
        generation: i32,
        partitions: &[PartitionIndex],
        until: Instant,
    ) -> Result<(), String> {
        self.present.insert(seat, Some(generation));
        self.held.retain(|_, (holder, _)| *holder != seat);
        // An answer that has waited for a commit all that time: the next heartbeat tells how things are now.
        let may_be_over = until <= Instant::now();
        for index in partitions {
            let first = self.owners.entry((generation, *index)).or_insert_with(|| member.clone());
            if first != member && !self.begins_anew {
                return Err(format!("in generation {generation}, {first} and {member} own partition {index}"));
            }
            if may_be_over {
                continue;
            }
            let holder = self.held.insert(*index, (seat, until));
            if let Some((other, end)) = holder.filter(|(_, end)| *end > Instant::now()) {
                let left = end - Instant::now();
                return Err(format!("{member} owns partition {index}, which seat {other} has for {left:?} more"));
            }
        }
        Ok(())
    }

    /// What must be shown to whoever asks from now on.
    pub fn committed(&self) -> Positions {
        self.committed.clone()
    }

    /// A member is shown what is committed, having asked when `before` was.
    pub fn on_shown(&mut self, before: &Positions, index: PartitionIndex, offset: Offset) -> Result<(), String> {
        let least = before.get(&index).copied().unwrap_or_default();
        let most = self.delivered.get(&index).copied().unwrap_or_default();
        if offset < least {
            return Err(format!("{index} is shown as committed up to {offset}, it was up to {least} before"));
        }
        if offset > most {
            return Err(format!("{index} is shown as committed up to {offset}, but was delivered up to {most} only"));
        }
        advance(&mut self.committed, index, offset);
        Ok(())
    }

    /// A member was given the records between two offsets.
    pub fn on_delivered(&mut self, index: PartitionIndex, (from, next): (Offset, Offset)) -> Result<(), String> {
        let before = self.delivered.get(&index).copied().unwrap_or_default();
        advance(&mut self.delivered, index, next);
        if from > before { Err(format!("{index} is delivered from {from} on after {before}")) } else { Ok(()) }
    }

    pub fn on_committed(&mut self, positions: &Positions) {
        self.commits += 1;
        positions.iter().for_each(|(index, offset)| advance(&mut self.committed, *index, *offset));
    }

    /// The last generation that had an assignment.
    pub fn generation(&self) -> Option<i32> {
        self.owners.keys().next_back().map(|(generation, _)| *generation)
    }

    /// How many generations had an assignment.
    pub fn generations(&self) -> usize {
        self.owners.keys().map(|(generation, _)| *generation).collect::<BTreeSet<_>>().len()
    }

    /// Why the group is not done yet: all are in one generation then, and everything is consumed.
    pub fn unsettled(&self, ends: &Positions) -> Option<String> {
        let generations: BTreeSet<_> = self.present.values().copied().collect();
        if generations.len() != 1 || generations.contains(&None) {
            return Some(format!("the members of the group are in generations {:?}", self.present));
        }
        let committed = |index| self.committed.get(index).copied().unwrap_or_default();
        let behind = ends.iter().find(|(index, end)| committed(*index) < **end);
        behind.map(|(index, end)| format!("the group has committed {:?}, {index} ends at {end}", self.committed))
    }
}

fn advance(positions: &mut Positions, index: PartitionIndex, offset: Offset) {
    let position = positions.entry(index).or_default();
    *position = offset.max(*position);
}
