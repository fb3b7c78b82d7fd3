//! Per-group configuration keys, and the broker configuration keys that set their defaults and allowed ranges.

use super::key::{Constraint, INT_MAX, Key, MIB, MINUTE, SECOND, Scope};
use super::key::{boolean, int, list, long, scoped, short, synonym, text};

/// A value of `share.auto.offset.reset`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OffsetReset {
    Earliest,
    Latest,
    ByDurationMs(i64),
}

impl OffsetReset {
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("by_duration:") {
            Some(iso) if iso.starts_with(['P', 'p']) => {
                let span: jiff::Span = iso.parse().ok()?;
                let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
                duration.as_millis().try_into().ok().map(Self::ByDurationMs)
            }
            None if text == "earliest" => Some(Self::Earliest),
            None if text == "latest" => Some(Self::Latest),
            _ => None,
        }
    }
}

/// Per-group keys, set with `kafka-configs --entity-type groups`.
pub(super) const KEYS: &[Key] = &scoped(
    Scope::Group,
    [
        int("consumer.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .inherits(&[synonym("group.consumer.session.timeout.ms")])
            .between(Some("group.consumer.min.session.timeout.ms"), Some("group.consumer.max.session.timeout.ms"))
            .doc("Time without a heartbeat after which a consumer is removed from the group."),
        int("consumer.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .inherits(&[synonym("group.consumer.heartbeat.interval.ms")])
            .between(Some("group.consumer.min.heartbeat.interval.ms"), Some("group.consumer.max.heartbeat.interval.ms"))
            .doc("Interval between the heartbeats of each consumer in the group."),
        int("consumer.assignment.interval.ms", SECOND)
            .at_least(0)
            .inherits(&[synonym("group.consumer.assignment.interval.ms")])
            .between(
                Some("group.consumer.min.assignment.interval.ms"),
                Some("group.consumer.max.assignment.interval.ms"),
            )
            .doc("Minimum time between assignment updates in the group, so that more members can join."),
        int("share.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .inherits(&[synonym("group.share.session.timeout.ms")])
            .between(Some("group.share.min.session.timeout.ms"), Some("group.share.max.session.timeout.ms"))
            .doc("Time without a heartbeat after which a share consumer is removed from the group."),
        int("share.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .inherits(&[synonym("group.share.heartbeat.interval.ms")])
            .between(Some("group.share.min.heartbeat.interval.ms"), Some("group.share.max.heartbeat.interval.ms"))
            .doc("Interval between the heartbeats of a share consumer."),
        int("share.assignment.interval.ms", SECOND)
            .at_least(0)
            .inherits(&[synonym("group.share.assignment.interval.ms")])
            .between(Some("group.share.min.assignment.interval.ms"), Some("group.share.max.assignment.interval.ms"))
            .doc("Minimum time between assignment updates in a share group, so that more members can join."),
        int("share.record.lock.duration.ms", 30 * SECOND)
            .at_least(SECOND)
            .inherits(&[synonym("group.share.record.lock.duration.ms")])
            .between(Some("group.share.min.record.lock.duration.ms"), Some("group.share.max.record.lock.duration.ms"))
            .doc("Time that a record stays locked by a share consumer before it can be redelivered."),
        int("share.delivery.count.limit", 5)
            .at_least(2)
            .inherits(&[synonym("group.share.delivery.count.limit")])
            .between(Some("group.share.min.delivery.count.limit"), Some("group.share.max.delivery.count.limit"))
            .doc("Maximum number of times that a share group delivers a record."),
        int("share.partition.max.record.locks", 2_000)
            .at_least(100)
            .inherits(&[synonym("group.share.partition.max.record.locks")])
            .between(
                Some("group.share.min.partition.max.record.locks"),
                Some("group.share.max.partition.max.record.locks"),
            )
            .doc("Maximum number of records per partition that a share group may have locked at once."),
        text("share.auto.offset.reset", "latest")
            .allow(Constraint::Format("latest, earliest or by_duration:P…", |reset| {
                OffsetReset::parse(reset).is_some()
            }))
            .doc("Position at which a new share group starts to consume."),
        text("share.isolation.level", "read_uncommitted")
            .one_of(&["read_uncommitted", "read_committed"])
            .doc("Whether a share group receives records from uncommitted transactions."),
        boolean("share.renew.acknowledge.enable", true).doc("Whether share consumers may renew the lock on a record."),
        text("errors.deadletterqueue.topic.name", "")
            .allow(Constraint::Format("a name that does not start with __", |name| !name.starts_with("__")))
            .doc("Topic to which a share group writes a dead letter for each record that it gives up, if any."),
        boolean("errors.deadletterqueue.copy.record.enable", false)
            .doc("Whether a dead letter has the key and value of its record, in addition to the headers."),
        int("streams.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .inherits(&[synonym("group.streams.session.timeout.ms")])
            .between(Some("group.streams.min.session.timeout.ms"), Some("group.streams.max.session.timeout.ms"))
            .doc("Time without a heartbeat after which a streams client is removed from the group."),
        int("streams.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .inherits(&[synonym("group.streams.heartbeat.interval.ms")])
            .between(Some("group.streams.min.heartbeat.interval.ms"), Some("group.streams.max.heartbeat.interval.ms"))
            .doc("Interval between the heartbeats of a streams client."),
        int("streams.assignment.interval.ms", SECOND)
            .at_least(0)
            .inherits(&[synonym("group.streams.assignment.interval.ms")])
            .between(Some("group.streams.min.assignment.interval.ms"), Some("group.streams.max.assignment.interval.ms"))
            .doc("Minimum time between assignment updates in a streams group, so that more members can join."),
        int("streams.initial.rebalance.delay.ms", 3 * SECOND)
            .at_least(0)
            .inherits(&[synonym("group.streams.initial.rebalance.delay.ms")])
            .doc("Delay before the first assignment of a streams group, so that more members can join."),
        int("streams.num.standby.replicas", 0)
            .at_least(0)
            .inherits(&[synonym("group.streams.num.standby.replicas")])
            .between(None, Some("group.streams.max.standby.replicas"))
            .doc("Number of standby replicas of each task's state in a streams group."),
    ],
);

/// Broker configuration keys that apply to consumer groups and are read once at startup.
pub(super) const SERVER: &[Key] = &scoped(
    Scope::ReadOnly,
    [
        // All group types.
        list("group.coordinator.rebalance.protocols", "classic,consumer,streams")
            .one_of(&["classic", "consumer", "share", "streams"])
            .doc("Group protocols that the coordinator accepts."),
        int("dohle.coordinator.max.id.bytes", 1024).at_least(256).doc(
            "Maximum length of a group id or a transactional id, and of each name that a group stores for a member. \
             Longer ones let a client slow down the other users of its coordinator.",
        ),
        long("dohle.coordinator.min.byte.rate", MIB).at_least(1).doc(
            "Lowest rate, in bytes per second, to which a user's producer_byte_rate limits its writes to each internal \
             topic. The default fits about 10,000 committed offsets per second.",
        ),
        // Classic groups, where the group leader computes the assignment.
        int("group.initial.rebalance.delay.ms", 3 * SECOND)
            .at_least(0)
            .doc("Delay before the first rebalance of a new classic group, so that more members can join."),
        int("group.min.session.timeout.ms", 6 * SECOND)
            .doc("Minimum session timeout that a member of a classic group may request."),
        int("group.max.session.timeout.ms", 30 * MINUTE)
            .doc("Maximum session timeout that a member of a classic group may request."),
        long("dohle.group.member.memory.bytes", 64 * MIB).at_least(MIB).doc(
            "Memory limit per broker for the metadata and subscriptions of all group members. Above the limit, new \
             members get COORDINATOR_NOT_AVAILABLE and retry.",
        ),
        long("dohle.group.state.memory.bytes", 1024 * MIB).at_least(MIB).doc(
            "Memory limit per broker for the groups that it coordinates, with their committed offsets, assignments and \
             share state. Above the limit, new groups and the first offsets of partitions are rejected. The \
             records that share groups have locked on this broker may use the same amount again.",
        ),
        int("group.max.size", INT_MAX).at_least(1).doc("Maximum number of members in a classic group."),
        // Consumer groups, where the coordinator computes the assignment (KIP-848).
        int("group.consumer.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .doc("Time without a heartbeat after which a consumer is removed from its group."),
        int("group.consumer.min.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .doc("Lower bound for a group's consumer.session.timeout.ms."),
        int("group.consumer.max.session.timeout.ms", MINUTE)
            .at_least(1)
            .doc("Upper bound for a group's consumer.session.timeout.ms."),
        int("group.consumer.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Interval between the heartbeats of a consumer."),
        int("group.consumer.min.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Lower bound for a group's consumer.heartbeat.interval.ms."),
        int("group.consumer.max.heartbeat.interval.ms", 15 * SECOND)
            .at_least(1)
            .doc("Upper bound for a group's consumer.heartbeat.interval.ms."),
        int("group.consumer.min.assignment.interval.ms", 0)
            .at_least(0)
            .doc("Lower bound for a group's consumer.assignment.interval.ms."),
        int("group.consumer.max.assignment.interval.ms", 15 * SECOND)
            .at_least(0)
            .doc("Upper bound for a group's consumer.assignment.interval.ms."),
        int("group.consumer.max.size", INT_MAX).at_least(1).doc("Maximum number of members in a consumer group."),
        list("group.consumer.assignors", "uniform,range")
            .one_of(&["uniform", "range"])
            .doc("Assignors that consumer groups may use. The first is the default."),
        text("group.consumer.migration.policy", "bidirectional")
            .one_of(&["bidirectional", "upgrade", "downgrade", "disabled"])
            .doc("Whether a non-empty group may upgrade from the classic to the consumer protocol, or downgrade."),
        int("group.consumer.regex.refresh.interval.ms", 10 * MINUTE)
            .at_least(10 * SECOND)
            .doc("Interval at which regex subscriptions are re-evaluated to find the matching topics."),
        // Share groups, whose members acknowledge individual records (KIP-932).
        int("group.share.delivery.count.limit", 5)
            .allow(Constraint::Within(2, 10))
            .doc("Maximum number of times that a share group delivers a record."),
        int("group.share.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Interval between the heartbeats of a share consumer."),
        int("group.share.max.delivery.count.limit", 10)
            .allow(Constraint::Within(5, 25))
            .doc("Upper bound for a group's share.delivery.count.limit."),
        int("group.share.max.heartbeat.interval.ms", 15 * SECOND)
            .at_least(1)
            .doc("Upper bound for a group's share.heartbeat.interval.ms."),
        int("group.share.max.partition.max.record.locks", 4_000)
            .allow(Constraint::Within(2_000, 10_000))
            .doc("Upper bound for a group's share.partition.max.record.locks."),
        int("group.share.max.record.lock.duration.ms", MINUTE)
            .allow(Constraint::Within(30 * SECOND, 60 * MINUTE))
            .doc("Upper bound for a group's share.record.lock.duration.ms."),
        int("group.share.max.session.timeout.ms", MINUTE)
            .at_least(1)
            .doc("Upper bound for a group's share.session.timeout.ms."),
        int("group.share.max.share.sessions", 2_000).at_least(1).doc("Maximum number of share sessions per broker."),
        int("group.share.max.size", 200)
            .allow(Constraint::Within(1, 1_000))
            .doc("Maximum number of members in a share group."),
        int("group.share.min.delivery.count.limit", 2)
            .allow(Constraint::Within(2, 5))
            .doc("Lower bound for a group's share.delivery.count.limit."),
        int("group.share.min.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Lower bound for a group's share.heartbeat.interval.ms."),
        int("group.share.min.partition.max.record.locks", 100)
            .allow(Constraint::Within(100, 2_000))
            .doc("Lower bound for a group's share.partition.max.record.locks."),
        int("group.share.min.record.lock.duration.ms", 15 * SECOND)
            .allow(Constraint::Within(SECOND, 30 * SECOND))
            .doc("Lower bound for a group's share.record.lock.duration.ms."),
        int("group.share.min.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .doc("Lower bound for a group's share.session.timeout.ms."),
        int("group.share.partition.max.record.locks", 2_000)
            .allow(Constraint::Within(100, 10_000))
            .doc("Maximum number of records per partition that a share group may have locked at once."),
        int("group.share.record.lock.duration.ms", 30 * SECOND)
            .allow(Constraint::Within(SECOND, 60 * MINUTE))
            .doc("Time that a record stays locked by a share consumer before it can be redelivered."),
        int("group.share.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .doc("Time without a heartbeat after which a share consumer is removed from its group."),
        short("share.coordinator.state.topic.min.isr", 2).at_least(1).doc("Minimum ISR size of __share_group_state."),
        int("share.coordinator.state.topic.num.partitions", 50)
            .at_least(1)
            .doc("Number of partitions that __share_group_state is created with."),
        short("share.coordinator.state.topic.replication.factor", 3)
            .at_least(1)
            .doc("Replication factor that __share_group_state is created with."),
        int("share.coordinator.state.topic.segment.bytes", 100 * MIB)
            .at_least(1)
            .doc("Segment size of __share_group_state."),
        // Streams groups, where the coordinator assigns the tasks of a Kafka Streams application (KIP-1071).
        int("group.streams.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Interval between the heartbeats of a streams client."),
        int("group.streams.initial.rebalance.delay.ms", 3 * SECOND)
            .at_least(0)
            .doc("Delay before the first assignment of a streams group, so that more members can join."),
        int("group.streams.max.assignment.interval.ms", 15 * SECOND)
            .at_least(0)
            .doc("Upper bound for a group's streams.assignment.interval.ms."),
        int("group.streams.max.heartbeat.interval.ms", 15 * SECOND)
            .at_least(1)
            .doc("Upper bound for a group's streams.heartbeat.interval.ms."),
        int("group.streams.max.session.timeout.ms", MINUTE)
            .at_least(1)
            .doc("Upper bound for a group's streams.session.timeout.ms."),
        int("group.streams.max.size", INT_MAX).at_least(1).doc("Maximum number of members in a streams group."),
        int("group.streams.max.standby.replicas", 2)
            .at_least(0)
            .doc("Upper bound for a group's streams.num.standby.replicas."),
        int("group.streams.min.assignment.interval.ms", 0)
            .at_least(0)
            .doc("Lower bound for a group's streams.assignment.interval.ms."),
        int("group.streams.min.heartbeat.interval.ms", 5 * SECOND)
            .at_least(1)
            .doc("Lower bound for a group's streams.heartbeat.interval.ms."),
        int("group.streams.min.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .doc("Lower bound for a group's streams.session.timeout.ms."),
        int("group.streams.num.standby.replicas", 0)
            .at_least(0)
            .doc("Number of standby replicas of each task's state in a streams group."),
        int("group.streams.session.timeout.ms", 45 * SECOND)
            .at_least(1)
            .doc("Time without a heartbeat after which a streams client is removed from its group."),
    ],
);

/// Broker configuration keys that apply to groups and can be changed at runtime.
pub(super) const SERVER_DYNAMIC: &[Key] = &scoped(
    Scope::ClusterWide,
    [
        int("group.consumer.assignment.interval.ms", SECOND)
            .at_least(0)
            .doc("Minimum time between two computations of a consumer group's partition assignment."),
        int("group.streams.assignment.interval.ms", SECOND)
            .at_least(0)
            .doc("Minimum time between two computations of a streams group's task assignment."),
    ],
);
