//! How a broker and its cluster behave: topics that name nothing else, replication, logs, offsets, transactions.

use super::key::{Allowed, DAY, GIB, HOUR, KIB, Key, Kind, LONG_MAX, MIB, MINUTE, SECOND, Scope};
use super::key::{boolean, double, int, list, long, scoped, short, text, unset};
use super::topic::{CLEANUP, COMPRESSION, DURABILITY, TIMESTAMP};
use crate::base::limits::BATCH_BYTES_MAX;

/// Read when a node starts.
pub(super) const STATIC: &[Key] = &scoped(
    Scope::ReadOnly,
    [
        // Topics.
        int("num.partitions", 1).at_least(1).doc("How many partitions a topic gets when its creator does not say."),
        int("default.replication.factor", 1)
            .at_least(1)
            .doc("How many replicas a topic gets when its creator does not say."),
        boolean("auto.create.topics.enable", true)
            .doc("Whether a topic is created when a client asks for one that does not exist."),
        boolean("delete.topic.enable", true).doc("Whether topics can be deleted."),
        // Brokers that come, go and fall silent.
        int("broker.session.timeout.ms", 3 * SECOND).at_least(1).unlike_kafka("9000").doc(
            "After how long of silence a broker is fenced and its partitions get other leaders. Kafka's is \
            9000; a process that has died, or answers no other node, is noticed long before either.",
        ),
        boolean("controlled.shutdown.enable", true).doc("Whether a broker hands its leaderships over before it stops."),
        boolean("auto.leader.rebalance.enable", true)
            .doc("Whether leadership goes back to the preferred replicas by itself."),
        long("leader.imbalance.check.interval.seconds", 300)
            .at_least(1)
            .doc("How often it is checked whether leadership should go back to the preferred replicas."),
        // Replication and reading.
        long("replica.lag.time.max.ms", 10 * SECOND).at_least(1).unlike_kafka("30000").doc(
            "How long a replica may lag behind the leader's end before it is no longer in sync. Kafka's is 30000; \
            here it is for replicas that are alive but stuck only, because a dead one is fenced long before. The \
            leader's value counts, so set it on every broker; a replica whose disk is full gets 200 ms at most.",
        ),
        int("fetch.max.bytes", 55 * MIB).at_least(1024).doc("The most that one fetch is answered with."),
        int("max.incremental.fetch.session.cache.slots", 1_000)
            .at_least(0)
            .doc("How many incremental fetch sessions a broker remembers."),
        int("max.request.partition.size.limit", 2_000)
            .at_least(1)
            .doc("How many partitions one answer to DescribeTopicPartitions holds."),
        // Logs: what topics do not override.
        int("log.retention.hours", 168)
            .doc("How long records are kept, in hours; log.retention.minutes and log.retention.ms count first."),
        unset("log.retention.minutes", Kind::Int)
            .doc("How long records are kept, in minutes; log.retention.ms counts first."),
        long("log.retention.check.interval.ms", 5 * MINUTE)
            .at_least(1)
            .doc("How often segments are looked at for deletion."),
        int("log.roll.hours", 168)
            .at_least(1)
            .doc("After how many hours a segment is closed even if it is not full; log.roll.ms counts first."),
        int("log.roll.jitter.hours", 0)
            .at_least(0)
            .doc("At most how many hours are taken off log.roll.hours at random; log.roll.jitter.ms counts first."),
        long("log.flush.scheduler.interval.ms", LONG_MAX)
            .doc("How often logs are looked at for writing through, where log.flush.interval.ms says nothing."),
        boolean("log.cleaner.enable", true).doc("Whether compacted topics are compacted."),
        // Committed offsets: __consumer_offsets.
        int("offset.metadata.max.bytes", 4096).doc("The largest note a consumer may store with an offset."),
        int("offsets.retention.minutes", 10_080)
            .at_least(1)
            .doc("How long the offsets of a group without members are kept."),
        long("offsets.retention.check.interval.ms", 10 * MINUTE)
            .at_least(1)
            .doc("How often expired offsets are removed."),
        int("offsets.topic.num.partitions", 50)
            .at_least(1)
            .doc("How many partitions __consumer_offsets is created with."),
        short("offsets.topic.replication.factor", 3)
            .at_least(1)
            .doc("How many replicas __consumer_offsets is created with."),
        int("offsets.topic.segment.bytes", 100 * MIB).at_least(1).doc("The segment size of __consumer_offsets."),
        // Transactions: __transaction_state.
        int("transaction.max.timeout.ms", 15 * MINUTE)
            .at_least(1)
            .doc("The longest timeout a producer may ask for its transactions."),
        int("transactional.id.expiration.ms", 7 * DAY)
            .at_least(1)
            .doc("After how long without a transaction a transactional id is forgotten."),
        int("transaction.remove.expired.transaction.cleanup.interval.ms", HOUR)
            .at_least(1)
            .doc("How often transactional ids are looked at for expiry."),
        int("transaction.state.log.num.partitions", 50)
            .at_least(1)
            .doc("How many partitions __transaction_state is created with."),
        short("transaction.state.log.replication.factor", 3)
            .at_least(1)
            .doc("How many replicas __transaction_state is created with."),
        int("transaction.state.log.min.isr", 2).at_least(1).doc("The min.insync.replicas of __transaction_state."),
        int("transaction.state.log.segment.bytes", 100 * MIB)
            .at_least(1)
            .doc("The segment size of __transaction_state."),
    ],
);

/// May change at run time, for one broker at a time.
pub(super) const PER_BROKER: &[Key] = &scoped(
    Scope::PerBroker,
    [
        long("leader.replication.throttled.rate", LONG_MAX)
            .at_least(0)
            .doc("How many bytes per second a broker sends to replicas that are being added."),
        long("follower.replication.throttled.rate", LONG_MAX)
            .at_least(0)
            .doc("How many bytes per second a broker is sent for its replicas that are being added."),
    ],
);

/// May change at run time, for one broker or for all: mostly what topics take their own values from.
pub(super) const CLUSTER_WIDE: &[Key] = &scoped(
    Scope::ClusterWide,
    [
        text("dohle.durability", "replicated").one_of(DURABILITY).doc(
            "What an acknowledgement promises where a topic's durability says nothing: replicated, interval or \
            fsync.",
        ),
        int("min.insync.replicas", 1)
            .at_least(1)
            .doc("How many replicas must be in sync for a write with acks=all to be accepted."),
        boolean("unclean.leader.election.enable", false)
            .alias(&["log.unclean.leader.election.enable"])
            .doc("Whether a replica that may lack acknowledged records can become leader when nobody else is left."),
        int("message.max.bytes", 1_048_588)
            .allow(Allowed::Within(0, BATCH_BYTES_MAX as i64))
            .doc("The largest batch a producer may send, as it is on the wire."),
        text("compression.type", "producer")
            .one_of(COMPRESSION)
            .doc("How batches are stored: as the producer compressed them, or in one codec."),
        boolean("dohle.compression.validation.enable", true).doc(
            "Whether the records of compressed batches are checked when they are produced, where a topic's \
            compression.validation.enable says nothing.",
        ),
        int("compression.gzip.level", -1)
            .allow(Allowed::WithinOr(1, 9, -1))
            .doc("The level when compression.type is gzip; -1 is the codec's own default."),
        int("compression.lz4.level", 9).allow(Allowed::Within(1, 17)).doc("The level when compression.type is lz4."),
        int("compression.zstd.level", 3)
            .allow(Allowed::Within(-131_072, 22))
            .doc("The level when compression.type is zstd."),
        list("log.cleanup.policy", "delete")
            .one_of(CLEANUP)
            .doc("Whether old segments are deleted, compacted to the last record of each key, both, or kept forever."),
        unset("log.retention.ms", Kind::Long).at_least(-1).doc(
            "How long records are kept, in milliseconds; -1 is forever. Unset, log.retention.minutes and \
            log.retention.hours count.",
        ),
        long("log.retention.bytes", -1)
            .doc("How large a partition may grow before its oldest segments are deleted; -1 is without limit."),
        int("log.segment.bytes", GIB).at_least(MIB).doc("How large a segment file grows before the next one is begun."),
        unset("log.roll.ms", Kind::Long).at_least(1).doc(
            "After how many milliseconds a segment is closed even if it is not full; unset, log.roll.hours \
            counts.",
        ),
        unset("log.roll.jitter.ms", Kind::Long).at_least(0).doc(
            "At most how many milliseconds are taken off log.roll.ms at random; unset, log.roll.jitter.hours \
            counts.",
        ),
        int("log.index.size.max.bytes", 10 * MIB)
            .at_least(4)
            .doc("How large the index of a segment may grow; a full index closes the segment."),
        int("log.index.interval.bytes", 4096)
            .at_least(0)
            .doc("How many bytes of records lie between two entries of an index."),
        long("log.segment.delete.delay.ms", MINUTE)
            .at_least(0)
            .doc("How long the files of a deleted segment stay for readers that still hold them."),
        long("log.flush.interval.messages", LONG_MAX)
            .at_least(1)
            .doc("After how many records a partition is written through to the disk."),
        unset("log.flush.interval.ms", Kind::Long)
            .at_least(0)
            .doc("How long a record may wait before it is written through to the disk."),
        text("log.message.timestamp.type", "CreateTime")
            .one_of(TIMESTAMP)
            .doc("Whether a record carries the time its producer gave it, or the time it was appended."),
        long("log.message.timestamp.before.max.ms", LONG_MAX)
            .at_least(0)
            .doc("How far a producer's timestamp may lie in the past."),
        long("log.message.timestamp.after.max.ms", HOUR)
            .at_least(0)
            .doc("How far a producer's timestamp may lie in the future."),
        // Compaction.
        double("log.cleaner.min.cleanable.ratio", 0.5)
            .allow(Allowed::Ratio)
            .doc("Which share of a log must be uncompacted before compaction is worth its work."),
        long("log.cleaner.min.compaction.lag.ms", 0)
            .at_least(0)
            .doc("How long a record stays untouched by compaction."),
        long("log.cleaner.max.compaction.lag.ms", LONG_MAX)
            .at_least(1)
            .doc("After how long a record must have been considered by compaction."),
        long("log.cleaner.delete.retention.ms", DAY)
            .at_least(0)
            .doc("How long a compacted topic keeps the marker of a deleted key, so that slow readers see it."),
        long("log.cleaner.dedupe.buffer.size", 128 * MIB)
            .at_least(KIB)
            .doc("How much memory compaction takes to remember keys."),
        double("log.cleaner.io.max.bytes.per.second", f64::MAX)
            .doc("How many bytes per second compaction reads and writes."),
        long("log.cleaner.backoff.ms", 15 * SECOND)
            .at_least(0)
            .doc("How long compaction sleeps when there is nothing to do."),
        // Producers.
        int("producer.id.expiration.ms", DAY)
            .at_least(1)
            .doc("After how long without a write a producer's sequence numbers are forgotten."),
        boolean("transaction.partition.verification.enable", true)
            .doc("Whether a write in a transaction is checked against what its coordinator knows."),
    ],
);
