//! Limits a resource of the admin port, both in total and for each principal.

use std::collections::BTreeMap;
use std::sync::Arc;

use tonic::Status;

use crate::base::sync::Mutex;
use crate::grpc::join_hints;
use crate::metadata::security::LOCAL_OPERATOR;
use crate::security::Principal;

/// A limit on a resource, of which one principal may use only a share. Clones use the same counts.
///
/// The share does not apply to the anonymous principal, which stands for all callers of an open port, or to the holder
/// of `admin.token`.
#[derive(Clone)]
pub(crate) struct Limiter {
    /// The resource's name in error messages, as a plural noun.
    resource: &'static str,
    total: usize,
    share: usize,
    usage: Arc<Mutex<Usage>>,
}

#[derive(Default)]
struct Usage {
    total: usize,
    by_principal: BTreeMap<Principal, usize>,
}

/// A part of a [`Limiter`]'s resource. Dropping the permit releases it.
pub(crate) struct Permit {
    usage: Arc<Mutex<Usage>>,
    principal: Principal,
    amount: usize,
}

impl Limiter {
    pub fn new(resource: &'static str, total: usize, share: usize) -> Self {
        Self { resource, total, share, usage: Arc::default() }
    }

    /// Takes one unit. Fails with RESOURCE_EXHAUSTED if the principal or the node has reached its limit.
    pub fn try_acquire(&self, principal: &Principal) -> Result<Permit, Status> {
        self.try_acquire_many(principal, 1)
    }

    /// Takes `amount` units unless a limit has already been reached. The last permit may thus exceed the limit, so that
    /// no amount is too large ever to be granted.
    pub fn try_acquire_many(&self, principal: &Principal, amount: usize) -> Result<Permit, Status> {
        let Self { resource, total, share, .. } = self;
        let mut usage = self.usage.lock();
        let has_share = *principal != Principal::anonymous() && principal.name() != LOCAL_OPERATOR;
        if has_share && usage.by_principal.get(principal).is_some_and(|used| used >= share) {
            let message = format!("{principal} has reached the limit of {share} {resource} for one user");
            let hint = "stop this user's other commands, or use another node with --admin";
            return Err(Status::resource_exhausted(join_hints(message, [hint])));
        }
        if usage.total >= *total {
            let message = format!("this node has reached its limit of {total} {resource}");
            return Err(Status::resource_exhausted(join_hints(message, ["use another node with --admin"])));
        }
        usage.total += amount;
        *usage.by_principal.entry(principal.clone()).or_default() += amount;
        Ok(Permit { usage: Arc::clone(&self.usage), principal: principal.clone(), amount })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        usage.total -= self.amount;
        if let Some(used) = usage.by_principal.get_mut(&self.principal) {
            *used -= self.amount;
            if *used == 0 {
                usage.by_principal.remove(&self.principal);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(limiter: &Limiter, principal: &Principal) -> Vec<Permit> {
        std::iter::from_fn(|| limiter.try_acquire(principal).ok()).take(100).collect()
    }

    #[test]
    fn each_user_gets_a_share_until_the_total_is_reached() {
        let limiter = Limiter::new("readers", 5, 2);
        let held = ["alice", "bob", "carol"].map(|name| take_all(&limiter, &Principal::user(name)));
        assert_eq!(held.each_ref().map(Vec::len), [2, 2, 1]);
        drop(held);
        assert!(limiter.usage.lock().by_principal.is_empty());
        assert_eq!(take_all(&limiter, &Principal::user("carol")).len(), 2);
    }

    #[test]
    fn callers_of_an_open_port_and_the_local_operator_may_use_the_total() {
        let limiter = Limiter::new("readers", 5, 2);
        assert_eq!(take_all(&limiter, &Principal::anonymous()).len(), 5);
        assert_eq!(take_all(&limiter, &Principal::user(LOCAL_OPERATOR)).len(), 5);
    }

    #[test]
    fn one_permit_may_exceed_the_limit() {
        let (limiter, alice) = (Limiter::new("bytes", 50, 20), Principal::user("alice"));
        let _large = limiter.try_acquire_many(&alice, 30).unwrap();
        assert!(limiter.try_acquire(&alice).is_err());
    }
}
