//! Selects the quota that applies to a client, and tracks its use in token buckets.
//!
//! A bucket fills at the quota's rate. Work is charged after the fact, so the balance can become negative. The time
//! that the bucket needs to get back to zero is its *debt*, and is how long the client is throttled.
//!
//! Times are durations since an arbitrary origin. `server/kafka/quotas.rs` supplies them, and does the throttling.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::sync::Mutex;
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, Quotas};

/// Number of client quota buckets, of up to 500 bytes each, above which new client ids share their user's bucket.
const MAX_QUOTA_BUCKETS: usize = 20_000;

/// Client ids that agree in this many bytes share the bucket of a default quota. An id can be 32 KiB long.
const MAX_QUOTA_CLIENT_ID_BYTES: usize = 255;

/// Minimum time between two searches for unused quota buckets, each of which visits all buckets.
const QUOTA_SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time for which a client is throttled. It is the largest value of `throttle_time_ms`, about 25 days.
const MAX_DEBT: Duration = Duration::from_millis(i32::MAX as u64);

/// The quota that applies to one client.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct AppliedQuota {
    pub value: f64,
    key: BucketKey,
    /// Whether the quota is set for the `<default>` user or client id. Each new name then gets its own token bucket, so
    /// clients can cause any number of buckets to be created.
    is_default: bool,
}

/// Identifies the clients that share a token bucket. If `user` or `client_id` is `None`, clients share the bucket
/// regardless of that name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct BucketKey {
    kind: QuotaKind,
    user: Option<Arc<str>>,
    client_id: Option<Arc<str>>,
}

/// Returns the most specific quota of this kind that matches a client.
///
/// As in Kafka, a quota is shared by the clients that agree in the parts that its entity has. A default stands for each
/// name separately: `user=<default>` gives every user a bucket, which all of that user's client ids share.
pub(crate) fn select(quotas: &Quotas, kind: QuotaKind, user: &str, client_id: &str) -> Option<AppliedQuota> {
    let choices = |name: &str| [Some(QuotaName::Named(name.into())), Some(QuotaName::Default), None];
    let users = choices(user);
    let client_ids = choices(client_id);
    let mut entities = users.iter().flat_map(|user| {
        client_ids.iter().map(|client_id| QuotaEntity { user: user.clone(), client_id: client_id.clone(), ip: None })
    });
    let (value, entity) = entities.find_map(|entity| Some((quotas.get(&entity, kind)?, entity)))?;
    let client_id = match &entity.client_id {
        None => None,
        Some(QuotaName::Named(name)) => Some(Arc::clone(name)),
        Some(QuotaName::Default) => Some(shorten(client_id).into()),
    };
    let key = BucketKey { kind, user: entity.user.is_some().then(|| user.into()), client_id };
    Some(AppliedQuota { value, key, is_default: entity.parts().any(|(_, name)| *name == QuotaName::Default) })
}

/// Returns the quota of this kind that all clients of a user share, for work that no single client id has caused.
pub(crate) fn select_for_user(quotas: &Quotas, kind: QuotaKind, user: &str) -> Option<AppliedQuota> {
    let find = |name: QuotaName| quotas.get(&QuotaEntity { user: Some(name), client_id: None, ip: None }, kind);
    let named = find(QuotaName::Named(user.into()));
    let value = named.or_else(|| find(QuotaName::Default))?;
    let key = BucketKey { kind, user: Some(user.into()), client_id: None };
    Some(AppliedQuota { value, key, is_default: named.is_none() })
}

/// Truncates a client id to at most `MAX_QUOTA_CLIENT_ID_BYTES`, for use in token bucket keys and log messages.
pub(crate) fn shorten(client_id: &str) -> &str {
    &client_id[..client_id.floor_char_boundary(MAX_QUOTA_CLIENT_ID_BYTES)]
}

/// The capacity and refill rate of a token bucket. Depending on the quota, a token is a byte, a second of request
/// processing or a partition mutation.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Limit {
    per_second: f64,
    /// The number of tokens in a new bucket.
    pub initial: f64,
    capacity: f64,
}

/// The number and length of the quota windows, from the settings `quota.window.*` or `controller.quota.window.*`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Windows {
    pub count: f64,
    pub seconds: f64,
}

impl Limit {
    pub fn new(kind: QuotaKind, value: f64, windows: Windows) -> Self {
        let per_second = if kind == QuotaKind::RequestPercentage { value / 100.0 } else { value };
        // Keeping the numbers finite and positive means that no calculation can yield NaN.
        let per_second = per_second.clamp(f64::MIN_POSITIVE, 1e30);
        let window = per_second * windows.seconds;
        let capacity = window * windows.count;
        // Mutations come in rare bursts, so their bucket starts full (KIP-599). Traffic starts with a single window,
        // so that even a short run stays close to its rate.
        let initial = if kind == QuotaKind::ControllerMutationRate { capacity } else { window };
        Self { per_second, initial, capacity }
    }
}

/// A token bucket that tracks the use of one quota. Connections on different threads can share it.
#[derive(Debug)]
pub(crate) struct TokenBucket(Mutex<Balance>);

#[derive(Debug)]
struct Balance {
    tokens: f64,
    updated_at: Duration,
    limit: Limit,
}

impl Balance {
    fn refill(&mut self, now: Duration) {
        let earned = now.saturating_sub(self.updated_at).as_secs_f64() * self.limit.per_second;
        self.tokens = (self.tokens + earned).min(self.limit.capacity);
        self.updated_at = self.updated_at.max(now);
    }
}

impl TokenBucket {
    fn new(limit: Limit, now: Duration) -> Self {
        Self(Mutex::new(Balance { tokens: limit.initial, updated_at: now, limit }))
    }

    /// Takes `amount` tokens from the bucket, or refunds them if `amount` is negative. Returns the throttle time, which
    /// is how long a negative balance needs to refill to zero. If `limit` has changed, the balance is kept and refills
    /// at the new rate.
    pub fn charge(&self, limit: Limit, amount: f64, now: Duration) -> Duration {
        let mut balance = self.0.lock();
        balance.refill(now);
        balance.limit = limit;
        balance.tokens = balance.tokens.min(limit.capacity) - amount;
        if balance.tokens >= 0.0 {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64(-balance.tokens / limit.per_second).map_or(MAX_DEBT, |debt| debt.min(MAX_DEBT))
    }

    /// Returns whether the bucket holds at least as many tokens as a new one. Discarding it then gives its clients no
    /// extra quota.
    fn is_replaceable(&self, now: Duration) -> bool {
        let mut balance = self.0.lock();
        balance.refill(now);
        balance.tokens >= balance.limit.initial
    }
}

/// The token buckets of one broker. A bucket outlives its connections, so a client cannot escape throttling by
/// reconnecting.
#[derive(Default)]
pub(crate) struct Buckets {
    buckets: BTreeMap<BucketKey, Arc<TokenBucket>>,
    next_sweep: Duration,
}

impl Buckets {
    pub fn len(&self) -> usize {
        self.buckets.len()
    }

    /// Returns the bucket of a quota, creating it if necessary.
    ///
    /// If there are too many buckets, new client ids share their user's bucket. If there are twice as many, new users
    /// share one too. Inventing names therefore never yields unlimited use.
    pub fn get(&mut self, quota: &AppliedQuota, limit: Limit, now: Duration) -> Arc<TokenBucket> {
        if self.len() >= MAX_QUOTA_BUCKETS && now >= self.next_sweep {
            self.buckets.retain(|_, bucket| Arc::strong_count(bucket) > 1 || !bucket.is_replaceable(now));
            self.next_sweep = now + QUOTA_SWEEP_INTERVAL;
        }
        let mut key = quota.key.clone();
        let is_excess = |key: &BucketKey, max| quota.is_default && self.len() >= max && !self.buckets.contains_key(key);
        if is_excess(&key, MAX_QUOTA_BUCKETS) {
            key.client_id = None;
        }
        if is_excess(&key, 2 * MAX_QUOTA_BUCKETS) {
            key.user = None;
        }
        Arc::clone(self.buckets.entry(key).or_insert_with(|| Arc::new(TokenBucket::new(limit, now))))
    }
}

#[cfg(test)]
pub(crate) mod tests;
