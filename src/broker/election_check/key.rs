//! Encodes a cluster so that states with the same future have the same key.
//!
//! Only the order of leader epochs matters, so they are replaced by their ranks. Metadata indexes, broker epochs,
//! partition epochs and times are left out. Merging too much could hide a counterexample, but could not invent one,
//! because the search continues from real states.

use super::cluster::{Cluster, node_at};
use super::model::{Bounds, REPLICAS};
use super::replica::Role;
use crate::base::ids::{LeaderEpoch, NodeId};

/// The value that stands for `None`.
const ABSENT: u8 = u8::MAX;

pub(super) fn encode(cluster: &Cluster) -> Vec<u8> {
    let epochs = find_epochs(cluster);
    let rank = |epoch: LeaderEpoch| epochs.partition_point(|other| *other < epoch) as u8;
    let encode_node = |node: Option<NodeId>| node.map_or(ABSENT, |node| node.0 as u8);
    let mut key: Vec<u8> = Vec::with_capacity(96);

    let Bounds { appends, flushes, lags, stops, losses } = cluster.remaining;
    key.extend_from_slice(&[appends, flushes, lags, stops, losses]);
    key.push(cluster.committed.len() as u8);
    key.extend(cluster.committed.iter().map(|epoch| rank(*epoch)));

    let state = &cluster.partition.state;
    key.extend_from_slice(&[state.isr.0 as u8, state.elr.0 as u8, state.flushed.0 as u8]);
    key.extend_from_slice(&[encode_node(state.leader), encode_node(state.last_known_leader)]);
    key.extend_from_slice(&[rank(state.leader_epoch), state.unclean_epoch.map_or(ABSENT, rank)]);

    for (position, replica) in cluster.replicas.iter().enumerate() {
        let log = &replica.log;
        key.extend_from_slice(&[replica.state as u8, u8::from(replica.has_log), u8::from(replica.has_lost_data)]);
        key.extend_from_slice(&[u8::from(replica.is_running()), u8::from(cluster.node(position).is_fenced())]);
        key.push(u8::from(cluster.has_reported(position)));
        key.extend_from_slice(&[log.records.len() as u8, log.flushed as u8, replica.high_watermark().0 as u8]);
        key.push(log.epochs.len() as u8);
        for (epoch, start) in &log.epochs {
            key.extend_from_slice(&[rank(*epoch), *start as u8]);
        }
    }
    encode_leader(cluster, &mut key);
    key
}

/// Returns the distinct leader epochs that occur in the cluster, in ascending order.
fn find_epochs(cluster: &Cluster) -> Vec<LeaderEpoch> {
    let state = &cluster.partition.state;
    let mut epochs = cluster.committed.clone();
    epochs.push(state.leader_epoch);
    epochs.extend(state.unclean_epoch);
    for replica in &cluster.replicas {
        epochs.extend(replica.log.epochs.iter().map(|(epoch, _)| *epoch));
    }
    epochs.sort_unstable();
    epochs.dedup();
    epochs
}

/// Encodes what the leader knows about its followers, and the ISR change that it has proposed.
fn encode_leader(cluster: &Cluster, key: &mut Vec<u8>) {
    for replica in &cluster.replicas {
        if let Role::Leader(leader) = &replica.role {
            let (_, _, follower_ends) = leader.progress();
            for (node, end) in follower_ends {
                key.extend_from_slice(&[node.0 as u8, end.0 as u8]);
            }
        }
    }
    key.push(ABSENT);

    let Some(proposal) = &cluster.proposal else { return };
    key.push(u8::from(proposal.flushed));
    for position in 0..REPLICAS {
        let member = proposal.isr.iter().find(|(node, _)| *node == node_at(position));
        let has_current_epoch = member.map(|(_, epoch)| *epoch == cluster.node(position).epoch);
        key.push(has_current_epoch.map_or(ABSENT, u8::from));
    }
}
