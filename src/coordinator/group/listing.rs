//! What tools see of groups.

use std::collections::BTreeMap;

use super::groups::Groups;
use super::kind::{Group, Kind};
use super::records::OffsetCommitKey;
use crate::coordinator::Reply;
use crate::wire::consumer_protocol::PROTOCOL_TYPE;
use crate::wire::messages::describe_groups::DescribedGroup;
use crate::wire::messages::list_groups::{ListGroupsRequest, ListedGroup};
use crate::wire::{ErrorCode, Text};

/// From here on a group that is not there is an error, and not only dead.
const NOT_FOUND_FIRST: i16 = 6;

impl Groups {
    /// The groups with one of the wanted states and types; an empty list means any.
    pub fn list(&self, wanted: &ListGroupsRequest) -> Vec<ListedGroup> {
        let is_in = |list: &[Text], name: &Text| {
            list.is_empty() || list.iter().any(|wanted| wanted.as_bytes().eq_ignore_ascii_case(name.as_bytes()))
        };
        // The filters can be long, so they are searched once per state and type instead of once per group.
        let mut results = BTreeMap::new();
        let is_wanted = |group: &ListedGroup| {
            *results.entry((group.group_state.clone(), group.group_type.clone())).or_insert_with(|| {
                is_in(&wanted.states_filter, &group.group_state) && is_in(&wanted.types_filter, &group.group_type)
            })
        };
        self.by_id.iter().map(|(id, group)| listed(id, group)).filter(is_wanted).collect()
    }

    /// The offsets of all groups.
    pub fn committed_offsets(&self) -> Vec<(OffsetCommitKey, i64)> {
        let all = self.by_id.iter().flat_map(|(id, group)| {
            group.offsets.iter().map(|(topic, partition, value)| {
                (OffsetCommitKey { group: id.clone(), topic: topic.clone(), partition }, value.offset)
            })
        });
        all.collect()
    }

    /// A classic group with its members. One that is not there is dead.
    pub fn describe(&self, id: &Text, version: i16) -> Reply<DescribedGroup> {
        let after = self.written_at(id);
        if let Some(Group { kind: Kind::Classic(group), .. }) = self.by_id.get(id).map(Box::as_ref) {
            return Reply { response: group.describe(), after };
        }
        let why = if self.by_id.contains_key(id) { "is not a classic group" } else { "not found" };
        let mut response = DescribedGroup { group_id: id.clone(), group_state: "Dead".into(), ..Default::default() };
        if version >= NOT_FOUND_FIRST {
            response.error_code = ErrorCode::GroupIdNotFound;
            response.error_message = Some(format!("Group {id} {why}.").into());
        }
        Reply { response, after }
    }
}

fn listed(id: &Text, group: &Group) -> ListedGroup {
    let (group_type, protocol_type, state) = match &group.kind {
        Kind::Classic(group) => ("classic", group.protocol_type().cloned(), group.state_name()),
        Kind::Consumer(group) => ("consumer", Some(Text::from_static(PROTOCOL_TYPE)), group.state_name()),
    };
    ListedGroup {
        group_id: id.clone(),
        protocol_type: protocol_type.unwrap_or_default(),
        group_state: Text::from_static(state),
        group_type: Text::from_static(group_type),
        ..Default::default()
    }
}
