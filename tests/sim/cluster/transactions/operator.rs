//! An operator who completes the commits that a recovery has interrupted, as `dohle transaction commit` does.
//!
//! Only a commit in the older protocol or in an adopted log can need that. The operator leaves every other transaction
//! alone, so that a run fails if the cluster does not end it.

use std::time::Duration;

use dohle::base::ids::NodeId;
use dohle::client::{ClientError, KafkaCluster as Client};
use dohle::kafka_wire::Text;
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use tokio::time::sleep;

use super::commit_order::InterruptedCommit;
use crate::cluster::monitor::host_of;
use crate::cluster::node::NodeHost;
use crate::cluster::{Cluster, Phase};

const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Tries to commit the open transactions of the interrupted producers. A leader refuses unless one hangs.
pub async fn end_hanging(cluster: &Cluster, client: &Client) {
    while cluster.workload.may_end_transactions() && cluster.phase() <= Phase::Draining {
        sleep(INTERVAL).await;
        let markers: Vec<_> = cluster.hosts.iter().filter_map(|host| markers_for(cluster, host)).flatten().collect();
        for (leader, marker) in markers {
            drop(send(client, leader, marker).await); // retried in the next round
        }
    }
}

/// Returns a marker for each such transaction in the partitions that `host` leads.
fn markers_for(cluster: &Cluster, host: &NodeHost) -> Option<Vec<(NodeId, WritableTxnMarker)>> {
    let interrupted = cluster.outcomes().interrupted_commits.clone();
    let node = host.node()?;
    let image = node.broker.image();
    let mut markers = Vec::new();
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
                let (name, partition_indexes) = (Text::from_static(name), vec![index.0]);
                let marker = WritableTxnMarker {
                    producer_id: row.producer_id.0,
                    producer_epoch: row.producer_epoch.0,
                    coordinator_epoch: row.coordinator_epoch,
                    transaction_result: true,
                    if_hanging: true,
                    topics: vec![WritableTxnMarkerTopic { name, partition_indexes, ..Default::default() }],
                    ..Default::default()
                };
                markers.push((leader, marker));
            }
        }
    }
    Some(markers)
}

async fn send(client: &Client, leader: NodeId, marker: WritableTxnMarker) -> Result<(), ClientError> {
    let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
    client.refresh(&[]).await?;
    client.dial(leader).await?.call(&request, REQUEST_TIMEOUT).await.map(drop)
}
