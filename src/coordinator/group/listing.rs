//! Lists and describes groups for admin clients (ListGroups and DescribeGroups).

use std::collections::BTreeMap;

use super::kind::{Group, GroupKind};
use super::records::OffsetCommitKey;
use super::shard::GroupCoordinatorShard;
use crate::coordinator::Reply;
use crate::wire::consumer_protocol::PROTOCOL_TYPE;
use crate::wire::messages::describe_groups::DescribedGroup;
use crate::wire::messages::list_groups::{ListGroupsRequest, ListedGroup};
use crate::wire::{ErrorCode, Text};

/// The first DescribeGroups version that returns GROUP_ID_NOT_FOUND for a missing group, besides the state `Dead`.
const MIN_NOT_FOUND_VERSION: i16 = 6;

impl GroupCoordinatorShard {
    /// Lists the groups that match the state and type filters. An empty filter matches every group.
    pub fn list(&self, request: &ListGroupsRequest) -> Vec<ListedGroup> {
        let allows = |list: &[Text], name: &Text| {
            list.is_empty() || list.iter().any(|item| item.as_bytes().eq_ignore_ascii_case(name.as_bytes()))
        };
        // The filters can be long, so they are searched once per state and type instead of once per group.
        let mut results = BTreeMap::new();
        let is_match = |group: &ListedGroup| {
            *results.entry((group.group_state.clone(), group.group_type.clone())).or_insert_with(|| {
                allows(&request.states_filter, &group.group_state) && allows(&request.types_filter, &group.group_type)
            })
        };
        self.by_id.iter().map(|(id, group)| to_listed_group(id, group)).filter(is_match).collect()
    }

    /// Returns the committed offsets of all groups.
    pub fn committed_offsets(&self) -> Vec<(OffsetCommitKey, i64)> {
        let all = self.by_id.iter().flat_map(|(id, group)| {
            group.offsets.iter().map(|(topic, partition, value)| {
                (OffsetCommitKey { group: id.clone(), topic: topic.clone(), partition }, value.offset)
            })
        });
        all.collect()
    }

    /// Describes a classic group and its members. A missing group is reported as `Dead`.
    pub fn describe(&self, id: &Text, version: i16) -> Reply<DescribedGroup> {
        let after = self.written_at(id);
        if let Some(Group { kind: GroupKind::Classic(group), .. }) = self.by_id.get(id).map(Box::as_ref) {
            return Reply { response: group.describe(), after };
        }
        let reason = if self.by_id.contains_key(id) { "is not a classic group" } else { "not found" };
        let mut response = DescribedGroup { group_id: id.clone(), group_state: "Dead".into(), ..Default::default() };
        if version >= MIN_NOT_FOUND_VERSION {
            response.error_code = ErrorCode::GroupIdNotFound;
            response.error_message = Some(format!("Group {id} {reason}.").into());
        }
        Reply { response, after }
    }
}

fn to_listed_group(id: &Text, group: &Group) -> ListedGroup {
    let (group_type, protocol_type, state) = match &group.kind {
        GroupKind::Classic(group) => ("classic", group.protocol_type().cloned(), group.state_name()),
        GroupKind::Consumer(group) => ("consumer", Some(Text::from_static(PROTOCOL_TYPE)), group.state_name()),
    };
    ListedGroup {
        group_id: id.clone(),
        protocol_type: protocol_type.unwrap_or_default(),
        group_state: Text::from_static(state),
        group_type: Text::from_static(group_type),
        ..Default::default()
    }
}
