//! Sends the offsets of a reached checkpoint to the group coordinators of this cluster.
//!
//! Every checkpoint sends all offsets, and the coordinators write those that differ. A mirror's coordinator therefore
//! needs no memory of what is stored. `coordinator/group/offsets/copy.rs` explains the tickets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tonic::Response;
use tonic::transport::Channel;

use super::messages::{decode_response, encode_request};
use super::rules::Outcomes;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MirrorId, NodeId, PartitionIndex};
use crate::broker::{Broker, CONSUMER_OFFSETS};
use crate::coordinator::group::{CopyOutcome, CopyRequest, GroupCopy, Ticket};
use crate::coordinator::partition_for;
use crate::grpc::peer::CopyOffsetsRequest;
use crate::grpc::peer::mirror_peer_client::MirrorPeerClient;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::server::mirror::peers::{call_peer, cluster_id_bytes};

/// How long a broker may take to commit the offsets of all its groups.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a broker may take to note a complete reading. The next checkpoint waits for that.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The size of one request, which a coordinator handles without releasing its lock. A group needs its own append, and
/// each record repeats the id of its group.
const MAX_REQUEST_BYTES: usize = 256 * 1024;
const GROUP_BYTES: usize = 2_048;
const OFFSET_BYTES: usize = 128;

/// The latest ticket of each partition of `__consumer_offsets`.
#[derive(Default)]
pub(super) struct Tickets(BTreeMap<PartitionIndex, Ticket>);

/// The groups of one partition of `__consumer_offsets`, and the state of their delivery.
struct Delivery<'a> {
    index: PartitionIndex,
    groups: Vec<&'a GroupCopy>,
    ticket: Ticket,
    /// The outcomes, once the coordinator has committed all requests.
    outcomes: Option<Vec<(Text, CopyOutcome)>>,
}

impl Tickets {
    /// Returns the outcome of each group, or `None` unless all coordinators have committed their parts.
    ///
    /// Unless all offsets are `UNREACHED`, the caller must have found their checkpoint to be reached since the previous
    /// call.
    pub(super) async fn deliver(
        &mut self,
        broker: &Broker,
        mirror: MirrorId,
        epoch: LeaderEpoch,
        groups: Vec<&GroupCopy>,
    ) -> Option<Outcomes> {
        let image = broker.image();
        let topic = image.topics().named(CONSUMER_OFFSETS.name)?;
        let mut by_shard: BTreeMap<PartitionIndex, Vec<&GroupCopy>> = BTreeMap::new();
        for group in groups {
            by_shard.entry(partition_for(&group.id, topic.partition_count())).or_default().push(group);
        }
        let mut by_leader: BTreeMap<Option<NodeId>, Vec<Delivery<'_>>> = BTreeMap::new();
        for (index, groups) in by_shard {
            let leader = topic.partition(index).and_then(|partition| partition.state.leader);
            let ticket = self.0.get(&index).copied().unwrap_or_default();
            by_leader.entry(leader).or_default().push(Delivery { index, groups, ticket, outcomes: None });
        }

        // The coordinators on one broker share a connection. One that is down does not delay the others.
        let mut calls = Vec::new();
        for (leader, deliveries) in &mut by_leader {
            let Some(leader) = *leader else { continue };
            let image = image.as_ref();
            let send_all = move |client: MirrorPeerClient<Channel>| async move {
                let mut sends = Vec::new();
                for delivery in deliveries {
                    sends.push(Box::pin(delivery.send(client.clone(), image, mirror, epoch)));
                }
                join_all(sends).await;
                Ok(Response::new(()))
            };
            calls.push(Box::pin(call_peer(broker.world(), image, leader, DELIVERY_TIMEOUT, send_all)));
        }
        join_all(calls).await; // a failed call leaves its deliveries without outcomes

        let mut outcomes = Outcomes::new();
        let mut is_complete = true;
        for delivery in by_leader.into_values().flatten() {
            self.0.insert(delivery.index, delivery.ticket);
            is_complete &= delivery.outcomes.is_some();
            for (id, outcome) in delivery.outcomes.into_iter().flatten() {
                let worst = outcomes.entry(id).or_insert(outcome);
                *worst = outcome.max(*worst);
            }
        }
        is_complete.then_some(outcomes)
    }
}

impl Delivery<'_> {
    /// Sends as many requests as the groups need, and stops at the first that fails.
    async fn send(
        &mut self,
        mut client: MirrorPeerClient<Channel>,
        image: &Image,
        mirror: MirrorId,
        epoch: LeaderEpoch,
    ) {
        // Each request needs a new ticket, but a later `last_commit` could be from after a promotion.
        let last_commit = self.ticket.last_commit;
        let mut delivered = Vec::new();
        for groups in split(&self.groups) {
            let request = CopyRequest { mirror, epoch, ticket: Ticket { last_commit, ..self.ticket }, groups };
            let message = encode_request(cluster_id_bytes(image), &request);
            let Ok(reply) = client.copy_offsets(message).await else { return };
            let response = decode_response(reply.get_ref());
            self.ticket = response.ticket;
            let Some(outcomes) = response.outcomes.filter(|it| it.len() == request.groups.len()) else { return };
            delivered.extend(request.groups.into_iter().map(|group| group.id).zip(outcomes));
        }
        self.outcomes = Some(delivered);
    }
}

/// Notifies all group coordinators, including those that got no offsets, that a complete reading has been stored.
pub(super) async fn announce_reading(broker: &Broker, mirror: MirrorId, epoch: LeaderEpoch, began_at: WallMillis) {
    let image = broker.image();
    let Some(topic) = image.topics().named(CONSUMER_OFFSETS.name) else { return };
    let leaders: BTreeSet<NodeId> = topic.partitions().filter_map(|(_, partition)| partition.state.leader).collect();
    let request = CopyRequest { mirror, epoch, ticket: Ticket::default(), groups: Vec::new() };
    let mut calls = Vec::new();
    for leader in leaders {
        let empty = encode_request(cluster_id_bytes(&image), &request);
        let message = CopyOffsetsRequest { complete_reading_ms: began_at.0, ..empty };
        let send = |mut client: MirrorPeerClient<Channel>| async move { client.copy_offsets(message).await };
        calls.push(Box::pin(call_peer(broker.world(), &image, leader, ANNOUNCEMENT_TIMEOUT, send)));
    }
    join_all(calls).await; // a failed call only delays the expiry of offsets
}

/// Divides groups into the batches of single requests. A large group has a part in several of them.
pub(super) fn split(groups: &[&GroupCopy]) -> Vec<Vec<GroupCopy>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for group in groups {
        let mut rest = group.offsets.as_slice();
        while !rest.is_empty() {
            bytes += GROUP_BYTES;
            let mut count = 0;
            while count < rest.len() && (count == 0 || bytes < MAX_REQUEST_BYTES) {
                bytes += OFFSET_BYTES + group.id.len() + rest[count].metadata.len();
                count += 1;
            }
            let (part, later) = rest.split_at(count);
            batch.push(GroupCopy { id: group.id.clone(), offsets: part.to_vec(), ..**group });
            rest = later;
            if bytes >= MAX_REQUEST_BYTES {
                batches.push(std::mem::take(&mut batch));
                bytes = 0;
            }
        }
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}
