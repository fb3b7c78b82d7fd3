//! Applies the ledger's rule to a resource of the admin port or the registry port, and reports rejections as statuses.

use tonic::Status;

use crate::base::ledger::{Charge, Owner, SharedLedger, Usage};
use crate::grpc::join_hints;
use crate::metadata::security::LOCAL_OPERATOR;
use crate::security::Principal;

/// A fixed total, of which one principal may use only a share. Clones use the same counts.
#[derive(Clone)]
pub(crate) struct Limiter {
    ledger: SharedLedger,
    total: u64,
}

impl Limiter {
    /// Creates a limiter. See [`Usage::resource`] for the name.
    pub fn new(resource: &'static str, total: usize) -> Self {
        Self { ledger: SharedLedger::new(resource), total: total as u64 }
    }

    /// Takes one unit. Fails with RESOURCE_EXHAUSTED if the principal has used up its share.
    pub fn try_acquire(&self, principal: &Principal) -> Result<Charge, Status> {
        self.try_acquire_many(principal, 1)
    }

    /// Takes `amount` units. More than a whole share counts as a whole share, so that no amount is too large ever to be
    /// granted.
    pub fn try_acquire_many(&self, principal: &Principal, amount: usize) -> Result<Charge, Status> {
        // The anonymous principal stands for all callers of an open port, and the holder of `admin.token` is no tenant.
        let is_tenant = *principal != Principal::anonymous() && principal.name() != LOCAL_OPERATOR;
        let owner = if is_tenant { Owner::new(principal.as_str()) } else { Owner::CLUSTER };
        let amount = owner.allowance(self.total, 0).min(amount as u64);
        self.ledger.try_charge(&owner, amount, self.total).map_err(|rejection| {
            let hint = "stop other commands, or use another node with --admin";
            Status::resource_exhausted(join_hints(rejection.to_string(), [hint]))
        })
    }

    pub fn usage(&self) -> Vec<Usage> {
        self.ledger.usage(self.total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(limiter: &Limiter, principal: &Principal) -> Vec<Charge> {
        std::iter::from_fn(|| limiter.try_acquire(principal).ok()).take(100).collect()
    }

    #[test]
    fn only_callers_of_an_open_port_and_the_local_operator_may_use_the_total() {
        let limiter = Limiter::new("readers", 5);
        assert_eq!(take_all(&limiter, &Principal::user("alice")).len(), 4);
        assert_eq!(take_all(&limiter, &Principal::anonymous()).len(), 5);
        assert_eq!(take_all(&limiter, &Principal::user(LOCAL_OPERATOR)).len(), 5);
    }

    #[test]
    fn an_oversized_amount_takes_a_whole_share_and_no_more() {
        let limiter = Limiter::new("bytes", 50);
        let alice = Principal::user("alice");
        let _large = limiter.try_acquire_many(&alice, 80).unwrap();
        assert!(limiter.try_acquire(&alice).is_err());
        assert!(limiter.try_acquire(&Principal::user("bob")).is_ok());
    }
}
