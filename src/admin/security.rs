//! Turns on TLS, authentication and ACL enforcement in a running cluster, one [`SecurityStage`] at a time.
//!
//! Before each step, the node that serves the request asks every broker and controller for its state, through the
//! `Security` service of their peer ports. The cluster advances only if all of them have the same secret and have
//! applied the current stage, so no two nodes are ever more than one stage apart. The metadata holds the only record of
//! progress, so any broker can resume.
//!
//! Nodes compare fingerprints. The secret itself reaches a node only when the operator copies the file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use tracing::info;

use super::acls;
use super::handle::{JoinedNode, NodeHandle};
use super::limits::SECRET_RELOAD_INTERVAL;
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::controller::{Command, SetSecurityStage};
use crate::grpc::admin::{
    AwaitedNode, NodeSecurityStatus, PlaintextClient, SecureRequest, SecurityStatus, SecuritySummary,
};
use crate::grpc::controller::DescribeRequest;
use crate::grpc::controller::security_client::SecurityClient;
use crate::grpc::controller::security_server::Security;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::record::RecordOrigin;
use crate::metadata::security::SecurityStage;
use crate::peer_transport::{Lane, Peer, PeerError};
use crate::security::authorizer::Decision;
use crate::server::authorizer::MissingAccess;
use crate::server::http_auth::Caller;
use crate::server::kafka::PortMetrics;
use crate::tls::authority::generate_secret;

/// How long a node waits for another node's security state. Two such waits and a controller command fit in
/// `ADMIN_REQUEST_TIMEOUT`.
const SECURITY_SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// The `service` of a plaintext client that scrapes `/metrics`.
const METRICS_SERVICE: &str = "metrics";

/// The security status that each node reported, or the reason why it could not be obtained.
type Survey = BTreeMap<NodeId, Result<NodeSecurityStatus, HintedError>>;

/// Reports this node's security state to its peers, and collects theirs for the `Cluster` and `Acls` services.
#[derive(Clone)]
pub(super) struct SecurityService {
    node: NodeHandle,
    /// Set once the accesses of plaintext clients have been removed from the list of missing ACLs. Clones share it.
    has_forgotten_anonymous: Arc<AtomicBool>,
    locks_metrics_at_audit: bool,
}

impl Security for SecurityService {
    async fn describe(&self, request: Request<DescribeRequest>) -> Result<Response<NodeSecurityStatus>, Status> {
        let cluster = &self.node.state()?.services.cluster;
        cluster.check_peer(&request.get_ref().cluster_id)?;
        self.local_security().map(Response::new)
    }
}

impl SecurityService {
    pub(super) fn new(node: NodeHandle, locks_metrics_at_audit: bool) -> Self {
        Self { node, has_forgotten_anonymous: Arc::default(), locks_metrics_at_audit }
    }

    fn local_security(&self) -> Result<NodeSecurityStatus, Status> {
        let services = &self.node.state()?.services;
        let image = self.node.image()?;
        let security = self.node.security()?;
        let stage = security.applied_stage();
        let authorizer = &security.authorizer;
        // The plaintext clients are gone. An anonymous access from now on comes from a listener that will stay open.
        if stage >= SecurityStage::ClientTlsRequired && !self.has_forgotten_anonymous.swap(true, Ordering::Relaxed) {
            authorizer.forget_anonymous();
        }
        authorizer.forget_granted(&image);
        // An access that an ACL denies is not missing a rule.
        let lacks_rule = |MissingAccess { access, address, .. }: &&MissingAccess| {
            let principal = &access.principal;
            let name = &access.name;
            let decision =
                authorizer.explain(&image, principal, *address, access.operation, access.resource_type, name);
            decision == Decision::NotGranted
        };
        let secret_fingerprint = security.cluster_secret().map(|secret| {
            let fingerprints: Vec<_> = secret.fingerprints().iter().map(ToString::to_string).collect();
            fingerprints.join(",")
        });
        let lists = [
            ("kafka", services.kafka.as_ref().map(PortMetrics::plaintext_clients).unwrap_or_default()),
            ("registry", security.anonymous_registry_clients.list()),
            (METRICS_SERVICE, security.anonymous_scrapers.list()),
        ];
        let mut plaintext_clients = Vec::new();
        for (service, clients) in lists.into_iter().filter(|_| stage < SecurityStage::ClientTlsRequired) {
            plaintext_clients.extend(clients.into_iter().map(|client| PlaintextClient {
                client_id: client.client_id,
                host: client.address.to_string(),
                service: service.to_owned(),
            }));
        }
        Ok(NodeSecurityStatus {
            node_id: services.node.0,
            stage: stage.name().to_owned(),
            secret_fingerprint,
            secret_file: security.secret_file.display().to_string(),
            plaintext_clients,
            missing_acls: authorizer.missing().iter().filter(lacks_rule).map(acls::describe_missing).collect(),
            has_unlisted_accesses: authorizer.unlisted_denials() > 0,
            locks_metrics_at_audit: self.locks_metrics_at_audit,
        })
    }

    /// Asks all brokers and controllers for their security status concurrently.
    pub(super) async fn survey_security(&self) -> Result<Survey, Status> {
        let JoinedNode { services, world, .. } = self.node.state()?;
        let mut nodes: BTreeMap<_, _> = services.voters().into_iter().map(|it| (it.node, it.address)).collect();
        if let Some(quorum) = (services.quorum)().await {
            let members = quorum.voters.into_iter().chain(quorum.learners).filter_map(|it| it.member);
            nodes = members.map(|member| (NodeId(member.node_id), member.address)).collect();
        }
        nodes.extend(self.node.image()?.nodes().iter().map(|node| (node.id, node.registration.peer_address.clone())));
        nodes.remove(&services.node);
        let ask = |(node, address): (NodeId, String)| async move {
            let request = DescribeRequest { cluster_id: services.cluster.encode() };
            let describe = |channel| async move {
                SecurityClient::new(channel).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES).describe(request).await
            };
            let peer = Peer::new(world, address.as_str(), Lane::Control);
            let report = match peer.call(SECURITY_SURVEY_TIMEOUT, describe).await {
                Ok(status) if status.node_id == node.0 => Ok(status),
                Ok(status) => Err(format!("{address} belongs to node {}", status.node_id)),
                Err(PeerError::Rejected { status, .. }) => Err(format!("{address} failed: {}", status.message())),
                Err(error) => Err(error.to_string()),
            };
            (node, report.map_err(HintedError::new))
        };
        let mut survey: Survey = join_all(nodes.into_iter().map(ask)).await.into_iter().collect();
        survey.insert(services.node, Ok(self.local_security()?));
        Ok(survey)
    }

    pub(super) async fn security_status(&self) -> Result<SecurityStatus, Status> {
        let stage = self.node.image()?.security_stage();
        Ok(assess(stage, self.node.state()?.services.node, self.survey_security().await?))
    }

    pub(super) async fn security_summary(&self) -> Result<SecuritySummary, Status> {
        let stage = self.node.image()?.security_stage();
        let survey = if stage == SecurityStage::Open { Survey::new() } else { self.survey_security().await? };
        let unconfirmed = survey.iter().filter(|(_, report)| !report.as_ref().is_ok_and(|it| has_applied(it, stage)));
        let unconfirmed: Vec<_> = unconfirmed.map(|(node, _)| node.0).collect();
        Ok(SecuritySummary {
            stage: stage.name().to_owned(),
            is_locked: stage == SecurityStage::Locked && unconfirmed.is_empty(),
            unconfirmed,
            has_authorizer: self.node.security()?.authorizer.is_enabled(),
        })
    }

    /// Raises the cluster's security stage by one towards the requested stage, if every node is ready. Returns the
    /// resulting status.
    pub(super) async fn advance_security(
        &self,
        SecureRequest { stage: goal, force, validate_only }: SecureRequest,
        caller: &Caller,
        origin: &RecordOrigin,
    ) -> Result<SecurityStatus, Status> {
        let goal = SecurityStage::from_name(&goal).ok_or_else(|| Status::invalid_argument("unknown security stage"))?;
        let node = self.node.broker()?.node();
        let current = self.node.image()?.security_stage();
        let survey = self.survey_security().await?;
        let Some(next) = SecurityStage::from_code(current.code() + 1).filter(|next| *next <= goal) else {
            return Ok(assess(current, node, survey));
        };
        if !force {
            check_order(next, goal)?;
        }
        if !force && goal == SecurityStage::Audit {
            check_scrapers(survey.values().flatten())?;
        }
        let lacks_secret = |report: &Result<NodeSecurityStatus, _>| {
            report.as_ref().is_ok_and(|status| status.secret_fingerprint.is_none())
        };
        if current == SecurityStage::Open && survey.values().all(lacks_secret) && !validate_only {
            caller.results.set_step("create the cluster secret".to_owned());
            self.create_secret().await?;
            return self.security_status().await;
        }
        let status = assess(current, node, survey);
        if !status.waiting_for.is_empty() {
            return Ok(status);
        }
        if !force {
            check_clients(next, &status.nodes)?;
        }
        caller.results.set_step(format!("stage {current} to {next}"));
        self.set_stage(next, origin, validate_only).await?;
        if validate_only {
            return Ok(status);
        }
        info!(event = "security.stage_raised", stage = %next, force, "raised the security stage of the cluster");
        self.security_status().await
    }

    async fn set_stage(&self, stage: SecurityStage, origin: &RecordOrigin, validate_only: bool) -> Result<(), Status> {
        let JoinedNode { worker, world, .. } = self.node.state()?;
        let mut admin_credentials = Vec::new();
        // The credentials are sent only now, when all connections between nodes are encrypted.
        if stage == SecurityStage::Audit {
            let secret = self.node.security()?.cluster_secret();
            let secret = secret.ok_or_else(|| node_unavailable("this node has no cluster secret"))?;
            let entropy = Arc::clone(&world.entropy);
            admin_credentials = worker.call(move || secret.admin_credentials(&*entropy)).await;
        }
        let command = Command::SetSecurityStage(SetSecurityStage { stage, admin_credentials });
        self.node.submit_or_validate(command, origin, validate_only).await.map(drop)
    }

    /// Creates this node's secret file unless it exists, and waits briefly for the node to load it.
    async fn create_secret(&self) -> Result<(), Status> {
        let JoinedNode { worker, world, .. } = self.node.state()?;
        let security = self.node.security()?;
        let world = world.clone();
        let path = security.secret_file.clone();
        let create = move || -> std::io::Result<()> {
            if world.disk.read(&path)?.is_none() {
                world.disk.replace_private(&path, generate_secret(&world)?.encode().as_bytes())?;
                info!(event = "security.conversion_started", path = %path.display(), "created the cluster secret");
            }
            Ok(())
        };
        let failed = |error| Status::internal(format!("failed to create {}: {error}", security.secret_file.display()));
        worker.call(create).await.map_err(failed)?;
        let mut secret = security.secret.clone();
        drop(timeout(2 * SECRET_RELOAD_INTERVAL, secret.wait_for(Option::is_some)).await);
        Ok(())
    }
}

fn has_applied(node: &NodeSecurityStatus, stage: SecurityStage) -> bool {
    SecurityStage::from_name(&node.stage).is_some_and(|applied| applied >= stage)
}

/// Builds the cluster's security status from the nodes' reports. It lists as awaited each node that is unreachable,
/// lacks the cluster secret, or has not applied `stage` yet.
fn assess(stage: SecurityStage, responder: NodeId, survey: Survey) -> SecurityStatus {
    let holders = survey.values().flatten().filter(|node| node.secret_fingerprint.is_some());
    let source = holders.min_by_key(|node| node.node_id != responder.0);
    // The nodes of a locked cluster have different secrets during a rotation.
    let source = source.filter(|_| stage != SecurityStage::Locked);
    let find_problem = |(node, report): (&NodeId, &Result<NodeSecurityStatus, HintedError>)| {
        let (reason, hint) = match (report, source) {
            (Err(error), _) => {
                let hint = format!("start the node, or stop its process for good and run `dohle node remove {node}`");
                (error.to_string(), Some(hint))
            }
            (Ok(status), Some(source)) if status.secret_fingerprint != source.secret_fingerprint => {
                let from = &source.secret_file;
                let to = &status.secret_file;
                let which = if status.secret_fingerprint.is_some() { "a different" } else { "no" };
                let hint = format!("copy {from} from node {} to {to} on node {node}", source.node_id);
                (format!("it has {which} cluster secret"), Some(hint))
            }
            (Ok(status), _) if status.secret_fingerprint.is_none() => ("it has no cluster secret".to_owned(), None),
            (Ok(status), _) if !has_applied(status, stage) => (format!("it is still at stage {}", status.stage), None),
            (Ok(_), _) => return None,
        };
        Some(AwaitedNode { node_id: node.0, reason, hint })
    };
    let waiting_for: Vec<_> = survey.iter().filter_map(find_problem).collect();
    SecurityStatus {
        stage: stage.name().to_owned(),
        is_locked: stage == SecurityStage::Locked && waiting_for.is_empty(),
        nodes: survey.into_values().flatten().collect(),
        waiting_for,
    }
}

/// Fails if going to `goal` would pass straight through `Audit` or `ClientTlsRequired`. The cluster must pause at those
/// security stages, so that the nodes can detect clients that the next stage would cut off.
fn check_order(next: SecurityStage, goal: SecurityStage) -> Result<(), Status> {
    let first = match next {
        _ if goal == next || goal <= SecurityStage::Audit => return Ok(()),
        SecurityStage::ClientTlsRequired => "dohle cluster secure --require-tls",
        _ => "dohle cluster secure",
    };
    let hint = format!("run `{first}` first, or add --force");
    Err(Status::failed_precondition(join_hints("the cluster has not completed the previous step", [hint])))
}

/// Fails if the stage `Audit` would cut off monitoring, which it does only where no Kafka client is anonymous either.
fn check_scrapers<'a>(nodes: impl Iterator<Item = &'a NodeSecurityStatus>) -> Result<(), Status> {
    for node in nodes.filter(|node| node.locks_metrics_at_audit) {
        if node.plaintext_clients.iter().any(|client| client.service == METRICS_SERVICE) {
            let message = format!(
                "node {} requires a login or ACLs for Kafka clients, so the stage audit would cut off the anonymous \
                 callers of its /metrics",
                node.node_id
            );
            let hint = "list them with `dohle cluster secure --status`, add --force, and then give them a user";
            return Err(Status::failed_precondition(join_hints(message, [hint])));
        }
    }
    Ok(())
}

/// Fails if security stage `next` would cut off clients that the nodes have seen connecting without TLS, or attempting
/// operations that no ACL allows.
fn check_clients(next: SecurityStage, nodes: &[NodeSecurityStatus]) -> Result<(), Status> {
    let clients = nodes.iter().flat_map(|node| &node.plaintext_clients);
    let clients: BTreeSet<_> = clients.map(|client| (&client.service, &client.client_id, &client.host)).collect();
    let lacks_acls = nodes.iter().any(|node| !node.missing_acls.is_empty() || node.has_unlisted_accesses);
    match next {
        SecurityStage::ClientTlsRequired if !clients.is_empty() => {
            let message = format!("clients have recently connected without TLS or without a login: {}", clients.len());
            let hint = "list them with `dohle cluster secure --status`, which shows a client until a minute after it \
                        has left, or add --force to cut them off";
            Err(Status::failed_precondition(join_hints(message, [hint])))
        }
        SecurityStage::Locked if lacks_acls => {
            let hint = "review them with `dohle acl missing`, or add --force to deny them";
            Err(Status::failed_precondition(join_hints("clients have attempted operations that no ACL allows", [hint])))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use SecurityStage::{Audit, ClientTlsRequired, Locked, Open, PeerTlsOffered};

    use super::*;

    /// Returns whether node 2 considers the cluster fully secured, and the ids of the nodes that it still waits for.
    /// `nodes` gives the security stage and secret of nodes 1, 2 and so on, with `None` for an unreachable node.
    fn awaited(stage: SecurityStage, nodes: &[Option<(SecurityStage, Option<&str>)>]) -> (bool, Vec<i32>) {
        let report = |(node_id, node): (i32, &Option<(SecurityStage, Option<&str>)>)| {
            let status = node.map(|(stage, secret)| NodeSecurityStatus {
                node_id,
                stage: stage.name().to_owned(),
                secret_fingerprint: secret.map(str::to_owned),
                ..NodeSecurityStatus::default()
            });
            (NodeId(node_id), status.ok_or_else(HintedError::default))
        };
        let status = assess(stage, NodeId(2), (1..).zip(nodes).map(report).collect());
        (status.is_locked, status.waiting_for.iter().map(|node| node.node_id).collect())
    }

    #[test]
    fn every_node_needs_the_secret_of_the_responder_and_the_current_stage() {
        let [a, b, none] = [Some("a"), Some("b"), None].map(|secret| Some((Open, secret)));
        assert_eq!(awaited(Open, &[a, a, a]), (false, vec![]));
        assert_eq!(awaited(Open, &[a, b, none, None, b]), (false, vec![1, 3, 4]));
        assert_eq!(awaited(Open, &[none, none]), (false, vec![1, 2]));
        assert_eq!(awaited(PeerTlsOffered, &[a, Some((PeerTlsOffered, Some("a")))]), (false, vec![1]));
    }

    #[test]
    fn the_cluster_is_locked_only_if_every_node_confirms_it() {
        let locked = Some((Locked, Some("a")));
        assert_eq!(awaited(Locked, &[locked, Some((Locked, Some("b,a")))]), (true, vec![]));
        assert_eq!(awaited(Locked, &[locked, locked, None]), (false, vec![3]));
        assert_eq!(awaited(Locked, &[Some((ClientTlsRequired, Some("a"))), locked]), (false, vec![1]));
        assert_eq!(awaited(Audit, &[locked, locked]), (false, vec![]));
    }

    #[test]
    fn a_scraper_blocks_the_audit_only_where_the_audit_would_cut_it_off() {
        let check = |service: &str, locks_metrics_at_audit| {
            let plaintext_clients = vec![PlaintextClient { service: service.to_owned(), ..Default::default() }];
            let node = NodeSecurityStatus { plaintext_clients, locks_metrics_at_audit, ..Default::default() };
            check_scrapers([node].iter()).is_ok()
        };
        assert_eq!([check("metrics", true), check("metrics", false), check("kafka", true)], [false, true, true]);
    }

    #[test]
    fn a_full_list_of_denials_counts_as_missing_acls() {
        let full = NodeSecurityStatus { has_unlisted_accesses: true, ..NodeSecurityStatus::default() };
        assert!(check_clients(Locked, &[NodeSecurityStatus::default()]).is_ok());
        assert!(check_clients(Locked, &[NodeSecurityStatus::default(), full]).is_err());
    }
}
