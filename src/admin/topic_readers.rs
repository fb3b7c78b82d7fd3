//! Checks that no client has ever read a topic that a restore is about to replace.
//!
//! A consumer that assigns its own partitions is in no group, and can keep a position for any time without sending a
//! request. No broker can know that it has stopped. Each replica therefore remembers whether any client has fetched
//! from it, or has looked up an offset above 0.
//!
//! A replica remembers that only while it is open. A leader or an ISR member cannot restart, fail or move to another
//! broker without a new partition epoch, and no other replica serves consumers. The replicas of a partition that is
//! still in its first partition epoch therefore know its whole history. Any other partition may have been read.
//!
//! A consumer can still start between the check and the moment at which a broker applies the restore. The brokers are
//! therefore queried again afterwards, and the command fails if one of them has been read or does not know. Refusing
//! clients in between would need a time limit, which neither a frozen admin node nor a slow commit would keep.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tonic::Status;

use super::groups::refuse_restore;
use super::handle::{JoinedNode, NodeHandle};
use crate::base::ids::{NodeId, PartitionEpoch, TopicId};
use crate::grpc::controller::client_traffic_client::ClientTrafficClient;
use crate::grpc::controller::{FindReaderRequest, FoundReader};
use crate::grpc::sentences::advise_late_consumers;
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;
use crate::metadata::partitions::PartitionState;
use crate::metadata::topics::Topic;
use crate::peer_transport::{Lane, Peer};

/// How long a broker may take to respond. The restore must still have time to finish within the caller's deadline.
const FIND_READER_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if a client has read a topic, or if that is in doubt.
pub(super) async fn ensure_unread(node: NodeHandle, id: TopicId) -> Result<(), Status> {
    let state = node.state()?;
    let image = node.image()?;
    let deleted = || refuse_restore("the topic to replace was deleted during the check for its readers".to_owned());
    let topic = image.topics().get(id).ok_or_else(deleted)?;
    query_replicas(state, &image, topic, false).await?;

    // A broker may have restarted just before it replied. Only metadata that is newer than the replies rules that out.
    if !node.broker()?.sync_metadata().await {
        return Err(node_unavailable("this node cannot reach the active controller"));
    }
    if node.image()?.topics().get(id) != Some(topic) {
        let name = &topic.name;
        return Err(refuse_restore(format!("topic {name} changed during the check for its readers")));
    }
    Ok(())
}

/// Fails if a client has read a topic between [`ensure_unread`] and its replacement, or if that is in doubt.
pub(super) async fn ensure_stayed_unread(node: NodeHandle, id: TopicId) -> Result<(), Status> {
    let image = node.image()?;
    let Some(replaced) = image.restorable().get(id) else {
        return Err(Status::unknown("this node does not list the replaced topic as deleted"));
    };
    query_replicas(node.state()?, &image, &replaced.topic, true).await
}

/// Returns the error for a restore that has taken effect, but has not passed [`ensure_stayed_unread`].
pub(super) fn report_late_reader(name: &str, cause: &Status) -> Status {
    let message = format!(
        "topic {name} was restored, but a consumer may have just started in the replaced topic: {}",
        cause.message()
    );
    Status::unknown(join_hints(message, [advise_late_consumers(name)]))
}

/// Queries all replicas of a topic. The error names one that was read, or a reason for doubt.
async fn query_replicas(state: &JoinedNode, image: &Image, topic: &Topic, is_replaced: bool) -> Result<(), Status> {
    // Once the topic is replaced, it is too late to refuse the restore.
    let fail = |message: String| if is_replaced { Status::unknown(message) } else { refuse_restore(message) };
    let name = &topic.name;
    let undecided = |reason: String| fail(format!("cannot check whether topic {name} was read: {reason}"));

    // Followers serve consumers too, so every replica is queried.
    let mut held: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
    for (index, partition) in topic.partitions() {
        if !is_as_created(&partition.state) {
            return Err(undecided(format!("partition {index} has had a change of its leader or replicas")));
        }
        for broker in partition.replicas.iter() {
            held.entry(*broker).or_default().push(index.0);
        }
    }

    let to_request = |partitions: &[i32]| FindReaderRequest {
        cluster_id: state.services.cluster.encode(),
        topic_id: topic.id.to_string(),
        partitions: partitions.to_vec(),
        is_replaced,
    };
    let questions =
        held.iter().map(|(broker, partitions)| ask_broker(state, image, *broker, to_request(partitions.as_slice())));
    let replies = join_all(questions).await;
    for (broker, reply) in held.keys().zip(replies) {
        let reply = reply.ok_or_else(|| undecided(format!("node {broker} did not respond")))?;
        if let Some(index) = reply.read_partition {
            return Err(fail(format!(
                "a client has read partition {index} of topic {name} or looked up an offset in it, and may still have \
                 a position there"
            )));
        }
        if let Some(index) = reply.closed_partition {
            return Err(undecided(format!("the replica of partition {index} on node {broker} is not open")));
        }
    }
    Ok(())
}

/// Returns whether a partition still has the leader and the replicas with which it began. One that was adopted from
/// stray replicas has an earlier history, and starts with an unclean epoch.
fn is_as_created(state: &PartitionState) -> bool {
    state.partition_epoch == PartitionEpoch(0) && state.unclean_epoch.is_none()
}

/// Returns a broker's reply, or `None` if it is removed, dead or slow.
async fn ask_broker(
    state: &JoinedNode,
    image: &Image,
    broker: NodeId,
    request: FindReaderRequest,
) -> Option<FoundReader> {
    let address = image.nodes().get(broker)?.registration.peer_address.as_str();
    let find = |channel| async move { ClientTrafficClient::new(channel).find_reader(request).await };
    let peer = Peer::new(&state.world, address, Lane::CatchUp);
    peer.call(FIND_READER_TIMEOUT, find).await.ok()
}
