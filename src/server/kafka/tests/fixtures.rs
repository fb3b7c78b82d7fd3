//! The metadata of a small cluster, for the unit tests of the handlers.

use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid};
use crate::metadata::nodes::Registration;
use crate::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use crate::metadata::security::SecurityStage;
use crate::metadata::{Image, MetadataRecord};
use crate::security::Principal;
use crate::security::authorizer::Policy;
use crate::server::authorizer::NodeAuthorizer;
use crate::server::kafka::auth::{ClientAccess, MetadataView, Operation, Permission};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;

pub(crate) const ORDERS: TopicId = TopicId(Uuid([7; 16]));
const TRACES: TopicId = TopicId(Uuid([8; 16]));

/// Builds metadata: brokers 1 and 2 (fenced), topics `orders` (3 partitions, the last leaderless) and `traces`.
pub fn image() -> Image {
    let mut records = Vec::new();
    for number in [1, 2] {
        let (node, epoch) = (NodeId(number), BrokerEpoch(number.into()));
        records.push(MetadataRecord::NodeIdAllocated { node, directory: DirectoryId(Uuid([number as u8; 16])) });
        let registration = registration(number);
        records.push(MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration });
    }
    records.push(MetadataRecord::NodeUnfenced { node: NodeId(1), epoch: BrokerEpoch(1) });
    records.push(MetadataRecord::TopicCreated { topic: ORDERS, name: "orders".to_owned() });
    let partitions = vec![partition(Some(1)), partition(Some(1)), partition(None)];
    records.push(MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(0), partitions });
    records.push(MetadataRecord::TopicCreated { topic: TRACES, name: "traces".to_owned() });
    let partitions = vec![partition(Some(1))];
    records.push(MetadataRecord::PartitionsCreated { topic: TRACES, first: PartitionIndex(0), partitions });
    let mut image = Image::default();
    records.iter().for_each(|record| image.apply(MetadataIndex(1), record));
    image
}

/// Returns the test cluster's metadata ([`image`]) as seen by a client that has every permission.
pub(crate) fn view() -> MetadataView {
    let authorizer = NodeAuthorizer::with_policy(false, Policy::default(), watch::channel(SecurityStage::Open).1);
    let images = watch::channel(Arc::new(image())).1;
    let access = ClientAccess::new(authorizer, images, Principal::anonymous(), [10, 0, 0, 1].into());
    MetadataView::new(Arc::new(image()), Rc::new(access), Permission::topic(Operation::Describe))
}

fn registration(number: i32) -> Box<Registration> {
    let mut registration = Registration::example(number as u8);
    if number == 1 {
        registration.listeners[0].host.clear();
    }
    Box::new(registration)
}

fn partition(leader: Option<i32>) -> Partition {
    let in_sync = if leader.is_some() { ReplicaSet::first(1) } else { ReplicaSet::EMPTY };
    Partition {
        replicas: [NodeId(1), NodeId(2)].into(),
        state: PartitionState {
            isr: in_sync,
            leader: leader.map(NodeId),
            last_known_leader: leader.is_none().then_some(NodeId(2)),
            leader_epoch: LeaderEpoch(5),
            ..Default::default()
        },
    }
}
