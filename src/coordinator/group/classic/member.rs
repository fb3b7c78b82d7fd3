//! A member of a classic group, with its supported protocols, session timeout and any unanswered request.

use bytes::Bytes;

use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::RequestId;
use crate::coordinator::group::env::{ClientInfo, DelayedGroupReply, GroupResponse};
use crate::coordinator::group::events::MemberLabel;
use crate::coordinator::group::memory::{ENTRY_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES};
use crate::coordinator::group::records::MemberMetadata;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use crate::kafka_wire::messages::sync_group::SyncGroupResponse;
use crate::kafka_wire::{ErrorCode, Text};

/// How long a new member may wait for its first JoinGroup response (five minutes, as in Kafka). A new member has no
/// session yet, so only this timeout can detect that its client has died.
const NEW_MEMBER_JOIN_TIMEOUT_MS: u64 = 5 * 60 * 1000;

pub struct ClassicMember {
    /// The `group.instance.id` that identifies a static member across restarts (KIP-345).
    pub instance_id: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// The supported protocols in order of preference, each with metadata for the leader.
    pub protocols: Vec<JoinGroupRequestProtocol>,
    /// The assignment computed by the group leader. It is opaque to the coordinator.
    pub assignment: Bytes,
    /// The principal that sent the member's latest JoinGroup request.
    pub owner: Owner,
    /// The principal that supplied the assignment, which is that of the group's leader.
    pub assignment_owner: Owner,
    /// The JoinGroup or SyncGroup request that is waiting for a response, if any.
    pub parked: Option<ParkedRequest>,
    /// Whether the member has sent SyncGroup in the current generation.
    pub has_synced: bool,
    /// Whether the member is new and has not yet become part of a group generation.
    pub is_new: bool,
    /// The time of the member's last accepted request, or `None` if it has sent none since the group was loaded.
    pub last_heard: Option<Millis>,
    session_deadline: Millis,
}

/// A request whose response is delayed until the rebalance reaches its next phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ParkedRequest {
    Join(RequestId),
    Sync(RequestId),
}

impl ClassicMember {
    /// Creates a member from its first JoinGroup request.
    pub fn new(client: ClientInfo<'_>, request: &JoinGroupRequest, owner: &Owner, now: Millis) -> Self {
        let mut member = Self {
            instance_id: request.group_instance_id.as_ref().map(Text::detached),
            client_id: client.id.into(),
            client_host: client.host.into(),
            session_timeout_ms: 0,
            rebalance_timeout_ms: 0,
            protocols: Vec::new(),
            assignment: Bytes::new(),
            owner: Owner::CLUSTER,
            assignment_owner: Owner::CLUSTER,
            parked: None,
            has_synced: false,
            is_new: true,
            last_heard: Some(now),
            session_deadline: now.plus(NEW_MEMBER_JOIN_TIMEOUT_MS),
        };
        member.update(request, owner);
        member
    }

    /// Restores a member from the group's record, which stores only the selected protocol.
    pub(crate) fn from_record(recorded: MemberMetadata, protocol: &Text) -> Self {
        let rebalance = Some(recorded.rebalance_timeout).filter(|timeout| *timeout >= 0);
        let metadata = recorded.subscription;
        Self {
            instance_id: recorded.group_instance_id,
            client_id: recorded.client_id,
            client_host: recorded.client_host,
            session_timeout_ms: recorded.session_timeout,
            rebalance_timeout_ms: rebalance.unwrap_or(recorded.session_timeout),
            protocols: vec![JoinGroupRequestProtocol { name: protocol.clone(), metadata, ..Default::default() }],
            assignment: recorded.assignment,
            owner: Owner::new(&recorded.owner),
            assignment_owner: Owner::new(&recorded.assignment_owner),
            parked: None,
            has_synced: true,
            is_new: false,
            last_heard: None,
            session_deadline: Millis::default(),
        }
    }

    /// Builds the member's entry in the group's record.
    pub(crate) fn to_record(&self, id: &Text, protocol: &Text, assignment: Bytes) -> MemberMetadata {
        MemberMetadata {
            member_id: id.clone(),
            group_instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout: self.rebalance_timeout_ms,
            session_timeout: self.session_timeout_ms,
            subscription: self.metadata(protocol),
            assignment,
            owner: self.owner.as_str().into(),
            assignment_owner: self.assignment_owner.as_str().into(),
            ..Default::default()
        }
    }

    /// Updates the timeouts and protocols from a JoinGroup request. If the request has no rebalance timeout, the
    /// session timeout is used instead.
    pub(crate) fn update(&mut self, request: &JoinGroupRequest, owner: &Owner) {
        self.owner = owner.clone();
        let rebalance = Some(request.rebalance_timeout_ms).filter(|timeout| *timeout >= 0);
        self.session_timeout_ms = request.session_timeout_ms;
        self.rebalance_timeout_ms = rebalance.unwrap_or(request.session_timeout_ms);
        self.protocols = request.protocols.iter().map(detach).collect();
    }

    /// Estimates the bytes of memory that this member uses, excluding its id and its assignment.
    pub fn bytes(&self) -> usize {
        identity_bytes(self.client_id.as_bytes(), self.instance_id.as_ref()) + protocol_bytes(&self.protocols)
    }

    pub(crate) fn label(&self, id: &Text) -> MemberLabel {
        MemberLabel::new(id, self.instance_id.as_deref(), &self.client_id, &self.client_host)
    }

    pub(crate) fn supports(&self, protocol: &Text) -> bool {
        self.protocols.iter().any(|supported| supported.name == *protocol)
    }

    /// Returns the protocol in `candidates` that the member prefers most.
    pub(crate) fn vote(&self, candidates: &[&Text]) -> Option<&Text> {
        self.protocols.iter().map(|supported| &supported.name).find(|name| candidates.contains(name))
    }

    /// Returns the member's metadata for `protocol`, or empty bytes if it does not support that protocol.
    pub fn metadata(&self, protocol: &Text) -> Bytes {
        let found = self.protocols.iter().find(|supported| supported.name == *protocol);
        found.map(|supported| supported.metadata.clone()).unwrap_or_default()
    }

    pub(crate) fn is_joining(&self) -> bool {
        matches!(self.parked, Some(ParkedRequest::Join(_)))
    }

    /// Extends the session to at least one session timeout from `now`. Never shortens it.
    pub(crate) fn extend_session(&mut self, now: Millis) {
        self.session_deadline = self.session_deadline.max(now.plus(self.session_timeout_ms.max(0) as u64));
    }

    /// Resets the session to expire one session timeout from `now`, even if that shortens it.
    pub(crate) fn restart_session(&mut self, now: Millis) {
        self.session_deadline = Millis::default();
        self.extend_session(now);
    }

    /// Returns when the session expires. An established member cannot send heartbeats while it waits for a JoinGroup or
    /// SyncGroup response, so its session does not expire during that wait.
    pub(crate) fn expires_at(&self) -> Option<Millis> {
        let can_expire = self.is_new || self.parked.is_none() && !Mutant::SilentMemberKept.is_enabled();
        can_expire.then_some(self.session_deadline)
    }

    /// Holds a JoinGroup or SyncGroup request until the rebalance advances. Rejects any request that was already held,
    /// because the client has presumably lost that connection.
    pub(crate) fn park(&mut self, request: ParkedRequest, responses: &mut Vec<DelayedGroupReply>) {
        self.reject_parked(ErrorCode::RebalanceInProgress, responses);
        self.parked = Some(request);
    }

    /// Responds with `error_code` to the member's waiting JoinGroup or SyncGroup request, if any.
    pub(crate) fn reject_parked(&mut self, error_code: ErrorCode, responses: &mut Vec<DelayedGroupReply>) {
        responses.extend(self.parked.take().map(|parked| parked.into_error(error_code)));
    }
}

impl ParkedRequest {
    pub(crate) fn into_error(self, error_code: ErrorCode) -> DelayedGroupReply {
        let (to, response) = match self {
            Self::Join(to) => (to, GroupResponse::JoinGroup(join_error(Text::default(), error_code))),
            Self::Sync(to) => (to, GroupResponse::SyncGroup(SyncGroupResponse { error_code, ..Default::default() })),
        };
        DelayedGroupReply { request_id: to, response, after: None }
    }
}

/// Estimates a member's memory use, excluding its member id, protocols and assignment.
pub(crate) fn identity_bytes(client_id: &[u8], instance_id: Option<&Text>) -> usize {
    MEMBER_OVERHEAD_BYTES + client_id.len() + instance_id.map_or(0, |id| id.as_bytes().len())
}

/// Estimates the memory of a member's protocols.
pub(crate) fn protocol_bytes(protocols: &[JoinGroupRequestProtocol]) -> usize {
    protocols.iter().map(|it| ENTRY_OVERHEAD_BYTES + it.name.as_bytes().len() + it.metadata.len()).sum()
}

/// Builds a JoinGroup error response.
pub(crate) fn join_error(member_id: Text, error_code: ErrorCode) -> JoinGroupResponse {
    JoinGroupResponse { member_id, error_code, protocol_name: None, ..Default::default() }
}

/// Copies `protocol` so that it does not keep the request buffer alive.
fn detach(protocol: &JoinGroupRequestProtocol) -> JoinGroupRequestProtocol {
    let metadata = Bytes::copy_from_slice(&protocol.metadata);
    JoinGroupRequestProtocol { name: protocol.name.detached(), metadata, ..Default::default() }
}
