//! Collects a list from all coordinators, and finds out whether it is complete.
//!
//! A broker lists the groups or transactions of the internal partitions that it leads, but does not report which those
//! are. A partition that has no leader, or that moves between two responses, would therefore be left out unnoticed.
//! It counts as covered only if one broker has led it in the same epoch before and after its response.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Response;
use tonic::metadata::MetadataValue;

use super::limits::RELAY_RETRY_TIMEOUT;
use super::session::RelaySession;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex};
use crate::client::{ClientError, Coordinator};
use crate::grpc::INCOMPLETE_HEADER;
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use crate::metadata::acls::{Operation, ResourceType};

/// How often an incomplete list is requested again, and after what delay. This outlasts a change of leaders, but does
/// not keep the caller waiting for a partition that stays offline.
const MAX_REPEATS: usize = 4;
const REPEAT_DELAY: Duration = Duration::from_millis(500);

/// How long a broker may take to report which partitions it leads.
const METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// The items of the coordinators that responded.
pub(super) struct CoordinatorList<T> {
    pub items: Vec<T>,
    /// Whether those coordinators covered every partition of the internal topic.
    pub is_complete: bool,
}

/// Wraps the stream of a list in a response, and marks that if the list is incomplete.
pub(super) fn respond<S>(stream: S, is_complete: bool) -> Response<S> {
    let mut response = Response::new(stream);
    if !is_complete {
        response.metadata_mut().insert(INCOMPLETE_HEADER, MetadataValue::from_static("true"));
    }
    response
}

/// Runs `operation` on every broker. Repeats that a few times if they did not cover all of the internal `topic`.
pub(super) async fn collect<T>(
    session: &RelaySession,
    topic: &str,
    operation: impl AsyncFn(&Coordinator) -> Result<Vec<T>, ClientError>,
) -> Result<CoordinatorList<T>, ClientError> {
    let deadline = Instant::now() + RELAY_RETRY_TIMEOUT;
    let mut list = Box::pin(collect_once(session, topic, &operation, deadline)).await?;
    for _ in 0..MAX_REPEATS {
        if list.is_complete || Instant::now() + REPEAT_DELAY >= deadline {
            break;
        }
        sleep(REPEAT_DELAY).await;
        list = Box::pin(collect_once(session, topic, &operation, deadline)).await?;
    }
    Ok(list)
}

async fn collect_once<T>(
    session: &RelaySession,
    topic: &str,
    operation: &impl AsyncFn(&Coordinator) -> Result<Vec<T>, ClientError>,
    deadline: Instant,
) -> Result<CoordinatorList<T>, ClientError> {
    let partition_count = session.image.topics().named(topic).map_or(0, |topic| topic.partition_count());
    let query = async |coordinator: &Coordinator| {
        let before = find_led_partitions(session, topic, coordinator).await?;
        let items = operation(coordinator).await?;
        let after = find_led_partitions(session, topic, coordinator).await?;
        let covered: Vec<PartitionIndex> = before.intersection(&after).map(|(index, _)| *index).collect();
        Ok::<_, ClientError>(vec![(items, covered)])
    };
    let timeout = deadline.saturating_duration_since(Instant::now());
    let responses = session.cluster.with_all_coordinators(timeout, query).await?;

    let mut items = Vec::new();
    let mut covered = BTreeSet::new();
    for (broker_items, partitions) in responses {
        items.extend(broker_items);
        covered.extend(partitions);
    }
    Ok(CoordinatorList { items, is_complete: covered.len() >= partition_count })
}

/// Returns the partitions of `topic` that a broker leads now, with their leader epochs.
async fn find_led_partitions(
    session: &RelaySession,
    topic: &str,
    coordinator: &Coordinator,
) -> Result<BTreeSet<(PartitionIndex, LeaderEpoch)>, ClientError> {
    let mut led = BTreeSet::new();
    let image = session.latest_image();
    let Some(known) = image.topics().named(topic) else { return Ok(led) };
    let broker = session.cluster.brokers().into_iter().find(|(_, address)| address == coordinator.address());
    let Some((node, _)) = broker else { return Ok(led) };

    // The broker would refuse the request, and audit a denial. This node's metadata differs from the broker's only
    // while one of them lags.
    if !session.caller.may(&image, Operation::Describe, ResourceType::Topic, topic) {
        let partitions = known.partitions().filter(|(_, partition)| partition.state.leader == Some(node));
        return Ok(partitions.map(|(index, partition)| (index, partition.state.leader_epoch)).collect());
    }

    let topics = Some(vec![MetadataRequestTopic { name: Some(topic.into()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let response = coordinator.connection().call(&request, METADATA_TIMEOUT).await?;
    for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
        if NodeId(partition.leader_id) == node {
            led.insert((PartitionIndex(partition.partition_index), LeaderEpoch(partition.leader_epoch)));
        }
    }
    Ok(led)
}
