//! Metrics for the groups and transactions that this broker coordinates.
//!
//! Consumer lag is not reported, because the log end offsets may be on other brokers. The README shows how to compute
//! it in Prometheus.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::base::executor::LocalFuture;
use crate::base::limits::{MAX_METRIC_LABEL_BYTES, MAX_METRIC_OFFSETS};
use crate::broker::{Broker, HostedCoordinator};
use crate::coordinator::Reply;
use crate::coordinator::group::GroupCoordinatorShard;
use crate::coordinator::transaction::TxnCoordinatorShard;
use crate::telemetry::Exposition;
use crate::wire::internal_topics::consumer_offsets::offset_commit::OffsetCommitKey;
use crate::wire::messages::list_groups::ListedGroup;

/// A snapshot of the groups, committed offsets and transaction states in a broker's coordinators.
#[derive(Default)]
pub struct CoordinatorSnapshot {
    groups: Vec<ListedGroup>,
    offsets: Vec<(OffsetCommitKey, i64)>,
    states: Vec<&'static str>,
}

impl CoordinatorSnapshot {
    pub async fn collect(broker: &Broker) -> Self {
        Self {
            groups: read_all(broker, |groups: &GroupCoordinatorShard| groups.list(&Default::default())).await,
            offsets: read_all(broker, GroupCoordinatorShard::committed_offsets).await,
            states: read_all(broker, TxnCoordinatorShard::states).await,
        }
    }
}

pub fn write(CoordinatorSnapshot { groups, offsets, states }: CoordinatorSnapshot, out: &mut Exposition) {
    let mut metric =
        out.gauge("kafka_server_group_coordinator_metrics_group_count", "Groups that this broker coordinates.");
    for ((protocol, state), count) in count_by_key(groups.into_iter().map(|it| (it.group_type, it.group_state))) {
        metric.sample(&[("protocol", &protocol), ("state", &state)], count);
    }
    let mut metric = out.gauge("kafka_consumergroup_current_offset", "A group's committed offset.");
    let offsets = offsets.into_iter().filter(|(key, _)| key.group.as_bytes().len() <= MAX_METRIC_LABEL_BYTES);
    for (key, offset) in offsets.take(MAX_METRIC_OFFSETS) {
        metric.sample(&[("consumergroup", &key.group), ("topic", &key.topic), ("partition", &key.partition)], offset);
    }
    let mut metric = out.gauge("dohle_transactions", "Transactional ids that this broker coordinates, by state.");
    count_by_key(states).into_iter().for_each(|(state, count)| metric.sample(&[("state", &state)], count));
}

/// Calls `read` on every active coordinator of type `C` and concatenates the results. Runs on a reactor, like client
/// requests, because a shard may be busy for a while and the admin port shares its thread with Raft.
async fn read_all<C: HostedCoordinator, T: Send + 'static>(broker: &Broker, read: fn(&C) -> Vec<T>) -> Vec<T> {
    let Some(reactor) = broker.reactor() else { return Vec::new() };
    let (shards, (sender, receiver)) = (broker.coordinators::<C>(), oneshot::channel());
    let query = move || -> LocalFuture {
        Box::pin(async move {
            let results =
                join_all(shards.iter().map(|shard| shard.submit(move |machine, _| Reply::now(read(machine))))).await;
            drop(sender.send(results.into_iter().flatten().flatten().collect())); // the scrape may have been cancelled
        })
    };
    reactor.run(Box::new(query)).await;
    receiver.await.unwrap_or_default()
}

fn count_by_key<K: Ord>(keys: impl IntoIterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    keys.into_iter().for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}
