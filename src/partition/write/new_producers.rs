//! Admits the producers that a partition does not know yet, by the rules in `producer_memory.rs`.

use std::fmt;

use super::producer_memory::PRODUCER_BYTES;
use crate::base::ids::ProducerId;
use crate::base::ledger::{Charge, Owner};
use crate::partition::PartitionError;
use crate::partition::state::{Partition, PartitionInner};
use crate::record::Batch;

impl Partition {
    /// Records the owner of this replica's topic and charges it for the producer state, unless it is the cluster. Call
    /// this once, before the replica gets a role.
    pub fn set_topic_owner(&self, owner: &Owner) {
        if !owner.is_cluster() {
            self.owner.get_or_init(|| owner.clone());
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

    /// Fails if copied batches bring a new producer while the topic's owner has used up its memory. One append can
    /// exceed the limit, by at most the producers that one partition may have.
    pub(crate) fn admit_copied_producers(
        &self,
        partition: &Partition,
        batches: &[Batch],
    ) -> Result<(), PartitionError> {
        let mut headers = batches.iter().map(Batch::header);
        if !headers.any(|header| header.has_producer() && !self.producers.contains(header.producer_id)) {
            return Ok(());
        }
        let memory = &partition.context.producer_memory;
        let topic_owner = self.producer_charge.owner();
        let used = memory.by_topic_owner.used_by(topic_owner);
        if used + PRODUCER_BYTES > memory.total {
            return Err(partition.reject_producer(topic_owner, format_args!("{topic_owner} holds {used} bytes here")));
        }
        Ok(())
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
