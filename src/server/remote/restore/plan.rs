//! Decides what a restore adds to this cluster. It never replaces anything. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::error::HintedError;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::config::internal_topics::SCHEMAS;
use crate::controller::{Command, ConfigAlteration, ConfigOperation, ConfigTarget, RemoteCommand};
use crate::coordinator::LogRecord;
use crate::metadata::Image;
use crate::metadata::configs::{CLEANUP_POLICY, ConfigScope};
use crate::metadata::remote::RemoteLog;
use crate::remote::PartitionKey;
use crate::server::remote::backup::contents::{BackedUpTopic, Catalog, Cleanup, Settings};

/// The start of the group settings for dead letters. They are valid only with the permissions of the user who set them.
pub(super) const DEAD_LETTER_SETTINGS: &str = "errors.deadletterqueue.";

/// The treatment of one topic of the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// The topic is tiered, and is created with its records.
    Restore,
    /// An earlier attempt has restored it.
    AlreadyRestored,
    /// The topic is not tiered, so the store has none of its records.
    CreateEmpty,
    /// The topic is not tiered, and this cluster has one with its name.
    Keep,
    /// The topic was restored, and then deleted here.
    Deleted,
    Skip,
}

pub(super) struct Plan {
    pub actions: BTreeMap<TopicId, Action>,
    pub skips_schemas: bool,
    /// Whether an earlier attempt has got as far as creating topics.
    pub is_resumed: bool,
}

impl Plan {
    /// Fails if a tiered topic cannot be restored. It may have output for the offsets, so only a user may skip it.
    pub(super) fn new(catalog: &Catalog, image: &Image, skipped: &[String]) -> Result<Self, HintedError> {
        let names: BTreeSet<&str> = catalog.topics.values().map(|topic| topic.name.as_str()).collect();
        let skipped: BTreeSet<&str> = skipped.iter().map(String::as_str).collect();
        if let Some(unknown) = skipped.iter().find(|name| !names.contains(*name) && **name != SCHEMAS.name) {
            let error = HintedError::new(format!("the backup has no topic {}", excerpt(unknown)));
            return Err(error.with_hint("list its topics with --dry-run, and without --skip-topic"));
        }

        let mut actions = BTreeMap::new();
        let mut is_resumed = false;
        for (id, topic) in &catalog.topics {
            let exists = image.topics().get(*id).is_some();
            let was_deleted = image.restorable().get(*id).is_some()
                || image.topics().was_deleted(*id)
                || image.remote().is_purged(*id);
            is_resumed |= exists || was_deleted;

            let action = match image.topics().find_colliding(&topic.name) {
                _ if skipped.contains(topic.name.as_str()) => Action::Skip,
                _ if was_deleted => Action::Deleted,
                _ if exists && topic.is_tiered() => Action::AlreadyRestored,
                None if topic.is_tiered() => Action::Restore,
                None => Action::CreateEmpty,
                Some(other) if topic.is_tiered() => {
                    let message =
                        format!("cannot restore topic {}: this cluster has a topic {}", topic.name, other.name);
                    let hint = "if a client has just created it, stop the clients and delete the topic";
                    return Err(HintedError::new(message).with_hint(hint).with_hint(skip_hint(&topic.name)));
                }
                Some(_) => Action::Keep,
            };
            actions.insert(*id, action);
        }
        Ok(Self { actions, skips_schemas: skipped.contains(SCHEMAS.name), is_resumed })
    }

    pub(super) fn list(&self, wanted: Action) -> Vec<TopicId> {
        self.actions.iter().filter(|(_, action)| **action == wanted).map(|(id, _)| *id).collect()
    }

    pub(super) fn list_new_tiered(&self) -> Vec<TopicId> {
        self.list(Action::Restore)
    }
}

pub(super) fn skip_hint(topic: &str) -> String {
    format!("to restore everything else, add `--skip-topic {topic}`")
}

/// Builds the command that creates a tiered topic.
pub(super) fn build_restore(
    id: TopicId,
    topic: &BackedUpTopic,
    configs: Settings,
    logs: &BTreeMap<PartitionKey, RemoteLog>,
) -> Command {
    let partitions = (0..topic.partitions).map(|index| logs.get(&(id, PartitionIndex(index as i32))).copied());
    let name = topic.name.clone();
    Command::Remote(RemoteCommand::RestoreRemoteTopic { name, id, configs, partitions: partitions.collect() })
}

/// Returns a topic's own settings, and those that it needs here to keep the records that it kept at the source.
/// `defaults` is how this cluster cleans up a topic without settings.
pub(super) fn choose_settings(topic: &BackedUpTopic, defaults: Cleanup) -> Settings {
    let policy = |cleanup: Cleanup| match (cleanup.is_compacted, cleanup.retention.is_some()) {
        (true, true) => "compact,delete",
        (true, false) => "compact",
        (false, true) => "delete",
        (false, false) => "",
    };
    let mut settings = Settings::new();
    if policy(topic.cleanup) != policy(defaults) {
        settings.insert(CLEANUP_POLICY.to_owned(), policy(topic.cleanup).to_owned());
    }
    if let Some((ms, bytes)) = topic.cleanup.retention {
        if defaults.retention.is_none_or(|(default_ms, _)| default_ms != ms) {
            settings.insert("retention.ms".to_owned(), ms.to_string());
        }
        if defaults.retention.is_none_or(|(_, default_bytes)| default_bytes != bytes) {
            settings.insert("retention.bytes".to_owned(), bytes.to_string());
        }
    }
    settings.extend(topic.settings.clone());
    settings
}

/// Returns the settings of the cluster and of groups that are unset here, and the keys of the cluster that differ.
pub(super) fn list_settings(catalog: &Catalog, image: &Image) -> (Vec<ConfigAlteration>, Vec<String>) {
    let mut alterations = Vec::new();
    let mut add = |target: ConfigTarget, scope: ConfigScope, settings: &Settings| {
        let mut operations = Vec::new();
        for (key, value) in settings {
            let is_dead_letter_setting = scope != ConfigScope::Cluster && key.starts_with(DEAD_LETTER_SETTINGS);
            if image.configs().value(&scope, key).is_none() && !is_dead_letter_setting {
                operations.push((key.clone(), ConfigOperation::Set(value.clone())));
            }
        }
        if !operations.is_empty() {
            alterations.push(ConfigAlteration { target, operations, replace_all: false });
        }
    };
    add(ConfigTarget::Cluster, ConfigScope::Cluster, &catalog.cluster_settings);
    for (group, settings) in &catalog.group_settings {
        add(ConfigTarget::Group(group.clone()), ConfigScope::Group(group.as_str().into()), settings);
    }

    let mut differing = Vec::new();
    for (key, value) in &catalog.cluster_settings {
        if image.configs().value(&ConfigScope::Cluster, key).is_some_and(|own| own != value) {
            differing.push(key.clone());
        }
    }
    (alterations, differing)
}

/// Returns the records of a backup that the registry here lacks, in order. Returns `None` if it lacks some but has
/// records of its own, because the two may have given one id to different schemas.
pub(super) fn list_missing_schemas(backup: &[LogRecord], here: &[LogRecord]) -> Option<Vec<LogRecord>> {
    let present: BTreeSet<_> = here.iter().map(|record| (&record.key, &record.value)).collect();
    let is_missing = |record: &&LogRecord| !present.contains(&(&record.key, &record.value));
    let missing: Vec<LogRecord> = backup.iter().filter(is_missing).cloned().collect();
    let has_own_records = backup.len() - missing.len() < present.len();
    (missing.is_empty() || !has_own_records).then_some(missing)
}
