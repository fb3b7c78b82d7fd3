//! Enforces `connection_creation_rate`, the quota on new connections from one IP address (KIP-612).
//!
//! As in Kafka, a connection over the quota is held for up to a second and then closed. The wait keeps its client from
//! reconnecting at once. Such a connection does not count against the quota, and delays no other address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::SECOND;
use crate::metadata::quotas::{QuotaName, Quotas};

/// An idle address may use the connections of this period at once. Kafka's default quota windows allow the same.
const BURST: Duration = Duration::from_secs(10);

/// The quotas of addresses, and their recent use.
#[derive(Default)]
pub(super) struct AddressRates {
    /// The quotas from which the rates were read.
    source: Arc<Quotas>,
    default_rate: Option<f64>,
    rates: BTreeMap<IpAddr, f64>,
    /// Each accepted connection moves its address's time forward. An entry whose time has passed is removed, so the map
    /// holds only addresses that have connected within the last few seconds.
    spent_until: BTreeMap<IpAddr, Instant>,
    swept_at: Option<Instant>,
}

impl AddressRates {
    pub fn set(&mut self, quotas: &Arc<Quotas>) {
        if Arc::ptr_eq(&self.source, quotas) {
            return;
        }
        self.source = Arc::clone(quotas);
        self.default_rate = None;
        self.rates.clear();
        for (name, rate) in quotas.connection_rates() {
            match name {
                QuotaName::Default => self.default_rate = Some(rate),
                QuotaName::Named(name) => {
                    self.rates.extend(name.parse::<IpAddr>().ok().map(|address| (address.to_canonical(), rate)));
                }
            }
        }
    }

    /// Counts a new connection if its address has quota left. Otherwise returns how long to hold the connection.
    pub fn throttle(&mut self, address: IpAddr, now: Instant) -> Option<Duration> {
        let rate = self.rates.get(&address).copied().or(self.default_rate)?;
        if self.swept_at.is_none_or(|at| now >= at + SECOND) {
            self.spent_until.retain(|_, until| *until > now);
            self.swept_at = Some(now);
        }

        let spent_until = self.spent_until.entry(address).or_insert(now);
        let next = now.max(*spent_until) + SECOND.div_f64(rate.max(1.0));
        let excess = next.saturating_duration_since(now + BURST);
        if !excess.is_zero() {
            return Some(excess.min(SECOND));
        }
        *spent_until = next;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::quotas::{QuotaEntity, QuotaKind};

    #[test]
    fn each_address_gets_a_burst_and_then_its_own_or_the_default_rate() {
        let quota = |name: Option<&str>, rate: f64| {
            let entity = QuotaEntity { ip: Some(QuotaName::new(name)), ..Default::default() };
            (entity, QuotaKind::ConnectionCreationRate, rate)
        };
        let mut rates = AddressRates::default();
        rates.set(&Arc::new(Quotas::from_iter([quota(None, 1.0), quota(Some("::ffff:10.0.0.1"), 4.0)])));
        let start = Instant::now();
        let mut count_accepted = |address: &str, now: Instant| {
            (0..100).filter(|_| rates.throttle(address.parse().unwrap(), now).is_none()).count()
        };
        assert_eq!(["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(|address| count_accepted(address, start)), [40, 10, 10]);
        assert_eq!(count_accepted("10.0.0.1", start + SECOND), 4, "refused connections should not count");
        assert_eq!(count_accepted("10.0.0.4", start + 2 * BURST), 10);
        assert_eq!(rates.spent_until.len(), 1, "idle addresses should be forgotten");

        rates.set(&Arc::default());
        assert_eq!(rates.throttle("10.0.0.4".parse().unwrap(), start + 2 * BURST), None);
    }
}
