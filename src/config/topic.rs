//! Topic keys. If a topic does not set a key, the value comes from the corresponding server key.

use super::key::{Constraint, DAY, GIB, HOUR, Key, LONG_MAX, MIB, MINUTE, Scope, ValueType};
use super::key::{boolean, double, int, list, long, scaled_synonym, scoped, synonym, text, unset};
use crate::base::limits::MAX_BATCH_BYTES;

pub(super) const DURABILITY: &[&str] = &["replicated", "interval", "fsync"];
pub(super) const COMPRESSION: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];
pub(super) const CLEANUP: &[&str] = &["delete", "compact"];
pub(super) const TIMESTAMP: &[&str] = &["CreateTime", "LogAppendTime"];

pub(super) const MIN_ISR_DEFAULT: &str = "2 for a topic with three or more replicas, and 1 for the others";

const THROTTLED: Constraint = Constraint::Format("PARTITION:BROKER or *", |pair| {
    let number = |text: &str| text.parse::<u32>().is_ok();
    pair == "*" || pair.split_once(':').is_some_and(|(partition, broker)| number(partition) && number(broker))
});

pub(super) const KEYS: &[Key] = &scoped(
    Scope::Topic,
    [
        // Durability.
        text("durability", "replicated").one_of(DURABILITY).inherits(&[synonym("dohle.durability")]).doc(
            "Guarantee that an acknowledged write has: replicated (written by all in-sync replicas, as in Kafka), \
             interval (also flushed within flush.ms) or fsync (flushed by all of them before the acknowledgement).",
        ),
        int("min.insync.replicas", 1)
            .at_least(1)
            .default_rule(MIN_ISR_DEFAULT)
            .kafka_default("1")
            .inherits(&[synonym("min.insync.replicas")])
            .doc(
                "Minimum number of in-sync replicas needed to accept a write with acks=all. Unless it is set, it is 2 \
                 for topics with three or more replicas, and 1 for the others.",
            ),
        boolean("unclean.leader.election.enable", false)
            .inherits(&[synonym("unclean.leader.election.enable")])
            .doc("Whether a replica that may lack acknowledged records can be elected leader as a last resort."),
        long("flush.messages", LONG_MAX)
            .at_least(1)
            .inherits(&[synonym("log.flush.interval.messages")])
            .doc("Number of records after which a partition is flushed to disk."),
        long("flush.ms", LONG_MAX)
            .at_least(0)
            .inherits(&[synonym("log.flush.interval.ms"), synonym("log.flush.scheduler.interval.ms")])
            .doc("Maximum time before an appended record is flushed to disk."),
        // Retention and compaction.
        list("cleanup.policy", "delete")
            .one_of(CLEANUP)
            .inherits(&[synonym("log.cleanup.policy")])
            .doc("How old segments are cleaned up: delete, compact (keep the last record per key), both, or neither."),
        long("retention.ms", 7 * DAY)
            .at_least(-1)
            .inherits(&[
                synonym("log.retention.ms"),
                scaled_synonym("log.retention.minutes", MINUTE),
                scaled_synonym("log.retention.hours", HOUR),
            ])
            .doc("Time that records are kept before their segment may be deleted, or -1 for no limit."),
        long("retention.bytes", -1)
            .inherits(&[synonym("log.retention.bytes")])
            .doc("Partition size above which the oldest segments are deleted, or -1 for no limit."),
        long("file.delete.delay.ms", MINUTE)
            .at_least(0)
            .inherits(&[synonym("log.segment.delete.delay.ms")])
            .doc("Delay before the files of a deleted segment are removed. It does not apply to compaction."),
        long("delete.retention.ms", DAY)
            .at_least(0)
            .inherits(&[synonym("log.cleaner.delete.retention.ms")])
            .doc("Time that a compacted topic keeps tombstones, so that slow consumers see the deletions."),
        double("min.cleanable.dirty.ratio", 0.5)
            .allow(Constraint::Ratio)
            .inherits(&[synonym("log.cleaner.min.cleanable.ratio")])
            .doc("Fraction of a log that must be uncompacted before the log is compacted."),
        long("min.compaction.lag.ms", 0)
            .at_least(0)
            .inherits(&[synonym("log.cleaner.min.compaction.lag.ms")])
            .doc("Minimum age of a record before compaction may remove it."),
        long("max.compaction.lag.ms", LONG_MAX)
            .at_least(1)
            .inherits(&[synonym("log.cleaner.max.compaction.lag.ms")])
            .doc("Maximum time before a record is considered for compaction."),
        // Segments and indexes.
        int("segment.bytes", GIB)
            .at_least(MIB)
            .inherits(&[synonym("log.segment.bytes")])
            .doc("Size at which a log segment is rolled. The default of a tiered topic is 128 MiB."),
        unset("internal.segment.bytes", ValueType::Int).doc(
            "Size at which a log segment is rolled, in place of segment.bytes. It is meant for tests and has no \
             minimum, but rolls of segments under 1 MiB are limited to one per second after the first 16.",
        ),
        long("segment.ms", 7 * DAY)
            .at_least(1)
            .inherits(&[synonym("log.roll.ms"), scaled_synonym("log.roll.hours", HOUR)])
            .doc("Age at which a segment is rolled even if it is not full."),
        long("segment.jitter.ms", 0)
            .at_least(0)
            .inherits(&[synonym("log.roll.jitter.ms"), scaled_synonym("log.roll.jitter.hours", HOUR)])
            .doc("Maximum random time subtracted from segment.ms, so that partitions do not all roll at once."),
        int("segment.index.bytes", 10 * MIB)
            .at_least(4)
            .inherits(&[synonym("log.index.size.max.bytes")])
            .doc("Maximum size of a segment's index. The segment is rolled when its index is full."),
        int("index.interval.bytes", 4096)
            .at_least(0)
            .inherits(&[synonym("log.index.interval.bytes")])
            .doc("Bytes of records between two consecutive entries of a segment's index."),
        boolean("preallocate", false)
            .inherits(&[synonym("log.preallocate")])
            .doc("Whether disk space for a whole segment is reserved when it is created."),
        // Batch size, compression and timestamps.
        int("max.message.bytes", 1_048_588)
            .allow(Constraint::Within(0, MAX_BATCH_BYTES as i64))
            .inherits(&[synonym("message.max.bytes")])
            .doc("Maximum size of a produced record batch, as sent over the network."),
        text("compression.type", "producer")
            .one_of(COMPRESSION)
            .inherits(&[synonym("compression.type")])
            .doc("Compression codec for stored batches, or `producer` to keep the codec that the producer used."),
        boolean("compression.validation.enable", true).inherits(&[synonym("dohle.compression.validation.enable")]).doc(
            "Whether the broker validates the records inside compressed batches, as Kafka does. Disabling this makes \
             producing cheaper, but an unreadable batch then blocks every consumer of its partition.",
        ),
        int("compression.gzip.level", -1)
            .allow(Constraint::WithinOr(1, 9, -1))
            .inherits(&[synonym("compression.gzip.level")])
            .doc("Compression level if compression.type is gzip. -1 selects the codec's default."),
        int("compression.lz4.level", 9)
            .allow(Constraint::Within(1, 17))
            .inherits(&[synonym("compression.lz4.level")])
            .doc("Compression level to use when compression.type is lz4."),
        int("compression.zstd.level", 3)
            .allow(Constraint::Within(-131_072, 22))
            .inherits(&[synonym("compression.zstd.level")])
            .doc("Compression level to use when compression.type is zstd."),
        text("message.timestamp.type", "CreateTime")
            .one_of(TIMESTAMP)
            .inherits(&[synonym("log.message.timestamp.type")])
            .doc("Source of record timestamps: the producer (CreateTime) or the broker (LogAppendTime)."),
        long("message.timestamp.before.max.ms", LONG_MAX)
            .at_least(0)
            .inherits(&[synonym("log.message.timestamp.before.max.ms")])
            .doc("Maximum time by which a produced record's timestamp may be behind the broker's clock."),
        long("message.timestamp.after.max.ms", HOUR)
            .at_least(0)
            .inherits(&[synonym("log.message.timestamp.after.max.ms")])
            .doc("Maximum time by which a produced record's timestamp may be ahead of the broker's clock."),
        // Schema validation.
        boolean("dohle.key.schema.validation", false).doc(
            "Whether each produced key must be null or start with the id of a version of the subject TOPIC-key in the \
             built-in schema registry.",
        ),
        boolean("dohle.value.schema.validation", false).doc(
            "Whether each produced value must be null or start with the id of a version of the subject TOPIC-value in \
             the built-in schema registry.",
        ),
        boolean("errors.deadletterqueue.group.enable", false)
            .doc("Whether share groups may use the topic as their dead-letter topic."),
        // Replication throttling.
        list("leader.replication.throttled.replicas", "")
            .allow(THROTTLED)
            .doc("Replicas to throttle in Kafka. Dohle always throttles those that are being added or rebuilt."),
        list("follower.replication.throttled.replicas", "")
            .allow(THROTTLED)
            .doc("Replicas to throttle in Kafka. Dohle always throttles those that are being added or rebuilt."),
        // Tiered storage.
        boolean("remote.storage.enable", false).doc(
            "Whether closed segments are uploaded to the store at dohle.remote.url, and read from there once they have \
             left the disks. A compacted topic cannot be tiered.",
        ),
        boolean("remote.log.copy.disable", false)
            .doc("Whether uploads are paused. The remote records stay readable until retention deletes them."),
        boolean("remote.log.delete.on.disable", false)
            .doc("Whether remote.storage.enable may be set back to false, which deletes the remote records."),
        long("local.retention.ms", -2)
            .at_least(-2)
            .inherits(&[synonym("log.local.retention.ms")])
            .doc("Time that uploaded records also stay on the disks, -1 for no limit, or -2 to use retention.ms."),
        long("local.retention.bytes", -2).at_least(-2).inherits(&[synonym("log.local.retention.bytes")]).doc(
            "Size of a tiered partition on disk above which uploaded segments are deleted there, -1 for no limit, or \
             -2 to use retention.bytes.",
        ),
        long("dohle.remote.roll.ms", 10 * MINUTE).at_least(1).doc(
            "Age at which a tiered partition closes its active segment so that it can be uploaded, even if no more \
             records arrive.",
        ),
    ],
);
