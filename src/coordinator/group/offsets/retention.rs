//! Decides when a copied offset or share group expires.
//!
//! Whenever a mirror sends something that the source has, its record is written again if it is older than half of the
//! retention period. After a *complete reading* of the source's groups has been stored, an older record therefore
//! stands for something that the source lacks. The source was last seen to have it at most half a period later.
//!
//! The time of that reading is only in memory. Without a recent one, the coordinator renews the records itself, so that
//! none expires while the source is unknown.
//!
//! A record can be one and a half periods old when its topic is promoted or its group is excluded. The time of that is
//! not stored, so the ordinary retention period of a copy begins only at that age.

use std::collections::BTreeMap;

use crate::base::clock::WallMillis;
use crate::base::ids::MirrorId;
use crate::coordinator::Reply;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::GroupKind;
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::kafka_wire::Text;

/// The age at which a reading stops being recent, unless a quarter of the retention period is shorter.
const MAX_READING_AGE_MS: i64 = 10 * 60 * 1000;

/// The action to take on a copied record. If several mirrors differ, the greatest value applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum CopyAction {
    Expire,
    Keep,
    Renew,
}

/// The last complete reading of each mirror.
#[derive(Default)]
pub(crate) struct CompleteReadings(BTreeMap<MirrorId, Reading>);

#[derive(Clone, Copy)]
struct Reading {
    began_at: WallMillis,
    /// When the previous reading that this coordinator knows of began. Only this time lets records expire, because a
    /// first reading may have been stored by another coordinator, with another clock or retention period.
    previous: Option<WallMillis>,
}

impl CompleteReadings {
    /// Chooses the action for a record of `mirror` that has the timestamp `written_ms`.
    pub(super) fn choose_action(&self, env: &Env<'_>, mirror: MirrorId, written_ms: i64) -> CopyAction {
        let is_missing = |read_at: WallMillis| read_at.0.saturating_sub(written_ms) >= max_copy_age_ms(env);
        match self.find_recent(env, mirror) {
            Some(reading) if reading.previous.is_some_and(is_missing) => CopyAction::Expire,
            None if needs_renewal(env, written_ms) => CopyAction::Renew,
            _ => CopyAction::Keep,
        }
    }

    fn find_recent(&self, env: &Env<'_>, id: MirrorId) -> Option<Reading> {
        let mirrors = env.image.mirrors();
        let is_running = mirrors.get(id).is_some_and(|mirror| !mirror.is_paused && !mirror.is_promoted);

        // A mark may stand for lost renewals, or for groups and topics that the reading did not cover.
        let is_marked = mirrors.local_loss(id).is_some();
        let reading = *self.0.get(&id)?;
        let max_age_ms = MAX_READING_AGE_MS.min(env.settings.offsets_retention_ms / 4);
        let is_recent = env.wall.0.saturating_sub(reading.began_at.0) <= max_age_ms;
        (is_running && !is_marked && is_recent).then_some(reading)
    }
}

/// Returns the age at which a record expires while its mirror is running. The source may have had it for half a period
/// after the record, and a whole period must follow that.
pub(super) fn max_copy_age_ms(env: &Env<'_>) -> i64 {
    env.settings.offsets_retention_ms / 2 + env.settings.offsets_retention_ms
}

/// Returns whether a copied record with the timestamp `written_ms` is old enough to be written again.
pub(super) fn needs_renewal(env: &Env<'_>, written_ms: i64) -> bool {
    env.wall.0.saturating_sub(written_ms) >= env.settings.offsets_retention_ms / 2
}

impl GroupCoordinatorShard {
    /// Notes that every offset of a complete reading has been committed here.
    pub(crate) fn note_complete_reading(&mut self, env: &Env<'_>, mirror: MirrorId, began_at: WallMillis) {
        let readings = &mut self.complete_readings.0;
        readings.retain(|id, _| env.image.mirrors().get(*id).is_some());

        // The sender's clock may be ahead of the one that has dated the records.
        let began_at = began_at.min(env.wall);
        let previous = readings.get(&mirror).map(|reading| reading.began_at.min(began_at));
        readings.insert(mirror, Reading { began_at, previous });
    }

    /// Returns whether an unused share group must be kept because it is a copy, and renews it if necessary. It has
    /// state in unpromoted topics of `mirrors`.
    pub(crate) fn keep_mirrored_share_group(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        mirrors: &[MirrorId],
    ) -> Reply<bool> {
        let Some(GroupKind::Share(group)) = self.by_id.get(id).map(|group| &group.kind) else {
            return Reply::now(false);
        };
        let last_used_ms = group.last_used_ms();
        let is_copied = group.is_copied();
        let image = env.image;
        let mut action = None;
        for mirror in mirrors {
            if image.mirrors().get(*mirror).is_none_or(|mirror| self.group_filters.selects(image, mirror, id)) {
                action = action.max(Some(self.complete_readings.choose_action(env, *mirror, last_used_ms)));
            }
        }
        let Some(action) = action else {
            let lifetime_ms = max_copy_age_ms(env) + env.settings.offsets_retention_ms;
            return Reply::now(is_copied && env.wall.0.saturating_sub(last_used_ms) < lifetime_ms);
        };
        if action != CopyAction::Renew {
            return Reply::now(action == CopyAction::Keep);
        }

        // The group is kept even if the renewal fails. The next check tries again.
        let renewal = self.require_empty_share_group(env, id, true);
        Reply { response: true, after: renewal.after }
    }
}
