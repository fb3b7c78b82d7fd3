//! How a cluster's claim on its directory in the store changes (T8).
//!
//! The controller applies these rules, and `server/remote/claims.rs` explains the protocol that they belong to. Every
//! change names the claim that its sender saw, so the command of a broker that was frozen or lags behind has no effect.
//! A function that returns `None` ignores such a command.

use std::collections::{BTreeMap, BTreeSet};

use super::remote::{Claim, Ownership, RemoteStore, UploadId};
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId};

/// The highest number that the metadata takes from the store. A forged claim could otherwise use up all numbers, even
/// after an operator has deleted it.
const MAX_REPORTED_NUMBER: u64 = u64::MAX / 2;

/// The bits of an upload's nonce that repeat those of a claim's token. The others remain random.
const TOKEN_BITS: u64 = 0xffff_ffff;

impl Claim {
    /// Returns a nonce that shows that its upload began after this claim, in the cluster that made the claim.
    pub(crate) fn mark_nonce(self, random: u64) -> u64 {
        (random & !TOKEN_BITS) | (self.token & TOKEN_BITS)
    }

    /// Returns whether an upload has such a nonce. Its index alone would not show that, because the original may have
    /// run on after it was cloned, and have reached higher indexes than the clone.
    pub(crate) fn has_marked(self, id: UploadId) -> bool {
        id.index >= self.index && id.nonce == self.mark_nonce(id.nonce)
    }
}

impl RemoteStore {
    /// Records a directory in which `node` has already written the marker, and claim 1 with this token.
    pub(crate) fn created(node: NodeId, directory: &str, token: u64, index: MetadataIndex) -> Self {
        Self {
            directory: directory.into(),
            claim: Claim { number: 1, token, index },
            previous_claim: None,
            keeper: node,
            is_claim_verified: false,
            verified_index: MetadataIndex(0),
            ownership: Ownership::Sole,
            readers: BTreeSet::new(),
            known_brokers: BTreeSet::new(),
            inherited_before: None,
            taken_over_at: 0,
            accepted_before: 0,
            is_forked: false,
        }
    }

    /// Starts the next round, and makes `node` the keeper. No number is skipped, because two copies of a cluster notice
    /// each other by competing for the same number.
    pub(crate) fn renewed(&self, node: NodeId, previous: Claim, token: u64, index: MetadataIndex) -> Option<Self> {
        if previous != self.claim || !self.is_claim_verified || self.ownership == Ownership::Foreign {
            return None;
        }
        Some(Self {
            claim: Claim { number: previous.number.checked_add(1)?, token, index },
            previous_claim: Some(previous),
            keeper: node,
            is_claim_verified: false,
            ..self.clone()
        })
    }

    /// Ends a round with what a broker found in the store. `newest` is the highest number of any claim there.
    pub(crate) fn reported(&self, claim: Claim, ownership: Ownership, newest: u64) -> Option<Self> {
        if claim != self.claim || self.is_claim_verified {
            return None;
        }

        let mut next = Self { is_claim_verified: true, ownership, ..self.clone() };
        if ownership == Ownership::Foreign {
            // The conflict notice takes this number from the metadata. If a broker took it from the store instead, it
            // could wake from a long pause and contest a claim that its own cluster has made since.
            next.claim.number = newest.min(MAX_REPORTED_NUMBER).max(claim.number);

            // Only recovered metadata that had no directory loses the first claim, and it loses to its own past.
            next.is_forked = claim.number > 1;
        } else if let Some(previous) = self.previous_claim {
            // Only an operator's claim, which has no previous one, ends a conflict.
            next.ownership = ownership.max(self.ownership);
            next.verified_index = previous.index;
        }
        Some(next)
    }

    /// Starts a round with an operator's claim, which `node` will write. The ownership changes only when that claim has
    /// been verified, because the other cluster may still delete objects until then.
    pub(crate) fn taken(&self, node: NodeId, number: u64, token: u64, index: MetadataIndex) -> Option<Self> {
        (number > self.claim.number).then(|| Self {
            claim: Claim { number, token, index },
            previous_claim: None,
            keeper: node,
            is_claim_verified: false,
            readers: BTreeSet::new(),
            inherited_before: None,
            taken_over_at: if self.ownership == Ownership::Foreign { number } else { self.taken_over_at },
            is_forked: false,
            ..self.clone()
        })
    }

    /// Leaves the directory to the cluster of which this one may be a copy, until an operator claims it. A
    /// frozen copy can write a list with an old claim at any time, so an earlier acceptance of lists no longer counts.
    pub(crate) fn surrendered(&self) -> Self {
        Self { ownership: Ownership::Foreign, is_claim_verified: true, accepted_before: 0, ..self.clone() }
    }

    /// Returns whether `node` may have no proof of continuity, while the store may lack the fork marker for that (T8).
    pub(crate) fn awaits_fork_marker(&self, node: NodeId) -> bool {
        let is_marker_pending = self.inherited_before == Some(self.claim) && !self.is_claim_verified;
        is_marker_pending || !self.known_brokers.contains(&node)
    }

    /// Returns whether the claim without continuity that has this number and token is known to be this cluster's own.
    pub(crate) fn has_made_claim(&self, number: u64, token: u64) -> bool {
        // A lost round gives `claim` the winner's number, so it counts only if it is still that of an operator.
        let is_taken = !self.is_forked && self.verified_index > MetadataIndex(0);
        let taken = if is_taken { self.claim.number } else { 0 };
        let last_won = self.previous_claim.map_or(taken, |previous| previous.number);
        let is_latest = self.inherited_before.is_some_and(|claim| (claim.number, claim.token) == (number, token));

        // A takeover skips the numbers that another copy has won.
        is_latest || (self.taken_over_at..=last_won).contains(&number)
    }

    /// Records whether `node` saw the directory while `claim` was the current one. Returns `None` if nothing changes.
    pub(crate) fn with_reader(&self, node: NodeId, claim: Claim, is_reader: bool) -> Option<Self> {
        let is_recent = claim == self.claim || Some(claim) == self.previous_claim;
        if !is_recent || self.readers.contains(&node) == is_reader {
            return None;
        }
        let mut next = self.clone();
        match is_reader {
            true => next.readers.insert(node),
            false => next.readers.remove(&node),
        };
        Some(next)
    }

    /// Returns whether the numbers and tokens in a listing include a claim that beats this cluster's. That is either
    /// another cluster's, or a later one than the caller's metadata has. Only the controller knows which.
    pub(crate) fn is_outbid(&self, claims: &BTreeMap<(u64, u64), WallMillis>) -> bool {
        claims.keys().any(|(number, token)| {
            // A cluster that has verified a number has won it, so a copy that writes that number later will find out.
            let is_tie = *number == self.claim.number && *token != self.claim.token && !self.is_claim_verified;
            *number > self.claim.number || is_tie
        })
    }

    /// Returns whether a listing has this cluster's claim or the one before it. An old copy of the directory has the
    /// marker too, but neither of these.
    pub(crate) fn is_listed(&self, claims: &BTreeMap<(u64, u64), WallMillis>) -> bool {
        let has = |claim: Claim| claims.contains_key(&(claim.number, claim.token));
        has(self.claim) || self.previous_claim.is_some_and(has)
    }
}
