//! Carries the offsets of a restore to their group's coordinator, in the messages that a mirror uses for its own.

use std::time::Duration;

use tonic::transport::Channel;

use super::delivery::split;
use super::messages::{decode_request, decode_response, encode_request, encode_response};
use crate::base::ids::{LeaderEpoch, MirrorId, Uuid};
use crate::broker::Broker;
use crate::coordinator::group::{CopyOutcome, CopyRequest, CopyResponse, GroupCoordinatorShard, GroupCopy, Ticket};
use crate::grpc::peer::mirror_peer_client::MirrorPeerClient;
use crate::grpc::peer::{CopyOffsetsReply, CopyOffsetsRequest};
use crate::server::mirror::peers::{call_peer, cluster_id_bytes};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Stores offsets in the partitions in which a group has none. Returns `None` if the caller must try again.
pub(crate) async fn send_restored(broker: &Broker, group: &GroupCopy) -> Option<CopyOutcome> {
    let node = Box::pin(broker.coordinators().find::<GroupCoordinatorShard>(&group.id)).await?;
    let image = broker.image();
    let mut outcome = CopyOutcome::Stored;
    for groups in split(&[group]) {
        let mirror = MirrorId(Uuid::default());
        let request = CopyRequest { mirror, epoch: LeaderEpoch(0), ticket: Ticket::default(), groups };
        let message = encode_request(cluster_id_bytes(&image), &request);
        let send = |mut client: MirrorPeerClient<Channel>| async move { client.restore_offsets(message).await };
        let reply = Box::pin(call_peer(broker.world(), &image, node, REQUEST_TIMEOUT, send)).await.ok()?;
        outcome = outcome.max(decode_response(&reply).outcomes?.pop()?);
    }
    Some(outcome)
}

/// Handles a request of `send_restored`, and waits until its offsets are committed.
pub(crate) async fn store_restored(broker: &Broker, request: CopyOffsetsRequest) -> CopyOffsetsReply {
    let outcomes = Box::pin(store(broker, request)).await.map(|outcome| vec![outcome]);
    encode_response(&CopyResponse { ticket: Ticket::default(), outcomes })
}

async fn store(broker: &Broker, request: CopyOffsetsRequest) -> Option<CopyOutcome> {
    let group = decode_request(request)?.groups.pop()?;
    let shard = broker.coordinators().shard::<GroupCoordinatorShard>(&group.id).ok()?;
    shard.submit(move |groups, env| groups.restore_offsets(env, &group)).await.ok()?
}
