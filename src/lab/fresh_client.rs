//! Measures failover time with a new client that has no request in flight when the partition leader is paused.
//!
//! A client that is waiting for a paused node blocks until its own request timeout, however quickly a new leader is
//! elected. A fresh client therefore shows how long the cluster itself takes to recover.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::load::led_by;
use super::processes::LabNodes;
use crate::base::World;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::client::{KafkaCluster, Producer, ProducerOptions};
use crate::kafka_wire::Text;

/// The topic that a `FreshClient` writes to when it measures failover time.
pub(super) const TOPIC: Text = Text::from_static("lab-newcomers");

/// The interval between metadata requests while waiting for new leaders.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A client that times a failover. It writes to a paused node's former partitions and never contacts that node.
pub(super) struct FreshClient {
    node: NodeId,
    led: BTreeSet<PartitionIndex>,
    client: KafkaCluster,
}

impl FreshClient {
    /// Creates a client and records which partitions `node` leads. Call this before pausing the node.
    pub(super) async fn new(node: NodeId, cluster: &KafkaCluster, nodes: &LabNodes, world: &World) -> Self {
        // If the refresh fails, the cached metadata is used.
        let _ = cluster.refresh(&[TOPIC]).await;
        let client = KafkaCluster::new(world.into(), nodes.bootstrap_without(node), "dohle-lab-newcomer");
        Self { node, led: led_by(cluster.topic(&TOPIC), node), client }
    }

    /// Waits for the paused node's partitions to get new leaders, then writes to them. Returns the milliseconds from
    /// `since` until all writes are acknowledged, or `None` on failure or if the node led no partitions.
    pub(super) async fn time_write(&self, since: Instant, max_wait: Duration) -> Option<u64> {
        if self.led.is_empty() {
            return None;
        }
        timeout(max_wait, self.write(max_wait)).await.ok()??;
        u64::try_from(since.elapsed().as_millis()).ok()
    }

    async fn write(&self, max_wait: Duration) -> Option<()> {
        while self.client.refresh(&[TOPIC]).await.is_err() || !self.has_new_leaders() {
            sleep(POLL_INTERVAL).await;
        }
        let options = ProducerOptions { delivery_timeout: max_wait, ..ProducerOptions::default() };
        let producer = Producer::new(&self.client, options);
        let deliveries = self.led.iter().map(|index| producer.send(&TOPIC, *index, None, None));
        join_all(deliveries).await.into_iter().all(|delivery| delivery.is_ok()).then_some(())
    }

    fn has_new_leaders(&self) -> bool {
        let topic = self.client.topic(&TOPIC);
        let leader =
            |index| topic.as_ref().and_then(|topic| topic.partitions.get(index)).and_then(|state| state.leader);
        self.led.iter().all(|index| leader(index).is_some_and(|leader| leader != self.node))
    }
}
