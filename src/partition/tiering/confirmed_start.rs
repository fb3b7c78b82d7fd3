//! Decides how far a segment list may follow the start (T8).
//!
//! A recovery adopts the start of a list. A copy that was resumed from a snapshot passes every check until its next
//! claim, so a start counts as confirmed only after a claim that began later has been verified.

use crate::base::ids::{MetadataIndex, Offset};
use crate::base::time::Millis;
use crate::metadata::remote::{Ownership, RemoteStore};

/// Every replica keeps this across its roles. If each leader began again, elections that are more frequent than claims
/// would keep every start from being confirmed.
#[derive(Default)]
pub(in crate::partition) struct ConfirmedStart {
    offset: Offset,
    /// Later deletions do not replace this one, because continuous retention would then never confirm any.
    pending: Option<PendingStart>,
}

#[derive(Clone, Copy)]
struct PendingStart {
    offset: Offset,
    /// Any claim with a higher index began after the start had moved.
    index: MetadataIndex,
    since: Millis,
}

impl ConfirmedStart {
    pub fn offset(&self) -> Offset {
        self.offset
    }

    /// Returns since when a later start has been waiting for a claim.
    pub fn pending_since(&self) -> Option<Millis> {
        self.pending.map(|pending| pending.since)
    }

    /// Takes the partition's `start` as of the metadata at `index`. The `store` may be older or newer than that.
    pub fn update(&mut self, start: Offset, index: MetadataIndex, store: Option<&RemoteStore>, now: Millis) {
        // The start falls if the first upload adopts a segment list.
        self.offset = self.offset.min(start);
        self.pending = self.pending.filter(|pending| pending.offset <= start);

        let won_at = store.and_then(find_last_won_claim);
        if let Some(pending) = self.pending.take_if(|pending| won_at > Some(pending.index)) {
            self.offset = pending.offset;
        }
        if self.pending.is_none() && start > self.offset {
            self.pending = Some(PendingStart { offset: start, index, since: now });
        }
    }
}

/// Returns the index of the last verified claim, unless the cluster has lost the directory.
fn find_last_won_claim(store: &RemoteStore) -> Option<MetadataIndex> {
    let verified = if store.is_claim_verified { Some(store.claim) } else { store.previous_claim };
    verified.filter(|_| store.ownership != Ownership::Foreign).map(|claim| claim.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::NodeId;

    fn renew(store: &RemoteStore, index: u64) -> RemoteStore {
        store.renewed(NodeId(1), store.claim, index, MetadataIndex(index)).unwrap()
    }

    fn verify(store: &RemoteStore, ownership: Ownership) -> RemoteStore {
        store.reported(store.claim, ownership, store.claim.number).unwrap()
    }

    #[test]
    fn a_start_is_confirmed_only_by_winning_a_claim_that_began_after_it() {
        let mut confirmed = ConfirmedStart::default();
        let mut update = |start: i64, index: u64, store: &RemoteStore| {
            confirmed.update(Offset(start), MetadataIndex(index), Some(store), Millis(0));
            (confirmed.offset().0, confirmed.pending_since().is_some())
        };

        let first = RemoteStore::created(NodeId(1), "cluster", 1, MetadataIndex(10));
        assert_eq!(update(0, 5, &first), (0, false), "nothing was deleted");
        assert_eq!(update(100, 15, &first), (0, true));
        let first = verify(&first, Ownership::Sole);
        assert_eq!(update(100, 15, &first), (0, true), "the claim began before the deletion");

        let second = renew(&first, 20);
        assert_eq!(update(200, 25, &second), (0, true), "the claim is not verified");
        assert_eq!(update(200, 25, &verify(&second, Ownership::Foreign)), (0, true), "the claim is lost");

        let third = renew(&verify(&second, Ownership::Sole), 30);
        assert_eq!(update(300, 28, &third), (100, true), "later deletions must not delay the first one");
        let third = verify(&third, Ownership::Sole);
        assert_eq!(update(300, 28, &third), (300, false));

        assert_eq!(update(50, 35, &third), (50, false), "an adopted list has lowered the start");
        assert_eq!(update(300, 36, &third), (50, true), "this is a new deletion");
    }
}
