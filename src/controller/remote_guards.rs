//! Validates the settings of tiered topics, and keeps compaction away from them.
//!
//! The store has the segments as they were uploaded. Compacting the local log could remove a tombstone while the store
//! still has the value that it deletes. The controller cannot see the default in a broker's file, so
//! `partition/settings.rs` also never compacts a tiered topic.

use super::draft::{ConfigValues, Draft};
use super::{Rejection, RejectionCode};
use crate::base::ids::TopicId;
use crate::metadata::Image;
use crate::metadata::configs::{
    CLEANUP_POLICY, ConfigScope, DELETE_ON_DISABLE, REMOTE_COPY_DISABLE, REMOTE_STORAGE_ENABLE, is_true,
};

const DEFAULT_CLEANUP_POLICY: &str = "log.cleanup.policy";

/// The settings that must fit together in a tiered topic, each with the name of its cluster-wide default.
const INHERITED_KEYS: [(&str, &str); 5] = [
    (CLEANUP_POLICY, DEFAULT_CLEANUP_POLICY),
    ("local.retention.bytes", "log.local.retention.bytes"),
    ("local.retention.ms", "log.local.retention.ms"),
    ("retention.bytes", "log.retention.bytes"),
    ("retention.ms", "log.retention.ms"),
];

/// Checks all settings that a topic is about to have. The topic may be new.
pub(super) fn check_topic(
    draft: &Draft<'_>,
    topic: TopicId,
    name: &str,
    values: &ConfigValues<'_>,
) -> Result<(), Rejection> {
    check_switches(draft.image(), topic, name, values)?;
    if !is_on(values, REMOTE_STORAGE_ENABLE) {
        return Ok(());
    }

    // A new default or a mirror can have made these settings conflict. That must not block a change of another one.
    let configs = draft.image().configs();
    let scope = ConfigScope::Topic(topic);
    let mut related =
        INHERITED_KEYS.into_iter().map(|(key, _)| key).chain([REMOTE_STORAGE_ENABLE, REMOTE_COPY_DISABLE]);
    if related.all(|key| configs.value(&scope, key) == values.get(key).copied()) {
        return Ok(());
    }

    let mut effective: ConfigValues<'_> = values.iter().map(|(key, value)| (*key, *value)).collect();
    for (key, default_key) in INHERITED_KEYS {
        if let Some(default) = configs.value(&ConfigScope::Cluster, default_key) {
            effective.entry(key).or_insert(default);
        }
    }
    (draft.env.check_combined)(&scope, &effective).map_err(|error| RejectionCode::InvalidConfig.because(error.message))
}

/// Fails if the settings switch tiering or compaction on, or tiering off, although that is not allowed.
pub(super) fn check_switches(
    image: &Image,
    topic: TopicId,
    name: &str,
    values: &ConfigValues<'_>,
) -> Result<(), Rejection> {
    let was_enabled = image.configs().is_tiering_enabled(topic);
    let is_enabled = is_on(values, REMOTE_STORAGE_ENABLE);
    let policy = values.get(CLEANUP_POLICY).copied();
    if is_enabled && !was_enabled {
        return check_enabling(image, topic, name, policy);
    }
    if was_enabled && !is_enabled && !is_on(values, DELETE_ON_DISABLE) {
        return Err(RejectionCode::InvalidConfig.because(
            "It is invalid to disable remote storage without deleting remote data. If you want to keep the remote \
             data and turn to read only, please set `remote.storage.enable=true,remote.log.copy.disable=true`. If you \
             want to disable remote storage and delete all remote data, please set \
             `remote.storage.enable=false,remote.log.delete.on.disable=true`.",
        ));
    }
    let old_policy = image.configs().value(&ConfigScope::Topic(topic), CLEANUP_POLICY);
    if image.is_tiered(topic) && may_compact(image, policy) && !may_compact(image, old_policy) {
        return Err(compaction_refused(name));
    }
    Ok(())
}

fn check_enabling(image: &Image, topic: TopicId, name: &str, policy: Option<&str>) -> Result<(), Rejection> {
    let reason = if !Image::can_be_tiered(name) {
        format!("Remote log storage is not supported for the internal topic {name}.")
    } else if image.remote_brokers().next().is_none() {
        "Tiered Storage functionality is disabled in the broker. Topic cannot be configured with remote log storage. \
         Set dohle.remote.url on the brokers first."
            .to_owned()
    } else if may_compact(image, policy) {
        "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list."
            .to_owned()
    } else if image.is_tiered(topic) || image.remote().logs_of(topic).any(|(_, log)| log.skips_store()) {
        // While tiering is off, replicas go on without the producer state of the remote records (T6). Those records
        // must therefore not stay.
        format!(
            "Tiering of topic {name} is still being switched off. Try again when all of its partitions have dropped \
             their remote records, for which each needs a leader."
        )
    } else {
        return Ok(());
    };
    Err(RejectionCode::InvalidConfig.because(reason))
}

/// Fails if the settings of the cluster or of a node would make a tiered topic inherit compaction.
pub(super) fn check_defaults(image: &Image, scope: &ConfigScope, values: &ConfigValues<'_>) -> Result<(), Rejection> {
    let compacts = values.get(DEFAULT_CLEANUP_POLICY).copied().is_some_and(has_compact);
    if !compacts || image.configs().value(scope, DEFAULT_CLEANUP_POLICY).is_some_and(has_compact) {
        return Ok(());
    }
    let inherits = |topic: TopicId| image.configs().value(&ConfigScope::Topic(topic), CLEANUP_POLICY).is_none();
    match image.topics().iter().find(|topic| image.is_tiered(topic.id) && inherits(topic.id)) {
        Some(topic) => Err(RejectionCode::InvalidConfig.because(format!(
            "{DEFAULT_CLEANUP_POLICY} cannot include compact, because topic {} uses tiered storage and inherits it: \
             first set cleanup.policy=delete on every tiered topic",
            topic.name
        ))),
        None => Ok(()),
    }
}

/// Returns the policy that a mirrored topic gets instead of its source's, if that would compact a tiered topic. Keeping
/// the previous policy could let retention delete records that the source keeps.
pub(super) fn find_substitute_policy(image: &Image, topic: TopicId, policy: &str) -> Option<&'static str> {
    let substitute = if has_item(policy, "delete") { "delete" } else { "" };
    (has_compact(policy) && image.is_tiered(topic)).then_some(substitute)
}

pub(super) fn compaction_refused(name: &str) -> Rejection {
    RejectionCode::InvalidConfig.because(format!(
        "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list. To \
         compact topic {name}, first switch its tiering off, and wait until all of its partitions have dropped their \
         remote records."
    ))
}

/// Returns whether any broker would compact a topic whose own `cleanup.policy` is `policy`.
fn may_compact(image: &Image, policy: Option<&str>) -> bool {
    let nodes = image.nodes().iter().map(|node| ConfigScope::Node(node.id));
    let scopes = nodes.chain([ConfigScope::Cluster]);
    let mut defaults = scopes.filter_map(|scope| image.configs().value(&scope, DEFAULT_CLEANUP_POLICY));
    policy.map_or_else(|| defaults.any(has_compact), has_compact)
}

pub(super) fn has_compact(policy: &str) -> bool {
    has_item(policy, "compact")
}

fn has_item(list: &str, wanted: &str) -> bool {
    list.split(',').any(|item| item.trim().eq_ignore_ascii_case(wanted))
}

fn is_on(values: &ConfigValues<'_>, key: &str) -> bool {
    values.get(key).copied().is_some_and(is_true)
}
