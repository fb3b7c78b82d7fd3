//! The log of a coordinator: a partition of an internal topic.

use bytes::Bytes;

use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::limits::BATCH_BYTES_MAX;
use crate::record::TransactionMarker;
use crate::wire::{EncodeError, ErrorCode};

/// How many things are written at a time at most: what deletes a large group need not be in memory at once.
const PART_MAX: usize = 1_000;

/// A record of an internal topic. Without a value it deletes what the key stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogRecord {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl LogRecord {
    /// Converts the result of encoding a record. Encoding fails only if the record or one of its strings is too long.
    pub fn from_encoded(encoded: Result<(Bytes, Option<Bytes>), EncodeError>) -> Result<Self, AppendError> {
        encoded.map(|(key, value)| Self { key, value }).map_err(|_| AppendError::TooLarge)
    }
}

/// The partition that a coordinator's state lives in, while its node leads it.
pub trait CoordinatorLog {
    /// Appends all of these records or none of them, and says where the last one is.
    fn append(&mut self, records: Vec<LogRecord>) -> Result<Offset, AppendError>;

    /// Appends a record even if it exceeds the topic's `max.message.bytes`.
    ///
    /// This is for records that end a transaction or a group generation. Rejecting one would keep that state for ever,
    /// because every retry has the same size. The caller must bound the size by other means.
    fn append_unlimited(&mut self, record: LogRecord) -> Result<Offset, AppendError>;

    /// Like `append`, as a part of a producer's transaction: they count once a marker has committed it. A log that has
    /// no part in transactions refuses.
    fn append_in_transaction(
        &mut self,
        _producer: ProducerId,
        _epoch: ProducerEpoch,
        _records: Vec<LogRecord>,
    ) -> Result<Offset, AppendError> {
        Err(AppendError::NotAvailable)
    }

    /// Ends a producer's transaction here. A log that has no part in transactions refuses.
    fn append_marker(&mut self, _marker: &TransactionMarker) -> Result<Offset, AppendError> {
        Err(AppendError::NotAvailable)
    }
}

/// Why a coordinator could not write to its log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppendError {
    /// This node does not lead the partition any more: clients have to look for the coordinator again.
    NotCoordinator,
    /// It cannot be written now, for want of replicas or because too much waits to be committed.
    NotAvailable,
    /// The records are larger than one batch of the topic may be.
    TooLarge,
    /// Another producer has taken the place of the one whose transaction this is.
    ProducerFenced,
    /// Another broker coordinates the transaction by now.
    CoordinatorFenced,
}

impl AppendError {
    /// What a client is told whose request was not written.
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

/// Encoded records as the log takes them. Only a text that is too long cannot be encoded. Stops where no batch could
/// hold them: a small request can name a long key many times.
pub fn log_records(
    encoded: impl Iterator<Item = Result<(Bytes, Option<Bytes>), EncodeError>>,
) -> Result<Vec<LogRecord>, AppendError> {
    let (mut records, mut bytes) = (Vec::with_capacity(encoded.size_hint().0), 0);
    for record in encoded {
        let record = LogRecord::from_encoded(record)?;
        bytes += record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
        if bytes > BATCH_BYTES_MAX {
            return Err(AppendError::TooLarge);
        }
        records.push(record);
    }
    Ok(records)
}

/// Writes a list whose items need not be in one batch: as many at a time as fit.
///
/// # Errors
/// When an item could not be written. Those before it were.
pub fn write_in_parts<T>(
    items: &[T],
    mut write: impl FnMut(&[T]) -> Result<(), AppendError>,
) -> Result<(), AppendError> {
    let mut parts: Vec<&[T]> = items.chunks(PART_MAX).rev().collect();
    while let Some(part) = parts.pop() {
        match write(part) {
            Err(AppendError::TooLarge) if part.len() > 1 => {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
            written => written?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_more_is_encoded_than_a_batch_could_hold() {
        let key = Bytes::from(vec![0; BATCH_BYTES_MAX / 8]);
        let mut encoded = std::iter::repeat_with(|| Ok((key.clone(), None))).take(100);
        assert!(log_records(&mut encoded) == Err(AppendError::TooLarge));
        assert_eq!(encoded.count(), 91);
    }
}
