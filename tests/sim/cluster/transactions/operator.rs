//! An operator who completes the commits that a recovery has interrupted, as `dohle transaction commit` does.
//!
//! Only a commit in the older protocol or in an adopted log can need that. The operator leaves every other transaction
//! alone, so that a run fails if the cluster does not end it.

use std::time::Duration;

use dohle::base::ids::{NodeId, PartitionIndex};
use dohle::client::{ClientError, KafkaCluster as Client};
use dohle::kafka_wire::Text;
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use dohle::replication_rules::producers::ProducerRow;
use tokio::time::sleep;

use super::commit_order::InterruptedCommit;
use crate::cluster::monitor::host_of;
use crate::cluster::node::NodeHost;
use crate::cluster::{Cluster, Phase};

const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A producer's open transaction in one partition, which may need an operator.
pub struct HangingTransaction {
    pub leader: NodeId,
    pub topic: Text,
    pub index: PartitionIndex,
    pub row: ProducerRow,
}

/// Tries to commit the open transactions of the interrupted producers. A leader refuses unless one hangs.
pub async fn end_hanging(cluster: &Cluster, client: &Client) {
    while cluster.workload.may_end_transactions() && cluster.phase() <= Phase::Draining {
        sleep(INTERVAL).await;
        let open: Vec<_> = cluster.hosts.iter().filter_map(|host| find_open(cluster, host)).flatten().collect();
        for transaction in open {
            drop(transaction.end(client, true).await); // retried in the next round
        }
    }
}

/// Returns those transactions in the partitions that `host` leads.
fn find_open(cluster: &Cluster, host: &NodeHost) -> Option<Vec<HangingTransaction>> {
    let interrupted = cluster.outcomes().interrupted_commits.clone();
    let node = host.node()?;
    let image = node.broker.image();
    let mut found = Vec::new();
    for name in [super::OUTPUT, dohle::broker::CONSUMER_OFFSETS.name, crate::cluster::restored_topic::NAME] {
        let Some(topic) = image.topics().named(name) else { continue };
        for (index, assigned) in topic.partitions() {
            let Some(leader) = assigned.state.leader.filter(|leader| host_of(*leader) == host.index) else { continue };
            let Ok(partition) = node.broker.partition(topic.id, index) else { continue };
            for row in partition.active_producers() {
                let adopted_end = assigned.state.adopted_end;
                let is_adopted = adopted_end.is_some_and(|end| row.current_txn_first_offset.0 < end.offset.0);
                let needs_operator = |commit: &InterruptedCommit| {
                    commit.producer == row.producer_id && (commit.is_older_protocol || is_adopted)
                };
                if row.current_txn_first_offset.0 < 0 || !interrupted.iter().any(needs_operator) {
                    continue;
                }
                found.push(HangingTransaction { leader, topic: Text::from_static(name), index, row });
            }
        }
    }
    Some(found)
}

impl HangingTransaction {
    /// Sends the leader a commit or an abort marker. The leader refuses it unless the transaction hangs.
    pub async fn end(self, client: &Client, is_commit: bool) -> Result<(), ClientError> {
        let topic =
            WritableTxnMarkerTopic { name: self.topic, partition_indexes: vec![self.index.0], ..Default::default() };
        let marker = WritableTxnMarker {
            producer_id: self.row.producer_id.0,
            producer_epoch: self.row.producer_epoch.0,
            coordinator_epoch: self.row.coordinator_epoch,
            transaction_result: is_commit,
            if_hanging: true,
            topics: vec![topic],
            ..Default::default()
        };
        let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
        client.refresh(&[]).await?;
        client.dial(self.leader).await?.call(&request, REQUEST_TIMEOUT).await.map(drop)
    }
}
