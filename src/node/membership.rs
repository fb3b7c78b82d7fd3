//! The node's membership in its cluster, as established at startup.

use super::error::StartError;
use super::identity::NodeIdentity;
use super::session::PreviousRun;
use crate::base::World;
use crate::base::ids::{ClusterIdentity, DirectoryId, IncarnationId, NodeId};
use crate::config::NodeConfig;
use crate::quorum::{Member, Roster};

/// The ids and addresses with which this node's broker registers in the cluster.
#[derive(Clone, Debug)]
pub struct Membership {
    pub cluster: ClusterIdentity,
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The unique id of this process run.
    pub incarnation: IncarnationId,
    /// The broker epoch and shutdown type of the previous process run.
    pub previous_run: PreviousRun,
    /// The peer address that this node advertises.
    pub peer_address: String,
    /// The last known controllers, which may include this node.
    pub controllers: Vec<Member>,
}

pub(super) fn load_membership(
    world: &World,
    config: &NodeConfig,
    identity: NodeIdentity,
    peer_address: String,
) -> Result<Membership, StartError> {
    let failed = |cause| StartError::DataDirectory { path: config.data_dir.clone(), cause };
    let Roster { cluster, controllers } = identity.roster.with_address(identity.directory, &peer_address);
    Ok(Membership {
        cluster,
        node: identity.node,
        directory: identity.directory,
        incarnation: IncarnationId(world.entropy.uuid()),
        previous_run: PreviousRun::read(&*world.disk, &config.data_dir).map_err(failed)?,
        peer_address,
        controllers,
    })
}
