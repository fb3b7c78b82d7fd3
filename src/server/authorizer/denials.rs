//! Counts denied accesses, limits how often they are logged, and lists them for `dohle acl missing`.
//!
//! Clients choose the resource names and retry quickly, so both the list and the log rate are bounded. Each has a
//! ledger, so that one principal's denials never hide another's. The counters are always exact.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;

use crate::base::ledger::{Ledger, Owner};
use crate::metadata::acls::{Operation, ResourceType};
use crate::partition::limits::MAX_LOGGED_NAME_CHARS;
use crate::security::Principal;

/// A node logs at most this many denials per interval, and each access at most once, because denied clients retry.
pub(super) const MAX_LOGGED_DENIALS: usize = 100;
pub(super) const DENIAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Limits on the denied accesses that a node lists: their number, and the length of each one's principal and resource
/// name. Clients choose the names, so these keep the list below 5 MiB.
pub(super) const MAX_MISSING_ACCESSES: usize = 4_096;
pub(super) const MAX_MISSING_ACCESS_BYTES: usize = 1_024;

/// An operation of a principal on a resource.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Access {
    pub principal: Principal,
    pub resource_type: ResourceType,
    pub name: String,
    pub operation: Operation,
}

/// An operation on a resource that a principal attempted and the ACLs did not allow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingAccess {
    pub access: Access,
    /// The client's address in the latest attempt.
    pub address: IpAddr,
    /// The number of denied attempts.
    pub count: u64,
}

/// The number of denials by resource type, operation and whether they were enforced.
type DenialCounts = BTreeMap<(ResourceType, Operation, bool), u64>;

/// The counters, the bounded list and the log rate limit for the ACL denials on one node.
pub(super) struct Denials {
    counts: DenialCounts,
    listed: BTreeMap<Access, Attempts>,
    listed_by_owner: Ledger,
    /// The number of denials that were left out of `listed`, because of their principal's share or their long names.
    unlisted: u64,
    /// The start of the current logging interval, and the lines logged in it.
    interval: Option<(Instant, Ledger)>,
    /// The number of denials since the last one that was logged.
    suppressed: u64,
}

/// Tracks one principal's denied attempts to perform one operation on one resource.
struct Attempts {
    address: IpAddr,
    count: u64,
    logged_at: Option<Instant>,
}

impl Default for Denials {
    fn default() -> Self {
        Self {
            counts: DenialCounts::new(),
            listed: BTreeMap::new(),
            listed_by_owner: Ledger::new("listed_denials"),
            unlisted: 0,
            interval: None,
            suppressed: 0,
        }
    }
}

impl Denials {
    /// Records a denial. Returns `None` if the rate limit forbids logging it, and otherwise the number of denials that
    /// went unlogged since the previous log line.
    pub(super) fn record(&mut self, access: &Access, address: IpAddr, is_enforced: bool, now: Instant) -> Option<u64> {
        *self.counts.entry((access.resource_type, access.operation, is_enforced)).or_default() += 1;
        let is_small = access.name.len() + access.principal.as_str().len() <= MAX_MISSING_ACCESS_BYTES;
        let owner = access.owner();
        let has_room = self.listed_by_owner.check(&owner, 1, MAX_MISSING_ACCESSES as u64).is_ok();
        if is_small && has_room && !self.listed.contains_key(access) {
            self.listed_by_owner.add(&owner, 1);
            self.listed.insert(access.clone(), Attempts { address, count: 0, logged_at: None });
        }
        let mut unlisted = Attempts { address, count: 0, logged_at: None };
        let attempts = self.listed.get_mut(access).unwrap_or(&mut unlisted);
        attempts.address = address;
        attempts.count += 1;

        let is_recent = |time: Instant| now.duration_since(time) < DENIAL_LOG_INTERVAL;
        self.interval.take_if(|(start, _)| !is_recent(*start));
        let (_, lines) = self.interval.get_or_insert_with(|| (now, Ledger::new("logged_denials")));
        let may_log = lines.check(&owner, 1, MAX_LOGGED_DENIALS as u64).is_ok();
        let should_log = may_log && !attempts.logged_at.is_some_and(is_recent);
        if should_log {
            attempts.logged_at = Some(now);
            lines.add(&owner, 1);
        }
        self.unlisted += unlisted.count;
        self.suppressed += u64::from(!should_log);
        should_log.then(|| std::mem::take(&mut self.suppressed))
    }

    pub(super) fn missing(&self) -> Vec<MissingAccess> {
        let to_missing = |(access, &Attempts { address, count, .. }): (&Access, &Attempts)| MissingAccess {
            access: access.clone(),
            address,
            count,
        };
        self.listed.iter().map(to_missing).collect()
    }

    pub(super) fn unlisted(&self) -> u64 {
        self.unlisted
    }

    /// Removes `accesses` from the list of denied accesses. If any are given, also resets the count of denials that did
    /// not fit in the list.
    pub(super) fn forget(&mut self, accesses: &[Access]) {
        for access in accesses {
            if self.listed.remove(access).is_some() {
                self.listed_by_owner.subtract(&access.owner(), 1);
            }
            self.unlisted = 0;
        }
    }

    pub(super) fn counts(&self) -> DenialCounts {
        self.counts.clone()
    }
}

impl Access {
    fn owner(&self) -> Owner {
        Owner::new(self.principal.as_str())
    }

    pub(super) fn log_denial(&self, address: IpAddr, is_enforced: bool, suppressed: u64) {
        let Self { principal, resource_type, name, operation } = self;
        let name: String = name.escape_debug().take(MAX_LOGGED_NAME_CHARS).collect();
        let resource = format!("{resource_type}:{name}");
        if is_enforced {
            warn!(
                event = "authorizer.denied",
                %principal, %address, %operation, %resource, suppressed,
                "denied an operation that no ACL allows"
            );
        } else {
            warn!(
                event = "authorizer.would_deny",
                %principal, %address, %operation, %resource, suppressed,
                "allowed an operation that will be denied after the audit"
            );
        }
    }
}
