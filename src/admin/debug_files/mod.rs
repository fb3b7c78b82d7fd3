//! The `DebugFiles` service, which returns the logs, settings and metrics of any node for `dohle debug bundle`.
//!
//! The caller may be able to reach only one node, so that node relays a request to the `DebugStore` service on the
//! other node's peer port. Neither needs an active controller. Each call reads one file, so metrics that wait for a
//! hung disk cannot withhold the log that reports it.
//!
//! Requests from other nodes arrive on Raft's thread, so a thread of its own builds each file (`contents.rs`). Raft's
//! thread still sends the bytes, so their rate is limited.

mod contents;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use futures_util::stream::{self, StreamExt};
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use self::contents::{DebugFile, MAX_FILE_BYTES, Sources};
use super::handle::{JoinedNode, NodeHandle};
use crate::base::World;
use crate::base::ids::NodeId;
use crate::base::ledger::Charge;
use crate::config::ResolvedConfig;
use crate::grpc::ResponseStream;
use crate::grpc::admin::debug_files_server::DebugFiles;
use crate::grpc::admin::{DebugChunk, ReadDebugFileRequest};
use crate::grpc::controller::RelayedDebugRequest;
use crate::grpc::controller::debug_store_client::DebugStoreClient;
use crate::grpc::controller::debug_store_server::DebugStore;
use crate::peer_transport::{Lane, Peer, PeerError};
use crate::security::Principal;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::lazy_reactor::LazyReactor;
use crate::telemetry::{Condition, Health};

/// The files that a node sends or relays concurrently. Each can be held in memory until its caller has read it.
const MAX_READERS: usize = 32;

/// How long a node may take to build a file. The metrics can wait several seconds for frozen nodes.
const BUILD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a relaying node waits for each message. It is above `BUILD_TIMEOUT` and below `ADMIN_REQUEST_TIMEOUT`, so
/// that the caller gets the most precise error.
const RELAY_TIMEOUT: Duration = Duration::from_secs(12);

const MAX_CHUNK_BYTES: usize = 64 * 1024;

/// The pause before each chunk for another node. It limits a file to about 6 MB per second.
const CHUNK_INTERVAL: Duration = Duration::from_millis(10);

/// Serves both the admin port and the peer port. Clones share one thread and one limit.
#[derive(Clone)]
pub(super) struct DebugFilesService {
    sources: Arc<Sources>,
    thread: Arc<LazyReactor>,
    readers: Limiter,
}

impl DebugFilesService {
    /// Creates the service. `metrics` must serve `/metrics` without a login.
    pub fn new(world: &World, node: NodeHandle, health: Health, metrics: Router) -> Self {
        let clock = Arc::clone(&world.clock);
        Self {
            sources: Arc::new(Sources { node, health, metrics, clock, settings: OnceLock::new() }),
            thread: Arc::new(LazyReactor::background(world, "admin-debug")),
            readers: Limiter::new("requests_for_debug_files", MAX_READERS),
        }
    }

    pub fn attach_settings(&self, settings: &ResolvedConfig) {
        self.sources.settings.get_or_init(|| settings.clone());
    }

    async fn read_local(&self, file: DebugFile) -> Result<ResponseStream<DebugChunk>, Status> {
        let sources = Arc::clone(&self.sources);
        let build = self.thread.call(move || async move { sources.build(file).await });
        let too_slow = |_| Status::deadline_exceeded("the node timed out while it built the file");
        let text = timeout(BUILD_TIMEOUT, build).await.map_err(too_slow)??;
        Ok(stream::iter(split_into_chunks(text).map(Ok)).boxed())
    }

    /// Returns the peer address of a broker, a voter or a learner.
    async fn find_address(&self, state: &JoinedNode, node: NodeId) -> Result<String, Status> {
        let image = self.sources.node.image()?;
        if let Some(broker) = image.nodes().get(node) {
            return Ok(broker.registration.peer_address.clone());
        }
        if let Some(voter) = state.services.voters().into_iter().find(|voter| voter.node == node) {
            return Ok(voter.address);
        }

        // Only the active controller knows the learners.
        let learners = (state.services.quorum)().await.map(|quorum| quorum.learners).unwrap_or_default();
        let learner = learners.into_iter().filter_map(|learner| learner.member).find(|member| member.node_id == node.0);
        let unknown = || Status::not_found(format!("node {node} is not a member of the cluster"));
        learner.map(|member| member.address).ok_or_else(unknown)
    }

    async fn read_remote(
        &self,
        node_id: i32,
        file: String,
        is_super_user: bool,
    ) -> Result<ResponseStream<DebugChunk>, Status> {
        let state = self.sources.node.state()?;
        let address = self.find_address(state, NodeId(node_id)).await?;
        let request = RelayedDebugRequest { cluster_id: state.services.cluster.encode(), node_id, file, is_super_user };

        // Only the control lane reaches a node without the broker role. The connection is a new one, so the file does
        // not queue in front of Raft's messages.
        let peer = Peer::new(&state.world, address, Lane::Control);
        let read = |channel| async move { DebugStoreClient::new(channel).read(request).await };
        let incoming = peer.call(RELAY_TIMEOUT, read).await.map_err(|error| match error {
            PeerError::Rejected { status, .. } => Status::unavailable(status.message()),
            error => Status::unavailable(error.to_string()),
        })?;
        let chunks = stream::unfold((peer, incoming), |(peer, mut incoming)| async move {
            let stalled = |_| Err(Status::unavailable("the node stopped responding while it sent the file"));
            let next = timeout(RELAY_TIMEOUT, incoming.message()).await.unwrap_or_else(stalled);
            next.transpose().map(|chunk| (chunk, (peer, incoming)))
        });
        Ok(chunks.boxed())
    }

    /// Fails unless this node is the one that a relayed request is meant for, and may serve its caller.
    fn check_relayed(&self, request: &RelayedDebugRequest) -> Result<(), Status> {
        // A starting node cannot check that the request is from its own cluster. It reveals only what `/readyz` does.
        let Ok(JoinedNode { services, .. }) = self.sources.node.state() else {
            let unmet = self.sources.health.missing().first().copied().unwrap_or(Condition::Cluster);
            return Err(Status::unavailable(format!("the node is still starting; {}", unmet.describe_unmet())));
        };
        services.cluster.check_peer(&request.cluster_id)?;
        if request.node_id != services.node.0 {
            return Err(Status::failed_precondition(format!("its address belongs to node {}", services.node)));
        }

        // While a cluster is being locked, an admin port that is still open must not bypass one that is locked.
        if services.security.is_admin_locked() && !request.is_super_user {
            return Err(Status::permission_denied("the node is locked, and the caller has not logged in"));
        }
        Ok(())
    }
}

impl DebugFiles for DebugFilesService {
    async fn read(
        &self,
        request: Request<ReadDebugFileRequest>,
    ) -> Result<Response<ResponseStream<DebugChunk>>, Status> {
        let caller = Caller::of(&request)?;
        let ReadDebugFileRequest { node_id, file: name } = request.into_inner();
        let file = DebugFile::from_name(&name)?;
        let permit = self.readers.try_acquire(&caller.principal)?;
        let own_id = self.sources.node.state().ok().map(|state| state.services.node.0);
        let chunks = match node_id.filter(|id| Some(*id) != own_id) {
            None => self.read_local(file).await?,
            Some(node_id) => Box::pin(self.read_remote(node_id, name, caller.is_super_user())).await?,
        };
        Ok(Response::new(hold_permit(chunks, permit)))
    }
}

impl DebugStore for DebugFilesService {
    async fn read(
        &self,
        request: Request<RelayedDebugRequest>,
    ) -> Result<Response<ResponseStream<DebugChunk>>, Status> {
        let request = request.into_inner();
        self.check_relayed(&request)?;
        let file = DebugFile::from_name(&request.file)?;

        // The relaying node has already limited its caller to a share.
        let permit = self.readers.try_acquire(&Principal::anonymous())?;
        let paced = self.read_local(file).await?.then(|chunk| async move {
            sleep(CHUNK_INTERVAL).await;
            chunk
        });
        Ok(Response::new(hold_permit(paced.boxed(), permit)))
    }
}

/// Keeps `permit` until the stream is dropped.
fn hold_permit(chunks: ResponseStream<DebugChunk>, permit: Charge) -> ResponseStream<DebugChunk> {
    let holding = chunks.map(move |chunk| {
        let _permit = &permit;
        chunk
    });
    holding.boxed()
}

/// Splits a file into messages. A file that is too large ends after its last line within the limit.
fn split_into_chunks(mut text: String) -> impl Iterator<Item = DebugChunk> {
    let is_truncated = text.len() > MAX_FILE_BYTES;
    if is_truncated {
        let limit = text.floor_char_boundary(MAX_FILE_BYTES);
        let end = text[..limit].rfind('\n').map_or(limit, |newline| newline + 1);
        text.truncate(end);
        text.shrink_to_fit();
    }
    let mut start = 0;
    std::iter::from_fn(move || {
        let end = text.floor_char_boundary(start + MAX_CHUNK_BYTES);
        let part = text[start..end].to_owned();
        start = end;
        (!part.is_empty()).then_some(DebugChunk { text: part, is_truncated })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_add_up_to_the_file_or_to_its_whole_lines_within_the_limit() {
        // The characters have three bytes each, so that a chunk of the full size would end within one.
        let line = format!("{}\n", "€".repeat(33_333));
        let fitting_lines = MAX_FILE_BYTES / line.len();
        for lines in [0, 3, fitting_lines, fitting_lines + 1] {
            let chunks: Vec<DebugChunk> = split_into_chunks(line.repeat(lines)).collect();
            for chunk in &chunks {
                assert!(chunk.text.len() <= MAX_CHUNK_BYTES, "a chunk has {} bytes", chunk.text.len());
                assert_eq!(chunk.is_truncated, lines > fitting_lines);
            }
            let text: String = chunks.into_iter().map(|chunk| chunk.text).collect();
            assert!(text == line.repeat(lines.min(fitting_lines)), "a file of {lines} lines has changed");
        }
    }
}
