//! The cores that shards run, and what each of them is given.

use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;

use super::alarm::ChangedTopics;
use super::settings::group_settings;
use super::{CONSUMER_OFFSETS, InternalTopic};
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId};
use crate::base::limits::GROUP_MEMORY_WARNING_INTERVAL_MS;
use crate::base::time::Millis;
use crate::config::Resolved;
use crate::coordinator::group::{Env, GroupSettings, Groups, MemberBudget, Response};
use crate::coordinator::{Answer, CoordinatorLog};
use crate::metadata::Image;
use crate::partition::{BrokerContext, Moment};
use crate::wire::DecodeError;

const MEMBER_MEMORY: &str = "dohle.group.member.memory.bytes";

/// A coordinator's core: a state that is what replaying a partition of its topic makes of it.
pub trait Core: Default + Send + 'static {
    const TOPIC: &'static InternalTopic;
    /// What it needs besides what every core is given: its settings, for one.
    type Context: Send + Sync + 'static;
    /// The outside as its methods take it, for the time of one step.
    type Env<'a>;
    /// What requests that have waited are answered.
    type Response: Send + 'static;

    /// Has it do something.
    fn step<T>(&mut self, step: Step<'_, Self>, act: impl FnOnce(&mut Self, &mut Self::Env<'_>) -> T) -> T;

    /// Takes in a record of the log.
    fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError>;

    /// Takes in a record that belongs to a producer's transaction: it counts once that is committed.
    fn replay_in_transaction(
        &mut self,
        _at: Offset,
        _producer: ProducerId,
        _key: &[u8],
        _value: Option<&[u8]>,
    ) -> Result<(), DecodeError> {
        Ok(()) // only offsets are written so
    }

    /// Takes in the marker that has ended a producer's transaction.
    fn replay_marker(&mut self, _at: Offset, _producer: ProducerId, _is_commit: bool) {}

    /// All of the log is replayed, and this node leads.
    fn take_over(&mut self, env: &mut Self::Env<'_>);

    /// When `tick` has something to do next.
    fn next_deadline(&self) -> Option<Millis>;

    fn tick(&mut self, env: &mut Self::Env<'_>);

    /// Topics were created, deleted or have grown.
    fn on_topics(&mut self, _env: &mut Self::Env<'_>, _topics: &ChangedTopics) {}
}

/// What a shard gives its core for one step.
pub struct Step<'a, C: Core> {
    pub broker: &'a BrokerContext,
    pub context: &'a C::Context,
    pub image: &'a Image,
    pub moment: Moment,
    pub partition: PartitionIndex,
    /// In which the shard was loaded and writes.
    pub epoch: LeaderEpoch,
    pub log: &'a mut dyn CoordinatorLog,
    pub answers: &'a mut Vec<Answer<C::Response>>,
}

/// The resources that all group coordinators of a broker share.
pub struct GroupContext {
    settings: GroupSettings,
    member_budget: MemberBudget,
    /// The earliest time, in ms, at which an exhausted budget is logged again.
    next_warning_ms: AtomicU64,
}

impl GroupContext {
    pub(in crate::broker) fn new(node: &Resolved) -> Self {
        let member_budget = MemberBudget::new(usize::try_from(node.number(MEMBER_MEMORY)).unwrap_or(usize::MAX));
        Self { settings: group_settings(node), member_budget, next_warning_ms: AtomicU64::new(0) }
    }

    fn log_rejections(&self, now: Millis) {
        if self.member_budget.take_rejection() && now.0 >= self.next_warning_ms.load(Ordering::Relaxed) {
            self.next_warning_ms.store(now.plus(GROUP_MEMORY_WARNING_INTERVAL_MS).0, Ordering::Relaxed);
            warn!(
                event = "coordinator.member_memory_exhausted",
                used_bytes = self.member_budget.used_bytes(),
                setting = MEMBER_MEMORY,
                "rejected a group member because the memory for members is exhausted"
            );
        }
    }
}

impl Core for Groups {
    const TOPIC: &'static InternalTopic = &CONSUMER_OFFSETS;
    type Context = GroupContext;
    type Env<'a> = Env<'a>;
    type Response = Response;

    fn step<T>(&mut self, step: Step<'_, Self>, act: impl FnOnce(&mut Self, &mut Env<'_>) -> T) -> T {
        let mut env = Env {
            now: step.moment.now,
            wall: step.moment.wall,
            image: step.image,
            settings: &step.context.settings,
            member_budget: &step.context.member_budget,
            log: step.log,
            new_id: &mut || step.broker.world.entropy.uuid(),
            answers: step.answers,
        };
        let outcome = act(self, &mut env);
        step.context.log_rejections(step.moment.now);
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

    fn take_over(&mut self, env: &mut Env<'_>) {
        self.take_over(env);
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.next_deadline()
    }

    fn tick(&mut self, env: &mut Env<'_>) {
        self.tick(env);
    }

    fn on_topics(&mut self, env: &mut Env<'_>, topics: &ChangedTopics) {
        self.topics_changed();
        let deleted: Vec<_> = topics.deleted.iter().map(|(id, name)| (*id, name.as_ref())).collect();
        if !deleted.is_empty() {
            self.topics_deleted(env, &deleted);
        }
    }
}
