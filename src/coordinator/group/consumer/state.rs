//! The persistent state of a consumer group, and the indexes derived from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::change::{Change, ResolvedRegex};
use super::member::{ConsumerMember, CurrentAssignment, MemberInfo, Subscription};
use crate::base::ledger::Owner;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch, RECORDS_PER_MEMBER};
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::Text;

#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct GroupState {
    pub group: GroupEpoch,
    pub assignment: AssignmentEpoch,
    pub members: BTreeMap<Text, ConsumerMember>,
    /// The subscribed regular expressions, each with the topics that it matches.
    pub patterns: BTreeMap<Text, ResolvedRegex>,
    pub index: MemberIndex,
}

/// Lookup tables derived from a group's members.
#[derive(Clone, PartialEq, Default, Debug)]
pub(crate) struct MemberIndex {
    /// The owner of each partition. A member remains the owner until it confirms the revocation.
    owners: BTreeMap<TopicIdPartition, Text>,
    /// The member id for each static member's instance id.
    instances: BTreeMap<Text, Text>,
    /// The number of members with each distinct subscription.
    subscriptions: BTreeMap<Arc<Subscription>, usize>,
    /// The same numbers for each principal, which is charged once for each of its distinct subscriptions.
    owned_subscriptions: BTreeMap<(Owner, Arc<Subscription>), usize>,
    /// The estimated memory of all member metadata and distinct subscriptions.
    bytes: Amounts,
    /// The estimated size of the members' records, without the group's id. See [`Footprint::of`].
    log_bytes: Amounts,
    /// The number of those records.
    records: Amounts,
}

/// What one member adds to its owner's amounts in a [`MemberIndex`].
#[derive(Clone, Copy, Default)]
pub(super) struct Footprint {
    pub bytes: usize,
    log_bytes: usize,
    records: usize,
}

impl Footprint {
    /// Measures a member whose subscription is shared by `others` other members of the same principal.
    pub fn of(id: &Text, info: &MemberInfo, others: usize) -> Self {
        // Memory holds a subscription once, but the log has a copy for each member. The copies count as at least that
        // memory, so that a subscription cannot offset the records of another. A member could otherwise hide any number
        // of copies behind a large subscription, and expose them by leaving, which is never refused.
        let memory = info.subscription.bytes();
        let copy = info.subscription.log_bytes();
        let logged = |subscribers: usize| if subscribers == 0 { 0 } else { memory.max(subscribers * copy) };
        Self {
            bytes: info.bytes(id) + if others == 0 { memory } else { 0 },
            log_bytes: info.log_bytes(id) + logged(others + 1) - logged(others),
            records: RECORDS_PER_MEMBER,
        }
    }
}

impl GroupState {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Group(epoch) => self.group = epoch.unwrap_or_default(),
            Change::Assignment(epoch) => self.assignment = epoch.unwrap_or_default(),
            Change::Regex(pattern, Some(resolved)) => drop(self.patterns.insert(pattern, resolved)),
            Change::Regex(pattern, None) => drop(self.patterns.remove(&pattern)),
            Change::Member(id, Some(info)) => self.set_info(&id, info),
            Change::Member(id, None) => self.remove(&id),
            Change::Target(id, Some(target)) => self.set_target(&id, target),
            Change::Current(id, Some(current)) => self.set_current(&id, current),
            Change::Target(id, None) if self.members.contains_key(&id) => self.set_target(&id, BTreeSet::new()),
            Change::Current(id, None) if self.members.contains_key(&id) => {
                self.set_current(&id, CurrentAssignment::default())
            }
            Change::Target(_, None) | Change::Current(_, None) => {}
        }
    }

    /// Rebuilds the lookup tables from the group's members. Call this after replaying a partly compacted log, because a
    /// partition can appear to have two owners during such a replay.
    pub fn reindex(&mut self) {
        self.index = MemberIndex::default();
        for (id, member) in &self.members {
            self.index.add_info(id, &member.info);
            self.index.add_owner(id, &member.current);
        }
    }

    /// Returns the member, creating it if needed: after compaction, any of its records may be replayed first.
    fn get_or_insert(&mut self, id: &Text) -> &mut ConsumerMember {
        self.members.entry(id.clone()).or_insert_with(|| {
            let member = ConsumerMember::default();
            self.index.add_info(id, &member.info);
            member
        })
    }

    fn set_info(&mut self, id: &Text, mut info: MemberInfo) {
        info.subscription = self.index.intern(info.subscription);
        let old = std::mem::replace(&mut self.get_or_insert(id).info, info.clone());
        self.index.remove_info(id, &old);
        self.index.add_info(id, &info);
    }

    fn set_target(&mut self, id: &Text, target: BTreeSet<TopicIdPartition>) {
        let member = self.get_or_insert(id);
        member.target = target;
        member.count_partitions();
    }

    fn set_current(&mut self, id: &Text, current: CurrentAssignment) {
        self.get_or_insert(id);
        let Some(member) = self.members.get_mut(id) else { return };
        self.index.remove_owner(id, &member.current);
        self.index.add_owner(id, &current);
        member.current = current;
        member.count_partitions();
    }

    fn remove(&mut self, id: &Text) {
        if let Some(member) = self.members.remove(id) {
            self.index.remove_owner(id, &member.current);
            self.index.remove_info(id, &member.info);
        }
        // An emptied B-tree keeps its first node, for which a group without members is not charged.
        if self.members.is_empty() {
            self.members = BTreeMap::new();
            self.index = MemberIndex::default();
        }
    }
}

impl MemberIndex {
    pub fn owner(&self, partition: &TopicIdPartition) -> Option<&Text> {
        self.owners.get(partition)
    }

    pub fn static_member(&self, instance_id: &str) -> Option<&Text> {
        self.instances.get(instance_id)
    }

    /// Returns the number of members with each distinct subscription.
    pub fn subscriptions(&self) -> &BTreeMap<Arc<Subscription>, usize> {
        &self.subscriptions
    }

    /// Returns the number of members with the same owner and subscription as `info`.
    pub fn subscribers_of_owner(&self, info: &MemberInfo) -> usize {
        self.owned_subscriptions.get(&owned_subscription(info)).copied().unwrap_or(0)
    }

    /// Lists the distinct subscriptions of each principal.
    pub fn owned_subscriptions(&self) -> impl Iterator<Item = &(Owner, Arc<Subscription>)> {
        self.owned_subscriptions.keys()
    }

    pub fn bytes(&self) -> &Amounts {
        &self.bytes
    }

    /// Returns by how much each principal's records exceed its memory, if the group's id has this length.
    pub fn log_excess(&self, group_id_bytes: usize) -> Amounts {
        let mut excess = Amounts::default();
        for (owner, _) in self.records.iter() {
            excess.add(owner, self.log_excess_after(owner, Footprint::default(), Footprint::default(), group_id_bytes));
        }
        excess
    }

    /// Returns by how much [`Self::log_excess`] grows for `owner` if a member with `new` replaces one with `old`.
    pub(super) fn log_excess_growth(
        &self,
        owner: &Owner,
        old: Footprint,
        new: Footprint,
        group_id_bytes: usize,
    ) -> usize {
        let before = self.log_excess_after(owner, old, old, group_id_bytes);
        let after = self.log_excess_after(owner, old, new, group_id_bytes);
        after.saturating_sub(before)
    }

    fn log_excess_after(&self, owner: &Owner, old: Footprint, new: Footprint, group_id_bytes: usize) -> usize {
        let records = self.records.get(owner) + new.records - old.records;
        let log_bytes = self.log_bytes.get(owner) + new.log_bytes - old.log_bytes;
        let bytes = self.bytes.get(owner) + new.bytes - old.bytes;
        (log_bytes + records * group_id_bytes).saturating_sub(bytes)
    }

    /// Deduplicates `subscription`: returns the stored copy if a member already has an equal subscription.
    pub fn intern(&self, subscription: Arc<Subscription>) -> Arc<Subscription> {
        self.subscriptions.get_key_value(&subscription).map_or(subscription, |(shared, _)| shared.clone())
    }

    fn add_owner(&mut self, id: &Text, current: &CurrentAssignment) {
        self.owners.extend(current.owned().map(|partition| (*partition, id.clone())));
    }

    fn remove_owner(&mut self, id: &Text, current: &CurrentAssignment) {
        for partition in current.owned() {
            if self.owners.get(partition) == Some(id) {
                self.owners.remove(partition);
            }
        }
    }

    fn add_info(&mut self, id: &Text, info: &MemberInfo) {
        *self.subscriptions.entry(info.subscription.clone()).or_default() += 1;
        let count = self.owned_subscriptions.entry(owned_subscription(info)).or_default();
        let footprint = Footprint::of(id, info, *count);
        *count += 1;
        self.bytes.add(&info.owner, footprint.bytes);
        self.log_bytes.add(&info.owner, footprint.log_bytes);
        self.records.add(&info.owner, footprint.records);
        if let Some(instance) = &info.instance_id {
            self.instances.insert(instance.clone(), id.clone());
        }
    }

    fn remove_info(&mut self, id: &Text, info: &MemberInfo) {
        if let Some(count) = self.subscriptions.get_mut(&info.subscription) {
            *count -= 1;
            if *count == 0 {
                self.subscriptions.remove(&info.subscription);
            }
        }
        let key = owned_subscription(info);
        if let Some(count) = self.owned_subscriptions.get_mut(&key) {
            *count -= 1;
            let footprint = Footprint::of(id, info, *count);
            self.bytes.subtract(&info.owner, footprint.bytes);
            self.log_bytes.subtract(&info.owner, footprint.log_bytes);
            self.records.subtract(&info.owner, footprint.records);
            if *count == 0 {
                self.owned_subscriptions.remove(&key);
            }
        }
        if let Some(instance) = info.instance_id.as_ref().filter(|it| self.instances.get(*it) == Some(id)) {
            self.instances.remove(instance);
        }
    }
}

fn owned_subscription(info: &MemberInfo) -> (Owner, Arc<Subscription>) {
    (info.owner.clone(), Arc::clone(&info.subscription))
}
