//! The objects that show who owns a directory of the store: its marker (T7), and its claims, conflict notices, fork
//! markers, takeovers and clock objects (T8).
//!
//! One listing reads them all, because only a takeover has contents that matter.

use std::collections::BTreeMap;
use std::time::Duration;

use super::bucket::Bucket;
use super::error::RemoteError;
use crate::base::clock::WallMillis;
use crate::base::ids::NodeId;
use crate::metadata::remote::{Ownership, RemoteStore};

const OWNER_PREFIX: &str = "owner/";
const CLAIM_PREFIX: &str = "owner/claim-";
const CLOCK_PREFIX: &str = "owner/clock-";
const CONFLICT_PREFIX: &str = "owner/conflict-";
const FORK_PREFIX: &str = "owner/fork-";
const UNPROVEN_PREFIX: &str = "owner/fork-unproven-";
const TAKEOVER_PREFIX: &str = "owner/takeover-";
pub const MARKER_KEY: &str = "owner/marker";

/// The content of a clock object, of which only the modification time matters.
const CLOCK_TEXT: &str = "A Dohle broker writes this object to read the clock of the store.\n";

/// The most objects in the listing. The keeper deletes old claims, so there are normally only a few.
const MAX_OWNER_OBJECTS: usize = 100_000;

/// The count of numbers in one generation. Ten rounds per second would need 30 years to use them up.
pub const GENERATION_SIZE: u64 = 10_000_000_000;

const MIN_ALLOWANCE: Duration = Duration::from_secs(300);
const ALLOWANCE_INTERVALS: u32 = 10;

/// Returns the longest time by the store's clock that is no sign of a standstill, if a round begins in each `interval`.
/// It covers a broker that has restarted, or has seen a claim late, during a change of the keeper that takes a few
/// intervals.
pub fn standstill_allowance(interval: Duration) -> Duration {
    interval.saturating_mul(ALLOWANCE_INTERVALS).max(MIN_ALLOWANCE)
}

/// Returns the generation of a claim's number. Each claim of an operator begins a new one.
pub fn generation(number: u64) -> u64 {
    number / GENERATION_SIZE
}

pub fn claim_key(number: u64, token: u64) -> String {
    numbered_key(CLAIM_PREFIX, number, token)
}

pub fn conflict_key(number: u64, token: u64) -> String {
    numbered_key(CONFLICT_PREFIX, number, token)
}

pub fn fork_key(number: u64, token: u64) -> String {
    numbered_key(FORK_PREFIX, number, token)
}

/// Returns the key of the fork marker for a claim that had no proof of continuity.
pub fn unproven_key(number: u64, token: u64) -> String {
    numbered_key(UNPROVEN_PREFIX, number, token)
}

pub(super) fn takeover_key(number: u64, token: u64) -> String {
    numbered_key(TAKEOVER_PREFIX, number, token)
}

fn numbered_key(prefix: &str, number: u64, token: u64) -> String {
    format!("{prefix}{number:020}-{token:016x}")
}

/// Accepts only the exact text that `numbered_key` writes.
fn parse_numbered_key(prefix: &str, key: &str) -> Option<(u64, u64)> {
    let (number, token) = key.strip_prefix(prefix)?.split_once('-')?;
    let number = number.parse().ok()?;
    let token = u64::from_str_radix(token, 16).ok()?;
    (numbered_key(prefix, number, token) == key).then_some((number, token))
}

/// The contents of the directory `owner/`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnerObjects {
    pub has_marker: bool,
    /// The number and the token of each claim, and when it was written by the clock of the store.
    pub claims: BTreeMap<(u64, u64), WallMillis>,
    /// The number and the token of each conflict notice, in ascending order.
    pub conflicts: Vec<(u64, u64)>,
    /// The same for each fork marker of a cluster that has lost the directory.
    pub forks: Vec<(u64, u64)>,
    /// The same for each fork marker of a claim without continuity.
    pub unproven: Vec<(u64, u64)>,
    /// The same for each takeover.
    pub takeovers: Vec<(u64, u64)>,
    /// When each node has last written its clock object, by the clock of the store.
    pub clocks: BTreeMap<NodeId, WallMillis>,
}

impl OwnerObjects {
    /// Returns whether the cluster's claims were fresh when `node` wrote its clock object. If they were not, it may
    /// have stood still without any round having noticed that yet. `store` must have been read before this listing.
    pub fn has_fresh_claims(&self, store: &RemoteStore, node: NodeId, allowance: Duration) -> bool {
        let Some(now) = self.clocks.get(&node) else { return false };

        // The claim before the last verified one counts too. A resumed broker may repeat a request that writes the
        // verified one, which replaces its time.
        let first = store.claim.number.saturating_sub(if store.is_claim_verified { 1 } else { 2 });
        self.claims.range((first, 0)..).all(|(_, written)| now.abs_diff(*written) <= allowance)
    }
}

impl Bucket {
    pub async fn read_owner(&self) -> Result<OwnerObjects, RemoteError> {
        let mut owner = OwnerObjects::default();
        for object in self.list(OWNER_PREFIX, MAX_OWNER_OBJECTS).await? {
            owner.has_marker |= object.key == MARKER_KEY;
            if let Some(claim) = parse_numbered_key(CLAIM_PREFIX, &object.key) {
                owner.claims.insert(claim, object.modified);
            }
            if let Some(node) = object.key.strip_prefix(CLOCK_PREFIX).and_then(|id| id.parse().ok()) {
                owner.clocks.insert(NodeId(node), object.modified);
            }
            owner.conflicts.extend(parse_numbered_key(CONFLICT_PREFIX, &object.key));
            owner.forks.extend(parse_numbered_key(FORK_PREFIX, &object.key));
            owner.unproven.extend(parse_numbered_key(UNPROVEN_PREFIX, &object.key));
            owner.takeovers.extend(parse_numbered_key(TAKEOVER_PREFIX, &object.key));
        }
        Ok(owner)
    }

    /// Like [`Self::read_owner`], but fails without the marker. Call it after a listing whose gaps matter, because a
    /// directory that is not mounted looks like an empty one (T7).
    pub async fn read_mounted_owner(&self) -> Result<OwnerObjects, RemoteError> {
        let owner = self.read_owner().await?;
        if !owner.has_marker {
            return Err(RemoteError::Unavailable("this broker does not see the cluster's marker object".to_owned()));
        }
        Ok(owner)
    }

    /// Makes later listings show the store's present time. Each node has its own object, because some servers limit the
    /// rate of writes to one key.
    pub(super) async fn write_clock(&self, node: NodeId) -> Result<(), RemoteError> {
        self.put(&format!("{CLOCK_PREFIX}{}", node.0), CLOCK_TEXT.into()).await
    }

    /// Checks that this node may write to the directory, or commit what it has written (T7, T8). This also fails while
    /// `store` lags behind the cluster's latest claim, so try again with newer metadata. Returns the listing.
    pub async fn check_writable(&self, store: &RemoteStore) -> Result<OwnerObjects, RemoteError> {
        let owner = self.read_owner().await?;
        match find_obstacle(&owner, store) {
            Some(obstacle) => Err(RemoteError::Unavailable(format!("the directory {} {obstacle}", self.directory()))),
            None => Ok(owner),
        }
    }
}

/// Returns why a node whose metadata has `store` must not write.
fn find_obstacle(owner: &OwnerObjects, store: &RemoteStore) -> Option<&'static str> {
    if store.ownership == Ownership::Foreign {
        Some("is claimed by another cluster; run `dohle remote status`")
    } else if !owner.has_marker {
        Some("has no marker; check that dohle.remote.url names the same, mounted store on every broker")
    } else if store.is_outbid(&owner.claims) {
        Some("has a claim that this broker's metadata does not have")
    } else if !store.is_listed(&owner.claims) {
        Some("lacks the cluster's latest claim, so it may be an old copy")
    } else {
        None
    }
}
