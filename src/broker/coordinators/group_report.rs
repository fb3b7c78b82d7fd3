//! Combines the state of a group with its recent events, for `dohle explain group`.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Coordinators;
use super::group_events::GroupEventCounts;
use crate::base::clock::WallMillis;
use crate::base::time::Millis;
use crate::coordinator::Reply;
use crate::coordinator::group::{Diagnosis, GroupCoordinatorShard, GroupEvent};
use crate::kafka_wire::{ErrorCode, Text};

/// A snapshot of a group's state and recent events on its coordinator.
pub(crate) struct GroupReport {
    pub now: Millis,
    pub diagnosis: Diagnosis,
    /// The topics of a streams group that is not ready. The diagnosis may name any of them.
    pub topics: BTreeSet<Text>,
    /// Whether the group's latest record is committed. Responses to members wait until it is.
    pub is_committed: bool,
    pub events: Vec<(WallMillis, GroupEvent)>,
}

impl Coordinators<'_> {
    /// Reports on a group that this broker coordinates. Returns `None` if the group does not exist. Call this on a
    /// reactor, because it waits for the coordinator's lock.
    ///
    /// Unlike DescribeGroups, this does not wait for a commit, because the commit may be what is stuck.
    pub(crate) async fn report_group(self, id: Text) -> Result<Option<GroupReport>, ErrorCode> {
        let shard = self.shard::<GroupCoordinatorShard>(&id)?;
        let context = Arc::clone(&self.set.groups.shared);
        let partition = Arc::clone(&shard.partition);
        let report = shard.submit(move |groups, env| {
            Reply::now(groups.diagnose(&id).map(|Reply { response, after }| GroupReport {
                now: env.now,
                topics: response.not_ready.iter().flat_map(|_| groups.streams_topics(&id)).collect(),
                diagnosis: response,
                is_committed: after.is_none_or(|last| last < partition.replay_range(None).high_watermark),
                events: context.events.lock().recent(&id),
            }))
        });
        report.await
    }

    pub(crate) fn group_event_counts(self) -> GroupEventCounts {
        self.set.groups.shared.events.lock().counts.clone()
    }
}
