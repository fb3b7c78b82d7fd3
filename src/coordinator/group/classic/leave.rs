//! Handles LeaveGroup for classic groups, sent by a leaving member or by an admin client.

use std::collections::{BTreeMap, BTreeSet};

use super::ClassicGroup;
use crate::coordinator::AppendError;
use crate::coordinator::group::env::Env;
use crate::wire::messages::leave_group::{MemberIdentity, MemberResponse};
use crate::wire::{ErrorCode, Text};

impl ClassicGroup {
    /// Removes the given members and returns a result for each of them.
    pub fn leave(
        &mut self,
        env: &mut Env<'_>,
        identities: &[MemberIdentity],
    ) -> Result<Vec<MemberResponse>, AppendError> {
        let static_members = self.members.iter().filter_map(|(id, member)| Some((member.instance_id.as_ref()?, id)));
        let static_members: BTreeMap<&Text, &Text> = static_members.collect();
        let mut leaving = BTreeSet::new();
        let mut results = Vec::with_capacity(identities.len());
        for identity in identities {
            let mark_leaving = |id| if leaving.insert(id) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) };
            results.push(leave_result(identity, self.find_leaving(identity, &static_members).and_then(mark_leaving)));
        }
        self.remove_members(env, &leaving)?;
        Ok(results)
    }

    /// Returns the member id of a leaving member. Admin clients identify static members only by instance id, which
    /// `static_members` maps to the member id.
    fn find_leaving(
        &self,
        identity: &MemberIdentity,
        static_members: &BTreeMap<&Text, &Text>,
    ) -> Result<Text, ErrorCode> {
        let id = &identity.member_id;
        match identity.group_instance_id.as_ref().map(|instance| static_members.get(instance).copied()) {
            _ if self.pending.contains_key(id) => Ok(id.clone()),
            None if self.members.contains_key(id) => Ok(id.clone()),
            Some(Some(owner)) if id.is_empty() || owner == id => Ok(owner.clone()),
            Some(Some(_)) => Err(ErrorCode::FencedInstanceId),
            _ => Err(ErrorCode::UnknownMemberId),
        }
    }
}

/// Builds one member's entry in a LeaveGroup response.
pub fn leave_result(identity: &MemberIdentity, result: Result<(), ErrorCode>) -> MemberResponse {
    MemberResponse {
        member_id: identity.member_id.clone(),
        group_instance_id: identity.group_instance_id.clone(),
        error_code: result.err().unwrap_or(ErrorCode::None),
        ..Default::default()
    }
}
