//! A member of a classic group.

use bytes::Bytes;

use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::RequestId;
use crate::coordinator::group::env::{Answer, Client, Response};
use crate::coordinator::group::memory::{ENTRY_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES};
use crate::coordinator::group::records::MemberMetadata;
use crate::wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use crate::wire::messages::sync_group::SyncGroupResponse;
use crate::wire::{ErrorCode, Text};

/// How long a new member may wait for its first generation. It has no session yet, and if its client is gone nobody
/// would notice (Kafka's five minutes).
const FIRST_JOIN_MS: u64 = 5 * 60 * 1000;

/// A member of a classic group.
pub struct Member {
    /// What a static member is known by when it comes back (KIP-345).
    pub instance_id: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    pub session_timeout_ms: i32,
    pub rebalance_timeout_ms: i32,
    /// What it can do, best first, with the metadata that the leader needs.
    pub protocols: Vec<JoinGroupRequestProtocol>,
    /// What the leader gave it. Only clients know what is in it.
    pub assignment: Bytes,
    /// The request that it waits for, if any.
    pub parked: Option<Parked>,
    /// It has asked for its assignment of this generation.
    pub has_synced: bool,
    /// It has not been in any generation yet.
    pub is_new: bool,
    session_ends: Millis,
}

/// A request that is answered when the group has come further.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parked {
    Join(RequestId),
    Sync(RequestId),
}

impl Member {
    /// A member that joins for the first time.
    pub fn new(client: Client<'_>, request: &JoinGroupRequest, now: Millis) -> Self {
        let mut member = Self {
            instance_id: request.group_instance_id.as_ref().map(Text::detached),
            client_id: client.id.into(),
            client_host: client.host.into(),
            session_timeout_ms: 0,
            rebalance_timeout_ms: 0,
            protocols: Vec::new(),
            assignment: Bytes::new(),
            parked: None,
            has_synced: false,
            is_new: true,
            session_ends: now.plus(FIRST_JOIN_MS),
        };
        member.update(request);
        member
    }

    /// A member as the log knows it: with the protocol of its generation only.
    pub fn from_log(recorded: MemberMetadata, protocol: &Text) -> Self {
        let rebalance = Some(recorded.rebalance_timeout).filter(|timeout| *timeout >= 0);
        Self {
            instance_id: recorded.group_instance_id,
            client_id: recorded.client_id,
            client_host: recorded.client_host,
            session_timeout_ms: recorded.session_timeout,
            rebalance_timeout_ms: rebalance.unwrap_or(recorded.session_timeout),
            protocols: vec![JoinGroupRequestProtocol {
                name: protocol.clone(),
                metadata: recorded.subscription,
                ..Default::default()
            }],
            assignment: recorded.assignment,
            parked: None,
            has_synced: true,
            is_new: false,
            session_ends: Millis::default(),
        }
    }

    /// What the log keeps of it.
    pub fn to_log(&self, id: &Text, protocol: &Text, assignment: Bytes) -> MemberMetadata {
        MemberMetadata {
            member_id: id.clone(),
            group_instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            rebalance_timeout: self.rebalance_timeout_ms,
            session_timeout: self.session_timeout_ms,
            subscription: self.metadata(protocol),
            assignment,
            ..Default::default()
        }
    }

    /// Takes over what a member says when it joins again. Versions without a rebalance timeout mean the session's.
    pub fn update(&mut self, request: &JoinGroupRequest) {
        let rebalance = Some(request.rebalance_timeout_ms).filter(|timeout| *timeout >= 0);
        self.session_timeout_ms = request.session_timeout_ms;
        self.rebalance_timeout_ms = rebalance.unwrap_or(request.session_timeout_ms);
        self.protocols = request.protocols.iter().map(detached).collect();
    }

    /// Estimates the memory of this member, without its id.
    pub fn bytes(&self) -> usize {
        identity_bytes(self.client_id.as_bytes(), self.instance_id.as_ref())
            + protocol_bytes(&self.protocols)
            + self.assignment.len()
    }

    pub fn speaks(&self, protocol: &Text) -> bool {
        self.protocols.iter().any(|known| known.name == *protocol)
    }

    /// Which of these protocols it likes best.
    pub fn prefers(&self, candidates: &[&Text]) -> Option<&Text> {
        self.protocols.iter().map(|known| &known.name).find(|name| candidates.contains(name))
    }

    /// What it said with this protocol.
    pub fn metadata(&self, protocol: &Text) -> Bytes {
        let said = self.protocols.iter().find(|known| known.name == *protocol);
        said.map(|known| known.metadata.clone()).unwrap_or_default()
    }

    pub fn is_joining(&self) -> bool {
        matches!(self.parked, Some(Parked::Join(_)))
    }

    /// It gave a sign of life. Never shortens the time that it has.
    pub fn touch(&mut self, now: Millis) {
        self.session_ends = self.session_ends.max(now.plus(self.session_timeout_ms.max(0) as u64));
    }

    /// It gets a whole session from now on, however long it had before.
    pub fn restart_session(&mut self, now: Millis) {
        self.session_ends = Millis::default();
        self.touch(now);
    }

    /// When it is given up if nothing is heard of it. Who waits for an answer cannot send heartbeats.
    pub fn expires(&self) -> Option<Millis> {
        let is_watched = self.is_new || self.parked.is_none() && !Mutant::SilentMemberKept.lives();
        is_watched.then_some(self.session_ends)
    }

    /// Lets it wait for an answer. If it waited already, it must have lost that connection.
    pub fn park(&mut self, request: Parked, answers: &mut Vec<Answer>) {
        self.refuse(ErrorCode::RebalanceInProgress, answers);
        self.parked = Some(request);
    }

    /// Answers with an error if it waits.
    pub fn refuse(&mut self, error_code: ErrorCode, answers: &mut Vec<Answer>) {
        answers.extend(self.parked.take().map(|parked| parked.refusal(error_code)));
    }
}

impl Parked {
    pub fn refusal(self, error_code: ErrorCode) -> Answer {
        let (to, response) = match self {
            Self::Join(to) => (to, Response::JoinGroup(join_refusal(Text::default(), error_code))),
            Self::Sync(to) => (to, Response::SyncGroup(SyncGroupResponse { error_code, ..Default::default() })),
        };
        Answer { to, response, after: None }
    }
}

/// Estimates the memory of a member without its id, protocols and assignment.
pub fn identity_bytes(client_id: &[u8], instance_id: Option<&Text>) -> usize {
    MEMBER_OVERHEAD_BYTES + client_id.len() + instance_id.map_or(0, |id| id.as_bytes().len())
}

/// Estimates the memory of a member's protocols.
pub fn protocol_bytes(protocols: &[JoinGroupRequestProtocol]) -> usize {
    protocols.iter().map(|it| ENTRY_OVERHEAD_BYTES + it.name.as_bytes().len() + it.metadata.len()).sum()
}

/// An answer to a join that is not followed by a generation.
pub fn join_refusal(member_id: Text, error_code: ErrorCode) -> JoinGroupResponse {
    JoinGroupResponse { member_id, error_code, protocol_name: None, ..Default::default() }
}

/// A copy that does not hold on to the request.
fn detached(protocol: &JoinGroupRequestProtocol) -> JoinGroupRequestProtocol {
    JoinGroupRequestProtocol {
        name: protocol.name.detached(),
        metadata: Bytes::copy_from_slice(&protocol.metadata),
        ..Default::default()
    }
}
