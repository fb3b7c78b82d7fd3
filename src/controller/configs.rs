//! Handles configuration changes and applies their effects to partitions.
//!
//! Changes to one resource are atomic. A key that affects leader election takes effect in the same metadata batch.

use super::draft::{Changes, ConfigValues, Draft};
use super::elections::update_topic;
use super::{Rejection, RejectionCode, mirror_guards, remote_guards, remote_recovery, schema_registry};
use crate::base::ids::{NodeId, TopicId};
use crate::base::quote::excerpt;
use crate::config::listener::Protocol;
use crate::metadata::MetadataRecord;
use crate::metadata::configs::{
    ConfigName, ConfigScope, ConfigValue, Configs, ELECTION_KEYS, METADATA_MAX_BYTES, MIN_INSYNC_REPLICAS,
    TENANT_MAX_PARTITIONS, TOPIC_DELETE_GRACE, TRANSACTION_MIN_VERSION, gives_up_remote_records, is_delegation_key,
};
use crate::metadata::limits::{MAX_CONFIG_NAME_BYTES, MAX_STRING_BYTES};
use crate::metadata::security::SecurityStage;
use crate::metadata::topics::check_name;
use std::collections::{BTreeMap, BTreeSet};

/// The new value of each key that changes, or `None` to unset the key.
type NewValues = BTreeMap<ConfigName, Option<ConfigValue>>;

/// A request to change the configuration of some resources.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterConfigs {
    pub resources: Vec<ConfigAlteration>,
}

/// The configuration changes for one resource.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigAlteration {
    pub target: ConfigTarget,
    pub operations: Vec<(String, ConfigOperation)>,
    /// Whether to delete all keys that `operations` does not mention.
    pub replace_all: bool,
}

/// The resource whose configuration is changed, as identified by the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigTarget {
    Cluster,
    Node(NodeId),
    Topic(String),
    Group(String),
}

/// An operation on one configuration key. `Append` and `Subtract` apply to comma-separated lists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigOperation {
    Set(String),
    Delete,
    Append(String),
    Subtract(String),
}

/// The result of changing one resource's configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlteredConfig {
    pub target: ConfigTarget,
    pub outcome: Result<(), Rejection>,
}

impl AlterConfigs {
    /// Creates a request that changes the given keys of one resource and keeps its other keys.
    pub fn new(target: ConfigTarget, operations: Vec<(String, ConfigOperation)>) -> Self {
        Self { resources: vec![ConfigAlteration { target, operations, replace_all: false }] }
    }
}

pub(super) fn alter(draft: &mut Draft<'_>, request: &AlterConfigs) -> Vec<AlteredConfig> {
    let mut results = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let outcome = draft.attempt(|draft| alter_one(draft, resource));
        results.push(AlteredConfig { target: resource.target.clone(), outcome });
    }
    results
}

fn alter_one(draft: &mut Draft<'_>, resource: &ConfigAlteration) -> Result<(), Rejection> {
    let scope = find_scope(draft, &resource.target)?;
    let values = new_values(draft, &scope, resource)?;
    if let ConfigTarget::Topic(name) = &resource.target {
        for (key, value) in &values {
            schema_registry::check_setting(draft.image(), name, key, value.as_deref())?;
        }
    }
    if let ConfigScope::Topic(topic) = scope {
        for (key, value) in &values {
            if draft.image().configs().value(&scope, key) != value.as_deref() {
                mirror_guards::check_setting(draft.image(), topic, key)?;
            }
        }
    }

    let gives_up = |draft: &Draft<'_>| gives_up_remote_records(|key| draft.image().configs().value(&scope, key));
    let had_given_up = gives_up(draft);
    record_values(draft, &scope, values);
    if let ConfigScope::Topic(topic) = scope
        && gives_up(draft)
        && !had_given_up
    {
        remote_recovery::skip_store(draft, topic);
    }
    Ok(())
}

/// Records the values that differ from the current ones, and updates the affected partitions. `None` unsets a key.
pub(super) fn record_values(draft: &mut Draft<'_>, scope: &ConfigScope, values: NewValues) {
    let before = draft.image().configs().clone();
    let mut affects_elections = false;
    for (key, value) in values {
        if draft.image().configs().value(scope, &key) == value.as_deref() {
            continue;
        }
        affects_elections |= ELECTION_KEYS.contains(&key.as_str());
        draft.record(match value {
            Some(value) => MetadataRecord::ConfigSet { scope: scope.clone(), key, value },
            None => MetadataRecord::ConfigUnset { scope: scope.clone(), key: key.to_string() },
        });
    }
    if affects_elections {
        update_partitions(draft, scope, &before);
    }
}

/// Validates the operations and returns the new value of each affected key, or `None` to unset the key.
fn new_values(draft: &Draft<'_>, scope: &ConfigScope, resource: &ConfigAlteration) -> Result<NewValues, Rejection> {
    let mut values = NewValues::new();
    for (key, operation) in &resource.operations {
        let name = to_name(key)?;
        let value = apply_operation(draft, scope, key, operation)?;
        if values.insert(name, value).is_some() {
            return Err(RejectionCode::InvalidRequest.because(format!("Error due to duplicate config keys: {key}")));
        }
    }
    if resource.replace_all {
        for (key, _) in draft.image().configs().entries(scope) {
            values.entry(to_name(key)?).or_default();
        }
    }
    for (key, value) in &values {
        validate(draft, scope, key, value.as_deref())?;
        if value.is_some() && (key.starts_with("ssl.") || key.contains(".ssl.")) && uses_tls(draft, scope) {
            return Err(RejectionCode::InvalidConfig.because(format!(
                "Cannot update {key} dynamically; replace the certificate files, which the broker reloads by itself, \
                 or change its configuration and restart it. To reload a file at once, set its path to the current \
                 value in a Kafka request to that broker, for example with kafka-configs"
            )));
        }
    }
    let kept = draft.image().configs().entries(scope).filter(|(key, _)| !values.contains_key(*key));
    let updated = values.iter().filter_map(|(key, value)| Some((key.as_str(), value.as_deref()?)));
    check_together(draft, scope, &kept.chain(updated).collect())?;
    Ok(values)
}

/// Checks all values that an existing resource is about to have.
fn check_together(draft: &Draft<'_>, scope: &ConfigScope, values: &ConfigValues<'_>) -> Result<(), Rejection> {
    match scope {
        ConfigScope::Topic(id) => {
            let name = draft.image().topics().get(*id).map_or("", |topic| &*topic.name);
            return remote_guards::check_topic(draft, *id, name, values);
        }
        ConfigScope::Cluster | ConfigScope::Node(_) => remote_guards::check_defaults(draft.image(), scope, values)?,
        ConfigScope::Group(_) => {}
    }
    (draft.env.check_combined)(scope, values).map_err(|error| RejectionCode::InvalidConfig.because(error.message))
}

/// Returns whether the scope is a broker that uses TLS. Other brokers accept `ssl.*` keys without effect, as in Kafka.
fn uses_tls(draft: &Draft<'_>, scope: &ConfigScope) -> bool {
    let ConfigScope::Node(node) = scope else { return false };
    let mut listeners = draft.registered(*node).into_iter().flat_map(|node| &node.registration.listeners);
    draft.image().security_stage() > SecurityStage::Open
        || listeners.any(|listener| matches!(listener.protocol, Protocol::Ssl | Protocol::SaslSsl))
}

fn find_scope(draft: &Draft<'_>, target: &ConfigTarget) -> Result<ConfigScope, Rejection> {
    match target {
        ConfigTarget::Cluster => Ok(ConfigScope::Cluster),
        // Look up the node's directory id instead of its registration, because controller-only nodes never register.
        ConfigTarget::Node(node) if draft.image().nodes().directory_of(*node).is_some() => Ok(ConfigScope::Node(*node)),
        ConfigTarget::Node(node) => draft.registered(*node).map(|node| ConfigScope::Node(node.id)),
        ConfigTarget::Topic(name) => {
            check_name(name).map_err(|error| RejectionCode::InvalidTopic.because(error.message))?;
            let unknown =
                || RejectionCode::UnknownTopicOrPartition.because(format!("The topic '{name}' does not exist."));
            draft.image().topics().named(name).map(|topic| ConfigScope::Topic(topic.id)).ok_or_else(unknown)
        }
        ConfigTarget::Group(name) => Ok(ConfigScope::Group(name.as_str().into())),
    }
}

/// Returns the value of `key` after applying `operation`, or `None` if the key is deleted.
fn apply_operation(
    draft: &Draft<'_>,
    scope: &ConfigScope,
    key: &str,
    operation: &ConfigOperation,
) -> Result<Option<ConfigValue>, Rejection> {
    let (change, is_append) = match operation {
        ConfigOperation::Set(value) => return normalize(draft, scope, key, value).map(Some),
        ConfigOperation::Delete => return Ok(None),
        ConfigOperation::Append(items) => (to_value(items)?, true),
        ConfigOperation::Subtract(items) => (to_value(items)?, false),
    };
    let Some(default) = (draft.env.list_default)(scope, key) else {
        let operation = if is_append { "APPEND" } else { "SUBTRACT" };
        let reason = format!("Can't {operation} to key {key} because its type is not LIST.");
        return Err(RejectionCode::InvalidConfig.because(reason));
    };
    let mut list: Vec<&str> = split_list(draft.image().configs().value(scope, key).unwrap_or(&default)).collect();
    if is_append {
        list.extend(split_list(&change));
        remove_duplicates(&mut list);
    } else {
        let removed: BTreeSet<String> = split_list(&change).map(str::to_ascii_lowercase).collect();
        list.retain(|item| !removed.contains(&item.to_ascii_lowercase()));
    }
    to_value(&list.join(",")).map(Some)
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Keeps the first of the items that differ only in case. Brokers read them as the same item.
fn remove_duplicates(list: &mut Vec<&str>) {
    let mut seen = BTreeSet::new();
    list.retain(|item| seen.insert(item.trim().to_ascii_lowercase()));
}

/// Returns a value as it is stored. A list loses its duplicates, which every broker would have to parse.
fn normalize(draft: &Draft<'_>, scope: &ConfigScope, key: &str, text: &str) -> Result<ConfigValue, Rejection> {
    let value = to_value(text)?;
    if (draft.env.list_default)(scope, key).is_none() {
        return Ok(value);
    }
    let mut list: Vec<&str> = text.split(',').collect();
    remove_duplicates(&mut list);
    to_value(&list.join(","))
}

/// Validates a setting of a new topic, and returns it as it is stored.
pub(super) fn to_topic_setting(
    draft: &Draft<'_>,
    topic: TopicId,
    key: &str,
    text: &str,
) -> Result<(ConfigName, ConfigValue), Rejection> {
    let scope = ConfigScope::Topic(topic);
    let name = to_name(key)?;
    let value = normalize(draft, &scope, key, text)?;
    draft.check_config(&scope, key, &value).map_err(|error| RejectionCode::InvalidConfig.because(error.message))?;
    Ok((name, value))
}

pub(super) fn to_name(key: &str) -> Result<ConfigName, Rejection> {
    ConfigName::new(key).ok_or_else(|| {
        let length = key.len();
        let reason = format!("The configuration name has {length} bytes, but the limit is {MAX_CONFIG_NAME_BYTES}.");
        RejectionCode::InvalidConfig.because(reason)
    })
}

pub(super) fn to_value(text: &str) -> Result<ConfigValue, Rejection> {
    ConfigValue::new(text).ok_or_else(value_too_long)
}

pub(super) fn value_too_long() -> Rejection {
    RejectionCode::InvalidConfig.because(format!(
        "The configuration value cannot be added because it exceeds the maximum value size of {MAX_STRING_BYTES} bytes."
    ))
}

/// Validates one key. As in Kafka, the error is INVALID_REQUEST for a broker key and INVALID_CONFIG otherwise.
fn validate(draft: &Draft<'_>, scope: &ConfigScope, key: &str, value: Option<&str>) -> Result<(), Rejection> {
    if is_delegation_key(key) && matches!(scope, ConfigScope::Group(_)) {
        return value.map_or(Ok(()), |record| check_delegation_stage(draft, key, record));
    }
    let means_fsync = key == "log.flush.interval.messages" && value.map(str::trim) == Some("1");
    if (ELECTION_KEYS.contains(&key) || means_fsync) && value.is_some() && matches!(scope, ConfigScope::Node(_)) {
        let reason = format!("{key} cannot be set per node: set it for the cluster or for a topic");
        return Err(RejectionCode::InvalidConfig.because(reason));
    }
    if [TOPIC_DELETE_GRACE, METADATA_MAX_BYTES, TENANT_MAX_PARTITIONS, TRANSACTION_MIN_VERSION].contains(&key)
        && value.is_some()
        && matches!(scope, ConfigScope::Node(_))
    {
        return Err(
            RejectionCode::InvalidConfig.because(format!("{key} cannot be set per node: set it for the cluster"))
        );
    }
    let Some(value) = value else {
        if key == MIN_INSYNC_REPLICAS && *scope == ConfigScope::Cluster {
            let reason = "the cluster-wide min.insync.replicas can be changed but not deleted";
            return Err(RejectionCode::InvalidConfig.because(reason));
        }
        return Ok(());
    };
    let code = match scope {
        ConfigScope::Topic(_) | ConfigScope::Group(_) => RejectionCode::InvalidConfig,
        ConfigScope::Cluster | ConfigScope::Node(_) => RejectionCode::InvalidRequest,
    };
    draft.check_config(scope, key, value).map_err(|error| code.because(error.message))
}

/// Checks the security stage with which the record of a client begins. Anyone can send commands to an open peer port,
/// and a record that claimed a later stage would still be trusted after the cluster has been locked.
///
/// A broker takes its stage from the metadata, so it is ahead only until rolled-back metadata has regained the stage.
fn check_delegation_stage(draft: &Draft<'_>, key: &str, record: &str) -> Result<(), Rejection> {
    let current = draft.image().security_stage();
    if claimed_stage(record).is_some_and(|stage| stage <= current) {
        return Ok(());
    }
    Err(RejectionCode::InvalidConfig.because(format!(
        "{key} must name a security stage that the cluster has reached, but the metadata is at stage {current}. If \
         the metadata was just restored, try again."
    )))
}

/// Fails if the metadata has the record of a client that claims a later stage than the cluster has reached. Only
/// someone who wrote to the Raft log through an open peer port can have stored it.
pub(super) fn check_stored_delegations(draft: &Draft<'_>) -> Result<(), Rejection> {
    let current = draft.image().security_stage();
    let configs = draft.image().configs();
    for scope in configs.scopes() {
        let ConfigScope::Group(group) = &scope else { continue };
        let mut records = configs.entries(&scope).filter(|(key, _)| is_delegation_key(key));
        if records.any(|(_, record)| claimed_stage(record).is_some_and(|stage| stage > current)) {
            return Err(RejectionCode::InvalidRequest.because(format!(
                "someone has forged the user who writes the dead letters of group {}, and may have changed other \
                 metadata too. Check the cluster, and unset the group's errors.deadletterqueue keys.",
                excerpt(group)
            )));
        }
    }
    Ok(())
}

fn claimed_stage(record: &str) -> Option<SecurityStage> {
    record.split_whitespace().next().and_then(SecurityStage::from_name)
}

/// Updates the partitions that a configuration change affects, in the same batch of records as the change.
///
/// If the ISR meets the new min ISR, the ELR is cleared, because the leader can now commit records that ELR members
/// lack. Likewise, without `fsync` durability, ISR members no longer count as flushed.
fn update_partitions(draft: &mut Draft<'_>, scope: &ConfigScope, before: &Configs) {
    let topics: Vec<TopicId> = match scope {
        ConfigScope::Topic(topic) => vec![*topic],
        ConfigScope::Cluster => draft.image().topics().iter().map(|topic| topic.id).collect(),
        ConfigScope::Node(_) | ConfigScope::Group(_) => return,
    };
    let mut changes = Changes::default();
    for topic in topics {
        let enables_fsync = draft.image().configs().commits_are_flushed(topic) && !before.commits_are_flushed(topic);
        update_topic(draft, topic, enables_fsync, &mut changes);
    }
    draft.record_changes(changes);
}
