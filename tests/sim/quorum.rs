//! Simulates a three-node Raft quorum under random faults and checks that no acknowledged write is lost.
//!
//! A client writes consecutive numbers. Every few seconds a fault is injected: a process or machine crash, a power loss
//! on all machines, a network partition or a disk failure. After the last fault heals, all nodes must agree on one
//! history that contains each acknowledged number at its acknowledged index. Half of the seeds limit the bandwidth and
//! enlarge some entries and all snapshots, so that catching up takes longer than a heartbeat interval.
//!
//! Two invariants are checked during the run:
//! - No two nodes apply different entries at the same index.
//! - No node returns to an earlier term, where it could vote twice, even after a machine crash.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dohle::base::World;
use dohle::base::ids::{ClusterIdentity, DirectoryId, MetadataIndex, NodeId, Uuid};
use dohle::base::network::Connection;
use dohle::quorum::{
    EncodedRecords, HardState, Member, ProposeError, Quorum, RaftLog, RaftTuning, ReplicatedState, SetOnce,
    SnapshotEncoder, StateMachine as RaftMachine,
};
use dohle::server::peer_port::{PeerPort, PeerServices};
use dohle::server::peer_services;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Server;
use turmoil::Sim;

use crate::runner::{Coverage, Report};
use crate::world::Machine;
use crate::world::disk::DiskOp;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const PEER_PORT: u16 = 9093;
const CLIENT_PORT: u16 = 9092;
/// Raft settings that take snapshots often and keep few log entries, so that lagging nodes need a snapshot to catch up.
const TUNING: RaftTuning = RaftTuning {
    heartbeat_ms: 100,
    election_ms: 600,
    request_ms: 1_000,
    snapshot_after_entries: 150,
    kept_entries: 50,
};
const FAULTS_END: Duration = Duration::from_secs(30);
/// The chance of crashing a node while it persists a vote or a snapshot. A crash at that moment is the most likely to
/// lose the write.
const WRITER_CRASH_PERCENT: u64 = 10;
const WRITES_END: Duration = Duration::from_secs(40);
/// A run with deliberate nondeterminism can be short, because the nondeterminism delays each of hundreds of writes.
const NONDETERMINISTIC_WRITES_END: Duration = Duration::from_secs(5);

/// A deliberate source of nondeterminism, used to verify that the simulator notices when two runs of a seed differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Nondeterminism {
    /// The client derives its pauses from the iteration order of a randomly keyed hash set.
    HashOrder,
    /// The client derives its pauses from the real clock.
    RealClock,
}

pub const COVERAGE: Coverage =
    Coverage { min_per_run: &[("acknowledged", 500)], required_in_set: &["leader changes", "machine crashes"] };

pub fn run(seed: u64, defect: Option<Nondeterminism>, trace: Trace) -> Report {
    let rng = SharedRng::new(seed);
    let cluster = Arc::new(Cluster::new(&rng, &trace));
    let mut sim = turmoil::Builder::new()
        .rng_seed(rng.next_u64())
        .simulation_duration(WRITES_END + Duration::from_secs(20))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(5))
        .tcp_capacity(4096)
        .build();
    for (slot, name) in NODES.iter().enumerate() {
        let cluster = Arc::clone(&cluster);
        sim.host(*name, move || run_node(Arc::clone(&cluster), slot));
    }
    sim.client("client", run_client(Arc::clone(&cluster), defect));
    let machine_crashes = run_with_faults(&mut sim, &cluster, &rng.fork(), &trace.with_source("faults"));
    let history = cluster.history();
    let stats = [
        ("acknowledged", history.acknowledged.len()),
        ("leader changes", history.leader_terms.len().saturating_sub(1)),
        ("machine crashes", machine_crashes),
    ];
    let stats = stats.map(|(name, count)| (name.to_owned(), count as u64)).into();
    Report { stats, violations: history.final_violations() }
}

/// The bandwidth of each connection in the simulation runs that model a slow network.
const LIMITED_BYTES_PER_MS: u64 = 4 * 1024;
/// When the simulated bandwidth is limited, one in this many client writes is padded to `LARGE_ENTRY_BYTES`.
const LARGE_ENTRY_INTERVAL: u64 = 25;
const LARGE_ENTRY_BYTES: usize = 250 * 1024;
const LARGE_SNAPSHOT_BYTES: usize = 1024 * 1024;

/// State shared between the simulated hosts and the checks. The code under test cannot see it.
struct Cluster {
    /// Whether bandwidth is limited. If so, all snapshots and some log entries are also made large.
    is_throttled: bool,
    machines: Vec<Machine>,
    members: Vec<Member>,
    history: Mutex<History>,
    /// The handle to each node's Raft instance, once it has started.
    quorums: Mutex<BTreeMap<usize, Quorum>>,
}

impl Cluster {
    fn new(rng: &SharedRng, trace: &Trace) -> Self {
        let is_throttled = rng.chance(50);
        let machine = |name: &&str| {
            let machine = Machine::new(name, &rng.fork(), trace).with_disk_stalls();
            if is_throttled { machine.with_bandwidth(LIMITED_BYTES_PER_MS) } else { machine }
        };
        let machines = NODES.iter().map(machine).collect();
        let members = NODES.iter().enumerate().map(|(slot, name)| Member {
            node: NodeId(slot as i32 + 1),
            directory: DirectoryId(Uuid(u128::from(rng.next_u64()).to_be_bytes())),
            address: format!("{name}:{PEER_PORT}"),
        });
        let history = History { trace: trace.with_source("history"), ..History::default() };
        let members = members.collect();
        Self { is_throttled, machines, members, history: Mutex::new(history), quorums: Mutex::default() }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("lock poisoned")
    }

    fn quorums(&self) -> MutexGuard<'_, BTreeMap<usize, Quorum>> {
        self.quorums.lock().expect("lock poisoned")
    }

    fn acknowledge(&self, number: u64, index: MetadataIndex) {
        self.history().acknowledged.insert(number, index);
    }
}

/// The writes that were acknowledged to the client, and the entries that the nodes applied.
#[derive(Default)]
struct History {
    trace: Trace,
    acknowledged: BTreeMap<u64, MetadataIndex>,
    /// The number that the client wrote at each Raft log index, as reported by the first node that applied the entry.
    applied: BTreeMap<MetadataIndex, u64>,
    /// The entries that each node has applied since its last start.
    applied_by_node: BTreeMap<usize, BTreeMap<MetadataIndex, u64>>,
    leader_terms: BTreeMap<(u64, u64), ()>,
    /// The latest term in which each node has voted.
    terms: BTreeMap<usize, u64>,
    /// The nodes that are saving a snapshot.
    saving_snapshot: BTreeSet<usize>,
    violations: Vec<String>,
}

impl History {
    fn on_applied(&mut self, node: usize, index: MetadataIndex, number: u64) {
        let first = *self.applied.entry(index).or_insert(number);
        if first != number {
            self.violations
                .push(format!("{} applied {number} at index {index}, but another node applied {first}", NODES[node]));
        }
        self.applied_by_node.entry(node).or_default().insert(index, number);
    }

    /// Records a node's current term, and returns whether the term has increased.
    fn on_term(&mut self, node: usize, term: u64) -> bool {
        let last = self.terms.entry(node).or_default();
        if term < *last {
            self.violations.push(format!("{} voted in term {last} but went back to term {term}", NODES[node]));
        }
        term > std::mem::replace(last, term)
    }

    fn final_violations(&self) -> Vec<String> {
        let mut violations = self.violations.clone();
        for (slot, name) in NODES.iter().enumerate() {
            let empty = BTreeMap::new();
            let applied = self.applied_by_node.get(&slot).unwrap_or(&empty);
            if *applied != self.applied {
                violations.push(format!(
                    "{name} ended with {} of {} applied entries",
                    applied.len(),
                    self.applied.len()
                ));
            }
            let lost = self.acknowledged.iter().filter(|(number, index)| applied.get(index) != Some(number)).count();
            if lost > 0 {
                violations.push(format!("{name} lost {lost} acknowledged numbers"));
            }
        }
        violations
    }
}

/// A Raft state machine whose entries are numbers. It records each applied entry, so that the test can compare nodes.
struct NumberState {
    cluster: Arc<Cluster>,
    slot: usize,
    trace: Trace,
}

impl ReplicatedState for NumberState {
    fn apply(&mut self, index: MetadataIndex, payload: &EncodedRecords) -> io::Result<()> {
        let number = u64::from_be_bytes(payload.0[..8].try_into().expect("every entry starts with an 8-byte number"));
        self.trace.event(format_args!("applied {number} at {index}"));
        self.cluster.history().on_applied(self.slot, index, number);
        Ok(())
    }

    /// Encodes a snapshot of every number that this node has applied, with its log index. When bandwidth is limited,
    /// the snapshot starts with padding so that it is slow to transfer.
    fn snapshot(&self) -> SnapshotEncoder {
        let mut history = self.cluster.history();
        history.saving_snapshot.insert(self.slot);
        let numbers = history.applied_by_node.entry(self.slot).or_default().clone();
        let padding = if self.cluster.is_throttled { LARGE_SNAPSHOT_BYTES } else { 0 };
        Box::new(move || {
            let mut bytes = (padding as u64).to_be_bytes().to_vec();
            bytes.resize(8 + padding, 0);
            bytes.extend(
                numbers.iter().flat_map(|(index, number)| [index.0.to_be_bytes(), number.to_be_bytes()].concat()),
            );
            bytes.into()
        })
    }

    fn restore(&mut self, snapshot: &Bytes) -> io::Result<()> {
        self.trace.event(format_args!("restored a snapshot of {} bytes", snapshot.len()));
        let mut history = self.cluster.history();
        history.applied_by_node.remove(&self.slot);
        let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("the slice is 8 bytes long"));
        let numbers = snapshot.get(8 + number(&snapshot[..8]) as usize..).unwrap_or_default();
        for pair in numbers.as_chunks::<16>().0 {
            history.on_applied(self.slot, MetadataIndex(number(&pair[..8])), number(&pair[8..]));
        }
        Ok(())
    }
}

/// Runs a node's process until it fails or is crashed.
async fn run_node(cluster: Arc<Cluster>, slot: usize) -> turmoil::Result {
    let trace = cluster.history().trace.with_source(NODES[slot]);
    cluster.history().applied_by_node.remove(&slot);
    cluster.quorums().remove(&slot);
    trace.event("started");
    let world = cluster.machines[slot].boot_process();
    match serve(&cluster, slot, &world, &trace).await {
        Ok(()) => trace.event("exited"),
        Err(error) => trace.event(format_args!("failed: {error}")),
    }
    std::future::pending().await // a failed process stays down until its host is restarted
}

async fn serve(cluster: &Arc<Cluster>, slot: usize, world: &World, trace: &Trace) -> io::Result<()> {
    let store = world.stores.open(Path::new("/data/metadata"))?;
    let worker = world.executor.worker("raft-log");
    let hard_state = HardState::open(&*world.disk, Path::new("/data/metadata"))?;
    let log = RaftLog::open(Arc::clone(&store), Arc::clone(&worker), hard_state)?;
    let me = cluster.members[slot].clone();
    let state = NumberState { cluster: Arc::clone(cluster), slot, trace: trace.clone() };
    let quorum =
        Quorum::start(world, ClusterIdentity::default(), me, log, RaftMachine::new(store, worker, state), TUNING)
            .await
            .map_err(io::Error::other)?;
    cluster.quorums().insert(slot, quorum.clone());
    let peers = world.network.listen(&format!(":{PEER_PORT}")).await?;
    let control = Server::builder().add_service(peer_services::raft::service(quorum.clone(), |_, _| {}));
    let _peer_port = PeerPort::open(
        world,
        peers,
        PeerServices {
            control,
            leader: SetOnce::default(),
            broker: SetOnce::default(),
            mirrors: SetOnce::default(),
            reactors: Vec::new(),
        },
        Default::default(),
    );
    let _election_task = quorum.spawn_crash_watcher(world, |_| false);
    if slot == 0 {
        quorum.initialize(cluster.members.clone()).await.map_err(io::Error::other)?;
    }
    let mut clients = world.network.listen(&format!(":{CLIENT_PORT}")).await?;
    let mut leader_term = quorum.leader_term();
    let mut client_tasks = Vec::new();
    loop {
        tokio::select! {
            biased;
            alive = quorum.leader_term_changed(leader_term) => {
                if !alive {
                    return Err(io::Error::other("Raft stopped"));
                }
                leader_term = quorum.leader_term();
                trace.event(format_args!("observed {leader_term:?}"));
                if let (true, Some(leader)) = (leader_term.is_leader, leader_term.leader) {
                    cluster.history().leader_terms.insert((leader_term.term, leader.0), ());
                }
            }
            accepted = clients.accept() => {
                let padding = if cluster.is_throttled { LARGE_ENTRY_BYTES } else { 0 };
                let client = Box::pin(handle_client(accepted?, quorum.clone(), padding));
                client_tasks.push(world.executor.spawn("client", client));
            }
        }
    }
}

/// Proposes each 8-byte number read from a client connection, padding some of them to make large entries.
///
/// Responds with the entry's index, or 0 if this node is not the leader. Disconnects if the outcome is unknown.
async fn handle_client(mut connection: Connection, quorum: Quorum, padding: usize) {
    while let Ok(number) = connection.read_u64().await {
        let mut payload = number.to_be_bytes().to_vec();
        payload.resize(8 + if number % LARGE_ENTRY_INTERVAL == 0 { padding } else { 0 }, 0);
        let response = match quorum.propose(quorum.leader_term(), payload.into()).await {
            Ok(index) => index.0,
            Err(ProposeError::NotLeader { .. }) => 0,
            Err(ProposeError::Unknown(_)) => return,
        };
        if connection.write_u64(response).await.is_err() {
            return;
        }
    }
}

/// Writes consecutive numbers to the Raft leader for the duration `WRITES_END`. A write whose outcome is unknown is not
/// retried.
async fn run_client(cluster: Arc<Cluster>, defect: Option<Nondeterminism>) -> turmoil::Result {
    let trace = cluster.history().trace.with_source("client");
    let started = Instant::now();
    let mut number = 0;
    let mut connections: [Option<turmoil::net::TcpStream>; 3] = [None, None, None];
    let mut slot = 0;
    let writes_end = if defect.is_some() { NONDETERMINISTIC_WRITES_END } else { WRITES_END };
    while started.elapsed() < writes_end {
        let response = timeout(Duration::from_millis(200), write(&mut connections[slot], NODES[slot], number)).await;
        match response {
            Ok(Ok(0)) => {
                slot = (slot + 1) % NODES.len();
                pause(5, defect).await;
            }
            Ok(Ok(index)) => {
                trace.event(format_args!("acknowledged {number} at {index}"));
                cluster.acknowledge(number, MetadataIndex(index));
                number += 1;
                pause(10, defect).await;
            }
            Ok(Err(_)) | Err(_) => {
                connections[slot] = None;
                slot = (slot + 1) % NODES.len();
                number += 1;
                pause(5, defect).await;
            }
        }
    }
    sleep(Duration::from_secs(3)).await; // let the last entries reach all nodes
    Ok(())
}

/// Waits between two of the client's requests.
///
/// The deliberate nondeterminism changes every pause. If it changed only the few retries, two runs would often reach
/// the leader at the same moment by chance, and write the same trace.
async fn pause(millis: u64, defect: Option<Nondeterminism>) {
    let extra_millis = match defect {
        None => 0,
        Some(Nondeterminism::HashOrder) => {
            let delays: std::collections::HashSet<u64> = (0..16).collect();
            delays.into_iter().next().expect("the set is not empty")
        }
        Some(Nondeterminism::RealClock) => {
            let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            u64::from(since_epoch.expect("the system time is after 1970").subsec_micros() % 16)
        }
    };
    sleep(Duration::from_millis(millis + extra_millis)).await;
}

async fn write(connection: &mut Option<turmoil::net::TcpStream>, node: &str, number: u64) -> io::Result<u64> {
    if connection.is_none() {
        *connection = Some(turmoil::net::TcpStream::connect((node, CLIENT_PORT)).await?);
    }
    let stream = connection.as_mut().expect("the connection was opened above");
    stream.write_u64(number).await?;
    stream.read_u64().await
}

/// Runs the simulation to completion while injecting faults, and returns the number of machine crashes.
fn run_with_faults(sim: &mut Sim<'_>, cluster: &Cluster, rng: &SharedRng, trace: &Trace) -> usize {
    let mut machine_crashes = 0;
    let mut next_fault = Duration::from_millis(rng.between(1_000, 3_000));
    let mut heal_at = None;
    loop {
        let now = sim.elapsed();
        if heal_at.is_some_and(|at| at <= now) {
            heal_at = None;
            trace.event_at(now.as_micros(), "healed all faults");
            heal(sim);
            next_fault = now + Duration::from_millis(rng.between(500, 3_000));
        } else if heal_at.is_none() && next_fault <= now && now < FAULTS_END {
            machine_crashes += inject_fault(sim, cluster, rng, trace);
            heal_at = Some(now + Duration::from_millis(rng.between(200, 2_500)));
        }
        match sim.step() {
            Ok(true) => return machine_crashes,
            Ok(false) => {
                for slot in take_writers(cluster) {
                    if sim.elapsed() < FAULTS_END && rng.chance(WRITER_CRASH_PERCENT) {
                        trace.event_at(
                            sim.elapsed().as_micros(),
                            format_args!("crashed {} while it was persisting a vote or snapshot", NODES[slot]),
                        );
                        sim.crash(NODES[slot]);
                        cluster.machines[slot].disk.crash_machine();
                        machine_crashes += 1;
                        let heal_time = sim.elapsed() + Duration::from_millis(rng.between(50, 1_000));
                        heal_at.get_or_insert(heal_time);
                    }
                }
            }
            Err(error) => {
                cluster
                    .history
                    .lock()
                    .expect("lock poisoned")
                    .violations
                    .push(format!("the simulation failed: {error}"));
                return machine_crashes;
            }
        }
    }
}

/// Returns the nodes that have entered a new term or started a snapshot since the last call.
fn take_writers(cluster: &Cluster) -> BTreeSet<usize> {
    let terms: Vec<_> = cluster.quorums().iter().map(|(slot, quorum)| (*slot, quorum.leader_term().term)).collect();
    let mut history = cluster.history();
    // A node reports term 0 until it has read its log.
    let voters = terms.into_iter().filter(|(slot, term)| *term > 0 && history.on_term(*slot, *term));
    let voters: BTreeSet<_> = voters.map(|(slot, _)| slot).collect();
    &voters | &std::mem::take(&mut history.saving_snapshot)
}

/// Restarts all stopped nodes and repairs all network partitions.
fn heal(sim: &mut Sim<'_>) {
    for name in NODES {
        if !sim.is_host_running(name) {
            sim.bounce(name);
        }
        for other in NODES.into_iter().chain(["client"]) {
            if other != name {
                sim.repair(name, other);
            }
        }
    }
}

fn inject_fault(sim: &mut Sim<'_>, cluster: &Cluster, rng: &SharedRng, trace: &Trace) -> usize {
    let at = sim.elapsed().as_micros();
    let slot = rng.below(NODES.len() as u64) as usize;
    let name = NODES[slot];
    match rng.below(7) {
        0 | 1 => {
            trace.event_at(at, format_args!("crashed the process of {name}"));
            sim.crash(name);
            0
        }
        2 => {
            trace.event_at(at, format_args!("crashed the machine of {name}"));
            sim.crash(name);
            cluster.machines[slot].disk.crash_machine();
            1
        }
        3 => {
            trace.event_at(at, "cut the power to all machines");
            for (machine, name) in cluster.machines.iter().zip(NODES) {
                sim.crash(name);
                machine.disk.crash_machine();
            }
            NODES.len()
        }
        4 => {
            trace.event_at(at, format_args!("partitioned {name} from its peers"));
            for other in NODES.into_iter().filter(|other| *other != name) {
                sim.partition(name, other);
            }
            0
        }
        5 => {
            trace.event_at(at, format_args!("made the next sync on {name} fail; its process will be killed"));
            cluster.machines[slot].disk.fail_next(DiskOp::Sync);
            step_then_crash(sim, name);
            0
        }
        _ => {
            trace.event_at(at, format_args!("filled the disk of {name}; its process will be killed"));
            cluster.machines[slot].disk.set_capacity(0);
            step_then_crash(sim, name);
            0
        }
    }
}

/// Gives a node 100 simulation steps to hit an injected disk fault and halt, then kills its process.
fn step_then_crash(sim: &mut Sim<'_>, name: &str) {
    for _ in 0..100 {
        if !matches!(sim.step(), Ok(false)) {
            break;
        }
    }
    sim.crash(name);
}
