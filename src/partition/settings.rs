//! A topic's settings as its partitions act on them: its own, else what is set for this broker or for all, else what
//! the node was started with.

use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, TopicId};
use crate::base::limits::FLUSH_INTERVAL_MS;
use crate::config::key::{Key, Value};
use crate::config::{Resolved, table};
use crate::log::{CompactionRules, LogOptions, Retention};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::record::Codec;
use crate::record::check::{Rules, Timestamps};
use crate::record::compression::Compression;
use crate::replica::Durability;
use crate::replica::isr::Policy;

/// The part of a topic's configuration that its partitions need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TopicSettings {
    pub log: LogOptions,
    pub keep: Keep,
    pub flush: FlushAfter,
    pub policy: Policy,
    pub message_bytes_max: usize,
    pub keys_required: bool,
    pub timestamps: Timestamps,
    /// `compression.type`, unless batches stay as their producers packed them.
    pub compression: Option<Compression>,
    /// `compression.validation.enable`
    pub validates_compressed: bool,
    pub producer_idle_ms: u64,
}

/// How much may be written and not be durable: `flush.ms` and `flush.messages`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FlushAfter {
    pub ms: Option<u64>,
    pub records: i64,
}

impl FlushAfter {
    /// Whenever a segment is closed.
    pub const SEGMENT: Self = Self { ms: None, records: i64::MAX };
}

/// What of a topic is kept, and what goes: `cleanup.policy`, and what belongs to it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Keep {
    /// With `delete`, whole segments go. Without it, DeleteRecords is refused, too.
    pub delete: Option<Retention>,
    /// With `compact`, of each key the last record stays.
    pub compact: Option<CompactionRules>,
    /// `file.delete.delay.ms`
    pub delete_delay_ms: u64,
}

impl TopicSettings {
    pub fn of(topic: TopicId, image: &Image, me: NodeId, node: &Resolved) -> Self {
        let look = Lookup { topic, image, me, node };
        Self {
            log: LogOptions {
                segment_bytes: look.number("segment.bytes").try_into().unwrap_or(u32::MAX),
                segment_ms: look.segment_ms(),
                segment_jitter_ms: look.number("segment.jitter.ms"),
                index_interval_bytes: look.number("index.interval.bytes").try_into().unwrap_or(u32::MAX),
                index_bytes_max: look.number("segment.index.bytes").try_into().unwrap_or(u32::MAX),
                ..LogOptions::default()
            },
            keep: look.keep(),
            flush: look.flush(),
            policy: Policy {
                min_insync_replicas: image.configs().min_insync_replicas(topic),
                durability: look.durability(),
                replica_lag_time_max_ms: node.number("replica.lag.time.max.ms").unsigned_abs(),
            },
            message_bytes_max: look.number("max.message.bytes").try_into().unwrap_or(usize::MAX),
            keys_required: look.cleans_by("compact"),
            timestamps: look.timestamps(),
            compression: look.compression(),
            validates_compressed: look.boolean("compression.validation.enable"),
            producer_idle_ms: node.number("producer.id.expiration.ms").unsigned_abs(),
        }
    }

    /// The rules that a client's batch must obey.
    pub fn rules(&self, now: WallMillis) -> Rules {
        Rules {
            bytes_max: self.message_bytes_max,
            keys_required: self.keys_required,
            timestamps: self.timestamps,
            compression: self.compression,
            validates_compressed: self.validates_compressed,
            now,
        }
    }
}

fn key_of(name: &str) -> &'static Key {
    table::topic_key(name).expect("only keys of the topics' table are asked for")
}

struct Lookup<'a> {
    topic: TopicId,
    image: &'a Image,
    me: NodeId,
    node: &'a Resolved,
}

impl Lookup<'_> {
    fn value(&self, name: &str) -> Value {
        let key = key_of(name);
        let set = self.set(key, &[ConfigScope::Node(self.me), ConfigScope::Cluster]);
        set.unwrap_or_else(|| self.node.inherited(key).0)
    }

    /// What metadata has for the topic, or else for the first of these scopes that has something.
    fn set(&self, key: &Key, scopes: &[ConfigScope]) -> Option<Value> {
        let configs = self.image.configs();
        let own = configs.value(&ConfigScope::Topic(self.topic), key.name);
        let inherited = |scope| key.synonyms.iter().find_map(|synonym| configs.value(scope, synonym.name));
        // What cannot be read counts as not set: it was checked before it became a fact.
        own.or_else(|| scopes.iter().find_map(inherited)).and_then(|text| key.parse_stored(text))
    }

    fn number(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Whole(number) => number,
            other => unreachable!("{name} is a number by its table, not {other:?}"),
        }
    }

    fn boolean(&self, name: &str) -> bool {
        match self.value(name) {
            Value::Boolean(value) => value,
            other => unreachable!("{name} is a boolean by its table, not {other:?}"),
        }
    }

    fn fraction(&self, name: &str) -> f64 {
        match self.value(name) {
            Value::Double(number) => number,
            other => unreachable!("{name} is a double by its table, not {other:?}"),
        }
    }

    fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(elements) => elements,
            other => unreachable!("{name} is a list by its table, not {other:?}"),
        }
    }

    fn text(&self, name: &str) -> String {
        match self.value(name) {
            Value::Text(text) => text,
            other => unreachable!("{name} is a text by its table, not {other:?}"),
        }
    }

    fn cleans_by(&self, policy: &str) -> bool {
        self.list("cleanup.policy").iter().any(|wanted| wanted == policy)
    }

    /// A compacted topic rolls at least as often as its records must be compacted: the active segment never is.
    fn segment_ms(&self) -> i64 {
        let own = self.number("segment.ms");
        if self.cleans_by("compact") { own.min(self.number("max.compaction.lag.ms")) } else { own }
    }

    fn keep(&self) -> Keep {
        let limit = |name| Some(self.number(name)).filter(|number| *number >= 0);
        let retention =
            || Retention { ms: limit("retention.ms"), bytes: limit("retention.bytes").map(i64::unsigned_abs) };
        Keep {
            delete: self.cleans_by("delete").then(retention),
            compact: self.cleans_by("compact").then(|| self.compaction_rules()),
            delete_delay_ms: self.number("file.delete.delay.ms").unsigned_abs(),
        }
    }

    fn compaction_rules(&self) -> CompactionRules {
        CompactionRules {
            dirty_millionths_min: (self.fraction("min.cleanable.dirty.ratio") * 1e6) as u32,
            lag_ms_min: self.number("min.compaction.lag.ms"),
            lag_ms_max: self.number("max.compaction.lag.ms"),
            delete_retention_ms: self.number("delete.retention.ms"),
        }
    }

    fn flush(&self) -> FlushAfter {
        let set = Some(self.number("flush.ms")).filter(|ms| *ms < i64::MAX).map(i64::unsigned_abs);
        let own = (self.durability() == Durability::Interval).then_some(FLUSH_INTERVAL_MS);
        FlushAfter { ms: set.or(own), records: self.number("flush.messages") }
    }

    /// `flush.messages=1` is Kafka's way to have every record flushed before it is acknowledged, so it counts as
    /// `fsync`. Nothing of one node alone counts: a leader would wait for flushes that its followers do not make.
    fn durability(&self) -> Durability {
        let agreed = |name| self.set(key_of(name), &[ConfigScope::Cluster]);
        match agreed("durability") {
            _ if agreed("flush.messages") == Some(Value::Whole(1)) => Durability::Fsync,
            Some(Value::Text(text)) if text == "fsync" => Durability::Fsync,
            Some(Value::Text(text)) if text == "interval" => Durability::Interval,
            _ => Durability::Replicated,
        }
    }

    fn compression(&self) -> Option<Compression> {
        let codec = match self.text("compression.type").to_ascii_lowercase().as_str() {
            "uncompressed" => Codec::None,
            "gzip" => Codec::Gzip,
            "snappy" => Codec::Snappy,
            "lz4" => Codec::Lz4,
            "zstd" => Codec::Zstd,
            _ => return None,
        };
        let level = |name| i32::try_from(self.number(name)).ok();
        let own = Compression::of(codec);
        let set = match codec {
            Codec::Gzip => level("compression.gzip.level").filter(|level| *level > 0),
            Codec::Zstd => level("compression.zstd.level"),
            Codec::None | Codec::Snappy | Codec::Lz4 => None,
        };
        Some(Compression { level: set.unwrap_or(own.level), ..own })
    }

    fn timestamps(&self) -> Timestamps {
        if self.text("message.timestamp.type").eq_ignore_ascii_case("LogAppendTime") {
            return Timestamps::Append;
        }
        Timestamps::Create {
            before_max_ms: self.number("message.timestamp.before.max.ms"),
            after_max_ms: self.number("message.timestamp.after.max.ms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::base::limits::BATCH_BYTES_MAX;
    use crate::config;
    use crate::metadata::Fact;

    #[test]
    fn a_topic_with_larger_batches_than_followers_can_get_goes_on_with_those_they_can() {
        let topic = TopicId(Uuid([7; 16]));
        let (scope, key) = (ConfigScope::Topic(topic), "max.message.bytes".to_owned());
        let (node, _) = config::load(None, [], &[]);
        for (set, counts) in [("1000", 1000), ("67108864", BATCH_BYTES_MAX), ("nonsense", 1_048_588)] {
            let mut image = Image::default();
            image.apply(MetadataIndex(1), &Fact::TopicCreated { topic, name: "films".to_owned() });
            let (scope, key) = (scope.clone(), key.clone());
            image.apply(MetadataIndex(1), &Fact::ConfigSet { scope, key, value: set.to_owned() });
            assert_eq!(TopicSettings::of(topic, &image, NodeId(1), &node).message_bytes_max, counts, "{set}");
        }
    }
}
