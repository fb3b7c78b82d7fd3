//! The gRPC service that nodes call on controllers. Passes each request to the controller or to cluster bootstrap.
//!
//! The service runs on Raft's thread, so it converts a user's large command or reply on a worker.

use bytes::Bytes;
use futures_util::StreamExt;
use tonic::{Request, Response, Status};

use crate::base::ids::MetadataIndex;
use crate::controller::{Priority, Reply, codec};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::{ResponseStream, Streaming, controller as proto};
use crate::metadata::codec::{MalformedRecord, decode_origin};
use crate::quorum::{Bootstrap, CommandAttempt, CommittedReply, Controller, DecisionError, Member, SetOnce};
use proto::controller_server::ControllerServer;
use proto::submit_reply::Result as Outcome;
use proto::submit_request::Command as EncodedCommand;

/// A user's command is large if it exceeds this size. Smaller ones need not queue behind it at the worker.
const MAX_INLINE_COMMAND_BYTES: usize = 64 * 1024;

/// A reply is large if it has more items than this, or if its command was large.
const MAX_INLINE_REPLY_ITEMS: usize = 1024;

struct ControllerService {
    bootstrap: Bootstrap,
    controller: SetOnce<Controller>,
}

/// Creates the controller service for the peer port.
pub(crate) fn service(
    bootstrap: Bootstrap,
    controller: SetOnce<Controller>,
) -> ControllerServer<impl proto::controller_server::Controller> {
    ControllerServer::new(ControllerService { bootstrap, controller })
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

impl proto::controller_server::Controller for ControllerService {
    async fn submit(&self, request: Request<proto::SubmitRequest>) -> Result<Response<proto::SubmitReply>, Status> {
        let proto::SubmitRequest { cluster_id, origin, attempt, command } = request.into_inner();
        let controller = self.controller_for(&cluster_id)?;
        let worker = controller.codec_worker();
        let is_large = command.as_ref().is_some_and(is_large_user_command);
        let decode = move || codec::decode_command(command);
        let command = if is_large { worker.compute(decode).await } else { decode() };
        let invalid = |error: MalformedRecord| Status::invalid_argument(error.to_string());
        let command = command.map_err(invalid)?;

        let is_from_user = command.priority() == Priority::User;
        let origin = decode_origin(origin.unwrap_or_default()).map_err(invalid)?;
        let attempt = attempt.as_ref().map(CommandAttempt::decode).transpose().map_err(invalid)?;
        let outcome = controller.submit_attempt(command, origin, attempt).await;

        let items = outcome.as_ref().map_or(0, |committed| count_items(&committed.reply));
        let is_reply_large = is_large || (is_from_user && items > MAX_INLINE_REPLY_ITEMS);
        let encode = move || to_submit_reply(outcome);
        let reply = if is_reply_large { worker.compute(encode).await } else { encode() };
        Ok(Response::new(reply))
    }

    async fn describe(
        &self,
        request: Request<proto::DescribeRequest>,
    ) -> Result<Response<proto::DescribeReply>, Status> {
        use proto::describe_reply::Result as Described;
        let result = match self.controller_for(&request.into_inner().cluster_id)?.describe() {
            Ok(state) => Described::State(state),
            Err(leader) => Described::NotActive(not_active(leader)),
        };
        Ok(Response::new(proto::DescribeReply { result: Some(result) }))
    }

    async fn apply(
        &self,
        request: Request<proto::JoinQuorumRequest>,
    ) -> Result<Response<proto::JoinQuorumReply>, Status> {
        use proto::join_quorum_reply::Result as JoinResult;
        let proto::JoinQuorumRequest { cluster_id, member, is_raft_running } = request.into_inner();
        let controller = self.controller_for(&cluster_id)?;
        let member = member.as_ref().and_then(Member::from_message);
        let member = member.ok_or_else(|| Status::invalid_argument("the JoinQuorum request lacks a valid `member`"))?;
        let result = match controller.on_join(member, is_raft_running) {
            Ok(has_slot) => JoinResult::HasVoterSlot(has_slot),
            Err(leader) => JoinResult::NotActive(not_active(leader)),
        };
        Ok(Response::new(proto::JoinQuorumReply { result: Some(result) }))
    }

    async fn feed(
        &self,
        request: Request<proto::FeedRequest>,
    ) -> Result<Response<ResponseStream<proto::FeedFrame>>, Status> {
        let proto::FeedRequest { cluster_id, next_index } = request.into_inner();
        let frames = self.controller_for(&cluster_id)?.feed(MetadataIndex(next_index));
        let frames = frames.map(|frame| frame.map_err(|error| Status::unavailable(error.to_string())));
        Ok(Response::new(Box::pin(frames)))
    }

    async fn session(
        &self,
        request: Request<Streaming<proto::SessionRequest>>,
    ) -> Result<Response<ResponseStream<proto::SessionReply>>, Status> {
        let replies = self.controller.get()?.session(request.into_inner());
        Ok(Response::new(Box::pin(replies)))
    }

    async fn probe(&self, _: Request<proto::ProbeRequest>) -> Result<Response<proto::ProbeReply>, Status> {
        Ok(Response::new(self.bootstrap.on_probe()))
    }

    async fn prepare(&self, request: Request<proto::PrepareRequest>) -> Result<Response<proto::PrepareReply>, Status> {
        let rejection_reason =
            self.bootstrap.on_prepare(request.into_inner()).await.err().map(|error| error.to_string());
        Ok(Response::new(proto::PrepareReply { rejection_reason }))
    }
}

impl ControllerService {
    /// Returns this node's controller, or an error if the caller belongs to a different cluster.
    fn controller_for(&self, cluster: &Bytes) -> Result<&Controller, Status> {
        self.bootstrap.record_call(cluster, "");
        let controller = self.controller.get()?;
        controller.cluster().check_peer(cluster)?;
        Ok(controller)
    }
}

fn is_large_user_command(command: &EncodedCommand) -> bool {
    match command {
        // These commands of nodes grow with the number of partitions, but must not wait behind a user's.
        EncodedCommand::AlterPartitions(_)
        | EncodedCommand::ReportHealth(_)
        | EncodedCommand::ReportLogs(_)
        | EncodedCommand::ReportSavedStarts(_)
        | EncodedCommand::ReportStrays(_) => false,
        EncodedCommand::Mirror(proto::MirrorCommand {
            action: Some(proto::mirror_command::Action::ReportProgress(_)),
            ..
        }) => false,
        _ => command.encoded_len() > MAX_INLINE_COMMAND_BYTES,
    }
}

fn count_items(reply: &Reply) -> usize {
    match reply {
        Reply::CreatedTopics(topics) => topics.len(),
        Reply::DeletedTopics(topics) => topics.len(),
        Reply::ExpandedTopics(topics) => topics.len(),
        Reply::AlteredPartitions(partitions) => partitions.len(),
        Reply::PartitionOutcomes(partitions) => partitions.len(),
        Reply::AlteredConfigs(resources) => resources.len(),
        Reply::Outcomes(outcomes) => outcomes.len(),
        Reply::DeletedAcls(filters) => filters.len() + filters.iter().flatten().map(Vec::len).sum::<usize>(),
        Reply::MirrorSynced(failures) => failures.len(),
        Reply::Done
        | Reply::NodeId(_)
        | Reply::Registered { .. }
        | Reply::Unfenced(_)
        | Reply::ShuttingDown { .. }
        | Reply::ProducerIds(_) => 0,
    }
}

fn to_submit_reply(outcome: Result<CommittedReply, DecisionError>) -> proto::SubmitReply {
    let (index, result) = match outcome {
        Ok(CommittedReply { reply, index }) => (index.0, codec::encode_reply(&reply)),
        Err(DecisionError::Rejected { rejection, index }) => {
            (index.0, Outcome::Rejection(codec::encode_rejection(&rejection)))
        }
        Err(DecisionError::NotActive { leader }) => (0, Outcome::NotActive(not_active(leader))),
        Err(DecisionError::Interrupted { leader }) => (0, Outcome::Interrupted(not_active(leader))),
        Err(DecisionError::TooOld { applied }) => (applied.0, Outcome::TooOld(proto::Done {})),
        Err(DecisionError::Unknown(message)) => (0, Outcome::UnknownOutcome(proto::UnknownOutcome { message })),
    };
    proto::SubmitReply { index, result: Some(result) }
}

fn not_active(leader: Option<String>) -> proto::NotActive {
    proto::NotActive { leader_address: leader.unwrap_or_default() }
}
