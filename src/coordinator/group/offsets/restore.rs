//! Stores the offsets that a restore has read from a backup.
//!
//! Unlike a mirror, a restore replaces nothing. The check and the write are one step of the coordinator, so a request
//! needs no ticket: one that arrives late or twice cannot undo a client's commit.

use super::copy::{CopyOutcome, GroupCopy, build_value};
use super::origin::OffsetOrigin;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::GroupKind;
use crate::coordinator::group::records::{OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::Text;

impl GroupCoordinatorShard {
    /// Stores offsets in the partitions in which a group has none. Returns `None` if the sender must try again.
    pub(crate) fn restore_offsets(&mut self, env: &mut Env<'_>, copy: &GroupCopy) -> Reply<Option<CopyOutcome>> {
        let response = self.restore_group(env, copy);

        // An offset that was kept may have been written by a request whose records are not committed yet.
        let after = self.by_id.get(&copy.id).and_then(|group| group.written_at().max(group.offsets.written_at));
        Reply { response, after }
    }

    fn restore_group(&mut self, env: &mut Env<'_>, copy: &GroupCopy) -> Option<CopyOutcome> {
        self.check_not_deleting(env.now, &copy.id).ok()?;
        let group = self.by_id.get(&copy.id).map(Box::as_ref);
        if group.is_some_and(|group| matches!(group.kind, GroupKind::Share(_))) {
            return Some(CopyOutcome::OtherKind);
        }

        let offsets = group.map(|group| &group.offsets);
        let mut records = Vec::new();
        let mut outcome = CopyOutcome::Stored;
        for wanted in &copy.offsets {
            // This broker's metadata may not have the topic yet.
            let topic = env.image.topics().get(wanted.topic).filter(|topic| topic.partition(wanted.index).is_some())?;
            let name = Text::from(&*topic.name);
            let partition = wanted.index.0;
            let key = offsets.map_or(name.clone(), |it| it.choose_key(env.image, &name, topic.id.0, partition));

            // The key can still hold an offset of a purged topic with the same name.
            let current = offsets.and_then(|offsets| offsets.get(&key, partition));
            if let Some(current) = current.filter(|current| current.value.topic_id == topic.id.0) {
                if current.value.offset > wanted.offset.0 {
                    outcome = outcome.max(CopyOutcome::Ahead);
                }
                continue;
            }

            // A member has already chosen its position, and a record would cancel the offset of an open transaction.
            let is_pending = offsets.is_some_and(|offsets| offsets.pending_under(&key, partition).next().is_some());
            if is_pending || group.is_some_and(|group| !group.is_empty()) {
                return Some(CopyOutcome::InUse);
            }
            let value = OffsetCommitValue { origin: OffsetOrigin::Client as i8, ..build_value(env, wanted) };
            let key = OffsetCommitKey { group: copy.id.clone(), topic: key, partition };
            records.push(OffsetsRecord::OffsetCommit(key, Some(value)));
        }

        match self.write_admitted(env, &copy.id, records, outcome) {
            Ok(outcome) => Some(outcome),
            Err(AppendError::TooLarge) => Some(CopyOutcome::NoRoom),
            Err(_) => None,
        }
    }
}
