//! Lists this broker's tiered partitions that are behind with their uploads, or that wait for the remote store.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::fair_shares::truncate_fairly;
use crate::base::clock::WallMillis;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::ledger::Owner;
use crate::base::quote::shorten;
use crate::broker::{Broker, StoreWait};
use crate::grpc::controller::DelayedPartitions;
use crate::partition::TieringStatus;

/// The most topics in each list of a report. An outage of the store delays all of them for the same reason.
const MAX_REPORTED_TOPICS: usize = 200;

/// The longest error in a report. All reasons why a leader waits must fit, because one command ends all of its waits.
const MAX_ERROR_BYTES: usize = 1024;

/// How long a replica may read the store without an error before it is reported. Every new replica does so briefly.
const MIN_REPORTED_WAIT_MS: u64 = 10_000;

#[derive(Default)]
pub(crate) struct TieringDelays {
    pub uploads: Vec<DelayedPartitions>,
    pub waiting_leaders: Vec<DelayedPartitions>,
    pub waiting_followers: Vec<DelayedPartitions>,
    /// The statuses from which `uploads` was made.
    statuses: BTreeMap<(TopicId, PartitionIndex), TieringStatus>,
}

/// One partition that is delayed.
struct Delay {
    owner: Owner,
    topic: Arc<str>,
    index: PartitionIndex,
    ms: u64,
    reason: Option<String>,
}

impl TieringDelays {
    /// Visits every replica, so call it on a worker.
    pub(super) fn find(broker: &Broker, previous: Option<&Self>) -> Self {
        // A broker without a store uploads nothing, but after a recovery its replicas can wait for one.
        if broker.remote().is_none() && broker.store_waits().is_empty() {
            return Self::default();
        }
        let now = broker.world().clock.now();
        let mut statuses = BTreeMap::new();
        let mut uploads = Vec::new();
        for replica in broker.partitions() {
            // A busy replica keeps its previous status, so that its finding does not come and go.
            let key = (replica.topic, replica.index);
            let status = replica.try_tiering_status().or_else(|| previous?.statuses.get(&key).cloned());
            let Some(status) = status.filter(|it| it.pending_since.is_some() || it.blocked_by.is_some()) else {
                continue;
            };
            uploads.push(Delay {
                owner: replica.owner(),
                topic: Arc::clone(&replica.name),
                index: replica.index,
                ms: status.pending_since.map_or(0, |since| now.ms_since(since)),
                reason: status.blocked_by.clone(),
            });
            statuses.insert(key, status);
        }

        let mut leaders = Vec::new();
        let mut followers = Vec::new();
        for wait in broker.store_waits().into_iter().filter(|wait| is_notable(wait, now)) {
            let owner = broker.partition(wait.topic_id, wait.index).map(|replica| replica.owner()).unwrap_or_default();
            let reason = Some(wait.error.unwrap_or_else(|| format!("the replica is {}", wait.task)));
            let delay = Delay { owner, topic: wait.topic, index: wait.index, ms: now.ms_since(wait.since), reason };
            if wait.is_leader { leaders.push(delay) } else { followers.push(delay) }
        }
        Self {
            uploads: group_by_topic(uploads),
            waiting_leaders: group_by_topic(leaders),
            waiting_followers: group_by_topic(followers),
            statuses,
        }
    }
}

fn is_notable(wait: &StoreWait, now: WallMillis) -> bool {
    wait.error.is_some() || now.ms_since(wait.since) >= MIN_REPORTED_WAIT_MS
}

/// Bounds the text of an error for a report.
pub(crate) fn shorten_error(error: &str) -> String {
    shorten(error, MAX_ERROR_BYTES).into_owned()
}

/// Returns one entry for each topic, with its longest delay as the example. The longest delays come first.
fn group_by_topic(mut delays: Vec<Delay>) -> Vec<DelayedPartitions> {
    delays.sort_by_key(|delay| (Reverse(delay.ms), delay.reason.is_none(), delay.index));
    let mut by_topic: BTreeMap<Arc<str>, (Owner, DelayedPartitions)> = BTreeMap::new();
    for delay in delays {
        let (_, delayed) = by_topic.entry(Arc::clone(&delay.topic)).or_insert_with(|| {
            let topic = delay.topic.to_string();
            let reason = delay.reason.as_deref().map(shorten_error);
            let example =
                DelayedPartitions { topic, partitions: 0, example: delay.index.0, delay_ms: delay.ms, reason };
            (delay.owner.clone(), example)
        });
        delayed.partitions += 1;
    }

    let mut topics: Vec<(Owner, DelayedPartitions)> = by_topic.into_values().collect();
    topics.sort_by_key(|(_, delayed)| Reverse(delayed.delay_ms));
    truncate_fairly(&mut topics, MAX_REPORTED_TOPICS, |entry| &entry.0);
    topics.into_iter().map(|(_, delayed)| delayed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delay(topic: &str, index: i32, ms: u64) -> Delay {
        let reason = Some("x".repeat(2 * MAX_ERROR_BYTES));
        Delay { owner: Owner::default(), topic: topic.into(), index: PartitionIndex(index), ms, reason }
    }

    #[test]
    fn a_list_keeps_the_longest_delay_of_the_most_delayed_topics() {
        let mut delays: Vec<Delay> =
            (0..MAX_REPORTED_TOPICS).map(|number| delay(&format!("a{number}"), 0, 1)).collect();
        delays.extend([delay("z", 0, 5), delay("z", 1, 9), delay("z", 2, 7)]);
        let list = group_by_topic(delays);
        assert_eq!(list.len(), MAX_REPORTED_TOPICS);
        assert_eq!((&*list[0].topic, list[0].partitions, list[0].example, list[0].delay_ms), ("z", 3, 1, 9));
        assert!(list[0].reason.as_ref().is_some_and(|reason| reason.len() <= MAX_ERROR_BYTES), "{:?}", list[0]);
    }
}
