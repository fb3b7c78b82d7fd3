//! Defines what recovery needs for the last copy of a partition, which cannot get any record back from a leader.

use crate::base::ids::Offset;
use crate::log::LogError;

/// The treatment of a partition's last copy.
#[derive(Clone, Copy)]
pub(crate) struct LastCopy<'a> {
    /// Makes a durable copy of the log's tail, before recovery truncates it.
    pub save_tail: &'a dyn Fn(InvalidTail) -> Result<(), LogError>,
    /// Whether compaction can explain a gap before the last batch. If not, that batch has a damaged base offset.
    pub may_have_gaps: bool,
}

/// The bytes that recovery is about to truncate: the end of one segment, and all later segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InvalidTail {
    /// The base offset of the first segment, and the position of its first invalid byte.
    pub segment: Offset,
    pub position: u64,
    pub bytes: u64,
}
