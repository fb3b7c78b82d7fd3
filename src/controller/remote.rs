//! Decides the changes to remote logs (T2), and creates topics from a backup.
//!
//! ```text
//!           Commit, AdvanceStart             Remove
//!   (none) ──────────────────────► live ──────────────────────► removed
//!                                       ◄──────────────────────
//!                                         Commit, AdvanceStart
//! ```
//!
//! A log becomes live only while its topic has `remote.storage.enable=true`, and `Remove` needs the opposite. Its
//! version only rises, even across a removal, so a late or repeated change never matches again. A deleted topic has no
//! leaders, so its logs stay as they are until it is restored or purged.
//!
//! Lost metadata may have tiered any topic. So after a recovery, a partition without a live log gets a placeholder
//! whatever its settings are. If its leader finds records in the store, tiering is switched on. A new setting that
//! gives up the remote records lets the leader skip that search. A recovered one does not, as it may be out of date.
//! `Confirm` drops a placeholder, or turns it into a removed log if the store may have records of its partition.

use std::collections::{BTreeMap, BTreeSet};

use super::draft::Draft;
use super::{NewTopic, Rejection, RejectionCode, deleted_topics, remote_recovery, remote_store, topics};
use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};
use crate::metadata::configs::{ConfigName, ConfigScope, ConfigValue, REMOTE_STORAGE_ENABLE, UNLIMITED_RETENTION};
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;
use crate::metadata::remote::{Ownership, RemoteLog, RemoteRecord, RemoteSegments, UploadId};
use crate::metadata::saved_start::SavedStart;
use crate::metadata::{Image, MetadataRecord};

/// A leader's request to change the remote log of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteLogChange {
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    pub action: RemoteAction,
}

/// A change to a remote log. `previous` is the version that the attempt was built on, even that of a removed log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteAction {
    /// Replaces the segment list. Neither the start nor the end falls, except in a recovered log.
    Commit { previous: Option<UploadId>, version: UploadId, start: Offset, segments: Option<RemoteSegments> },
    /// Raises the start. Creates the remote log if there is none, or revives a removed one without its segments.
    AdvanceStart(Offset),
    /// Reports that a recovered log has the saved start, and that there is no newer segment list to adopt.
    Confirm {
        /// Whether the store has a newer list that the leader has chosen not to adopt.
        has_ignored_list: bool,
    },
    /// Drops the segment list of a recovered log, which then has only the leader's records from this start on. The
    /// version stays, so that `dohle remote claim` notices if the list returns.
    GiveUp(Offset),
    /// Gives up the remote records of a topic that no longer has `remote.storage.enable=true`.
    Remove { previous: Option<UploadId>, version: UploadId },
}

/// Applies the changes in order, and writes one record for each topic.
pub(super) fn change_logs(draft: &mut Draft<'_>, node: NodeId, changes: &[RemoteLogChange]) {
    let image = draft.image();
    let mut changed: BTreeMap<TopicId, BTreeMap<PartitionIndex, Option<RemoteLog>>> = BTreeMap::new();
    let mut found_tiered = BTreeSet::new();
    for change in changes.iter().filter(|change| is_from_leader(image, node, change)) {
        let pending = changed.get(&change.topic).and_then(|logs| logs.get(&change.index)).copied();
        let current = pending.unwrap_or_else(|| image.remote().log(change.topic, change.index));
        let conditions = Conditions {
            is_enabled: image.configs().is_tiering_enabled(change.topic),
            ownership: image.remote().store().map(|store| store.ownership),
            index: draft.env.index,
        };
        let next = next_log(current, change.action, conditions);
        if next != current {
            changed.entry(change.topic).or_default().insert(change.index, next);
            let is_commit = matches!(change.action, RemoteAction::Commit { segments: Some(_), .. });
            let adopts_list = is_commit && current.is_some_and(|log| log.is_recovered());
            if adopts_list && !conditions.is_enabled {
                found_tiered.insert(change.topic);
            }
        }
    }
    for topic in found_tiered {
        resume_tiering(draft, topic);
    }
    for (topic, logs) in changed {
        draft.record_remote_logs(topic, logs);
    }
}

/// Switches tiering on for a topic that lost metadata has tiered. Its leaders would otherwise give up the remote
/// records, and so would the retention from before that change, which is usually much shorter.
fn resume_tiering(draft: &mut Draft<'_>, topic: TopicId) {
    for (key, value) in UNLIMITED_RETENTION.into_iter().chain([(REMOTE_STORAGE_ENABLE, "true")]) {
        let key = ConfigName::new(key).expect("the name should be short");
        let value = ConfigValue::new(value).expect("the value should be short");
        draft.record(MetadataRecord::ConfigSet { scope: ConfigScope::Topic(topic), key, value });
    }
}

fn is_from_leader(image: &Image, node: NodeId, change: &RemoteLogChange) -> bool {
    let partition = image.topics().get(change.topic).and_then(|topic| topic.partition(change.index));
    partition.is_some_and(|it| it.state.leader == Some(node) && it.state.leader_epoch == change.leader_epoch)
}

/// The metadata on which a change depends, apart from the log itself.
#[derive(Clone, Copy)]
struct Conditions {
    /// Whether the topic has `remote.storage.enable=true`.
    is_enabled: bool,
    /// `None` until the cluster has a directory in the store.
    ownership: Option<Ownership>,
    /// The index at which the change is recorded.
    index: MetadataIndex,
}

/// Returns the log after `action`, which is `current` if the action is outdated.
fn next_log(current: Option<RemoteLog>, action: RemoteAction, conditions: Conditions) -> Option<RemoteLog> {
    let is_live = current.is_some_and(|log| !log.is_removed);
    if !is_live && !conditions.is_enabled {
        return current;
    }
    let old = current.unwrap_or_default();

    // The keeper deletes the unlisted objects of attempts that are older than the version (T9). With a version from the
    // future, that would include those of the next attempt.
    let follows = |previous: Option<UploadId>, version: UploadId| {
        previous == old.version && Some(version) > previous && version.index <= conditions.index
    };
    match action {
        RemoteAction::Commit { previous, version, start, segments } => {
            // Only the leader knows whether the offsets in recovered metadata apply to the records that it has found.
            let (min_start, min_end) = if old.is_recovered() { Default::default() } else { (old.start, old.end()) };
            let start = start.max(min_start);
            let new = RemoteLog { start, version: Some(version), segments, ..Default::default() };

            // Another cluster may delete what this one has uploaded to a foreign directory. But lost metadata makes the
            // directory look foreign too, and a recovered log must adopt its newest list before it has a leader.
            let may_commit = conditions.ownership.is_some_and(|it| it != Ownership::Foreign || old.is_recovered());
            let is_next = follows(previous, version) && new.end() >= min_end;

            // The result of a search that an operator has ended in the meantime would switch tiering on again.
            let is_accepted = may_commit && !old.skips_store() && new.is_valid() && is_next;
            if is_accepted { Some(new) } else { current }
        }
        RemoteAction::AdvanceStart(start) => {
            // A removed log is revived only by a replica that leads, and therefore has nothing left to recover.
            let recovery = old.recovery.filter(|_| is_live);
            Some(RemoteLog { start: start.max(old.start), is_removed: false, recovery, ..old })
        }
        RemoteAction::Confirm { has_ignored_list } => {
            current.and_then(|log| confirm(log, has_ignored_list, conditions.index))
        }
        RemoteAction::GiveUp(start) => {
            let new = RemoteLog { start, version: old.version, ..Default::default() };
            if is_live && old.is_recovered() && new.is_valid() { Some(new) } else { current }
        }
        RemoteAction::Remove { previous, version } => {
            // A recovered log may not know its newest list, whose objects the removal would order deleted.
            let is_accepted = !conditions.is_enabled && !old.is_recovered() && follows(previous, version);
            if is_accepted { Some(RemoteLog::removed(Some(version))) } else { current }
        }
    }
}

/// Returns what remains of a log for which no newer segment list will be adopted, from `index` on.
fn confirm(log: RemoteLog, has_ignored_list: bool, index: MetadataIndex) -> Option<RemoteLog> {
    if !log.is_placeholder() {
        return Some(log.confirmed());
    }

    // As with `Remove`, the new version keeps earlier lists from being adopted, and orders their deletion.
    if log.skips_store() {
        return Some(RemoteLog::removed(Some(UploadId { index, nonce: 0 })));
    }

    // A removed log keeps the first upload from adopting a list. It also makes every replica save deletions, even one
    // that is added later.
    let was_tiered = log.recovery.is_some_and(|recovery| recovery.saved_start != SavedStart::NONE);
    (was_tiered || has_ignored_list || log.version.is_some()).then(|| RemoteLog::removed(log.version))
}

/// Makes the leaders of the partitions from `first` on look for remote records that only lost metadata has known.
pub(super) fn expect_lost_logs(draft: &mut Draft<'_>, topic: TopicId, first: PartitionIndex) {
    if draft.image().remote().store().is_some() {
        remote_store::withdraw_acceptance(draft);
        let logs = draft.image().unknown_remote_logs(topic, first);
        draft.record_remote_logs(topic, logs);
    }
    remote_recovery::record_saved_starts(draft, |image, id, index| {
        id == topic && index >= first && image.topics().get(id).is_some_and(|it| it.partition(index).is_some())
    });
}

/// Orders the deletion of whatever the store has of a topic that only lost metadata has known.
pub(super) fn purge_lost_topic(draft: &mut Draft<'_>, topic: TopicId) {
    if draft.image().remote().store().is_some() {
        draft.record(MetadataRecord::Remote(RemoteRecord::TopicsPurged { topics: vec![topic] }));
    }
}

/// Creates a topic whose objects have been copied to the cluster's directory. The backup is not trusted.
pub(super) fn restore_topic(
    draft: &mut Draft<'_>,
    name: &str,
    id: TopicId,
    configs: &BTreeMap<String, String>,
    partitions: &[Option<RemoteLog>],
) -> Result<(), Rejection> {
    // A repeated request succeeds, because the response to the first one may have been lost.
    if draft.image().topics().get(id).is_some_and(|topic| &*topic.name == name) {
        return Ok(());
    }
    check_unused_id(draft.image(), id)?;
    if partitions.len() > MAX_PARTITIONS_PER_REQUEST {
        return Err(RejectionCode::too_many_partitions(partitions.len()));
    }

    let mut logs = Vec::new();
    let mut leader_epoch = LeaderEpoch(0);
    for (index, log) in (0..).map(PartitionIndex).zip(partitions) {
        let Some(log) = log.filter(|log| !log.is_removed) else { continue };
        check_restored_log(draft, index, &log)?;
        if let Some(segments) = log.segments {
            leader_epoch = leader_epoch.max(LeaderEpoch(segments.last_epoch.0.saturating_add(1)));
        }
        logs.push((index, Some(log.confirmed())));
    }
    if deleted_topics::exceeds_epoch_limit(draft, leader_epoch) {
        let reason = format!("topic {name} has used up its leader epochs, so it cannot be restored");
        return Err(RejectionCode::PolicyViolation.because(reason));
    }

    let topic = NewTopic {
        name: name.to_owned(),
        partitions: partitions.len() as i32,
        replication_factor: -1,
        assignments: Vec::new(),
        configs: configs.clone().into_iter().collect(),
    };
    topics::create_from_backup(draft, &topic, id, leader_epoch)?;
    if !logs.is_empty() && !draft.image().configs().is_tiering_enabled(id) {
        let reason = format!("topic {name} has remote logs, but lacks remote.storage.enable=true");
        return Err(RejectionCode::InvalidConfig.because(reason));
    }
    draft.record_remote_logs(id, logs);
    Ok(())
}

/// Fails if brokers or the store may have data under this id, which they would serve as the new topic's, or delete.
fn check_unused_id(image: &Image, id: TopicId) -> Result<(), Rejection> {
    let holder = if id.0.is_zero() {
        return Err(RejectionCode::InvalidRequest.because("a topic id must not be zero"));
    } else if let Some(topic) = image.topics().get(id) {
        format!("topic {}", topic.name)
    } else if image.restorable().get(id).is_some() || image.topics().was_deleted(id) || image.remote().is_purged(id) {
        "a deleted topic".to_owned()
    } else if let Some(node) = image.nodes().iter().find(|node| node.strays.contains_key(&id)) {
        format!("stray replicas on node {}", node.id)
    } else {
        return Ok(());
    };
    Err(RejectionCode::TopicAlreadyExists.because(format!("id {id} is already used by {holder}")))
}

fn check_restored_log(draft: &Draft<'_>, index: PartitionIndex, log: &RemoteLog) -> Result<(), Rejection> {
    let problem = if !log.is_valid() {
        "is inconsistent"
    } else if log.version.is_some_and(|version| version.index > draft.env.index) {
        "has a version from another cluster"
    } else if log.segments.is_some() && draft.image().remote().store().is_none() {
        "has segments, but the cluster has no directory in a store"
    } else {
        return Ok(());
    };
    Err(RejectionCode::InvalidRequest.because(format!("the remote log of partition {index} {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use RemoteAction::AdvanceStart;

    const CONFIRM: RemoteAction = RemoteAction::Confirm { has_ignored_list: false };
    const IGNORE_LIST: RemoteAction = RemoteAction::Confirm { has_ignored_list: true };
    const ENABLED: Conditions =
        Conditions { is_enabled: true, ownership: Some(Ownership::Sole), index: MetadataIndex(9) };
    const DISABLED: Conditions = Conditions { is_enabled: false, ..ENABLED };
    const NO_STORE: Conditions = Conditions { ownership: None, ..ENABLED };
    const CONTESTED: Conditions = Conditions { ownership: Some(Ownership::Contested), ..ENABLED };
    const FOREIGN: Conditions = Conditions { ownership: Some(Ownership::Foreign), ..ENABLED };

    fn id(index: u64) -> UploadId {
        UploadId { index: MetadataIndex(index), nonce: 1 }
    }

    /// Returns a live log. A version or an end of 0 stands for none.
    fn log(version: u64, start: i64, end: i64) -> RemoteLog {
        let segments = (end > 0).then(|| RemoteSegments { end: Offset(end), count: 1, ..Default::default() });
        RemoteLog { start: Offset(start), version: (version > 0).then(|| id(version)), segments, ..Default::default() }
    }

    fn removed(version: u64) -> RemoteLog {
        RemoteLog::removed(Some(id(version)))
    }

    fn recovered(log: RemoteLog) -> RemoteLog {
        log.recovered(LeaderEpoch(3))
    }

    /// Returns a recovered log whose leader has applied a saved start.
    fn raised(log: RemoteLog, start: i64) -> RemoteLog {
        RemoteLog { start: Offset(start), ..recovered(log) }
    }

    fn commit(previous: u64, version: u64, start: i64, end: i64) -> RemoteAction {
        let RemoteLog { version: previous, start, segments, .. } = log(previous, start, end);
        RemoteAction::Commit { previous, version: id(version), start, segments }
    }

    fn remove(previous: u64, version: u64) -> RemoteAction {
        RemoteAction::Remove { previous: log(previous, 0, 0).version, version: id(version) }
    }

    #[test]
    fn a_current_action_takes_effect_once() {
        let live = Some(log(3, 10, 50));
        let cases = [
            (None, commit(0, 3, 10, 50), ENABLED, live),
            (live, commit(3, 4, 20, 60), CONTESTED, Some(log(4, 20, 60))),
            (live, commit(3, 4, 0, 60), DISABLED, Some(log(4, 10, 60))),
            (live, commit(3, 9, 50, 0), ENABLED, Some(log(9, 50, 0))),
            (Some(removed(3)), commit(3, 4, 2, 5), ENABLED, Some(log(4, 2, 5))),
            (live.map(recovered), commit(3, 4, 10, 60), FOREIGN, Some(log(4, 10, 60))),
            (live.map(recovered), RemoteAction::GiveUp(Offset(30)), FOREIGN, Some(log(3, 30, 0))),
            (Some(recovered(log(0, 70, 0))), commit(0, 4, 30, 40), FOREIGN, Some(log(4, 30, 40))),
            (Some(recovered(log(0, 70, 0))), RemoteAction::GiveUp(Offset(30)), NO_STORE, Some(log(0, 30, 0))),
            (None, AdvanceStart(Offset(7)), NO_STORE, Some(log(0, 7, 0))),
            (None, AdvanceStart(Offset(-7)), ENABLED, Some(log(0, 0, 0))),
            (live, AdvanceStart(Offset(70)), DISABLED, Some(log(3, 70, 50))),
            (live.map(recovered), AdvanceStart(Offset(20)), FOREIGN, Some(raised(log(3, 10, 50), 20))),
            (Some(raised(log(3, 10, 50), 20)), commit(3, 4, 15, 60), FOREIGN, Some(log(4, 15, 60))),
            (Some(raised(log(3, 10, 50), 20)), commit(3, 4, 5, 60), FOREIGN, Some(log(4, 5, 60))),
            (Some(recovered(raised(log(3, 10, 50), 20))), commit(3, 4, 15, 60), FOREIGN, Some(log(4, 15, 60))),
            (Some(recovered(removed(3))), AdvanceStart(Offset(7)), ENABLED, Some(log(3, 7, 0))),
            (live.map(recovered), CONFIRM, FOREIGN, live),
            (Some(RemoteLog::UNKNOWN), CONFIRM, ENABLED, None),
            (Some(RemoteLog::UNKNOWN), CONFIRM, DISABLED, None),
            (Some(RemoteLog::UNKNOWN), IGNORE_LIST, DISABLED, Some(RemoteLog::removed(None))),
            (Some(recovered(log(3, 0, 0))), CONFIRM, DISABLED, Some(removed(3))),
            (live, remove(3, 4), DISABLED, Some(removed(4))),
            (Some(log(0, 7, 0)), remove(0, 4), DISABLED, Some(removed(4))),
        ];
        for (current, action, conditions, expected) in cases {
            assert_eq!(next_log(current, action, conditions), expected, "{action:?} on {current:?}");
            assert_eq!(next_log(expected, action, conditions), expected, "{action:?} was repeated");
        }
    }

    #[test]
    fn an_outdated_or_unsafe_action_is_ignored() {
        let live = Some(log(3, 10, 50));
        let cases = [
            ("another attempt has won", live, commit(2, 4, 10, 60), ENABLED),
            ("it missed the first upload", live, commit(0, 4, 10, 60), ENABLED),
            ("it missed the removal", Some(removed(4)), commit(3, 5, 10, 60), ENABLED),
            ("the version would fall", live, commit(3, 2, 10, 60), ENABLED),
            ("the version is from the future", live, commit(3, 10, 10, 60), ENABLED),
            ("the end would fall", live, commit(3, 4, 10, 49), ENABLED),
            ("visible records would be dropped", live, commit(3, 4, 49, 0), ENABLED),
            ("only a recovered log can lack its list", live, RemoteAction::GiveUp(Offset(30)), ENABLED),
            ("the start is negative", live.map(recovered), RemoteAction::GiveUp(Offset(-1)), FOREIGN),
            ("the directory is foreign", live, commit(3, 4, 10, 60), FOREIGN),
            ("there is no directory", None, commit(0, 4, 0, 60), NO_STORE),
            ("tiering is off", None, commit(0, 4, 0, 60), DISABLED),
            ("tiering is off", Some(removed(3)), commit(3, 4, 0, 60), DISABLED),
            ("tiering is off", None, AdvanceStart(Offset(7)), DISABLED),
            ("tiering is off", Some(removed(3)), AdvanceStart(Offset(7)), DISABLED),
            ("the start would fall", live, AdvanceStart(Offset(9)), ENABLED),
            ("there is no log", None, CONFIRM, ENABLED),
            ("there is no log", None, remove(0, 4), DISABLED),
            ("tiering is on again", live, remove(3, 4), ENABLED),
            ("an upload has won", live, remove(2, 4), DISABLED),
            ("there may be a newer list", live.map(recovered), remove(3, 4), DISABLED),
        ];
        for (reason, current, action, conditions) in cases {
            assert_eq!(next_log(current, action, conditions), current, "{reason}: {action:?}");
        }
    }
}
