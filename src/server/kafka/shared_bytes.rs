//! Measures the strings and byte fields that a coordinator's reply shares with the state of its group.
//!
//! Cloning them allocates nothing, so the meter does not see them (`transport/memory_meter.rs`). The reply still keeps
//! them alive after the group has replaced them, while it waits for a commit or for its principal's turn. They are
//! therefore charged from when the reply is produced (`coordinator.rs`).

use crate::coordinator::group::GroupResponse;
use crate::kafka_wire::Text;
use crate::kafka_wire::budget::total_length;
use crate::kafka_wire::messages::offset_fetch::OffsetFetchResponseGroup;
use crate::kafka_wire::messages::{
    consumer_group_describe, describe_groups, share_group_describe, streams_group_describe,
};

/// A reply that holds data of a group's members or offsets.
pub(crate) trait SharedBytes {
    /// Returns the total length of that data.
    fn shared_bytes(&self) -> usize;
}

impl SharedBytes for GroupResponse {
    fn shared_bytes(&self) -> usize {
        match self {
            Self::JoinGroup(response) => {
                let mut bytes = 0;
                for member in &response.members {
                    bytes += total_length([&member.member_id].into_iter().chain(&member.group_instance_id));
                    bytes += member.metadata.len();
                }
                bytes
            }
            Self::SyncGroup(response) => response.assignment.len(),
        }
    }
}

impl SharedBytes for describe_groups::DescribedGroup {
    fn shared_bytes(&self) -> usize {
        let mut bytes = 0;
        for member in &self.members {
            bytes += total_length([&member.member_id, &member.client_id, &member.client_host]);
            bytes += total_length(&member.group_instance_id);
            bytes += member.member_metadata.len() + member.member_assignment.len();
        }
        bytes
    }
}

impl SharedBytes for consumer_group_describe::DescribedGroup {
    fn shared_bytes(&self) -> usize {
        let mut bytes = 0;
        for member in &self.members {
            bytes += total_length([&member.member_id, &member.client_id, &member.client_host]);
            bytes += total_length(&member.instance_id) + total_length(&member.rack_id);
            bytes += total_length(&member.subscribed_topic_names) + total_length(&member.subscribed_topic_regex);
        }
        bytes
    }
}

impl SharedBytes for share_group_describe::DescribedGroup {
    fn shared_bytes(&self) -> usize {
        let mut bytes = 0;
        for member in &self.members {
            bytes += total_length([&member.member_id, &member.client_id, &member.client_host]);
            bytes += total_length(&member.rack_id) + total_length(&member.subscribed_topic_names);
        }
        bytes
    }
}

impl SharedBytes for streams_group_describe::DescribedGroup {
    fn shared_bytes(&self) -> usize {
        let pair_bytes = |pairs: &[streams_group_describe::KeyValue]| {
            total_length(pairs.iter().flat_map(|pair| [&pair.key, &pair.value]))
        };
        let mut bytes = 0;
        for member in &self.members {
            bytes += total_length([&member.member_id, &member.client_id, &member.client_host, &member.process_id]);
            bytes += total_length(&member.instance_id) + total_length(&member.rack_id);
            bytes += total_length(member.user_endpoint.iter().map(|endpoint| &endpoint.host));
            bytes += pair_bytes(&member.client_tags);
        }
        for subtopology in self.topology.iter().flat_map(|topology| &topology.subtopologies).flatten() {
            bytes += subtopology.subtopology_id.len();
            bytes += total_length(&subtopology.source_topics) + total_length(&subtopology.repartition_sink_topics);
            for topic in subtopology.repartition_source_topics.iter().chain(&subtopology.state_changelog_topics) {
                bytes += topic.name.len() + pair_bytes(&topic.topic_configs);
            }
        }
        bytes
    }
}

/// A group's offsets, with the topic at which their next part starts.
impl SharedBytes for (OffsetFetchResponseGroup, Option<Text>) {
    fn shared_bytes(&self) -> usize {
        let (group, _) = self;
        let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
        total_length(partitions.filter_map(|partition| partition.metadata.as_ref()))
    }
}
