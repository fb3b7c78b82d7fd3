//! Tracks the cluster's controllers, and detects if this node created a new cluster after losing its data directory.

use std::path::{Path, PathBuf};

use tokio::time::sleep;
use tracing::{error, warn};

use super::error::StartError;
use super::identity::NodeIdentity;
use crate::base::World;
use crate::base::ids::{ClusterIdentity, DirectoryId, IncarnationId, NodeId};
use crate::broker::{Broker, PreviousRun};
use crate::config::NodeConfig;
use crate::quorum::limits::REDISCOVERY_INTERVAL;
use crate::quorum::{Bootstrap, Member, Quorum, Roster, SetOnce};

/// The ids and addresses with which this node's broker registers in the cluster.
#[derive(Clone, Debug)]
pub struct Membership {
    pub cluster: ClusterIdentity,
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The unique id of this process run.
    pub incarnation: IncarnationId,
    /// The broker epoch that this node had before it restarted, and how it shut down.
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

/// Keeps the broker connected to the controllers. If no known controller responds, looks up new addresses. The
/// addresses come from the local controller if this node runs one, and from the seed nodes unless it is a voter.
pub(super) async fn follow_controllers(world: World, bootstrap: Bootstrap, broker: Broker, quorum: SetOnce<Quorum>) {
    loop {
        if !broker.has_controller_contact() {
            let add_address = |controller: Member| broker.add_controller_address(controller.address);
            quorum.get().ok().and_then(|quorum| quorum.leader()).into_iter().for_each(add_address);

            // A learner hears only from the leader. Once it is cut off from that node, it would never learn of voters
            // that were added in the meantime, although it may be able to reach them.
            if !quorum.get().is_ok_and(|quorum| quorum.is_voter()) {
                bootstrap.controllers_among_seeds(&world).await.into_iter().for_each(add_address);
            }
        } else if quorum.get().is_err() {
            // On a controller, `quorum::follow_controllers` updates the roster instead.
            bootstrap.update_controllers(broker.controllers().iter().filter_map(Member::from_message).collect());
        }
        sleep(REDISCOVERY_INTERVAL).await;
    }
}

/// Writes the list of controllers to `node.toml` whenever it changes.
pub(super) async fn persist_roster(world: World, config: NodeConfig, bootstrap: Bootstrap, mut identity: NodeIdentity) {
    let worker = world.executor.worker("identity");
    loop {
        identity.roster.controllers = bootstrap.wait_for_new_controllers(&identity.roster.controllers).await;
        let disk = world.disk.clone();
        let data_dir = config.data_dir.clone();
        let current = identity.clone();
        if let Err(error) = worker.call(move || current.write(&*disk, &data_dir)).await {
            warn!(
                event = "node.state_write_failed",
                %error,
                "failed to persist the list of controllers. The next start will use their old addresses"
            );
        }
    }
}

const MARKER_FILE: &str = "second-cluster.txt";

/// Fails if a marker file shows that an earlier run of this node bootstrapped a second cluster by accident.
pub(super) fn check_second_cluster_marker(world: &World, data_dir: &Path) -> Result<(), StartError> {
    match world.disk.read(&data_dir.join(MARKER_FILE)) {
        Ok(None) => Ok(()),
        Ok(Some(text)) => Err(StartError::Failed { reason: String::from_utf8_lossy(&text).trim().into() }),
        Err(cause) => Err(StartError::DataDirectory { path: data_dir.to_owned(), cause }),
    }
}

/// Writes a marker file and stops this node if a request from its former cluster shows it created a new one by mistake.
///
/// A controller bootstraps a second cluster if it loses its data directory and has no other seed. Clients cannot
/// distinguish the two clusters, so the node must not accept writes. The marker keeps it stopped across restarts.
pub(super) async fn watch_second_cluster(world: World, bootstrap: Bootstrap, data_dir: PathBuf) {
    let caller = bootstrap.wait_for_older_cluster().await;
    let seed = if caller.is_empty() { "a controller of the former cluster" } else { &caller };
    let marker = data_dir.join(MARKER_FILE);
    let message = format!(
        "this node bootstrapped a new cluster, but nodes of an older cluster still expect their controller at its \
         address. It has probably lost its data directory. To rejoin, move {} away and start the node with --seeds set \
         to {seed}. If it was the only voter, restore its directory and run `dohle quorum recover` on it instead. To \
         keep the new cluster, stop the older nodes and delete {}. See docs/recovery.md",
        data_dir.display(),
        marker.display(),
    );
    if let Err(error) = world.disk.replace(&marker, format!("{message}\n").as_bytes()) {
        error!(
            event = "bootstrap.marker_failed",
            %error,
            "failed to write the marker file that keeps this node from restarting as a second cluster"
        );
    }
    world.executor.failure().report(message);
    std::future::pending().await
}
