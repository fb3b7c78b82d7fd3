//! The `Audit` service, which lists the audit events of the whole cluster.
//!
//! Each node keeps its own audit log. For each call, the serving node gets one page from every node (`scan.rs`), and
//! merges the pages by time (`merge.rs`). The reply has a cursor for each node, which the caller sends back to
//! continue. No node keeps any state about a listing, so it can continue on another node or after a restart.
//!
//! The service does not need an active controller. A node that cannot be read is named in the reply and keeps its
//! cursor, so a later call returns its events.

mod merge;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status};

use self::merge::{NodePage, merge_pages};
pub(super) use self::scan::AuditScanner;
use super::handle::{JoinedNode, NodeHandle};
use crate::base::error::HintedError;
use crate::base::sync::Mutex;
use crate::grpc::admin::audit_server::Audit;
use crate::grpc::admin::{ListAuditReply, ListAuditRequest};
use crate::grpc::controller::audit_store_client::AuditStoreClient;
use crate::grpc::controller::{ScanAuditReply, ScanAuditRequest};
use crate::peer_transport::{Lane, Peer, PeerError};
use crate::server::http_auth::{Caller, Limiter};

/// The size of a request, which has a filter and a cursor for each node.
pub(super) const MAX_AUDIT_REQUEST_BYTES: usize = 32 * 1024;

/// Calls that an admin port serves concurrently. Each holds a page of every node.
const MAX_READERS: usize = 16;

/// The size that the pages of all nodes share. A page can have twice its share, and gRPC clients accept 4 MiB.
const MERGE_BYTES: usize = 1024 * 1024;

/// How long a call waits for a node's page. It is well below the time for which commands wait for the call.
const PAGE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the list of learners is reused, so that callers do not query the active controller for every page.
const LEARNERS_MAX_AGE: Duration = Duration::from_secs(2);

/// The controllers that do not vote. Only the active controller knows them.
#[derive(Default)]
struct Learners {
    addresses: Vec<(i32, String)>,
    queried_at: Option<Instant>,
}

pub(super) struct AuditService {
    node: NodeHandle,
    scanner: AuditScanner,
    readers: Limiter,
    /// The connections to other nodes, by address. Callers that follow the log would otherwise cause a TLS handshake
    /// with every node each second.
    peers: Mutex<BTreeMap<String, Arc<Peer>>>,
    learners: tokio::sync::Mutex<Learners>,
}

impl AuditService {
    pub fn new(node: NodeHandle, scanner: AuditScanner) -> Self {
        let readers = Limiter::new("requests_for_audit_events", MAX_READERS);
        Self { node, scanner, readers, peers: Mutex::new(BTreeMap::new()), learners: tokio::sync::Mutex::default() }
    }

    /// Returns the id and address of each learner. Without an active controller, they are the last known ones.
    async fn find_learners(&self, state: &JoinedNode) -> Vec<(i32, String)> {
        let mut learners = self.learners.lock().await;
        if learners.queried_at.is_none_or(|time| time.elapsed() >= LEARNERS_MAX_AGE) {
            if let Some(quorum) = (state.services.quorum)().await {
                let members = quorum.learners.into_iter().filter_map(|learner| learner.member);
                learners.addresses = members.map(|member| (member.node_id, member.address)).collect();
            }
            learners.queried_at = Some(Instant::now());
        }
        learners.addresses.clone()
    }

    /// Returns a client for each broker and controller that this node knows, by node id.
    fn find_peers(&self, state: &JoinedNode, learners: Vec<(i32, String)>) -> Result<BTreeMap<i32, Arc<Peer>>, Status> {
        // A controller without the broker role is known only as a voter or a learner.
        let voters = state.services.voters().into_iter().map(|voter| (voter.node.0, voter.address));
        let image = self.node.image()?;
        let registered = image.nodes().iter().map(|node| (node.id.0, node.registration.peer_address.clone()));
        let addresses: BTreeMap<i32, String> = learners.into_iter().chain(voters).chain(registered).collect();

        let mut connections = self.peers.lock();
        connections.retain(|address, _| addresses.values().any(|current| current == address));
        let mut peers = BTreeMap::new();
        for (node, address) in addresses {
            // Only the control lane reaches a node without the broker role.
            let create = || Arc::new(Peer::new(&state.world, address.as_str(), Lane::Control));
            peers.insert(node, Arc::clone(connections.entry(address.clone()).or_insert_with(create)));
        }
        Ok(peers)
    }

    async fn fetch_page(
        &self,
        state: &JoinedNode,
        peer: Option<&Arc<Peer>>,
        request: ScanAuditRequest,
    ) -> Result<ScanAuditReply, HintedError> {
        if request.node_id == state.services.node.0 {
            let result = timeout(PAGE_TIMEOUT, self.scanner.scan_local(request)).await;
            let result = result.map_err(|_| HintedError::new("timed out while reading the audit log"))?;
            return result.map_err(|status| HintedError::new(status.message().to_owned()));
        }
        let peer = peer.ok_or_else(|| HintedError::new("the node is not a member of the cluster"))?;
        let scan = |channel| async move { AuditStoreClient::new(channel).scan(request).await };
        let reply = peer.call(PAGE_TIMEOUT, scan).await.map_err(|error| match error {
            PeerError::Rejected { status, .. } => HintedError::new(status.message().to_owned()),
            error => HintedError::new(error.to_string()),
        })?;
        ScanAuditReply::decode(reply.page).map_err(|error| HintedError::new(format!("its reply is malformed: {error}")))
    }
}

impl Audit for AuditService {
    async fn list(&self, request: Request<ListAuditRequest>) -> Result<Response<ListAuditReply>, Status> {
        let _permit = self.readers.try_acquire(&Caller::of(&request)?.principal)?;
        let ListAuditRequest { filter, node_id, cursors, skipped_nodes } = request.into_inner();
        let state = self.node.state()?;
        let learners = self.find_learners(state).await;
        let peers = self.find_peers(state, learners)?;
        let cursors: BTreeMap<i32, u64> = cursors.iter().map(|it| (it.node_id, it.sequence)).collect();

        // A node that left the cluster during a listing still has a cursor, and is reported as unreadable.
        let mut nodes: BTreeSet<i32> = peers.keys().chain(cursors.keys()).copied().collect();
        nodes.insert(state.services.node.0);
        if let Some(wanted) = node_id {
            if !nodes.contains(&wanted) {
                return Err(Status::not_found(format!("node {wanted} is not a member of the cluster")));
            }
            nodes = BTreeSet::from([wanted]);
        }
        for skipped in &skipped_nodes {
            nodes.remove(skipped);
        }

        let max_bytes = (MERGE_BYTES / nodes.len().max(1)) as u32;
        let (filter, cursors, peers) = (&filter, &cursors, &peers);
        let fetch = |node_id: i32| async move {
            let after_sequence = cursors.get(&node_id).copied().unwrap_or(0);
            let cluster_id = state.services.cluster.encode();
            let request = ScanAuditRequest { cluster_id, node_id, after_sequence, filter: filter.clone(), max_bytes };
            let page = self.fetch_page(state, peers.get(&node_id), request).await;
            NodePage { node_id, after_sequence, page }
        };
        let pages = join_all(nodes.into_iter().map(fetch)).await;
        Ok(Response::new(merge_pages(pages)))
    }
}
