//! Decides under which record key an offset is stored, and under which topic name clients see it.
//!
//! An offset belongs to the topic id in its value. Kafka's record key has only a name, and compaction keeps one record
//! for each key. A deleted topic that can be restored would therefore lose its offsets to the next topic with its name.
//! Such offsets are stored under a *qualified* key instead, in which the name is `NAME:ID`. Kafka's tools can read it.
//!
//! Invariants:
//! - A group's committed and pending offsets for one partition of one topic id share a single key.
//! - A record never replaces an offset of another topic id, unless that topic was purged.
//!
//! What a client sees depends only on the ids and the metadata, so a deletion or a restore takes effect at once. A
//! sweep then moves each offset to the key that other readers of the log expect: the plain name for a topic that
//! exists, and the qualified one for a deleted topic. Nothing is lost if that sweep is late or interrupted.

use super::{CommittedOffset, GroupOffsets, ID_SEPARATOR, is_qualified};
use crate::base::ids::{TopicId, Uuid};
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::topics::Topic;

/// The state of an offset's topic in the metadata.
pub(super) enum TopicState<'a> {
    Exists(&'a Topic),
    Restorable(&'a Topic),
    Purged,
    /// The offset has no topic id, or the metadata has lost the topic, which may still be adopted.
    Unknown,
}

impl<'a> TopicState<'a> {
    pub(super) fn of(image: &'a Image, offset: &CommittedOffset) -> Self {
        let id = TopicId(offset.value.topic_id);
        if let Some(topic) = image.topics().get(id) {
            Self::Exists(topic)
        } else if let Some(deleted) = image.restorable().get(id) {
            Self::Restorable(&deleted.topic)
        } else if image.topics().was_deleted(id) {
            Self::Purged
        } else {
            Self::Unknown
        }
    }
}

pub(super) fn is_purged(image: &Image, offset: &CommittedOffset) -> bool {
    matches!(TopicState::of(image, offset), TopicState::Purged)
}

/// Returns whether an offset keeps other topics from its key. One without a topic id belongs to whichever topic has the
/// name, so it does not.
fn is_needed(image: &Image, offset: &CommittedOffset) -> bool {
    !offset.value.topic_id.is_zero() && !is_purged(image, offset)
}

/// Returns the id of the topic with this name, or zero if there is none.
pub(super) fn id_or_zero(image: &Image, name: &str) -> Uuid {
    image.topics().named(name).map_or(Uuid::ZERO, |topic| topic.id.0)
}

/// Returns the topic name under which clients see an offset that is stored under `key`, or `None` if it is hidden.
pub(super) fn visible_name<'a>(image: &'a Image, key: &'a Text, offset: &CommittedOffset) -> Option<&'a str> {
    match TopicState::of(image, offset) {
        TopicState::Exists(topic) => Some(&*topic.name),
        TopicState::Restorable(_) | TopicState::Purged => None,
        TopicState::Unknown if offset.value.topic_id.is_zero() => Some(key.as_str()),
        TopicState::Unknown => (!is_qualified(key) && image.topics().named(key).is_none()).then_some(key.as_str()),
    }
}

fn qualify(name: &str, topic: Uuid) -> Text {
    Text::from(format!("{name}{ID_SEPARATOR}{topic}"))
}

impl GroupOffsets {
    /// Returns the key under which a partition of the topic with this id has committed or pending offsets.
    fn find_key(&self, image: &Image, topic: Uuid, partition: i32) -> Option<&Text> {
        // A key can have many pending offsets, but the first that is still needed shows which topic holds it.
        let is_held = |key: &&Text| {
            let mut offsets = self.stored_under(key, partition);
            let first = offsets.find(|offset| offset.value.topic_id == topic || is_needed(image, offset));
            first.is_some_and(|offset| offset.value.topic_id == topic)
        };
        self.key_names.of(topic).find(is_held)
    }

    /// Returns the key of the offsets that clients see for a partition of the topic `name`, if there are any. `topic`
    /// is the id of the topic with that name, or zero if there is none.
    pub(super) fn find_visible_key(&self, image: &Image, name: &Text, topic: Uuid, partition: i32) -> Option<Text> {
        let key = self.find_key(image, topic, partition).unwrap_or(name);
        let mut offsets = self.stored_under(key, partition);
        offsets.any(|offset| visible_name(image, key, offset) == Some(name.as_str())).then(|| key.clone())
    }

    /// Returns the key for a new offset of the existing topic that has this name and id.
    pub(super) fn choose_key(&self, image: &Image, name: &Text, topic: Uuid, partition: i32) -> Text {
        match self.find_key(image, topic, partition) {
            Some(key) => key.clone(),
            None if self.is_free(image, name, partition) => name.clone(),
            None => qualify(name, topic),
        }
    }

    /// Returns whether a record with this key would replace no offset that another topic still needs.
    fn is_free(&self, image: &Image, key: &Text, partition: i32) -> bool {
        !self.stored_under(key, partition).any(|offset| is_needed(image, offset))
    }

    /// Returns the offset under `key` if it belongs under another key, and may be moved there. Pending offsets prevent
    /// that, because the tombstone for the old key would delete them.
    pub(super) fn find_misplaced(&self, image: &Image, key: &Text, partition: i32) -> Option<&CommittedOffset> {
        let committed = self.get(key, partition)?;
        let is_misplaced = match TopicState::of(image, committed) {
            TopicState::Exists(topic) => key.as_str() != &*topic.name,
            TopicState::Restorable(_) => !is_qualified(key),
            TopicState::Purged | TopicState::Unknown => false,
        };
        (is_misplaced && !self.is_pending(key, partition)).then_some(committed)
    }

    /// Returns the key to which a misplaced offset can move now, if there is a better one than `key`.
    pub(super) fn find_better_key(
        &self,
        image: &Image,
        key: &Text,
        partition: i32,
        offset: &CommittedOffset,
    ) -> Option<Text> {
        let topic = match TopicState::of(image, offset) {
            TopicState::Exists(topic) => {
                let name = Text::from(&*topic.name);
                if self.is_free(image, &name, partition) {
                    return Some(name);
                }
                topic
            }
            TopicState::Restorable(topic) => topic,
            TopicState::Purged | TopicState::Unknown => return None,
        };

        // The offset gives up a plain key even if its own is taken, or two topics that swapped names would both stay.
        (!is_qualified(key)).then(|| qualify(&topic.name, topic.id.0))
    }
}
