//! Finds out whether a change of settings switches a topic's tiering off, and how many records that deletes.

use std::collections::BTreeMap;

use super::target::AdminClient;
use super::usage::Sample;
use crate::base::counts::count_of;
use crate::cli_core::console::printable;
use crate::grpc::admin::{AlterConfigRequest, ConfigEntry, LogStats, TopicLogs};
use crate::metadata::configs::{REMOTE_STORAGE_ENABLE, gives_up_remote_records, is_true};

/// Returns a warning if the change may give up remote records. Queries the topic's leaders for their number.
pub(super) async fn describe_loss(
    admin: &AdminClient,
    topic: &str,
    before: &[ConfigEntry],
    request: &AlterConfigRequest,
) -> Option<String> {
    if switches_tiering_off(before, &request.set, &request.unset) {
        return Some(format_loss(topic, Sample::take_topic(admin, topic).await.as_ref().and_then(count_remote_only)));
    }

    // After a recovery, a topic can have remote records although its settings say that it is not tiered.
    let old = |key: &str| before.iter().find(|entry| entry.name == key)?.value.as_deref();
    let kept = |key: &str| old(key).filter(|_| !request.unset.iter().any(|unset| unset == key));
    let new = |key: &str| request.set.get(key).map(String::as_str).or_else(|| kept(key));
    if !gives_up_remote_records(new) || gives_up_remote_records(old) {
        return None;
    }
    let logs = Sample::take_topic(admin, topic).await;
    let has_all_leaders = logs.is_some_and(|topic| topic.logs.len() == topic.partition_count as usize);
    (!has_all_leaders).then(|| {
        format!(
            "topic {} has unavailable partitions; if they wait for the remote store after a recovery, this gives up \
             the records that only the store has",
            printable(topic)
        )
    })
}

/// A topic counts as tiered if `before` lacks its setting, because a failed lookup must not skip the confirmation.
fn switches_tiering_off(before: &[ConfigEntry], set: &BTreeMap<String, String>, unset: &[String]) -> bool {
    let old = before.iter().find(|entry| entry.name == REMOTE_STORAGE_ENABLE);
    let was_on = old.and_then(|entry| entry.value.as_deref()).is_none_or(is_true);
    let is_set_off = set.get(REMOTE_STORAGE_ENABLE).is_some_and(|value| !is_true(value));
    was_on && (is_set_off || unset.iter().any(|key| key == REMOTE_STORAGE_ENABLE))
}

/// Counts the offsets that only the store has. Returns `None` unless every leader has reported them.
fn count_remote_only(topic: &TopicLogs) -> Option<u64> {
    if topic.logs.len() != topic.partition_count as usize {
        return None;
    }
    let count = |log: &LogStats| {
        let remote = log.remote?;
        let end = remote.local_start_offset.min(remote.end_offset);
        Some(u64::try_from(end.saturating_sub(log.start_offset)).unwrap_or(0))
    };
    topic.logs.iter().map(count).sum()
}

fn format_loss(topic: &str, records: Option<u64>) -> String {
    let amount = match records {
        Some(records) => format!("currently {}", count_of(records, "record")),
        None => "an unknown number of records".to_owned(),
    };
    format!("switching tiering off permanently deletes what topic {} has only in the store: {amount}", printable(topic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::RemoteLogStats;

    #[test]
    fn only_a_topic_that_may_be_tiered_can_be_switched_off() {
        let key = || REMOTE_STORAGE_ENABLE.to_owned();
        let set = |value: &str| BTreeMap::from([(key(), value.to_owned())]);
        for (old, expected) in [(Some("true"), true), (None, true), (Some("false"), false)] {
            let entry = |value: &str| ConfigEntry { name: key(), value: Some(value.to_owned()), ..Default::default() };
            let before: Vec<ConfigEntry> = old.into_iter().map(entry).collect();
            assert_eq!(switches_tiering_off(&before, &set("false"), &[]), expected, "{old:?}");
            assert_eq!(switches_tiering_off(&before, &BTreeMap::new(), &[key()]), expected, "{old:?}");
            assert!(!switches_tiering_off(&before, &set("TRUE"), &["retention.ms".to_owned()]), "{old:?}");
        }
    }

    #[test]
    fn the_loss_is_what_has_left_the_disks_of_all_leaders() {
        let log = |start_offset, local_start_offset, end_offset| {
            let remote = Some(RemoteLogStats { local_start_offset, end_offset, ..Default::default() });
            LogStats { start_offset, remote, ..Default::default() }
        };
        let count = |logs| count_remote_only(&TopicLogs { partition_count: 2, logs, ..Default::default() });
        assert_eq!(count(vec![log(10, 40, 50), log(0, 0, 50)]), Some(30));
        assert_eq!(count(vec![log(0, 40, 5), log(9, 9, 5)]), Some(5));
        assert_eq!(count(vec![log(10, 40, 50)]), None);
        assert_eq!(count(vec![log(10, 40, 50), LogStats::default()]), None);
    }
}
