//! Converts between openraft's types and the messages of `proto/raft.proto`, which are stored and sent to peers.
//!
//! Decoding never panics. Invalid input produces an error that names the missing part.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse};
use openraft::{EntryPayload, LogId, Membership, Vote};

use super::types::{EncodedRecords, Member, RaftId, Types};
use crate::base::ids::{DirectoryId, NodeId, Uuid};
use crate::base::mutants::Mutant;
use crate::grpc::raft as proto;
use crate::metadata::record::FeatureLevel;
use crate::quorum::limits::RAFT_SNAPSHOT_CHUNK_BYTES;

type RaftMembership = Membership<RaftId, Member>;

/// Returns the error for a message that lacks a required field.
pub(crate) fn missing_field(part: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("received a Raft message that has no {part}"))
}

pub(crate) fn encode_vote(vote: &VoteOf<Types>) -> proto::Vote {
    proto::Vote { term: vote.leader_id.term, voted_for: vote.leader_id.node_id.0, committed: vote.committed }
}

pub(crate) fn decode_vote(vote: proto::Vote) -> VoteOf<Types> {
    Vote { leader_id: LeaderId { term: vote.term, node_id: RaftId(vote.voted_for) }, committed: vote.committed }
}

pub(crate) fn encode_log_id(id: &LogIdOf<Types>) -> proto::LogId {
    let leader = id.committed_leader_id();
    proto::LogId { term: leader.term, leader: leader.node_id.0, index: id.index() }
}

pub(crate) fn decode_log_id(id: proto::LogId) -> LogIdOf<Types> {
    LogId::new(LeaderId { term: id.term, node_id: RaftId(id.leader) }, id.index)
}

pub(crate) fn encode_entry(entry: EntryOf<Types>) -> proto::Entry {
    use proto::entry::Payload;
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank(proto::Blank {}),
        EntryPayload::Normal(records) => Payload::Batch(records.0),
        EntryPayload::Membership(membership) => Payload::Membership(encode_membership(&membership)),
    };
    proto::Entry { log_id: Some(encode_log_id(&entry.log_id)), payload: Some(payload) }
}

pub(crate) fn decode_entry(entry: proto::Entry) -> io::Result<EntryOf<Types>> {
    use proto::entry::Payload;
    let payload = match entry.payload.ok_or_else(|| missing_field("payload"))? {
        Payload::Blank(_) => EntryPayload::Blank,
        // The log caches the entry and counts only its length. A slice would keep the message's whole buffer of 8 KiB.
        Payload::Batch(records) => EntryPayload::Normal(EncodedRecords(Bytes::copy_from_slice(&records))),
        Payload::Membership(membership) => EntryPayload::Membership(decode_membership(membership)?),
    };
    Ok(EntryOf::<Types> { log_id: decode_log_id(entry.log_id.ok_or_else(|| missing_field("log id"))?), payload })
}

pub(crate) fn encode_snapshot(snapshot: SnapshotOf<Types, Bytes>) -> proto::Snapshot {
    let members = &snapshot.meta.last_membership;
    let stored = proto::StoredMembership {
        log_id: members.log_id().as_ref().map(encode_log_id),
        membership: Some(encode_membership(members.membership())),
    };
    let last_log_id = snapshot.meta.last_log_id.as_ref().map(encode_log_id);
    proto::Snapshot { last_log_id, membership: Some(stored), state: snapshot.snapshot }
}

pub(crate) fn decode_snapshot(snapshot: proto::Snapshot) -> io::Result<SnapshotOf<Types, Bytes>> {
    let stored = snapshot.membership.ok_or_else(|| missing_field("stored membership"))?;
    let membership = decode_membership(stored.membership.ok_or_else(|| missing_field("membership"))?)?;
    let meta = SnapshotMetaOf::<Types> {
        last_log_id: snapshot.last_log_id.map(decode_log_id),
        last_membership: StoredMembershipOf::<Types>::new(stored.log_id.map(decode_log_id), membership),
    };
    Ok(SnapshotOf::<Types, Bytes> { meta, snapshot: snapshot.state })
}

fn encode_membership(membership: &RaftMembership) -> proto::Membership {
    let voters = |set: &BTreeSet<RaftId>| proto::VoterSet { raft_ids: set.iter().map(|id| id.0).collect() };
    let member = |(id, member): (&RaftId, &Member)| proto::Member {
        raft_id: id.0,
        node_id: member.node.0,
        directory_id: member.directory.0.0.to_vec().into(),
        address: member.address.clone(),
    };
    let voter_sets = membership.get_joint_config().iter().map(voters).collect();
    proto::Membership { voter_sets, members: membership.nodes().map(member).collect() }
}

fn decode_membership(membership: proto::Membership) -> io::Result<RaftMembership> {
    let voters = |set: proto::VoterSet| set.raft_ids.into_iter().map(RaftId).collect();
    let member = |member: proto::Member| {
        let directory = member.directory_id.as_ref().try_into().map_err(|_| missing_field("valid directory id"))?;
        let decoded =
            Member { node: NodeId(member.node_id), directory: DirectoryId(Uuid(directory)), address: member.address };
        Ok((RaftId(member.raft_id), decoded))
    };
    let mut sets: Vec<BTreeSet<RaftId>> = membership.voter_sets.into_iter().map(voters).collect();
    let members = membership.members.into_iter().map(member).collect::<io::Result<BTreeMap<_, _>>>()?;
    if Mutant::JointVotersSkipped.is_enabled() && sets.len() > 1 {
        sets.remove(0);
    }
    if Mutant::LearnerVotes.is_enabled() {
        sets.iter_mut().for_each(|voters| voters.extend(members.keys()));
    }
    RaftMembership::new(sets, members).map_err(io::Error::other)
}

/// The fields that identify the sender of a request.
pub(crate) struct RequestSender {
    /// The encoded cluster identity.
    pub cluster: Bytes,
    pub address: String,
}

pub(crate) fn encode_append(
    to: RaftId,
    request: AppendEntriesRequest<Types>,
    sender: &RequestSender,
) -> proto::AppendRequest {
    proto::AppendRequest {
        cluster_id: sender.cluster.clone(),
        sender_address: sender.address.clone(),
        to: to.0,
        vote: Some(encode_vote(&request.vote)),
        prev_log_id: request.prev_log_id.as_ref().map(encode_log_id),
        entries: request.entries.into_iter().map(encode_entry).collect(),
        committed: request.leader_commit.as_ref().map(encode_log_id),
    }
}

pub(crate) fn decode_append(request: proto::AppendRequest) -> io::Result<AppendEntriesRequest<Types>> {
    Ok(AppendEntriesRequest {
        vote: decode_vote(request.vote.ok_or_else(|| missing_field("vote"))?),
        prev_log_id: request.prev_log_id.map(decode_log_id),
        entries: request.entries.into_iter().map(decode_entry).collect::<io::Result<_>>()?,
        leader_commit: request.committed.map(decode_log_id),
    })
}

pub(crate) fn encode_append_reply(reply: &AppendResult<Types>, max_level: FeatureLevel) -> proto::AppendReply {
    use proto::append_reply::Result;
    let result = match reply {
        Ok(_) => Result::Success(proto::Blank {}),
        // Without the hint, the leader finds the last common entry by binary search.
        Err(AppendError::Conflict { log_id: _, hint: _ }) => Result::Conflict(proto::Blank {}),
        Err(AppendError::HigherVote(vote)) => Result::HigherVote(encode_vote(vote)),
    };
    proto::AppendReply { result: Some(result), max_feature_level: max_level.0 }
}

/// Decodes the reply to a request whose entries follow `previous` and end at `last`. The reply does not repeat them.
pub(crate) fn decode_append_reply(
    reply: proto::AppendReply,
    previous: Option<LogIdOf<Types>>,
    last: Option<LogIdOf<Types>>,
) -> io::Result<AppendResult<Types>> {
    use proto::append_reply::Result;
    Ok(match reply.result.ok_or_else(|| missing_field("result"))? {
        Result::Success(_) => Ok(last),
        Result::Conflict(_) => {
            let log_id = previous.ok_or_else(|| missing_field("previous entry to conflict with"))?;
            Err(AppendError::Conflict { log_id, hint: None })
        }
        Result::HigherVote(vote) => Err(AppendError::HigherVote(decode_vote(vote))),
    })
}

pub(crate) fn encode_vote_request(
    to: RaftId,
    request: &VoteRequest<Types>,
    sender: &RequestSender,
) -> proto::VoteRequest {
    proto::VoteRequest {
        cluster_id: sender.cluster.clone(),
        sender_address: sender.address.clone(),
        to: to.0,
        vote: Some(encode_vote(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(encode_log_id),
        ignore_lease: request.leadership_transfer_from.is_some(),
    }
}

/// Decodes a request without its `ignore_lease` flag, which the receiver must combine with its own vote.
pub(crate) fn decode_vote_request(request: proto::VoteRequest) -> io::Result<VoteRequest<Types>> {
    Ok(VoteRequest {
        vote: decode_vote(request.vote.ok_or_else(|| missing_field("vote"))?),
        last_log_id: request.last_log_id.map(decode_log_id),
        leadership_transfer_from: None,
    })
}

pub(crate) fn encode_vote_reply(reply: &VoteResponse<Types>) -> proto::VoteReply {
    let last_log_id = reply.last_log_id.as_ref().map(encode_log_id);
    proto::VoteReply { vote: Some(encode_vote(&reply.vote)), granted: reply.vote_granted, last_log_id }
}

pub(crate) fn decode_vote_reply(reply: proto::VoteReply) -> io::Result<VoteResponse<Types>> {
    let vote = decode_vote(reply.vote.ok_or_else(|| missing_field("vote"))?);
    Ok(VoteResponse::new(vote, reply.last_log_id.map(decode_log_id), reply.granted))
}

/// Splits a snapshot into a header message and data chunks, for streaming to a follower.
pub(crate) fn encode_install(
    to: RaftId,
    vote: &VoteOf<Types>,
    snapshot: SnapshotOf<Types, Bytes>,
    sender: &RequestSender,
) -> impl Iterator<Item = proto::InstallPart> + Send + use<> {
    use proto::install_part::Part;
    let mut snapshot = encode_snapshot(snapshot);
    let mut state = std::mem::take(&mut snapshot.state);
    let head = proto::InstallHeader {
        cluster_id: sender.cluster.clone(),
        to: to.0,
        vote: Some(encode_vote(vote)),
        snapshot: Some(snapshot),
        state_bytes: state.len() as u64,
    };
    let pieces = std::iter::from_fn(move || {
        let piece = state.split_to(state.len().min(RAFT_SNAPSHOT_CHUNK_BYTES));
        (!piece.is_empty()).then_some(Part::State(piece))
    });
    std::iter::once(Part::Header(head)).chain(pieces).map(|part| proto::InstallPart { part: Some(part) })
}

/// Reassembles a streamed snapshot from its header message and its concatenated data chunks.
pub(crate) fn decode_install(
    head: proto::InstallHeader,
    state: Bytes,
) -> io::Result<(VoteOf<Types>, SnapshotOf<Types, Bytes>)> {
    if state.len() as u64 != head.state_bytes {
        return Err(missing_field("end of a snapshot"));
    }
    let vote = decode_vote(head.vote.ok_or_else(|| missing_field("vote"))?);
    let snapshot = head.snapshot.ok_or_else(|| missing_field("snapshot"))?;
    Ok((vote, decode_snapshot(proto::Snapshot { state, ..snapshot })?))
}

pub(crate) fn decode_install_reply(reply: proto::InstallReply) -> io::Result<SnapshotResponse<Types>> {
    Ok(SnapshotResponse::new(decode_vote(reply.vote.ok_or_else(|| missing_field("vote"))?)))
}

pub(crate) fn encode_transfer(
    to: RaftId,
    request: &TransferLeaderRequest<Types>,
    sender: &RequestSender,
) -> proto::TransferRequest {
    proto::TransferRequest {
        cluster_id: sender.cluster.clone(),
        to: to.0,
        from: Some(encode_vote(request.from_leader())),
        target: request.to_node_id().0,
        last_log_id: request.last_log_id().map(encode_log_id),
    }
}

pub(crate) fn decode_transfer(request: proto::TransferRequest) -> io::Result<TransferLeaderRequest<Types>> {
    let from = decode_vote(request.from.ok_or_else(|| missing_field("vote"))?);
    Ok(TransferLeaderRequest::new(from, RaftId(request.target), request.last_log_id.map(decode_log_id)))
}

pub(crate) fn encode_transfer_reply(reply: &TransferLeaderResponse<Types>) -> proto::TransferReply {
    use proto::transfer_reply::Result;
    let result = match reply {
        Ok(()) => Result::Accepted(proto::Blank {}),
        Err(TransferLeaderError::VoteChanged { actual, .. }) => Result::VoteChanged(encode_vote(actual)),
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => {
            Result::NotFlushed(proto::NotFlushed { matching: actual.as_ref().map(encode_log_id) })
        }
    };
    proto::TransferReply { result: Some(result) }
}

pub(crate) fn decode_transfer_reply(
    request: &TransferLeaderRequest<Types>,
    reply: proto::TransferReply,
) -> io::Result<TransferLeaderResponse<Types>> {
    use proto::transfer_reply::Result;
    Ok(match reply.result.ok_or_else(|| missing_field("result"))? {
        Result::Accepted(_) => Ok(()),
        Result::VoteChanged(actual) => {
            Err(TransferLeaderError::VoteChanged { expected: *request.from_leader(), actual: decode_vote(actual) })
        }
        Result::NotFlushed(partial) => Err(TransferLeaderError::LogNotFlushed {
            expected: request.last_log_id().copied(),
            actual: partial.matching.map(decode_log_id),
        }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decoded_entry_does_not_keep_the_buffer_of_its_message() {
        let buffer = Bytes::from(vec![7; 8192]);
        let payload = Some(proto::entry::Payload::Batch(buffer.slice(..100)));
        let entry = decode_entry(proto::Entry { log_id: Some(proto::LogId::default()), payload }).unwrap();

        assert!(buffer.is_unique());
        assert!(matches!(entry.payload, EntryPayload::Normal(records) if records.0 == buffer[..100]));
    }
}
