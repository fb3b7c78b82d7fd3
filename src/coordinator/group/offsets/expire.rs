//! Deletes expired offsets, and then empty groups that have none left. Offsets with a pending commit are kept.

use crate::base::clock::WallMillis;
use crate::coordinator::AppendError;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::Group;
use crate::coordinator::group::records::OffsetCommitValue;
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::wire::Text;

impl GroupCoordinatorShard {
    /// Deletes expired offsets and groups. Failed appends are retried at the next check.
    pub(in crate::coordinator::group) fn expire_offsets(&mut self, env: &mut Env<'_>) {
        for id in self.group_ids() {
            if self.expire_group_offsets(env, &id).is_err_and(|error| error != AppendError::TooLarge) {
                return; // appends for the other groups would fail too
            }
        }
    }

    fn expire_group_offsets(&mut self, env: &mut Env<'_>, id: &Text) -> Result<(), AppendError> {
        let Some(group) = self.by_id.get(id) else { return Ok(()) };
        let (now, retention_ms) = (env.wall, env.settings.offsets_retention_ms);
        let is_expired = |committed: &OffsetCommitValue| is_expired(group, committed, now, retention_ms);
        let mut expired = self.select_partitions(id, |_, _, committed| is_expired(committed));
        if !expired.is_empty() {
            let in_use = group.topics_in_use();
            let is_kept =
                |topic: &Text, partition| in_use.contains(topic) || group.offsets.is_pending(topic, partition);
            expired.retain(|(topic, partition)| !is_kept(topic, *partition));
        }
        self.delete_committed(env, id, &expired)?;
        let is_empty = self.by_id.get(id).is_some_and(|group| group.is_empty() && group.offsets.is_empty());
        if is_empty { self.delete_group(env, id) } else { Ok(()) }
    }
}

/// Returns whether an offset has passed its retention period, or the expiry time that an old client set.
fn is_expired(group: &Group, committed: &OffsetCommitValue, now: WallMillis, retention_ms: i64) -> bool {
    if committed.expire_timestamp >= 0 {
        return now.0 >= committed.expire_timestamp;
    }
    let since = group.retention_start(WallMillis(committed.commit_timestamp));
    since.is_some_and(|since| now.0.saturating_sub(since.0) >= retention_ms)
}
