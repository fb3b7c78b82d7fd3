//! Defines what a backup holds, and selects it from the metadata.
//!
//! Any reader of the store can read a backup. It therefore has no users, logins of mirrors or secret settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterId, Offset, PartitionIndex, TopicId};
use crate::broker::Broker;
use crate::config::internal_topics::SCHEMAS;
use crate::config::{ValueType, key, table};
use crate::coordinator::LogRecord;
use crate::metadata::Image;
use crate::metadata::acls::Acl;
use crate::metadata::configs::{ConfigScope, REMOTE_STORAGE_ENABLE, is_true};
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaValue};
use crate::metadata::remote::{Checksum, RemoteLog, UploadId};
use crate::metadata::security::SecurityStage;
use crate::metadata::topics::Topic;
use crate::partition::TopicSettings;
use crate::remote::PartitionKey;
use crate::server::mirror::CommittedOffsets;

/// Parts of the names of settings that describe the machines of one cluster, and would mislead another.
const LOCAL_SETTINGS: [&str; 6] = ["dohle.quorum.", ".throttled.", "listener", "log.dir", "sasl.", "ssl."];

pub(crate) type Settings = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct Backup {
    pub cluster: ClusterId,
    pub written_at: WallMillis,
    pub catalog: Catalog,
    /// The records of `_schemas`, compacted.
    pub schemas: Arc<Vec<LogRecord>>,
    pub offsets: Option<Arc<Offsets>>,
}

impl Backup {
    /// Returns whether the two differ in anything that a restore uses, apart from their times.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        let readings = [self, other].map(|backup| backup.offsets.as_deref());
        let [own, others] = readings.map(|reading| reading.map(|it| (&it.groups, &it.starts, &it.unawaited)));
        self.catalog != other.catalog || self.schemas != other.schemas || own != others
    }
}

/// One reading of the groups' offsets in the tiered topics.
#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct Offsets {
    pub read_at: WallMillis,
    /// No offset is beyond the end that its partition had afterwards.
    pub groups: CommittedOffsets,
    /// Those ends, for the partitions that had records.
    pub ends: BTreeMap<PartitionKey, Offset>,
    /// The starts from before the groups were read, unless they were 0.
    pub starts: BTreeMap<PartitionKey, Offset>,
    /// The topics whose records did not reach the store. If that has changed since, they may still lack output.
    pub unawaited: BTreeSet<TopicId>,
}

impl Offsets {
    pub(crate) fn start_of(&self, key: PartitionKey) -> Offset {
        self.starts.get(&key).copied().unwrap_or_default()
    }

    /// Returns whether a group needs the records from its committed offset on. One that was already behind the start
    /// has lost its position at the source, and is often no longer in use.
    pub(crate) fn is_needed(&self, key: PartitionKey, committed: Offset) -> bool {
        committed >= self.start_of(key)
    }
}

/// How a cluster controls access to its records.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Protection {
    /// Whether the admin port, which can read any topic, needs credentials.
    pub requires_login: bool,
    /// Whether ACLs are evaluated. Otherwise anyone may have created them.
    pub checks_acls: bool,
    pub enforces_acls: bool,
    pub allows_if_no_acl: bool,
}

impl Protection {
    pub(crate) fn resolve(broker: &Broker, image: &Image) -> Self {
        let settings = broker.settings();
        let stage = image.security_stage();
        let has_authorizer = !settings.text(key!("authorizer.class.name")).is_empty();
        let has_secret_file = settings.optional_text(key!("dohle.secret.file")).is_some();
        Self {
            requires_login: has_secret_file || stage >= SecurityStage::Audit,
            checks_acls: has_authorizer || stage >= SecurityStage::Audit,
            enforces_acls: has_authorizer || stage == SecurityStage::Locked,
            allows_if_no_acl: settings.boolean(key!("allow.everyone.if.no.acl.found")),
        }
    }
}

/// Returns the topic that has the schemas. An external registry keeps them there in the same format, and a registry
/// that is switched off for a while must not take them out of the backup.
pub(crate) fn find_schemas_topic(image: &Image) -> Option<&Topic> {
    image.topics().named(SCHEMAS.name).filter(|topic| image.has_schema_registry() || topic.partition_count() == 1)
}

/// The part of a backup that comes from the metadata.
#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct Catalog {
    /// All topics but the internal ones and that of the schemas.
    pub topics: BTreeMap<TopicId, BackedUpTopic>,
    pub cluster_settings: Settings,
    pub group_settings: BTreeMap<String, Settings>,
    pub acls: Vec<Acl>,
    pub quotas: Vec<(QuotaEntity, QuotaKind, QuotaValue)>,
    pub users: u64,
    pub mirrors: u64,
    pub protection: Protection,
    /// The number of the claim from which on the cluster may be a clone (T9). Earlier backups are then its original's.
    pub inherited_before: Option<u64>,
}

#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct BackedUpTopic {
    pub name: String,
    pub partitions: u32,
    pub settings: Settings,
    pub cleanup: Cleanup,
    pub logs: BTreeMap<PartitionIndex, BackedUpLog>,
}

impl BackedUpTopic {
    pub(crate) fn is_tiered(&self) -> bool {
        self.has_flag(REMOTE_STORAGE_ENABLE)
    }

    pub(crate) fn has_flag(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|value| is_true(value))
    }

    pub(crate) fn lists(&self) -> impl Iterator<Item = BackedUpList> {
        self.logs.values().filter_map(|log| log.list)
    }
}

/// The effective settings that decide which records a topic keeps. They can come from a node's configuration file, and
/// a cluster with other defaults would delete the records that it has just restored.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Cleanup {
    pub is_compacted: bool,
    /// The values of `retention.ms` and `retention.bytes`, if the policy includes `delete`.
    pub retention: Option<(i64, i64)>,
}

impl Cleanup {
    /// A topic that does not exist has the defaults.
    pub(crate) fn resolve(broker: &Broker, image: &Image, topic: TopicId) -> Self {
        let policy = TopicSettings::resolve(topic, image, broker.node(), broker.settings()).cleanup;
        let retention = policy.delete.map(|it| (it.ms.unwrap_or(-1), it.bytes.map_or(-1, |bytes| bytes as i64)));
        Self { is_compacted: policy.compact.is_some(), retention }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BackedUpLog {
    pub start: Offset,
    pub end: Offset,
    /// `None` if the store has no records from the start on.
    pub list: Option<BackedUpList>,
    /// The replaced lists with deleted records that a group still needs, oldest first.
    pub earlier: Vec<EarlierList>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EarlierList {
    pub version: UploadId,
    pub checksum: Checksum,
    /// The next list has all records of this one from this offset on.
    pub until: Offset,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BackedUpList {
    pub version: UploadId,
    pub checksum: Checksum,
    pub bytes: u64,
    pub newest_timestamp: WallMillis,
}

impl From<RemoteLog> for BackedUpLog {
    fn from(log: RemoteLog) -> Self {
        let named = log.version.zip(log.segments).filter(|_| log.has_records());
        let list = named.map(|(version, segments)| BackedUpList {
            version,
            checksum: segments.list,
            bytes: segments.bytes,
            newest_timestamp: segments.newest_timestamp,
        });
        Self { start: log.start, end: log.end(), list, earlier: Vec::new() }
    }
}

impl Catalog {
    pub(crate) fn log(&self, (topic, index): PartitionKey) -> Option<&BackedUpLog> {
        self.topics.get(&topic)?.logs.get(&index)
    }

    /// Fails while the metadata may name older segment lists than the newest backup does.
    pub(crate) fn of(image: &Image, resolve_cleanup: &dyn Fn(TopicId) -> Cleanup) -> Result<Self, HintedError> {
        let quotas = image.quotas().iter().map(|(entity, kind, value)| (entity.clone(), kind, QuotaValue(value)));
        let mut catalog = Self {
            cluster_settings: select_settings(image, &ConfigScope::Cluster),
            acls: image.acls().iter().cloned().collect(),
            quotas: quotas.collect(),
            users: image.users().len() as u64,
            mirrors: image.mirrors().iter().count() as u64,
            inherited_before: image.remote().store().and_then(|store| store.inherited_before).map(|claim| claim.number),
            ..Self::default()
        };
        for scope in image.configs().scopes() {
            let ConfigScope::Group(group) = &scope else { continue };
            let settings = select_settings(image, &scope);
            if !settings.is_empty() {
                catalog.group_settings.insert(group.to_string(), settings);
            }
        }

        let schemas = find_schemas_topic(image).map(|topic| topic.id);
        let is_ordinary = |topic: &&Topic| !image.is_internal_topic(&topic.name) && Some(topic.id) != schemas;
        for topic in image.topics().iter().filter(is_ordinary) {
            let mut backed_up = BackedUpTopic {
                name: topic.name.to_string(),
                partitions: topic.partition_count() as u32,
                settings: select_settings(image, &ConfigScope::Topic(topic.id)),
                cleanup: resolve_cleanup(topic.id),
                logs: BTreeMap::new(),
            };
            // A topic whose tiering was switched off is giving up its remote records.
            let is_tiered = backed_up.is_tiered();
            for (index, log) in image.remote().logs_of(topic.id).filter(|(_, log)| is_tiered && !log.is_removed) {
                if log.is_recovered() {
                    let name = &topic.name;
                    let message = format!("no leader of {name}-{index} has checked the store since the recovery");
                    return Err(HintedError::new(message).with_hint("run `dohle status`"));
                }
                backed_up.logs.insert(index, log.into());
            }
            catalog.topics.insert(topic.id, backed_up);
        }
        Ok(catalog)
    }
}

fn select_settings(image: &Image, scope: &ConfigScope) -> Settings {
    let selected = image.configs().entries(scope).filter(|(key, _)| is_backed_up(scope, key));
    selected.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns whether a backup holds a setting. A key that Dohle does not know is left out, because it could be a secret.
pub(super) fn is_backed_up(scope: &ConfigScope, name: &str) -> bool {
    let key = match scope {
        ConfigScope::Cluster => table::server_key(name),
        ConfigScope::Topic(_) => table::topic_key(name),
        ConfigScope::Group(_) => table::group_key(name),
        ConfigScope::Node(_) => None,
    };
    let is_local = LOCAL_SETTINGS.iter().any(|part| name.contains(part));
    !is_local && key.is_some_and(|key| key.kind != ValueType::Password)
}
