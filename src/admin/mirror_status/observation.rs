//! Queries the brokers about a mirror. The calls go to their peer ports, so a node without a broker can make them too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::timeout;

use crate::admin::handle::{JoinedNode, NodeHandle};
use crate::base::World;
use crate::base::ids::{ClusterIdentity, LeaderEpoch, MirrorId, NodeId, PartitionIndex, TopicId, Uuid};
use crate::grpc::peer::{DescribeCopiesReply, DescribeCopiesRequest, DescribeMirrorReply, DescribeMirrorRequest};
use crate::metadata::Image;
use crate::metadata::mirror_codec::encode_id;
use crate::metadata::mirrors::Mirror;
use crate::server::mirror::{call_peer, find_coordinator};

/// How long a node waits for one broker. A frozen broker delays `dohle status` no more than its own report does.
const BROKER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long it waits for all of them, in case the thread that makes the calls gets no CPU.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) type Observations = BTreeMap<MirrorId, Observation>;

/// The brokers' reports about one mirror. The default means that no broker has responded.
#[derive(Default)]
pub(crate) struct Observation {
    /// The key includes the leader epoch, so that the report of a former leader is never taken for a current one.
    pub leaders: BTreeMap<(TopicId, PartitionIndex, LeaderEpoch), LeaderReport>,
    pub coordinator: Option<DescribeMirrorReply>,
    /// The bytes that the broker of this node has copied since it started.
    pub own_copied_bytes: Option<u64>,
}

/// A leader's view of one partition.
#[derive(Clone, Default)]
pub(crate) struct LeaderReport {
    pub start: i64,
    pub high_watermark: i64,
    pub source_end: Option<i64>,
    pub lag_ms: Option<u64>,
    pub size_bytes: u64,
    pub error: Option<String>,
}

/// Observes every mirror. Without a mirror, it returns at once and starts no thread.
pub(crate) async fn observe_all(handle: &NodeHandle) -> Observations {
    let (Ok(node), Ok(image)) = (handle.state(), handle.image()) else { return Observations::new() };
    let mirrors = image.mirrors().iter().cloned().collect();
    observe(node, image, mirrors).await
}

/// Observes `mirrors`. The brokers that do not respond in time are left out.
pub(crate) async fn observe(node: &JoinedNode, image: Arc<Image>, mirrors: Vec<Mirror>) -> Observations {
    if mirrors.is_empty() {
        return Observations::new();
    }
    let observer =
        Observer { world: node.world.clone(), cluster: node.services.cluster, own_id: node.services.node, image };
    let run = move || async move {
        let observations = join_all(mirrors.iter().map(|mirror| Box::pin(observer.observe(mirror)))).await;
        Ok(mirrors.iter().map(|mirror| mirror.id).zip(observations).collect::<Observations>())
    };
    match timeout(TOTAL_TIMEOUT, node.mirror_reactor.call(run)).await {
        Ok(Ok(observations)) => observations,
        _ => Observations::new(),
    }
}

pub(crate) fn decode_topic_id(bytes: &[u8]) -> Option<TopicId> {
    Some(TopicId(Uuid(bytes.try_into().ok()?)))
}

struct Observer {
    world: World,
    cluster: ClusterIdentity,
    own_id: NodeId,
    image: Arc<Image>,
}

impl Observer {
    async fn observe(&self, mirror: &Mirror) -> Observation {
        let brokers = self.list_brokers(mirror);
        let copies = join_all(brokers.iter().map(|broker| Box::pin(self.query_broker(mirror, *broker))));
        let (replies, coordinator) = join(copies, Box::pin(self.query_coordinator(mirror))).await;

        let mut observation = Observation { coordinator, ..Observation::default() };
        for (broker, reply) in brokers.into_iter().zip(replies) {
            let Some(reply) = reply else { continue };
            if broker == self.own_id {
                observation.own_copied_bytes = Some(reply.copied_bytes);
            }
            for copy in reply.partitions {
                let Some(topic) = decode_topic_id(&copy.topic_id) else { continue };
                let report = LeaderReport {
                    start: copy.start,
                    high_watermark: copy.high_watermark,
                    source_end: copy.source_end,
                    lag_ms: copy.lag_ms,
                    size_bytes: copy.size_bytes,
                    error: copy.error,
                };
                let key = (topic, PartitionIndex(copy.partition), LeaderEpoch(copy.leader_epoch));
                observation.leaders.insert(key, report);
            }
        }
        observation
    }

    /// Returns the leaders of the mirror's copies and offsets, and this node's broker for its counter of copied bytes.
    fn list_brokers(&self, mirror: &Mirror) -> BTreeSet<NodeId> {
        let image = &self.image;
        let mut brokers = BTreeSet::new();
        brokers.extend(image.nodes().get(self.own_id).filter(|node| node.is_broker()).map(|node| node.id));
        for topic in image.mirrored_topics(mirror.id).map(|(topic, _)| topic).chain(image.offset_topics()) {
            brokers.extend(topic.partitions().filter_map(|(_, partition)| partition.state.leader));
        }
        brokers
    }

    async fn query_broker(&self, mirror: &Mirror, broker: NodeId) -> Option<DescribeCopiesReply> {
        let request = DescribeCopiesRequest { cluster_id: self.cluster.encode(), mirror_id: encode_id(mirror.id.0) };
        let reply = call_peer(&self.world, &self.image, broker, BROKER_TIMEOUT, |mut client| async move {
            client.describe_copies(request).await
        });
        reply.await.ok()
    }

    async fn query_coordinator(&self, mirror: &Mirror) -> Option<DescribeMirrorReply> {
        let (coordinator, _) = find_coordinator(&self.image, mirror)?;
        let request = DescribeMirrorRequest { cluster_id: self.cluster.encode(), mirror_id: encode_id(mirror.id.0) };
        let reply = call_peer(&self.world, &self.image, coordinator, BROKER_TIMEOUT, |mut client| async move {
            client.describe_mirror(request).await
        });
        reply.await.ok()
    }
}
