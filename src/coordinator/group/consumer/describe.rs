//! Describes a consumer group for admin clients, and lists its subscribed topics for offset retention.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ConsumerGroup;
use super::codec::group_by_topic;
use super::member::ConsumerMember;
use crate::base::ids::TopicId;
use crate::coordinator::Reply;
use crate::coordinator::group::Env;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::classic::decode_topics_in_use;
use crate::coordinator::group::offsets::TopicsInUse;
use crate::coordinator::group::reconcile::assignment_state;
use crate::kafka_wire::Text;
use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge, entry_bytes, string_array_bytes, total_length};
use crate::kafka_wire::messages::consumer_group_describe::{
    Assignment, DescribedGroup, Member as Described, TopicPartitions,
};
use crate::metadata::Image;

impl ConsumerGroup {
    /// Returns Kafka's name for the group's state, which admin clients display and filter by.
    pub(crate) fn state_name(&self) -> &'static str {
        let state = &self.state;
        assignment_state(state.group, state.assignment, state.members.values().map(|member| &member.current))
    }

    /// Describes the group and its members, or returns an error if the description does not fit in `budget`.
    pub fn describe(&self, env: &Env<'_>, budget: &ResponseBudget) -> Reply<DescribedGroup> {
        if budget.reserve(self.description_bytes(env.image)).is_err() {
            let response = DescribedGroup {
                group_id: self.id.clone(),
                error_code: ResponseTooLarge::CODE,
                error_message: Some(Text::from_static(ResponseTooLarge::MESSAGE)),
                ..DescribedGroup::default()
            };
            return Reply { response, after: self.written_at };
        }

        let members = self.state.members.iter().map(|(id, member)| describe_member(id, member, env.image));
        let response = DescribedGroup {
            group_id: self.id.clone(),
            group_state: Text::from_static(self.state_name()),
            group_epoch: self.state.group.epoch,
            assignment_epoch: self.state.assignment.epoch,
            assignor_name: Text::from_static(self.assignor(env).name()),
            members: members.collect(),
            ..DescribedGroup::default()
        };
        Reply { response, after: self.written_at }
    }

    /// Returns the size of the group's description, in time proportional to the state that the group stores.
    fn description_bytes(&self, image: &Image) -> usize {
        let mut bytes = entry_bytes::<DescribedGroup>(self.id.as_bytes().len());

        // A subscription is stored once, but the description repeats it for each of its members.
        for (subscription, members) in self.state.index.subscriptions() {
            bytes += members * (string_array_bytes(&subscription.names) + total_length(&subscription.pattern));
        }
        for (id, member) in &self.state.members {
            let info = &member.info;
            let required = [id, &info.client_id, &info.client_host];
            let strings = required.into_iter().chain(&info.instance_id).chain(&info.rack_id);
            bytes += entry_bytes::<Described>(total_length(strings));
            bytes += assignment_bytes(member.current.owned(), image);
            bytes += assignment_bytes(member.target.iter(), image);
        }
        bytes
    }

    /// Returns the topics that the members subscribe to, including topics that do not exist. A topic that was left out
    /// for lack of room or of a permission keeps its offsets, because the group resumes from them once it is assigned.
    pub(crate) fn topics_in_use(&self) -> TopicsInUse {
        let has_omitted_matches = self.pattern_rejection.is_some() && !self.state.patterns.is_empty();
        if has_omitted_matches || self.has_unresolved_pattern() {
            return TopicsInUse::All;
        }
        let TopicsInUse::Only(mut topics) = decode_topics_in_use(self.classic_subscriptions().cloned()) else {
            return TopicsInUse::All;
        };
        let subscriptions = self.state.index.subscriptions().keys();
        topics.extend(subscriptions.flat_map(|it| self.subscribed_names(it)).cloned());
        TopicsInUse::Only(topics)
    }

    /// Returns the subscriptions of the classic members as they sent them, which includes their denied topics.
    pub(crate) fn classic_subscriptions(&self) -> impl Iterator<Item = &Bytes> {
        let classic = self.state.members.values().filter_map(|member| member.info.classic.as_ref());
        classic.filter_map(|classic| classic.protocols.first()).map(|(_, metadata)| metadata)
    }
}

fn describe_member(id: &Text, member: &ConsumerMember, image: &Image) -> Described {
    let info = &member.info;
    let current = &member.current;
    let owned: BTreeSet<TopicIdPartition> = current.owned().copied().collect();
    Described {
        member_id: id.clone(),
        instance_id: info.instance_id.clone(),
        rack_id: info.rack_id.clone(),
        member_epoch: current.epoch,
        client_id: info.client_id.clone(),
        client_host: info.client_host.clone(),
        subscribed_topic_names: info.subscription.names.iter().cloned().collect(),
        subscribed_topic_regex: info.subscription.pattern.clone(),
        assignment: describe_assignment(&owned, image),
        target_assignment: describe_assignment(&member.target, image),
        member_type: i8::from(info.classic.is_none()),
        ..Described::default()
    }
}

/// Returns an upper bound on the size of the assignment that lists `partitions`.
fn assignment_bytes<'a>(partitions: impl Iterator<Item = &'a TopicIdPartition>, image: &Image) -> usize {
    let mut bytes = 0;
    let mut previous_topic = None;
    for partition in partitions {
        if previous_topic != Some(partition.topic) {
            let name_bytes = image.topics().get(partition.topic).map_or(0, |topic| topic.name.len());
            bytes += entry_bytes::<TopicPartitions>(name_bytes);
            previous_topic = Some(partition.topic);
        }
        bytes += size_of::<i32>();
    }
    bytes
}

/// Builds an assignment that includes topic names. Partitions of deleted topics are omitted.
fn describe_assignment(partitions: &BTreeSet<TopicIdPartition>, image: &Image) -> Assignment {
    let topics = group_by_topic(partitions.iter()).into_iter().filter_map(|(topic_id, partitions)| {
        let topic_name = Text::from(&*image.topics().get(TopicId(topic_id))?.name);
        Some(TopicPartitions { topic_id, topic_name, partitions, ..TopicPartitions::default() })
    });
    Assignment { topic_partitions: topics.collect(), ..Assignment::default() }
}
