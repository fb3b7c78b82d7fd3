//! Cluster: its status, and its way from one release to the next.

use tonic::{Request, Response, Status};

use super::topics::origin;
use super::{AdminServices, show};
use crate::broker::Broker;
use crate::controller::{Command, FeatureUpdate, UpdateFeatures};
use crate::metadata::features::DOHLE_VERSION;
use crate::rpc::admin::cluster_server::Cluster;
use crate::rpc::admin::{ClusterStatus, ClusterStatusRequest, DescribeUpgradeRequest, FinalizeUpgradeRequest, Upgrade};

#[tonic::async_trait]
impl Cluster for AdminServices {
    async fn status(&self, _: Request<ClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        let broker = self.behind()?.services.broker.as_ref();
        let (answered_by, offline) = (broker.map(Broker::node), broker.map(Broker::offline).unwrap_or_default());
        let quorum = self.quorum().await?;
        let image = self.image()?;
        Ok(Response::new(show::cluster(&image, quorum, answered_by, offline)))
    }

    async fn describe_upgrade(&self, _: Request<DescribeUpgradeRequest>) -> Result<Response<Upgrade>, Status> {
        self.upgrade().await.map(Response::new)
    }

    async fn finalize_upgrade(&self, request: Request<FinalizeUpgradeRequest>) -> Result<Response<Upgrade>, Status> {
        let Upgrade { feature_level, nodes } = self.upgrade().await?;
        let level = nodes.iter().map(|node| node.feature_level_max).fold(feature_level, u32::max);
        if let Some(behind) = nodes.iter().find(|node| node.feature_level_max < level) {
            return Err(Status::failed_precondition(format!(
                "node {} is not known to understand feature level {level}: start it with the new release, or \
                 remove it",
                behind.node_id
            )));
        }
        let level = i16::try_from(level).unwrap_or(i16::MAX);
        let updates = vec![FeatureUpdate { feature: DOHLE_VERSION.to_owned(), level, is_downgrade: false }];
        let command = Command::UpdateFeatures(UpdateFeatures { updates, validate_only: false });
        self.submit(&command, &origin(&request, "Cluster/FinalizeUpgrade")).await?;
        self.upgrade().await.map(Response::new)
    }
}

impl AdminServices {
    async fn upgrade(&self) -> Result<Upgrade, Status> {
        let unknown = || Status::unavailable("no controller is active, so nobody knows what controllers understand");
        let quorum = (self.behind()?.services.quorum)().await.ok_or_else(unknown)?;
        Ok(show::upgrade(&*self.image()?, &quorum))
    }
}
