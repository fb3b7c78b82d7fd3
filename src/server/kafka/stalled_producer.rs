//! Gets a transactional producer of librdkafka going again that waits for the dead coordinator of its group.
//!
//! After AddOffsetsToTxn it sends the offsets to the coordinator that it remembers. If that is down, it asks for the
//! next one only when it dials it in vain, or when any of its connections begins or ends. Once it has stopped dialling,
//! it would wait for ever (seen in 2.12 and 2.16). So its idle connection is closed, which any client has to expect.
//!
//! Invariants: only a connection without open requests is closed, and only where a broker was lost of late.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::wire::{ApiKey, RequestHeader};

/// Far longer than offsets take to reach a coordinator that is there.
const PATIENCE: Duration = Duration::from_millis(400);

/// Where the producer on a connection to its transaction coordinator is.
pub enum StalledProducer {
    No,
    /// It has announced offsets.
    Asking,
    /// It has its answer, and has not ended the transaction yet.
    Sending(Pin<Box<Sleep>>),
}

impl StalledProducer {
    pub fn on_request(&mut self, header: &RequestHeader) {
        match header.api {
            // Other clients speak later versions.
            ApiKey::AddOffsetsToTxn if header.version == 0 => *self = Self::Asking,
            ApiKey::EndTxn | ApiKey::InitProducerId => *self = Self::No,
            _ => {}
        }
    }

    /// Whether it has just turned out to take too long. To be asked while all its requests are answered.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> bool {
        if matches!(self, Self::Asking) {
            *self = Self::Sending(Box::pin(sleep(PATIENCE)));
        }
        let Self::Sending(patience) = self else { return false };
        let is_over = patience.as_mut().poll(cx).is_ready();
        if is_over {
            *self = Self::No;
        }
        is_over
    }
}
