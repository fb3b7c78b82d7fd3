//! Broker configuration keys for topic defaults, replication, logs, committed offsets and transactions.

use super::key::{Constraint, DAY, GIB, HOUR, KIB, Key, LONG_MAX, MIB, MINUTE, SECOND, Scope, ValueType};
use super::key::{boolean, double, int, list, long, scoped, short, text, unset};
use super::topic::{CLEANUP, COMPRESSION, DURABILITY, MIN_ISR_DEFAULT, TIMESTAMP};
use crate::base::limits::MAX_BATCH_BYTES;

/// The values of `replica.selector.class`, which are the names of Kafka's two built-in selectors.
const LEADER_SELECTOR: &str = "org.apache.kafka.common.replica.LeaderSelector";
pub(crate) const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// Keys that are read once at startup.
pub(super) const STATIC: &[Key] = &scoped(
    Scope::ReadOnly,
    [
        // Topics.
        int("num.partitions", 1).at_least(1).doc("Default number of partitions for a new topic."),
        int("default.replication.factor", 3).at_least(1).kafka_default("1").doc(
            "Default replication factor for a new topic. If this key is not set, the factor is 3 or the number of \
             registered brokers that are not draining, whichever is lower. Kafka's default is 1.",
        ),
        boolean("auto.create.topics.enable", true)
            .doc("Whether a missing topic is created when a client requests its metadata."),
        boolean("delete.topic.enable", true).doc("Whether clients are allowed to delete topics."),
        // Broker liveness and leadership.
        int("broker.session.timeout.ms", 3 * SECOND).at_least(1).kafka_default("9000").doc(
            "Time without contact after which a broker is fenced and its partitions get new leaders. Kafka's default \
             is 9000. A crashed or unreachable broker is detected much sooner. If you raise the value, a paused \
             broker has at least a fifth of it to respond.",
        ),
        boolean("controlled.shutdown.enable", true).doc("Whether a broker transfers leadership before it stops."),
        boolean("auto.leader.rebalance.enable", true)
            .doc("Whether leadership returns to the preferred replicas automatically."),
        long("leader.imbalance.check.interval.seconds", 5).at_least(1).kafka_default("300").doc(
            "Interval between checks for partitions that are not led by their preferred replica. Kafka's default is \
             300.",
        ),
        // Replication and fetching.
        long("replica.lag.time.max.ms", 10 * SECOND).at_least(1).kafka_default("30000").doc(
            "Time that a follower may lag behind the leader before it is removed from the ISR. Kafka's default is \
             30000. This only affects stuck replicas, because a dead broker is fenced much sooner. The leader's value \
             applies, so set it on every broker. A follower with a full disk is removed within 200 ms.",
        ),
        unset("replica.selector.class", ValueType::Text).one_of(&[LEADER_SELECTOR, RACK_AWARE_SELECTOR]).doc(
            "Policy that picks the replica from which a consumer reads. By default, consumers read from the leader. \
             With RackAwareReplicaSelector, they read from an in-sync replica in their client.rack.",
        ),
        boolean("dohle.log.dir.rebuild.enable", true).doc(
            "Whether the replicas in a log directory that fails are copied from their leaders to the broker's other \
             log directories, provided that these have enough free space. A damaged log is replaced in the same way.",
        ),
        int("dohle.log.dir.stall.timeout.ms", 30_000).at_least(100).doc(
            "Time that a call to a log directory may take before the directory counts as stalled, and leadership \
             moves to other brokers.",
        ),
        int("fetch.max.bytes", 55 * MIB).at_least(1024).doc("Maximum size of a Fetch response."),
        int("max.incremental.fetch.session.cache.slots", 1_000)
            .at_least(0)
            .doc("Maximum number of incremental fetch sessions cached by a broker."),
        int("max.request.partition.size.limit", 2_000)
            .at_least(1)
            .doc("Maximum number of partitions in a DescribeTopicPartitions response."),
        // Log defaults, for topics that do not override them.
        int("log.retention.hours", 168)
            .doc("Log retention time in hours. Overridden by log.retention.minutes and log.retention.ms."),
        unset("log.retention.minutes", ValueType::Int)
            .doc("Log retention time in minutes. Overridden by log.retention.ms."),
        long("log.retention.check.interval.ms", 5 * MINUTE)
            .at_least(1)
            .doc("Interval between checks for segments that are past retention."),
        int("log.roll.hours", 168)
            .at_least(1)
            .doc("Age in hours at which a segment is rolled even if it is not full. Overridden by log.roll.ms."),
        int("log.roll.jitter.hours", 0)
            .at_least(0)
            .doc("Maximum random time subtracted from log.roll.hours. Overridden by log.roll.jitter.ms."),
        long("log.flush.scheduler.interval.ms", LONG_MAX)
            .doc("Interval between checks for logs to flush. Used if log.flush.interval.ms is not set."),
        boolean("log.cleaner.enable", true).doc("Whether log compaction runs on this broker."),
        // Committed offsets: __consumer_offsets.
        int("offset.metadata.max.bytes", 4096).doc("Maximum size of the metadata committed with an offset."),
        int("offsets.retention.minutes", 10_080)
            .at_least(1)
            .doc("Retention time for the committed offsets or the share state of a group that has no members."),
        long("offsets.retention.check.interval.ms", 10 * MINUTE)
            .at_least(1)
            .doc("Interval between checks for expired committed offsets and share groups."),
        int("offsets.topic.num.partitions", 50)
            .at_least(1)
            .doc("Number of partitions that __consumer_offsets is created with."),
        short("offsets.topic.replication.factor", 3)
            .at_least(1)
            .doc("Replication factor that __consumer_offsets is created with."),
        int("offsets.topic.segment.bytes", 100 * MIB).at_least(1).doc("Segment size of __consumer_offsets."),
        // Transactions: __transaction_state.
        int("transaction.max.timeout.ms", 15 * MINUTE)
            .at_least(1)
            .doc("Maximum transaction timeout that a producer may request."),
        int("transactional.id.expiration.ms", 7 * DAY)
            .at_least(1)
            .doc("Time after which an unused transactional id expires."),
        long("dohle.transaction.state.memory.bytes", GIB).at_least(MIB).doc(
            "Memory limit per broker for the transactional ids that it coordinates. Above the limit, new ids get \
             POLICY_VIOLATION.",
        ),
        long("dohle.producer.state.memory.bytes", GIB).at_least(1024).doc(
            "Memory per broker for the sequence numbers of users' producers, at 512 bytes for each producer and \
             partition. Beyond it, a new producer gets NOT_ENOUGH_REPLICAS. An open cluster has no such limit.",
        ),
        int("transaction.remove.expired.transaction.cleanup.interval.ms", HOUR)
            .at_least(1)
            .doc("Interval between checks for expired transactional ids."),
        int("transaction.state.log.num.partitions", 50)
            .at_least(1)
            .doc("Number of partitions that __transaction_state is created with."),
        short("transaction.state.log.replication.factor", 3)
            .at_least(1)
            .doc("Replication factor that __transaction_state is created with."),
        int("transaction.state.log.min.isr", 2).at_least(1).doc("Minimum ISR size of __transaction_state."),
        int("transaction.state.log.segment.bytes", 100 * MIB).at_least(1).doc("Segment size of __transaction_state."),
    ],
);

/// Dynamic keys that are set per broker.
pub(super) const PER_BROKER: &[Key] = &scoped(
    Scope::PerBroker,
    [
        long("replica.alter.log.dirs.io.max.bytes.per.second", LONG_MAX)
            .at_least(0)
            .doc("Maximum bytes per second for moving replicas between the log directories of a broker."),
        list("cordoned.log.dirs", "").doc(
            "Log directories that receive no new replicas, or * for all directories. Their replicas stay in use. A \
             broker whose usable directories are all cordoned is left out when replicas are placed.",
        ),
    ],
);

/// Keys that can be changed at runtime, for one broker or for all. Most provide defaults for topic configs.
pub(super) const CLUSTER_WIDE: &[Key] = &scoped(
    Scope::ClusterWide,
    [
        long("leader.replication.throttled.rate", LONG_MAX).at_least(0).doc(
            "Maximum bytes per second that a broker sends to replicas that are being added or rebuilt. 0 pauses \
             them. Partitions below min.insync.replicas are exempt.",
        ),
        long("follower.replication.throttled.rate", LONG_MAX).at_least(0).doc(
            "Maximum bytes per second that a broker receives for replicas that are being added or rebuilt. 0 \
             pauses them. Partitions below min.insync.replicas are exempt.",
        ),
        text("dohle.durability", "replicated").one_of(DURABILITY).doc(
            "Default durability of acknowledged writes, for topics that do not set their own: replicated, interval \
             or fsync.",
        ),
        int("min.insync.replicas", 1).at_least(1).default_rule(MIN_ISR_DEFAULT).kafka_default("1").doc(
            "Minimum number of in-sync replicas needed to accept a write with acks=all. Unless it is set, it is 2 \
                 for topics with three or more replicas, and 1 for the others.",
        ),
        boolean("unclean.leader.election.enable", false)
            .alias(&["log.unclean.leader.election.enable"])
            .doc("Whether a replica that may lack acknowledged records can be elected leader as a last resort."),
        int("message.max.bytes", 1_048_588)
            .allow(Constraint::Within(0, MAX_BATCH_BYTES as i64))
            .doc("Maximum size of a produced record batch, as sent over the network."),
        text("compression.type", "producer")
            .one_of(COMPRESSION)
            .doc("Compression codec for stored batches. Set to `producer` to keep the codec that the producer used."),
        boolean("dohle.compression.validation.enable", true).doc(
            "Whether the broker validates the records inside compressed batches when they are produced. Topics can \
             override this with compression.validation.enable.",
        ),
        int("compression.gzip.level", -1)
            .allow(Constraint::WithinOr(1, 9, -1))
            .doc("Compression level if compression.type is gzip. -1 selects the codec's default."),
        int("compression.lz4.level", 9).allow(Constraint::Within(1, 17)).doc("Compression level for lz4."),
        int("compression.zstd.level", 3).allow(Constraint::Within(-131_072, 22)).doc("Compression level for zstd."),
        list("log.cleanup.policy", "delete")
            .one_of(CLEANUP)
            .doc("How old segments are cleaned up: delete, compact (keep the last record per key), both, or neither."),
        unset("log.retention.ms", ValueType::Long).at_least(-1).doc(
            "Retention time in milliseconds, or -1 for no limit. If not set, log.retention.minutes or \
             log.retention.hours applies.",
        ),
        long("log.retention.bytes", -1)
            .doc("Partition size above which the oldest segments are deleted, or -1 for no limit."),
        long("log.local.retention.ms", -2)
            .at_least(-2)
            .doc("Time that a tiered topic also keeps uploaded records on the disks, or -2 to use its retention time."),
        long("log.local.retention.bytes", -2)
            .at_least(-2)
            .doc("Size that a tiered partition keeps on disk once it is uploaded, or -2 to use its retention size."),
        int("log.segment.bytes", GIB).at_least(MIB).doc("Size at which a log segment is rolled."),
        unset("log.roll.ms", ValueType::Long)
            .at_least(1)
            .doc("Age at which a segment is rolled even if it is not full. If not set, log.roll.hours applies."),
        unset("log.roll.jitter.ms", ValueType::Long)
            .at_least(0)
            .doc("Maximum random time subtracted from log.roll.ms. If not set, log.roll.jitter.hours applies."),
        int("log.index.size.max.bytes", 10 * MIB)
            .at_least(4)
            .doc("Maximum size of a segment's index. The segment is rolled when its index is full."),
        int("log.index.interval.bytes", 4096)
            .at_least(0)
            .doc("Bytes of records between two consecutive entries of a segment's index."),
        long("log.segment.delete.delay.ms", MINUTE)
            .at_least(0)
            .doc("Delay before the files of a deleted segment are removed. It does not apply to compaction."),
        long("log.flush.interval.messages", LONG_MAX)
            .at_least(1)
            .doc("Number of records after which a partition is flushed to disk."),
        unset("log.flush.interval.ms", ValueType::Long)
            .at_least(0)
            .doc("Maximum time before an appended record is flushed to disk."),
        text("log.message.timestamp.type", "CreateTime")
            .one_of(TIMESTAMP)
            .doc("Source of record timestamps: the producer (CreateTime) or the broker (LogAppendTime)."),
        long("log.message.timestamp.before.max.ms", LONG_MAX)
            .at_least(0)
            .doc("Maximum time by which a produced record's timestamp may be behind the broker's clock."),
        long("log.message.timestamp.after.max.ms", HOUR)
            .at_least(0)
            .doc("Maximum time by which a produced record's timestamp may be ahead of the broker's clock."),
        // Compaction.
        double("log.cleaner.min.cleanable.ratio", 0.5)
            .allow(Constraint::Ratio)
            .doc("Fraction of a log that must be uncompacted before the log is compacted."),
        long("log.cleaner.min.compaction.lag.ms", 0)
            .at_least(0)
            .doc("Minimum age of a record before compaction may remove it."),
        long("log.cleaner.max.compaction.lag.ms", LONG_MAX)
            .at_least(1)
            .doc("Maximum time before a record is considered for compaction."),
        long("log.cleaner.delete.retention.ms", DAY)
            .at_least(0)
            .doc("Time that a compacted topic keeps tombstones, so that slow consumers see the deletions."),
        long("log.cleaner.dedupe.buffer.size", 128 * MIB).at_least(KIB).doc(
            "Memory that compaction uses for its maps of record keys. The topics of several owners can together \
             use twice this size.",
        ),
        double("log.cleaner.io.max.bytes.per.second", f64::MAX)
            .at_least(1)
            .doc("Maximum bytes per second that compaction reads and writes."),
        long("log.cleaner.backoff.ms", 15 * SECOND)
            .at_least(0)
            .doc("Time that the log cleaner sleeps when no log needs compaction."),
        // Tiered storage.
        long("remote.log.manager.copy.max.bytes.per.second", LONG_MAX)
            .at_least(1)
            .doc("Maximum bytes per second that a broker uploads to the object store."),
        long("remote.log.manager.fetch.max.bytes.per.second", LONG_MAX)
            .at_least(1)
            .doc("Maximum bytes per second that a broker reads from the object store."),
        // Dead-letter queues.
        text("errors.deadletterqueue.topic.name.prefix", "dlq.")
            .doc("Prefix that the name of a dead-letter topic must have. An empty prefix allows all names."),
        boolean("errors.deadletterqueue.auto.create.topics.enable", false)
            .doc("Whether a missing dead-letter topic is created when a share group first needs it."),
        // Producers.
        int("producer.id.expiration.ms", DAY)
            .at_least(1)
            .doc("Time after which the sequence numbers of an idle producer are discarded."),
        boolean("transaction.partition.verification.enable", true)
            .doc("Whether transactional writes are verified with the transaction coordinator."),
        int("dohle.findings.disk.min.free.percent", 10).allow(Constraint::Within(0, 100)).doc(
            "Share of free space below which a disk is reported as nearly full. Below 2.5 times this share, it is also \
             reported if it fills within 6 hours. 0 turns the finding off.",
        ),
        long("dohle.findings.group.idle.ms", DAY).at_least(1).doc(
            "Time after which a group that has lost records, has no members and does not advance is reported as idle, \
             which is advice and no longer a warning.",
        ),
        long("dohle.findings.group.stall.ms", 5 * MINUTE).at_least(1).doc(
            "Time after which a group that has members and unread records, but does not advance, is reported as \
             stalled or blocked.",
        ),
        long("dohle.findings.move.stall.ms", 5 * MINUTE)
            .at_least(1)
            .doc("Time after which the moves to a node are reported as stuck if none of them has gained ground."),
        long("dohle.findings.transaction.ms", 10 * SECOND)
            .at_least(1)
            .doc("Time after which an open transaction that a group waits for is reported as advice."),
        int("dohle.transaction.min.version", 1).allow(Constraint::Within(1, 2)).doc(
            "Lowest version of the transaction protocol that producers may use. With 2, a producer that uses the \
             older protocol gets TRANSACTIONAL_ID_AUTHORIZATION_FAILED when it begins or extends a transaction.",
        ),
    ],
);
