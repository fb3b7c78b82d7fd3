//! Limits the uncommitted records of a shard, and shares that limit between principals.
//!
//! A client chooses its shard by choosing an id. Without shares, it could make any other client's writes fail.

use std::collections::VecDeque;

use crate::base::ids::Offset;
use crate::base::ledger::{Ledger, Owner};
use crate::coordinator::AppendError;

/// The maximum number of uncommitted records per shard, so that the log cannot grow without bound while commits stall.
const MAX_UNCOMMITTED_RECORDS: u64 = 100_000;

/// The uncommitted records of an active shard.
pub(super) struct Backlog {
    /// The number of all uncommitted records. The ledger omits those of the cluster and of earlier leaders.
    uncommitted: u64,
    ledger: Ledger,
    /// The batches that the ledger counts, in the order of the log.
    batches: VecDeque<ChargedBatch>,
}

struct ChargedBatch {
    last: Offset,
    owner: Owner,
    records: u64,
}

impl Backlog {
    pub fn new() -> Self {
        Self { uncommitted: 0, ledger: Ledger::new("uncommitted_records"), batches: VecDeque::new() }
    }

    /// Releases the records that have been committed. Call this before a check.
    pub fn update(&mut self, high_watermark: Offset, log_end: Offset) {
        self.uncommitted = u64::try_from(log_end.0 - high_watermark.0).unwrap_or(0);
        let committed = self.batches.partition_point(|batch| batch.last < high_watermark);
        for batch in self.batches.drain(..committed) {
            self.ledger.subtract(&batch.owner, batch.records);
        }
    }

    /// Fails if the shard as a whole has too many uncommitted records.
    pub fn check_total(&self) -> Result<(), AppendError> {
        if self.uncommitted > MAX_UNCOMMITTED_RECORDS { Err(AppendError::NotAvailable) } else { Ok(()) }
    }

    /// Fails if `records` more would exceed the share of `owner`.
    pub fn check_share(&self, owner: &Owner, records: usize) -> Result<(), AppendError> {
        // A first batch always fits, because one that is larger than the share could otherwise never be written. The
        // cluster is never charged, so it passes here too.
        if self.ledger.used_by(owner) == 0 {
            return Ok(());
        }
        let uncharged = self.uncommitted.saturating_sub(self.ledger.used());
        let total = MAX_UNCOMMITTED_RECORDS.saturating_sub(uncharged);
        self.ledger.check(owner, records as u64, total).map_err(|_| AppendError::NotAvailable)
    }

    /// Charges `owner` for a batch that ends at offset `last`, until it is committed.
    pub fn charge(&mut self, owner: &Owner, records: usize, last: Offset) {
        if !owner.is_cluster() {
            let records = records as u64;
            self.ledger.add(owner, records);
            self.batches.push_back(ChargedBatch { last, owner: owner.clone(), records });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Appends batches of `records` until one is refused, and returns how many were accepted.
    fn fill(backlog: &mut Backlog, committed: i64, end: &mut i64, principal: &str, records: u16) -> usize {
        let owner = Owner::new(principal);
        let mut accepted = 0;
        loop {
            backlog.update(Offset(committed), Offset(*end));
            if backlog.check_total().is_err() || backlog.check_share(&owner, records.into()).is_err() {
                return accepted;
            }
            *end += i64::from(records);
            backlog.charge(&owner, records.into(), Offset(*end - 1));
            accepted += 1;
        }
    }

    #[test]
    fn a_principal_leaves_room_for_others_and_regains_what_is_committed() {
        let mut backlog = Backlog::new();
        let mut end = 0;
        assert_eq!(fill(&mut backlog, 0, &mut end, "User:eve", 20_000), 4);
        assert_eq!(fill(&mut backlog, 19_999, &mut end, "User:eve", 20_000), 0);
        assert_eq!(fill(&mut backlog, 20_000, &mut end, "User:eve", 1_000), 30);
        assert_eq!(fill(&mut backlog, 20_000, &mut end, "User:bob", 1_000), 9);
    }

    #[test]
    fn the_cluster_may_use_the_whole_total() {
        assert_eq!(fill(&mut Backlog::new(), 0, &mut 0, "", 1_000), 101);
    }

    #[test]
    fn records_of_an_earlier_leader_reduce_the_share_but_a_first_batch_fits() {
        assert_eq!(fill(&mut Backlog::new(), 0, &mut 50_000, "User:eve", 1_000), 45);
        assert_eq!(fill(&mut Backlog::new(), 0, &mut 50_000, "User:eve", 46_000), 1);
    }
}
