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
//! A consumer could still start between the check and the restore. Three rules prevent that without a clock:
//!
//! 1. The check reserves each unread replica (`partition/readers.rs`), which then gives consumers no records and no
//!    offset above 0. Repeated and concurrent restores share a reservation.
//! 2. The controller commits the restore only if the topic has gained no partition, and all are still in their first
//!    partition epoch. This also covers a replica that has forgotten its readers or its reservation by a restart.
//! 3. A broker that refuses a consumer has the controller raise the epoch of the topic's first partition. The
//!    reservations end once it sees that epoch (`broker/controller_client/reservations.rs`).
//!
//! So either the restore commits first, and no consumer has seen the replaced topic, or the restore fails. If the admin
//! node dies or the restore fails for another reason, the first consumer ends the reservations.
//!
//! No other request gives a consumer a position from the replaced topic. OffsetForLeaderEpoch can only lower one. An
//! offset that a group commits during the command cannot come from a reserved replica, so its sender has chosen it,
//! and could as well have committed it just after the restore. The admin port's group resets, trims and readers
//! with a group take their offsets from the replicas, so they count as consumers (`TakesPositions` in `relay.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tonic::Status;

use super::handle::{JoinedNode, NodeHandle};
use super::rejections::refuse_restore;
use crate::base::ids::{NodeId, TopicId};
use crate::controller::RestoreCondition;
use crate::grpc::controller::client_traffic_client::ClientTrafficClient;
use crate::grpc::controller::{FindReaderRequest, FoundReader};
use crate::metadata::Image;
use crate::metadata::partitions::PartitionState;
use crate::peer_transport::{Lane, Peer};

/// How long a broker may take to respond. The restore must still have time to finish within the caller's deadline.
const FIND_READER_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if a client has read a topic, or if that is in doubt. If `reserve` is set, none can read it afterwards.
///
/// The result holds only if the controller confirms the returned condition when it commits the restore.
pub(super) async fn ensure_unread(node: NodeHandle, id: TopicId, reserve: bool) -> Result<RestoreCondition, Status> {
    let state = node.state()?;
    let image = node.image()?;
    let deleted = || refuse_restore("the topic to replace was deleted during the check for its readers".to_owned());
    let topic = image.topics().get(id).ok_or_else(deleted)?;
    let name = &topic.name;
    let undecided = |reason: String| refuse_restore(format!("cannot check whether topic {name} was read: {reason}"));

    // Followers serve consumers too, so every replica is queried.
    let mut held: BTreeMap<NodeId, Vec<i32>> = BTreeMap::new();
    for (index, partition) in topic.partitions() {
        if !is_as_created(&partition.state) {
            return Err(undecided(format!(
                "partition {index} has had a change of its leader or replicas, or a consumer has cancelled an earlier \
                 restore"
            )));
        }
        for broker in partition.replicas.iter() {
            held.entry(*broker).or_default().push(index.0);
        }
    }

    let to_request = |partitions: &[i32]| FindReaderRequest {
        cluster_id: state.services.cluster.encode(),
        topic_id: topic.id.to_string(),
        partitions: partitions.to_vec(),
        reserve,
    };
    let questions =
        held.iter().map(|(broker, partitions)| ask_broker(state, &image, *broker, to_request(partitions.as_slice())));
    let replies = join_all(questions).await;
    for (broker, reply) in held.keys().zip(replies) {
        let reply = reply.ok_or_else(|| undecided(format!("node {broker} did not respond")))?;
        if let Some(index) = reply.read_partition {
            return Err(refuse_restore(format!(
                "a client has read partition {index} of topic {name} or looked up an offset in it, and may still have \
                 a position there"
            )));
        }
        if let Some(index) = reply.closed_partition {
            return Err(undecided(format!("the replica of partition {index} on node {broker} is not open")));
        }
    }
    Ok(RestoreCondition::StillUnread { partitions: topic.partition_count() as u32 })
}

/// Returns whether a partition still has the leader and the replicas with which it began. One that was adopted from
/// stray replicas has an earlier history, and starts with an unclean epoch.
fn is_as_created(state: &PartitionState) -> bool {
    state.is_in_first_partition_epoch() && state.unclean_epoch.is_none()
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
