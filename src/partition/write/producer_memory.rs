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

use std::fmt;

use crate::base::ids::ProducerId;
use crate::base::ledger::{Charge, Owner, SharedLedger, Usage};
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::partition::PartitionError;
use crate::partition::state::{Partition, PartitionInner};
use crate::record::Batch;

/// The measured memory of one producer in one partition, with its part of the map.
const PRODUCER_BYTES: u64 = 512;

/// The minimum time between two warnings about rejected producers, which retry quickly.
const WARNING_INTERVAL_MS: u64 = 10_000;

/// The ledgers of a broker's producer state.
pub struct ProducerMemory {
    by_writer: SharedLedger,
    by_topic_owner: SharedLedger,
    total: u64,
    next_warning: Mutex<Millis>,
}

impl ProducerMemory {
    pub(crate) fn new(total: u64) -> Self {
        let by_writer = SharedLedger::new("producer_state_bytes");
        let by_topic_owner = SharedLedger::new("topic_producer_state_bytes");
        Self { by_writer, by_topic_owner, total, next_warning: Mutex::default() }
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
    fn take_warning(&self, now: Millis) -> bool {
        let mut next = self.next_warning.lock();
        let is_due = now >= *next;
        if is_due {
            *next = now.plus(WARNING_INTERVAL_MS);
        }
        is_due
    }
}

impl Partition {
    /// Charges this replica's producer state to the owner of its topic, unless that is the cluster.
    pub(crate) fn set_topic_owner(&self, owner: &Owner) {
        if !owner.is_cluster() {
            let mut state = self.lock();
            let bytes = state.producer_charge.amount();
            state.producer_charge = self.context.producer_memory.by_topic_owner.charge(owner, bytes);
        }
    }

    /// Logs that a new producer of `writer` was rejected, unless another one was logged recently. Returns the error.
    fn reject_producer(&self, writer: &Owner, reason: fmt::Arguments<'_>) -> PartitionError {
        if self.context.producer_memory.take_warning(self.context.now()) {
            tracing::warn!(
                event = "partition.producer_memory_exhausted",
                topic = %self.name, partition = %self.index, user = %writer, %reason,
                setting = "dohle.producer.state.memory.bytes",
                "rejected a new producer, because the memory for producer state is used up"
            );
        }
        PartitionError::ProducerMemoryFull
    }
}

impl PartitionInner {
    /// Charges `writer` for the producers of `batches` that this partition does not know. Known producers need neither
    /// a lock nor an allocation.
    pub(crate) fn admit_producers(
        &self,
        partition: &Partition,
        batches: &[Batch],
        writer: &Owner,
    ) -> Result<Vec<(ProducerId, Charge)>, PartitionError> {
        let mut admitted: Vec<(ProducerId, Charge)> = Vec::new();
        if writer.is_cluster() {
            return Ok(admitted);
        }
        let memory = &partition.context.producer_memory;
        for batch in batches.iter().filter(|batch| batch.header().has_producer()) {
            let id = batch.header().producer_id;
            if self.producers.contains(id) || admitted.iter().any(|(earlier, _)| *earlier == id) {
                continue;
            }
            let added = (admitted.len() as u64 + 1) * PRODUCER_BYTES;
            let topic_owner = self.producer_charge.owner();
            let used = memory.by_topic_owner.used_by(topic_owner);
            if used + added > memory.total {
                return Err(partition.reject_producer(writer, format_args!("{topic_owner} holds {used} bytes here")));
            }
            let charge = memory.by_writer.try_charge(writer, PRODUCER_BYTES, memory.total);
            let charge = charge.map_err(|error| partition.reject_producer(writer, format_args!("{error}")))?;
            admitted.push((id, charge));
        }
        Ok(admitted)
    }

    /// Ties the charges of admitted producers to their state, after their batches have been appended.
    pub(crate) fn hold_charges(&mut self, admitted: Vec<(ProducerId, Charge)>) {
        for (id, charge) in admitted {
            self.producers.hold_charge(id, charge);
        }
    }

    /// Updates the charge to the topic's owner. Call this wherever the number of producers may have changed.
    pub(crate) fn recount_producers(&mut self) {
        self.producer_charge.resize(self.producers.len() as u64 * PRODUCER_BYTES);
    }
}
