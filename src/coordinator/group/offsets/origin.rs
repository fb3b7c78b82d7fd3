//! Tells the offsets that a mirror has copied from those that clients have committed here.

use crate::base::ids::TopicId;
use crate::coordinator::group::records::OffsetCommitValue;
use crate::metadata::Image;
use crate::metadata::mirrors::MirrorPhase;

/// The writer of an offset. Its record stores the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OffsetOrigin {
    Client = 0,
    Copied = 1,
    /// The offset was copied while its group had members at the source.
    Held = 2,
}

impl OffsetOrigin {
    pub(super) fn of(value: &OffsetCommitValue) -> Self {
        match value.origin {
            1 => Self::Copied,
            2 => Self::Held,
            _ => Self::Client,
        }
    }
}

/// Returns whether a mirror has written an offset, and still copies its topic. Such an offset does not expire.
pub(super) fn is_mirrored(image: &Image, value: &OffsetCommitValue) -> bool {
    OffsetOrigin::of(value) != OffsetOrigin::Client
        && image.mirrors().topic(TopicId(value.topic_id)).is_some_and(|link| link.phase == MirrorPhase::Copying)
}

/// Returns whether clients must not replace an offset, because its group is in use at the source (`copy.rs`).
pub(super) fn is_held(image: &Image, value: &OffsetCommitValue) -> bool {
    OffsetOrigin::of(value) == OffsetOrigin::Held && is_mirrored(image, value)
}
