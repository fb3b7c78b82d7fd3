//! Per-partition produce and fetch counters behind Kafka's `BrokerTopicMetrics`, such as `BytesInPerSec`.
//! `admin/metrics.rs` exports them.
//!
//! One reactor at a time works on a partition, so updates are nearly free, whereas per-topic counters would bounce
//! between CPU caches. There are no per-group counters, because a Fetch request does not name a consumer group.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::record::Batch;

/// The identifier of a per-partition traffic counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrafficKind {
    MessagesIn,
    BytesIn,
    BytesOut,
    /// The number of produce requests. Counted in the API handler, to include requests that it rejects early.
    ProduceRequests,
    /// Produce requests that failed. As in Kafka, redirecting a client to another leader is not a failure.
    FailedProduceRequests,
    FetchRequests,
    FailedFetchRequests,
}

impl TrafficKind {
    /// All variants in declaration order. Add new variants here too, or counting them will panic.
    pub(crate) const ALL: [Self; 7] = [
        Self::MessagesIn,
        Self::BytesIn,
        Self::BytesOut,
        Self::ProduceRequests,
        Self::FailedProduceRequests,
        Self::FetchRequests,
        Self::FailedFetchRequests,
    ];
}

/// The traffic counters of one partition since this broker opened it.
#[derive(Default)]
pub struct Traffic {
    counters: [AtomicU64; TrafficKind::ALL.len()],
}

/// A snapshot of the traffic counters of one partition, or their sum over several partitions.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct TrafficCounts([u64; TrafficKind::ALL.len()]);

impl Traffic {
    pub(crate) fn add(&self, kind: TrafficKind, count: u64) {
        self.counters[kind as usize].fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn on_append(&self, batches: &[Batch]) {
        let records: i64 = batches.iter().map(|batch| i64::from(batch.header().count)).sum();
        self.add(TrafficKind::MessagesIn, records as u64);
        self.add(TrafficKind::BytesIn, batches.iter().map(Batch::size).sum::<usize>() as u64);
    }

    pub(crate) fn counts(&self) -> TrafficCounts {
        TrafficCounts(std::array::from_fn(|kind| self.counters[kind].load(Ordering::Relaxed)))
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
