//! Accounts for the registry's bytes and entries by owner, so that no principal can fill the registry.
//!
//! Each record in `_schemas` names the owner of what it adds. The ledgers are therefore a function of the log, and a
//! restart, a failover or a compaction leaves them unchanged.

use crate::base::ledger::{Ledger, LimitExceeded, Owner, Usage};

/// Maximum total size of the registry's schemas, names and reserved ids. Every replica holds them in memory.
pub(super) const MAX_REGISTRY_BYTES: u64 = 256 * 1024 * 1024;

/// Maximum number of versions, configurations and modes in the registry, including soft-deleted versions.
pub(super) const MAX_REGISTRY_ENTRIES: u64 = 200_000;

/// The use of the registry's two totals.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Ledgers {
    pub bytes: Ledger,
    pub entries: Ledger,
}

impl Default for Ledgers {
    fn default() -> Self {
        Self { bytes: Ledger::new("schema_bytes"), entries: Ledger::new("schema_entries") }
    }
}

impl Ledgers {
    /// Checks that `owner` may add one entry of this size.
    pub fn check(&self, owner: &Owner, bytes: usize) -> Result<(), LimitExceeded> {
        self.entries.check(owner, 1, MAX_REGISTRY_ENTRIES)?;
        self.bytes.check(owner, bytes as u64, MAX_REGISTRY_BYTES)
    }

    pub fn usage(&self) -> Vec<Usage> {
        [self.bytes.usage(MAX_REGISTRY_BYTES), self.entries.usage(MAX_REGISTRY_ENTRIES)].concat()
    }
}
