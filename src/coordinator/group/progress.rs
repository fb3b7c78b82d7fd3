//! Lists where groups are in their topics and since when, from which their lag and their findings are derived.

use std::collections::BTreeSet;

use super::env::Env;
use super::kind::{Group, GroupKind};
use super::offsets::TopicsInUse;
use super::shard::{GroupCoordinatorShard, OffsetPosition};
use super::streams::StreamsStatus;
use crate::base::ledger::Owner;
use crate::coordinator::steps::{Budget, Page, entries_from};
use crate::kafka_wire::Text;

/// The longest id of a group whose progress is listed. Each sample of a metric repeats it.
pub(crate) const MAX_MONITORED_ID_BYTES: usize = 255;

/// A committed offset with its age.
pub(crate) struct GroupPosition {
    pub group: Text,
    pub topic: Text,
    pub partition: i32,
    pub offset: i64,
    /// How long the offset has had this value. A commit that repeats the value does not count as a change.
    pub unchanged_ms: u64,
    /// The principal that has committed the offset.
    pub owner: Owner,
}

/// A group that has members, or any share group.
pub(crate) struct GroupActivity {
    pub id: Text,
    /// The owner of a share group, or the principal that last tried to join another group.
    pub owner: Owner,
    pub is_share: bool,
    /// How long the group has had members without an interruption, as far as this coordinator has seen.
    pub occupied_ms: Option<u64>,
    /// The existing topics that the members subscribe to, or `None` if they could be any.
    pub topics: Option<BTreeSet<Text>>,
    /// Why the members of a streams group get no tasks, and for how many milliseconds they have had none.
    pub not_ready: Option<(StreamsStatus, u64)>,
}

impl GroupCoordinatorShard {
    /// Lists the committed offsets. Those of one group and topic are adjacent, and ordered by partition.
    pub(crate) fn positions(
        &self,
        env: &Env<'_>,
        first: Option<&OffsetPosition>,
    ) -> Page<GroupPosition, OffsetPosition> {
        let page = self.committed_offsets(first);
        let monitored = page.items.into_iter().filter(|(key, _)| key.group.as_bytes().len() <= MAX_MONITORED_ID_BYTES);
        let positions = monitored.filter_map(|(key, offset)| {
            let (changed_at, owner) = self.by_id.get(&key.group)?.offsets.last_change(&key.topic, key.partition)?;
            let unchanged_ms = env.wall.0.saturating_sub(changed_at).max(0) as u64;
            Some(GroupPosition {
                group: key.group,
                topic: key.topic,
                partition: key.partition,
                offset,
                unchanged_ms,
                owner,
            })
        });
        Page { items: positions.collect(), next: page.next }
    }

    pub(crate) fn activity(&self, env: &Env<'_>, first: Option<&Text>) -> Page<GroupActivity> {
        let mut budget = Budget::for_step();
        let mut items = Vec::new();
        for (id, group) in entries_from(&self.by_id, first) {
            if budget.is_spent() {
                return Page { items, next: Some(id.clone()) };
            }
            budget.spend(1 + group.size(), 0);

            let is_share = matches!(group.kind, GroupKind::Share(_));
            if id.as_bytes().len() <= MAX_MONITORED_ID_BYTES && (is_share || group.occupied_since.is_some()) {
                let occupied_ms = group.occupied_since.map(|since| env.now.ms_since(since));
                let topics = subscribed_topics(env, group, &mut budget);
                let owner = match &group.kind {
                    GroupKind::Share(share) => share.owner(),
                    _ => group.charges.last_joined.clone().unwrap_or_default(),
                };
                let not_ready = group.not_ready_status().zip(group.not_ready_since.map(|at| env.now.ms_since(at)));
                items.push(GroupActivity { id: id.clone(), owner, is_share, occupied_ms, topics, not_ready });
            }
        }
        Page { items, next: None }
    }
}

fn subscribed_topics(env: &Env<'_>, group: &Group, budget: &mut Budget) -> Option<BTreeSet<Text>> {
    let decoded_bytes: usize = match &group.kind {
        GroupKind::Classic(classic) => classic.subscription_bytes(),
        GroupKind::Consumer(consumer) => consumer.classic_subscriptions().map(|metadata| metadata.len()).sum(),
        GroupKind::Share(_) | GroupKind::Streams(_) => 0,
    };
    budget.spend(1, decoded_bytes);

    let mut topics = match (&group.kind, group.topics_in_use()) {
        (GroupKind::Share(share), _) => share.planned_topics()?,
        (_, TopicsInUse::Only(topics)) => topics,
        (_, TopicsInUse::All) => return None,
    };
    budget.spend(topics.len(), 0);
    topics.retain(|topic| env.image.topics().named(topic).is_some());
    Some(topics)
}
