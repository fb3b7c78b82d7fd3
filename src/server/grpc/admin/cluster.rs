//! The `Cluster` service, which reports the cluster status and finalizes upgrades.

use tonic::{Request, Response, Status};

use super::topics::origin;
use super::{AdminServices, convert};
use crate::broker::Broker;
use crate::controller::{Command, FeatureUpdate, UpdateFeatures};
use crate::metadata::features::DOHLE_VERSION;
use crate::rpc::admin::cluster_server::Cluster;
use crate::rpc::admin::{
    ClusterStatus, ClusterStatusRequest, DescribeUpgradeRequest, FinalizeUpgradeRequest, UpgradeStatus,
};

#[tonic::async_trait]
impl Cluster for AdminServices {
    async fn status(&self, _: Request<ClusterStatusRequest>) -> Result<Response<ClusterStatus>, Status> {
        let broker = self.state()?.services.broker.as_ref();
        let (responder_id, offline) =
            (broker.map(Broker::node), broker.map(Broker::offline_replicas).unwrap_or_default());
        let quorum = self.quorum_status().await?;
        let image = self.image()?;
        Ok(Response::new(convert::cluster(&image, quorum, responder_id, offline)))
    }

    async fn describe_upgrade(&self, _: Request<DescribeUpgradeRequest>) -> Result<Response<UpgradeStatus>, Status> {
        self.upgrade_status().await.map(Response::new)
    }

    async fn finalize_upgrade(
        &self,
        request: Request<FinalizeUpgradeRequest>,
    ) -> Result<Response<UpgradeStatus>, Status> {
        let UpgradeStatus { feature_level, nodes } = self.upgrade_status().await?;
        let level = nodes.iter().map(|node| node.max_feature_level).fold(feature_level, u32::max);
        if let Some(outdated) = nodes.iter().find(|node| node.max_feature_level < level) {
            return Err(Status::failed_precondition(format!(
                "node {} is not known to support feature level {level}; upgrade or remove it",
                outdated.node_id
            )));
        }
        let level = i16::try_from(level).unwrap_or(i16::MAX);
        let updates = vec![FeatureUpdate { feature: DOHLE_VERSION.to_owned(), level, is_downgrade: false }];
        let command = Command::UpdateFeatures(UpdateFeatures { updates, validate_only: false });
        self.submit(&command, &origin(&request, "Cluster/FinalizeUpgrade")).await?;
        self.upgrade_status().await.map(Response::new)
    }
}

impl AdminServices {
    async fn upgrade_status(&self) -> Result<UpgradeStatus, Status> {
        let unknown =
            || Status::unavailable("cannot determine the controllers' feature levels because no controller is active");
        let quorum = (self.state()?.services.quorum)().await.ok_or_else(unknown)?;
        Ok(convert::upgrade(&*self.image()?, &quorum))
    }
}
