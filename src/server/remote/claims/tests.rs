//! Runs the claims protocol in seeded interleavings, with the controller's real rules.
//!
//! A broker here is weaker than a real one: it may use any earlier state of the metadata and a listing of any age, and
//! it starts rounds whenever it likes. Its commands and its requests to the store take effect at any later time.

use std::collections::BTreeSet;

use super::*;
use crate::base::clock::WallMillis;
use crate::base::ids::MetadataIndex;
use crate::base::rng::Rng;
use crate::metadata::remote::Claim;

const SEEDS: u64 = 300;
const NODES: usize = 3;

#[derive(Clone, Default)]
struct Directory {
    has_marker: bool,
    claims: BTreeSet<(u64, u64)>,
    conflicts: BTreeSet<(u64, u64)>,
}

impl Directory {
    fn list(&self) -> OwnerObjects {
        OwnerObjects {
            has_marker: self.has_marker,
            claims: self.claims.iter().map(|claim| (*claim, WallMillis(0))).collect(),
            conflicts: self.conflicts.iter().copied().collect(),
            ..OwnerObjects::default()
        }
    }

    fn put(&mut self, key: &str) {
        let parts: Vec<&str> = key.split('-').collect();
        let name = (parts[1].parse().unwrap(), u64::from_str_radix(parts[2], 16).unwrap());
        if key == claim_key(name.0, name.1) {
            self.claims.insert(name);
        } else {
            assert_eq!(key, conflict_key(name.0, name.1));
            self.conflicts.insert(name);
        }
    }

    fn delete(&mut self, keys: &[String]) {
        self.claims.retain(|(number, token)| !keys.contains(&claim_key(*number, *token)));
        self.conflicts.retain(|(number, token)| !keys.contains(&conflict_key(*number, *token)));
    }
}

#[derive(Clone, Default)]
struct Node {
    /// The position in the cluster's history that this node has applied.
    applied: usize,
    listing: Option<OwnerObjects>,
    /// The directory to which its URL leads.
    directory: usize,
}

#[derive(Clone)]
struct Cluster {
    /// Every state of the metadata. Its position is its index.
    history: Vec<RemoteStore>,
    nodes: [Node; NODES],
}

impl Cluster {
    fn store(&self) -> &RemoteStore {
        self.history.last().unwrap()
    }

    fn apply(&mut self, command: &Command) {
        let index = MetadataIndex(self.history.len() as u64);
        let store = self.store();
        let next = match *command {
            Command::Remote(RemoteCommand::RenewRemoteClaim { node, previous, token }) => {
                store.renewed(node, previous, token, index)
            }
            Command::Remote(RemoteCommand::ReportRemoteClaim { claim, ownership, newest, .. }) => {
                store.reported(claim, ownership, newest)
            }
            Command::Remote(RemoteCommand::ReportRemoteReader { node, claim, is_reader }) => {
                store.with_reader(node, claim, is_reader)
            }
            Command::Remote(RemoteCommand::TakeRemoteStore { node, number, token, .. }) => {
                store.taken(node, number, token, index)
            }
            _ => unreachable!("unexpected command {command:?}"),
        };
        self.history.extend(next);
    }
}

/// A step that has not taken effect yet.
struct Request {
    cluster: usize,
    directory: usize,
    step: Step,
}

struct Model {
    rng: Rng,
    directories: [Directory; 2],
    clusters: Vec<Cluster>,
    in_flight: Vec<Request>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let created = Directory { has_marker: true, claims: BTreeSet::from([(1, 7)]), conflicts: BTreeSet::new() };
        let history = vec![RemoteStore::created(NodeId(0), "cluster", 7, MetadataIndex(0))];
        let clusters = vec![Cluster { history, nodes: Default::default() }];
        Self { rng: Rng::new(seed), directories: [created, Directory::default()], clusters, in_flight: Vec::new() }
    }

    fn store(&self, cluster: usize) -> &RemoteStore {
        self.clusters[cluster].store()
    }

    fn ownerships(&self) -> Vec<Ownership> {
        self.clusters.iter().map(|cluster| cluster.store().ownership).collect()
    }

    /// Starts a second cluster from the first `length` states of the first one.
    fn fork(&mut self, length: usize) {
        let history = self.clusters[0].history[..length].to_vec();
        self.clusters.push(Cluster { history, nodes: Default::default() });
    }

    fn perform(&mut self, request: &Request) {
        match &request.step {
            Step::Submit(command) => self.clusters[request.cluster].apply(command),
            Step::Put(key) => self.directories[request.directory].put(key),
            Step::Delete(keys) => self.directories[request.directory].delete(keys),
            Step::Missing | Step::Wait => {}
        }
    }

    /// Decides a step from what the node knows now.
    fn decide(&mut self, cluster: usize, node: usize, is_due: bool) -> Request {
        let Cluster { history, nodes } = &mut self.clusters[cluster];
        let Node { applied, listing, directory } = &mut nodes[node];
        let owner = listing.get_or_insert_with(|| self.directories[*directory].list());
        let step = next_step(NodeId(node as i32), &history[*applied], owner, is_due, false, self.rng.next_u64());
        Request { cluster, directory: *directory, step }
    }

    fn refresh(&mut self, cluster: usize, node: usize) {
        let Cluster { history, nodes } = &mut self.clusters[cluster];
        nodes[node].applied = history.len() - 1;
        nodes[node].listing = None;
    }

    /// Decides an operator's claim.
    fn take(&mut self, cluster: usize, node: usize) -> Request {
        let directory = self.clusters[cluster].nodes[node].directory;
        self.directories[directory].has_marker = true;
        let number = begin_generation(self.store(cluster), &self.directories[directory].list()).unwrap();
        let command = Command::Remote(RemoteCommand::TakeRemoteStore {
            node: NodeId(node as i32),
            number,
            token: self.rng.next_u64(),
            has_takeover: false,
            adopts_uploads: false,
        });
        Request { cluster, directory, step: Step::submit(command) }
    }

    fn take_now(&mut self, cluster: usize, node: usize) {
        let request = self.take(cluster, node);
        self.perform(&request);
    }

    /// Lets one random thing happen.
    fn disturb(&mut self, has_operator: bool) {
        let cluster = self.rng.below(self.clusters.len());
        let node = self.rng.below(NODES);
        if !self.in_flight.is_empty() && self.rng.one_in(12) {
            let request = self.in_flight.swap_remove(self.rng.below(self.in_flight.len()));
            return self.perform(&request);
        }

        match self.rng.below(6) {
            0 => {} // the node wakes from a pause
            1 => self.clusters[cluster].nodes[node].listing = None,
            2 => self.clusters[cluster].nodes[node].applied = self.clusters[cluster].history.len() - 1,
            _ => self.refresh(cluster, node),
        }
        let is_due = !self.rng.one_in(3);
        let request = match has_operator && self.rng.one_in(60) {
            true => self.take(cluster, node),
            false => self.decide(cluster, node, is_due),
        };
        match self.rng.below(8) {
            0 => {} // the request is lost
            1 => self.in_flight.push(request),
            2 => {
                self.perform(&request);
                self.in_flight.push(request); // a retry arrives late
            }
            _ => self.perform(&request),
        }
    }

    fn deliver_all(&mut self) {
        for request in std::mem::take(&mut self.in_flight) {
            self.perform(&request);
        }
    }

    /// Runs one round of a node without faults.
    fn run_round(&mut self, cluster: usize, node: usize, may_renew: bool) {
        let claim = self.store(cluster).claim;
        for _ in 0..12 {
            self.refresh(cluster, node);
            let request = self.decide(cluster, node, may_renew && self.store(cluster).claim == claim);
            self.perform(&request);
            if !matches!(request.step, Step::Submit(_) | Step::Put(_)) {
                return;
            }
        }
        panic!("the round should end");
    }

    /// Runs three rounds of one cluster without faults.
    fn settle(&mut self, cluster: usize) {
        for _ in 0..3 {
            for node in 0..NODES {
                self.run_round(cluster, node, node == 0);
            }
        }
    }

    fn settle_all(&mut self) {
        self.deliver_all();
        for cluster in [0, 1, 0, 1] {
            self.settle(cluster);
        }
    }

    fn may_delete(&self, cluster: usize) -> bool {
        may_delete(self.store(cluster), &self.directories[0].list())
    }
}

#[test]
fn a_single_cluster_never_doubts_its_ownership() {
    for seed in 0..SEEDS {
        let mut model = Model::new(seed);
        for _ in 0..400 {
            model.disturb(seed % 2 == 1);
        }
        model.deliver_all();
        let keeper = model.store(0).keeper.0 as usize;
        model.run_round(0, keeper, false);
        let before = model.store(0).verified_index;
        model.settle(0);

        assert!(model.clusters[0].history.iter().all(|store| store.ownership == Ownership::Sole), "seed {seed}");
        assert!(model.store(0).verified_index > before && model.may_delete(0), "seed {seed}");
        assert_eq!(model.store(0).readers.len(), NODES, "seed {seed}");
        assert_eq!(model.directories[0].claims.len(), 2, "seed {seed}");
    }
}

/// Returns a model whose second cluster was copied from the first at a random point, and the index of that point.
fn fork_at_random(seed: u64) -> (Model, MetadataIndex) {
    let mut model = Model::new(seed);
    for _ in 0..model.rng.below(100) {
        model.disturb(false);
    }
    let all = model.clusters[0].history.len();
    let length = if model.rng.one_in(3) { 1 + model.rng.below(all) } else { all };
    model.fork(length);
    (model, MetadataIndex(length as u64 - 1))
}

#[test]
fn at_most_one_copy_verifies_a_claim_of_its_own() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..4 * SEEDS {
        let (mut model, forked) = fork_at_random(seed);
        for _ in 0..150 {
            model.disturb(false);
        }
        model.settle_all();

        let has_won = |cluster: &Cluster| {
            let is_won = |store: &RemoteStore| store.is_claim_verified && store.ownership != Ownership::Foreign;
            cluster.history.iter().any(|store| is_won(store) && store.claim.index > forked)
        };
        assert!(!model.clusters.iter().all(has_won), "seed {seed}");
        assert!(!model.may_delete(0) && !model.may_delete(1), "seed {seed}");
        outcomes.insert(model.ownerships());
    }

    let [contested, foreign] = [Ownership::Contested, Ownership::Foreign];
    assert_eq!(outcomes, BTreeSet::from([vec![contested, foreign], vec![foreign, contested], vec![foreign, foreign]]));
}

#[test]
fn two_copies_never_delete_by_their_own_metadata_at_once() {
    let mut deleters = BTreeSet::new();
    for seed in 0..SEEDS {
        let (mut model, forked) = fork_at_random(seed);
        for _ in 0..500 {
            model.disturb(true);
            let deletes = |cluster: &usize| model.store(*cluster).verified_index > forked && model.may_delete(*cluster);
            let deleting: Vec<usize> = (0..2).filter(deletes).collect();
            assert!(deleting.len() <= 1, "seed {seed}");
            deleters.extend(deleting);
        }

        // The operator stops one cluster, and claims the directory for the other.
        model.deliver_all();
        model.take_now(1, 0);
        model.settle(1);
        assert!(model.may_delete(1) && !model.may_delete(0), "seed {seed}");
        assert!(model.directories[0].conflicts.is_empty(), "seed {seed}");
    }
    assert_eq!(deleters.len(), 2);
}

#[test]
fn a_copy_of_old_disks_never_stops_the_original() {
    let mut model = Model::new(0);
    model.settle(0);
    let length = model.clusters[0].history.len();
    model.run_round(0, 0, true);
    model.fork(length);
    let claims = model.directories[0].claims.clone();

    // The copy finds out without waiting for its turn, and writes no claim.
    model.run_round(1, 2, false);
    assert_eq!(model.ownerships(), [Ownership::Sole, Ownership::Foreign]);
    assert_eq!(model.directories[0].claims, claims);
    assert!(!model.may_delete(0));

    // The original's local retention continues.
    let before = model.store(0).verified_index;
    model.settle(0);
    assert_eq!(model.store(0).ownership, Ownership::Contested);
    assert!(model.store(0).verified_index > before);

    model.take_now(0, 0);
    model.settle_all();
    assert_eq!(model.ownerships(), [Ownership::Sole, Ownership::Foreign]);
}

#[test]
fn a_running_cluster_contests_the_claim_that_an_operator_makes_for_its_copy() {
    let mut model = Model::new(0);
    model.fork(1);
    model.settle_all();
    model.take_now(1, 0);
    assert_eq!(model.ownerships(), [Ownership::Contested, Ownership::Foreign]);
    model.settle_all();
    assert_eq!(model.ownerships(), [Ownership::Foreign, Ownership::Contested]);
}

#[test]
fn a_recovered_cluster_never_contests_itself() {
    for seed in 0..SEEDS {
        let mut model = Model::new(seed);
        model.settle(0);
        model.clusters[0].history.truncate(2);
        model.clusters[0].nodes = Default::default();
        while model.store(0).ownership != Ownership::Foreign {
            model.disturb(false);
        }
        for _ in 0..seed % 10 {
            model.disturb(false);
        }

        // Nodes that still think that the cluster is foreign write their notices after the operator's claim.
        model.take_now(0, 0);
        for _ in 0..100 {
            model.disturb(false);
        }
        model.deliver_all();
        model.settle(0);
        assert!(model.may_delete(0), "seed {seed}");
    }
}

#[test]
fn only_nodes_that_share_the_directory_are_readers() {
    for seed in 0..SEEDS {
        // The other directory is empty, or an old copy.
        let mut model = Model::new(seed);
        if seed % 2 == 1 {
            model.directories[1] = model.directories[0].clone();
        }
        model.settle(0);
        model.clusters[0].nodes[2].directory = 1;
        model.refresh(0, 2);
        let other = model.directories[1].list();
        for _ in 0..200 {
            model.disturb(false);
        }
        model.deliver_all();
        model.settle(0);

        assert_eq!(model.store(0).readers, BTreeSet::from([NodeId(0), NodeId(1)]), "seed {seed}");
        assert_eq!(model.directories[1].list(), other, "seed {seed}");
    }
}

#[test]
fn a_deleted_marker_or_claim_stops_everything_until_an_operator_claims() {
    let damages: [fn(&mut Directory); 2] = [|it| it.has_marker = false, |it| it.claims.clear()];
    for damage in damages {
        let mut model = Model::new(0);
        model.settle(0);
        let claim = model.store(0).claim;
        damage(&mut model.directories[0]);
        model.settle(0);
        assert_eq!(model.store(0).claim, claim);
        assert!(model.store(0).readers.is_empty() && !model.may_delete(0));

        model.take_now(0, 0);
        model.settle(0);
        assert!(model.store(0).readers.len() == NODES && model.may_delete(0));
    }
}

#[test]
fn the_markers_of_restarts_are_deleted_once_a_later_one_replaces_them() {
    let claim = |number: u64| Claim { number, token: 7, index: MetadataIndex(number) };
    let store = RemoteStore {
        claim: claim(20),
        previous_claim: Some(claim(19)),
        inherited_before: Some(claim(20)),
        taken_over_at: 10,
        ..RemoteStore::created(NodeId(0), "cluster", 7, MetadataIndex(0))
    };

    // Another copy may have written the marker from before the takeover, and the last one is not yet a round old.
    let unproven = vec![(5, 7), (11, 7), (13, 7), (15, 7), (20, 7)];
    let owner = OwnerObjects { unproven, forks: vec![(12, 8)], ..OwnerObjects::default() };
    assert_eq!(delete_outdated(&store, &owner), Step::Delete(vec![unproven_key(11, 7), unproven_key(13, 7)]));
}

#[test]
fn a_forged_number_cannot_overflow() {
    let store = RemoteStore::created(NodeId(0), "cluster", 7, MetadataIndex(0));
    let owner = OwnerObjects { claims: [((u64::MAX, 1), WallMillis(0))].into(), ..OwnerObjects::default() };
    assert_eq!(begin_generation(&store, &owner), None);

    // Deleting the forged claim is enough.
    let foreign = store.reported(store.claim, Ownership::Foreign, u64::MAX).unwrap();
    assert!(begin_generation(&foreign, &OwnerObjects::default()).is_some());
}

#[test]
fn brokers_take_over_in_the_order_of_their_ids() {
    let minutes = |node, has_seen_change, unfenced: &[i32]| {
        let unfenced: Vec<NodeId> = unfenced.iter().copied().map(NodeId).collect();
        let role = Role::of(NodeId(node), NodeId(2), has_seen_change, &unfenced);
        role.renewal_delay(Duration::from_secs(60)).as_secs() / 60
    };
    assert_eq!([1, 2, 3, 4].map(|node| minutes(node, true, &[1, 2, 3, 4])), [4, 1, 5, 6]);
    assert_eq!([3, 4].map(|node| minutes(node, true, &[3, 4])), [2, 3]);
    assert_eq!(minutes(2, false, &[1, 2]), 2);
}
