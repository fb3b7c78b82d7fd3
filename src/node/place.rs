//! A node's place in its cluster.

use super::error::StartError;
use super::identity::Identity;
use super::session::RunBefore;
use crate::base::World;
use crate::base::ids::{ClusterIdentity, DirectoryId, IncarnationId, NodeId};
use crate::config::NodeConfig;
use crate::quorum::{Member, Roster};

/// Who a node is in its cluster: what its broker registers as.
#[derive(Clone, Debug)]
pub struct Membership {
    pub cluster: ClusterIdentity,
    pub node: NodeId,
    pub directory: DirectoryId,
    /// Of this run.
    pub incarnation: IncarnationId,
    /// What is known of the run before.
    pub before: RunBefore,
    /// Where other nodes find this one.
    pub peer_address: String,
    /// The controllers, as this node last knew them; it may be one of them.
    pub controllers: Vec<Member>,
}

pub(super) fn place(
    world: &World,
    config: &NodeConfig,
    identity: Identity,
    peer_address: String,
) -> Result<Membership, StartError> {
    let failed = |cause| StartError::DataDirectory { path: config.data_dir.clone(), cause };
    let Roster { cluster, controllers } = identity.roster.at(identity.directory, &peer_address);
    Ok(Membership {
        cluster,
        node: identity.node,
        directory: identity.directory,
        incarnation: IncarnationId(world.entropy.uuid()),
        before: RunBefore::read(&*world.disk, &config.data_dir).map_err(failed)?,
        peer_address,
        controllers,
    })
}
