//! Three controllers on loopback sockets, with timers so slow that only evidence can elect in time.
//!
//! Each has a runtime of its own, so that dropping it is the death of a process: its sockets close, its port refuses.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dohle::base::executor::BoxFuture;
use dohle::base::ids::{ClusterIdentity, DirectoryId, MetadataIndex, NodeId, Uuid};
use dohle::base::limits::HAND_OVER_MS_MAX;
use dohle::base::network::{Connection, Listener};
use dohle::quorum::{
    Encode, Facts, HardState, LeaderTerm, Machine, Member, ProposeError, Quorum, RaftLog, SetOnce, State, Tuning,
};
use dohle::server::grpc;
use dohle::server::peer::{PeerPort, PeerServices};
use futures_util::future::try_join_all;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Server;

use crate::process::{TIMEOUT, look_until};

/// Election timeouts far beyond [`TIMEOUT`], so that no test can pass because one of them expired.
const SLOW: Tuning = Tuning {
    heartbeat_ms: 60,
    election_ms: 2_400_000,
    request_ms: 1_000,
    snapshot_after_entries: 100_000,
    kept_entries: 200_000,
};

/// What is seen of a controller from outside.
#[derive(Default)]
struct Seen {
    accepted: watch::Sender<usize>,
    applied: watch::Sender<usize>,
}

/// A state that only counts.
struct Counted(Arc<Seen>);

impl State for Counted {
    fn apply(&mut self, _: MetadataIndex, _: &Facts) -> io::Result<()> {
        self.0.applied.send_modify(|applied| *applied += 1);
        Ok(())
    }

    fn snapshot(&self) -> Encode {
        Box::new(Bytes::new)
    }

    fn restore(&mut self, _: &Bytes) -> io::Result<()> {
        Ok(())
    }
}

/// A port that counts who comes.
struct Counting(Box<dyn Listener>, Arc<Seen>);

impl Listener for Counting {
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

/// One controller's process. Dropping it kills it.
struct Process {
    quorum: Quorum,
    seen: Arc<Seen>,
    runtime: Option<Runtime>,
    _folder: TempDir,
}

impl Process {
    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let within = async { timeout(TIMEOUT, future).await.expect("done long before any timer") };
        self.runtime.as_ref().expect("it is not dropped yet").block_on(within)
    }

    fn leads(&self) -> bool {
        self.quorum.leader_term().is_ours
    }

    /// Waits until both others hold a connection to it, and it has applied something: a voter stands only against a
    /// leader of whom it has an entry.
    fn until_warm(&self) {
        self.run(async {
            self.seen.accepted.subscribe().wait_for(|accepted| *accepted >= 2).await.unwrap();
            self.seen.applied.subscribe().wait_for(|applied| *applied >= 1).await.unwrap();
        });
    }

    /// Has something committed. A term that has just begun may not take it yet.
    fn propose(&self) {
        self.run(async {
            loop {
                match self.quorum.propose(self.quorum.leader_term(), Bytes::from_static(b"facts")).await {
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
        self.runtime.take().expect("it is dropped once").shutdown_background();
    }
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

async fn start(me: Member, listener: Box<dyn Listener>, folder: &TempDir, seen: &Arc<Seen>, tuning: Tuning) -> Quorum {
    let world = dohle::host::world();
    let folder = folder.path().join("metadata");
    let store = world.stores.open(&folder).unwrap();
    let worker = world.executor.worker("raft-log");
    let floor = HardState::open(&*world.disk, &folder).unwrap();
    let log = RaftLog::open(Arc::clone(&store), Arc::clone(&worker), floor).unwrap();
    let quorum = Quorum::start(
        &world,
        ClusterIdentity::default(),
        me,
        log,
        Machine::new(store, worker, Counted(Arc::clone(seen))),
        tuning,
    )
    .await
    .unwrap();
    let control = Server::builder().add_service(grpc::raft::service(quorum.clone(), |_, _| {}));
    let listener = Box::new(Counting(listener, Arc::clone(seen)));
    // Both run for as long as the runtime does.
    let services =
        PeerServices { control, leading: SetOnce::default(), broker: SetOnce::default(), reactors: Vec::new() };
    std::mem::forget(PeerPort::open(&world, listener, services));
    std::mem::forget(quorum.hasten(&world));
    quorum
}

/// Founds a quorum of three; the one that leads it comes first.
fn quorum_of_three() -> Vec<Process> {
    quorum_founded_by(1, SLOW)
}

/// The same, founded by so many of them at once.
fn quorum_founded_by(founders: usize, tuning: Tuning) -> Vec<Process> {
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
        let folder = TempDir::new().unwrap();
        let seen = Arc::default();
        let quorum = runtime.block_on(start(me.clone(), listener, &folder, &seen, tuning));
        Process { quorum, seen, runtime: Some(runtime), _folder: folder }
    };
    let mut processes: Vec<Process> = parts.into_iter().zip(&members).map(start_one).collect();
    let founding = processes.iter().take(founders).map(|process| process.quorum.found(members.clone()));
    processes[0].run(try_join_all(founding)).unwrap();
    let leader = until_led(&processes);
    processes.swap(0, leader);
    processes[0].propose();
    processes.iter().for_each(Process::until_warm);
    processes
}

/// Waits until all of them know the same leader, who is one of them, and says which.
fn until_led(processes: &[Process]) -> usize {
    let agreed = || {
        let leader = processes.iter().position(Process::leads)?;
        let known = |process: &Process| LeaderTerm { is_ours: false, ..process.quorum.leader_term() };
        processes.iter().all(|process| known(process) == known(&processes[leader])).then_some(leader)
    };
    look_until("all know one leader", agreed, Option::is_some).unwrap()
}

#[test]
fn a_leader_that_dies_is_replaced_by_evidence_long_before_any_timer() {
    let mut processes = quorum_of_three();
    let killed = Instant::now();
    drop(processes.remove(0));
    let leader = until_led(&processes);
    processes[leader].propose();
    println!("accepted again {} ms after the kill", killed.elapsed().as_millis());
}

#[test]
fn a_quorum_that_all_members_found_at_once_is_one() {
    // Their first votes may split; time solves that, and then the leader stays.
    let patient = Tuning { election_ms: 2_000, ..Tuning::default() };
    for _ in 0..3 {
        // They agree on a leader, and all apply what it has committed.
        drop(quorum_founded_by(3, patient));
    }
}

#[test]
fn a_follower_that_dies_unseats_nobody() {
    let mut processes = quorum_of_three();
    let leader_term = processes[0].quorum.leader_term();
    drop(processes.remove(2));
    processes[0].propose();
    assert_eq!(processes[0].quorum.leader_term(), leader_term);
}

#[test]
fn a_follower_that_answers_late_keeps_its_connection() {
    let processes = quorum_of_three();
    let slow = &processes[1];
    let dialled_anew = || {
        let before = (*slow.seen.accepted.borrow(), *slow.seen.applied.borrow());
        // Its only worker stands still for some heartbeats.
        let stall = async { std::thread::sleep(Duration::from_millis(4 * SLOW.heartbeat_ms)) };
        slow.run(async { tokio::spawn(stall).await.unwrap() });
        processes[0].propose();
        slow.run(async { drop(slow.seen.applied.subscribe().wait_for(|applied| *applied > before.1).await) });
        *slow.seen.accepted.borrow() - before.0
    };
    look_until("the connection outlasts three stalls", || [(); 3].map(|()| dialled_anew()), |new| *new == [0; 3]);
}

#[test]
fn a_leader_that_stops_lets_another_lead_first() {
    let processes = quorum_of_three();
    let before = processes[0].quorum.leader_term();
    let asked = Instant::now();
    processes[0].run(processes[0].quorum.hand_over());
    // It does not wait long for an heir whose disk is slow, who takes over all the same.
    assert!(!processes[0].leads() || asked.elapsed() >= Duration::from_millis(HAND_OVER_MS_MAX));
    let quorum = &processes[1].quorum;
    processes[1].run(async {
        // It may not have heard of the other's term yet.
        let mut leader_term = quorum.leader_term();
        while leader_term.leader.is_none() || leader_term.leader == before.leader {
            assert!(quorum.leader_term_changed(leader_term).await, "Raft runs on");
            leader_term = quorum.leader_term();
        }
    });
    let after = quorum.leader_term();
    assert!(after.term > before.term && after.leader != before.leader, "{before:?}, then {after:?}");
}

#[test]
fn a_leader_that_cannot_reach_a_quorum_steps_down() {
    let mut processes = quorum_founded_by(1, Tuning::default());
    processes.truncate(1);
    look_until("no leader is left", || processes[0].quorum.leader_term().leader, Option::is_none);
}
