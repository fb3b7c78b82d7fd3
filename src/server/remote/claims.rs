//! Decides each step of the protocol by which a cluster proves that no other cluster uses its directory (T7, T8).
//!
//! A cluster that was started from a copy of another's disks has the same ids, the same directory and the same claim.
//! The store offers no atomic operation with which the two could compete, so they use rounds:
//!
//! 1. The keeper commits the next number, with a random token. Two copies choose different tokens.
//! 2. It writes the claim, unless the store already has another's claim with that number or a higher one.
//! 3. It lists the claims, and reports to the controller whether there is such a claim now.
//!
//! If two clusters write the same number, the one that lists last sees both. So at most one of them wins that number,
//! and the other never reaches the next. The winner ignores lower numbers, including those that arrive late.
//!
//! A cluster never mistakes its own claim for another's. Each claim is committed before it is written, and the
//! controller accepts a report only about the current one (`metadata/remote_claims.rs`). For the same reason, any
//! broker may take any step at any time. The schedule only prevents wasted work, and lets a running cluster beat a copy
//! that has just started.
//!
//! A copy that runs while the original is stopped would win. So a cluster does not compete if it has started from
//! copied files or from recovered metadata. A clone of whole volumes does win, because it looks just like a cluster
//! after a full restart. Neither can prove its continuity (`controller/remote_store.rs`), so both keep the objects that
//! they have inherited. So does a cluster that has stood still, whose running brokers may have been cloned.
//!
//! An operator's claim starts a new *generation* of numbers, which cancels the conflict notices of earlier ones.

use std::time::Duration;

use crate::base::ids::NodeId;
use crate::controller::{Command, RemoteCommand};
use crate::metadata::remote::{Ownership, RemoteStore};
use crate::remote::{GENERATION_SIZE, OwnerObjects, claim_key, conflict_key, generation, unproven_key};

/// The least time that is allowed for each round of a keeper that is not fenced, however short the interval is. A slow
/// keeper must not be replaced all the time, because its successor deletes nothing in its first rounds.
const MIN_ROUND_ALLOWANCE: Duration = Duration::from_secs(2);

/// The next action of a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// Submit the command, then decide again. The listing may be used again.
    Submit(Box<Command>),
    /// Write this key, then decide again with a new listing.
    Put(String),
    /// Delete these keys, which ends the round.
    Delete(Vec<String>),
    /// Do nothing, because this node's URL does not lead to the cluster's directory, or leads to an old copy of it.
    Missing,
    Wait,
}

impl Step {
    fn submit(command: Command) -> Self {
        Self::Submit(Box::new(command))
    }
}

/// Decides the next step of `node`. Both `store` and `owner` may be out of date by any amount. `is_due` is set if
/// the node has waited long enough to start a round, or to finish another's. `has_stood_still` goes into a report about
/// the current claim (`standstill.rs`). `token` is random.
pub(super) fn next_step(
    node: NodeId,
    store: &RemoteStore,
    owner: &OwnerObjects,
    is_due: bool,
    has_stood_still: bool,
    token: u64,
) -> Step {
    let claim = store.claim;
    let is_verified = store.is_claim_verified;
    if store.ownership == Ownership::Foreign && is_verified {
        return leave_notice(store, owner);
    }
    let renew = Step::submit(Command::Remote(RemoteCommand::RenewRemoteClaim { node, previous: claim, token }));
    let newest = newest_number(owner);
    let report = |ownership| {
        Step::submit(Command::Remote(RemoteCommand::ReportRemoteClaim { claim, ownership, newest, has_stood_still }))
    };

    // A cluster that is outbid does not write its claim, which could make the other one give up too.
    if store.is_outbid(&owner.claims) {
        return if is_verified { renew } else { report(Ownership::Foreign) };
    }

    let is_reader = sees_directory(store, owner);
    if store.readers.contains(&node) != is_reader {
        return Step::submit(Command::Remote(RemoteCommand::ReportRemoteReader { node, claim, is_reader }));
    }

    // A claim is written only next to the one before it, or by the node that an operator's command reached. Otherwise
    // nodes whose URLs lead to different directories could each write it, and all become readers.
    let is_keeper = store.keeper == node;
    let begins_generation = is_keeper && !is_verified && store.previous_claim.is_none() && owner.has_marker;
    if !is_reader && !begins_generation {
        return Step::Missing;
    }

    if is_verified && is_due {
        renew
    } else if !is_keeper && !is_due {
        Step::Wait
    } else if is_verified {
        delete_outdated(store, owner)
    } else if !owner.claims.contains_key(&(claim.number, claim.token)) {
        Step::Put(claim_key(claim.number, claim.token))
    } else if has_notice(store, owner) {
        report(Ownership::Contested)
    } else {
        report(Ownership::Sole)
    }
}

/// Writes the conflict notice of a cluster that has lost, unless an operator has decided against that cluster since.
fn leave_notice(store: &RemoteStore, owner: &OwnerObjects) -> Step {
    let lost = store.claim;
    let is_cancelled = generation(newest_number(owner)) > generation(lost.number);
    if !owner.has_marker {
        Step::Missing
    } else if is_cancelled || owner.conflicts.contains(&(lost.number, lost.token)) {
        Step::Wait
    } else {
        Step::Put(conflict_key(lost.number, lost.token))
    }
}

/// Deletes the claims before the previous one, the cancelled notices, and the replaced markers of restarts. The highest
/// claim always remains, so a copy finds that it was outbid however old it is.
fn delete_outdated(store: &RemoteStore, owner: &OwnerObjects) -> Step {
    let Some(previous) = store.previous_claim else { return Step::Wait };
    let claims = owner.claims.keys().filter(|(number, _)| *number < previous.number);
    let notices = owner.conflicts.iter().filter(|(number, _)| generation(*number) < generation(previous.number));

    let mut keys: Vec<String> = claims.map(|(number, token)| claim_key(*number, *token)).collect();
    keys.extend(notices.map(|(number, token)| conflict_key(*number, *token)));

    // Each full restart adds a fork marker. Metadata that knows one of this cluster's claims also knows those before
    // it, so the newest marker disputes whatever the older ones do. It counts only once it is a round old, so that a
    // listing that overlaps the deletion cannot miss both.
    let is_own = |(number, token): &(u64, u64)| *number <= previous.number && store.has_made_claim(*number, *token);
    let own_markers: Vec<(u64, u64)> = owner.unproven.iter().copied().filter(is_own).collect();
    let newest = own_markers.iter().map(|(number, _)| *number).max().unwrap_or(0);
    let replaced = own_markers.iter().filter(|(number, _)| *number < newest);
    keys.extend(replaced.map(|(number, token)| unproven_key(*number, *token)));

    if keys.is_empty() { Step::Wait } else { Step::Delete(keys) }
}

/// Returns whether the objects that were listed before `owner` may be deleted (T9). A cluster that takes the directory
/// uploads nothing until its claim is there, so none of those objects is one of its new ones.
pub(super) fn may_delete(store: &RemoteStore, owner: &OwnerObjects) -> bool {
    store.ownership == Ownership::Sole && holds_directory(store, owner) && !has_notice(store, owner)
}

/// Returns whether this cluster has the newest claim. It may then delete old backups even while it is contested,
/// because no cluster runs from a backup, and it would otherwise add one in every round without end.
pub(super) fn holds_directory(store: &RemoteStore, owner: &OwnerObjects) -> bool {
    store.ownership != Ownership::Foreign && sees_directory(store, owner) && !store.is_outbid(&owner.claims)
}

pub(super) fn sees_directory(store: &RemoteStore, owner: &OwnerObjects) -> bool {
    owner.has_marker && store.is_listed(&owner.claims)
}

fn has_notice(store: &RemoteStore, owner: &OwnerObjects) -> bool {
    owner.conflicts.iter().any(|(number, _)| generation(*number) >= generation(store.claim.number))
}

fn newest_number(owner: &OwnerObjects) -> u64 {
    owner.claims.keys().map(|(number, _)| *number).max().unwrap_or(0)
}

/// Returns the number for an operator's claim, or `None` if an object in the store has left none.
pub(super) fn begin_generation(store: &RemoteStore, owner: &OwnerObjects) -> Option<u64> {
    let numbers = owner.claims.keys().chain(&owner.conflicts).chain(&owner.takeovers).map(|(number, _)| *number);
    let highest = numbers.fold(store.claim.number, u64::max);
    (generation(highest) + 1).checked_mul(GENERATION_SIZE)
}

/// A broker's place in the order in which brokers renew the claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// This process made the current claim.
    Keeper,
    /// This node made the current claim before it restarted, so it may be part of a copy of the cluster.
    RestartedKeeper,
    /// `rank` counts the unfenced brokers with lower ids, apart from the keeper.
    Successor { rank: u32, is_keeper_fenced: bool },
}

impl Role {
    /// `unfenced` has the brokers with a URL that are not fenced. `has_seen_change` is set if the current claim was
    /// made while this process was running.
    pub fn of(node: NodeId, keeper: NodeId, has_seen_change: bool, unfenced: &[NodeId]) -> Self {
        if node == keeper {
            return if has_seen_change { Self::Keeper } else { Self::RestartedKeeper };
        }
        let rank = unfenced.iter().filter(|other| **other < node && **other != keeper).count() as u32;
        Self::Successor { rank, is_keeper_fenced: !unfenced.contains(&keeper) }
    }

    /// Returns how long the claim must stay the same before a broker in this role renews it. Only a running keeper
    /// waits less than two intervals, so it always comes before any broker of a copy.
    pub fn renewal_delay(self, interval: Duration) -> Duration {
        match self {
            Self::Keeper => interval,
            Self::RestartedKeeper => interval.saturating_mul(2),
            Self::Successor { rank, is_keeper_fenced: true } => interval.saturating_mul(2 + rank),
            Self::Successor { rank, .. } => interval.max(MIN_ROUND_ALLOWANCE).saturating_mul(4 + rank),
        }
    }
}

#[cfg(test)]
mod tests;
