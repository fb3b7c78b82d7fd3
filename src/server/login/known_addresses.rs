//! The addresses from which each user has most recently logged in with a password.
//!
//! Password checks from these addresses do not wait behind those from other addresses. Three rules keep that safe:
//!
//! 1. Only a correct password adds an address, so an outsider cannot change the lists.
//! 2. Each user has a bounded list of its own, so a tenant can displace only its own addresses.
//! 3. A lookup ignores the name that the client claims. Otherwise an outsider who shares an address with a user could
//!    find that user's name by comparing response times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use crate::metadata::users::Users;

/// The addresses that are remembered for one user. This covers a large application, and takes tens of kilobytes.
const MAX_ADDRESSES_PER_USER: usize = 256;

#[derive(Default)]
pub(super) struct KnownAddresses {
    /// Each user's addresses, with the most recent login last.
    by_user: BTreeMap<Arc<str>, VecDeque<IpAddr>>,
    /// The same pairs of user and address, indexed by address.
    by_address: BTreeSet<(IpAddr, Arc<str>)>,
}

impl KnownAddresses {
    /// Returns an existing user who has logged in from `address`. If there are several, returns the first by name.
    pub fn find_user(&self, users: &Users, address: IpAddr) -> Option<Arc<str>> {
        let first: (IpAddr, Arc<str>) = (address, Arc::from(""));
        let pairs = self.by_address.range(first..).take_while(|(known, _)| *known == address);
        pairs.map(|(_, user)| user).find(|user| users.contains(user)).cloned()
    }

    /// Records that `user` has sent its correct password from `address`.
    pub fn record_login(&mut self, users: &Users, user: &str, address: IpAddr) {
        let user: Arc<str> = Arc::from(user);
        let addresses = self.by_user.entry(Arc::clone(&user)).or_default();
        addresses.retain(|known| *known != address);
        if addresses.len() >= MAX_ADDRESSES_PER_USER
            && let Some(oldest) = addresses.pop_front()
        {
            self.by_address.remove(&(oldest, Arc::clone(&user)));
        }
        addresses.push_back(address);
        self.by_address.insert((address, user));

        // Forget deleted users, so that there are never more lists than the cluster has users.
        if self.by_user.len() > users.len() {
            self.by_user.retain(|user, _| users.contains(user));
            self.by_address.retain(|(_, user)| users.contains(user));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::users::{ScramCredential, ScramMechanism};

    fn users_named(names: &[&str]) -> Users {
        let credential = ScramCredential { salt: vec![1], iterations: 4096, stored_key: vec![1], server_key: vec![1] };
        names.iter().map(|name| (*name, ScramMechanism::Sha256, credential.clone())).collect()
    }

    fn address(host: usize) -> IpAddr {
        IpAddr::from((host as u32).to_be_bytes())
    }

    #[test]
    fn a_user_displaces_only_its_own_oldest_addresses() {
        let users = users_named(&["bob", "eve"]);
        let mut known = KnownAddresses::default();
        known.record_login(&users, "bob", address(0));
        for host in 0..2 * MAX_ADDRESSES_PER_USER {
            known.record_login(&users, "eve", address(host));
            known.record_login(&users, "eve", address(1));
        }
        assert_eq!(known.find_user(&users, address(0)).as_deref(), Some("bob"));
        assert_eq!(known.find_user(&users, address(1)).as_deref(), Some("eve"));
        assert_eq!(known.find_user(&users, address(2)), None);
        assert_eq!(known.by_address.len(), 1 + MAX_ADDRESSES_PER_USER);
    }

    #[test]
    fn the_addresses_of_a_deleted_user_are_forgotten() {
        let mut known = KnownAddresses::default();
        known.record_login(&users_named(&["eve"]), "eve", address(1));
        let users = users_named(&["bob"]);
        assert_eq!(known.find_user(&users, address(1)), None);
        known.record_login(&users, "bob", address(2));
        assert_eq!((known.by_user.len(), known.by_address.len()), (1, 1));
    }
}
