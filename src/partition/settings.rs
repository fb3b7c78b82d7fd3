//! Resolves the effective settings of a topic. A topic override takes precedence, followed by the dynamic broker
//! configuration, the cluster-wide default and the node's startup configuration.

use std::time::Duration;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, TopicId};
use crate::base::time::to_millis;
use crate::config::key::{Key, Value};
use crate::config::{Origin, ResolvedConfig, TopicKeyName, key, table};
use crate::log::{CleanerConfig, LogOptions, Retention};
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, TIERED_SEGMENT_BYTES, remove_compaction};
use crate::record::Codec;
use crate::record::check::{BatchRules, RecordField, TimestampType};
use crate::record::compression::Compression;
use crate::replication_rules::Durability;
use crate::replication_rules::isr::IsrPolicy;

/// The flush interval for `durability=interval` if `flush.ms` is not set.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The part of a topic's configuration that its partitions need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicSettings {
    pub log: LogOptions,
    pub cleanup: CleanupPolicy,
    pub flush: FlushPolicy,
    pub policy: IsrPolicy,
    pub max_message_bytes: usize,
    pub keys_required: bool,
    pub timestamps: TimestampType,
    /// The topic's `compression.type`, or `None` to keep the producer's compression.
    pub compression: Option<Compression>,
    /// The value of `compression.validation.enable`: whether to validate the contents of compressed batches.
    pub validates_compressed: bool,
    /// The fields whose schema ids are validated.
    pub schema_fields: &'static [RecordField],
    pub producer_idle_ms: u64,
    /// The leader epoch in which the topic was last restored after another topic had its name.
    pub resumed_epoch: Option<LeaderEpoch>,
    pub tiering: TieringSettings,
}

/// A topic's settings for tiered storage.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TieringSettings {
    /// The value of `remote.storage.enable`.
    pub is_enabled: bool,
    /// The value of `remote.log.copy.disable`: the remote records stay readable, but no more are uploaded.
    pub is_copy_disabled: bool,
    /// The limits on uploaded records that stay on the disks. -2 has been replaced with the topic's own retention.
    pub local: Retention,
    /// How long a record may wait in the active segment, which cannot be uploaded (`dohle.remote.roll.ms`).
    pub roll_ms: u64,
}

/// The limits on unflushed data: `flush.ms` and `flush.messages`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FlushPolicy {
    pub ms: Option<u64>,
    pub records: i64,
}

impl FlushPolicy {
    /// The policy that flushes only when a segment is rolled.
    pub const ON_ROLL: Self = Self { ms: None, records: i64::MAX };
}

/// A topic's `cleanup.policy` and the related retention and compaction settings.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CleanupPolicy {
    /// The retention limits, or `None` if the policy lacks `delete`, in which case DeleteRecords is rejected.
    pub delete: Option<Retention>,
    /// The compaction settings, if the policy includes `compact`.
    pub compact: Option<CleanerConfig>,
    /// How long the files of a removed segment are kept before deletion (`file.delete.delay.ms`).
    pub delete_delay_ms: u64,
}

impl TopicSettings {
    pub(crate) fn resolve(topic: TopicId, image: &Image, me: NodeId, node: &ResolvedConfig) -> Self {
        let lookup = TopicConfigLookup { topic, image, me, node };
        let internal_segment_bytes = lookup.internal_segment_bytes();
        let segment_bytes = u32::try_from(lookup.segment_bytes()).unwrap_or(u32::MAX);
        let producer_idle_ms = image.configs().current::<i64>(me, node, key!("producer.id.expiration.ms"));
        Self {
            log: LogOptions {
                // The internal setting may only raise this limit, because rolls at this size are never postponed.
                segment_bytes: segment_bytes.max(internal_segment_bytes.unwrap_or(0)),
                internal_segment_bytes: internal_segment_bytes.unwrap_or(u32::MAX),
                segment_ms: lookup.segment_ms(),
                segment_jitter_ms: lookup.number(key!("segment.jitter.ms")),
                index_interval_bytes: lookup.number(key!("index.interval.bytes")).try_into().unwrap_or(u32::MAX),
                max_index_bytes: lookup.number(key!("segment.index.bytes")).try_into().unwrap_or(u32::MAX),
                is_tiered: image.is_tiered(topic),
                ..LogOptions::default()
            },
            cleanup: lookup.cleanup_policy(),
            flush: lookup.flush(),
            policy: IsrPolicy {
                min_insync_replicas: image.configs().min_insync_replicas(topic),
                durability: lookup.durability(),
                replica_lag_time_max_ms: node.number(key!("replica.lag.time.max.ms")).unsigned_abs(),
            },
            max_message_bytes: lookup.number(key!("max.message.bytes")).try_into().unwrap_or(usize::MAX),
            keys_required: lookup.has_policy("compact"),
            timestamps: lookup.timestamps(),
            compression: lookup.compression(),
            validates_compressed: lookup.boolean(key!("compression.validation.enable")),
            schema_fields: lookup.schema_fields(),
            producer_idle_ms: producer_idle_ms.unsigned_abs(),
            resumed_epoch: image.topics().get(topic).and_then(|topic| topic.foreign_epochs.resumed_epoch()),
            tiering: lookup.tiering(),
        }
    }

    /// Returns the validation rules for batches from clients.
    pub fn rules(&self, now: WallMillis) -> BatchRules {
        BatchRules {
            max_bytes: self.max_message_bytes,
            keys_required: self.keys_required,
            timestamps: self.timestamps,
            compression: self.compression,
            check_compressed: self.validates_compressed,
            schema_fields: self.schema_fields,
            now,
        }
    }
}

fn topic_key<T>(name: TopicKeyName<T>) -> &'static Key {
    table::topic_key(name.name()).expect("a topic config name that was checked at compile time should exist")
}

struct TopicConfigLookup<'a> {
    topic: TopicId,
    image: &'a Image,
    me: NodeId,
    node: &'a ResolvedConfig,
}

impl TopicConfigLookup<'_> {
    fn value<T>(&self, name: TopicKeyName<T>) -> Value {
        let key = topic_key(name);
        let configured = self.dynamic_value(key, &[ConfigScope::Node(self.me), ConfigScope::Cluster]);
        configured.unwrap_or_else(|| self.node.inherited(key).0)
    }

    /// Looks up the config `key` in the topic's overrides, then falls back to each of `scopes` in order.
    fn dynamic_value(&self, key: &Key, scopes: &[ConfigScope]) -> Option<Value> {
        let configs = self.image.configs();
        let own = configs.value(&ConfigScope::Topic(self.topic), key.name);
        let inherited = |scope| key.synonyms.iter().find_map(|synonym| configs.value(scope, synonym.name));
        // Values are validated before they enter the metadata log, so treat an unparsable value as unset.
        own.or_else(|| scopes.iter().find_map(inherited)).and_then(|text| key.parse_stored(text))
    }

    fn number(&self, name: TopicKeyName<i64>) -> i64 {
        match self.value(name) {
            Value::Integer(number) => number,
            other => unreachable!("expected config {name} to be a number, got {other:?}"),
        }
    }

    fn boolean(&self, name: TopicKeyName<bool>) -> bool {
        match self.value(name) {
            Value::Boolean(value) => value,
            other => unreachable!("expected config {name} to be a boolean, got {other:?}"),
        }
    }

    fn fraction(&self, name: TopicKeyName<f64>) -> f64 {
        match self.value(name) {
            Value::Double(number) => number,
            other => unreachable!("expected config {name} to be a double, got {other:?}"),
        }
    }

    fn list(&self, name: TopicKeyName<Vec<String>>) -> Vec<String> {
        match self.value(name) {
            Value::List(elements) => elements,
            other => unreachable!("expected config {name} to be a list, got {other:?}"),
        }
    }

    fn text(&self, name: TopicKeyName<String>) -> String {
        match self.value(name) {
            Value::Text(text) => text,
            other => unreachable!("expected config {name} to be a string, got {other:?}"),
        }
    }

    /// Returns whether the effective `cleanup.policy` includes `wanted`.
    fn has_policy(&self, wanted: &str) -> bool {
        let mut policy = self.list(key!("cleanup.policy"));
        if self.image.is_tiered(self.topic) {
            remove_compaction(&mut policy);
        }
        policy.iter().any(|item| item == wanted)
    }

    fn segment_bytes(&self) -> i64 {
        let key = topic_key::<i64>(key!("segment.bytes"));
        let is_default = || {
            let dynamic = self.dynamic_value(key, &[ConfigScope::Node(self.me), ConfigScope::Cluster]);
            dynamic.is_none() && *self.node.inherited(key).1 == Origin::Default
        };
        if self.image.configs().is_tiering_enabled(self.topic) && is_default() {
            return TIERED_SEGMENT_BYTES;
        }
        self.number(key!("segment.bytes"))
    }

    /// Returns `internal.segment.bytes`, if the topic sets it. Kafka accepts negative values, which act as 0.
    fn internal_segment_bytes(&self) -> Option<u32> {
        match self.value::<i64>(key!("internal.segment.bytes")) {
            Value::Integer(bytes) => Some(u32::try_from(bytes).unwrap_or(0)),
            _ => None,
        }
    }

    /// Returns the default for a topic that is not tiered, whose other settings for tiering have no effect.
    fn tiering(&self) -> TieringSettings {
        if !self.image.is_tiered(self.topic) {
            return TieringSettings::default();
        }
        let limit = |local, total| {
            let local = self.number(local);
            Some(if local == -2 { self.number(total) } else { local }).filter(|number| *number >= 0)
        };
        TieringSettings {
            is_enabled: self.image.configs().is_tiering_enabled(self.topic),
            is_copy_disabled: self.boolean(key!("remote.log.copy.disable")),
            local: Retention {
                ms: limit(key!("local.retention.ms"), key!("retention.ms")),
                bytes: limit(key!("local.retention.bytes"), key!("retention.bytes")).map(i64::unsigned_abs),
            },
            roll_ms: self.number(key!("dohle.remote.roll.ms")).unsigned_abs(),
        }
    }

    /// Returns `segment.ms`. For a compacted topic, the value is capped at `max.compaction.lag.ms`.
    fn segment_ms(&self) -> i64 {
        let own = self.number(key!("segment.ms"));
        if self.has_policy("compact") { own.min(self.number(key!("max.compaction.lag.ms"))) } else { own }
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        let limit = |name| Some(self.number(name)).filter(|number| *number >= 0);
        let retention = || Retention {
            ms: limit(key!("retention.ms")),
            bytes: limit(key!("retention.bytes")).map(i64::unsigned_abs),
        };
        CleanupPolicy {
            delete: self.has_policy("delete").then(retention),
            compact: self.has_policy("compact").then(|| self.compaction_rules()),
            delete_delay_ms: self.number(key!("file.delete.delay.ms")).unsigned_abs(),
        }
    }

    fn compaction_rules(&self) -> CleanerConfig {
        CleanerConfig {
            min_dirty_ppm: (self.fraction(key!("min.cleanable.dirty.ratio")) * 1e6) as u32,
            min_lag_ms: self.number(key!("min.compaction.lag.ms")),
            max_lag_ms: self.number(key!("max.compaction.lag.ms")),
            delete_retention_ms: self.number(key!("delete.retention.ms")),
        }
    }

    fn flush(&self) -> FlushPolicy {
        let configured = Some(self.number(key!("flush.ms"))).filter(|ms| *ms < i64::MAX).map(i64::unsigned_abs);
        let default = (self.durability() == Durability::Interval).then_some(to_millis(FLUSH_INTERVAL));
        FlushPolicy { ms: configured.or(default), records: self.number(key!("flush.messages")) }
    }

    /// Returns the topic's durability mode. `flush.messages=1` selects `fsync`, which matches its effect in Kafka.
    /// Per-broker overrides are ignored, because all replicas must use the same mode. Otherwise a leader could wait for
    /// flushes that its followers never perform.
    fn durability(&self) -> Durability {
        let cluster_value = |key| self.dynamic_value(key, &[ConfigScope::Cluster]);
        match cluster_value(topic_key::<String>(key!("durability"))) {
            _ if cluster_value(topic_key::<i64>(key!("flush.messages"))) == Some(Value::Integer(1)) => {
                Durability::Fsync
            }
            Some(Value::Text(text)) if text == "fsync" => Durability::Fsync,
            Some(Value::Text(text)) if text == "interval" => Durability::Interval,
            _ => Durability::Replicated,
        }
    }

    fn compression(&self) -> Option<Compression> {
        let codec = match self.text(key!("compression.type")).to_ascii_lowercase().as_str() {
            "uncompressed" => Codec::None,
            "gzip" => Codec::Gzip,
            "snappy" => Codec::Snappy,
            "lz4" => Codec::Lz4,
            "zstd" => Codec::Zstd,
            _ => return None,
        };
        let level = |name| i32::try_from(self.number(name)).ok();
        let default = Compression::new(codec);
        let configured = match codec {
            Codec::Gzip => level(key!("compression.gzip.level")).filter(|level| *level > 0),
            Codec::Zstd => level(key!("compression.zstd.level")),
            Codec::None | Codec::Snappy | Codec::Lz4 => None,
        };
        Some(Compression { level: configured.unwrap_or(default.level), ..default })
    }

    fn schema_fields(&self) -> &'static [RecordField] {
        match (self.boolean(key!("dohle.key.schema.validation")), self.boolean(key!("dohle.value.schema.validation"))) {
            (false, false) => &[],
            (true, false) => &[RecordField::Key],
            (false, true) => &[RecordField::Value],
            (true, true) => &[RecordField::Key, RecordField::Value],
        }
    }

    fn timestamps(&self) -> TimestampType {
        if self.text(key!("message.timestamp.type")).eq_ignore_ascii_case("LogAppendTime") {
            return TimestampType::Append;
        }
        let before_max_ms = self.number(key!("message.timestamp.before.max.ms"));
        let after_max_ms = self.number(key!("message.timestamp.after.max.ms"));
        TimestampType::Create { before_max_ms, after_max_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::base::limits::MAX_BATCH_BYTES;
    use crate::config;
    use crate::config::RawSetting;
    use crate::metadata::MetadataRecord;

    /// Resolves a topic with the settings `own`, on a node whose file has `node_setting`.
    fn resolve(node_setting: &str, own: &[(&'static str, &'static str)]) -> TopicSettings {
        let topic = TopicId(Uuid([7; 16]));
        let (node, _) = config::load(None, [], &[RawSetting::from_set_arg(node_setting).expect("key=value")]);
        let mut image = Image::default();
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "films".to_owned() });
        for &(key, value) in own {
            let scope = ConfigScope::Topic(topic);
            image.apply(MetadataIndex(1), &MetadataRecord::ConfigSet { scope, key: key.into(), value: value.into() });
        }
        TopicSettings::resolve(topic, &image, NodeId(1), &node)
    }

    #[test]
    fn a_tiered_topic_has_its_own_defaults_and_is_never_compacted() {
        let enable = ("remote.storage.enable", "true");
        let plain = resolve("log.cleanup.policy=compact", &[("local.retention.ms", "5")]);
        assert_eq!((plain.tiering, plain.log.segment_bytes), (TieringSettings::default(), 1 << 30));
        assert!(plain.cleanup.compact.is_some(), "an ordinary topic should inherit compaction");

        let tiered = resolve("log.cleanup.policy=compact", &[enable, ("retention.ms", "9")]);
        let local = Retention { ms: Some(9), bytes: None };
        assert_eq!(
            tiered.tiering,
            TieringSettings { is_enabled: true, is_copy_disabled: false, local, roll_ms: 600_000 }
        );
        assert_eq!((tiered.cleanup.compact, tiered.cleanup.delete, tiered.log.segment_bytes), (None, None, 128 << 20));

        let limited = resolve("log.local.retention.bytes=7", &[enable, ("local.retention.ms", "-1")]);
        assert_eq!(limited.tiering.local, Retention { ms: None, bytes: Some(7) });
        assert_eq!(resolve("log.segment.bytes=1073741824", &[enable]).log.segment_bytes, 1 << 30);
    }

    #[test]
    fn internal_segment_bytes_never_lowers_the_size_that_forces_a_roll() {
        let sizes = |own: &[(&'static str, &'static str)]| {
            let log = resolve("log.segment.bytes=2000000", own).log;
            (log.segment_bytes, log.internal_segment_bytes)
        };
        assert_eq!(sizes(&[]), (2_000_000, u32::MAX));
        assert_eq!(sizes(&[("internal.segment.bytes", "2000")]), (2_000_000, 2_000));
        assert_eq!(sizes(&[("internal.segment.bytes", "-1")]), (2_000_000, 0));
        assert_eq!(sizes(&[("internal.segment.bytes", "3000000")]), (3_000_000, 3_000_000));
    }

    #[test]
    fn inherited_compaction_has_no_effect_on_a_tiered_topic() {
        let own = [("remote.storage.enable", "true"), ("max.compaction.lag.ms", "5")];
        let tiered = resolve("log.cleanup.policy=compact,delete", &own);
        assert_eq!(tiered, resolve("log.cleanup.policy=delete", &own));

        let plain = resolve("log.cleanup.policy=compact,delete", &own[1..]);
        assert_eq!((plain.keys_required, plain.log.segment_ms), (true, 5));
    }

    #[test]
    fn producer_expiration_follows_the_dynamic_configuration() {
        let (node, _) = config::load(None, [], &[]);
        let mut image = Image::default();
        let topic = TopicId(Uuid([7; 16]));
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "films".to_owned() });
        let (scope, key) = (ConfigScope::Cluster, "producer.id.expiration.ms".into());
        image.apply(MetadataIndex(1), &MetadataRecord::ConfigSet { scope, key, value: "5000".into() });
        assert_eq!(TopicSettings::resolve(topic, &image, NodeId(1), &node).producer_idle_ms, 5_000);
    }

    #[test]
    fn max_message_bytes_is_capped_at_the_replication_limit() {
        let topic = TopicId(Uuid([7; 16]));
        let (scope, key) = (ConfigScope::Topic(topic), "max.message.bytes");
        let (node, _) = config::load(None, [], &[]);
        for (configured, expected) in [("1000", 1000), ("67108864", MAX_BATCH_BYTES), ("nonsense", 1_048_588)] {
            let mut image = Image::default();
            image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "films".to_owned() });
            let (scope, key) = (scope.clone(), key.into());
            image.apply(MetadataIndex(1), &MetadataRecord::ConfigSet { scope, key, value: configured.into() });
            let settings = TopicSettings::resolve(topic, &image, NodeId(1), &node);
            assert_eq!(settings.max_message_bytes, expected, "{configured}");
        }
    }
}
