//! The offset index (`<base>.index`), which maps an offset to a file position about every 4 KiB of log.

use bytes::Buf;

use super::IndexEntry;
use crate::base::ids::Offset;
use crate::log::segment::dir::FileKind;

/// The last offset of a batch and the batch's position in the segment file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OffsetEntry {
    pub last_offset: Offset,
    pub position: u32,
}

impl IndexEntry for OffsetEntry {
    const SIZE: usize = 8;
    const KIND: FileKind = FileKind::OffsetIndex;

    fn encode(&self, base: Offset, out: &mut Vec<u8>) {
        out.extend(((self.last_offset.0 - base.0) as i32).to_be_bytes());
        out.extend(self.position.to_be_bytes());
    }

    fn decode(base: Offset, mut bytes: &[u8]) -> Self {
        Self { last_offset: base.plus(i64::from(bytes.get_i32())), position: bytes.get_u32() }
    }

    fn offset(&self) -> Offset {
        self.last_offset
    }
}
