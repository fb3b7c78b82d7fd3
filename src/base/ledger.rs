//! Accounts for a shared total by principal, so that no principal can use all of it.
//!
//! Every total that clients share, such as connections, group members or schemas, has one [`Ledger`], and all ledgers
//! follow one rule:
//!
//! > A principal may use nine tenths of what the others leave.
//!
//! A single application can therefore use nearly all of a total without any configuration. Whatever it does, a second
//! principal can still use 9%. The rule needs no list of principals and no fixed shares, and it never takes away what
//! has been granted.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::sync::Mutex;

/// A principal must leave one part in this many of what is available to it.
const RESERVE_DIVISOR: u64 = 10;

/// The principal that something is charged to.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Owner(Option<Arc<str>>);

impl Owner {
    /// The owner of what belongs to no tenant: the cluster's own use, the local operator's, and that of all clients of
    /// an open cluster. It may use a whole total, as Kafka's clients may. This is the default value.
    pub const CLUSTER: Self = Self(None);

    /// Returns the owner for a principal such as `User:ada`. The empty string is the stored form of [`Self::CLUSTER`].
    pub fn new(principal: &str) -> Self {
        Self((!principal.is_empty()).then(|| principal.into()))
    }

    /// Returns the stored form, which [`Self::new`] accepts.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }

    pub fn is_cluster(&self) -> bool {
        self.0.is_none()
    }

    /// Returns how much this owner may hold in all, if other owners use `used_by_others` of `total`.
    pub fn allowance(&self, total: u64, used_by_others: u64) -> u64 {
        let available = total.saturating_sub(used_by_others);
        // The last unit is never reserved, or nobody could use it.
        if self.is_cluster() || available <= 1 { available } else { available - available.div_ceil(RESERVE_DIVISOR) }
    }

    /// Returns how much the other owners must leave, so that this owner may hold `amount`.
    pub fn room_needed_for(&self, amount: u64) -> u64 {
        if self.is_cluster() { amount } else { amount + amount.div_ceil(RESERVE_DIVISOR - 1) }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0.as_deref().unwrap_or("(cluster)"))
    }
}

/// How much of one total one owner uses. `dohle top` and the metrics show these.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Usage {
    /// The name of the total, as a plural noun in snake case, such as `kafka_connections` or `schema_bytes`.
    pub resource: &'static str,
    pub owner: Owner,
    pub used: u64,
    pub total: u64,
}

/// The reason why a [`Ledger`] has no room for an owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LimitExceeded {
    pub usage: Usage,
    /// How much the owner may hold at present.
    pub allowance: u64,
}

impl fmt::Display for LimitExceeded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Usage { resource, owner, used, total } = &self.usage;
        let resource = resource.replace('_', " ");
        if owner.is_cluster() {
            return write!(formatter, "the limit of {total} {resource} has been reached");
        }
        let allowance = self.allowance;
        write!(formatter, "{owner} uses {used} {resource}, and may use {allowance} of the {total} that all users share")
    }
}

impl std::error::Error for LimitExceeded {}

/// The use of one total, by owner.
///
/// The total is an argument of the checks and not a field, because many totals are settings that can change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ledger {
    resource: &'static str,
    used: u64,
    by_owner: BTreeMap<Owner, u64>,
}

impl Ledger {
    /// Creates an empty ledger. See [`Usage::resource`] for the name.
    pub const fn new(resource: &'static str) -> Self {
        Self { resource, used: 0, by_owner: BTreeMap::new() }
    }

    pub fn used(&self) -> u64 {
        self.used
    }

    pub fn used_by(&self, owner: &Owner) -> u64 {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Checks that `owner` may use `amount` more of `total`. A request for nothing always succeeds.
    pub fn check(&self, owner: &Owner, amount: u64, total: u64) -> Result<(), LimitExceeded> {
        let used = self.used_by(owner);
        let allowance = owner.allowance(total, self.used - used);
        if amount == 0 || used.saturating_add(amount) <= allowance {
            return Ok(());
        }
        Err(LimitExceeded { usage: Usage { resource: self.resource, owner: owner.clone(), used, total }, allowance })
    }

    /// Records a use without a check, because stored state must load even if it exceeds a total that was lowered.
    pub fn add(&mut self, owner: &Owner, amount: u64) {
        if amount > 0 {
            self.used += amount;
            *self.by_owner.entry(owner.clone()).or_default() += amount;
        }
    }

    /// Undoes an [`Self::add`].
    pub fn subtract(&mut self, owner: &Owner, amount: u64) {
        let used = self.used_by(owner);
        debug_assert!(amount <= used, "{owner} releases {amount} {}, but holds {used}", self.resource);
        let amount = amount.min(used);
        self.used -= amount;
        if amount == used {
            self.by_owner.remove(owner);
        } else if let Some(used) = self.by_owner.get_mut(owner) {
            *used -= amount;
        }
    }

    /// Lists the owners that use any of `total`.
    pub fn usage(&self, total: u64) -> Vec<Usage> {
        let resource = self.resource;
        self.by_owner.iter().map(|(owner, &used)| Usage { resource, owner: owner.clone(), used, total }).collect()
    }
}

/// A [`Ledger`] that several threads use. Clones share it, and each use is a [`Charge`].
#[derive(Clone)]
pub struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    pub fn new(resource: &'static str) -> Self {
        Self(Arc::new(Mutex::new(Ledger::new(resource))))
    }

    pub fn used(&self) -> u64 {
        self.0.lock().used()
    }

    pub fn used_by(&self, owner: &Owner) -> u64 {
        self.0.lock().used_by(owner)
    }

    /// See [`Ledger::check`].
    pub fn check(&self, owner: &Owner, amount: u64, total: u64) -> Result<(), LimitExceeded> {
        self.0.lock().check(owner, amount, total)
    }

    /// Checks and records a use in one step.
    pub fn try_charge(&self, owner: &Owner, amount: u64, total: u64) -> Result<Charge, LimitExceeded> {
        let mut ledger = self.0.lock();
        ledger.check(owner, amount, total)?;
        ledger.add(owner, amount);
        Ok(Charge { ledger: self.clone(), owner: owner.clone(), amount })
    }

    /// Records a use without a check. See [`Ledger::add`].
    pub fn charge(&self, owner: &Owner, amount: u64) -> Charge {
        self.0.lock().add(owner, amount);
        Charge { ledger: self.clone(), owner: owner.clone(), amount }
    }

    /// See [`Ledger::usage`].
    pub fn usage(&self, total: u64) -> Vec<Usage> {
        self.0.lock().usage(total)
    }
}

/// One use of a [`SharedLedger`]. Dropping it releases the amount.
pub struct Charge {
    ledger: SharedLedger,
    owner: Owner,
    amount: u64,
}

impl Charge {
    pub fn owner(&self) -> &Owner {
        &self.owner
    }

    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Changes the amount without a check. The ledger is locked only if the amount differs.
    pub fn resize(&mut self, amount: u64) {
        if amount != self.amount {
            let mut ledger = self.ledger.0.lock();
            ledger.add(&self.owner, amount);
            ledger.subtract(&self.owner, self.amount);
            self.amount = amount;
        }
    }
}

impl fmt::Debug for Charge {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} charged to {}", self.amount, self.owner)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.ledger.0.lock().subtract(&self.owner, self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(ledger: &SharedLedger, owner: &Owner, total: u64) -> Vec<Charge> {
        std::iter::from_fn(|| ledger.try_charge(owner, 1, total).ok()).collect()
    }

    #[test]
    fn each_principal_leaves_a_tenth_for_the_next() {
        let ledger = SharedLedger::new("readers");
        let owners = ["User:a", "User:b", "User:c", "User:d", "User:e"].map(Owner::new);
        let held = owners.each_ref().map(|owner| take_all(&ledger, owner, 1000));
        assert_eq!(held.each_ref().map(Vec::len), [900, 90, 9, 1, 0]);

        drop(held);
        assert_eq!(ledger.usage(1000), []);
        assert_eq!(ledger.used(), 0);
    }

    #[test]
    fn no_principal_uses_up_a_total_of_two_or_more() {
        for total in 2..100 {
            let ledger = SharedLedger::new("readers");
            let first = take_all(&ledger, &Owner::new("User:a"), total);
            let second = take_all(&ledger, &Owner::new("User:b"), total);
            assert!(!first.is_empty() && !second.is_empty(), "total {total}");
        }
    }

    #[test]
    fn the_room_needed_for_an_amount_allows_that_amount() {
        let ada = Owner::new("User:ada");
        for amount in 0..1000 {
            assert!(ada.allowance(ada.room_needed_for(amount), 0) >= amount, "amount {amount}");
        }
    }

    #[test]
    fn an_open_cluster_uses_the_whole_total() {
        assert_eq!(take_all(&SharedLedger::new("readers"), &Owner::new(""), 1000).len(), 1000);
    }

    #[test]
    fn stored_state_may_exceed_the_total_but_cannot_grow() {
        let ada = Owner::new("User:ada");
        let mut ledger = Ledger::new("schema_bytes");
        ledger.add(&ada, 500);
        assert_eq!(ledger.check(&ada, 0, 100), Ok(()));
        let rejection = ledger.check(&ada, 1, 100).unwrap_err();
        assert_eq!(
            rejection.to_string(),
            "User:ada uses 500 schema bytes, and may use 90 of the 100 that all users share"
        );
    }
}
