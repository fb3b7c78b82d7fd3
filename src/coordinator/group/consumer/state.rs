//! What the log says about a consumer group, and what follows from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::change::{AssignmentEpoch, Change, GroupEpoch, Matches};
use super::member::{Current, Member, Profile, Subscription};
use crate::coordinator::group::assignor::TopicPartition;
use crate::wire::Text;

#[derive(Clone, PartialEq, Default, Debug)]
pub struct State {
    pub group: GroupEpoch,
    pub assignment: AssignmentEpoch,
    pub members: BTreeMap<Text, Member>,
    /// The subscribed regular expressions.
    pub patterns: BTreeMap<Text, Matches>,
    pub index: Index,
}

/// Other ways to the members.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Index {
    /// Who has a partition, or has not yet said that it gave it up.
    holders: BTreeMap<TopicPartition, Text>,
    /// Static members by instance id.
    instances: BTreeMap<Text, Text>,
    /// The subscriptions that differ, and how many members have them.
    subscriptions: BTreeMap<Arc<Subscription>, usize>,
    /// Estimated memory of all profiles and distinct subscriptions.
    bytes: usize,
}

impl State {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Group(epoch) => self.group = epoch.unwrap_or_default(),
            Change::Assignment(epoch) => self.assignment = epoch.unwrap_or_default(),
            Change::Pattern(pattern, Some(matches)) => drop(self.patterns.insert(pattern, matches)),
            Change::Pattern(pattern, None) => drop(self.patterns.remove(&pattern)),
            Change::Profile(id, Some(profile)) => self.set_profile(&id, profile),
            Change::Profile(id, None) => self.remove(&id),
            Change::Target(id, Some(target)) => self.member(&id).target = target,
            Change::Current(id, Some(current)) => self.set_current(&id, current),
            Change::Target(id, None) => {
                self.members.entry(id).and_modify(|member| member.target.clear());
            }
            Change::Current(id, None) if self.members.contains_key(&id) => self.set_current(&id, Current::default()),
            Change::Current(_, None) => {}
        }
    }

    /// Computes the index anew. While a log is replayed in the midst of its compaction, partitions may seem to have two
    /// holders for a time.
    pub fn reindex(&mut self) {
        self.index = Index::default();
        for (id, member) in &self.members {
            self.index.add_profile(id, &member.profile);
            self.index.hold(id, &member.current);
        }
    }

    /// A member's first record may be any of its three: compaction keeps the last one of each.
    fn member(&mut self, id: &Text) -> &mut Member {
        self.members.entry(id.clone()).or_insert_with(|| {
            let member = Member::default();
            self.index.add_profile(id, &member.profile);
            member
        })
    }

    fn set_profile(&mut self, id: &Text, mut profile: Profile) {
        profile.subscription = self.index.shared(profile.subscription);
        let old = std::mem::replace(&mut self.member(id).profile, profile.clone());
        self.index.remove_profile(id, &old);
        self.index.add_profile(id, &profile);
    }

    fn set_current(&mut self, id: &Text, current: Current) {
        self.member(id);
        let Some(member) = self.members.get_mut(id) else { return };
        self.index.release(id, &member.current);
        self.index.hold(id, &current);
        member.current = current;
    }

    fn remove(&mut self, id: &Text) {
        if let Some(member) = self.members.remove(id) {
            self.index.release(id, &member.current);
            self.index.remove_profile(id, &member.profile);
        }
    }
}

impl Index {
    pub fn holder(&self, partition: &TopicPartition) -> Option<&Text> {
        self.holders.get(partition)
    }

    pub fn with_instance(&self, instance_id: &str) -> Option<&Text> {
        self.instances.get(instance_id)
    }

    /// The subscriptions that differ, and how many members have them.
    pub fn subscriptions(&self) -> &BTreeMap<Arc<Subscription>, usize> {
        &self.subscriptions
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The same subscription of another member, if there is one, so that many members need not have many copies.
    pub fn shared(&self, subscription: Arc<Subscription>) -> Arc<Subscription> {
        self.subscriptions.get_key_value(&subscription).map_or(subscription, |(shared, _)| shared.clone())
    }

    fn hold(&mut self, id: &Text, current: &Current) {
        self.holders.extend(current.held().map(|partition| (*partition, id.clone())));
    }

    fn release(&mut self, id: &Text, current: &Current) {
        for partition in current.held() {
            if self.holders.get(partition) == Some(id) {
                self.holders.remove(partition);
            }
        }
    }

    fn add_profile(&mut self, id: &Text, profile: &Profile) {
        let count = self.subscriptions.entry(profile.subscription.clone()).or_default();
        *count += 1;
        self.bytes += profile.bytes(id) + if *count == 1 { profile.subscription.bytes() } else { 0 };
        if let Some(instance) = &profile.instance_id {
            self.instances.insert(instance.clone(), id.clone());
        }
    }

    fn remove_profile(&mut self, id: &Text, profile: &Profile) {
        if let Some(count) = self.subscriptions.get_mut(&profile.subscription) {
            *count -= 1;
            self.bytes -= profile.bytes(id);
            if *count == 0 {
                self.bytes -= profile.subscription.bytes();
                self.subscriptions.remove(&profile.subscription);
            }
        }
        if let Some(instance) = profile.instance_id.as_ref().filter(|it| self.instances.get(*it) == Some(id)) {
            self.instances.remove(instance);
        }
    }
}
