//! Checks that no client fetches from a topic that a restore is about to replace.
//!
//! This finds the consumers that assign their own partitions, and so are members of no group. Each replica remembers
//! the connection that last fetched from it, which counts as a reader for as long as it is open. A consumer that has
//! paused is therefore found too, unless another client has read all its partitions since.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tonic::Status;

use super::groups::refuse_restore;
use super::handle::{JoinedNode, NodeHandle};
use crate::base::ids::{NodeId, TopicId};
use crate::base::quote::excerpt;
use crate::grpc::controller::client_traffic_client::ClientTrafficClient;
use crate::grpc::controller::{FindReaderRequest, FoundReader};
use crate::metadata::nodes::Node;
use crate::peer_transport::{Lane, Peer};

/// How long a broker may take to respond. It watches its replicas for two seconds.
const FIND_READER_TIMEOUT: Duration = Duration::from_secs(7);

/// Fails if a topic has a reader, or if that is in doubt. The error names the client only if `may_see_clients` is set.
pub(super) async fn ensure_unread(node: NodeHandle, id: TopicId, may_see_clients: bool) -> Result<(), Status> {
    let state = node.state()?;
    let image = node.image()?;

    // The brokers forget the readers of a topic when it is deleted.
    let deleted = || refuse_restore("the topic to replace was deleted during the check for its readers".to_owned());
    let topic = image.topics().get(id).ok_or_else(deleted)?;
    let name = &topic.name;
    let undecided = |reason: String| refuse_restore(format!("cannot check whether topic {name} is read: {reason}"));

    // The consumers of such a partition cannot fetch, but they keep their positions.
    if let Some((index, _)) = topic.partitions().find(|(_, partition)| partition.state.leader.is_none()) {
        return Err(undecided(format!("partition {index} has no leader")));
    }

    // Followers serve consumers too.
    let holders: BTreeSet<NodeId> = topic.partitions().flat_map(|(_, it)| it.replicas.iter().copied()).collect();
    let brokers: Vec<&Node> = image.nodes().iter().filter(|it| holders.contains(&it.id) && !it.is_fenced()).collect();
    let replies = join_all(brokers.iter().map(|broker| ask_broker(state, broker, id))).await;
    for (broker, reply) in brokers.iter().zip(replies) {
        let reply = reply.ok_or_else(|| undecided(format!("node {} did not respond", broker.id)))?;
        let Some(client) = reply.client else { continue };
        let reader = if may_see_clients && !client.address.is_empty() {
            format!("client {} of {} at {}", excerpt(&client.client_id), excerpt(&client.principal), client.address)
        } else {
            "a client".to_owned()
        };
        return Err(refuse_restore(format!("topic {name} is being read by {reader}")));
    }
    if node.image()?.topics().get(id).is_none() {
        return Err(deleted());
    }
    Ok(())
}

/// Returns a broker's reply, or `None` if it is dead or slow.
async fn ask_broker(state: &JoinedNode, broker: &Node, topic: TopicId) -> Option<FoundReader> {
    let request = FindReaderRequest { cluster_id: state.services.cluster.encode(), topic_id: topic.to_string() };
    let find = |channel| async move { ClientTrafficClient::new(channel).find_reader(request).await };
    let peer = Peer::new(&state.world, broker.registration.peer_address.as_str(), Lane::CatchUp);
    peer.call(FIND_READER_TIMEOUT, find).await.ok()
}
