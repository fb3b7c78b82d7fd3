//! Bounds the memory of producer state on a broker, by refusing producers that a partition does not know yet.
//!
//! Evicting state earlier would weaken idempotence, so nothing is ever removed or refused on behalf of this bound
//! except a tenant's new producer. That producer must pass two checks:
//!
//! - Its principal has room in the total that all principals share. This ledger has only the producers that this broker
//!   admitted, because the log does not record who wrote a batch.
//! - The topic's owner holds less than the total on this broker. This ledger has all state, including what came from
//!   replication or from a snapshot, so a failover or a restart does not give a principal a new allowance. Each owner
//!   has the total separately, because state that cannot be refused must not lock out the other owners.
//!
//! A topic of the cluster counts as its own owner, so that a flood in one such topic does not affect the others.
//! A mirror has no principal here, so its new producers pass only the second check.

use std::time::Duration;

use crate::base::cooldown::Cooldown;
use crate::base::ledger::{Charge, Owner, SharedLedger, Usage};
use crate::base::sync::Mutex;
use crate::base::time::Millis;

/// The measured memory of one producer in one partition, with its part of the map.
pub(super) const PRODUCER_BYTES: u64 = 512;

/// The minimum time between two warnings about rejected producers, which retry quickly.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The ledgers of a broker's producer state.
pub struct ProducerMemory {
    pub(super) by_writer: SharedLedger,
    pub(super) by_topic_owner: SharedLedger,
    pub(super) total: u64,
    warning_cooldown: Mutex<Cooldown<Millis>>,
}

impl ProducerMemory {
    pub(crate) fn new(total: u64) -> Self {
        let by_writer = SharedLedger::new("producer_state_bytes");
        let by_topic_owner = SharedLedger::new("topic_producer_state_bytes");
        Self { by_writer, by_topic_owner, total, warning_cooldown: Mutex::default() }
    }

    /// Lists what each principal uses, and the owners of topics that are at least halfway to their limit.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let mut usage = self.by_topic_owner.usage(self.total);
        usage.retain(|it| it.used >= self.total / 2);
        usage.extend(self.by_writer.usage(self.total));
        usage
    }

    /// Returns the charge for a replica of `topic` that has loaded this many producers.
    pub(crate) fn charge_replica(&self, topic: &str, producers: usize) -> Charge {
        self.by_topic_owner.charge(&Owner::new(&format!("Topic:{topic}")), producers as u64 * PRODUCER_BYTES)
    }

    /// Returns whether a warning may be logged at `now`, and if so postpones the next one.
    pub(super) fn take_warning(&self, now: Millis) -> bool {
        self.warning_cooldown.lock().try_start(now, WARNING_INTERVAL)
    }
}
