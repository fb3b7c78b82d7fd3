//! The first facts of a cluster, and of each new active controller.

use super::draft::Draft;
use super::{Refusal, Refused, upgrades};
use crate::base::ids::{BootstrapId, BrokerEpoch, ClusterIdentity, ControllerEpoch, DirectoryId, NodeId, ProducerId};
use crate::metadata::Fact;
use crate::metadata::configs::ConfigScope;
use crate::metadata::record::{Activation, FeatureLevel};

/// Creates the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateCluster {
    pub cluster: ClusterIdentity,
    /// The node ids of the founding controllers: a later node must not be given one of them.
    pub founders: Vec<(NodeId, DirectoryId)>,
    /// What every node must agree on from now on, whatever its own file says: `min.insync.replicas` above all, because
    /// leaders and controller must read the same (R7).
    pub configs: Vec<(String, String)>,
}

pub(super) fn found(draft: &mut Draft<'_>, request: &CreateCluster) -> Result<(), Refused> {
    if let Some(cluster) = draft.image().cluster().id {
        return Err(Refusal::DuplicateResource.because(format!("this is cluster {cluster} already")));
    }
    let ClusterIdentity { id, bootstrap, .. } = request.cluster;
    draft.record(Fact::ClusterFounded { cluster: id });
    let mut level = upgrades::at_founding(draft);
    if !bootstrap.0.is_zero() {
        // Every initial voter supports this level, or the cluster would have no bootstrap id.
        level = level.max(FeatureLevel::DATA_PROTECTION);
        let next = first_producer_id(bootstrap);
        draft.record(Fact::ProducerIdsAllocated { node: NodeId(0), epoch: BrokerEpoch(0), next });
    }
    draft.record(Fact::FeatureLevelSet { level });
    for (node, directory) in &request.founders {
        draft.record(Fact::NodeIdAllocated { node: *node, directory: *directory });
    }
    for (key, value) in &request.configs {
        let (scope, key, value) = (ConfigScope::Cluster, key.clone(), value.clone());
        (draft.env.check_config)(&scope, &key, &value).map_err(|why| Refusal::InvalidConfig.because(why))?;
        draft.record(Fact::ConfigSet { scope, key, value });
    }
    Ok(())
}

/// Returns a random start for producer ids, small enough to be exact in JSON.
///
/// Logs that are adopted from another bootstrap remember its producers. If this cluster reused their ids, a new batch
/// could be mistaken for a duplicate and dropped.
fn first_producer_id(bootstrap: BootstrapId) -> ProducerId {
    let random = (u128::from_be_bytes(bootstrap.0.0) & 0xf_ffff) as i64;
    ProducerId((random + 1) << 32)
}

pub(super) fn activate(draft: &mut Draft<'_>, node: NodeId) {
    let activation = draft.image().cluster().controller.map_or(Activation(1), |before| before.activation.next());
    let epoch = ControllerEpoch(draft.env.index.0 as i64);
    draft.record(Fact::ControllerActivated { node, epoch, activation });
}
