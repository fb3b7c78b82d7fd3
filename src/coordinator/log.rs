//! The interface through which a coordinator appends to its partition of an internal topic.

use bytes::Bytes;

use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::base::ledger::Owner;
use crate::base::limits::MAX_BATCH_BYTES;
use crate::kafka_wire::{EncodeError, ErrorCode};
use crate::record::TransactionMarker;

/// The maximum number of items that `write_in_chunks` writes at once. This bounds memory use for large groups.
const MAX_CHUNK_ITEMS: usize = 1_000;

/// A record of an internal topic. A record without a value is a tombstone for its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRecord {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl LogRecord {
    /// Converts the result of encoding a record. Encoding fails only if the record or one of its strings is too long.
    pub(crate) fn from_encoded(encoded: Result<(Bytes, Option<Bytes>), EncodeError>) -> Result<Self, AppendError> {
        encoded.map(|(key, value)| Self { key, value }).map_err(|_| AppendError::TooLarge)
    }
}

/// The partition in which a coordinator stores its state while its broker is the partition's leader.
///
/// Each append is charged to its `owner` until it is committed, and fails if it exceeds that owner's share of the
/// uncommitted records. An append also fails while its owner writes faster than its quota allows, unless
/// [`Self::exempt_next_append`] precedes it. [`Owner::CLUSTER`] is never charged.
pub trait CoordinatorLog {
    /// Appends the records atomically and returns the offset of the last one.
    fn append(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError>;

    /// Like [`Self::append`], but succeeds even if the records exceed `max.message.bytes` or the owner's share.
    ///
    /// This is for records that end a transaction or a group generation. If one were rejected, every retry would be
    /// too, and the transaction or generation could never end. The caller must bound the size by other means.
    fn append_unlimited(&mut self, owner: &Owner, records: Vec<LogRecord>) -> Result<Offset, AppendError>;

    /// Exempts the next append from its owner's write rate, because it ends a membership or a transaction, or deletes
    /// state. A rejection would hold up other members or consumers until a timeout.
    ///
    /// The state must have been written by an append that counted, and the exempt one must not be repeatable without
    /// another such append. Otherwise a client could write without limit.
    fn exempt_next_append(&mut self) {}

    /// Counts bytes that were appended in the cluster's name towards the write rate of the owner that caused them.
    fn count_towards_rate(&mut self, _owner: &Owner, _bytes: usize) {}

    /// Returns the last leader epoch at whose start this log may have lost committed records.
    fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        None
    }

    /// Returns the size above which [`Self::append`] fails. Use it to avoid building records that cannot be written.
    fn max_batch_bytes(&self) -> usize {
        MAX_BATCH_BYTES
    }

    /// Appends records that take effect when the producer's transaction commits. Fails on a non-transactional log.
    fn append_in_transaction(
        &mut self,
        _owner: &Owner,
        _producer: ProducerId,
        _epoch: ProducerEpoch,
        _records: Vec<LogRecord>,
    ) -> Result<Offset, AppendError> {
        Err(AppendError::NotAvailable)
    }

    /// Appends a marker that ends a producer's transaction. Fails on a non-transactional log.
    fn append_marker(&mut self, _marker: &TransactionMarker) -> Result<Offset, AppendError> {
        Err(AppendError::NotAvailable)
    }
}

/// The reason why a coordinator could not append to its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendError {
    /// This broker no longer leads the partition, so clients must find the new coordinator.
    NotCoordinator,
    /// The partition has too few replicas, too much data is waiting to be committed, or the owner writes too fast.
    NotAvailable,
    /// The records exceed the topic's maximum batch size.
    TooLarge,
    /// The transaction's producer has been fenced by a newer producer.
    ProducerFenced,
    /// Another broker has become the coordinator of the transaction.
    CoordinatorFenced,
}

impl AppendError {
    /// Returns the error code to send to the client whose request could not be appended.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::NotCoordinator => ErrorCode::NotCoordinator,
            Self::NotAvailable => ErrorCode::CoordinatorNotAvailable,
            Self::TooLarge => ErrorCode::UnknownServerError,
            Self::ProducerFenced => ErrorCode::InvalidProducerEpoch,
            Self::CoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
        }
    }
}

/// Collects encoded records into a batch. Fails if a record could not be encoded or the batch is too large. Stops as
/// soon as the size limit is exceeded, because a small request can expand into many records with long keys.
pub(crate) fn collect_batch(
    encoded: impl Iterator<Item = Result<(Bytes, Option<Bytes>), EncodeError>>,
) -> Result<Vec<LogRecord>, AppendError> {
    let mut records = Vec::with_capacity(encoded.size_hint().0);
    let mut bytes = 0;
    for record in encoded {
        let record = LogRecord::from_encoded(record)?;
        bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
        if bytes > MAX_BATCH_BYTES {
            return Err(AppendError::TooLarge);
        }
        records.push(record);
    }
    Ok(records)
}

/// Writes `items` in chunks, not atomically. A chunk that is too large for one batch is split in half.
///
/// # Errors
/// Fails at the first chunk that cannot be written. All earlier items have been written.
pub(crate) fn write_in_chunks<T>(
    items: &[T],
    mut write: impl FnMut(&[T]) -> Result<(), AppendError>,
) -> Result<(), AppendError> {
    let mut chunks: Vec<&[T]> = items.chunks(MAX_CHUNK_ITEMS).rev().collect();
    while let Some(chunk) = chunks.pop() {
        match write(chunk) {
            Err(AppendError::TooLarge) if chunk.len() > 1 => {
                let (first, second) = chunk.split_at(chunk.len() / 2);
                chunks.extend([second, first]);
            }
            result => result?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_stops_at_the_batch_size_limit() {
        let key = Bytes::from(vec![0; MAX_BATCH_BYTES / 8]);
        let mut encoded = std::iter::repeat_with(|| Ok((key.clone(), None))).take(100);
        assert!(collect_batch(&mut encoded) == Err(AppendError::TooLarge));
        assert_eq!(encoded.count(), 91);
    }
}
