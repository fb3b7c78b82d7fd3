//! Previews or changes the committed offsets of a group that has no members.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Status;
use tracing::info;

use super::lookup::{ensure_inactive, find, require_group};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::limits::RELAY_RETRY_TIMEOUT;
use crate::client::{Coordinator, KafkaCluster, OffsetSpec, TopicPartition};
use crate::metadata::acls::{Operation, ResourceType};
use crate::rpc::admin::reset_group_request::Target;
use crate::rpc::admin::{GroupReset, OffsetChange, PartitionSelector, ResetGroupRequest};
use crate::server::grpc::admin::session::{RelaySession, check_name_count};
use crate::wire::Text;

type Committed = BTreeMap<TopicPartition, Offset>;

/// The start and end offsets of a partition's log, as reported by the partition's leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogRange {
    pub(super) start: i64,
    pub(super) end: i64,
    /// The first offset at or after the requested timestamp. `None` if no time was requested or no record matches.
    pub(super) offset_at_time: Option<i64>,
}

pub(super) async fn run(session: RelaySession, request: ResetGroupRequest) -> Result<GroupReset, Status> {
    let target = request.target.filter(|target| !matches!(target, Target::ToEarliest(false) | Target::ToLatest(false)));
    let Some(target) = target.filter(|_| request.all_topics == request.topics.is_empty()) else {
        return Err(Status::invalid_argument("a reset needs a target, and either `topics` or `all_topics`"));
    };
    check_name_count(request.topics.len(), "topics")?;
    session.require(Operation::Read, ResourceType::Group, &request.group)?;
    let group = match request.all_topics {
        true => Some(require_group(&session, &request.group).await?),
        false => find(&session, &request.group).await?,
    };
    group.as_ref().map_or(Ok(()), ensure_inactive)?;
    let is_new_group = group.is_none();
    let committed = group.map(|group| group.committed).unwrap_or_default();
    let time = if let Target::ToTimestampMs(time) = target { Some(WallMillis(time.max(0))) } else { None };
    let ranges = fetch_ranges(&session.cluster, &find_partitions(&session, &request, &committed).await?, time).await?;
    let changes = ranges.into_iter().map(|(partition, log)| plan(target, &partition, &committed, log));
    let partitions = changes.collect::<Result<Vec<OffsetChange>, Status>>()?;
    if !request.validate_only {
        execute(&session.cluster, &request.group, &partitions).await?;
        info!(
            event = "admin.group_offsets_reset",
            group = %request.group.escape_debug(),
            to = ?target,
            partitions = partitions.len(),
            principal = %session.caller.principal,
            address = %session.caller.address,
            "reset the offsets of a consumer group"
        );
    }
    Ok(GroupReset { group: request.group, executed: !request.validate_only, is_new_group, partitions })
}

async fn fetch_ranges(
    cluster: &KafkaCluster,
    partitions: &[TopicPartition],
    timestamp: Option<WallMillis>,
) -> Result<BTreeMap<TopicPartition, LogRange>, Status> {
    let offsets = async |spec| cluster.offsets(partitions, spec, RELAY_RETRY_TIMEOUT).await;
    let (starts, mut ends) = (offsets(OffsetSpec::Earliest).await?, offsets(OffsetSpec::Latest).await?);
    let found = match timestamp {
        Some(time) => offsets(OffsetSpec::Timestamp(time)).await?,
        None => BTreeMap::new(),
    };
    let log = |(partition, start): (TopicPartition, Offset)| {
        let offset_at_time = found.get(&partition).map(|offset| offset.0).filter(|offset| *offset >= 0);
        let end = ends.remove(&partition).unwrap_or(start).max(start);
        (partition, LogRange { start: start.0, end: end.0, offset_at_time })
    };
    Ok(starts.into_iter().map(log).collect())
}

async fn execute(cluster: &KafkaCluster, group: &str, changes: &[OffsetChange]) -> Result<(), Status> {
    let offset = |change: &OffsetChange| {
        let partition = TopicPartition::new(&Text::from(change.topic.as_str()), PartitionIndex(change.partition));
        (partition, Offset(change.after))
    };
    let (group, offsets): (_, BTreeMap<_, _>) = (Text::from(group), changes.iter().map(offset).collect());
    let commit = async |coordinator: &Coordinator| coordinator.commit(&group, offsets.clone()).await;
    Ok(cluster.with_coordinator(&group, RELAY_RETRY_TIMEOUT, commit).await?)
}

/// Returns the partitions that the request selects, and checks that the caller may read their topics.
async fn find_partitions(
    session: &RelaySession,
    request: &ResetGroupRequest,
    committed: &Committed,
) -> Result<Vec<TopicPartition>, Status> {
    if request.all_topics && committed.is_empty() {
        return Err(Status::invalid_argument("the group has no committed offsets\nhint: select topics with --topic"));
    }
    let mut partitions: BTreeSet<TopicPartition> = committed.keys().filter(|_| request.all_topics).cloned().collect();
    let named = request.topics.iter().map(|selector| Text::from(selector.topic.as_str()));
    let topics: BTreeSet<Text> = named.chain(partitions.iter().map(|partition| partition.topic.clone())).collect();
    topics.iter().try_for_each(|topic| session.require(Operation::Read, ResourceType::Topic, topic))?;
    session.cluster.refresh(&Vec::from_iter(topics)).await?;
    for selector in &request.topics {
        let count = session.cluster.topic(&selector.topic).map(|topic| topic.partitions.len() as i32);
        partitions.extend(select(selector, count)?);
    }
    Ok(partitions.into_iter().collect())
}

/// Returns the partitions that `selector` names. `count` is the topic's number of partitions, if the topic exists.
pub(super) fn select(selector: &PartitionSelector, count: Option<i32>) -> Result<Vec<TopicPartition>, Status> {
    let (topic, name) = (Text::from(selector.topic.as_str()), selector.topic.escape_debug());
    let all = 0..count.ok_or_else(|| Status::not_found(format!("topic {name} does not exist")))?;
    if let Some(index) = selector.partitions.iter().find(|index| !all.contains(*index)) {
        return Err(Status::not_found(format!("topic {name} has no partition {index}")));
    }
    let indexes: BTreeSet<i32> =
        if selector.partitions.is_empty() { all.collect() } else { selector.partitions.iter().copied().collect() };
    Ok(indexes.into_iter().map(|index| TopicPartition::new(&topic, PartitionIndex(index))).collect())
}

/// Computes the offset change for one partition.
fn plan(
    target: Target,
    partition: &TopicPartition,
    committed: &Committed,
    log: LogRange,
) -> Result<OffsetChange, Status> {
    let before = committed.get(partition).map(|offset| offset.0);
    let Some(after) = new_offset(target, log, before) else {
        return Err(Status::invalid_argument(format!(
            "cannot shift {partition}: the group has no committed offset for it\nhint: use --to-earliest, \
             --to-latest or --to-offset instead"
        )));
    };
    let (topic, partition) = (partition.topic.to_string(), partition.index.0);
    Ok(OffsetChange { topic, partition, before, after, lag: log.end - after })
}

/// Returns the new offset, clamped to the log's range, or `None` for a shift without a committed offset.
pub(super) fn new_offset(target: Target, log: LogRange, committed: Option<i64>) -> Option<i64> {
    let wanted = match target {
        Target::ToEarliest(_) => log.start,
        Target::ToLatest(_) => log.end,
        Target::ToOffset(offset) => offset,
        Target::ShiftBy(by) => committed?.saturating_add(by),
        Target::ToTimestampMs(_) => log.offset_at_time.unwrap_or(log.end),
    };
    Some(wanted.clamp(log.start, log.end))
}
