//! Defines the state machine trait for all coordinators, and implements it for groups.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use super::group_events::{GroupEventLog, log_event};
use super::{CONSUMER_OFFSETS, InternalTopic, log_rejections};
use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerId, TopicId};
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::broker::limits::COORDINATOR_COMMIT_TIMEOUT;
use crate::config::{KeyName, Origin, ResolvedConfig, key};
use crate::coordinator::group::{
    ConsumerSettings, Env, GroupCoordinatorShard, GroupResponse, GroupSettings, MigrationPolicy, ShareSettings,
    StreamsSettings,
};
use crate::coordinator::totals::Totals;
use crate::coordinator::{CoordinatorLog, DelayedReply};
use crate::kafka_wire::DecodeError;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, Moment};

/// A coordinator's state machine, whose state is rebuilt by replaying one partition of its internal topic.
pub trait ShardStateMachine: Default + Send + 'static {
    const TOPIC: &'static InternalTopic;
    /// How long a `Response` waits for its records to commit. Queries always use the default, because one request can
    /// combine several shards, and a stalled one must not hide the results of the others.
    const RESPONSE_COMMIT_TIMEOUT: Duration = COORDINATOR_COMMIT_TIMEOUT;
    /// Resources specific to this kind of coordinator, such as its settings.
    type Context: Send + Sync + 'static;
    /// The context that is passed to the state machine's methods for the duration of one call.
    type Env<'a>;
    /// The response to a request that the coordinator answers later rather than immediately.
    type Response: Send + 'static;
    /// The reason why a record cannot be replayed.
    type ReplayError: Display;

    /// Returns whether brokers run this kind of coordinator. If they do not, its topic is an ordinary one.
    fn is_enabled(_image: &Image) -> bool {
        true
    }

    /// Returns a cheap copy of the state, if every replica serves reads from its committed state.
    fn snapshot(&self) -> Option<Self> {
        None
    }

    /// Builds the context (`Env`) for one call into the state machine, and runs `action` with it.
    fn step<T>(&mut self, step: StepContext<'_, Self>, action: impl FnOnce(&mut Self, &mut Self::Env<'_>) -> T) -> T;

    /// Applies one record from the log.
    fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), Self::ReplayError>;

    /// Applies a record from a producer's transaction. It takes effect when the transaction commits.
    fn replay_in_transaction(
        &mut self,
        _at: Offset,
        _producer: ProducerId,
        _key: &[u8],
        _value: Option<&[u8]>,
    ) -> Result<(), Self::ReplayError> {
        Ok(())
    }

    /// Applies the marker that ends a producer's transaction.
    fn replay_marker(&mut self, _at: Offset, _producer: ProducerId, _is_commit: bool) {}

    /// Activates the coordinator once this broker leads the partition and has replayed the whole log.
    fn activate(&mut self, env: &mut Self::Env<'_>);

    /// Returns whether `activate` has done only one step of its work, and must be called again.
    fn is_activating(&self) -> bool {
        false
    }

    /// Returns the next time at which `tick` has work to do. A time that has passed means that it needs another step.
    fn next_deadline(&self) -> Option<Millis>;

    fn tick(&mut self, env: &mut Self::Env<'_>);

    /// Handles topics that were created, deleted or given more partitions.
    fn on_topics_changed(&mut self, _env: &mut Self::Env<'_>, _topics: &ChangedTopics) {}
}

/// The inputs and outputs of one call into a coordinator's state machine.
pub struct StepContext<'a, C: ShardStateMachine> {
    pub broker: &'a BrokerContext,
    pub context: &'a C::Context,
    pub image: &'a Image,
    pub moment: Moment,
    pub partition: PartitionIndex,
    /// The leader epoch in which the coordinator was loaded. Its records are written in this epoch.
    pub epoch: LeaderEpoch,
    pub log: &'a mut dyn CoordinatorLog,
    pub responses: &'a mut Vec<DelayedReply<C::Response>>,
}

/// The topic changes that coordinators must be notified of.
#[derive(Default)]
pub struct ChangedTopics {
    /// Whether any topic was created, deleted, purged or given more partitions, which may change group assignments.
    pub any: bool,
    /// The names of the topics that were deleted.
    pub deleted: Vec<Arc<str>>,
    /// Whether a deleted topic was restored or purged.
    pub has_ended_grace_period: bool,
}

impl ChangedTopics {
    /// Returns the topics that were created, deleted or given more partitions.
    pub(in crate::broker) fn between(old: &Image, new: &Image, delta: &Delta) -> Self {
        let count = |image: &Image, id: &TopicId| image.topics().get(*id).map(Topic::partition_count);
        let deleted = delta.topics.iter().filter(|(_, changed)| changed.deleted);
        let deleted: Vec<Arc<str>> =
            deleted.filter_map(|(id, _)| Some(Arc::clone(&old.topics().get(*id)?.name))).collect();
        let is_restored = delta.topics.keys().any(|id| old.restorable().get(*id).is_some());
        let is_purged = delta.cluster && old.restorable().iter().any(|it| new.topics().was_deleted(it.topic.id));
        let is_resized = delta.topics.keys().any(|id| count(old, id) != count(new, id));
        Self {
            any: is_resized || is_purged || !deleted.is_empty(),
            deleted,
            has_ended_grace_period: is_restored || is_purged,
        }
    }
}

const CONSUMER_ASSIGNMENT_INTERVAL: KeyName<i64> = key!("group.consumer.assignment.interval.ms");
const STREAMS_ASSIGNMENT_INTERVAL: KeyName<i64> = key!("group.streams.assignment.interval.ms");

/// The resources that all group coordinators of a broker share.
pub struct GroupContext {
    settings: GroupSettings,
    pub(super) totals: Arc<Totals>,
    pub(super) events: Mutex<GroupEventLog>,
}

impl GroupContext {
    pub(in crate::broker) fn new(me: NodeId, node: &ResolvedConfig, totals: Arc<Totals>) -> Self {
        Self { settings: group_settings(me, node), totals, events: Mutex::default() }
    }
}

impl ShardStateMachine for GroupCoordinatorShard {
    const TOPIC: &'static InternalTopic = &CONSUMER_OFFSETS;
    type Context = GroupContext;
    type Env<'a> = Env<'a>;
    type Response = GroupResponse;
    type ReplayError = DecodeError;

    fn step<T>(&mut self, step: StepContext<'_, Self>, action: impl FnOnce(&mut Self, &mut Env<'_>) -> T) -> T {
        let mut events = Vec::new();
        let mut env = Env {
            now: step.moment.now,
            wall: step.moment.wall,
            image: step.image,
            settings: &step.context.settings,
            totals: &step.context.totals,
            owner: Owner::CLUSTER,
            log: step.log,
            new_id: &mut || step.broker.world.entropy.uuid(),
            replies: step.responses,
            events: &mut events,
        };
        let outcome = action(self, &mut env);
        log_rejections(&step.context.totals, step.moment.now);
        for event in &events {
            let suppressed = step.context.events.lock().record(event, step.moment.now, step.moment.wall);
            if let Some(suppressed) = suppressed {
                log_event(event, suppressed);
            }
        }
        outcome
    }

    fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        self.replay(at, key, value)
    }

    fn replay_in_transaction(
        &mut self,
        at: Offset,
        producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        self.replay_in_transaction(at, producer, key, value)
    }

    fn replay_marker(&mut self, at: Offset, producer: ProducerId, is_commit: bool) {
        self.replay_marker(at, producer, is_commit);
    }

    fn activate(&mut self, env: &mut Env<'_>) {
        self.activate(env);
    }

    fn is_activating(&self) -> bool {
        self.is_activating()
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.next_deadline()
    }

    fn tick(&mut self, env: &mut Env<'_>) {
        self.tick(env);
    }

    fn on_topics_changed(&mut self, env: &mut Env<'_>, topics: &ChangedTopics) {
        self.on_topics_changed(env.now);
        let deleted: Vec<&str> = topics.deleted.iter().map(|name| &**name).collect();
        if !deleted.is_empty() || topics.has_ended_grace_period {
            self.on_topics_deleted(env, &deleted);
        }
    }
}

/// Converts `offsets.retention.minutes`, because the coordinator counts time in milliseconds.
const MILLIS_PER_MINUTE: i64 = 60_000;

pub(in crate::broker) fn group_settings(me: NodeId, node: &ResolvedConfig) -> GroupSettings {
    let number = |name| node.number(name);
    let count = |name| usize::try_from(node.number(name)).unwrap_or(usize::MAX);
    let int = |name| i32::try_from(node.number(name)).unwrap_or(i32::MAX);
    GroupSettings {
        node: me,
        initial_rebalance_delay_ms: number(key!("group.initial.rebalance.delay.ms")).unsigned_abs(),
        min_session_timeout_ms: int(key!("group.min.session.timeout.ms")),
        max_session_timeout_ms: int(key!("group.max.session.timeout.ms")),
        max_size: count(key!("group.max.size")),
        offsets_retention_ms: number(key!("offsets.retention.minutes")).saturating_mul(MILLIS_PER_MINUTE),
        offsets_retention_check_ms: number(key!("offsets.retention.check.interval.ms")).unsigned_abs(),
        offset_metadata_max_bytes: count(key!("offset.metadata.max.bytes")),
        consumer: ConsumerSettings {
            session_timeout_ms: number(key!("group.consumer.session.timeout.ms")).unsigned_abs(),
            heartbeat_interval_ms: explicit_value(node, key!("group.consumer.heartbeat.interval.ms")),
            assignment_interval_ms: number(CONSUMER_ASSIGNMENT_INTERVAL).unsigned_abs(),
            max_size: count(key!("group.consumer.max.size")),
            assignors: node.list(key!("group.consumer.assignors")).to_vec(),
            migration: parse_migration(node.text(key!("group.consumer.migration.policy"))),
            regex_refresh_interval_ms: number(key!("group.consumer.regex.refresh.interval.ms")).unsigned_abs(),
        },
        share: ShareSettings {
            session_timeout_ms: number(key!("group.share.session.timeout.ms")).unsigned_abs(),
            heartbeat_interval_ms: explicit_value(node, key!("group.share.heartbeat.interval.ms")),
            max_size: count(key!("group.share.max.size")),
        },
        streams: StreamsSettings {
            session_timeout_ms: number(key!("group.streams.session.timeout.ms")).unsigned_abs(),
            heartbeat_interval_ms: explicit_value(node, key!("group.streams.heartbeat.interval.ms")),
            assignment_interval_ms: number(STREAMS_ASSIGNMENT_INTERVAL).unsigned_abs(),
            initial_rebalance_delay_ms: number(key!("group.streams.initial.rebalance.delay.ms")).unsigned_abs(),
            max_size: count(key!("group.streams.max.size")),
            standby_replicas: count(key!("group.streams.num.standby.replicas")),
        },
    }
}

/// Returns a setting's value, or `None` if it is not set explicitly. The caller can then apply its own default.
fn explicit_value(node: &ResolvedConfig, name: KeyName<i64>) -> Option<u64> {
    (*node.origin(name) != Origin::Default).then(|| node.number(name).unsigned_abs())
}

fn parse_migration(policy: &str) -> MigrationPolicy {
    match policy.to_ascii_lowercase().as_str() {
        "upgrade" => MigrationPolicy::Upgrade,
        "downgrade" => MigrationPolicy::Downgrade,
        "disabled" => MigrationPolicy::Disabled,
        _ => MigrationPolicy::Bidirectional,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::MetadataIndex;
    use crate::metadata::MetadataRecord;
    use crate::metadata::configs::ConfigScope;

    #[test]
    fn assignment_intervals_follow_the_dynamic_configuration() {
        let settings = group_settings(NodeId(1), &ResolvedConfig::default());
        let mut image = Image::default();
        for (key, value, expected) in
            [(CONSUMER_ASSIGNMENT_INTERVAL, "5", [5, 1_000]), (STREAMS_ASSIGNMENT_INTERVAL, "7", [5, 7])]
        {
            let scope = ConfigScope::Cluster;
            let record = MetadataRecord::ConfigSet { scope, key: key.name().into(), value: value.into() };
            image.apply(MetadataIndex(1), &record);
            let consumer = settings.consumer_assignment_interval_ms(&image);
            assert_eq!([consumer, settings.streams_assignment_interval_ms(&image)], expected);
        }
    }

    #[test]
    fn default_initial_rebalance_delay_is_the_reported_one() {
        let node = ResolvedConfig::default();
        assert_eq!(node.number(key!("group.initial.rebalance.delay.ms")), 3_000);
        assert_eq!(group_settings(NodeId(1), &node).initial_rebalance_delay_ms, 3_000);
    }
}
