//! Keeps clients from moving a group that a mirror copies.
//!
//! A consumer that is tried here under the real group id would get ahead of the source, and the real application would
//! skip input after a promotion. Lowering the offset later would not be enough, because the source can be lost before
//! the next checkpoint. A group is therefore *held* in a topic while all of these are true:
//! - A mirror has found the group at its source. That is stored in the group's records.
//! - The topic is being copied, and the filter of its mirror selects the group. That is in the metadata.
//!
//! A held group can read, but cannot commit. A held share group cannot subscribe, because reading moves it. A promotion
//! or a new filter ends the hold at once, without the source and without the mirror's coordinator.

use std::collections::BTreeMap;

use crate::base::ids::{MirrorId, TopicId};
use crate::coordinator::group::records::OffsetCommitValue;
use crate::coordinator::name_matcher::NameMatcher;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorPhase, NameFilter};

/// The writer of an offset. Its record stores the number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OffsetOrigin {
    Client = 0,
    Copied = 1,
    /// A client has committed the offset, and a mirror keeps it only until it may store the source's.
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

/// Returns the mirror that is copying a topic.
pub(super) fn find_mirror(image: &Image, topic: TopicId) -> Option<MirrorId> {
    image.mirrors().topic(topic).filter(|link| link.phase == MirrorPhase::Copying).map(|link| link.mirror)
}

/// The mirrors in whose topics a group is held.
#[derive(Default)]
pub(crate) struct Holders(pub(super) Vec<MirrorId>);

impl Holders {
    pub(crate) fn hold(&self, image: &Image, topic: TopicId) -> bool {
        !self.0.is_empty() && find_mirror(image, topic).is_some_and(|mirror| self.0.contains(&mirror))
    }
}

/// The compiled group filter of each mirror.
#[derive(Default)]
pub(crate) struct GroupFilters(BTreeMap<MirrorId, (NameFilter, Option<NameMatcher>)>);

impl GroupFilters {
    /// Returns whether a mirror's filter selects a group. An invalid one selects all, so that it ends no hold.
    pub(super) fn selects(&mut self, image: &Image, mirror: &Mirror, group: &str) -> bool {
        let filter = &mirror.spec.groups;
        if self.0.get(&mirror.id).is_none_or(|(compiled, _)| compiled != filter) {
            self.0.retain(|id, _| image.mirrors().get(*id).is_some());
            self.0.insert(mirror.id, (filter.clone(), NameMatcher::new(filter).ok()));
        }
        let matcher = self.0.get(&mirror.id).and_then(|(_, matcher)| matcher.as_ref());
        matcher.is_none_or(|matcher| matcher.matches(group))
    }
}
