//! Users and their SCRAM credentials (RFC 5802). A user exists for as long as it has at least one credential.
//!
//! Passwords are never stored. A credential still allows guessing the password offline, so it is never printed.

use std::fmt;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::acls::kafka_enum;
use super::hash::{Digest, DigestKind};

kafka_enum! {
    /// The hash function of a SCRAM credential.
    ScramMechanism {
        Sha256 = 1 "SCRAM-SHA-256",
        Sha512 = 2 "SCRAM-SHA-512",
    }
}

impl ScramMechanism {
    /// Returns the length of the hash function's output, which is also the length of a credential's keys.
    pub fn key_bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }
}

/// The salt, iteration count and derived keys that a server stores to verify a user's password with SCRAM.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    pub salt: Vec<u8>,
    pub iterations: u32,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

impl ScramCredential {
    pub(super) fn digest(&self, user: &str, mechanism: ScramMechanism) -> Digest {
        let digest = Digest::new(DigestKind::Credential).bytes(user.as_bytes()).pair(mechanism as u32, self.iterations);
        digest.bytes(&self.salt).bytes(&self.stored_key).bytes(&self.server_key)
    }
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// All users of the cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Users {
    /// Each user's credentials, sorted by mechanism.
    users: OrdMap<Arc<str>, Arc<[(ScramMechanism, ScramCredential)]>>,
    /// The number of credentials that have each mechanism and iteration count.
    iteration_counts: OrdMap<(ScramMechanism, u32), usize>,
}

impl Users {
    /// Returns the number of users.
    pub fn len(&self) -> usize {
        self.users.len()
    }

    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.users.contains_key(name)
    }

    /// Returns the names of all users, in order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(|name| &**name)
    }

    pub fn credential(&self, name: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.credentials(name).find(|(found, _)| *found == mechanism).map(|(_, credential)| credential)
    }

    /// Returns a user's credentials, ordered by mechanism. An unknown user has none.
    pub fn credentials<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (ScramMechanism, &'a ScramCredential)> + use<'a> {
        let credentials = self.users.get(name).into_iter().flat_map(|credentials| credentials.iter());
        credentials.map(|(mechanism, credential)| (*mechanism, credential))
    }

    /// Returns all credentials, ordered by user and mechanism.
    pub fn iter(&self) -> impl Iterator<Item = (&str, ScramMechanism, &ScramCredential)> {
        self.users.iter().flat_map(|(name, all)| all.iter().map(move |(mechanism, it)| (&**name, *mechanism, it)))
    }

    /// Returns the iteration count that most credentials of a mechanism have. In a tie, returns the highest.
    pub(crate) fn usual_iterations(&self, mechanism: ScramMechanism) -> Option<u32> {
        let counts = self.iteration_counts.range((mechanism, 0)..=(mechanism, u32::MAX));
        counts.max_by_key(|(_, count)| **count).map(|((_, iterations), _)| *iterations)
    }

    /// Returns the names of the users that were created, changed or deleted since `old`.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = &'a str> {
        old.users.diff(&self.users).map(|item| match item {
            DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } | DiffItem::Remove(name, _) => &**name,
        })
    }

    /// Sets or removes a credential, and returns the previous one.
    pub(super) fn replace(
        &mut self,
        name: &str,
        mechanism: ScramMechanism,
        credential: Option<ScramCredential>,
    ) -> Option<ScramCredential> {
        let mut all = self.users.get(name).map(|all| all.to_vec()).unwrap_or_default();
        let before = all.iter().position(|(found, _)| *found == mechanism).map(|index| all.remove(index).1);
        if let Some(key) = before.as_ref().map(|it| (mechanism, it.iterations))
            && let Some(count @ 2..) = self.iteration_counts.remove(&key)
        {
            self.iteration_counts.insert(key, count - 1);
        }
        if let Some(credential) = &credential {
            *self.iteration_counts.entry((mechanism, credential.iterations)).or_default() += 1;
        }
        all.extend(credential.map(|credential| (mechanism, credential)));
        all.sort_by_key(|(mechanism, _)| *mechanism);
        if all.is_empty() {
            self.users.remove(name);
        } else {
            self.users.insert(name.into(), all.into());
        }
        before
    }
}

impl<'a> FromIterator<(&'a str, ScramMechanism, ScramCredential)> for Users {
    fn from_iter<I: IntoIterator<Item = (&'a str, ScramMechanism, ScramCredential)>>(credentials: I) -> Self {
        let mut users = Self::default();
        for (name, mechanism, credential) in credentials {
            users.replace(name, mechanism, Some(credential));
        }
        users
    }
}
