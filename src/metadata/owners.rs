//! Records who pays for each topic and for each group's settings, and how much of the metadata each owner uses.
//!
//! Everything else belongs to the cluster, because only a permission on the cluster can create it. A deleted topic
//! keeps its owner until it is purged. `controller/owners.rs` chooses the owners.

use std::sync::Arc;

use imbl::OrdMap;

use super::configs::{self, ConfigScope};
use super::hash::{Digest, DigestKind};
use crate::base::ledger::{Ledger, Owner};

/// The owners of topics and of group settings, with the ledger of the metadata's size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Owners {
    /// The map has no entry for a scope that the cluster owns.
    by_scope: OrdMap<ConfigScope, Owner>,
    /// Images share the ledger until a record changes a size, which no election or ISR change does.
    ledger: Arc<Ledger>,
    /// The partitions of the topics that tenants own. Deleted topics count, because a restore is never refused.
    partitions: Arc<Ledger>,
}

impl Default for Owners {
    fn default() -> Self {
        Self {
            by_scope: OrdMap::new(),
            ledger: Arc::new(Ledger::new("metadata_bytes")),
            partitions: Arc::new(Ledger::new("partitions")),
        }
    }
}

impl Owners {
    /// Returns the owner of a topic with its partitions and settings, or of a group's settings.
    pub fn of(&self, scope: &ConfigScope) -> Owner {
        self.by_scope.get(scope).cloned().unwrap_or_default()
    }

    /// Returns the topics and groups that do not belong to the cluster.
    pub fn iter(&self) -> impl Iterator<Item = (&ConfigScope, &Owner)> {
        self.by_scope.iter()
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub fn partitions(&self) -> &Ledger {
        &self.partitions
    }

    /// Charges `count` partitions to the owner of `scope`, unless that is the cluster.
    pub(super) fn add_partitions(&mut self, scope: &ConfigScope, count: usize) {
        if let Some(owner) = self.by_scope.get(scope) {
            Arc::make_mut(&mut self.partitions).add(owner, count as u64);
        }
    }

    /// Undoes an [`Self::add_partitions`].
    pub(super) fn subtract_partitions(&mut self, scope: &ConfigScope, count: usize) {
        if let Some(owner) = self.by_scope.get(scope) {
            Arc::make_mut(&mut self.partitions).subtract(owner, count as u64);
        }
    }

    /// Charges `bytes` to the owner of `scope`.
    pub(super) fn add(&mut self, scope: &ConfigScope, bytes: usize) {
        let owner = self.of(scope);
        Arc::make_mut(&mut self.ledger).add(&owner, bytes as u64);
    }

    /// Undoes an [`Self::add`].
    pub(super) fn subtract(&mut self, scope: &ConfigScope, bytes: usize) {
        let owner = self.of(scope);
        Arc::make_mut(&mut self.ledger).subtract(&owner, bytes as u64);
    }

    /// Moves `scope`, which has the size `bytes`, to a new owner. Returns the previous owner.
    ///
    /// The owner also pays for its own name, which a snapshot repeats for everything that it owns.
    pub(super) fn replace(&mut self, scope: &ConfigScope, bytes: usize, owner: &Owner) -> Owner {
        let before = self.of(scope);
        self.subtract(scope, bytes + before.as_str().len());
        if owner.is_cluster() {
            self.by_scope.remove(scope);
        } else {
            self.by_scope.insert(scope.clone(), owner.clone());
        }
        self.add(scope, bytes + owner.as_str().len());
        before
    }
}

pub(super) fn digest(scope: &ConfigScope, owner: &Owner) -> Digest {
    configs::scope_digest(DigestKind::Owner, scope).bytes(owner.as_str().as_bytes())
}
