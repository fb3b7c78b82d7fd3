//! Keeps retention from deleting restored input before the groups have read it. Performs no I/O.
//!
//! A group repeats input whose output was lost, and would skip it without any error if it were deleted first. A topic
//! with such input is therefore created with an unlimited retention, and the report shows how to limit it again. That
//! normally costs only space in the store, because the old limits still apply to the local copies of uploaded records.

use std::collections::BTreeSet;

use super::positions::Ranges;
use crate::base::clock::WallMillis;
use crate::base::ids::TopicId;
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, REMOTE_COPY_DISABLE};
use crate::server::remote::backup::contents::{BackedUpTopic, Catalog, Offsets, Settings};
use crate::server::remote::backup::earlier_lists::list_needs;

/// The time that the groups get to start and catch up. A retention that leaves them less is lifted.
const CATCH_UP_MS: i64 = 24 * 60 * 60 * 1_000;

const LIMIT_KEYS: [&str; 2] = ["retention.ms", "retention.bytes"];

/// Returns the topics whose retention a restore lifts. For those that exist here, it returns what their settings show.
pub(super) fn list_lifted(
    catalog: &Catalog,
    image: &Image,
    offsets: Option<&Offsets>,
    ranges: &Ranges,
    now: WallMillis,
) -> BTreeSet<TopicId> {
    let mut lifted = BTreeSet::new();
    let Some(offsets) = offsets else { return lifted };
    for (key, need) in list_needs([offsets]) {
        let (id, _) = key;
        let Some((topic, range)) = catalog.topics.get(&id).zip(ranges.get(&key)) else { continue };
        let Some((ms, _)) = topic.cleanup.retention.filter(|limits| *limits != (-1, -1)) else { continue };

        let is_lifted = if image.topics().get(id).is_some() {
            LIMIT_KEYS.iter().all(|name| image.configs().value(&ConfigScope::Topic(id), name) == Some("-1"))
        } else {
            let has_unread_records = need.max(range.start) < range.end;
            let was_deleted = catalog.log(key).is_some_and(|log| range.start < log.start);

            // The next records of a group that kept up are about as old as the reading.
            let expires_soon = ms >= 0 && offsets.read_at.0.saturating_add(ms) < now.0.saturating_add(CATCH_UP_MS);
            has_unread_records && (was_deleted || expires_soon)
        };
        if is_lifted {
            lifted.insert(id);
        }
    }
    lifted
}

/// Returns the settings that lift a topic's retention. `local_defaults` are this cluster's values of
/// `log.local.retention.ms` and `log.local.retention.bytes`.
pub(super) fn lift(topic: &BackedUpTopic, local_defaults: [i64; 2]) -> Settings {
    let mut settings = Settings::new();
    let Some((ms, bytes)) = topic.cleanup.retention else { return settings };
    for ((key, limit), default) in LIMIT_KEYS.into_iter().zip([ms, bytes]).zip(local_defaults) {
        settings.insert(key.to_owned(), "-1".to_owned());

        // A local limit of -2 follows the total one, so it would let the disks fill up. But while copying is disabled,
        // the local limits have no effect, and must follow the total ones.
        let local_key = format!("local.{key}");
        let own = topic.settings.get(&local_key).and_then(|value| value.trim().parse::<i64>().ok());
        if topic.has_flag(REMOTE_COPY_DISABLE) {
            settings.insert(local_key, "-2".to_owned());
        } else if own.unwrap_or(default) == -2 && limit >= 0 {
            settings.insert(local_key, limit.to_string());
        }
    }
    settings
}
