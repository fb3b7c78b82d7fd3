//! Counts transactions by the version of their protocol, and logs the producers that use the older one.
//!
//! An operator needs both to see whom `dohle.transaction.min.version=2` would refuse, and whom it has refused.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::{debug, warn};

use crate::base::cooldown::Cooldown;
use crate::base::quote::excerpt;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::coordinator::transaction::{TXN_VERSION_2, TxnEvent};
use crate::kafka_wire::Text;
use crate::metadata::configs::TRANSACTION_MIN_VERSION;

/// The interval in which a refused transactional id is logged once. Its application may restart in a loop.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The number of transactional ids that are logged in one interval. A client can use a new id for each attempt.
const MAX_WARNINGS: usize = 20;

/// The numbers of transactions that a broker's coordinators have begun or refused since it started.
#[derive(Clone, Copy, Default)]
pub struct VersionCounts {
    pub version_1: u64,
    pub version_2: u64,
    pub refused: u64,
}

/// Counts and logs the events of all transaction coordinators of a broker.
#[derive(Default)]
pub struct VersionReport {
    counts: Mutex<VersionCounts>,
    warnings: Mutex<Warnings>,
}

impl VersionReport {
    pub(crate) fn counts(&self) -> VersionCounts {
        *self.counts.lock()
    }

    pub(super) fn record(&self, event: TxnEvent, now: Millis) {
        match event {
            TxnEvent::Started { version, .. } if version >= TXN_VERSION_2 => self.counts.lock().version_2 += 1,
            TxnEvent::Started { id, .. } => {
                self.counts.lock().version_1 += 1;
                debug!(
                    event = "transaction.older_protocol_used",
                    transactional_id = %excerpt(&id),
                    "a producer began a transaction in the older protocol"
                );
            }
            TxnEvent::Refused { id, owner } => {
                self.counts.lock().refused += 1;
                let is_due = self.warnings.lock().admit(&id, now);
                if is_due {
                    warn!(
                        event = "transaction.older_protocol_refused",
                        transactional_id = %excerpt(&id),
                        principal = %owner,
                        setting = TRANSACTION_MIN_VERSION,
                        "refused a transaction because its producer does not use transaction version 2"
                    );
                }
            }
        }
    }
}

/// The transactional ids that were logged as refused in the current interval.
#[derive(Default)]
struct Warnings {
    interval: Cooldown<Millis>,
    logged: BTreeSet<Text>,
}

impl Warnings {
    /// Returns whether to log that `id` was refused, and if so remembers it.
    fn admit(&mut self, id: &Text, now: Millis) -> bool {
        if self.interval.try_start(now, WARNING_INTERVAL) {
            self.logged.clear();
        }
        self.logged.len() < MAX_WARNINGS && self.logged.insert(id.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_logs_a_limited_number_of_ids_once_each() {
        let mut warnings = Warnings::default();
        let looping = Text::from("looping");
        assert!(warnings.admit(&looping, Millis(0)));
        assert!(!warnings.admit(&looping, Millis(1)));

        let others = (0..100).map(|number| Text::from(format!("app-{number}")));
        assert_eq!(others.filter(|id| warnings.admit(id, Millis(2))).count(), MAX_WARNINGS - 1);
        assert!(warnings.admit(&looping, Millis(0) + WARNING_INTERVAL));
    }
}
