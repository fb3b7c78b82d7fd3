//! Limits how fast each principal writes to the coordinators' topics, so that it cannot fill the disks through them.
//!
//! A record can be thousands of times as large as the part of a request that causes it, and brokers write some records
//! on a client's behalf. The limit therefore counts records where they are appended, and not requests.
//!
//! The rate is the user's `producer_byte_rate`, but at least `dohle.coordinator.min.byte.rate`. Its bucket is separate
//! from that of Produce requests, so a producer at its limit delays no commit. A user without that quota has no limit.

use std::time::Duration;

use tracing::warn;

use crate::base::cooldown::Cooldown;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::metadata::quotas::{QuotaKind, Quotas};
use crate::security::Principal;
use crate::security::quota::{self, Buckets, Limit, Windows};

/// A principal may write ten seconds' worth at once, because a large group rewrites its state when it rebalances.
const BURST: Windows = Windows { count: 1.0, seconds: 10.0 };

/// The minimum time between two warnings. Rejected clients retry quickly.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The bytes that each principal has written to one internal topic through a broker.
///
/// Each topic has its own, because a busy share group writes as often as it may. It would otherwise use up the rate,
/// and make its user's commits and transactions fail.
pub(super) struct WriteRates {
    /// The lowest limit. A consumer often has a tiny `producer_byte_rate`, because in Kafka that does not affect it.
    min_bytes_per_second: f64,
    buckets: Mutex<Buckets>,
    warnings: Mutex<Cooldown<Millis>>,
}

impl WriteRates {
    pub(super) fn new(min_bytes_per_second: f64) -> Self {
        Self { min_bytes_per_second, buckets: Mutex::default(), warnings: Mutex::default() }
    }

    /// Fails while `owner` has written more than its rate allows.
    pub(super) fn check(&self, quotas: &Quotas, owner: &Owner, now: Millis) -> Result<(), AppendError> {
        let debt = self.charge(quotas, owner, 0, now);
        if debt.is_zero() {
            return Ok(());
        }
        if self.warnings.lock().try_start(now, WARNING_INTERVAL) {
            warn!(
                event = "coordinator.write_rate_exceeded",
                principal = %owner.as_str().escape_debug(),
                wait_ms = debt.as_millis() as u64,
                "rejected a request because its principal writes to the internal topics faster than its quota allows"
            );
        }
        Err(AppendError::NotAvailable)
    }

    /// Counts written bytes, and returns how long `owner` must wait before it may write again.
    pub(super) fn charge(&self, quotas: &Quotas, owner: &Owner, bytes: usize, now: Millis) -> Duration {
        let kind = QuotaKind::ProducerByteRate;
        let user = Principal::name_of(owner.as_str()).filter(|_| quotas.limits_clients());
        let Some(applied) = user.and_then(|user| quota::select_for_user(quotas, kind, user)) else {
            return Duration::ZERO;
        };
        let limit = Limit::new(kind, applied.value.max(self.min_bytes_per_second), BURST);
        let elapsed = Duration::from_millis(now.0);
        let bucket = self.buckets.lock().get(&applied, limit, elapsed);
        bucket.charge(limit, bytes as f64, elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::quota::tests::entity;

    const MIB: usize = 1024 * 1024;

    /// Returns how many mebibytes a principal may write in 20 s, if it tries to write 100 in each second.
    fn count_written(rates: &WriteRates, quotas: &Quotas, principal: &str) -> usize {
        let owner = Owner::new(principal);
        let mut written = 0;
        for attempt in 0..2_000 {
            let now = Millis(attempt * 10);
            if rates.check(quotas, &owner, now).is_ok() {
                rates.charge(quotas, &owner, MIB, now);
                written += 1;
            }
        }
        written
    }

    #[test]
    fn each_user_writes_at_its_own_rate_but_no_slower_than_the_minimum() {
        let values = [("*", "-", 1.0), ("ada", "-", 2.0 * MIB as f64), ("eve", "app", 1e9)];
        let values = values.map(|(user, client_id, rate)| (entity(user, client_id), QuotaKind::ProducerByteRate, rate));
        let quotas: Quotas = values.into_iter().collect();
        let rates = WriteRates::new(MIB as f64);
        for (principal, expected) in [("User:eve", 30), ("User:bob", 30), ("User:ada", 60), ("", 2_000)] {
            assert_eq!(count_written(&rates, &quotas, principal), expected, "{principal}");
        }
    }

    #[test]
    fn a_user_without_a_quota_of_its_own_has_no_limit() {
        let quotas: Quotas = [(entity("-", "*"), QuotaKind::ProducerByteRate, 1.0)].into_iter().collect();
        assert_eq!(count_written(&WriteRates::new(MIB as f64), &quotas, "User:eve"), 2_000);
    }
}
