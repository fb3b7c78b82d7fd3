//! The passwords that were correct in the last minute, so that the HTTP ports need not hash one for every request.
//!
//! A cached password is accepted at once, while any other waits for the password worker. A client could therefore test
//! guesses against the cache alone, by disconnecting whenever the response is delayed. Two rules prevent that:
//!
//! 1. An entry belongs to one user and to the address from which the password was verified. Requests from other
//!    addresses can neither test it nor remove it.
//! 2. A wrong password removes the entry, and only a successful check on the worker restores it. A client that shares
//!    the user's address thus gets at most one guess for each such check, which is no faster than the worker.
//!
//! Only correct passwords are stored, and each user has its own limit, so no user can displace another's entries.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use aws_lc_rs::hmac;
use tokio::time::Instant;

use crate::base::entropy::Entropy;
use crate::base::sync::Mutex;
use crate::metadata::users::{ScramCredential, Users};

/// How long a correct password is remembered.
const PASSWORD_CACHE_TIME: Duration = Duration::from_secs(60);

/// The addresses for which one user's password is remembered. This covers a large application, and takes about 200 KB.
const MAX_CACHED_ADDRESSES_PER_USER: usize = 1_024;

/// Stores keyed hashes of passwords, and compares them in constant time.
pub(super) struct PasswordCache {
    key: hmac::Key,
    state: Mutex<State>,
}

struct State {
    by_user: BTreeMap<String, CachedUser>,
    /// When the expired entries are next removed.
    next_cleanup: Instant,
}

#[derive(Default)]
struct CachedUser {
    /// The user's SCRAM credentials when the passwords were verified. The passwords are ignored once they change.
    credentials: Vec<ScramCredential>,
    /// The key is the whole address, because a neighbour in the same IPv6 network must not be able to remove an entry.
    by_address: BTreeMap<IpAddr, CachedPassword>,
}

struct CachedPassword {
    hash: hmac::Tag,
    expires_at: Instant,
}

impl PasswordCache {
    pub fn new(entropy: &dyn Entropy) -> Self {
        let mut key = [0; 32];
        entropy.fill(&mut key);
        let state = State { by_user: BTreeMap::new(), next_cleanup: Instant::now() };
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, &key), state: Mutex::new(state) }
    }

    /// Returns whether the password is cached for this user and address. If it is not, removes their entry (rule 2).
    pub fn check(&self, users: &Users, from: IpAddr, user: &str, password: &str) -> bool {
        // One lock covers the comparison and the removal, so that parallel guesses cannot test the same entry.
        let mut state = self.state.lock();
        let Some(cached) = state.by_user.get_mut(user) else { return false };
        let is_valid = cached.by_address.get(&from).is_some_and(|entry| {
            Instant::now() < entry.expires_at
                && cached.has_current_credentials(users, user)
                && hmac::verify(&self.key, password.as_bytes(), entry.hash.as_ref()).is_ok()
        });
        if !is_valid {
            cached.by_address.remove(&from);
        }
        is_valid
    }

    /// Remembers that a password from this address was verified against `users`.
    pub fn insert(&self, users: &Users, from: IpAddr, user: &str, password: &str) {
        let now = Instant::now();
        let hash = hmac::sign(&self.key, password.as_bytes());
        let mut state = self.state.lock();
        state.remove_expired(now);

        // Passwords that were verified against other credentials must not become valid for these.
        let cached = state.by_user.entry(user.to_owned()).or_default();
        if !cached.has_current_credentials(users, user) {
            cached.credentials = users.credentials(user).map(|(_, credential)| credential.clone()).collect();
            cached.by_address.clear();
        }

        cached.by_address.insert(from, CachedPassword { hash, expires_at: now + PASSWORD_CACHE_TIME });
        if cached.by_address.len() > MAX_CACHED_ADDRESSES_PER_USER {
            let oldest = cached.by_address.iter().min_by_key(|(_, entry)| entry.expires_at);
            if let Some((&address, _)) = oldest {
                cached.by_address.remove(&address);
            }
        }
    }
}

impl State {
    /// Removes the expired entries, including those of deleted users. It visits every entry, so it does so only rarely.
    fn remove_expired(&mut self, now: Instant) {
        if now < self.next_cleanup {
            return;
        }
        self.next_cleanup = now + PASSWORD_CACHE_TIME;
        self.by_user.retain(|_, cached| {
            cached.by_address.retain(|_, entry| now < entry.expires_at);
            !cached.by_address.is_empty()
        });
    }
}

impl CachedUser {
    fn has_current_credentials(&self, users: &Users, user: &str) -> bool {
        users.credentials(user).map(|(_, credential)| credential).eq(&self.credentials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::users::ScramMechanism;

    struct Zeros;

    impl Entropy for Zeros {
        fn fill(&self, _: &mut [u8]) {}
    }

    fn users_with_salt(salt: u8) -> Users {
        let credential =
            ScramCredential { salt: vec![salt], iterations: 4096, stored_key: vec![1], server_key: vec![1] };
        ["alice", "eve"].into_iter().map(|name| (name, ScramMechanism::Sha256, credential.clone())).collect()
    }

    fn address(host: usize) -> IpAddr {
        IpAddr::from((host as u32).to_be_bytes())
    }

    #[tokio::test]
    async fn another_address_can_neither_test_nor_remove_a_password() {
        let cache = PasswordCache::new(&Zeros);
        let users = users_with_salt(1);
        cache.insert(&users, address(1), "alice", "secret");
        assert!(!cache.check(&users, address(2), "alice", "secret"));
        assert!(!cache.check(&users, address(2), "alice", "guess"));
        assert!(!cache.check(&users, address(1), "eve", "secret"));
        assert!(cache.check(&users, address(1), "alice", "secret"));
    }

    #[tokio::test]
    async fn each_verification_allows_only_one_wrong_guess() {
        let cache = PasswordCache::new(&Zeros);
        let users = users_with_salt(1);
        cache.insert(&users, address(1), "alice", "secret");
        cache.insert(&users, address(2), "alice", "secret");
        assert!(!cache.check(&users, address(1), "alice", "guess"));
        assert!(!cache.check(&users, address(1), "alice", "secret"));
        assert!(cache.check(&users, address(2), "alice", "secret"));

        cache.insert(&users, address(1), "alice", "secret");
        assert!(cache.check(&users, address(1), "alice", "secret"));
    }

    #[tokio::test]
    async fn a_user_displaces_only_its_own_entries() {
        let cache = PasswordCache::new(&Zeros);
        let users = users_with_salt(1);
        cache.insert(&users, address(0), "alice", "secret");
        for host in 0..MAX_CACHED_ADDRESSES_PER_USER + 10 {
            cache.insert(&users, address(host), "eve", "other");
        }
        assert!(cache.check(&users, address(0), "alice", "secret"));
        assert_eq!(cache.state.lock().by_user["eve"].by_address.len(), MAX_CACHED_ADDRESSES_PER_USER);
    }

    #[tokio::test]
    async fn new_credentials_invalidate_the_password_at_every_address() {
        let cache = PasswordCache::new(&Zeros);
        cache.insert(&users_with_salt(1), address(1), "alice", "old");
        cache.insert(&users_with_salt(1), address(2), "alice", "old");
        let users = users_with_salt(2);
        assert!(!cache.check(&users, address(1), "alice", "old"));
        cache.insert(&users, address(1), "alice", "new");
        assert!(!cache.check(&users, address(2), "alice", "old"));
    }

    #[tokio::test]
    async fn a_password_expires_after_a_minute() {
        let cache = PasswordCache::new(&Zeros);
        let users = users_with_salt(1);
        cache.insert(&users, address(1), "alice", "secret");
        cache.insert(&users, address(1), "eve", "other");
        for entry in cache.state.lock().by_user.get_mut("alice").unwrap().by_address.values_mut() {
            entry.expires_at -= PASSWORD_CACHE_TIME;
        }
        assert!(!cache.check(&users, address(1), "alice", "secret"));

        let mut state = cache.state.lock();
        state.remove_expired(Instant::now() + PASSWORD_CACHE_TIME);
        assert!(state.by_user.is_empty());
    }
}
