//! Remembers deleted topics until a sweep has deleted their offsets.
//!
//! The sweep takes many steps in a large shard. During that time a topic can be restored, or another can take its
//! name. A deletion therefore covers only the offsets that were written before it, and OffsetFetch hides those.
//!
//! This state is not in the log. If it is lost, the remaining offsets stay until they expire, and their topic id keeps
//! them from being returned for another topic.

use std::collections::BTreeMap;

use super::{CommittedOffset, TopicPartition};
use crate::base::ids::{Offset, TopicId, Uuid};
use crate::base::time::Millis;
use crate::coordinator::steps::Sweep;
use crate::kafka_wire::Text;

/// The most entries that wait for the next pass. This bounds their memory while the log cannot be written.
const MAX_WAITING_ENTRIES: usize = 100_000;

/// For a topic's name and id, the log offset of the last record that its deletion covers.
type Deletions = BTreeMap<(Text, Uuid), Offset>;

#[derive(Default)]
pub(crate) struct DeletedTopics {
    /// The deletions that preceded the running pass.
    current: Deletions,
    /// The later ones. They need another pass, because the running one may be past their offsets.
    waiting: Deletions,
    pub sweep: Sweep<Text, TopicPartition>,
}

impl DeletedTopics {
    pub(super) fn add(&mut self, id: TopicId, name: &str, last_record: Offset) {
        if self.waiting.len() < MAX_WAITING_ENTRIES {
            let name = Text::from(name);
            self.waiting.insert((name.clone(), id.0), last_record);
            self.waiting.insert((name, Uuid::ZERO), last_record); // an offset that Kafka wrote may have no topic id
        }
    }

    /// Unless a pass is running, forgets the deletions of the last one, and starts the next if any are waiting.
    pub(super) fn start_next_pass(&mut self, now: Millis) {
        if !self.sweep.is_running() {
            self.current = std::mem::take(&mut self.waiting);
            if !self.current.is_empty() {
                self.sweep.start(now);
            }
        }
    }

    /// Returns whether an offset was deleted with its topic.
    pub(super) fn covers(&self, topic: &str, offset: &CommittedOffset) -> bool {
        if !self.sweep.is_running() {
            return false;
        }
        let key = (Text::from(topic), offset.value.topic_id);
        let last_record = self.waiting.get(&key).or_else(|| self.current.get(&key));
        last_record.is_some_and(|last_record| offset.log_offset <= *last_record)
    }
}
