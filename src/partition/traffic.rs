//! What clients write to a partition and read from it, counted for the metrics of its topic: Kafka's
//! `BrokerTopicMetrics`, such as `BytesInPerSec`. `server/http/metrics/topics.rs` gives them their names.
//!
//! The counts lie in the partition itself, which one reactor at a time works on: adding to them costs nothing that
//! could be measured, where counts of a whole topic would pass from one processor's cache to another's.
//!
//! Absent on purpose: counts by consumer group, because a Fetch request does not name one.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::record::Batch;

/// What is counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrafficKind {
    MessagesIn,
    BytesIn,
    BytesOut,
    /// Counted by the handler (`server/kafka/api/produce.rs`), which refuses some before the partition sees them.
    ProduceRequests,
    /// Counted where the handler answers. As in Kafka, a client that is sent to another leader has not failed.
    FailedProduceRequests,
    FetchRequests,
    FailedFetchRequests,
}

impl TrafficKind {
    /// In the order of their declaration. A new kind belongs here too: to count one that is missing panics.
    pub const ALL: [Self; 7] = [
        Self::MessagesIn,
        Self::BytesIn,
        Self::BytesOut,
        Self::ProduceRequests,
        Self::FailedProduceRequests,
        Self::FetchRequests,
        Self::FailedFetchRequests,
    ];
}

/// The counts of one partition since this node opened it.
#[derive(Default)]
pub struct Traffic([AtomicU64; TrafficKind::ALL.len()]);

/// What has been counted, of one partition or of several.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TrafficCounts([u64; TrafficKind::ALL.len()]);

impl Traffic {
    pub fn add(&self, kind: TrafficKind, count: u64) {
        self.0[kind as usize].fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn on_append(&self, batches: &[Batch]) {
        let records: i64 = batches.iter().map(|batch| i64::from(batch.header().count)).sum();
        self.add(TrafficKind::MessagesIn, records as u64);
        self.add(TrafficKind::BytesIn, batches.iter().map(Batch::size).sum::<usize>() as u64);
    }

    pub fn counts(&self) -> TrafficCounts {
        TrafficCounts(std::array::from_fn(|kind| self.0[kind].load(Ordering::Relaxed)))
    }
}

impl TrafficCounts {
    pub fn get(&self, kind: TrafficKind) -> u64 {
        self.0[kind as usize]
    }
}

impl std::ops::AddAssign for TrafficCounts {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, more)| *sum += more);
    }
}
