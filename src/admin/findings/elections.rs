//! Remembers recent unclean elections. The metadata shows one only until a second replica has caught up, which can be
//! too brief for an operator or an alert to notice.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::admin::unclean::{has_compared_all_logs, is_unclean_election};
use crate::base::clock::WallMillis;
use crate::base::sync::Mutex;
use crate::grpc::controller::UncleanElection;
use crate::metadata::{Delta, Image};

/// How long an unclean election stays a finding.
pub(super) const MEMORY_MS: i64 = 15 * 60 * 1_000;

/// The most elections that a node remembers. One outage can cause thousands, and each report contains all of them.
const MAX_REMEMBERED: usize = 100;

/// The latest unclean elections that this node has seen, oldest first. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RecentElections(Arc<Mutex<VecDeque<UncleanElection>>>);

impl RecentElections {
    /// Notes the unclean elections among the changes from `old` to `new`.
    pub fn record(&self, now: WallMillis, old: &Image, new: &Image, delta: &Delta) {
        for (id, changed) in &delta.topics {
            let (Some(before), Some(topic)) = (old.topics().get(*id), new.topics().get(*id)) else { continue };
            for index in &changed.partitions {
                let (Some(before), Some(after)) = (before.partition(*index), topic.partition(*index)) else { continue };
                if is_unclean_election(before, after) {
                    let has_compared_all = has_compared_all_logs([old, new], (*id, *index));
                    self.push(UncleanElection {
                        topic: topic.name.to_string(),
                        partition: index.0,
                        time_ms: now.0,
                        has_compared_all,
                        topic_id: id.to_string(),
                        leader_epoch: after.state.leader_epoch.0,
                    });
                }
            }
        }
    }

    fn push(&self, election: UncleanElection) {
        let mut elections = self.0.lock();
        if elections.len() == MAX_REMEMBERED {
            elections.pop_front();
        }
        elections.push_back(election);
    }

    pub(super) fn list(&self, now: WallMillis) -> Vec<UncleanElection> {
        self.0.lock().iter().filter(|election| now.0 - election.time_ms < MEMORY_MS).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_elections_are_remembered_and_only_for_a_while() {
        let elections = RecentElections::default();
        for partition in 0..=MAX_REMEMBERED as i32 {
            elections.push(UncleanElection { topic: "orders".into(), partition, ..Default::default() });
        }
        let remembered = elections.list(WallMillis(MEMORY_MS - 1));
        assert_eq!((remembered.len(), remembered[0].partition), (MAX_REMEMBERED, 1));
        assert!(elections.list(WallMillis(MEMORY_MS)).is_empty(), "old elections should be forgotten");
    }
}
