//! The totals of memory that all coordinators of a broker share, each with a ledger of who uses it.
//!
//! Rules:
//! - State is charged to the principal that supplied it. Its record names that owner, so a failover keeps the charge.
//! - New state must fit in the total. Existing state may grow until twice the total is used, and a change that needs
//!   no more memory is never rejected.
//! - State counts as its memory or as its records, whichever is larger. A record can repeat an id that memory holds
//!   once, and the records decide how long it takes to load or delete the state.
//! - State that is loaded from the log is charged but never rejected.
//! - Only active coordinators are charged. Dropping a shard releases its charges.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::cooldown::Cooldown;
use crate::base::ledger::{Charge, LimitExceeded, Owner, SharedLedger, Usage};
use crate::base::sync::Mutex;
use crate::base::time::Millis;

/// The minimum time between two reports that a total is used up. Rejected clients retry quickly.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The estimated fixed memory cost of a group.
pub(crate) const GROUP_OVERHEAD_BYTES: usize = 2_048;

/// The estimated size of the numbers and lengths in one record.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 64;

/// The totals of one broker.
pub struct Totals {
    /// The data that group members have supplied. It is released when their sessions end.
    pub members: Total,
    /// Groups with their committed offsets, computed assignments and share state.
    pub groups: Total,
    /// The delivery windows of share groups on the partitions that this broker leads. They have their own total, so
    /// that busy share groups leave room for committed offsets.
    pub windows: Total,
    /// Transactional ids with the partitions of their transactions.
    pub transactions: Total,
    /// The producer state that the markers of tenants' transactions leave in partitions. It has its own total, so that
    /// an application with a new id for each transaction can still use all of `transactions` for those ids.
    pub markers: Total,
}

impl Totals {
    pub fn new(member_bytes: u64, group_bytes: u64, transaction_bytes: u64) -> Self {
        Self {
            members: Total::new("group_member_bytes", member_bytes),
            groups: Total::new("group_state_bytes", group_bytes),
            windows: Total::new("share_window_bytes", group_bytes),
            transactions: Total::new("transaction_state_bytes", transaction_bytes),
            markers: Total::new("transaction_marker_bytes", transaction_bytes.saturating_mul(2)),
        }
    }

    pub fn unlimited() -> Self {
        Self::new(u64::MAX, u64::MAX, u64::MAX)
    }

    /// Lists how much of each total each owner uses.
    pub fn usage(&self) -> Vec<Usage> {
        let totals = [&self.members, &self.groups, &self.windows, &self.transactions, &self.markers];
        totals.into_iter().flat_map(|total| total.ledger.usage(total.limit)).collect()
    }
}

/// One limit in bytes, and its use by owner.
pub struct Total {
    ledger: SharedLedger,
    limit: u64,
    /// Whether `report` has a rejection. Every request tests this, so it needs no lock.
    has_rejection: AtomicBool,
    report: Mutex<Report>,
}

#[derive(Default)]
struct Report {
    rejection: Option<LimitExceeded>,
    cooldown: Cooldown<Millis>,
}

impl Total {
    fn new(resource: &'static str, limit: u64) -> Self {
        Self {
            ledger: SharedLedger::new(resource),
            limit,
            has_rejection: AtomicBool::new(false),
            report: Mutex::default(),
        }
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    #[cfg(test)]
    pub(crate) fn used(&self) -> u64 {
        self.ledger.used()
    }

    /// Returns a charge of nothing, for the caller to resize.
    pub(crate) fn start_charge(&self, owner: &Owner) -> Charge {
        self.ledger.charge(owner, 0)
    }

    /// Returns how many of `wanted` bytes `owner` may add as new state. Only a result of 0 is reported as a rejection.
    pub(crate) fn available(&self, owner: &Owner, wanted: usize) -> usize {
        let Err(rejection) = self.check(self.limit, owner, wanted) else { return wanted };
        let available = rejection.allowance.saturating_sub(rejection.usage.used) as usize;
        if available == 0 {
            self.record(rejection);
        }
        available
    }

    /// Checks that `owner` may add `bytes` of new state.
    pub(crate) fn admit(&self, owner: &Owner, bytes: usize) -> Result<(), LimitExceeded> {
        self.admit_up_to(self.limit, owner, bytes)
    }

    /// Checks that `owner` may make existing state grow by `bytes`.
    pub(crate) fn admit_growth(&self, owner: &Owner, bytes: usize) -> Result<(), LimitExceeded> {
        self.admit_up_to(self.limit.saturating_mul(2), owner, bytes)
    }

    /// Checks that each owner may make existing state grow from its amount in `old` to that in `new`.
    pub(crate) fn admit_replacement(&self, old: &Amounts, new: &Amounts) -> Result<(), LimitExceeded> {
        new.0.iter().try_for_each(|(owner, bytes)| self.admit_growth(owner, bytes.saturating_sub(old.get(owner))))
    }

    /// Checks that `owner` may use `bytes` more, as if the total were `limit`.
    pub(crate) fn admit_up_to(&self, limit: u64, owner: &Owner, bytes: usize) -> Result<(), LimitExceeded> {
        self.check(limit, owner, bytes).inspect_err(|rejection| self.record(rejection.clone()))
    }

    fn check(&self, limit: u64, owner: &Owner, bytes: usize) -> Result<(), LimitExceeded> {
        if bytes == 0 {
            return Ok(());
        }
        let Err(rejection) = self.ledger.check(owner, bytes as u64, limit) else { return Ok(()) };

        // Growth and failovers can leave a principal with more than it could have been granted as new state. The
        // excess must count only against that principal, or it would take the part that is left for the others.
        let others = self.ledger.usage(limit).into_iter().filter(|usage| usage.owner != *owner);
        let used_by_others = others.map(|usage| usage.used.min(usage.owner.allowance(limit, 0))).sum();
        let allowance = owner.allowance(limit, used_by_others);
        if rejection.usage.used.saturating_add(bytes as u64) <= allowance {
            return Ok(());
        }
        Err(LimitExceeded { allowance, ..rejection })
    }

    fn record(&self, rejection: LimitExceeded) {
        self.report.lock().rejection = Some(rejection);
        self.has_rejection.store(true, Ordering::Relaxed);
    }

    /// Returns the latest rejection for the caller to log, unless one was returned recently.
    pub(crate) fn take_rejection(&self, now: Millis) -> Option<LimitExceeded> {
        if !self.has_rejection.load(Ordering::Relaxed) {
            return None;
        }
        self.has_rejection.store(false, Ordering::Relaxed);
        let mut report = self.report.lock();
        let rejection = report.rejection.take()?;
        report.cooldown.try_start(now, REPORT_INTERVAL).then_some(rejection)
    }
}

/// The bytes that each owner holds in one piece of state, such as a group.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Amounts(BTreeMap<Owner, usize>);

impl Amounts {
    pub fn get(&self, owner: &Owner) -> usize {
        self.0.get(owner).copied().unwrap_or(0)
    }

    /// Raises each owner's amount to at least that in `minimum`.
    pub fn raise_to(&mut self, minimum: &Self) {
        for (owner, bytes) in &minimum.0 {
            let missing = bytes.saturating_sub(self.get(owner));
            self.add(owner, missing);
        }
    }

    pub fn add(&mut self, owner: &Owner, bytes: usize) {
        if let Some(held) = self.0.get_mut(owner) {
            *held += bytes;
        } else if bytes > 0 {
            self.0.insert(owner.clone(), bytes);
        }
    }

    pub fn subtract(&mut self, owner: &Owner, bytes: usize) {
        let held = self.0.remove(owner).unwrap_or(0);
        debug_assert!(bytes <= held, "{owner} releases {bytes} bytes, but holds {held}");
        self.add(owner, held.saturating_sub(bytes));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Owner, usize)> {
        self.0.iter().map(|(owner, bytes)| (owner, *bytes))
    }

    /// Adds a cost that the owners have in common. Each pays it in full, so that none can pass it on to another.
    pub fn with_common_cost(mut self, bytes: usize) -> Self {
        for held in self.0.values_mut() {
            *held += bytes;
        }
        self
    }
}

/// The part of a total that one piece of state uses. Dropping it releases that part.
#[derive(Default)]
pub(crate) struct Charges(Vec<Charge>);

impl Charges {
    /// Replaces the charges with `amounts`. The ledger is locked only if they differ.
    pub fn update(&mut self, total: &Total, amounts: &Amounts) {
        if !self.are(amounts) {
            self.0.clear();
            self.0 = amounts.0.iter().map(|(owner, bytes)| total.ledger.charge(owner, *bytes as u64)).collect();
        }
    }

    /// Like [`Self::update`], for state that has only one owner.
    pub fn update_single(&mut self, total: &Total, owner: &Owner, bytes: usize) {
        let is_current = matches!(&self.0[..], [only] if only.owner() == owner && only.amount() == bytes as u64);
        if !is_current {
            self.0.clear();
            self.0 = vec![total.ledger.charge(owner, bytes as u64)];
        }
    }

    /// Returns whether exactly these amounts are charged.
    pub fn are(&self, amounts: &Amounts) -> bool {
        let charged = self.0.iter().map(|charge| (charge.owner(), charge.amount()));
        charged.eq(amounts.0.iter().map(|(owner, bytes)| (owner, *bytes as u64)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_above_the_total_leaves_a_tenth_for_the_next() {
        let total = Total::new("bytes", 1_000);
        let [mallory, billing] = ["User:mallory", "User:billing"].map(Owner::new);
        let mut charges = Charges::default();
        charges.update_single(&total, &mallory, 5_000);
        assert!(total.admit_growth(&mallory, 1).is_err());
        assert_eq!(total.admit(&billing, 90), Ok(()));
        assert_eq!(total.admit(&billing, 91).unwrap_err().allowance, 90);

        assert!(total.take_rejection(Millis(0)).is_some());
        assert!(total.admit(&mallory, 1).is_err());
        assert_eq!(total.take_rejection(Millis(1)), None, "reports should be rate limited");
    }
}
