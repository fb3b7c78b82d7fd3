//! Schedules the sweep that deletes the offsets of purged topics, and moves offsets to their proper keys (`keys.rs`).
//!
//! An offset that Kafka wrote may have no topic id. Nothing could tell it from an offset of the next topic with the
//! same name, so it is deleted with its topic, and a restore does not bring it back. The sweep takes many steps in a
//! large shard. A deletion therefore covers only such offsets that were written before it, and OffsetFetch hides those.
//! These deletions are not in the log. If they are lost, the remaining offsets stay until they expire.

use std::collections::BTreeMap;

use super::{CommittedOffset, TopicPartition};
use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::coordinator::steps::Sweep;
use crate::kafka_wire::Text;

/// The most entries that wait for the next pass. This bounds their memory while the log cannot be written.
const MAX_WAITING_ENTRIES: usize = 100_000;

/// For a topic's name, the log offset of the last record that its deletion covers.
type Deletions = BTreeMap<Text, Offset>;

#[derive(Default)]
pub(crate) struct DeletedTopics {
    /// The deletions that preceded the running pass.
    current: Deletions,
    /// The later ones. They need another pass, because the running one may be past their offsets.
    waiting: Deletions,
    /// Whether another pass must follow the running one.
    is_requested: bool,
    pub sweep: Sweep<Text, TopicPartition>,
}

impl DeletedTopics {
    pub(super) fn add(&mut self, name: &str, last_record: Offset) {
        if self.waiting.len() < MAX_WAITING_ENTRIES {
            self.waiting.insert(Text::from(name), last_record);
        }
    }

    /// Ensures that every offset is visited from now on.
    pub fn request_pass(&mut self, now: Millis) {
        self.is_requested = true;
        self.start_next_pass(now);
    }

    /// Unless a pass is running, forgets the deletions of the last one, and starts the next if one was requested.
    pub(super) fn start_next_pass(&mut self, now: Millis) {
        if !self.sweep.is_running() {
            self.current = std::mem::take(&mut self.waiting);
            if std::mem::take(&mut self.is_requested) {
                self.sweep.start(now);
            }
        }
    }

    /// Returns whether an offset has no topic id, and was deleted with its topic.
    pub(super) fn covers(&self, topic: &str, offset: &CommittedOffset) -> bool {
        if !self.sweep.is_running() || !offset.value.topic_id.is_zero() {
            return false;
        }
        let last_record = self.waiting.get(topic).or_else(|| self.current.get(topic));
        last_record.is_some_and(|last_record| offset.log_offset <= *last_record)
    }
}
