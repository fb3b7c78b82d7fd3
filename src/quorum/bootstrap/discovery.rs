//! Cluster discovery: a new node either bootstraps a cluster with its seeds or joins their existing cluster.
//!
//! ```text
//!   EMPTY ── all seeds empty, we are first ──► persist plan ──► Prepare to all ──► majority has it ──► initialize Raft
//!     │ └─── a Prepare arrives ──────────────► persist plan ──► wait for Raft; take over if the first seed is down
//!     └───── a seed has a cluster ───────────► join it, as an initial voter if the plan lists us, else as a broker
//! ```
//!
//! The plan lists the cluster's identity and initial voters. Bootstrapping survives a crash of any node at any time: a
//! restarted node keeps its directory id, and so its slot in the plan. Once a majority has persisted the plan, neither
//! its author nor the other voters are needed.
//!
//! - A plan is created only while all seeds are reachable and empty, so a wiped voter cannot create a second one.
//! - A majority persists the plan before Raft is initialized, and each node accepts only one plan. So at most one of
//!   two competing plans becomes a cluster.
//! - An initial voter that has not received the plan has never voted.
//!
//! A sole seed has no other seed to query, so after a wipe it could bootstrap next to its former cluster. It therefore
//! waits briefly for calls from that cluster's nodes, and rejoins if it gets one. A call that arrives after the
//! bootstrap is reported by [`Bootstrap::wait_for_older_cluster`], and the node stops.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::controller_roster::{Roster, decode_directory, encode_uuid};
use super::join::WaitLogger;
use super::recovery::find_recovery;
use super::seeds::Seeds;
use crate::base::World;
use crate::base::data_format::DATA_FORMAT;
use crate::base::error::HintedError;
use crate::base::ids::{BootstrapId, ClusterId, ClusterIdentity, DirectoryId, NodeId};
use crate::base::limits::MAX_INITIAL_VOTERS;
use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;
use crate::grpc::controller as proto;
use crate::quorum::limits::SEED_TIMEOUT;
use crate::quorum::raft::types::Member;
use proto::probe_reply::State;

/// How long a cluster's only seed node waits before bootstrapping a new cluster. The node may be a wiped member of an
/// existing cluster. If so, that cluster contacts it during the wait, as Raft retries at least every 500 ms.
const SOLE_SEED_WAIT: Duration = Duration::from_secs(1);

/// Pause between two rounds of querying all seed nodes.
pub(super) const SEED_RETRY: Duration = Duration::from_millis(50);

/// The identity and configuration of this node, as needed for cluster discovery.
#[derive(Clone, Debug)]
pub struct LocalNode {
    pub directory: DirectoryId,
    /// A number that is unique to this process.
    pub incarnation: u64,
    /// The address at which other nodes reach this node.
    pub address: String,
    /// The configured node id. Defaults to the node's position in the seed list.
    pub node: Option<NodeId>,
    /// The cluster id to use when bootstrapping. Defaults to a random id.
    pub cluster: Option<ClusterId>,
    pub seeds: Vec<String>,
    pub is_controller: bool,
}

/// A node's progress towards becoming a cluster member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapState {
    Empty,
    /// A new cluster's identity and voters are on disk. `is_listening` is set once this node accepts Raft requests.
    Bootstrapping {
        plan: Roster,
        is_listening: bool,
    },
    Member(Roster),
}

/// The result of cluster discovery.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Discovery {
    /// A new cluster is being created, and this node is one of its initial voters.
    Plan(Roster),
    /// The cluster already exists. `node` is this node's id, if the cluster has already assigned one.
    Cluster { roster: Roster, node: Option<NodeId> },
}

/// The result of checking whether the seeds belong to the same cluster as this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum SeedCheck {
    /// A seed belongs to the same cluster, and reported these controllers.
    SameCluster(Roster),
    /// The seeds belong to another cluster. `seed` is one of them.
    OtherCluster { seed: String, cluster: ClusterIdentity },
    /// `seed` was a controller of this node's cluster, but has since bootstrapped a different cluster.
    Rebootstrapped { seed: String },
    /// No seed gave a usable response.
    NoResponse,
}

/// A callback that stores the plan for a new cluster (its identity and initial voters) on disk.
pub type PersistPlan = Box<dyn Fn(&Roster) -> io::Result<()> + Send + Sync>;

/// Finds or creates this node's cluster, and responds to probes from other nodes. Clones share their state.
#[derive(Clone)]
pub(crate) struct Bootstrap {
    me: LocalNode,
    persist: Arc<PersistPlan>,
    state: Arc<watch::Sender<BootstrapState>>,
    /// Whether this process started with an empty data directory.
    started_empty: bool,
    /// The address of a peer that treated this node as a controller before it joined a cluster. Empty if unknown.
    early_caller: Arc<Mutex<Option<String>>>,
    /// The address of a peer that belongs to an older cluster and still treats this node as its controller.
    older_caller: watch::Sender<Option<String>>,
    /// Why the last round of probes or proposals has not led to a cluster.
    obstacle: Arc<Mutex<Option<String>>>,
}

impl Bootstrap {
    pub fn new(me: LocalNode, state: BootstrapState, persist: PersistPlan) -> Self {
        let started_empty = state == BootstrapState::Empty;
        let persist = Arc::new(persist);
        let state = Arc::new(watch::Sender::new(state));
        Self {
            me,
            persist,
            state,
            started_empty,
            early_caller: Arc::default(),
            older_caller: watch::Sender::new(None),
            obstacle: Arc::default(),
        }
    }

    /// Creates the identity of a new cluster.
    pub fn new_identity(&self, world: &World) -> ClusterIdentity {
        let id = self.me.cluster.unwrap_or_else(|| ClusterId(world.entropy.uuid()));
        let bootstrap = match Mutant::BootstrapIdOmitted.is_enabled() {
            true => BootstrapId::default(),
            false => BootstrapId::new(world.clock.now().0, world.entropy.uuid()),
        };
        ClusterIdentity { id, bootstrap, ..ClusterIdentity::default() }
    }

    /// Notes that the peer at `address` treats this node as a controller. `cluster` is its encoded `ClusterIdentity`.
    pub fn record_call(&self, cluster: &[u8], address: &str) {
        let Some(theirs) = ClusterIdentity::decode(cluster) else { return };
        if self.me.cluster.is_some_and(|id| id != theirs.id) {
            return;
        }
        match &*self.state.borrow() {
            BootstrapState::Empty => {
                let mut caller = self.early_caller.lock();
                if caller.as_ref().is_none_or(String::is_empty) {
                    *caller = Some(address.to_owned());
                }
            }
            // Only a sole voter is stopped by such a call: a cluster with more voters was not bootstrapped by accident.
            BootstrapState::Bootstrapping { plan: roster, .. } | BootstrapState::Member(roster) => {
                let is_sole_voter = matches!(&roster.controllers[..], [only] if only.directory == self.me.directory);
                // After a restart, ignore callers with another cluster id: this address has probably just been reused.
                let is_related = self.started_empty || theirs.id == roster.cluster.id;

                // Bootstrap ids are ordered by time. Only the newer of the two clusters can be the accidental one.
                if is_sole_voter && is_related && theirs.bootstrap < roster.cluster.bootstrap {
                    self.older_caller.send_replace(Some(address.to_owned()));
                }
            }
        }
    }

    /// Waits for a sign that this node created a new cluster by accident: a peer from an older cluster contacts it as a
    /// controller. Returns the peer's address, or an empty string if the address is unknown.
    pub async fn wait_for_older_cluster(&self) -> String {
        let mut callers = self.older_caller.subscribe();
        let caller = callers
            .wait_for(Option::is_some)
            .await
            .expect("the watch channel should stay open while `self` holds its sender");
        caller.clone().unwrap_or_default()
    }

    /// Returns what keeps this node from forming or joining a cluster, such as a missing seed.
    pub fn obstacle(&self) -> Option<String> {
        let is_member = matches!(*self.state.borrow(), BootstrapState::Member(_));
        self.obstacle.lock().clone().filter(|_| !is_member)
    }

    pub fn directory(&self) -> DirectoryId {
        self.me.directory
    }

    /// Accepts `plan`, a new cluster's identity and initial voters, and stores it on disk. Contacts no other node.
    pub fn adopt_plan(&self, plan: &Roster) -> io::Result<()> {
        // Store the plan before any other node can see it. A node that forgot its plan in a crash could accept a second
        // one.
        (self.persist)(plan)?;
        self.state.send_replace(BootstrapState::Bootstrapping { plan: plan.clone(), is_listening: false });
        Ok(())
    }

    /// Records that Raft now accepts requests on this node. A proposal to form a cluster is acknowledged only then.
    pub fn mark_listening(&self) {
        self.state.send_if_modified(|state| match state {
            BootstrapState::Bootstrapping { is_listening, .. } => !std::mem::replace(is_listening, true),
            BootstrapState::Empty | BootstrapState::Member(_) => false,
        });
    }

    /// Records that this node has joined its cluster, so that probe responses report the cluster from now on.
    pub fn mark_member(&self, roster: Roster) {
        self.state.send_replace(BootstrapState::Member(roster));
    }

    /// Returns this node's cluster and its known controllers, or `None` if the node is not a member yet.
    pub fn roster(&self) -> Option<Roster> {
        match &*self.state.borrow() {
            BootstrapState::Member(roster) => Some(roster.clone()),
            BootstrapState::Bootstrapping { .. } | BootstrapState::Empty => None,
        }
    }

    /// Returns the cluster that this node belongs to or is bootstrapping.
    pub(crate) fn cluster(&self) -> Option<ClusterIdentity> {
        match &*self.state.borrow() {
            BootstrapState::Member(roster) | BootstrapState::Bootstrapping { plan: roster, .. } => Some(roster.cluster),
            BootstrapState::Empty => None,
        }
    }

    /// Handles a discovery probe, which may come from this node itself.
    pub fn on_probe(&self) -> proto::ProbeReply {
        let uninitialized = |planned: Option<ClusterIdentity>| {
            State::Uninitialized(proto::Uninitialized {
                directory_id: encode_uuid(self.me.directory.0),
                node_id: self.me.node.map(|node| node.0),
                seeds_hash: hash_seeds(&self.me.seeds),
                is_controller: self.me.is_controller,
                pending_cluster_id: planned.map(ClusterIdentity::encode),
            })
        };
        let reply_state = match &*self.state.borrow() {
            BootstrapState::Empty => uninitialized(None),
            BootstrapState::Bootstrapping { plan, .. } => uninitialized(Some(plan.cluster)),
            BootstrapState::Member(roster) => State::Initialized(proto::Initialized {
                cluster_id: roster.cluster.encode(),
                controllers: roster.controllers.iter().map(Member::to_message).collect(),
                directory_id: encode_uuid(self.me.directory.0),
                run_id: self.me.incarnation,
            }),
        };
        proto::ProbeReply { state: Some(reply_state), data_format: DATA_FORMAT }
    }

    /// Handles a proposal to form a new cluster. If accepted, returns once the proposal is on disk and Raft is running.
    pub async fn on_prepare(&self, request: proto::PrepareRequest) -> Result<(), HintedError> {
        let plan =
            Roster::from_message(&request.cluster_id, &request.members).ok_or("the bootstrap plan is invalid")?;
        self.check_plan(&plan)?;

        // A node accepts only one plan, so two competing plans cannot both reach a majority. The same plan is accepted
        // again, because its sender retries until a majority has replied.
        let state = self.state.borrow().clone();
        match state {
            BootstrapState::Empty => {
                self.adopt_plan(&plan).map_err(|error| format!("failed to persist the bootstrap plan: {error}"))?
            }
            BootstrapState::Bootstrapping { plan: adopted, .. } if adopted == plan => {}
            BootstrapState::Member(Roster { cluster, .. }) if cluster == plan.cluster => {
                return Err(HintedError::new("the cluster already exists; its leader will contact the node"));
            }
            BootstrapState::Bootstrapping { plan: Roster { cluster, .. }, .. }
            | BootstrapState::Member(Roster { cluster, .. }) => {
                return Err(HintedError::new(format!("this node already belongs to cluster {cluster}")));
            }
        }

        // The sender initializes Raft as soon as a majority has accepted, and then needs the votes of that majority. So
        // report success only once this node can handle Raft requests.
        let listening = |state: &BootstrapState| match state {
            BootstrapState::Bootstrapping { is_listening, .. } => *is_listening,
            BootstrapState::Empty | BootstrapState::Member(_) => true,
        };
        let mut state = self.state.subscribe();
        let max_wait = SEED_TIMEOUT;
        match timeout(max_wait, state.wait_for(listening)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => {
                Err(HintedError::new("the bootstrap plan was persisted, but Raft is still starting"))
            }
        }
    }

    /// Checks that a new cluster's initial voters include this node's directory id, with its node id if configured.
    fn check_plan(&self, plan: &Roster) -> Result<(), HintedError> {
        // The plan must name this directory, not merely this address. A wiped node has forgotten its votes, so it must
        // not take the place of the voter that it used to be.
        let directory = self.me.directory;
        let not_listed = || format!("directory {directory} is not an initial voter; it can join after the bootstrap");
        let member = plan.by_directory(directory).ok_or_else(not_listed)?;
        match self.me.node {
            Some(configured) if configured != member.node => Err(HintedError::new(format!(
                "this node has id {configured}, but the bootstrap plan assigns it id {}",
                member.node
            ))),
            _ => Ok(()),
        }
    }

    /// Polls the seed nodes until this node can create or join a cluster. Waits indefinitely for unreachable seeds.
    pub async fn discover(&self, world: &World) -> io::Result<Discovery> {
        let seeds = Seeds::new(world, &self.me.seeds);
        let mut state = self.state.subscribe();
        let mut wait_log = WaitLogger::default();
        loop {
            // A stored plan ends discovery, whether this node created it in the last round or another seed sent it.
            if let BootstrapState::Bootstrapping { plan, .. } = &*state.borrow_and_update() {
                *self.obstacle.lock() = None;
                return Ok(Discovery::Plan(plan.clone()));
            }

            // A sole seed has probed only itself, which cannot reveal that it is a wiped member of an existing cluster.
            let mut round = self.evaluate_replies(&seeds.probe().await, world);
            if self.me.seeds.len() == 1 && matches!(round, RoundOutcome::Discovery(Discovery::Plan(_))) {
                round = self.look_for_former_cluster(world).await.unwrap_or(round);
            }

            match round {
                RoundOutcome::Discovery(Discovery::Plan(plan)) => {
                    // A plan that arrived from another seed during the probes takes precedence.
                    if *self.state.borrow() == BootstrapState::Empty {
                        self.adopt_plan(&plan)?;
                    }
                }
                RoundOutcome::Discovery(found) => return Ok(found),
                RoundOutcome::Wait(missing) => {
                    wait_log.log(&missing);
                    *self.obstacle.lock() = Some(missing);
                    let pause = sleep(SEED_RETRY);
                    tokio::select! {
                        biased;
                        _ = state.changed() => {}
                        () = pause => {}
                    }
                }
            }
        }
    }

    /// Waits briefly to see if an existing cluster contacts this node, the only seed. If so, the node lost its data.
    async fn look_for_former_cluster(&self, world: &World) -> Option<RoundOutcome> {
        sleep(SOLE_SEED_WAIT).await;
        let caller = self.early_caller.lock().take()?;
        if let Some(Ok(State::Initialized(remote))) = Seeds::new(world, &[caller]).probe().await.pop()
            && let Some(roster) = Roster::from_message(&remote.cluster_id, &remote.controllers)
        {
            let node = self.node_id_in(&roster, Some(0));
            return Some(RoundOutcome::Discovery(Discovery::Cluster { node, roster }));
        }

        // A cluster exists, but the caller could not describe it. Keep waiting, because a bootstrap would create a
        // second cluster next to it.
        let reason = "the data directory is empty, but nodes of an existing cluster expect a controller at this \
                      address. Restore the directory, or stop those nodes to bootstrap a new cluster";
        Some(RoundOutcome::Wait(reason.to_owned()))
    }

    /// Proposes a new cluster to its initial voters, retrying until a majority has stored the proposal. The remaining
    /// voters discover the cluster when they come up.
    pub async fn prepare(&self, world: &World, plan: &Roster) {
        let addresses: Vec<String> = plan.controllers.iter().map(|member| member.address.clone()).collect();
        let seeds = Seeds::new(world, &addresses);
        let majority = addresses.len() / 2 + 1;
        let mut wait_log = WaitLogger::default();
        loop {
            let missing = seeds.prepare(&prepare_request(plan)).await;
            if addresses.len() - missing.len() >= majority {
                *self.obstacle.lock() = None;
                return;
            }
            let missing = missing.join("; ");
            wait_log.log(&missing);
            *self.obstacle.lock() = Some(missing);
            sleep(SEED_RETRY).await;
        }
    }

    /// Returns whether another process at `address` has our directory id, which means that a directory was copied.
    pub async fn has_duplicate_at(&self, world: &World, address: &str) -> bool {
        let is_duplicate = |reply| {
            let State::Initialized(remote) = reply else { return false };
            remote.directory_id.as_ref() == self.me.directory.0.0 && remote.run_id != self.me.incarnation
        };
        let peer = Seeds::new(world, &[address.to_owned()]);
        let replies = timeout(SEED_TIMEOUT, peer.probe()).await;
        replies.is_ok_and(|replies| replies.into_iter().flatten().any(is_duplicate))
    }

    /// Probes the seeds once to check that they belong to this node's cluster. One matching seed is enough. This node
    /// itself and seeds that time out are ignored.
    pub async fn check_seeds(&self, world: &World, ours: &Roster) -> SeedCheck {
        let seeds = Seeds::new(world, &self.me.seeds);
        let mut replies: FuturesUnordered<_> =
            seeds.iter().map(|seed| async { (&seed.address, seed.probe().await) }).collect();
        let mut result = SeedCheck::NoResponse;
        let deadline = Instant::now() + SEED_TIMEOUT;
        while let Ok(Some((seed, reply))) = timeout_at(deadline, replies.next()).await {
            let Ok(State::Initialized(remote)) = reply else { continue };
            let is_me = remote.directory_id.as_ref() == self.me.directory.0.0;
            match Roster::from_message(&remote.cluster_id, &remote.controllers).filter(|_| !is_me) {
                Some(roster) if roster.cluster == ours.cluster => return SeedCheck::SameCluster(roster),
                // Same cluster, but this node or the seed has missed a metadata recovery, so ignore the seed.
                Some(roster) if roster.cluster.has_same_origin(ours.cluster) => {}
                Some(roster) if has_replaced_controller(ours, &roster, seed) => {
                    result = SeedCheck::Rebootstrapped { seed: seed.clone() };
                }
                Some(roster) => result = SeedCheck::OtherCluster { seed: seed.clone(), cluster: roster.cluster },
                None => {}
            }
        }
        result
    }

    /// Asks the seed nodes and known controllers whether a disaster recovery has replaced the quorum in `ours`.
    pub async fn find_missed_recovery(&self, world: &World, ours: &Roster) -> Option<Roster> {
        let others = ours.controllers.iter().filter(|member| member.directory != self.me.directory);
        let addresses = others.map(|member| &member.address).chain(&self.me.seeds);
        find_recovery(world, ours.cluster, addresses.filter(|it| **it != self.me.address).cloned().collect()).await
    }

    /// Returns the seeds that are controllers of this node's cluster, each with its self-reported address.
    pub async fn controllers_among_seeds(&self, world: &World) -> Vec<Member> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let replies = Seeds::new(world, &self.me.seeds).probe().await;
        let own_entry = |reply| {
            let State::Initialized(remote) = reply else { return None };
            let roster = Roster::from_message(&remote.cluster_id, &remote.controllers)
                .filter(|remote| remote.cluster == cluster)?;
            roster.by_directory(decode_directory(&remote.directory_id)?).cloned()
        };
        replies.into_iter().flatten().filter_map(own_entry).collect()
    }

    /// Updates the controllers, and their addresses, that are reported to joining nodes.
    pub fn update_controllers(&self, controllers: Vec<Member>) {
        self.state.send_if_modified(|state| match state {
            BootstrapState::Member(roster) if !controllers.is_empty() && roster.controllers != controllers => {
                roster.controllers = controllers;
                true
            }
            BootstrapState::Member(_) | BootstrapState::Bootstrapping { .. } | BootstrapState::Empty => false,
        });
    }

    /// Waits until the controllers or their addresses differ from `known`, and returns the new list.
    pub async fn wait_for_new_controllers(&self, known: &[Member]) -> Vec<Member> {
        let mut state = self.state.subscribe();
        let has_changed =
            |state: &BootstrapState| matches!(state, BootstrapState::Member(it) if it.controllers != known);
        let newer = state.wait_for(has_changed).await.map(|state| state.clone());
        let Ok(BootstrapState::Member(roster)) = newer else { unreachable!("`self` holds the sender") };
        roster.controllers
    }

    /// Decides from the seed nodes' replies whether to create a cluster, join one, or keep waiting.
    fn evaluate_replies(&self, replies: &[Result<State, HintedError>], world: &World) -> RoundOutcome {
        // Find this node among the seeds by its directory id, because the list may spell its address differently.
        let position = replies.iter().position(|reply| match reply {
            Ok(State::Uninitialized(it)) => it.directory_id.as_ref() == self.me.directory.0.0,
            Ok(State::Initialized(_)) | Err(_) => false,
        });

        // An existing cluster always takes precedence over a new one. Even an invalid description shows that there is
        // one, so it must not lead to a bootstrap.
        let rosters = replies.iter().flatten().filter_map(|reply| match reply {
            State::Initialized(remote) => Some(Roster::from_message(&remote.cluster_id, &remote.controllers)),
            State::Uninitialized(_) => None,
        });

        // Use the roster with the latest recovery, because older ones list controllers that no longer exist.
        match rosters.rev().max_by_key(|roster| roster.as_ref().map(|roster| roster.cluster.recovery)) {
            Some(Some(roster)) => {
                let node = self.node_id_in(&roster, position);
                return RoundOutcome::Discovery(Discovery::Cluster { node, roster });
            }
            Some(None) => return RoundOutcome::Wait("a seed sent an invalid description of its cluster".to_owned()),
            None => {}
        }

        // Only the first seed creates a plan. Each plan has a random identity, so the plans of several seeds would
        // compete, and all of them could miss a majority.
        match (self.create_plan(replies, world), position) {
            (Err(missing), _) => RoundOutcome::Wait(missing.to_string()),
            (Ok(plan), Some(0)) => RoundOutcome::Discovery(Discovery::Plan(plan)),
            (Ok(_), Some(_)) => {
                RoundOutcome::Wait(format!("waiting for {} to bootstrap the cluster", self.me.seeds[0]))
            }
            (Ok(_), None) => RoundOutcome::Wait("this node is waiting for the seed nodes to form a cluster".to_owned()),
        }
    }

    /// Returns this node's id in an existing cluster. Looks for a controller with this node's directory id. If there is
    /// none, the disk may have been replaced, so looks for one with this node's address. The position in the seed list
    /// is not a reliable id, because the cluster may have been created with the seeds in a different order.
    fn node_id_in(&self, roster: &Roster, position: Option<usize>) -> Option<NodeId> {
        // A controller is known by its seed address at first, and later by the address that it advertises.
        let is_ours =
            |address: &String| position.is_some_and(|at| [&self.me.seeds[at], &self.me.address].contains(&address));
        let at_our_address = || roster.controllers.iter().find(|member| is_ours(&member.address));
        roster.by_directory(self.me.directory).or_else(at_our_address).map(|member| member.node)
    }

    /// Plans a new cluster if every seed node is reachable and belongs to no cluster. Otherwise returns the problems.
    fn create_plan(&self, replies: &[Result<State, HintedError>], world: &World) -> Result<Roster, HintedError> {
        // One unusable seed prevents the plan. A majority is not enough here, because an unreachable seed may belong to
        // a cluster that already exists.
        let mut voters = Vec::with_capacity(replies.len());
        let mut problems = Vec::new();
        for (position, (reply, address)) in replies.iter().zip(&self.me.seeds).enumerate() {
            match to_initial_voter(position, reply, address, hash_seeds(&self.me.seeds)) {
                Ok(voter) => voters.push(voter),
                Err(problem) => problems.push(problem.to_string()),
            }
        }

        // A node that is listed twice would count twice towards a majority.
        let nodes: BTreeSet<_> = voters.iter().map(|voter| voter.node).collect();
        let directories: BTreeSet<_> = voters.iter().map(|voter| voter.directory).collect();
        if nodes.len() < voters.len() {
            problems.push("two seeds have the same node id".to_owned());
        }
        if directories.len() < voters.len() {
            problems.push("two seed addresses point to the same node".to_owned());
        }
        if voters.len() > MAX_INITIAL_VOTERS {
            problems.push(format!("cannot bootstrap a cluster with more than {MAX_INITIAL_VOTERS} seeds"));
        }

        if problems.is_empty() {
            let cluster = self.new_identity(world);
            return Ok(Roster { cluster, controllers: voters });
        }
        Err(HintedError::new(problems.join("; ")))
    }
}

/// The outcome of asking every seed node once whether it belongs to a cluster.
enum RoundOutcome {
    Discovery(Discovery),
    /// Discovery must be retried, for the given reason.
    Wait(String),
}

/// Returns whether `seed` has the address of a known controller but has since formed a newer single-voter cluster.
fn has_replaced_controller(ours: &Roster, theirs: &Roster, seed: &str) -> bool {
    let [voter] = &theirs.controllers[..] else { return false };
    let was_ours = ours.controllers.iter().any(|member| member.address == seed || member.address == voter.address);
    was_ours && theirs.cluster.bootstrap > ours.cluster.bootstrap
}

/// Converts a seed's probe reply into an initial voter, or returns why the seed cannot be one.
fn to_initial_voter(
    position: usize,
    reply: &Result<State, HintedError>,
    address: &str,
    seeds: u64,
) -> Result<Member, HintedError> {
    let seed = match reply {
        Ok(State::Uninitialized(seed)) => seed,
        Ok(State::Initialized(_)) => return Err(HintedError::new(format!("{address} already belongs to a cluster"))),
        Err(problem) => return Err(problem.clone()),
    };

    // The seed list decides which seed creates the plan and which default ids the nodes get, so all seeds must agree on
    // it.
    if seed.seeds_hash != seeds {
        return Err(HintedError::new(format!("{address} was started with different seeds or a different seed order")));
    }
    if !seed.is_controller {
        return Err(HintedError::new(format!("{address} does not have the controller role")));
    }

    // A seed that has stored a plan may be a voter of a cluster that is already running.
    if seed.pending_cluster_id.is_some() {
        return Err(HintedError::new(format!(
            "{address} is bootstrapping another cluster; if that cluster lost its quorum, wipe the node's data"
        )));
    }

    let directory = decode_directory(&seed.directory_id).ok_or_else(|| format!("{address} has no directory id"))?;
    let node = seed.node_id.map_or(default_node_id(position), NodeId);
    Ok(Member { node, directory, address: address.to_owned() })
}

/// Returns the default node id of a seed, which is its position in the seed list, counted from 1.
fn default_node_id(position: usize) -> NodeId {
    NodeId(position as i32 + 1)
}

/// Returns an order-sensitive FNV-1a hash of the seed list.
fn hash_seeds(seeds: &[String]) -> u64 {
    let bytes = seeds.iter().flat_map(|seed| seed.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash_seeds, byte| (hash_seeds ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

fn prepare_request(plan: &Roster) -> proto::PrepareRequest {
    let members = plan.controllers.iter().map(Member::to_message).collect();
    proto::PrepareRequest { cluster_id: plan.cluster.encode(), members }
}
