//! Works around a librdkafka bug in which a transactional producer waits forever for a dead group coordinator.
//!
//! After AddOffsetsToTxn, the producer sends its offsets to the cached coordinator. If that broker is down, the
//! producer looks up the new one only when a connection attempt fails or any of its connections opens or closes. Once
//! it stops reconnecting, it hangs (seen in 2.12 and 2.16). So the broker closes the producer's connection, which every
//! client must tolerate. It does so only if no request is in flight and a broker was lost recently.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::wire::{ApiKey, RequestHeader};

/// The time after which a producer counts as stalled. Committing offsets to a live coordinator is far quicker.
const STALL_TIMEOUT: Duration = Duration::from_millis(400);

/// The progress of a producer's offset commit, as observed on its connection to the transaction coordinator.
pub enum StallDetector {
    Idle,
    /// The producer has sent AddOffsetsToTxn.
    AddingOffsets,
    /// The producer has received the AddOffsetsToTxn response, but has not ended the transaction yet.
    CommittingOffsets(Pin<Box<Sleep>>),
}

impl StallDetector {
    pub fn on_request(&mut self, header: &RequestHeader) {
        match header.api {
            // Clients other than librdkafka use later versions.
            ApiKey::AddOffsetsToTxn if header.version == 0 => *self = Self::AddingOffsets,
            ApiKey::EndTxn | ApiKey::InitProducerId => *self = Self::Idle,
            _ => {}
        }
    }

    /// Returns true once when the producer becomes stalled. Call this only while no request is in flight.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if matches!(self, Self::AddingOffsets) {
            *self = Self::CommittingOffsets(Box::pin(sleep(STALL_TIMEOUT)));
        }
        let Self::CommittingOffsets(timer) = self else { return false };
        let is_expired = timer.as_mut().poll(cx).is_ready();
        if is_expired {
            *self = Self::Idle;
        }
        is_expired
    }
}
