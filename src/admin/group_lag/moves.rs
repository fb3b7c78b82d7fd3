//! Finds the nodes whose new replicas do not catch up, among the moves of the partitions that this broker leads.
//!
//! The moves to one node share a throttle, so one of them may rest for long while the others advance. They therefore
//! count as stuck only together: if for a whole period none of them has ended or come closer to its leader's log end.

use std::collections::BTreeMap;

use crate::base::ids::{NodeId, PartitionEpoch, PartitionIndex, TopicId};
use crate::base::time::Millis;
use crate::broker::Broker;

/// The number of offsets that each new replica on one node lacks. The epoch distinguishes successive moves.
type Lags = BTreeMap<(TopicId, PartitionIndex, PartitionEpoch), i64>;

/// The lag of a move whose partition is locked. Waiting for the lock would let a hung disk hold up the findings about
/// groups. This value is no progress, and any known lag after it is.
const UNKNOWN_LAG: i64 = i64::MAX;

/// The lags with which later ones are compared.
#[derive(Clone)]
struct Baseline {
    taken_at: Millis,
    lags: Lags,
    /// Whether the period before `taken_at` brought no progress.
    is_stuck: bool,
}

/// The baseline of each node that receives new replicas.
#[derive(Default)]
pub(crate) struct MoveProgress(BTreeMap<NodeId, Baseline>);

impl MoveProgress {
    pub fn stuck_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, baseline)| baseline.is_stuck).map(|(node, _)| *node)
    }

    /// Compares the current lags with those of `previous`. It visits every replica, so call it on a worker.
    pub(super) fn measure(broker: &Broker, previous: Option<&Self>, period_ms: u64) -> Self {
        Self::compare(previous, read_lags(broker), broker.now(), period_ms)
    }

    fn compare(previous: Option<&Self>, by_node: BTreeMap<NodeId, Lags>, now: Millis, period_ms: u64) -> Self {
        let mut baselines = BTreeMap::new();
        for (node, lags) in by_node {
            let earlier = previous.and_then(|previous| previous.0.get(&node));
            let baseline = match earlier.filter(|earlier| !has_advanced(&earlier.lags, &lags)) {
                None => Baseline { taken_at: now, lags, is_stuck: false },
                Some(earlier) if now.ms_since(earlier.taken_at) < period_ms => earlier.clone(),
                // The baseline moves on, so that a move which gains ground again after a burst is noticed.
                Some(_) => Baseline { taken_at: now, lags, is_stuck: true },
            };
            baselines.insert(node, baseline);
        }
        Self(baselines)
    }
}

fn has_advanced(before: &Lags, after: &Lags) -> bool {
    before.iter().any(|(key, earlier)| after.get(key).is_none_or(|lag| lag < earlier))
}

fn read_lags(broker: &Broker) -> BTreeMap<NodeId, Lags> {
    let image = broker.image();
    let mut by_node = BTreeMap::<NodeId, Lags>::new();
    for (topic, index, partition) in image.topics().hosted_by(broker.node()) {
        let copying = partition.state.adding.without(partition.state.isr);
        if copying.is_empty() || partition.state.leader != Some(broker.node()) {
            continue;
        }
        let Ok(replica) = broker.partition(topic.id, index) else { continue };
        let progress = replica.try_replication_progress();
        for node in partition.members(copying) {
            let lag = progress.as_ref().map_or(UNKNOWN_LAG, |(leader_end, _, ends)| {
                // A replica that has not connected to its leader lacks everything.
                let end = ends.iter().find(|(follower, _)| *follower == node).map_or(0, |(_, end)| end.0);
                leader_end.0 - end
            });
            let key = (topic.id, index, partition.state.partition_epoch);
            by_node.entry(node).or_default().insert(key, lag);
        }
    }
    by_node
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    #[test]
    fn moves_are_stuck_while_none_of_them_gains_ground() {
        let steps: [(u64, &[i64], bool); 9] = [
            (0, &[50, 50], false),
            (100, &[60, 49], false), // one of them advances
            (199, &[70, 55], false),
            (200, &[80, 60], true), // the producers have been faster for a whole period
            (250, &[90, 60], true),
            (260, &[79, 60], false),
            (400, &[99], false), // one of them has ended
            (500, &[UNKNOWN_LAG], true),
            (510, &[200], false),
        ];
        let mut progress = MoveProgress::default();
        for (now, lags, is_stuck) in steps {
            let key = |index| (TopicId(Uuid([1; 16])), PartitionIndex(index), PartitionEpoch(0));
            let lags: Lags = (0..).map(key).zip(lags.iter().copied()).collect();
            progress = MoveProgress::compare(Some(&progress), [(NodeId(3), lags)].into(), Millis(now), 100);
            assert_eq!(progress.stuck_nodes().next(), is_stuck.then_some(NodeId(3)), "at {now} ms");
        }
    }
}
