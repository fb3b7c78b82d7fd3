//! The `Explain` service, which reports why a resource is in its current state.
//!
//! The node that receives a request checks the caller's permission. For a group, it then asks the coordinator through
//! the `Diagnostics` service of its peer port. The coordinator converts its deadlines to durations, so the answer does
//! not depend on the clock of any other machine.

use std::sync::Arc;

use tonic::{Code, Request, Response, Status};

use super::diagnosis::{Diagnoser, Subject};
use super::findings::{self, Surveyor};
use super::handle::{JoinedNode, NodeHandle};
use super::history::replay::History;
use super::not_ready;
use super::relay::Relay;
use super::topics::find_topic;
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::quote::excerpt;
use crate::base::time::Millis;
use crate::broker::limits::PEER_REQUEST_TIMEOUT;
use crate::broker::{CONSUMER_OFFSETS, GroupReport};
use crate::coordinator::group::{AwaitedAction, Cause, GroupEvent, MemberLabel, MemberStatus};
use crate::coordinator::partition_for;
use crate::grpc::admin::explain_server::Explain;
use crate::grpc::admin::{self as proto, ExplainGroupRequest, GroupExplanation};
use crate::grpc::controller::diagnostics_client::DiagnosticsClient;
use crate::grpc::controller::diagnostics_server::Diagnostics;
use crate::grpc::controller::{DiagnoseGroupRequest, NodeReport, NodeReportRequest};
use crate::grpc::join_hints;
use crate::kafka_wire::Text;
use crate::kafka_wire::limits::MAX_KAFKA_STRING_BYTES;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::configs::ConfigScope;
use crate::peer_transport::{Lane, Peer, PeerError};
use crate::server::http_auth::{Caller, Limiter};

/// Explanations that an admin port computes at once. Each may visit every partition.
const MAX_EXPLANATIONS: usize = 8;

pub(super) struct ExplainService {
    node: NodeHandle,
    relay: Arc<Relay>,
    /// The explanations of groups and those of `diagnoser` count against the same limit.
    explanations: Limiter,
    diagnoser: Diagnoser,
    diagnostics: DiagnosticsService,
}

impl ExplainService {
    pub fn new(node: NodeHandle, relay: Arc<Relay>, history: History, surveyor: Surveyor) -> Self {
        let explanations = Limiter::new("explanations", MAX_EXPLANATIONS);
        let diagnoser = Diagnoser {
            node: node.clone(),
            relay: Arc::clone(&relay),
            history,
            explanations: explanations.clone(),
            surveyor: surveyor.clone(),
        };
        let diagnostics = DiagnosticsService { node: node.clone(), surveyor };
        Self { node, relay, explanations, diagnoser, diagnostics }
    }

    async fn find_group_findings(&self, caller: Caller, group: String) -> Result<Vec<proto::Finding>, Status> {
        let state = self.diagnoser.surveyor.gather().await?;
        let diagnose = move || {
            let found = findings::diagnose_group(&state, &group).into_iter();
            let found: Vec<_> = found.filter_map(|it| findings::to_visible(it, &caller, &state.image)).collect();
            findings::to_messages(&found)
        };
        Ok(self.node.state()?.worker.call(diagnose).await)
    }
}

impl Explain for ExplainService {
    async fn cluster(
        &self,
        request: Request<proto::ExplainClusterRequest>,
    ) -> Result<Response<proto::Explanation>, Status> {
        self.diagnoser.diagnose(Caller::of(&request)?, Subject::Cluster).await.map(Response::new)
    }

    async fn node(&self, request: Request<proto::ExplainNodeRequest>) -> Result<Response<proto::Explanation>, Status> {
        let caller = Caller::of(&request)?;
        let id = NodeId(request.into_inner().node_id);
        self.diagnoser.diagnose(caller, Subject::Node(id)).await.map(Response::new)
    }

    async fn topic(
        &self,
        request: Request<proto::ExplainTopicRequest>,
    ) -> Result<Response<proto::Explanation>, Status> {
        let caller = Caller::of(&request)?;
        let name = request.into_inner().name;
        caller.require(&*self.node.image()?, Operation::Describe, ResourceType::Topic, &name)?;
        crate::metadata::topics::check_name(&name).map_err(|error| Status::invalid_argument(error.message))?;
        self.diagnoser.diagnose(caller, Subject::Topic(name)).await.map(Response::new)
    }

    async fn partition(
        &self,
        request: Request<proto::ExplainPartitionRequest>,
    ) -> Result<Response<proto::Explanation>, Status> {
        let caller = Caller::of(&request)?;
        let request = request.into_inner();
        find_topic(&*self.node.image()?, &caller, &request.topic)?;
        self.diagnoser
            .diagnose(caller, Subject::Partition(request.topic, PartitionIndex(request.partition)))
            .await
            .map(Response::new)
    }

    async fn setting(
        &self,
        request: Request<proto::ExplainSettingRequest>,
    ) -> Result<Response<proto::Explanation>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let request = request.into_inner();
        let scope = if let Some(name) = &request.topic {
            caller.require(&image, Operation::DescribeConfigs, ResourceType::Topic, name)?;
            ConfigScope::Topic(find_topic(&image, &caller, name)?.id)
        } else if let Some(name) = &request.group {
            caller.require(&image, Operation::DescribeConfigs, ResourceType::Group, name)?;
            ConfigScope::Group(name.as_str().into())
        } else {
            caller.require_on_cluster(&image, Operation::DescribeConfigs)?;
            request.node_id.map_or(ConfigScope::Cluster, |id| ConfigScope::Node(NodeId(id)))
        };
        if image.configs().value(&scope, &request.key).is_none() {
            return Err(Status::not_found("the key is not set at that level"));
        }
        self.diagnoser.diagnose(caller, Subject::Setting(scope, request.key)).await.map(Response::new)
    }

    async fn group(&self, request: Request<ExplainGroupRequest>) -> Result<Response<GroupExplanation>, Status> {
        let JoinedNode { services, world, .. } = self.node.state()?;
        let image = self.node.image()?;
        let caller = Caller::of(&request)?;
        let group = request.into_inner().group;
        if group.len() > MAX_KAFKA_STRING_BYTES {
            return Err(Status::invalid_argument(format!("a group id has at most {MAX_KAFKA_STRING_BYTES} bytes")));
        }
        caller.require(&image, Operation::Describe, ResourceType::Group, &group)?;
        let _permit = self.explanations.try_acquire(&caller.principal)?;
        let topic = image.topics().named(CONSUMER_OFFSETS.name).ok_or_else(|| group_not_found(&group))?;
        let index = partition_for(&group, topic.partition_count());
        let leader = topic.partition(index).and_then(|partition| image.nodes().get(partition.state.leader?));
        let Some(coordinator) = leader else {
            let name = CONSUMER_OFFSETS.name;
            let message = format!("the group has no coordinator, because {name}-{index} has no leader");
            return Err(Status::unavailable(join_hints(message, [format!("run `dohle topic describe {name}`")])));
        };
        let sees_settings = caller.may(&image, Operation::DescribeConfigs, ResourceType::Group, &group);
        let findings = Box::pin(self.find_group_findings(caller.clone(), group.clone())).await?;
        let respond = |mut explanation: GroupExplanation| {
            let sees_topic = |name: &str| caller.may(&image, Operation::Describe, ResourceType::Topic, name);
            explanation.not_ready = explanation.not_ready.take().map(|it| not_ready::restrict(it, sees_topic));
            explanation.findings = findings;
            if !sees_settings {
                explanation.dead_letter_topic = None;
                explanation.dead_letter_problem = None;
                explanation.dead_letter_denial = None;
            }
            Response::new(explanation)
        };
        if coordinator.id == services.node {
            return self.diagnostics.explain_local_group(group).await.map(respond);
        }
        let request = DiagnoseGroupRequest { cluster_id: services.cluster.encode(), group };
        let id = coordinator.id;
        let address = coordinator.registration.peer_address.clone();
        let peer = Peer::new(world, address, Lane::Control);
        // The handshake runs on the relay's thread, so that it cannot delay other callers.
        let query = move || async move {
            let call = |channel| async move { DiagnosticsClient::new(channel).diagnose_group(request).await };
            peer.call(PEER_REQUEST_TIMEOUT, call).await.map_err(|error| coordinator_error(id, &error))
        };
        self.relay.run_relayed(&caller.principal, query).await.map(respond)
    }
}

/// Handles requests about this node, and about the groups that it coordinates.
pub(super) struct DiagnosticsService {
    pub node: NodeHandle,
    pub surveyor: Surveyor,
}

impl Diagnostics for DiagnosticsService {
    async fn diagnose_group(
        &self,
        request: Request<DiagnoseGroupRequest>,
    ) -> Result<Response<GroupExplanation>, Status> {
        let DiagnoseGroupRequest { cluster_id, group } = request.into_inner();
        self.node.state()?.services.cluster.check_peer(&cluster_id)?;
        self.explain_local_group(group).await.map(Response::new)
    }

    async fn report(&self, request: Request<NodeReportRequest>) -> Result<Response<NodeReport>, Status> {
        self.surveyor.report(request.into_inner()).await.map(Response::new)
    }
}

impl DiagnosticsService {
    /// Queries the local coordinator. This runs on a reactor, because waiting for its lock here would delay Raft.
    async fn explain_local_group(&self, group: String) -> Result<GroupExplanation, Status> {
        let services = &self.node.state()?.services;
        let node = services.node;
        let unavailable = |reason: &str| {
            let message = format!("node {node} cannot answer for the group: {reason}");
            Status::unavailable(join_hints(message, ["try again shortly"]))
        };
        let broker = services.broker.clone().ok_or_else(|| unavailable("it is not a broker"))?;
        let dead_letters = broker.share_groups().check_dead_letter_topic(&group);
        let reactor = broker.reactor().ok_or_else(|| unavailable("its broker is not running"))?;
        let id = Text::from(group.as_str());
        let query = move || async move { broker.coordinators().report_group(id).await };
        let report = reactor.run_to_completion(query).await.ok_or_else(|| unavailable("its broker is not running"))?;
        let report = report.map_err(|code| unavailable(code.message()))?.ok_or_else(|| group_not_found(&group))?;
        let explanation = to_explanation(group, node, report);
        let Some(status) = dead_letters else { return Ok(explanation) };
        Ok(GroupExplanation {
            dead_letter_topic: Some(status.topic),
            dead_letter_problem: status.problem,
            dead_letter_denial: status.denial,
            ..explanation
        })
    }
}

fn group_not_found(group: &str) -> Status {
    Status::not_found(format!("group {} does not exist", excerpt(group)))
}

fn coordinator_error(node: NodeId, error: &PeerError) -> Status {
    match error {
        PeerError::Rejected { status, .. } if matches!(status.code(), Code::NotFound | Code::Unavailable) => {
            Status::new(status.code(), status.message())
        }
        _ => {
            let message = format!("failed to query the group's coordinator, node {node}: {error}");
            Status::unavailable(join_hints(message, ["run `dohle node list`"]))
        }
    }
}

fn to_explanation(group: String, coordinator: NodeId, report: GroupReport) -> GroupExplanation {
    let GroupReport { now, diagnosis, topics, is_committed, events } = report;
    let not_ready = diagnosis.not_ready.map(|(status, detail)| proto::NotReady {
        detail,
        topics: topics.iter().map(Text::to_string).collect(),
        ..not_ready::describe(status)
    });
    GroupExplanation {
        group,
        coordinator_id: coordinator.0,
        protocol: diagnosis.protocol.to_owned(),
        state: diagnosis.state.to_owned(),
        generation: diagnosis.generation,
        member_count: diagnosis.member_count as u32,
        rebalancing_ms: diagnosis.rebalance.as_ref().map(|(started_at, _)| now.ms_since(*started_at)),
        rebalance_cause: diagnosis.rebalance.as_ref().map(|(_, cause)| to_cause(cause)),
        initial_delay_ends_in_ms: diagnosis.initial_delay_until.map(|at| at.ms_since(now)),
        join_phase_ends_in_ms: diagnosis.join_deadline.map(|at| at.ms_since(now)),
        awaited: diagnosis.awaited.iter().map(|member| to_status(member, now)).collect(),
        awaited_count: diagnosis.awaited_count as u32,
        longest_silent: diagnosis.longest_silent.as_ref().map(|member| to_status(member, now)),
        is_committed,
        events: events.iter().map(|(time, event)| to_event(*time, event)).collect(),
        not_ready,
        ..Default::default()
    }
}

fn to_status(member: &MemberStatus, now: Millis) -> proto::ExplainedMemberStatus {
    let (action, action_text) = member.action.map(AwaitedAction::code_and_text).unwrap_or_default();
    proto::ExplainedMemberStatus {
        member: Some(to_member(&member.label)),
        action: action.to_owned(),
        action_text: action_text.to_owned(),
        silent_ms: member.last_heard.map(|at| now.ms_since(at)),
        session_expires_in_ms: member.session_deadline.map(|at| at.ms_since(now)),
        action_due_in_ms: member.action_deadline.map(|at| at.ms_since(now)),
    }
}

fn to_event(time: WallMillis, event: &GroupEvent) -> proto::GroupEvent {
    proto::GroupEvent {
        timestamp_ms: time.0,
        event: event.kind.code().to_owned(),
        cause: Some(to_cause(&event.cause)),
        generation: event.generation,
        duration_ms: event.duration_ms,
    }
}

fn to_cause(cause: &Cause) -> proto::GroupEventCause {
    let (reason, reason_text) = cause.reason.code_and_text();
    proto::GroupEventCause {
        reason: reason.to_owned(),
        reason_text: reason_text.to_owned(),
        member: cause.member.as_ref().map(to_member),
        client_reason: cause.client_reason.as_deref().map(str::to_owned),
    }
}

fn to_member(label: &MemberLabel) -> proto::ExplainedMember {
    proto::ExplainedMember {
        member_id: label.id.to_string(),
        instance_id: label.instance_id.as_deref().map(str::to_owned),
        client_id: label.client_id.to_string(),
        host: label.host.to_string(),
    }
}
