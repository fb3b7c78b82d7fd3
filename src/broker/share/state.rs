//! Runs the share coordinators, and carries requests to them from other brokers.
//!
//! Brokers use Kafka's messages for this, on the peer port only, with these conventions:
//! - A response has one result for each partition of the request, in the same order.
//! - A response without results means that the coordinator is unavailable.
//! - ShareGroupDescribe lists only the subscribed topics, each under one member, and the owners of those members.
//! - A write that was stored has no error. Its result sets `is_full` if the state must not grow further.
//! - The zero topic id selects all topics of a group for deletion.
//! - A [`StateVersion`] is sent as the state epoch of a reset or a summary, and as the partition of a deletion.

use std::sync::Arc;

use super::ShareGroups;
use super::memory::{WriteResult, decode_write_result, encode_write_result};
use super::reminders::ReminderQueue;
use crate::base::ids::{LeaderEpoch, Offset, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::broker::Broker;
use crate::broker::coordinators::{ChangedTopics, InternalTopic, ShardStateMachine, StepContext, log_rejections};
use crate::broker::peers::requests::PeerRequest;
use crate::config::internal_topics::SHARE_GROUP_STATE;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::share::{
    Env, PartitionKey, Results, ShareCoordinatorShard, StartPosition, StateVersion, StoredState,
};
use crate::coordinator::totals::Totals;
use crate::kafka_wire::internal_topics::share_group_state::share_snapshot::StateBatch;
use crate::kafka_wire::messages::share_group_describe::{
    DescribedGroup, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use crate::kafka_wire::messages::{
    delete_share_group_state as delete, initialize_share_group_state as initialize, read_share_group_state as read,
    read_share_group_state_summary as summary, write_share_group_state as write,
};
use crate::kafka_wire::{DecodeError, ErrorCode, Text};
use crate::partition::Moment;

/// The state epoch with which InitializeShareGroupState only creates missing state.
const CREATE: i32 = -1;

/// Converts state batches between the identical types of different messages.
macro_rules! convert_batches {
    ($batches:expr => $($target:ident)::+) => {
        $batches.into_iter().map(|batch| $($target)::+ {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            delivery_state: batch.delivery_state,
            delivery_count: batch.delivery_count,
            ..Default::default()
        }).collect()
    };
}

/// The resources that all share coordinators of a broker share.
pub struct ShareCoordinatorContext {
    pub reminders: Arc<ReminderQueue>,
    pub totals: Arc<Totals>,
}

impl ShardStateMachine for ShareCoordinatorShard {
    const TOPIC: &'static InternalTopic = &SHARE_GROUP_STATE;
    type Context = ShareCoordinatorContext;
    type Env<'a> = Env<'a>;
    type Response = ();
    type ReplayError = DecodeError;

    fn step<T>(&mut self, step: StepContext<'_, Self>, action: impl FnOnce(&mut Self, &mut Env<'_>) -> T) -> T {
        let Moment { now, wall } = step.moment;
        let mut reminders = Vec::new();
        let totals = &step.context.totals;
        let mut env = Env { now, wall, image: step.image, totals, log: step.log, reminders: &mut reminders };
        let outcome = action(self, &mut env);
        step.context.reminders.push(reminders);
        log_rejections(totals, now);
        outcome
    }

    fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        self.replay(at, key, value)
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

    fn on_topics_changed(&mut self, env: &mut Env<'_>, _topics: &ChangedTopics) {
        self.delete_purged_topics(env);
    }
}

/// Requests to a group's coordinators. Each method returns `None` if the coordinator is unavailable.
impl ShareGroups<'_> {
    async fn call_coordinator<R: PeerRequest>(self, group: &Text, owner: &Owner, request: R) -> Option<R::Response> {
        let coordinator = self.broker.coordinators().find::<ShareCoordinatorShard>(group).await?;
        self.broker.peers().send(coordinator, owner, request).await
    }

    /// See [`GroupCoordinatorShard::list_share_topic_owners`]. A group that does not exist has no members.
    pub(super) async fn list_topic_owners(self, group: &Text, owner: &Owner) -> Option<DescribedGroup> {
        let request = ShareGroupDescribeRequest { group_ids: vec![group.clone()], ..Default::default() };
        let coordinator = self.broker.coordinators().find::<GroupCoordinatorShard>(group).await?;
        self.broker.peers().send(coordinator, owner, request).await?.groups.pop()
    }

    /// See [`ShareCoordinatorShard::read`].
    pub(super) async fn read_state(
        self,
        group: &Text,
        owner: &Owner,
        partitions: impl Iterator<Item = (PartitionKey, LeaderEpoch)>,
    ) -> Option<Vec<Result<StoredState, ErrorCode>>> {
        let topics = partitions.map(|((topic_id, partition), epoch)| {
            let partitions = vec![read::PartitionData { partition, leader_epoch: epoch.0, ..Default::default() }];
            read::ReadStateData { topic_id, partitions, ..Default::default() }
        });
        let request = read::ReadShareGroupStateRequest {
            group_id: group.clone(),
            topics: topics.collect(),
            ..Default::default()
        };
        let count = request.topics.len();
        let response = self.call_coordinator(group, owner, request).await?;
        let results = response.results.into_iter().flat_map(|topic| topic.partitions).map(|result| {
            let read::PartitionResult { error_code, state_epoch, start_offset, offset_epoch, record_epoch, .. } =
                result;
            let state_batches = convert_batches!(result.state_batches => StateBatch);
            let state = StoredState {
                state_epoch,
                start_offset,
                offset_epoch,
                record_epoch,
                state_batches,
                ..Default::default()
            };
            if error_code.is_error() { Err(error_code) } else { Ok(state) }
        });
        collect_exactly(count, results)
    }

    /// See [`ShareCoordinatorShard::write`].
    pub(super) async fn write_state(
        self,
        group: &Text,
        owner: &Owner,
        states: Vec<(PartitionKey, StoredState)>,
    ) -> Option<Vec<WriteResult>> {
        let topics = states.into_iter().map(|((topic_id, partition), state)| {
            let StoredState { state_epoch, leader_epoch, start_offset, record_epoch, state_batches, .. } = state;
            let state_batches = convert_batches!(state_batches => write::StateBatch);
            let data = write::PartitionData {
                partition,
                state_epoch,
                leader_epoch,
                start_offset,
                record_epoch,
                state_batches,
                ..Default::default()
            };
            write::WriteStateData { topic_id, partitions: vec![data], ..Default::default() }
        });
        let request = write::WriteShareGroupStateRequest {
            group_id: group.clone(),
            topics: topics.collect(),
            ..Default::default()
        };
        let count = request.topics.len();
        let response = self.call_coordinator(group, owner, request).await?;
        collect_exactly(count, response.results.iter().flat_map(|topic| &topic.partitions).map(decode_write_result))
    }

    /// See [`ShareCoordinatorShard::initialize`].
    pub(crate) async fn initialize_state(
        self,
        group: &Text,
        owner: &Owner,
        offsets: Vec<(PartitionKey, StartPosition)>,
        reset: Option<StateVersion>,
    ) -> Option<Vec<ErrorCode>> {
        self.send_initialization(owner, build_initialization(group, owner, offsets, reset)).await
    }

    /// Resets a group to the start offsets that a mirror has copied. See [`ShareCoordinatorShard::store_starts`].
    pub(crate) async fn copy_state(
        self,
        group: &Text,
        offsets: Vec<(PartitionKey, StartPosition)>,
        version: StateVersion,
    ) -> Option<Vec<ErrorCode>> {
        let owner = Owner::CLUSTER;
        let mut request = build_initialization(group, &owner, offsets, Some(version));
        request.is_copy = true;
        self.send_initialization(&owner, request).await
    }

    async fn send_initialization(
        self,
        owner: &Owner,
        request: initialize::InitializeShareGroupStateRequest,
    ) -> Option<Vec<ErrorCode>> {
        let group = request.group_id.clone();
        let count = request.topics.len();
        let response = self.call_coordinator(&group, owner, request).await?;
        collect_exactly(count, response.results.iter().flat_map(|topic| &topic.partitions).map(|it| it.error_code))
    }

    /// Deletes a group's state of some topics, or of all if `topics` is `None`. Returns the topics that had state.
    pub(crate) async fn delete_state(
        self,
        group: &Text,
        owner: &Owner,
        topics: Option<Vec<Uuid>>,
        version: StateVersion,
    ) -> Option<Result<Vec<Uuid>, ErrorCode>> {
        let topics = topics.unwrap_or_else(|| vec![Uuid::ZERO]).into_iter();
        let partitions = vec![delete::PartitionData { partition: version.0, ..Default::default() }];
        let topics = topics
            .map(|topic_id| delete::DeleteStateData { topic_id, partitions: partitions.clone(), ..Default::default() })
            .collect();
        let request = delete::DeleteShareGroupStateRequest { group_id: group.clone(), topics, ..Default::default() };
        let mut results = self.call_coordinator(group, owner, request).await?.results;
        if let Some(rejection) = results.pop()?.partitions.pop() {
            return Some(Err(rejection.error_code));
        }
        Some(Ok(results.into_iter().map(|topic| topic.topic_id).collect()))
    }

    /// See [`ShareCoordinatorShard::summarize`].
    pub(crate) async fn summarize_state(
        self,
        group: &Text,
        owner: &Owner,
    ) -> Option<(Vec<(PartitionKey, StoredState)>, StateVersion)> {
        if self.broker.image().topics().named(SHARE_GROUP_STATE.name).is_none() {
            return Some((Vec::new(), StateVersion::of(std::iter::empty()))); // a query must not create the topic
        }
        let request = summary::ReadShareGroupStateSummaryRequest { group_id: group.clone(), ..Default::default() };
        let mut results = self.call_coordinator(group, owner, request).await?.results;
        let version = StateVersion(results.pop()?.partitions.pop()?.state_epoch);
        let states = results.into_iter().flat_map(|topic| {
            topic.partitions.into_iter().map(move |result| {
                let summary::PartitionResult { leader_epoch, start_offset, delivery_complete_count, .. } = result;
                let state = StoredState { leader_epoch, start_offset, delivery_complete_count, ..Default::default() };
                ((topic.topic_id, result.partition), state)
            })
        });
        Some((states.collect(), version))
    }

    /// Runs `action` on the local share coordinator of a group, and waits for the commit. The sender of a request
    /// retries after any error, except for the rejections NON_EMPTY_GROUP and POLICY_VIOLATION.
    async fn run_coordinator<T: Send + 'static>(
        self,
        group: Text,
        action: impl FnOnce(&mut ShareCoordinatorShard, &mut Env<'_>, &Text) -> Results<T> + Send + 'static,
    ) -> Result<Vec<T>, ErrorCode> {
        let shard = self.broker.coordinators().shard::<ShareCoordinatorShard>(&group)?;
        shard.submit(move |coordinator, env| action(coordinator, env, &group)).await?
    }
}

fn build_initialization(
    group: &Text,
    owner: &Owner,
    offsets: Vec<(PartitionKey, StartPosition)>,
    reset: Option<StateVersion>,
) -> initialize::InitializeShareGroupStateRequest {
    let state_epoch = reset.map_or(CREATE, |version| version.0);
    let topics = offsets.into_iter().map(|((topic_id, partition), start)| {
        let start_offset = start.offset.0;
        let offset_epoch = start.epoch.0;
        let data =
            initialize::PartitionData { partition, state_epoch, start_offset, offset_epoch, ..Default::default() };
        initialize::InitializeStateData { topic_id, partitions: vec![data], ..Default::default() }
    });
    initialize::InitializeShareGroupStateRequest {
        group_id: group.clone(),
        owner: owner.as_str().into(),
        topics: topics.collect(),
        ..Default::default()
    }
}

fn collect_exactly<T>(count: usize, results: impl Iterator<Item = T>) -> Option<Vec<T>> {
    Some(results.collect::<Vec<T>>()).filter(|results| results.len() == count)
}

impl PeerRequest for read::ReadShareGroupStateRequest {
    const VERSION: i16 = 0;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> Self::Response {
        let partitions = self.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| ((topic.topic_id, partition.partition), partition.leader_epoch))
        });
        let partitions = partitions.collect();
        let states = broker
            .share_groups()
            .run_coordinator(self.group_id, |it, env, group| it.read(env, group, partitions))
            .await;
        let results = states.into_iter().flatten().map(|state| {
            let result = match state {
                Ok(StoredState { state_epoch, start_offset, offset_epoch, record_epoch, state_batches, .. }) => {
                    let state_batches = convert_batches!(state_batches => read::StateBatch);
                    read::PartitionResult {
                        state_epoch,
                        start_offset,
                        offset_epoch,
                        record_epoch,
                        state_batches,
                        ..Default::default()
                    }
                }
                Err(error_code) => read::PartitionResult { error_code, ..Default::default() },
            };
            read::ReadStateResult { partitions: vec![result], ..Default::default() }
        });
        Self::Response { results: results.collect(), ..Default::default() }
    }
}

impl PeerRequest for write::WriteShareGroupStateRequest {
    const VERSION: i16 = 1;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> Self::Response {
        let mut states = Vec::new();
        for topic in self.topics {
            for data in topic.partitions {
                let write::PartitionData {
                    partition,
                    state_epoch,
                    leader_epoch,
                    start_offset,
                    record_epoch,
                    state_batches,
                    ..
                } = data;
                let state_batches = convert_batches!(state_batches => StateBatch);
                let state = StoredState {
                    state_epoch,
                    leader_epoch,
                    start_offset,
                    record_epoch,
                    state_batches,
                    ..Default::default()
                };
                states.push(((topic.topic_id, partition), state));
            }
        }
        let written =
            broker.share_groups().run_coordinator(self.group_id, |it, env, group| it.write(env, group, states)).await;
        let results = written.into_iter().flatten().map(|result| {
            let result = encode_write_result(&broker.share_groups().set.totals, result);
            write::WriteStateResult { partitions: vec![result], ..Default::default() }
        });
        Self::Response { results: results.collect(), ..Default::default() }
    }
}

impl PeerRequest for initialize::InitializeShareGroupStateRequest {
    const VERSION: i16 = 0;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> Self::Response {
        let epoch = self.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.state_epoch).next();
        let reset = epoch.filter(|epoch| *epoch != CREATE).map(StateVersion);
        let mut offsets = Vec::new();
        for topic in &self.topics {
            for data in &topic.partitions {
                let start = StartPosition { offset: Offset(data.start_offset), epoch: LeaderEpoch(data.offset_epoch) };
                offsets.push(((topic.topic_id, data.partition), start));
            }
        }
        let count = offsets.len();
        let owner = Owner::new(&self.owner);
        let is_copy = self.is_copy;
        let created = broker.share_groups().run_coordinator(self.group_id, move |it, env, group| {
            if is_copy {
                it.store_starts(env, group, &owner, offsets, reset)
            } else {
                it.initialize(env, group, &owner, offsets, reset)
            }
        });
        let created = match created.await {
            Err(rejection @ (ErrorCode::NonEmptyGroup | ErrorCode::PolicyViolation)) => vec![Err(rejection); count],
            created => created.unwrap_or_default(),
        };
        let results = created.into_iter().map(|result| {
            let error_code = result.err().unwrap_or(ErrorCode::None);
            let partitions = vec![initialize::PartitionResult { error_code, ..Default::default() }];
            initialize::InitializeStateResult { partitions, ..Default::default() }
        });
        Self::Response { results: results.collect(), ..Default::default() }
    }
}

/// The results list the topics that had state, followed by an empty result that marks the request as successful. A
/// rejection has only one result, with one partition that holds the error code.
impl PeerRequest for delete::DeleteShareGroupStateRequest {
    const VERSION: i16 = 0;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> Self::Response {
        let mut topics: Vec<Uuid> = self.topics.iter().map(|topic| topic.topic_id).collect();
        topics.sort();
        let Some(first) = self.topics.iter().flat_map(|topic| &topic.partitions).next() else {
            return Self::Response { results: vec![Default::default()], ..Default::default() };
        };
        let version = StateVersion(first.partition);
        let is_selected = move |topic| [Uuid::ZERO, topic].iter().any(|id| topics.binary_search(id).is_ok());
        let deleted = broker
            .share_groups()
            .run_coordinator(self.group_id, move |it, env, group| it.delete(env, group, is_selected, version));
        let mut deleted = match deleted.await {
            Ok(deleted) => deleted,
            Err(error_code @ ErrorCode::NonEmptyGroup) => {
                let partitions = vec![delete::PartitionResult { error_code, ..Default::default() }];
                let rejection = delete::DeleteStateResult { partitions, ..Default::default() };
                return Self::Response { results: vec![rejection], ..Default::default() };
            }
            Err(_) => return Self::Response::default(),
        };
        deleted.dedup_by_key(|(topic, _)| *topic);
        let results =
            deleted.into_iter().map(|(topic_id, _)| delete::DeleteStateResult { topic_id, ..Default::default() });
        Self::Response { results: results.chain([Default::default()]).collect(), ..Default::default() }
    }
}

/// The results list all partitions of the group, followed by a result that holds the version of the group's state.
impl PeerRequest for summary::ReadShareGroupStateSummaryRequest {
    const VERSION: i16 = 1;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> Self::Response {
        let states = broker.share_groups().run_coordinator(self.group_id, |it, _, group| it.summarize(group)).await;
        let Ok(states) = states else { return Self::Response::default() };
        let StateVersion(state_epoch) = StateVersion::of(states.iter().map(|(key, state)| (key, state)));
        let partitions = vec![summary::PartitionResult { state_epoch, ..Default::default() }];
        let last = summary::ReadStateSummaryResult { partitions, ..Default::default() };
        let results = states.into_iter().map(|((topic_id, partition), state)| {
            let StoredState { leader_epoch, start_offset, delivery_complete_count, .. } = state;
            let result = summary::PartitionResult {
                partition,
                leader_epoch,
                start_offset,
                delivery_complete_count,
                ..Default::default()
            };
            summary::ReadStateSummaryResult { topic_id, partitions: vec![result], ..Default::default() }
        });
        Self::Response { results: results.chain([last]).collect(), ..Default::default() }
    }
}

impl PeerRequest for ShareGroupDescribeRequest {
    const VERSION: i16 = 1;

    async fn handle(self, _version: i16, _owner: &Owner, broker: &Broker) -> ShareGroupDescribeResponse {
        let mut groups = Vec::new();
        for id in self.group_ids {
            if let Ok(shard) = broker.coordinators().shard::<GroupCoordinatorShard>(&id) {
                groups.extend(shard.submit(move |groups, env| groups.list_share_topic_owners(env, &id)).await);
            }
        }
        ShareGroupDescribeResponse { groups, ..Default::default() }
    }
}
