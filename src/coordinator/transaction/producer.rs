//! Defines [`ProducerIdAndEpoch`], which identifies the producer that owns a transactional ID.

use crate::base::ids::{ProducerEpoch, ProducerId};

/// The highest epoch given to a producer. The next one is reserved for the marker that fences that producer.
pub const MAX_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// The ID and epoch of the producer that owns a transactional ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerIdAndEpoch {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

impl ProducerIdAndEpoch {
    /// Returns `id` with epoch 0.
    pub fn first(id: ProducerId) -> Self {
        Self { id, epoch: ProducerEpoch(0) }
    }

    /// Returns the same ID with the next epoch.
    pub fn bump(self) -> Self {
        Self { epoch: ProducerEpoch(self.epoch.0.saturating_add(1)), ..self }
    }

    /// Returns whether all epochs are used up, so that the next bump needs a new producer ID.
    pub fn is_exhausted(self) -> bool {
        self.epoch >= MAX_EPOCH
    }
}
