//! The groups and transactions that this broker coordinates.
//!
//! The ends of partitions are known to their leaders, which may be other brokers. So lag is for Prometheus to work out,
//! as the README shows.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use crate::base::executor::LocalFuture;
use crate::base::limits::{METRIC_LABEL_BYTES_MAX, METRIC_OFFSETS_MAX};
use crate::broker::{Broker, Hosted};
use crate::coordinator::Reply;
use crate::coordinator::group::Groups;
use crate::coordinator::transaction::Transactions;
use crate::telemetry::Exposition;
use crate::wire::internal_topics::consumer_offsets::offset_commit::OffsetCommitKey;
use crate::wire::messages::list_groups::ListedGroup;

/// What the coordinators of a broker have said.
#[derive(Default)]
pub struct Coordinated {
    groups: Vec<ListedGroup>,
    offsets: Vec<(OffsetCommitKey, i64)>,
    states: Vec<&'static str>,
}

impl Coordinated {
    pub async fn by(broker: &Broker) -> Self {
        Self {
            groups: of_all(broker, |groups: &Groups| groups.list(&Default::default())).await,
            offsets: of_all(broker, Groups::committed_offsets).await,
            states: of_all(broker, Transactions::states).await,
        }
    }
}

pub fn tell(Coordinated { groups, offsets, states }: Coordinated, to: &mut Exposition) {
    let mut metric = to.gauge("kafka_server_group_coordinator_metrics_group_count", "Groups coordinated here.");
    for ((protocol, state), count) in counted(groups.into_iter().map(|it| (it.group_type, it.group_state))) {
        metric.sample(&[("protocol", &protocol), ("state", &state)], count);
    }
    let mut metric = to.gauge("kafka_consumergroup_current_offset", "The offset that a group has committed.");
    let offsets = offsets.into_iter().filter(|(key, _)| key.group.as_bytes().len() <= METRIC_LABEL_BYTES_MAX);
    for (key, offset) in offsets.take(METRIC_OFFSETS_MAX) {
        metric.sample(&[("consumergroup", &key.group), ("topic", &key.topic), ("partition", &key.partition)], offset);
    }
    let mut metric = to.gauge("dohle_transactions", "Transactional ids coordinated here, by their last transaction.");
    counted(states).into_iter().for_each(|(state, count)| metric.sample(&[("state", &state)], count));
}

/// What the active coordinators of a kind say. They are asked on a reactor, as clients ask them: a shard may be held
/// for a while, and the admin port's thread is also Raft's.
async fn of_all<C: Hosted, T: Send + 'static>(broker: &Broker, read: fn(&C) -> Vec<T>) -> Vec<T> {
    let Some(reactor) = broker.reactor() else { return Vec::new() };
    let (shards, (teller, told)) = (broker.coordinators::<C>(), oneshot::channel());
    let ask = move || -> LocalFuture {
        Box::pin(async move {
            let answers = join_all(shards.iter().map(|shard| shard.ask(move |core, _| Reply::now(read(core))))).await;
            drop(teller.send(answers.into_iter().flatten().flatten().collect())); // the scrape may have been given up
        })
    };
    reactor.run(Box::new(ask)).await;
    told.await.unwrap_or_default()
}

fn counted<K: Ord>(keys: impl IntoIterator<Item = K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    keys.into_iter().for_each(|key| *counts.entry(key).or_default() += 1);
    counts
}
