//! The parts of this node from which it builds its report, and the calls that request those of other nodes.
//!
//! A node responds even before it has joined its cluster. After a restart without a quorum, that is all it can do, and
//! its response shows whether it has kept its data.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{join_all, join3};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::elections::RecentElections;
use super::report::{self, MAX_REPORT_WAIT};
use super::state::NodeResponse;
use crate::admin::handle::{JoinedNode, NodeHandle};
use crate::base::World;
use crate::base::disk::DiskSpace;
use crate::base::executor::Worker;
use crate::base::ids::{BrokerEpoch, ClusterIdentity, NodeId};
use crate::base::sync::Mutex;
use crate::base::time::to_millis;
use crate::grpc::controller::diagnostics_client::DiagnosticsClient;
use crate::grpc::controller::{CertificateReport, NodeReport, NodeReportRequest};
use crate::peer_transport::{Lane, Peer};
use crate::quorum::Bootstrap;
use crate::server::http_auth::AdminGate;

/// How long a node waits for another one's report. It leaves that node time to wait for its parts.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts that a node has before it joins its cluster.
pub(crate) struct StartingNode {
    /// Its network secures connections to other nodes.
    pub world: World,
    pub bootstrap: Bootstrap,
    pub data_dir: PathBuf,
    /// The startup value of `dohle.findings.disk.min.free.percent`.
    pub min_free_percent: u64,
}

/// A node whose report a survey requests.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub id: NodeId,
    pub address: String,
    /// The epoch of an active broker. A response is outdated once this has changed.
    pub active_epoch: Option<BrokerEpoch>,
    pub is_broker: bool,
}

pub(super) struct LocalNode {
    pub node: NodeHandle,
    pub starting: OnceLock<StartingNode>,
    pub gate: Arc<AdminGate>,
    pub elections: RecentElections,
    /// The last applied index at which a report has found the node waiting, and when one first did.
    pub last_stall: Mutex<Option<(u64, Instant)>>,
    /// Measures the data directory for all reports, so that a disk that hangs blocks only one thread.
    pub space_worker: OnceLock<Arc<dyn Worker>>,
}

/// The state of a node that lacks committed metadata, and applies none.
struct Stall {
    committed_index: u64,
    duration: Duration,
}

impl Stall {
    fn add_to(self, report: &mut NodeReport) {
        report.stalled_before_index = Some(self.committed_index);
        report.stalled_ms = to_millis(self.duration);
    }
}

impl LocalNode {
    /// Handles another node's request for this node's report.
    pub async fn respond(&self, request: NodeReportRequest) -> Result<NodeReport, Status> {
        let joined = self.node.state().ok().map(|node| node.services.cluster);
        // A node without a cluster has only the id and the path of an empty directory to report.
        if let Some(cluster) = joined.or_else(|| self.starting.get()?.bootstrap.cluster()) {
            cluster.check_peer(&request.cluster_id)?;
        }
        Ok(self.describe(request.committed_index).await)
    }

    async fn describe(&self, committed_index: u64) -> NodeReport {
        let mut report = match self.node.state() {
            Ok(node) => self.describe_joined(node, committed_index).await,
            Err(_) => NodeReport { is_starting: true, ..NodeReport::default() },
        };
        if let Some(StartingNode { bootstrap, data_dir, min_free_percent, .. }) = self.starting.get() {
            let directory = bootstrap.directory();
            report.directory_id = directory.to_string();
            report.data_dir = data_dir.display().to_string();
            report.min_free_percent = *min_free_percent;
            report.is_voter = bootstrap.roster().is_some_and(|roster| roster.by_directory(directory).is_some());
        }
        report
    }

    async fn describe_joined(&self, node: &JoinedNode, committed_index: u64) -> NodeReport {
        let description = Box::pin(report::describe(node));
        let progress = self.check_progress(node, committed_index);
        let (mut report, stall, space) = join3(description, progress, Box::pin(self.measure_data_dir())).await;
        report.node_id = Some(node.services.node.0);
        report.data_free_bytes = space.map_or(0, |space| space.free);
        report.data_total_bytes = space.map_or(0, |space| space.total);
        if let Some(stall) = stall {
            stall.add_to(&mut report);
        }
        report.unclean_elections = self.elections.list(node.world.clock.now());

        // The admin port usually shares a listener's certificate, which is then reported once.
        let is_reported = |expiry_ms: i64| report.certificates.iter().any(|it| it.expiry_ms == expiry_ms);
        if let Some(expiry) = self.gate.certificate_expiry().filter(|expiry| !is_reported(expiry.0)) {
            report.certificates.push(CertificateReport { listener: "ADMIN".to_owned(), expiry_ms: expiry.0 });
        }
        report
    }

    /// Returns the space on the disk of the data directory, unless that disk fails or does not respond in time.
    async fn measure_data_dir(&self) -> Option<DiskSpace> {
        let StartingNode { world, data_dir, .. } = self.starting.get()?;
        let worker = self.space_worker.get_or_init(|| world.executor.disk_worker("data-space", data_dir));
        let disk = Arc::clone(&world.disk);
        let path = data_dir.clone();
        let (sender, space) = oneshot::channel();
        let measure = move || {
            let _ = sender.send(disk.space(&path).ok()); // the report may have stopped waiting
        };
        if !worker.try_submit(Box::new(measure)) {
            return None;
        }
        timeout(MAX_REPORT_WAIT, space).await.ok()?.ok()?
    }

    /// Queries all `targets` at once, and returns their responses in the same order.
    pub async fn query_all(&self, world: &World, cluster: ClusterIdentity, targets: &[Target]) -> Vec<NodeResponse> {
        let node = self.node.state().ok();
        let committed_index = node.map_or(0, find_committed_index);
        let own_id = node.map(|node| node.services.node);
        let mut calls = Vec::new();
        for target in targets {
            // A broker that is not active may be replaying the log, and is a finding anyway.
            let is_expected = target.active_epoch.is_some() || !target.is_broker;
            let committed_index = if is_expected { committed_index } else { 0 };
            let request = NodeReportRequest { cluster_id: cluster.encode(), committed_index };
            calls.push(Box::pin(self.query(world, target, request, own_id == Some(target.id))));
        }
        let mut responses = join_all(calls).await;

        // A node without a controller of its own learns only from the others that it has fallen behind.
        let applied_index = |response: &NodeResponse| match response {
            NodeResponse::Report(report) => report.applied_index,
            NodeResponse::Silence(_) => 0,
        };
        let highest = responses.iter().map(applied_index).max().unwrap_or(0);
        let own = targets.iter().position(|target| own_id == Some(target.id) && target.active_epoch.is_some());
        if let (Some(node), Some(own)) = (node, own)
            && let NodeResponse::Report(report) = &mut responses[own]
            && report.stalled_before_index.is_none()
            && let Some(stall) = self.check_progress(node, highest).await
        {
            stall.add_to(Arc::make_mut(report));
        }
        responses
    }

    /// Returns a stall if the node lacks `committed_index`, and applies no entry at all within `MAX_REPORT_WAIT`.
    ///
    /// Comparing the indexes alone would blame every node that is a few milliseconds behind a busy controller.
    async fn check_progress(&self, node: &JoinedNode, committed_index: u64) -> Option<Stall> {
        let started_at = Instant::now();
        let mut images = node.services.images.clone();
        let applied = images.borrow_and_update().applied().0;
        if applied >= committed_index || timeout(MAX_REPORT_WAIT, images.changed()).await.is_ok() {
            return None;
        }
        let mut last_stall = self.last_stall.lock();
        let since = last_stall.filter(|(index, _)| *index == applied).map_or(started_at, |(_, since)| since);
        *last_stall = Some((applied, since));
        Some(Stall { committed_index, duration: since.elapsed() })
    }

    async fn query(&self, world: &World, target: &Target, request: NodeReportRequest, is_own: bool) -> NodeResponse {
        if is_own {
            return match timeout(REPORT_TIMEOUT, self.describe(request.committed_index)).await {
                Ok(report) => NodeResponse::Report(Arc::new(report)),
                Err(_) => NodeResponse::Silence("the node did not finish its own report in time".to_owned()),
            };
        }
        let peer = Peer::new(world, target.address.as_str(), Lane::Control);
        let call = |channel| async move { DiagnosticsClient::new(channel).report(request).await };
        match peer.call(REPORT_TIMEOUT, call).await {
            Ok(report) if report.node_id.is_some_and(|id| id != target.id.0) => {
                NodeResponse::Silence(format!("another node has the address {}", target.address))
            }
            Ok(report) => NodeResponse::Report(Arc::new(report)),
            Err(error) => NodeResponse::Silence(error.to_string()),
        }
    }
}

/// Returns the highest metadata index that the node knows to be committed.
fn find_committed_index(node: &JoinedNode) -> u64 {
    let applied = node.services.images.borrow().applied().0;
    node.services.controller.get().map_or(applied, |controller| controller.image().applied().0.max(applied))
}
