//! Batches of a connection's idempotent producers that were not appended, and that later ones must not overtake.
//!
//! ```text
//!   sequence 0 ──► refused: this broker does not lead yet       its producer will send it again
//!   sequence 1 ──► was under way already; now this broker leads
//! ```
//!
//! A partition that does not know the producer would take the second batch, and librdkafka then reports the first as
//! delivered, too. One that knows it would answer OUT_OF_ORDER_SEQUENCE_NUMBER, after which librdkafka numbers all that
//! it has not been answered anew, so that some of it is written twice. So the second batch is refused like the first.
//!
//! Invariants: only a batch behind one that was not appended is refused; a connection without such pays nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::access::Named;
use crate::base::ids::{PartitionIndex, ProducerEpoch, ProducerId, Uuid};
use crate::base::limits::{PRODUCER_RETRIES_MS, SEQUENCE_GAPS_MAX};
use crate::metadata::topics::check_name;
use crate::partition::{Partition, PartitionError};
use crate::record::{Batch, BatchHeader};
use crate::replica::producers::Sequence;

/// The gaps of one connection.
#[derive(Default)]
pub struct SequenceGaps {
    open: BTreeMap<(ProducerId, ProducerEpoch, PartitionIndex, Topic), Gap>,
    /// When gaps that are over were last looked for.
    swept_at: Option<Instant>,
}

/// A topic as it was named: this broker may not have known it then.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Id(Uuid),
    Name(Arc<str>),
}

#[derive(Clone, Copy)]
struct Gap {
    first: Sequence,
    /// By then the batch was given up or appended elsewhere, and its producer may have been forgotten.
    until: Instant,
}

/// Between two looks for gaps that are over.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

impl SequenceGaps {
    /// A batch was refused and will come again, or it waits for a leader.
    pub fn note(&mut self, topic: Named<'_>, index: PartitionIndex, header: &BatchHeader) {
        let topic = match topic {
            _ if !header.has_producer() => return,
            Named::Id(id) => Topic::Id(id),
            Named::Name(name) if check_name(name).is_ok() => Topic::Name(name.as_str().into()),
            Named::Name(_) => return,
        };
        let now = self.sweep();
        if self.open.len() < SEQUENCE_GAPS_MAX {
            let (first, until) = (Sequence(header.base_sequence), now + Duration::from_millis(PRODUCER_RETRIES_MS));
            let key = (header.producer_id, header.producer_epoch, index, topic);
            let gap = self.open.entry(key).or_insert(Gap { first, until });
            if !gap.first.is_before(first) {
                *gap = Gap { first, until };
            }
        }
    }

    /// Refuses a batch that lies behind a gap, unless that was closed some other way.
    pub fn check(&mut self, partition: &Partition, batch: &Batch) -> Result<(), PartitionError> {
        if self.open.is_empty() {
            return Ok(());
        }
        self.sweep();
        let (header, sequence) = (batch.header(), Sequence(batch.header().base_sequence));
        for topic in [Topic::Id(partition.topic.0), Topic::Name(Arc::clone(&partition.name))] {
            let key = (header.producer_id, header.producer_epoch, partition.index, topic);
            let Some(gap) = self.open.get(&key).filter(|gap| !sequence.is_before(gap.first)) else { continue };
            if gap.first != sequence {
                partition.check_in_turn(batch)?;
            }
            self.open.remove(&key);
        }
        Ok(())
    }

    /// Forgets gaps that are over, now and then; returns the time.
    fn sweep(&mut self) -> Instant {
        let now = Instant::now();
        if self.swept_at.is_none_or(|at| at + SWEEP_PAUSE <= now) {
            self.open.retain(|_, gap| now < gap.until);
            self.swept_at = Some(now);
        }
        now
    }
}
