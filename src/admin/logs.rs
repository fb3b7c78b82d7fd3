//! The `Logs` service, which reports the sizes and offsets of partitions, and deletes their oldest records.
//!
//! The figures come from the partition leaders, which are all asked at once (`peer_services/log_stats.rs`). A leader
//! that does not respond in time only leaves its partitions without figures. Records are deleted with Kafka's
//! DeleteRecords API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::StreamExt;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use tracing::info;

use super::handle::{JoinedNode, NodeHandle};
use super::relay::{Relay, TakesPositions};
use super::session::{RelaySession, list_changes};
use super::topics::{check_not_mirrored, find_topic, visible_topics};
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, Offset, PartitionIndex, TopicId};
use crate::client::{ClientError, KafkaCluster, OffsetSpec, TopicPartition};
use crate::grpc::ResponseStream;
use crate::grpc::admin::logs_server::Logs;
use crate::grpc::admin::{
    DescribeLogsRequest, LogStats, RemoteLogStats, TopicLogs, TrimTopicRequest, TrimmedPartition, TrimmedTopic,
};
use crate::grpc::join_hints;
use crate::grpc::limits::{LOG_STATS_TIMEOUT, MAX_PEER_MESSAGE_BYTES};
use crate::grpc::peer::leader_logs_client::LeaderLogsClient;
use crate::grpc::peer::{LeaderLog, LeaderLogsRequest};
use crate::kafka_wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::topics::Topic;
use crate::peer_transport::{Lane, Peer};
use crate::server::audit::Outcome;
use crate::server::http_auth::{Caller, Limiter};

/// Requests for log sizes that an admin port serves concurrently. Each holds about 200 bytes for each partition.
const MAX_LOG_STATS_READERS: usize = 16;

/// The time for each of the two steps of trimming a topic, planning and deleting. Both fit in one relayed operation.
const TRIM_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The offset in a trim request that stands for the end of the partition, or for the request's timestamp.
const END: i64 = -1;

/// The ids of the topics to query on each broker.
pub(super) type TopicsByLeader = BTreeMap<NodeId, Vec<Bytes>>;

pub(super) struct LogsService {
    node: NodeHandle,
    relay: Arc<Relay>,
    log_readers: Limiter,
}

impl LogsService {
    pub fn new(node: NodeHandle, relay: Arc<Relay>) -> Self {
        let log_readers = Limiter::new("requests_for_log_sizes", MAX_LOG_STATS_READERS);
        Self { node, relay, log_readers }
    }
}

impl Logs for LogsService {
    async fn describe(
        &self,
        request: Request<DescribeLogsRequest>,
    ) -> Result<Response<ResponseStream<TopicLogs>>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        let state = self.node.state()?;
        let image = self.node.image()?;
        let named = request.topic.map(|name| find_topic(&image, &caller, &name).map(|topic| topic.id)).transpose()?;
        let permit = self.log_readers.try_acquire(&caller.principal)?;
        let snapshot = Arc::clone(&image);
        let include_internal = request.include_internal;
        let select = move || {
            let visible = visible_topics(&snapshot, &caller)
                .filter(|it| include_internal || !snapshot.is_internal_topic(&it.name));
            let ids: Vec<TopicId> = named.map_or_else(|| visible.map(|topic| topic.id).collect(), |id| vec![id]);
            (group_by_leader(&snapshot, &ids), ids)
        };
        let (by_leader, ids) = state.worker.call(select).await;
        let topics = collect_logs(state, image, by_leader, ids).await;
        // The stream owns the permit, because a slow reader keeps the figures in memory.
        let topics = self.node.stream_from_worker(topics.into_iter())?.inspect(move |_| {
            let _held = &permit;
        });
        Ok(Response::new(topics.boxed()))
    }

    async fn trim(&self, mut request: Request<TrimTopicRequest>) -> Result<Response<TrimmedTopic>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let trim = request.get_ref();
        caller.require(&image, Operation::Delete, ResourceType::Topic, &trim.name)?;
        let image = self.node.image_for_write(&trim.name).await?;
        check_trim(&image, trim, find_topic(&image, &caller, &trim.name)?)?;
        request.extensions_mut().insert(TakesPositions);
        let trimmed = self.relay.run_session(request, run_trim).await?;
        Ok(Response::new(TrimmedTopic { remote_records: count_remote_records(&image, &trimmed), ..trimmed }))
    }
}

async fn run_trim(session: RelaySession, trim: TrimTopicRequest) -> Result<TrimmedTopic, Status> {
    let kafka = &session.cluster;
    let topic = Text::from(trim.name.as_str());
    let no_response = |_| Status::unavailable("the partition leaders did not respond; no records were deleted");
    let mut partitions = timeout(TRIM_STEP_TIMEOUT, plan_trim(kafka, &topic, &trim)).await.map_err(no_response)??;
    if !trim.validate_only {
        let describe =
            |it: &TrimmedPartition| format!("{}: {} to {}", it.partition, it.old_start_offset, it.start_offset);
        info!(
            event = "topic.trim_started",
            topic = %topic,
            partitions = partitions.len(),
            start_offsets = %list_changes(partitions.iter().map(describe)),
            principal = %session.caller.principal,
            address = %session.caller.address,
            "started deleting the oldest records of a topic"
        );
        let in_doubt = "the records may or may not have been deleted";
        session.begin_change(in_doubt.to_owned());
        let offsets = partitions.iter().map(|it| (it.partition, it.start_offset));
        let mut errors = delete_records(kafka, &topic, offsets.collect()).await;
        for partition in &mut partitions {
            partition.error = errors.remove(&partition.partition).map(|error| format!("{error}; {in_doubt}"));
        }
    }
    for partition in partitions.iter().filter(|partition| partition.error.is_some()) {
        // The error may be a timeout, after which the records can still be deleted.
        session.caller.results.set_partition(&trim.name, partition.partition, Outcome::Unknown);
    }
    Ok(TrimmedTopic { name: trim.name, partitions, validate_only: trim.validate_only, remote_records: 0 })
}

/// Counts the deleted offsets that were in the store according to `image`, which must be from before the deletion.
fn count_remote_records(image: &Image, trimmed: &TrimmedTopic) -> u64 {
    let Some(topic) = image.topics().named(&trimmed.name) else { return 0 };
    let count = |partition: &TrimmedPartition| {
        let segments = image.remote().live_log(topic.id, PartitionIndex(partition.partition))?.segments?;
        u64::try_from(partition.start_offset.min(segments.end.0) - partition.old_start_offset).ok()
    };
    trimmed.partitions.iter().filter(|partition| partition.error.is_none()).filter_map(count).sum()
}

pub(super) fn group_by_leader(image: &Image, ids: &[TopicId]) -> TopicsByLeader {
    let mut by_leader = TopicsByLeader::new();
    for topic in ids.iter().filter_map(|id| image.topics().get(*id)) {
        let leaders: BTreeSet<NodeId> = topic.partitions().filter_map(|(_, it)| it.state.leader).collect();
        let id = Bytes::copy_from_slice(&topic.id.0.0);
        leaders.into_iter().for_each(|leader| by_leader.entry(leader).or_default().push(id.clone()));
    }
    by_leader
}

/// Queries all leaders at once, and returns the figures of the topics in the order of `ids`.
pub(super) async fn collect_logs(
    state: &JoinedNode,
    image: Arc<Image>,
    by_leader: TopicsByLeader,
    ids: Vec<TopicId>,
) -> Vec<TopicLogs> {
    let queries = by_leader.into_iter().map(|(leader, topic_ids)| ask_leader(state, &image, leader, topic_ids));
    let replies = join_all(queries).await;
    state.worker.call(move || merge(&image, &ids, replies)).await
}

/// Returns the figures that `leader` reports, which are none if it is dead or slow.
async fn ask_leader(state: &JoinedNode, image: &Image, leader: NodeId, topic_ids: Vec<Bytes>) -> Vec<LeaderLog> {
    let Some(node) = image.nodes().get(leader) else { return Vec::new() };
    let cluster_id = Bytes::copy_from_slice(&state.services.cluster.id.0.0);
    let describe = |channel| async move {
        let mut client = LeaderLogsClient::new(channel).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
        client.describe(LeaderLogsRequest { cluster_id, topic_ids }).await
    };
    // The catch-up lane has a thread of its own on the broker, so the request delays neither Raft nor clients.
    let peer = Peer::new(&state.world, node.registration.peer_address.as_str(), Lane::CatchUp);
    peer.call(LOG_STATS_TIMEOUT, describe).await.map(|reply| reply.logs).unwrap_or_default()
}

/// Sorts the leaders' figures by topic and partition. If two brokers report a partition, the newer leader counts.
fn merge(image: &Image, ids: &[TopicId], replies: Vec<Vec<LeaderLog>>) -> Vec<TopicLogs> {
    let mut by_topic: BTreeMap<Bytes, Vec<LogStats>> = BTreeMap::new();
    for log in replies.into_iter().flatten() {
        by_topic.entry(log.topic_id).or_default().push(LogStats {
            partition: log.partition,
            leader_epoch: log.leader_epoch,
            size_bytes: log.size_bytes,
            start_offset: log.start_offset,
            end_offset: log.end_offset,
            records_in: log.records_in,
            bytes_in: log.bytes_in,
            bytes_out: log.bytes_out,
            remote: log.remote.map(|remote| RemoteLogStats {
                local_start_offset: remote.local_start_offset,
                end_offset: remote.end_offset,
                size_bytes: remote.size_bytes,
                pending_bytes: remote.pending_bytes,
                pending_ms: remote.pending_ms,
            }),
        });
    }
    let to_message = |topic: &Topic| {
        let mut logs = by_topic.remove(topic.id.0.0.as_slice()).unwrap_or_default();
        logs.retain(|log| topic.partition(PartitionIndex(log.partition)).is_some());
        logs.sort_unstable_by_key(|log| (log.partition, std::cmp::Reverse(log.leader_epoch)));
        logs.dedup_by_key(|log| log.partition);
        let partition_count = topic.partition_count() as u32;
        TopicLogs { name: topic.name.to_string(), topic_id: topic.id.to_string(), partition_count, logs }
    };
    ids.iter().filter_map(|id| image.topics().get(*id)).map(to_message).collect()
}

fn check_trim(image: &Image, trim: &TrimTopicRequest, topic: &Topic) -> Result<(), Status> {
    let name = &topic.name;
    if image.is_internal_topic(name) {
        return Err(Status::failed_precondition(format!("internal topic {name} cannot be trimmed")));
    }
    check_not_mirrored(image, topic, "be trimmed")?;
    if trim.topic_id.as_ref().is_some_and(|id| *id != topic.id.to_string()) {
        return Err(Status::failed_precondition(format!("topic {name} has been deleted and created again")));
    }
    if trim.offsets.is_empty() {
        return Err(Status::invalid_argument("the request names no partition"));
    }
    if trim.offsets.values().any(|offset| *offset < END) || trim.timestamp_ms.is_some_and(|time| time < 0) {
        return Err(Status::invalid_argument("an offset cannot be negative, and a time cannot be before 1970"));
    }
    match trim.offsets.keys().find(|index| **index < 0 || **index as usize >= topic.partition_count()) {
        Some(index) => {
            let message = format!("topic {name} has no partition {index}");
            Err(Status::not_found(join_hints(message, [format!("run `dohle topic describe {name}`")])))
        }
        None => Ok(()),
    }
}

/// Finds each partition's new start offset. Fails unless every leader would accept the deletion.
async fn plan_trim(
    kafka: &KafkaCluster,
    topic: &Text,
    trim: &TrimTopicRequest,
) -> Result<Vec<TrimmedPartition>, Status> {
    kafka.refresh(std::slice::from_ref(topic)).await?;
    let partitions = trim.offsets.keys().map(|index| TopicPartition::new(topic, PartitionIndex(*index)));
    let partitions = partitions.collect::<Vec<_>>();
    let retry_time = TRIM_STEP_TIMEOUT / 2;
    let starts = kafka.offsets(&partitions, OffsetSpec::Earliest, retry_time).await?;
    // The ends are read before the search, so that a record which arrives after the search is never deleted.
    let ends = kafka.offsets(&partitions, OffsetSpec::Latest, retry_time).await?;
    let found = match trim.timestamp_ms {
        Some(time) => kafka.offsets(&partitions, OffsetSpec::Timestamp(WallMillis(time)), retry_time).await?,
        None => BTreeMap::new(),
    };
    let mut planned = Vec::with_capacity(partitions.len());
    for (partition, requested) in partitions.iter().zip(trim.offsets.values()) {
        let (Some(Offset(start)), Some(Offset(end))) = (starts.get(partition).copied(), ends.get(partition).copied())
        else {
            return Err(ClientError::NoResponse.into());
        };
        let offset = match *requested {
            END => found.get(partition).map(|it| it.0).filter(|it| (0..end).contains(it)).unwrap_or(end),
            offset if offset <= end => offset,
            offset => {
                let message = format!("offset {offset} is beyond the end of {partition}, which is {end}");
                let hint = "select partitions with --partition, or delete all records with --all";
                return Err(Status::invalid_argument(join_hints(message, [hint])));
            }
        };
        planned.push(TrimmedPartition {
            partition: partition.index.0,
            old_start_offset: start,
            start_offset: offset.max(start),
            end_offset: end,
            error: None,
        });
    }
    // The topic may have been replaced since this node checked its id, and DeleteRecords uses the name.
    kafka.refresh(std::slice::from_ref(topic)).await?;
    if trim.topic_id.is_some() && trim.topic_id != kafka.topic(topic).map(|it| it.id.to_string()) {
        return Err(Status::failed_precondition(format!("topic {topic} has been deleted and created again")));
    }
    // DeleteRecords has no dry run. Offset 0 deletes nothing, but the leaders make all of their checks.
    match delete_records(kafka, topic, trim.offsets.keys().map(|index| (*index, 0)).collect()).await.pop_first() {
        None => Ok(planned),
        Some((_, error)) if error.code() == Some(ErrorCode::PolicyViolation) => Err(Status::failed_precondition(
            format!("topic {topic} cannot be trimmed, because its cleanup.policy does not include delete"),
        )),
        Some((_, error)) => Err(error.into()),
    }
}

/// Deletes the records before the given offset of each partition. Returns the errors of the partitions that failed.
async fn delete_records(kafka: &KafkaCluster, topic: &Text, offsets: Vec<(i32, i64)>) -> BTreeMap<i32, ClientError> {
    let partition = |index: i32| TopicPartition::new(topic, PartitionIndex(index));
    let mut errors: BTreeMap<i32, ClientError> = BTreeMap::new();
    let mut by_leader: BTreeMap<NodeId, Vec<DeleteRecordsPartition>> = BTreeMap::new();
    for (partition_index, offset) in offsets {
        // A partition counts as failed until its leader confirms the deletion.
        errors.insert(partition_index, ClientError::NoLeader(partition(partition_index).to_string()));
        if let Some(leader) = kafka.leader(&partition(partition_index)) {
            let item = DeleteRecordsPartition { partition_index, offset, ..Default::default() };
            by_leader.entry(leader.node).or_default().push(item);
        }
    }
    let send = |(leader, partitions): (NodeId, Vec<DeleteRecordsPartition>)| async move {
        let indexes: Vec<i32> = partitions.iter().map(|it| it.partition_index).collect();
        let topics = vec![DeleteRecordsTopic { name: topic.clone(), partitions, ..Default::default() }];
        let timeout_ms = (TRIM_STEP_TIMEOUT / 2).as_millis() as i32;
        let request = DeleteRecordsRequest { topics, timeout_ms, ..Default::default() };
        (indexes, async { kafka.dial(leader).await?.call(&request, TRIM_STEP_TIMEOUT).await }.await)
    };
    for (indexes, response) in join_all(by_leader.into_iter().map(send)).await {
        let results = match response {
            Ok(response) => response.topics.into_iter().flat_map(|topic| topic.partitions),
            Err(error) => {
                errors.extend(indexes.into_iter().map(|index| (index, error.clone())));
                continue;
            }
        };
        for result in results {
            let index = result.partition_index;
            let code = result.error_code;
            errors.remove(&index);
            if code.is_error() {
                let resource = partition(index).to_string();
                let message = code.message().to_owned();
                errors.insert(index, ClientError::Rejected { resource, code, message });
            }
        }
    }
    errors
}
