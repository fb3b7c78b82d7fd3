//! Reconciles a member's current assignment with its target (Kafka's `CurrentAssignmentBuilder`). The member first
//! revokes items, then receives those that other members have released.
//!
//! ```text
//!                 ┌──────── must revoke ───────────► UnrevokedPartitions
//!   new target ───┤                                        │ member confirms
//!                 └──────── otherwise ─────────┐           ▼
//!                                              └──► all free? ── yes ──► Stable
//!                                                       └─────── no ───► UnreleasedPartitions, until they are
//! ```
//!
//! An item becomes free only when its owner confirms the revocation or is removed from the group, so it never has two
//! owners.

use std::collections::{BTreeMap, BTreeSet};

use super::current::{CurrentAssignment, MemberState};

/// The inputs for computing a member's next assignment.
pub(crate) struct AssignmentBuilder<'a, T> {
    pub current: &'a CurrentAssignment<T>,
    pub target: &'a BTreeSet<T>,
    pub target_epoch: i32,
    /// The items that the member reports as owned, or `None` if the request omits them.
    pub owned: Option<&'a BTreeSet<T>>,
    pub is_subscribed: &'a dyn Fn(&T) -> bool,
    pub is_free: &'a dyn Fn(&T) -> bool,
}

impl<T: Clone + Ord> AssignmentBuilder<'_, T> {
    /// Computes the next assignment. Returns `None` if the member's state is unknown and it must rejoin.
    pub fn build(&self, subscription_changed: bool) -> Option<CurrentAssignment<T>> {
        let current = self.current;
        Some(match current.state {
            MemberState::Stable if current.epoch != self.target_epoch => self.move_to_target(),
            MemberState::UnrevokedPartitions if !self.owns_any(&current.revoking) => self.move_to_target(),
            MemberState::UnreleasedPartitions => self.move_to_target(),
            MemberState::Unknown if self.owned.is_none_or(|owned| !owned.is_empty()) => return None,
            MemberState::Unknown => self.move_to_target(),
            _ if subscription_changed => self.revoke_unsubscribed(),
            _ => current.clone(),
        })
    }

    fn move_to_target(&self) -> CurrentAssignment<T> {
        let target: BTreeSet<&T> = self.target.iter().filter(|item| (self.is_subscribed)(item)).collect();
        let (mut assigned, revoking) = split(&self.current.assigned, |item| target.contains(item));
        if self.owns_any(&revoking) {
            return self.transition(MemberState::UnrevokedPartitions, self.current.epoch, assigned, revoking);
        }
        let mut state = MemberState::Stable;
        for item in target {
            if assigned.contains_key(item) {
                continue;
            } else if (self.is_free)(item) {
                assigned.insert(item.clone(), self.target_epoch);
            } else {
                state = MemberState::UnreleasedPartitions;
            }
        }
        self.transition(state, self.target_epoch, assigned, BTreeMap::new())
    }

    /// Revokes the items that the member no longer subscribes to. This does not wait for a new target assignment, so
    /// that the client is never assigned a topic that it has just unsubscribed from.
    fn revoke_unsubscribed(&self) -> CurrentAssignment<T> {
        let current = self.current;
        let (assigned, unsubscribed) = split(&current.assigned, self.is_subscribed);
        if unsubscribed.is_empty() {
            return current.clone();
        }
        let mut revoking = current.revoking.clone();
        revoking.extend(unsubscribed);
        if self.owns_any(&revoking) {
            self.transition(MemberState::UnrevokedPartitions, current.epoch, assigned, revoking)
        } else {
            self.transition(current.state, current.epoch, assigned, current.revoking.clone())
        }
    }

    /// Returns whether the member still owns any of `items`. If it reported nothing, it is assumed to own them.
    fn owns_any(&self, items: &BTreeMap<T, i32>) -> bool {
        match self.owned {
            Some(owned) => items.keys().any(|item| owned.contains(item)),
            None => !items.is_empty(),
        }
    }

    fn transition(
        &self,
        state: MemberState,
        epoch: i32,
        assigned: BTreeMap<T, i32>,
        revoking: BTreeMap<T, i32>,
    ) -> CurrentAssignment<T> {
        // Keep `previous_epoch` until the epoch changes again, because the member may not know the current one yet.
        let same_epoch = epoch == self.current.epoch;
        let previous_epoch = if same_epoch { self.current.previous_epoch } else { self.current.epoch };
        CurrentAssignment { epoch, previous_epoch, state, assigned, revoking }
    }
}

fn split<T: Clone + Ord>(items: &BTreeMap<T, i32>, keep: impl Fn(&T) -> bool) -> (BTreeMap<T, i32>, BTreeMap<T, i32>) {
    items.iter().map(|(item, epoch)| (item.clone(), *epoch)).partition(|(item, _)| keep(item))
}
