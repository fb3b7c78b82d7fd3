//! How a node without a cluster comes to one: it founds one with its seeds, or joins the one they have.
//!
//! ```text
//!   EMPTY ── all seeds empty; we are first ──► plan, kept ──► Prepare to all ──► most keep it ──► Raft is founded
//!     │ └─── somebody prepares us ───────────► plan, kept ──► Raft waits to be told; the founder is gone: our turn
//!     └───── a seed has a cluster ───────────► join it, as the founder that the plan has a place for, or as a broker
//! ```
//!
//! Founding goes on whichever node crashes when: one that comes back has the directory id it had, and with it its place
//! in the plan; a plan that most founders keep needs neither the others nor the one who made it.
//!
//! Invariants: a plan is made only while every seed is there and empty, so that a wiped founder can never make a second
//! one beside the first; it is durable on most founders before Raft is founded on one, and a node follows one plan
//! only, so that of two plans at most one becomes a cluster; a founder that was never prepared has never voted.
//!
//! A sole seed has no other seed to ask, so after a wipe it could bootstrap next to its former cluster. It therefore
//! waits briefly for calls from that cluster's nodes, and rejoins if it gets one. A call that arrives after the
//! bootstrap is reported by [`Bootstrap::wait_for_older_cluster`], and the node stops.
//!
//! Absent on purpose: the file in which all that is kept (`node` passes in the function that writes it).

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::joining::Said;
use super::recovery::find_recovery;
use super::roster::{Roster, directory, id};
use super::seeds::Seeds;
use super::types::Member;
use crate::base::World;
use crate::base::ids::{BootstrapId, ClusterId, ClusterIdentity, DirectoryId, NodeId};
use crate::base::limits::{FOUNDERS_MAX, SEED_ANSWER_MS_MAX, SEED_ROUND_MS, SOLE_SEED_WAIT_MS};
use crate::base::mutants::Mutant;
use crate::metadata::record::FeatureLevel;
use crate::rpc::controller as proto;
use proto::probe_reply::State;

/// A node that is looking for a cluster.
#[derive(Clone, Debug)]
pub struct Newcomer {
    pub directory: DirectoryId,
    /// A number that no other process has.
    pub run: u64,
    /// Where others find it.
    pub address: String,
    /// Unset: its place among the seeds.
    pub node: Option<NodeId>,
    /// The id of the cluster that it founds. Unset: a random one.
    pub cluster: Option<ClusterId>,
    pub seeds: Vec<String>,
    pub is_controller: bool,
    /// The highest feature level that this node supports.
    pub level_max: FeatureLevel,
}

/// How far a node has come on its way into a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    Empty,
    /// The plan is kept. `is_listening`: Raft answers here.
    Founding {
        plan: Roster,
        is_listening: bool,
    },
    Member(Roster),
}

/// What a newcomer has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Discovery {
    /// It is a founder.
    Plan(Roster),
    /// There is a cluster. `node` is who this node is to it, if the cluster knows that already.
    Cluster { roster: Roster, node: Option<NodeId> },
}

/// What the seeds of a node that has a cluster say.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Confirmed {
    /// One of them is of the same cluster, and has these controllers.
    Ours(Roster),
    /// They are of another cluster, such as this seed.
    Others { seed: String, cluster: ClusterIdentity },
    /// This seed was a controller of our cluster, and has since bootstrapped another one.
    Rebootstrapped { seed: String },
    /// None of them has said anything.
    Unanswered,
}

/// Makes a plan durable.
pub type Keep = Box<dyn Fn(&Roster) -> io::Result<()> + Send + Sync>;

/// A node on its way into a cluster; once it is a member, it answers other newcomers. Clones share one state.
#[derive(Clone)]
pub struct Bootstrap {
    me: Newcomer,
    keep: Arc<Keep>,
    standing: Arc<watch::Sender<Standing>>,
    /// Whether this process started with an empty data directory.
    started_empty: bool,
    /// The address of a node that called while this one had no cluster. Empty if the call did not include one.
    early_caller: Arc<Mutex<Option<String>>>,
    /// The address of a caller from a cluster that is older than the one which this node bootstrapped.
    older_caller: watch::Sender<Option<String>>,
}

impl Bootstrap {
    pub fn new(me: Newcomer, standing: Standing, keep: Keep) -> Self {
        let started_empty = standing == Standing::Empty;
        let (keep, standing) = (Arc::new(keep), Arc::new(watch::Sender::new(standing)));
        Self { me, keep, standing, started_empty, early_caller: Arc::default(), older_caller: watch::Sender::new(None) }
    }

    /// Creates the identity of a new cluster whose initial voters all support `level`.
    pub fn new_identity(&self, world: &World, level: FeatureLevel) -> ClusterIdentity {
        let id = self.me.cluster.unwrap_or_else(|| ClusterId(world.entropy.uuid()));
        let bootstrap = match level >= FeatureLevel::DATA_PROTECTION && !Mutant::BootstrapIdOmitted.lives() {
            true => BootstrapId::new(world.clock.now().0, world.entropy.uuid()),
            false => BootstrapId::default(),
        };
        ClusterIdentity { id, bootstrap, ..ClusterIdentity::default() }
    }

    /// Records that a node with the encoded identity `cluster` called this node as one of its controllers.
    pub fn record_call(&self, cluster: &[u8], address: &str) {
        // Older releases send no identity in Raft requests.
        let theirs = ClusterIdentity::decode(cluster);
        let is_other_id = |theirs: ClusterIdentity| self.me.cluster.is_some_and(|id| id != theirs.id);
        if theirs.map_or(!cluster.is_empty(), is_other_id) {
            return;
        }
        let theirs = theirs.unwrap_or_default();
        match &*self.standing.borrow() {
            Standing::Empty => {
                let mut caller = self.early_caller.lock().unwrap_or_else(PoisonError::into_inner);
                if caller.as_ref().is_none_or(String::is_empty) {
                    *caller = Some(address.to_owned());
                }
            }
            // A cluster that has gained other voters is not an accident, and must not be stopped from outside.
            Standing::Founding { plan: roster, .. } | Standing::Member(roster) => {
                let is_sole_voter = matches!(&roster.controllers[..], [only] if only.directory == self.me.directory);
                // After a restart, a caller with another cluster id has probably just met a reused address.
                let is_related = self.started_empty || theirs.id == roster.cluster.id;
                if is_sole_voter && is_related && theirs.bootstrap < roster.cluster.bootstrap {
                    self.older_caller.send_replace(Some(address.to_owned()));
                }
            }
        }
    }

    /// Waits for a call from a cluster that had a controller at this address before this node bootstrapped its own.
    /// Returns the caller's address, which may be empty.
    pub async fn wait_for_older_cluster(&self) -> String {
        let mut callers = self.older_caller.subscribe();
        let caller = callers.wait_for(Option::is_some).await.expect("`self` holds the sender");
        caller.clone().unwrap_or_default()
    }

    pub fn directory(&self) -> DirectoryId {
        self.me.directory
    }

    /// Follows a plan of its own, without asking other nodes: a cluster of one.
    pub fn follow(&self, plan: &Roster) -> io::Result<()> {
        (self.keep)(plan)?;
        self.standing.send_replace(Standing::Founding { plan: plan.clone(), is_listening: false });
        Ok(())
    }

    /// Notes that Raft answers on this node: `on_prepare` waits for that.
    pub fn is_listening(&self) {
        self.standing.send_if_modified(|standing| match standing {
            Standing::Founding { is_listening, .. } => !std::mem::replace(is_listening, true),
            Standing::Empty | Standing::Member(_) => false,
        });
    }

    /// Notes that the node is a member of its cluster: from now on newcomers are told so.
    pub fn is_member(&self, roster: Roster) {
        self.standing.send_replace(Standing::Member(roster));
    }

    /// The cluster that this node belongs to, and its controllers as they are known here.
    pub fn roster(&self) -> Option<Roster> {
        match &*self.standing.borrow() {
            Standing::Member(roster) => Some(roster.clone()),
            Standing::Founding { .. } | Standing::Empty => None,
        }
    }

    /// The cluster that this node belongs to, or is a founder of.
    pub(super) fn cluster(&self) -> Option<ClusterIdentity> {
        match &*self.standing.borrow() {
            Standing::Member(roster) | Standing::Founding { plan: roster, .. } => Some(roster.cluster),
            Standing::Empty => None,
        }
    }

    /// Answers a newcomer, maybe ourselves.
    pub fn on_probe(&self) -> proto::ProbeReply {
        let uninitialized = |founding: Option<ClusterIdentity>| {
            State::Uninitialized(proto::Uninitialized {
                directory_id: id(self.me.directory.0),
                node_id: self.me.node.map(|node| node.0),
                seeds_hash: hash(&self.me.seeds),
                is_controller: self.me.is_controller,
                founding_cluster_id: founding.map(ClusterIdentity::encode),
                feature_level_max: self.me.level_max.0,
            })
        };
        let state = match &*self.standing.borrow() {
            Standing::Empty => uninitialized(None),
            Standing::Founding { plan, .. } => uninitialized(Some(plan.cluster)),
            Standing::Member(roster) => State::Initialized(proto::Initialized {
                cluster_id: roster.cluster.encode(),
                controllers: roster.controllers.iter().map(Member::to_message).collect(),
                directory_id: id(self.me.directory.0),
                run: self.me.run,
            }),
        };
        proto::ProbeReply { state: Some(state) }
    }

    /// Takes a founder's plan, or says why not; answers when the plan is durable and Raft listens.
    pub async fn on_prepare(&self, request: proto::PrepareRequest) -> Result<(), String> {
        let plan = Roster::read(&request.cluster_id, &request.members).ok_or("the plan makes no sense")?;
        self.check(&plan)?;
        let standing = self.standing.borrow().clone();
        match standing {
            Standing::Empty => self.follow(&plan).map_err(|error| format!("the plan cannot be kept: {error}"))?,
            Standing::Founding { plan: kept, .. } if kept == plan => {}
            Standing::Member(Roster { cluster, .. }) if cluster == plan.cluster => {
                return Err("the cluster is there already, and its leader will come".to_owned());
            }
            Standing::Founding { plan: Roster { cluster, .. }, .. } | Standing::Member(Roster { cluster, .. }) => {
                return Err(format!("this node follows cluster {cluster} already"));
            }
        }
        let listening = |standing: &Standing| match standing {
            Standing::Founding { is_listening, .. } => *is_listening,
            Standing::Empty | Standing::Member(_) => true,
        };
        let mut standing = self.standing.subscribe();
        let patience = Duration::from_millis(SEED_ANSWER_MS_MAX);
        match timeout(patience, standing.wait_for(listening)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err("the plan is kept, Raft is still starting".to_owned()),
        }
    }

    /// Whether a plan has the right place for this node.
    fn check(&self, plan: &Roster) -> Result<(), String> {
        let directory = self.me.directory;
        let stranger = || format!("directory {directory} is not in the plan; it can join once there is a cluster");
        let place = plan.in_directory(directory).ok_or_else(stranger)?;
        match self.me.node {
            Some(asked) if asked != place.node => {
                Err(format!("the plan makes this node {}, it was started as {asked}", place.node))
            }
            _ => Ok(()),
        }
    }

    /// Asks the seeds until there is a plan or a cluster. May take for ever: seeds that are not there are waited for.
    pub async fn find(&self, world: &World) -> io::Result<Discovery> {
        let seeds = Seeds::new(world, &self.me.seeds);
        let mut standing = self.standing.subscribe();
        let mut said = Said::default();
        loop {
            if let Standing::Founding { plan, .. } = &*standing.borrow_and_update() {
                return Ok(Discovery::Plan(plan.clone()));
            }
            let mut round = self.judge(&seeds.probe().await, world);
            if self.me.seeds.len() == 1 && matches!(round, Round::Discovery(Discovery::Plan(_))) {
                round = self.look_for_former_cluster(world).await.unwrap_or(round);
            }
            match round {
                Round::Discovery(Discovery::Plan(plan)) => {
                    // Another founder's plan may have come meanwhile: then that one counts.
                    if *self.standing.borrow() == Standing::Empty {
                        self.follow(&plan)?;
                    }
                }
                Round::Discovery(found) => return Ok(found),
                Round::Wait(missing) => {
                    said.still_waiting(&missing);
                    let pause = sleep(Duration::from_millis(SEED_ROUND_MS));
                    tokio::select! {
                        biased;
                        _ = standing.changed() => {}
                        () = pause => {}
                    }
                }
            }
        }
    }

    /// Waits for calls from a cluster to which this sole seed belonged before it was wiped. Returns `None` if there are
    /// none.
    async fn look_for_former_cluster(&self, world: &World) -> Option<Round> {
        sleep(Duration::from_millis(SOLE_SEED_WAIT_MS)).await;
        let caller = self.early_caller.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        if let Some(Ok(State::Initialized(there))) = Seeds::new(world, &[caller]).probe().await.pop()
            && let Some(roster) = Roster::read(&there.cluster_id, &there.controllers)
        {
            return Some(Round::Discovery(Discovery::Cluster { node: self.node_in(&roster, Some(0)), roster }));
        }
        let reason = "the data directory is empty, but nodes of an existing cluster expect a controller at this \
                      address. Restore the directory, or stop those nodes to bootstrap a new cluster";
        Some(Round::Wait(reason.to_owned()))
    }

    /// Has the founders keep the plan, until most of them do: the others find the cluster when they come. May take for
    /// ever, too.
    pub async fn prepare(&self, world: &World, plan: &Roster) {
        let addresses: Vec<String> = plan.controllers.iter().map(|member| member.address.clone()).collect();
        let seeds = Seeds::new(world, &addresses);
        let most = addresses.len() / 2 + 1;
        let mut said = Said::default();
        loop {
            let missing = seeds.prepare(&plan_out(plan)).await;
            if addresses.len() - missing.len() >= most {
                return;
            }
            said.still_waiting(&missing.join("; "));
            sleep(Duration::from_millis(SEED_ROUND_MS)).await;
        }
    }

    /// Whether another process answers at this address with the same directory id: one of the two directories is a
    /// copy.
    pub async fn has_twin_at(&self, world: &World, address: &str) -> bool {
        let is_twin = |reply| {
            let State::Initialized(there) = reply else { return false };
            there.directory_id.as_ref() == self.me.directory.0.0 && there.run != self.me.run
        };
        let asked = Seeds::new(world, &[address.to_owned()]);
        let replies = timeout(Duration::from_millis(SEED_ANSWER_MS_MAX), asked.probe()).await;
        replies.is_ok_and(|replies| replies.into_iter().flatten().any(is_twin))
    }

    /// Asks the seeds, once, whether they are of this cluster. The first one that is settles it; the node itself does
    /// not count, and who does not answer soon is not waited for.
    pub async fn confirm(&self, world: &World, ours: &Roster) -> Confirmed {
        let seeds = Seeds::new(world, &self.me.seeds);
        let mut replies: FuturesUnordered<_> =
            seeds.iter().map(|seed| async { (&seed.address, seed.probe().await) }).collect();
        let mut confirmed = Confirmed::Unanswered;
        let deadline = Instant::now() + Duration::from_millis(SEED_ANSWER_MS_MAX);
        while let Ok(Some((seed, reply))) = timeout_at(deadline, replies.next()).await {
            let Ok(State::Initialized(there)) = reply else { continue };
            let is_me = there.directory_id.as_ref() == self.me.directory.0.0;
            match Roster::read(&there.cluster_id, &there.controllers).filter(|_| !is_me) {
                Some(roster) if roster.cluster == ours.cluster => return Confirmed::Ours(roster),
                // One of the two nodes has yet to learn of a recovery.
                Some(roster) if roster.cluster.has_same_origin(ours.cluster) => {}
                Some(roster) if has_replaced_controller(ours, &roster, seed) => {
                    confirmed = Confirmed::Rebootstrapped { seed: seed.clone() };
                }
                Some(roster) => confirmed = Confirmed::Others { seed: seed.clone(), cluster: roster.cluster },
                None => {}
            }
        }
        confirmed
    }

    /// Looks for a recovery that this node has missed, among its seeds and the controllers in `ours`.
    pub async fn find_missed_recovery(&self, world: &World, ours: &Roster) -> Option<Roster> {
        let others = ours.controllers.iter().filter(|member| member.directory != self.me.directory);
        let addresses = others.map(|member| &member.address).chain(&self.me.seeds);
        find_recovery(world, ours.cluster, addresses.filter(|it| **it != self.me.address).cloned().collect()).await
    }

    /// The controllers of this node's cluster that answer at its seeds, each where it says that it is.
    pub async fn controllers_among_seeds(&self, world: &World) -> Vec<Member> {
        let Some(cluster) = self.cluster() else { return Vec::new() };
        let replies = Seeds::new(world, &self.me.seeds).probe().await;
        let itself = |reply| {
            let State::Initialized(there) = reply else { return None };
            let roster =
                Roster::read(&there.cluster_id, &there.controllers).filter(|there| there.cluster == cluster)?;
            roster.in_directory(directory(&there.directory_id)?).cloned()
        };
        replies.into_iter().flatten().filter_map(itself).collect()
    }

    /// Tells newcomers from now on that these are the controllers, where they are found now.
    pub fn note_controllers(&self, controllers: Vec<Member>) {
        self.standing.send_if_modified(|standing| match standing {
            Standing::Member(roster) if !controllers.is_empty() && roster.controllers != controllers => {
                roster.controllers = controllers;
                true
            }
            Standing::Member(_) | Standing::Founding { .. } | Standing::Empty => false,
        });
    }

    /// The controllers, once they are others than these or elsewhere.
    pub async fn controllers_after(&self, known: &[Member]) -> Vec<Member> {
        let mut standing = self.standing.subscribe();
        let is_news = |standing: &Standing| matches!(standing, Standing::Member(it) if it.controllers != known);
        let newer = standing.wait_for(is_news).await.map(|standing| standing.clone());
        let Ok(Standing::Member(roster)) = newer else { unreachable!("the sender lives in this very struct") };
        roster.controllers
    }

    /// What one round of answers means.
    fn judge(&self, replies: &[Result<State, String>], world: &World) -> Round {
        let place = replies.iter().position(|reply| match reply {
            Ok(State::Uninitialized(it)) => it.directory_id.as_ref() == self.me.directory.0.0,
            Ok(State::Initialized(_)) | Err(_) => false,
        });
        let rosters = replies.iter().flatten().filter_map(|reply| match reply {
            State::Initialized(there) => Some(Roster::read(&there.cluster_id, &there.controllers)),
            State::Uninitialized(_) => None,
        });
        // A seed that has missed a recovery names controllers that no longer exist.
        match rosters.rev().max_by_key(|roster| roster.as_ref().map(|roster| roster.cluster.recovery)) {
            Some(Some(roster)) => {
                return Round::Discovery(Discovery::Cluster { node: self.node_in(&roster, place), roster });
            }
            Some(None) => return Round::Wait("a seed sent an invalid description of its cluster".to_owned()),
            None => {}
        }
        match (self.plan(replies, world), place) {
            (Err(missing), _) => Round::Wait(missing),
            (Ok(plan), Some(0)) => Round::Discovery(Discovery::Plan(plan)),
            (Ok(_), Some(_)) => Round::Wait(format!("{} founds the cluster", self.me.seeds[0])),
            (Ok(_), None) => Round::Wait("this node is not among the seeds, which have no cluster yet".to_owned()),
        }
    }

    /// Who this node is to a cluster that exists: the founder that has this directory or, if its disk was replaced, the
    /// one that others look for at our address. A place among our seeds says nothing: the list may be in another order
    /// than the founders'.
    fn node_in(&self, roster: &Roster, place: Option<usize>) -> Option<NodeId> {
        // Founders know each other by their seeds at first, and later by what each says of itself.
        let is_ours =
            |address: &String| place.is_some_and(|at| [&self.me.seeds[at], &self.me.address].contains(&address));
        let at_our_address = || roster.controllers.iter().find(|member| is_ours(&member.address));
        roster.in_directory(self.me.directory).or_else(at_our_address).map(|member| member.node)
    }

    /// The plan to follow if every seed is there and empty, else what is missing.
    fn plan(&self, replies: &[Result<State, String>], world: &World) -> Result<Roster, String> {
        let mut founders = Vec::with_capacity(replies.len());
        let mut problems = Vec::new();
        for (place, (reply, address)) in replies.iter().zip(&self.me.seeds).enumerate() {
            match founder(place, reply, address, hash(&self.me.seeds)) {
                Ok(founder) => founders.push(founder),
                Err(problem) => problems.push(problem),
            }
        }
        let nodes: BTreeSet<_> = founders.iter().map(|founder| founder.node).collect();
        let directories: BTreeSet<_> = founders.iter().map(|founder| founder.directory).collect();
        if nodes.len() < founders.len() {
            problems.push("two seeds have the same node id".to_owned());
        }
        if directories.len() < founders.len() {
            problems.push("two seeds are the same node".to_owned());
        }
        if founders.len() > FOUNDERS_MAX {
            problems.push(format!("more than {FOUNDERS_MAX} seeds cannot found a cluster together"));
        }
        if problems.is_empty() {
            let levels = replies.iter().flatten().filter_map(|reply| match reply {
                State::Uninitialized(seed) => Some(FeatureLevel(seed.feature_level_max)),
                State::Initialized(_) => None,
            });
            let cluster = self.new_identity(world, levels.min().unwrap_or_default());
            return Ok(Roster { cluster, controllers: founders });
        }
        Err(problems.join("; "))
    }
}

/// What a round of questions came to.
enum Round {
    Discovery(Discovery),
    /// What is missing.
    Wait(String),
}

/// Returns whether `seed` has bootstrapped the cluster `theirs` alone, at the address of one of our controllers.
fn has_replaced_controller(ours: &Roster, theirs: &Roster, seed: &str) -> bool {
    let [voter] = &theirs.controllers[..] else { return false };
    let was_ours = ours.controllers.iter().any(|member| member.address == seed || member.address == voter.address);
    was_ours && theirs.cluster.bootstrap > ours.cluster.bootstrap
}

/// A seed as a founder, or why it cannot be one.
fn founder(place: usize, reply: &Result<State, String>, address: &str, seeds: u64) -> Result<Member, String> {
    let seed = match reply {
        Ok(State::Uninitialized(seed)) => seed,
        Ok(State::Initialized(_)) => return Err(format!("{address} has a cluster")),
        Err(problem) => return Err(problem.clone()),
    };
    if seed.seeds_hash != seeds {
        return Err(format!("{address} was started with other seeds, or in another order"));
    }
    if !seed.is_controller {
        return Err(format!("{address} is not to be a controller"));
    }
    if seed.founding_cluster_id.is_some() {
        return Err(format!(
            "{address} is founding a cluster with others; if most of those are gone for good, empty its data directory"
        ));
    }
    let directory = directory(&seed.directory_id).ok_or_else(|| format!("{address} has no directory id"))?;
    let node = seed.node_id.map_or(node_at(place), NodeId);
    Ok(Member { node, directory, address: address.to_owned() })
}

/// The node id of a seed that has none configured: its place among the seeds, counted from 1.
fn node_at(place: usize) -> NodeId {
    NodeId(place as i32 + 1)
}

/// A number that differs when the seeds or their order do (FNV-1a).
fn hash(seeds: &[String]) -> u64 {
    let bytes = seeds.iter().flat_map(|seed| seed.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

fn plan_out(plan: &Roster) -> proto::PrepareRequest {
    let members = plan.controllers.iter().map(Member::to_message).collect();
    proto::PrepareRequest { cluster_id: plan.cluster.encode(), members }
}
