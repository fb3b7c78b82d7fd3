//! The time index (`<base>.timeindex`), which gets an entry with each offset index entry if the largest timestamp grew.

use bytes::Buf;

use super::IndexEntry;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::log::segment::dir::FileKind;

/// The largest timestamp so far, and the last offset of the first batch that contains it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TimeEntry {
    pub timestamp: WallMillis,
    pub last_offset: Offset,
}

impl IndexEntry for TimeEntry {
    const SIZE: usize = 12;
    const KIND: FileKind = FileKind::TimeIndex;

    fn encode(&self, base: Offset, out: &mut Vec<u8>) {
        out.extend(self.timestamp.0.to_be_bytes());
        out.extend(((self.last_offset.0 - base.0) as i32).to_be_bytes());
    }

    fn decode(base: Offset, mut bytes: &[u8]) -> Self {
        let timestamp = WallMillis(bytes.get_i64());
        Self { timestamp, last_offset: base.plus(i64::from(bytes.get_i32())) }
    }

    fn offset(&self) -> Offset {
        self.last_offset
    }
}
