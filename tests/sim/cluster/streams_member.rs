//! A member of a streams group (KIP-1071), which stands for one thread of a Kafka Streams process.
//!
//! ```text
//!   topic `t` ─► subtopology 0 ─► repartition topic ─► subtopology 1
//!                     │                                     │
//!                 changelog                             changelog
//! ```
//!
//! The broker creates the three internal topics, which stay empty. The active tasks of subtopology 0 consume and commit
//! like any other member (`members.rs`). The other tasks are only held, so that the assignor has enough of them to move
//! between the threads of a process. `tasks.rs` checks who holds them.
//!
//! Like Kafka's client, a member sends its topology only when it joins, and its tasks only after a change or a failure.
//! It keeps its tasks while it looks for a new coordinator, and keeps its member id when it is fenced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dohle::base::ids::PartitionIndex;
use dohle::client::{BrokerConnection, ClientError};
use dohle::kafka_wire::messages::streams_group_heartbeat::{
    KeyValue, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TaskIds, TopicInfo, Topology,
};
use dohle::kafka_wire::{ErrorCode, Text};
use tokio::time::{Instant, sleep};

use super::consumer_member::{JOIN_EPOCH, LEAVE_EPOCH};
use super::groups::Positions;
use super::members::{GROUP, GroupSession, Member, REQUEST_TIMEOUT, check_code};
use super::tasks::{Task, Tasks, process_of};
use super::{Phase, TOPIC};
use crate::runner::Coverage;

/// The minimum activity that runs of the streams suite must show.
pub const COVERAGE: Coverage = Coverage {
    min_per_run: &[
        ("acknowledged", 200),
        ("leader changes", 1),
        ("simulated seconds", 30),
        ("committed transactions", 10),
        ("active tasks", 6),
        ("standby tasks", 1),
    ],
    required_in_set: &["aborted transactions", "stale task commits", "repeated heartbeats", "streams rejoins"],
};

/// The node settings that give each task a standby, and let silent members expire within a run.
pub const NODE_SETTINGS: [&str; 4] = [
    "group.streams.num.standby.replicas=1",
    "group.streams.initial.rebalance.delay.ms=200",
    "group.streams.min.session.timeout.ms=1000",
    "group.streams.session.timeout.ms=2000",
];

const INPUT_CHANGELOG: &str = "group-input-changelog";
const REPARTITION: &str = "group-totals-repartition";
const TOTALS_CHANGELOG: &str = "group-totals-changelog";
pub const INTERNAL_TOPICS: [&str; 3] = [INPUT_CHANGELOG, REPARTITION, TOTALS_CHANGELOG];

/// The rebalance timeout, which is Kafka's default. It must never expire, because the checks assume that a member keeps
/// its tasks for as long as its session lasts.
const REBALANCE_MS: i32 = 300_000;
/// How long a member repeats a heartbeat before it gives up its tasks and is replaced.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl Member<'_> {
    /// Joins the group, with a new member id unless the member has kept one.
    pub async fn join_streams(&mut self, coordinator: BrokerConnection) -> Result<GroupSession, ClientError> {
        self.knows_task_epochs = self.id.is_empty();
        if self.id.is_empty() {
            self.id = self.new_id();
        } else {
            self.cluster.group().tasks.count("streams rejoins", 1);
        }
        let mut session = GroupSession::new(coordinator, JOIN_EPOCH, Positions::new());
        self.heartbeat_streams(&mut session).await?;
        Ok(session)
    }

    /// Sends heartbeats until the member has reported the tasks that it was assigned. Returns whether they changed.
    pub async fn heartbeat_streams(&mut self, session: &mut GroupSession) -> Result<bool, ClientError> {
        let mut has_changed = false;
        loop {
            let (response, sent) = self.exchange_heartbeat(session, has_changed).await?;
            session.generation = response.member_epoch;
            let Some(assigned) = assigned_tasks(&response).filter(|assigned| *assigned != session.tasks) else {
                self.record_tasks(session, sent);
                return Ok(has_changed);
            };
            self.log(format_args!("is member {} in epoch {} and holds {assigned:?}", self.id, session.generation));
            self.reconcile_tasks(session, assigned, sent).await?;
            has_changed = true;
        }
    }

    /// Repeats a heartbeat until it succeeds. Returns the response, and the time at which its request was sent.
    async fn exchange_heartbeat(
        &mut self,
        session: &mut GroupSession,
        mut with_tasks: bool,
    ) -> Result<(StreamsGroupHeartbeatResponse, Instant), ClientError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let sent = Instant::now();
            let request = self.streams_request(session, with_tasks);
            let error = match self.send_streams_heartbeat(&session.coordinator, &request).await {
                Ok(response) => return Ok((response, sent)),
                Err(error) => error,
            };
            self.knows_task_epochs = false;

            // A join is not repeated. If the first one arrived late, it would report that the member has no tasks.
            if !error.is_retriable() || session.generation == JOIN_EPOCH || Instant::now() >= deadline {
                return Err(error);
            }

            self.log(format_args!("repeats a heartbeat: {error}"));
            self.cluster.group().tasks.count("repeated heartbeats", 1);
            sleep(RETRY_BACKOFF).await;
            if let Ok(coordinator) = self.find_coordinator().await {
                session.coordinator = coordinator;
            }
            with_tasks = true;
        }
    }

    fn streams_request(&self, session: &GroupSession, with_tasks: bool) -> StreamsGroupHeartbeatRequest {
        let mut request = StreamsGroupHeartbeatRequest {
            group_id: GROUP,
            member_id: self.id.clone(),
            member_epoch: session.generation,
            ..Default::default()
        };
        let is_joining = session.generation == JOIN_EPOCH;
        if is_joining {
            request.topology = Some(topology());
            request.rebalance_timeout_ms = REBALANCE_MS;
            request.process_id = Some(format!("process-{}", process_of(self.slot)).into());
            request.client_tags = Some(Vec::new());
        }
        if is_joining || with_tasks {
            request.active_tasks = Some(encode_tasks(&session.tasks.active));
            request.standby_tasks = Some(encode_tasks(&session.tasks.standby));
            request.warmup_tasks = Some(Vec::new());
        }
        request
    }

    async fn send_streams_heartbeat(
        &self,
        coordinator: &BrokerConnection,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<StreamsGroupHeartbeatResponse, ClientError> {
        let response = coordinator.call(request, REQUEST_TIMEOUT).await?;

        // Kafka Streams stops after these errors, and no fault explains them.
        if matches!(response.error_code, ErrorCode::InvalidRequest | ErrorCode::StreamsInvalidTopology) {
            self.cluster.report_violation(format!("a valid heartbeat was refused: {:?}", response.error_message));
        }
        check_code("StreamsGroupHeartbeat", response.error_code)?;
        Ok(response)
    }

    /// Closes the revoked tasks, and starts the new active ones at their committed offsets.
    async fn reconcile_tasks(
        &self,
        session: &mut GroupSession,
        assigned: Tasks,
        sent: Instant,
    ) -> Result<(), ClientError> {
        // Closing a task takes time, during which a coordinator that does not wait would give it to another member.
        if self.cluster.phase() <= Phase::Faults && !session.tasks.is_subset(&assigned) {
            sleep(Duration::from_millis(self.rng.below(400))).await;
        }

        let inputs = assigned.inputs();
        session.positions.retain(|index, _| inputs.contains(index));
        session.tasks = assigned;
        self.record_tasks(session, sent);

        let new: Vec<_> = inputs.into_iter().filter(|index| !session.positions.contains_key(index)).collect();
        if !new.is_empty() {
            let gained = self.fetch_offsets(&session.coordinator, &new).await?;
            self.commit_with_old_epoch(session, &gained).await?;
            session.positions.extend(gained);
        }
        Ok(())
    }

    /// Checks that the coordinator refuses offsets for tasks that the member has just gained, if they carry an earlier
    /// epoch. Such a commit could be a delayed one, from before another member has owned the tasks.
    async fn commit_with_old_epoch(&self, session: &GroupSession, gained: &Positions) -> Result<(), ClientError> {
        let old_epoch = session.generation - 1;
        if !self.knows_task_epochs || old_epoch <= JOIN_EPOCH {
            return Ok(());
        }

        let response = session.coordinator.call(&self.commit_request(old_epoch, gained), REQUEST_TIMEOUT).await?;
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            match partition.error_code {
                ErrorCode::None => self.cluster.report_violation(format!(
                    "member {} committed for partition {} in epoch {old_epoch}, but gained its task in epoch {}",
                    self.id, partition.partition_index, session.generation
                )),
                ErrorCode::StaleMemberEpoch => self.cluster.group().tasks.count("stale task commits", 1),
                _ => {}
            }
        }
        Ok(())
    }

    /// Records and checks the member's tasks. `sent` is the send time of the last heartbeat, from which the session
    /// timeout is counted.
    fn record_tasks(&self, session: &GroupSession, sent: Instant) {
        let result = self.cluster.group().tasks.on_assigned(self.slot, &session.tasks, self.renew_session(sent));
        self.cluster.check(result);
        self.record_assignment(session, &session.tasks.inputs(), sent);
    }

    pub async fn leave_streams(&self) -> Result<(), ClientError> {
        // A member that has given up its id has left its session to expire.
        if self.id.is_empty() {
            return Ok(());
        }
        let request = StreamsGroupHeartbeatRequest {
            group_id: GROUP,
            member_id: self.id.clone(),
            member_epoch: LEAVE_EPOCH,
            ..Default::default()
        };
        let coordinator = self.find_coordinator().await?;
        self.send_streams_heartbeat(&coordinator, &request).await.map(drop)
    }
}

/// Returns the topology, which leaves the partition counts and replication factors to the broker.
fn topology() -> Topology {
    let internal_topic = |name: &str, cleanup_policy: &str| {
        let policy = KeyValue { key: "cleanup.policy".into(), value: cleanup_policy.into(), ..Default::default() };
        TopicInfo { name: name.into(), topic_configs: vec![policy], ..Default::default() }
    };
    let input = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![Text::from_static(TOPIC)],
        repartition_sink_topics: vec![Text::from_static(REPARTITION)],
        state_changelog_topics: vec![internal_topic(INPUT_CHANGELOG, "compact")],
        ..Default::default()
    };
    let totals = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![internal_topic(REPARTITION, "delete")],
        state_changelog_topics: vec![internal_topic(TOTALS_CHANGELOG, "compact")],
        ..Default::default()
    };
    Topology { subtopologies: vec![input, totals], ..Default::default() }
}

/// Returns the tasks in a response. A response has none if they are unchanged.
fn assigned_tasks(response: &StreamsGroupHeartbeatResponse) -> Option<Tasks> {
    let active = response.active_tasks.as_deref()?;
    let standby = response.standby_tasks.as_deref().expect("a response has the tasks of all roles or of none");
    Some(Tasks { active: decode_tasks(active), standby: decode_tasks(standby) })
}

fn decode_tasks(encoded: &[TaskIds]) -> BTreeSet<Task> {
    let mut tasks = BTreeSet::new();
    for ids in encoded {
        let subtopology: u8 = ids.subtopology_id.parse().expect("the topology numbers its subtopologies");
        tasks.extend(ids.partitions.iter().map(|index| Task { subtopology, partition: PartitionIndex(*index) }));
    }
    tasks
}

fn encode_tasks(tasks: &BTreeSet<Task>) -> Vec<TaskIds> {
    let mut by_subtopology: BTreeMap<u8, Vec<i32>> = BTreeMap::new();
    for task in tasks {
        by_subtopology.entry(task.subtopology).or_default().push(task.partition.0);
    }
    let task_ids = |(subtopology, partitions): (u8, Vec<i32>)| TaskIds {
        subtopology_id: subtopology.to_string().into(),
        partitions,
        ..Default::default()
    };
    by_subtopology.into_iter().map(task_ids).collect()
}
