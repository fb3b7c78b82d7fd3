//! Scans the batches of a segment file sequentially through a bounded buffer.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::disk::File;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::record::{Batch, BatchHeader, EndTxnMarker, HEADER_LEN};

const BUFFER_BYTES: usize = 256 << 10;
/// The position in a batch of the first byte that the checksum covers.
const CRC_START: u64 = 21;

pub(crate) struct BatchScanner {
    file: Arc<dyn File>,
    end: u64,
    position: u64,
    buffer: Vec<u8>,
    buffer_start: u64,
}

/// The reason why a batch in a segment file is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum BatchDefect {
    #[error("the file ends in the middle of a batch")]
    Torn,
    #[error("the leader epoch decreases from {from} to {to}")]
    EpochDecreases { from: LeaderEpoch, to: LeaderEpoch },
    #[error("{0}")]
    Corrupt(String),
}

impl BatchScanner {
    /// Creates a scanner that starts at the batch at `position` in a file of `end` bytes.
    pub(crate) fn new(file: Arc<dyn File>, position: u64, end: u64) -> Self {
        Self { file, end, position, buffer: Vec::new(), buffer_start: 0 }
    }

    /// Returns the file position of the current batch.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Reads the header of the current batch. Returns `None` at the end of the file.
    pub(crate) fn header(&mut self) -> io::Result<Option<Result<BatchHeader, BatchDefect>>> {
        let rest = self.end - self.position;
        if rest == 0 {
            return Ok(None);
        }
        if rest < HEADER_LEN as u64 {
            return Ok(Some(Err(BatchDefect::Torn)));
        }
        let head = self.window(self.position, HEADER_LEN)?;
        Ok(Some(match BatchHeader::parse(head) {
            Ok(header) if header.size() as u64 > rest => Err(BatchDefect::Torn),
            Ok(header) => Ok(header),
            Err(error) => Err(BatchDefect::Corrupt(error.to_string())),
        }))
    }

    /// Like [`Self::header`], but also fails if the batch overlaps the next one or lies outside the offsets of its
    /// segment. No checksum covers a base offset, so use this wherever one is believed. The scan must start at the
    /// beginning of the segment, or at a batch that has been compared with the one before it.
    pub(crate) fn ordered_header(
        &mut self,
        segment: Range<Offset>,
    ) -> io::Result<Option<Result<BatchHeader, BatchDefect>>> {
        let header = match self.header()? {
            Some(Ok(header)) => header,
            other => return Ok(other),
        };
        let limit = self.next_header(&header)?.map_or(segment.end, |next| next.base_offset.min(segment.end));
        if header.base_offset < segment.start || header.next_offset() > limit {
            let reason = "the batch overlaps the next one, or has offsets outside its segment";
            return Ok(Some(Err(BatchDefect::Corrupt(reason.to_owned()))));
        }
        Ok(Some(Ok(header)))
    }

    /// Returns the header of the batch after the current one, if it is valid. Does not advance.
    pub(crate) fn next_header(&self, current: &BatchHeader) -> io::Result<Option<BatchHeader>> {
        let position = self.position + current.size() as u64;
        let rest = self.end - position;
        if rest < HEADER_LEN as u64 {
            return Ok(None);
        }

        // Refilling the buffer would evict the current batch, which the caller is about to verify.
        let mut head = [0; HEADER_LEN];
        match self.buffered(position, HEADER_LEN) {
            Some(bytes) => head.copy_from_slice(bytes),
            None if self.file.read_at(&mut head, position)? == HEADER_LEN => {}
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        Ok(BatchHeader::parse(&head).ok().filter(|header| header.size() as u64 <= rest))
    }

    /// Verifies the checksum of the current batch.
    pub(crate) fn verify(&mut self, header: &BatchHeader) -> io::Result<Result<(), BatchDefect>> {
        let end = self.position + header.size() as u64;
        let mut at = self.position + CRC_START;
        let mut computed = 0;
        while at < end {
            let chunk = self.window(at, (end - at).min(BUFFER_BYTES as u64) as usize)?;
            computed = crc32c::crc32c_append(computed, chunk);
            at += chunk.len() as u64;
        }
        let stored = header.crc;
        Ok(match computed == stored {
            true => Ok(()),
            false => {
                Err(BatchDefect::Corrupt(format!("CRC mismatch: stored {stored:#010x}, computed {computed:#010x}")))
            }
        })
    }

    /// Returns the transaction marker in the current batch, if there is one. Fails if a batch that may be a marker is
    /// corrupt, because one wrong bit can turn an abort into a commit.
    pub(crate) fn marker(&mut self, header: &BatchHeader) -> io::Result<Result<Option<EndTxnMarker>, BatchDefect>> {
        // The wrong bit may be the one that identifies a control batch, so a marker's other traits count too.
        let is_control = header.attributes.is_control();
        let resembles_marker = header.attributes.is_transactional() && header.size() == EndTxnMarker::BATCH_BYTES;
        if (is_control || resembles_marker)
            && let Err(defect) = self.verify(header)?
        {
            return Ok(Err(defect));
        }
        if !is_control || header.size() > BUFFER_BYTES {
            return Ok(Ok(None));
        }
        let mut bytes = Bytes::copy_from_slice(self.window(self.position, header.size())?);
        Ok(Ok(Batch::split_from(&mut bytes).ok().and_then(|batch| EndTxnMarker::from_batch(&batch))))
    }

    /// Reads the entire current batch.
    pub(crate) fn bytes(&mut self, header: &BatchHeader) -> io::Result<Bytes> {
        let at = self.position;
        let size = header.size();
        if size <= BUFFER_BYTES {
            return Ok(Bytes::copy_from_slice(self.window(at, size)?));
        }
        let mut bytes = vec![0; size];
        if self.file.read_at(&mut bytes, at)? < size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Bytes::from(bytes))
    }

    /// Writes the current batch to the position that it was read from, so that the next sync includes it.
    pub(crate) fn rewrite(&mut self, header: &BatchHeader) -> io::Result<()> {
        let bytes = self.bytes(header)?;
        self.file.write_at(&[IoSlice::new(&bytes)], self.position)
    }

    /// Advances to the next batch.
    pub(crate) fn skip(&mut self, header: &BatchHeader) {
        self.position += header.size() as u64;
    }

    /// Continues at the batch at `position`, which must be within the file.
    pub(crate) fn seek(&mut self, position: u64) {
        self.position = position;
    }

    /// Returns exactly `len` bytes from position `at`. `len` must not exceed the buffer size.
    fn window(&mut self, at: u64, len: usize) -> io::Result<&[u8]> {
        if self.buffered(at, len).is_none() {
            self.buffer.resize((self.end - at).min(BUFFER_BYTES as u64) as usize, 0);
            let read = self.file.read_at(&mut self.buffer, at)?;
            self.buffer.truncate(read);
            self.buffer_start = at;
        }
        self.buffered(at, len).ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))
    }

    /// Returns `len` bytes from position `at`, if the buffer holds them all.
    fn buffered(&self, at: u64, len: usize) -> Option<&[u8]> {
        let from = at.checked_sub(self.buffer_start)? as usize;
        self.buffer.get(from..from + len)
    }
}

/// Returns whether a batch's base offset is damaged: the batch follows a gap after `end`, but the next one starts as if
/// there were no gap.
pub(in crate::log) fn is_misplaced(header: &BatchHeader, end: Offset, next_base: Offset) -> bool {
    header.base_offset > end && next_base == end.plus(i64::from(header.last_offset_delta) + 1)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::disk::{Disk, OpenMode};
    use crate::base::ids::{ProducerEpoch, ProducerId};
    use crate::base::tests::memory_disk::MemoryDisk;
    use crate::record::TxnOutcome;

    #[test]
    fn marker_that_has_lost_its_control_bit_is_corrupt() {
        const ATTRIBUTES_BYTE: usize = 22;
        const CONTROL_BIT: u8 = 0x20;
        let marker = EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: 1 };
        let batch = marker.batch(ProducerId(1), ProducerEpoch(0), WallMillis(1_000));
        let mut bytes: Vec<u8> = batch.parts().into_iter().flat_map(|part| part.to_vec()).collect();
        bytes[ATTRIBUTES_BYTE] &= !CONTROL_BIT;

        let disk = MemoryDisk::default();
        disk.create_dir(Path::new("/log")).unwrap();
        let file = disk.open(Path::new("/log/segment"), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(&bytes)], 0).unwrap();
        let mut scan = BatchScanner::new(file, 0, bytes.len() as u64);
        let header = scan.header().unwrap().unwrap().unwrap();
        assert!(!header.attributes.is_control());
        assert!(scan.marker(&header).unwrap().is_err());
    }
}
