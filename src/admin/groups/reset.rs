//! Previews or changes the committed offsets of a group that has no members.

use std::collections::{BTreeMap, BTreeSet};

use tonic::Status;
use tracing::info;

use super::lookup::{change_inactive, ensure_inactive, find, require_group};
use crate::admin::limits::RELAY_RETRY_TIMEOUT;
use crate::admin::session::{RelaySession, list_changes};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::quote::excerpt;
use crate::client::{Coordinator, GroupView, LogRange, ResetTarget, TopicPartition};
use crate::grpc::admin::reset_group_request::Target;
use crate::grpc::admin::{GroupOffset, GroupReset, OffsetChange, PartitionSelector, ResetGroupRequest};
use crate::grpc::join_hints;
use crate::kafka_wire::Text;
use crate::metadata::acls::{Operation, ResourceType};

type Committed = BTreeMap<TopicPartition, Offset>;

pub(super) async fn run(session: RelaySession, mut request: ResetGroupRequest) -> Result<GroupReset, Status> {
    let exact = take_exact_offsets(&mut request)?;
    let target = request.target.filter(|target| !matches!(target, Target::ToEarliest(false) | Target::ToLatest(false)));
    let Some(target) = target.filter(|_| request.all_topics == request.topics.is_empty()) else {
        return Err(Status::invalid_argument("a reset needs a target, and either `topics` or `all_topics`"));
    };
    session.require(Operation::Read, ResourceType::Group, &request.group)?;
    let group = match request.all_topics {
        true => Some(require_group(&session, &request.group).await?),
        false => find(&session, &request.group).await?,
    };
    group.as_ref().map_or(Ok(()), ensure_inactive)?;
    let is_new_group = group.is_none();
    let is_share_group = group.as_ref().is_some_and(GroupView::is_share_group);
    let committed = group.map(|group| group.committed).unwrap_or_default();
    let selected = find_partitions(&session, &request, &committed).await?;
    let ranges = session.cluster.fetch_ranges(&selected, to_reset_target(target), RELAY_RETRY_TIMEOUT).await?;
    let changes = ranges.into_iter().map(|(partition, log)| {
        let target = exact.get(&partition).map_or(target, |offset| Target::ToOffset(offset.0));
        plan(target, &partition, &committed, log)
    });
    let partitions = changes.collect::<Result<Vec<OffsetChange>, Status>>()?;
    if !request.validate_only {
        session.begin_change("the offsets may or may not have been reset".to_owned());
        let log = |outcome| {
            info!(
                event = "admin.group_offsets_reset",
                group = %request.group.escape_debug(),
                to = %if exact.is_empty() { format!("{target:?}") } else { "Offsets".to_owned() },
                partitions = partitions.len(),
                offsets = %list_changes(partitions.iter().map(describe_change)),
                outcome,
                principal = %session.caller.principal,
                address = %session.caller.address,
                "reset the offsets of a consumer group"
            );
        };
        execute(&session, &request.group, is_share_group, &partitions, log).await?;
    }
    Ok(GroupReset { group: request.group, executed: !request.validate_only, is_new_group, partitions })
}

/// Removes the request's explicit offsets and returns them. The request then selects their partitions instead.
fn take_exact_offsets(request: &mut ResetGroupRequest) -> Result<Committed, Status> {
    if !request.offsets.is_empty() && (request.target.is_some() || !request.topics.is_empty()) {
        return Err(Status::invalid_argument("`offsets` cannot be combined with a target or with `topics`"));
    }
    let mut exact = Committed::new();
    for GroupOffset { topic, partition, offset } in std::mem::take(&mut request.offsets) {
        exact.insert(TopicPartition::new(&Text::from(topic.as_str()), PartitionIndex(partition)), Offset(offset));
        request.topics.push(PartitionSelector { topic, partitions: vec![partition] });
        request.target = Some(Target::ToOffset(offset));
    }
    Ok(exact)
}

fn to_reset_target(target: Target) -> ResetTarget {
    match target {
        Target::ToEarliest(_) => ResetTarget::Earliest,
        Target::ToLatest(_) => ResetTarget::Latest,
        Target::ToOffset(offset) => ResetTarget::Offset(offset),
        Target::ShiftBy(by) => ResetTarget::Shift(by),
        Target::ToTimestampMs(time) => ResetTarget::Time(WallMillis(time)),
    }
}

fn describe_change(OffsetChange { topic, partition, before, after, .. }: &OffsetChange) -> String {
    format!("{topic}-{partition}: {} to {after}", before.map_or_else(|| "none".to_owned(), |it| it.to_string()))
}

async fn execute(
    session: &RelaySession,
    group: &str,
    is_share_group: bool,
    changes: &[OffsetChange],
    log: impl Fn(&'static str),
) -> Result<(), Status> {
    let offset = |change: &OffsetChange| {
        let partition = TopicPartition::new(&Text::from(change.topic.as_str()), PartitionIndex(change.partition));
        (partition, Offset(change.after))
    };
    let group = Text::from(group);
    let offsets: BTreeMap<_, _> = changes.iter().map(offset).collect();
    let commit = async |coordinator: &Coordinator| match is_share_group {
        true => coordinator.restart_at(&group, offsets.clone()).await,
        false => coordinator.commit(&group, offsets.clone()).await,
    };
    let result = change_inactive(session, &group, commit, log).await;
    result.map_err(|error| error.into_status(&group, is_share_group, ""))
}

/// Returns the partitions that the request selects, and checks that the caller may read their topics.
async fn find_partitions(
    session: &RelaySession,
    request: &ResetGroupRequest,
    committed: &Committed,
) -> Result<Vec<TopicPartition>, Status> {
    if request.all_topics && committed.is_empty() {
        let message = "the group has no committed offsets";
        return Err(Status::invalid_argument(join_hints(message, ["select topics with --topic"])));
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
    let topic = Text::from(selector.topic.as_str());
    let name = excerpt(&selector.topic);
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
    let Some(after) = to_reset_target(target).new_offset(log, before) else {
        let message = format!("cannot shift {partition}: the group has no committed offset for it");
        let hint = "use --to-earliest, --to-latest or --to-offset instead";
        return Err(Status::invalid_argument(join_hints(message, [hint])));
    };
    let topic = partition.topic.to_string();
    let partition = partition.index.0;
    Ok(OffsetChange { topic, partition, before, after, lag: log.end - after })
}
