//! Compares the positions of groups with what the leaders report about their partitions.
//!
//! A measurement takes over what the last one has learned about each position, so a record is read once and not for
//! every scrape. The cost grows with the number of positions plus the number of partitions, and not with their product.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::fair_shares::{FairShares, truncate_fairly};
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, TopicId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::{GroupActivity, GroupPosition};
use crate::coordinator::share::PartitionKey;
use crate::grpc::peer::{Backlog, BacklogQuery, BacklogsReply, RecordSearch};
use crate::kafka_wire::Text;
use crate::metadata::Image;

/// The limit for each of the commits, the start offsets and the subscriptions without a commit in a measurement.
/// Clients create them, and could otherwise make a scrape arbitrarily large.
pub(super) const MAX_POSITIONS: usize = 100_000;

/// How long a record that was found is assumed to stay. Compaction can remove it.
const RECORD_REUSE_MS: u64 = 60_000;

/// The same for a record that is only in remote storage. It is never compacted, and each search downloads a block.
const REMOTE_RECORD_REUSE_MS: u64 = 24 * 60 * 60 * 1_000;

/// The groups of this broker's coordinators, and their positions.
#[derive(Default)]
pub(super) struct CoordinatorState {
    pub positions: Vec<GroupPosition>,
    pub groups: Vec<GroupActivity>,
    pub shares: Vec<ShareState>,
}

pub(super) struct ShareState {
    pub group: Text,
    pub owner: Owner,
    pub start_offsets: Vec<(PartitionKey, i64)>,
}

/// The progress of one group in one topic.
#[derive(Default)]
pub(crate) struct Subscription {
    /// The topic's id, or `None` if it no longer exists.
    pub(super) topic_id: Option<TopicId>,
    /// The principal in whose share of the limits this counts.
    pub(super) owner: Owner,
    pub is_share: bool,
    /// How long the group has had members, if they subscribe to the topic.
    pub(super) consuming_ms: Option<u64>,
    /// Whether the group has members, and none of them subscribes to the topic any longer.
    pub(super) is_abandoned: bool,
    pub positions: BTreeMap<i32, Position>,
}

/// A committed offset, or the start offset of a share group. A negative offset stands for no position.
pub(crate) struct Position {
    pub offset: i64,
    pub(super) unchanged_ms: u64,
}

/// The state of the search for the first record after one position.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// There is no record from the position up to this offset.
    offset: i64,
    /// The number of the principal in whose turn the leader searches.
    owner: u32,
    /// The timestamp of the record at `offset`, if there is one.
    timestamp_ms: Option<i64>,
    /// The time until which the leader need not look for that record again.
    reuse_until: Option<Millis>,
    /// Whether only remote storage has `offset`.
    is_remote: bool,
    /// The last measurement that found no record, and the first one since then that found one.
    caught_up_at: Option<Millis>,
    behind_since: Option<Millis>,
}

/// The first record that a group has not read.
pub(super) struct UnreadRecord {
    pub offset: i64,
    /// An estimate of how long ago it was written.
    pub waiting_ms: u64,
}

/// The replies of the leaders about one topic.
#[derive(Default)]
pub(super) struct TopicLogs {
    partition_count: usize,
    pub partitions: BTreeMap<i32, Backlog>,
    /// The number of offsets in all of those partitions.
    records: i128,
    /// The partitions whose first record belongs to an open transaction.
    pub blocked_at_start: BTreeSet<i32>,
}

#[derive(Default)]
pub(crate) struct Measurement {
    now: Millis,
    wall: WallMillis,
    /// The subscriptions by group and topic.
    pub subscriptions: BTreeMap<(Text, Text), Subscription>,
    /// The streams groups that have members, but are not ready.
    pub(super) not_ready: Vec<GroupActivity>,
    topics: BTreeMap<TopicId, TopicLogs>,
    /// The cursors of each partition, by position. Groups at the same position share one.
    cursors: BTreeMap<(TopicId, i32), BTreeMap<i64, Cursor>>,
}

impl Measurement {
    /// Starts a measurement, and returns the queries for each leader.
    pub(super) fn plan(
        image: &Image,
        state: CoordinatorState,
        previous: Option<&Self>,
        now: Millis,
    ) -> (Self, BTreeMap<NodeId, Vec<BacklogQuery>>) {
        let mut measurement = Self { now, ..Self::default() };
        let omitted = measurement.add_commits(&state.positions);
        measurement.add_shares(image, state.shares, previous);
        measurement.add_members(&state.groups, &omitted);
        measurement.not_ready = state.groups.into_iter().filter(|group| group.not_ready.is_some()).collect();
        let ages = measurement.add_cursors(image, previous);
        let queries = measurement.build_queries(image, &ages);
        (measurement, queries)
    }

    /// Adds the committed offsets. A group keeps all of its offsets in a topic or none, so that sums are complete.
    /// Returns the groups and topics that were omitted, which must not be taken for ones without a commit.
    fn add_commits(&mut self, positions: &[GroupPosition]) -> BTreeSet<(Text, Text)> {
        let by_topic: Vec<&[GroupPosition]> =
            positions.chunk_by(|one, other| one.group == other.group && one.topic == other.topic).collect();
        let mut room =
            FairShares::new(MAX_POSITIONS, by_topic.iter().map(|commits| (&commits[0].owner, commits.len())));
        let mut omitted = BTreeSet::new();
        for commits in by_topic {
            let GroupPosition { group, topic, owner, .. } = &commits[0];
            if !room.try_take(owner, commits.len()) {
                omitted.insert((group.clone(), topic.clone()));
                continue;
            }
            let subscription = self.subscriptions.entry((group.clone(), topic.clone())).or_default();
            subscription.owner = owner.clone();
            for commit in commits {
                let position = Position { offset: commit.offset, unchanged_ms: commit.unchanged_ms };
                subscription.positions.insert(commit.partition, position);
            }
        }
        omitted
    }

    /// Adds the start offsets of share groups. Their coordinator does not know when one has changed, so its age counts
    /// from the first measurement that saw it.
    fn add_shares(&mut self, image: &Image, shares: Vec<ShareState>, previous: Option<&Self>) {
        let mut room = FairShares::new(MAX_POSITIONS, shares.iter().map(|it| (&it.owner, it.start_offsets.len())));
        for ShareState { group, owner, start_offsets } in shares {
            if !room.try_take(&owner, start_offsets.len()) {
                continue;
            }
            for ((topic_id, partition), offset) in start_offsets {
                let Some(topic) = image.topics().get(TopicId(topic_id)) else { continue };
                let key = (group.clone(), Text::from(&*topic.name));
                let unchanged_ms = previous.and_then(|previous| {
                    let earlier = previous.subscriptions.get(&key)?.positions.get(&partition)?;
                    (earlier.offset == offset).then(|| earlier.unchanged_ms + self.now.ms_since(previous.now))
                });
                let subscription = self.subscriptions.entry(key).or_default();
                subscription.owner = owner.clone();
                subscription.is_share = true;
                subscription.positions.insert(partition, Position { offset, unchanged_ms: unchanged_ms.unwrap_or(0) });
            }
        }
    }

    /// Notes which topics have members, and adds the subscribed topics in which a group has committed nothing.
    fn add_members(&mut self, groups: &[GroupActivity], omitted: &BTreeSet<(Text, Text)>) {
        let mut uncommitted: Vec<((Text, Text), Owner)> = Vec::new();
        for group in groups.iter().filter(|group| !group.is_share) {
            let keys = group.topics.iter().flatten().map(|topic| (group.id.clone(), topic.clone()));
            let keys = keys.filter(|key| !self.subscriptions.contains_key(key) && !omitted.contains(key));
            uncommitted.extend(keys.map(|key| (key, group.owner.clone())));
        }
        truncate_fairly(&mut uncommitted, MAX_POSITIONS, |(_, owner)| owner);
        for (key, owner) in uncommitted {
            self.subscriptions.insert(key, Subscription { owner, ..Subscription::default() });
        }

        let by_id: BTreeMap<&Text, &GroupActivity> = groups.iter().map(|group| (&group.id, group)).collect();
        for ((group, topic), subscription) in &mut self.subscriptions {
            let Some(activity) = by_id.get(group) else { continue };
            let is_subscribed = activity.topics.as_ref().is_none_or(|topics| topics.contains(topic));
            subscription.consuming_ms = activity.occupied_ms.filter(|_| is_subscribed);
            subscription.is_abandoned = activity.occupied_ms.is_some() && !is_subscribed;
        }
    }

    /// Creates a cursor for each position, and returns the age of the oldest position in each partition.
    fn add_cursors(&mut self, image: &Image, previous: Option<&Self>) -> BTreeMap<(TopicId, i32), u64> {
        let mut ages = BTreeMap::<(TopicId, i32), u64>::new();
        let owners = self.number_owners();
        for ((_, name), subscription) in &mut self.subscriptions {
            let owner = owners[&subscription.owner];
            let Some(topic) = image.topics().named(name) else { continue };
            subscription.topic_id = Some(topic.id);
            self.topics.entry(topic.id).or_default().partition_count = topic.partition_count();
            for (partition, position) in subscription.positions.iter().filter(|(_, it)| it.offset >= 0) {
                let key = (topic.id, *partition);
                let earlier = previous.and_then(|previous| previous.cursors.get(&key)?.get(&position.offset));
                let mut cursor = earlier.copied().unwrap_or(Cursor { offset: position.offset, ..Cursor::default() });
                if cursor.reuse_until.is_none_or(|until| until <= self.now) {
                    cursor.reuse_until = None;
                }

                // A shared cursor belongs to the principal with the fewest positions, whose turn comes soonest.
                // A tenant thus cannot delay another's search by committing the same offset.
                let cursors = self.cursors.entry(key).or_default();
                let shared = cursors.entry(position.offset).or_insert(Cursor { owner, ..cursor });
                shared.owner = shared.owner.min(owner);

                let age = ages.entry(key).or_default();
                *age = position.unchanged_ms.max(*age);
            }
        }
        ages
    }

    /// Numbers the principals, starting at the one with the fewest positions.
    fn number_owners(&self) -> BTreeMap<Owner, u32> {
        let mut positions = BTreeMap::<&Owner, usize>::new();
        for subscription in self.subscriptions.values() {
            *positions.entry(&subscription.owner).or_default() += subscription.positions.len();
        }
        let mut fewest_first: Vec<_> = positions.into_iter().collect();
        fewest_first.sort_by_key(|(_, count)| *count);
        fewest_first.into_iter().map(|(owner, _)| owner.clone()).zip(0..).collect()
    }

    /// Queries all partitions of the topics, because those without a commit count in the lag too.
    fn build_queries(
        &self,
        image: &Image,
        ages: &BTreeMap<(TopicId, i32), u64>,
    ) -> BTreeMap<NodeId, Vec<BacklogQuery>> {
        let mut led: Vec<((TopicId, i32), NodeId)> = Vec::new();
        for topic in self.topics.keys().filter_map(|id| image.topics().get(*id)) {
            led.extend(topic.partitions().filter_map(|(index, it)| Some(((topic.id, index.0), it.state.leader?))));
        }

        // A leader reads only so much for one request, and positions that do not move are the ones that can be stuck.
        led.sort_by_cached_key(|(key, _)| Reverse(ages.get(key).copied()));

        let mut queries = BTreeMap::<NodeId, Vec<BacklogQuery>>::new();
        for (key, leader) in led {
            let cursors = self.cursors.get(&key).into_iter().flat_map(BTreeMap::values);
            let remote_offset = cursors.clone().filter(|cursor| cursor.is_remote).map(|cursor| cursor.offset).min();
            let searched = cursors.filter(|cursor| cursor.reuse_until.is_none());
            let (offsets, owners): (Vec<i64>, Vec<u32>) = searched.map(|cursor| (cursor.offset, cursor.owner)).unzip();
            let (topic, partition) = key;
            let topic_id = Bytes::copy_from_slice(&topic.0.0);
            let query = BacklogQuery { topic_id, partition, offsets, owners, remote_offset };
            queries.entry(leader).or_default().push(query);
        }
        queries
    }

    /// Stores the replies to the queries that [`Self::plan`] returned.
    pub(super) fn complete(&mut self, replies: Vec<BacklogsReply>, wall: WallMillis) {
        self.wall = wall;
        for backlog in replies.into_iter().flat_map(|reply| reply.partitions) {
            let Ok(id) = <[u8; 16]>::try_from(&backlog.topic_id[..]) else { continue };
            let id = TopicId(Uuid(id));
            let Some(topic) = self.topics.get_mut(&id) else { continue };

            let mut searches = backlog.searches.iter();
            for cursor in self.cursors.get_mut(&(id, backlog.partition)).into_iter().flat_map(BTreeMap::values_mut) {
                if cursor.reuse_until.is_some() {
                    // If retention has deleted the record, the next measurement must look for the one after it.
                    cursor.reuse_until = cursor.reuse_until.filter(|_| cursor.offset >= backlog.start_offset);
                } else if let Some(search) = searches.next() {
                    cursor.update(search, &backlog, self.now);
                }
            }

            topic.records += i128::from(count_records(&backlog));
            if backlog.blocker.is_some() && backlog.last_stable_offset <= backlog.start_offset {
                topic.blocked_at_start.insert(backlog.partition);
            }
            topic.partitions.insert(backlog.partition, backlog);
        }
    }

    pub(super) fn logs(&self, subscription: &Subscription) -> Option<&TopicLogs> {
        self.topics.get(&subscription.topic_id?)
    }

    /// Returns the lag in a partition with a position. It is never negative, although a client can commit any offset.
    pub fn lag(&self, subscription: &Subscription, partition: i32, position: &Position) -> Option<i64> {
        let backlog = self.logs(subscription)?.partitions.get(&partition)?;
        (position.offset >= 0).then(|| backlog.end_offset.saturating_sub(position.offset).max(0))
    }

    /// Returns the lag in the whole topic, if every leader has replied. All records of a partition without a position
    /// count.
    pub fn total_lag(&self, subscription: &Subscription) -> Option<i128> {
        let logs = self.logs(subscription).filter(|logs| logs.partitions.len() == logs.partition_count)?;
        let mut total = logs.records;
        for (partition, position) in &subscription.positions {
            if let (Some(lag), Some(backlog)) =
                (self.lag(subscription, *partition, position), logs.partitions.get(partition))
            {
                total += i128::from(lag) - i128::from(count_records(backlog));
            }
        }
        Some(total)
    }

    /// Returns the age of the first unread record by its timestamp, or 0 if there is no such record.
    pub fn lag_seconds(&self, subscription: &Subscription, partition: i32, position: &Position) -> Option<u64> {
        let backlog = self.logs(subscription)?.partitions.get(&partition)?;
        let cursor = self.cursor(subscription, partition, position)?;
        match cursor.timestamp_ms {
            Some(timestamp_ms) => Some(self.age_ms(timestamp_ms)? / 1_000),
            None => (cursor.offset >= backlog.end_offset).then_some(0),
        }
    }

    pub(super) fn first_unread(
        &self,
        subscription: &Subscription,
        partition: i32,
        position: &Position,
    ) -> Option<UnreadRecord> {
        let cursor = self.cursor(subscription, partition, position)?;
        let by_timestamp = self.age_ms(cursor.timestamp_ms?).unwrap_or(0);

        // Producers choose timestamps, so what earlier measurements have seen takes precedence.
        let at_least = cursor.behind_since.map_or(0, |since| self.now.ms_since(since));
        let at_most = cursor.caught_up_at.map_or(u64::MAX, |at| self.now.ms_since(at));
        Some(UnreadRecord { offset: cursor.offset, waiting_ms: by_timestamp.max(at_least).min(at_most) })
    }

    fn cursor(&self, subscription: &Subscription, partition: i32, position: &Position) -> Option<&Cursor> {
        self.cursors.get(&(subscription.topic_id?, partition))?.get(&position.offset)
    }

    /// Returns `None` for a negative timestamp, which means that the producer has set none.
    fn age_ms(&self, timestamp_ms: i64) -> Option<u64> {
        (timestamp_ms >= 0).then(|| self.wall.0.saturating_sub(timestamp_ms).max(0) as u64)
    }
}

impl Cursor {
    fn update(&mut self, search: &RecordSearch, backlog: &Backlog, now: Millis) {
        // A position beyond the end of the log must not move back to the end.
        if search.offset > self.offset {
            self.offset = search.offset;
            self.behind_since = None;
        }
        self.timestamp_ms = search.timestamp_ms;
        self.is_remote = self.offset < backlog.remote_only_end;
        if search.timestamp_ms.is_some() {
            self.behind_since.get_or_insert(now);

            // A record at or after the last stable offset may still be aborted.
            let reuse_ms = if self.is_remote { REMOTE_RECORD_REUSE_MS } else { RECORD_REUSE_MS };
            self.reuse_until = (search.offset < backlog.last_stable_offset).then(|| now.plus(reuse_ms));
        } else if search.offset >= backlog.end_offset {
            self.caught_up_at = Some(now);
            self.behind_since = None;
        }
    }
}

fn count_records(backlog: &Backlog) -> i64 {
    (backlog.end_offset - backlog.start_offset).max(0)
}
