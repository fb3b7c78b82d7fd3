//! Calls to the `MirrorPeer` service of brokers, and the form in which a partition's copy is described to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::base::World;
use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::broker::Broker;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::mirror_peer_client::MirrorPeerClient;
use crate::grpc::peer::{CopyState, DescribeCopiesRequest, FollowStartsRequest, SourceStart};
use crate::metadata::Image;
use crate::metadata::mirror_codec::encode_id;
use crate::metadata::mirrors::{MirrorId, PartitionWriter};
use crate::partition::MirrorPosition;
use crate::peer_transport::{Lane, Peer, PeerError};

/// How long a broker waits for the leader of some partitions.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The writers, in the order of their codes in `CopyState`.
const WRITERS: [PartitionWriter; 4] =
    [PartitionWriter::Clients, PartitionWriter::Mirror, PartitionWriter::Promotion, PartitionWriter::Demotion];

/// A leader's view of one mirrored partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionCopy {
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub position: MirrorPosition,
    /// The `skipped_to` of rule M4, which is at least as recent as `position`.
    pub skipped_to: Offset,
    /// The source's high watermark, if this leader has learnt it.
    pub source_end: Option<Offset>,
    /// The time since the copy was last known to be complete. It keeps growing while the source cannot be reached. A
    /// promoted partition has none.
    pub lag_ms: Option<u64>,
    /// The size of the records, including those that only the remote store has.
    pub size_bytes: u64,
    /// The current failure, if it may pass. A stop is in the metadata instead.
    pub error: Option<String>,
}

impl PartitionCopy {
    pub(super) fn encode(self) -> CopyState {
        let position = self.position;
        CopyState {
            topic_id: encode_id(self.topic.0),
            partition: self.index.0,
            leader_epoch: position.leader_epoch.0,
            writer: WRITERS.iter().take_while(|writer| **writer != position.writer).count() as u32,
            start: position.start.0,
            end: position.end.0,
            high_watermark: position.high_watermark.0,
            last_stable: position.last_stable.0,
            open_transactions: position.open_transactions as u64,
            is_empty: position.is_empty,
            is_compacted: position.is_compacted,
            delete_retention_ms: position.delete_retention_ms,
            skipped_to: self.skipped_to.0,
            source_end: self.source_end.map(|end| end.0),
            lag_ms: self.lag_ms,
            size_bytes: self.size_bytes,
            error: self.error,
        }
    }

    fn decode(state: CopyState) -> Option<Self> {
        let position = MirrorPosition {
            leader_epoch: LeaderEpoch(state.leader_epoch),
            writer: *WRITERS.get(state.writer as usize)?,
            start: Offset(state.start),
            end: Offset(state.end),
            high_watermark: Offset(state.high_watermark),
            last_stable: Offset(state.last_stable),
            open_transactions: state.open_transactions as usize,
            is_empty: state.is_empty,
            is_compacted: state.is_compacted,
            delete_retention_ms: state.delete_retention_ms,
        };
        Some(Self {
            topic: TopicId(decode_id(&state.topic_id).ok()?),
            index: PartitionIndex(state.partition),
            position,
            skipped_to: Offset(state.skipped_to),
            source_end: state.source_end.map(Offset),
            lag_ms: state.lag_ms,
            size_bytes: state.size_bytes,
            error: state.error,
        })
    }
}

pub(super) fn decode_id(bytes: &[u8]) -> Result<Uuid, Status> {
    bytes.try_into().map(Uuid).map_err(|_| Status::invalid_argument("an id must have 16 bytes"))
}

/// Returns the `cluster_id` that every request must carry.
pub fn cluster_id_bytes(image: &Image) -> Bytes {
    image.cluster().id.map(|id| encode_id(id.0)).unwrap_or_default()
}

/// Makes one call to a broker, which may be this one.
pub async fn call_peer<T, F>(
    world: &World,
    image: &Image,
    node: NodeId,
    time_limit: Duration,
    call: impl FnOnce(MirrorPeerClient<Channel>) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let target =
        image.nodes().get(node).ok_or_else(|| Status::unavailable(format!("node {node} is not registered")))?;

    // The catch-up lane has a thread of its own on the broker, so the call delays neither Raft nor clients.
    let peer = Peer::new(world, target.registration.peer_address.as_str(), Lane::CatchUp);
    let call = |channel| call(MirrorPeerClient::new(channel).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES));
    Box::pin(peer.call(time_limit, call)).await.map_err(|error| match error {
        PeerError::Rejected { status, .. } => Status::new(status.code(), status.message()),
        error => Status::unavailable(error.to_string()),
    })
}

/// Describes a mirror's partitions, in order. Those whose current leader does not respond are missing.
pub(super) async fn describe_copies(broker: &Broker, mirror: MirrorId) -> Vec<PartitionCopy> {
    let image = broker.image();
    let mut leaders = BTreeSet::new();
    for topic in image.mirrors().topics_of(mirror).filter_map(|(id, _)| image.topics().get(id)) {
        leaders.extend(topic.partitions().filter_map(|(_, partition)| partition.state.leader));
    }
    let mut calls = Vec::new();
    for leader in leaders {
        let request = DescribeCopiesRequest { cluster_id: cluster_id_bytes(&image), mirror_id: encode_id(mirror.0) };
        let describe = |mut client: MirrorPeerClient<Channel>| async move { client.describe_copies(request).await };
        calls.push(call_peer(broker.world(), &image, leader, LEADER_TIMEOUT, describe));
    }
    let states = join_all(calls).await.into_iter().flatten().flat_map(|reply| reply.partitions);

    // A former leader may not know yet that it has been replaced.
    let is_current = |copy: &PartitionCopy| {
        let partition = image.topics().get(copy.topic).and_then(|topic| topic.partition(copy.index));
        partition.is_some_and(|partition| partition.state.leader_epoch <= copy.position.leader_epoch)
    };
    let mut copies: Vec<PartitionCopy> = states.filter_map(PartitionCopy::decode).filter(is_current).collect();
    copies.sort_by_key(|copy| (copy.topic, copy.index, std::cmp::Reverse(copy.position.leader_epoch)));
    copies.dedup_by_key(|copy| (copy.topic, copy.index));
    copies
}

/// Makes the leaders move the start offsets of partitions (M6). The next checkpoint repeats a move that fails.
pub(super) async fn follow_starts(broker: &Broker, starts: Vec<(TopicId, PartitionIndex, Offset)>) {
    let image = broker.image();
    let mut by_leader: BTreeMap<NodeId, Vec<SourceStart>> = BTreeMap::new();
    for (topic, index, start) in starts {
        let partition = image.topics().get(topic).and_then(|topic| topic.partition(index));
        if let Some(leader) = partition.and_then(|partition| partition.state.leader) {
            let start = SourceStart { topic_id: encode_id(topic.0), partition: index.0, start: start.0 };
            by_leader.entry(leader).or_default().push(start);
        }
    }
    let mut calls = Vec::new();
    for (leader, starts) in by_leader {
        let request = FollowStartsRequest { cluster_id: cluster_id_bytes(&image), starts };
        let follow = |mut client: MirrorPeerClient<Channel>| async move { client.follow_starts(request).await };
        calls.push(call_peer(broker.world(), &image, leader, LEADER_TIMEOUT, follow));
    }
    join_all(calls).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_survives_encoding() {
        for writer in WRITERS {
            let position = MirrorPosition {
                leader_epoch: LeaderEpoch(1),
                writer,
                start: Offset(2),
                end: Offset(6),
                high_watermark: Offset(5),
                last_stable: Offset(4),
                open_transactions: 7,
                is_empty: false,
                is_compacted: true,
                delete_retention_ms: 8,
            };
            let copy = PartitionCopy {
                topic: TopicId(Uuid([9; 16])),
                index: PartitionIndex(10),
                position,
                skipped_to: Offset(3),
                source_end: Some(Offset(11)),
                lag_ms: Some(12),
                size_bytes: 13,
                error: Some("failed".to_owned()),
            };
            assert_eq!(PartitionCopy::decode(copy.clone().encode()), Some(copy));
        }
    }
}
