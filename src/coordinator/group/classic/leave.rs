//! LeaveGroup: members go, or an operator takes them out.

use std::collections::{BTreeMap, BTreeSet};

use super::ClassicGroup;
use crate::coordinator::AppendError;
use crate::coordinator::group::env::Env;
use crate::wire::messages::leave_group::{MemberIdentity, MemberResponse};
use crate::wire::{ErrorCode, Text};

impl ClassicGroup {
    /// Takes out those who are meant, and says of each whether it was there.
    pub fn leave(&mut self, env: &mut Env<'_>, who: &[MemberIdentity]) -> Result<Vec<MemberResponse>, AppendError> {
        let static_members = self.members.iter().filter_map(|(id, member)| Some((member.instance_id.as_ref()?, id)));
        let static_members: BTreeMap<&Text, &Text> = static_members.collect();
        let mut leaving = BTreeSet::new();
        let mut results = Vec::with_capacity(who.len());
        for identity in who {
            let is_new = |id| if leaving.insert(id) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) };
            results.push(leave_result(identity, self.find_leaving(identity, &static_members).and_then(is_new)));
        }
        self.remove(env, &leaving)?;
        Ok(results)
    }

    /// Finds the id of a leaving member. Operators know static members by their instance id only, which
    /// `static_members` maps to the member id.
    fn find_leaving(&self, who: &MemberIdentity, static_members: &BTreeMap<&Text, &Text>) -> Result<Text, ErrorCode> {
        let id = &who.member_id;
        match who.group_instance_id.as_ref().map(|instance| static_members.get(instance).copied()) {
            _ if self.pending.contains_key(id) => Ok(id.clone()),
            None if self.members.contains_key(id) => Ok(id.clone()),
            Some(Some(owner)) if id.is_empty() || owner == id => Ok(owner.clone()),
            Some(Some(_)) => Err(ErrorCode::FencedInstanceId),
            _ => Err(ErrorCode::UnknownMemberId),
        }
    }
}

/// What a LeaveGroup answer says of one member.
pub fn leave_result(who: &MemberIdentity, result: Result<(), ErrorCode>) -> MemberResponse {
    MemberResponse {
        member_id: who.member_id.clone(),
        group_instance_id: who.group_instance_id.clone(),
        error_code: result.err().unwrap_or(ErrorCode::None),
        ..Default::default()
    }
}
