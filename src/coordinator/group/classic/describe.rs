//! Describes a classic group for DescribeGroups and ListGroups.

use bytes::Bytes;

use super::member::ClassicMember;
use super::{ClassicGroup, ClassicState};
use crate::wire::Text;
use crate::wire::messages::describe_groups::{DescribedGroup, DescribedGroupMember};

impl ClassicGroup {
    /// Returns Kafka's name for the group's state.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            ClassicState::Empty { .. } => "Empty",
            ClassicState::PreparingRebalance { .. } => "PreparingRebalance",
            ClassicState::CompletingRebalance => "CompletingRebalance",
            ClassicState::Stable => "Stable",
        }
    }

    pub fn protocol_type(&self) -> Option<&Text> {
        self.protocol_type.as_ref()
    }

    /// Describes the group and its members. The protocol and member metadata are included only in `Stable`.
    pub fn describe(&self) -> DescribedGroup {
        let protocol = self.protocol.as_ref().filter(|_| self.state == ClassicState::Stable);
        let describe_member = |id: &Text, member: &ClassicMember| DescribedGroupMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            member_metadata: protocol.map_or_else(Bytes::new, |protocol| member.metadata(protocol)),
            member_assignment: member.assignment.clone(),
            ..Default::default()
        };
        DescribedGroup {
            group_id: self.id.clone(),
            group_state: Text::from_static(self.state_name()),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_data: protocol.cloned().unwrap_or_default(),
            members: self.members.iter().map(|(id, member)| describe_member(id, member)).collect(),
            ..Default::default()
        }
    }
}
