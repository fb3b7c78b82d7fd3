//! Prevents an idempotent producer's batch from overtaking an earlier one that was not appended.
//!
//! ```text
//!   sequence 0 ──► rejected, because this broker is not the leader yet; the producer will retry it
//!   sequence 1 ──► already in flight; arrives after this broker has become the leader
//! ```
//!
//! A partition that does not know the producer would accept the second batch, and librdkafka would then report the
//! first as delivered too. A partition that knows it would return OUT_OF_ORDER_SEQUENCE_NUMBER, after which librdkafka
//! renumbers all unacknowledged batches and writes some twice. So the second batch is rejected like the first.
//!
//! Only batches that follow a gap are rejected, and a connection without gaps has no overhead. Gaps expire
//! only between groups of requests, because a group can take longer than a gap lasts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId, Uuid};
use crate::metadata::topics::check_name;
use crate::partition::limits::PRODUCER_RETRY_WINDOW;
use crate::partition::{Partition, PartitionError};
use crate::record::{Batch, BatchHeader};
use crate::replication_rules::producers::Sequence;
use crate::server::kafka::auth::TopicRef;

/// Maximum number of rejected batches that a connection remembers in order to stop later batches overtaking them.
const MAX_SEQUENCE_GAPS: usize = 4_096;

/// The sequence numbers that are missing on one connection because batches were rejected or delayed.
#[derive(Default)]
pub struct SequenceGaps {
    gaps: BTreeMap<(ProducerId, ProducerEpoch, PartitionIndex, TopicKey), Gap>,
    /// The time when expired gaps were last removed.
    swept_at: Option<Instant>,
}

/// A topic's id or name as given in the request. It is not resolved, because the broker may not know the topic yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TopicKey {
    Id(Uuid),
    Name(Arc<str>),
}

#[derive(Clone, Copy)]
struct Gap {
    first: Sequence,
    /// When to stop waiting for the missing batch. By then, the producer has presumably abandoned that batch or sent it
    /// over another connection.
    expiry: Instant,
}

/// The minimum interval between two removals of expired gaps.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

impl SequenceGaps {
    /// Records that a batch is missing from its producer's sequence, because it will be retried or awaits a leader.
    pub fn record(&mut self, topic: TopicRef<'_>, index: PartitionIndex, header: &BatchHeader) {
        let topic = match topic {
            _ if !header.has_producer() => return,
            TopicRef::Id(id) => TopicKey::Id(id),
            TopicRef::Name(name) if check_name(name).is_ok() => TopicKey::Name(name.as_str().into()),
            TopicRef::Name(_) => return,
        };
        if self.gaps.len() < MAX_SEQUENCE_GAPS {
            let first = Sequence(header.base_sequence);
            let expiry = Instant::now() + PRODUCER_RETRY_WINDOW;
            let key = (header.producer_id, header.producer_epoch, index, topic);
            let gap = self.gaps.entry(key).or_insert(Gap { first, expiry });
            if !gap.first.is_before(first) {
                *gap = Gap { first, expiry };
            }
        }
    }

    /// Rejects a batch that follows a gap in its producer's sequence numbers, unless the gap has since been filled.
    pub fn check(&mut self, partition: &Partition, batch: &Batch) -> Result<(), PartitionError> {
        if self.gaps.is_empty() {
            return Ok(());
        }
        let header = batch.header();
        let sequence = Sequence(batch.header().base_sequence);
        for topic in [TopicKey::Id(partition.topic.0), TopicKey::Name(Arc::clone(&partition.name))] {
            let key = (header.producer_id, header.producer_epoch, partition.index, topic);
            let Some(gap) = self.gaps.get(&key).filter(|gap| !sequence.is_before(gap.first)) else { continue };
            if gap.first != sequence {
                partition.check_order(batch)?;
            }
            self.gaps.remove(&key);
        }
        Ok(())
    }

    /// Makes all gaps last `delay` longer, because the connection read no requests for that long. The batches that
    /// follow a gap may still be unread, and their producer's retry is behind them.
    pub fn postpone_expiry(&mut self, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        for gap in self.gaps.values_mut() {
            gap.expiry += delay;
        }
    }

    /// Removes expired gaps, at most once per `SWEEP_INTERVAL`. Call this only before a group of requests starts.
    pub fn sweep(&mut self) {
        if self.gaps.is_empty() {
            return;
        }
        let now = Instant::now();
        if self.swept_at.is_none_or(|at| at + SWEEP_INTERVAL <= now) {
            self.gaps.retain(|_, gap| now < gap.expiry);
            self.swept_at = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::record::BatchBuilder;

    fn record_gap(gaps: &mut SequenceGaps, partition: i32) {
        let batch = BatchBuilder::new().record(WallMillis(1_000), None, None, &[]).build();
        let mut header = *batch.header();
        header.producer_id = ProducerId(1);
        header.producer_epoch = ProducerEpoch(0);
        header.base_sequence = 0;
        gaps.record(TopicRef::Id(Uuid::default()), PartitionIndex(partition), &header);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gap_expires_only_between_groups() {
        let mut gaps = SequenceGaps::default();
        record_gap(&mut gaps, 0);
        advance(PRODUCER_RETRY_WINDOW * 2).await;
        record_gap(&mut gaps, 1);
        assert_eq!(gaps.gaps.len(), 2);

        gaps.sweep();
        assert_eq!(gaps.gaps.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_for_memory_does_not_count_towards_the_expiry() {
        let mut gaps = SequenceGaps::default();
        record_gap(&mut gaps, 0);
        let waited = PRODUCER_RETRY_WINDOW * 2;
        advance(waited).await;
        gaps.postpone_expiry(waited);
        gaps.sweep();
        assert_eq!(gaps.gaps.len(), 1);

        advance(PRODUCER_RETRY_WINDOW).await;
        gaps.sweep();
        assert!(gaps.gaps.is_empty());
    }
}
