//! Tests of a three-controller quorum on loopback sockets.
//!
//! Most tests use election timeouts that never expire, so only failure detection can trigger an election. Each
//! controller has its own runtime. Dropping it closes the controller's sockets, like a process crash.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dohle::base::executor::{BoxFuture, Worker};
use dohle::base::ids::{ClusterIdentity, DirectoryId, MetadataIndex, NodeId, Uuid};
use dohle::base::limits::LEADER_TRANSFER_TIMEOUT;
use dohle::base::network::{Connection, Listener};
use dohle::quorum::{
    EncodedRecords, HardState, LeaderTerm, Member, ProposeError, Quorum, RaftLog, RaftTuning, ReplicatedState, SetOnce,
    SnapshotEncoder, StateMachine,
};
use dohle::server::peer_port::{PeerPort, PeerServices};
use dohle::server::peer_services;
use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Server;

use crate::process::{TIMEOUT, poll_until};

/// Raft settings with an election timeout far above [`TIMEOUT`], so that it never expires during a test.
const SLOW: RaftTuning = RaftTuning {
    heartbeat_ms: 60,
    election_ms: 2_400_000,
    request_ms: 1_000,
    snapshot_after_entries: 100_000,
    kept_entries: 200_000,
};

/// Counters of the connections that a controller has accepted and the entries that it has applied.
#[derive(Default)]
struct Counters {
    accepted: watch::Sender<usize>,
    applied: watch::Sender<usize>,
}

/// A state machine that only counts applied entries.
struct CountingState(Arc<Counters>);

impl ReplicatedState for CountingState {
    fn apply(&mut self, _: MetadataIndex, _: &EncodedRecords) -> io::Result<()> {
        self.0.applied.send_modify(|applied| *applied += 1);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotEncoder {
        Box::new(Bytes::new)
    }

    fn restore(&mut self, _: &Bytes) -> io::Result<()> {
        Ok(())
    }
}

/// A listener that counts accepted connections.
struct CountingListener(Box<dyn Listener>, Arc<Counters>);

impl Listener for CountingListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async {
            let accepted = self.0.accept().await;
            self.1.accepted.send_modify(|accepted| *accepted += 1);
            accepted
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A controller with its own runtime, which stands in for a process. Dropping it kills the controller.
struct Process {
    quorum: Quorum,
    counters: Arc<Counters>,
    /// The worker that writes the Raft log.
    worker: Arc<dyn Worker>,
    runtime: Option<Runtime>,
    _dir: TempDir,
}

impl Process {
    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let with_timeout = async { timeout(TIMEOUT, future).await.expect("the operation timed out") };
        self.runtime.as_ref().expect("the runtime exists until drop").block_on(with_timeout)
    }

    fn is_leader(&self) -> bool {
        self.quorum.leader_term().is_leader
    }

    /// Waits until both peers have connected and this controller has applied a log entry. Before its first entry, a
    /// controller would not start an election if the leader died.
    fn wait_until_connected(&self) {
        self.run(async {
            self.counters.accepted.subscribe().wait_for(|accepted| *accepted >= 2).await.unwrap();
            self.counters.applied.subscribe().wait_for(|applied| *applied >= 1).await.unwrap();
        });
    }

    /// Blocks all writes to the Raft log, like a hung disk, until the returned value is dropped.
    fn block_writes(&self) -> mpsc::SyncSender<()> {
        let (guard, released) = mpsc::sync_channel(0);
        self.run(self.worker.submit(Box::new(move || while released.recv().is_ok() {})));
        guard
    }

    /// Commits an entry, retrying while the new leader does not accept proposals yet.
    fn propose(&self) {
        self.run(async {
            loop {
                match self.quorum.propose(self.quorum.leader_term(), Bytes::from_static(b"records")).await {
                    Ok(_) => return,
                    Err(ProposeError::NotLeader { .. }) => tokio::task::yield_now().await,
                    Err(error) => panic!("{error}"),
                }
            }
        });
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.runtime.take().expect("the runtime exists until drop").shutdown_background();
    }
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

async fn start(
    me: Member,
    listener: Box<dyn Listener>,
    dir: &TempDir,
    counters: &Arc<Counters>,
    worker: Arc<dyn Worker>,
    tuning: RaftTuning,
) -> Quorum {
    let world = dohle::host::world();
    let dir = dir.path().join("metadata");
    let store = world.stores.open(&dir).unwrap();
    let hard_state = HardState::open(&*world.disk, &dir).unwrap();
    let log = RaftLog::open(Arc::clone(&store), Arc::clone(&worker), hard_state).unwrap();
    let quorum = Quorum::start(
        &world,
        ClusterIdentity::default(),
        me,
        log,
        StateMachine::new(store, worker, CountingState(Arc::clone(counters))),
        tuning,
    )
    .await
    .unwrap();
    let control = Server::builder().add_service(peer_services::raft::service(quorum.clone(), |_, _| {}));
    let listener = Box::new(CountingListener(listener, Arc::clone(counters)));
    // Leak the peer port and the crash watcher, so that their tasks run until the runtime shuts down.
    let services = PeerServices {
        control,
        leader: SetOnce::default(),
        broker: SetOnce::default(),
        mirrors: SetOnce::default(),
        reactors: Vec::new(),
    };
    std::mem::forget(PeerPort::open(&world, listener, services, Default::default()));
    std::mem::forget(quorum.spawn_crash_watcher(&world, |_| false));
    quorum
}

/// Bootstraps a quorum of three controllers. The leader is the first element.
fn quorum_of_three() -> Vec<Process> {
    bootstrap_quorum(1, SLOW)
}

/// Bootstraps a quorum of three controllers. `initiators` is how many of them start the bootstrap concurrently.
fn bootstrap_quorum(initiators: usize, tuning: RaftTuning) -> Vec<Process> {
    let world = dohle::host::world();
    let mut members = Vec::new();
    let mut parts = Vec::new();
    for node in 1..=3 {
        let runtime = runtime();
        let listener = runtime.block_on(world.network.listen("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        members.push(Member { node: NodeId(node), directory: DirectoryId(Uuid([node as u8; 16])), address });
        parts.push((runtime, listener));
    }
    let start_one = |((runtime, listener), me): ((Runtime, _), &Member)| {
        let dir = TempDir::new().unwrap();
        let counters = Arc::default();
        let worker = world.executor.worker("raft-log");
        let quorum = runtime.block_on(start(me.clone(), listener, &dir, &counters, Arc::clone(&worker), tuning));
        Process { quorum, counters, worker, runtime: Some(runtime), _dir: dir }
    };
    let mut processes: Vec<Process> = parts.into_iter().zip(&members).map(start_one).collect();
    let bootstraps = processes.iter().take(initiators).map(|process| process.quorum.initialize(members.clone()));
    processes[0].run(try_join_all(bootstraps)).unwrap();
    let leader = wait_for_leader(&processes);
    processes.swap(0, leader);
    processes[0].propose();
    processes.iter().for_each(Process::wait_until_connected);
    processes
}

/// Waits until all controllers agree on a leader among them, and returns its index.
fn wait_for_leader(processes: &[Process]) -> usize {
    let agreed = || {
        let leader = processes.iter().position(Process::is_leader)?;
        let known = |process: &Process| LeaderTerm { is_leader: false, ..process.quorum.leader_term() };
        processes.iter().all(|process| known(process) == known(&processes[leader])).then_some(leader)
    };
    poll_until("all controllers agree on a leader", agreed, Option::is_some).unwrap()
}

#[test]
fn a_dead_leader_is_replaced_before_the_election_timeout() {
    let mut processes = quorum_of_three();
    let killed = Instant::now();
    drop(processes.remove(0));
    let leader = wait_for_leader(&processes);
    processes[leader].propose();
    println!("committed an entry {} ms after the kill", killed.elapsed().as_millis());
}

#[test]
fn concurrent_bootstraps_form_a_single_quorum() {
    // The first vote may split. An election timeout resolves that, and the leader is stable afterwards.
    let tuning = RaftTuning { election_ms: 2_000, ..RaftTuning::default() };
    for _ in 0..3 {
        // The helper checks that the controllers agree on a leader and apply a committed entry.
        drop(bootstrap_quorum(3, tuning));
    }
}

#[test]
fn a_dead_follower_does_not_cause_an_election() {
    let mut processes = quorum_of_three();
    let leader_term = processes[0].quorum.leader_term();
    drop(processes.remove(2));
    processes[0].propose();
    assert_eq!(processes[0].quorum.leader_term(), leader_term);
}

#[test]
fn a_slow_follower_keeps_its_connection() {
    let processes = quorum_of_three();
    let slow = &processes[1];
    let count_reconnects = || {
        let before = (*slow.counters.accepted.borrow(), *slow.counters.applied.borrow());
        // Block the follower's only worker thread for several heartbeats.
        let stall = async { std::thread::sleep(Duration::from_millis(4 * SLOW.heartbeat_ms)) };
        slow.run(async { tokio::spawn(stall).await.unwrap() });
        processes[0].propose();
        slow.run(async { drop(slow.counters.applied.subscribe().wait_for(|applied| *applied > before.1).await) });
        *slow.counters.accepted.borrow() - before.0
    };
    poll_until("the connection outlasts three stalls", || [(); 3].map(|()| count_reconnects()), |new| *new == [0; 3]);
}

#[test]
fn a_stopping_leader_transfers_leadership() {
    let processes = quorum_of_three();
    let before = processes[0].quorum.leader_term();
    let started = Instant::now();
    processes[0].run(processes[0].quorum.transfer_leadership());
    // If the transfer target has a slow disk, the leader may time out waiting for it, but the target still takes over.
    assert!(!processes[0].is_leader() || started.elapsed() >= LEADER_TRANSFER_TIMEOUT);
    let quorum = &processes[1].quorum;
    processes[1].run(async {
        // This follower may not have seen the new term yet.
        let mut leader_term = quorum.leader_term();
        while leader_term.leader.is_none() || leader_term.leader == before.leader {
            assert!(quorum.leader_term_changed(leader_term).await, "Raft stopped unexpectedly");
            leader_term = quorum.leader_term();
        }
    });
    let after = quorum.leader_term();
    assert!(after.term > before.term && after.leader != before.leader, "{before:?}, then {after:?}");
}

#[test]
fn a_leader_that_cannot_reach_a_quorum_steps_down() {
    let mut processes = bootstrap_quorum(1, RaftTuning::default());
    processes.truncate(1);
    poll_until("the leader steps down", || processes[0].quorum.leader_term().leader, Option::is_none);
}

#[test]
fn a_leader_whose_followers_cannot_write_steps_down() {
    let processes = bootstrap_quorum(1, RaftTuning::default());
    let _blocked: Vec<_> = processes[1..].iter().map(Process::block_writes).collect();

    // The followers receive this entry, but never store it.
    let leader = &processes[0];
    let quorum = leader.quorum.clone();
    let proposal = async move { quorum.propose(quorum.leader_term(), Bytes::from_static(b"records")).await };
    leader.run(async { drop(tokio::spawn(proposal)) });

    poll_until("the leader steps down", || leader.is_leader(), |is_leader| !is_leader);
}
