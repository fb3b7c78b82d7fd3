//! Tests that a broker withholds its heartbeats exactly while a hung disk call may be blocking its task thread.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::executor::{BoxFuture, Executor, FailureSignal, Job, Reactor, Task, Worker};
use dohle::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, NodeId, Uuid};
use dohle::broker::{BrokerIdentity, RunningBroker};
use dohle::config::{RawSetting, Roles};
use dohle::controller::codec::{encode_rejection, encode_reply};
use dohle::controller::{Command, Rejection, RejectionCode, Reply};
use dohle::grpc::controller as proto;
use dohle::metadata::record::FeatureLevel;
use dohle::metadata::{Image, MetadataRecord};
use dohle::server::peer_port::PeerPort;
use proto::feed_frame::Frame;
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::{CommandHandler, MockController, Script, identity, next_entry, progress, serve};
use crate::controller::registration;
use crate::process::TIMEOUT;

/// The shortest deadline that the setting allows, and one that no test reaches.
const SHORT_DEADLINE_MS: u64 = 100;
const LONG_DEADLINE_MS: u64 = 3_600_000;

/// A pause of this length shows that the heartbeats have stopped, because ten of them are due in it.
const SILENCE: Duration = Duration::from_secs(2);

/// An executor that never runs the probe of one disk, which counts as a call that hangs.
struct HangingExecutor {
    inner: Arc<dyn Executor>,
    disk: PathBuf,
    /// Whether the periodic checkpoints may run, on any disk.
    allows_checkpoints: watch::Sender<bool>,
    is_probe_submitted: watch::Sender<bool>,
    checkpoint_workers: AtomicUsize,
    task_thread: OnceLock<Arc<dyn Reactor>>,
}

impl Executor for HangingExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        self.inner.spawn(name, future)
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        self.inner.worker(name)
    }

    fn disk_worker(&self, name: &'static str, dir: &Path) -> Arc<dyn Worker> {
        let inner = self.inner.worker(name);
        if name != "log-checkpoint" {
            return inner;
        }
        // A disk has two workers of this name. The first writes the checkpoints, and the second runs the probes.
        let is_probe = self.checkpoint_workers.fetch_add(1, Ordering::Relaxed) % 2 == 1;
        if !is_probe {
            let is_released = self.allows_checkpoints.clone();
            return Arc::new(HeldWorker { inner, has_job: watch::Sender::new(false), is_released });
        }
        if dir != self.disk.as_path() {
            return inner;
        }
        Arc::new(HeldWorker { inner, has_job: self.is_probe_submitted.clone(), is_released: watch::Sender::new(false) })
    }

    fn cores(&self) -> usize {
        self.inner.cores()
    }

    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        let reactor = self.inner.reactor(name);
        if name == "broker-tasks" {
            self.task_thread.get_or_init(|| Arc::clone(&reactor));
        }
        reactor
    }

    fn failure(&self) -> &FailureSignal {
        self.inner.failure()
    }
}

struct HeldWorker {
    inner: Arc<dyn Worker>,
    has_job: watch::Sender<bool>,
    is_released: watch::Sender<bool>,
}

impl Worker for HeldWorker {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        self.has_job.send_replace(true);
        Box::pin(async move {
            let mut is_released = self.is_released.subscribe();
            is_released.wait_for(|is_released| *is_released).await.map(drop).unwrap();
            self.inner.submit(job).await;
        })
    }
}

/// A broker with two disks. A call to the second one hangs, and node 2 is active and could take over.
struct Fixture {
    _running: RunningBroker,
    executor: Arc<HangingExecutor>,
    heartbeats: watch::Receiver<()>,
    has_reported_failure: watch::Receiver<bool>,
    _port: PeerPort,
    _dir: TempDir,
}

impl Fixture {
    async fn start(deadline_ms: u64) -> Self {
        let dir = TempDir::new().unwrap();
        let (on_heartbeat, mut heartbeats) = watch::channel(());
        let (on_failure, has_reported_failure) = watch::channel(false);
        let controller = MockController {
            scripts: Arc::new(Mutex::new([register_two_brokers(&dir)].into_iter().collect())),
            current: Mutex::default(),
            on_request: super::by_command(accept_only_registration(on_failure)),
            heartbeats: on_heartbeat,
        };
        let world = dohle::host::world();
        let (port, address) = serve(&world, controller).await;

        let executor = Arc::new(HangingExecutor {
            inner: Arc::clone(&world.executor),
            disk: dir.path().join("second"),
            allows_checkpoints: watch::Sender::new(false),
            is_probe_submitted: watch::Sender::new(false),
            checkpoint_workers: AtomicUsize::new(0),
            task_thread: OnceLock::new(),
        });
        let world = World { executor: Arc::<HangingExecutor>::clone(&executor), ..world };
        let log_dirs = vec![dir.path().join("first"), executor.disk.clone()];
        let identity = BrokerIdentity { log_dirs, ..identity(&dir, vec![address]) };
        let deadline = RawSetting::from_set_arg(&format!("dohle.log.dir.stall.timeout.ms={deadline_ms}")).unwrap();
        let (settings, _) = dohle::config::load(None, [], &[deadline]);
        let running = RunningBroker::start(&world, identity, &settings, &[]).unwrap();

        let applied = timeout(TIMEOUT, running.broker.wait_for_index(MetadataIndex(8))).await;
        applied.expect("the broker should apply the metadata");

        // The watchdog starts no probe of a disk that has failed, so the call must hang before a test fails the disk.
        let mut is_probe_submitted = executor.is_probe_submitted.subscribe();
        let submitted = timeout(TIMEOUT, is_probe_submitted.wait_for(|is_submitted| *is_submitted));
        submitted.await.expect("the watchdog should probe the disk").map(drop).unwrap();

        // The registration may use a connection that the task thread drives, so it must end before a test blocks that.
        timeout(TIMEOUT, heartbeats.changed()).await.expect("the broker should start its heartbeats").unwrap();
        Self { _running: running, executor, heartbeats, has_reported_failure, _port: port, _dir: dir }
    }

    /// Blocks the task thread, as the lock of a partition would, until the returned value is dropped.
    async fn block_task_thread(&self) -> SyncSender<()> {
        let (started, has_started) = oneshot::channel();
        let (release, released) = sync_channel::<()>(1);
        let block = async move {
            started.send(()).unwrap();
            let _ = released.recv(); // nothing is ever sent
        };
        self.executor.task_thread.get().unwrap().run(Box::new(move || Box::pin(block))).await;
        has_started.await.unwrap();
        release
    }

    /// Waits for five new heartbeats, which take much longer than the short deadline.
    async fn expect_heartbeats(&mut self) {
        self.heartbeats.borrow_and_update();
        for _ in 0..5 {
            timeout(TIMEOUT, self.heartbeats.changed()).await.expect("the broker should send heartbeats").unwrap();
        }
    }

    async fn expect_silence(&mut self) {
        let pause = async { while let Ok(Ok(())) = timeout(SILENCE, self.heartbeats.changed()).await {} };
        timeout(TIMEOUT, pause).await.expect("the broker should withhold its heartbeats");
    }
}

/// Returns a feed that registers node 1 at index 7, and makes node 2 active at index 8.
fn register_two_brokers(dir: &TempDir) -> Script {
    let own = Box::new(identity(dir, Vec::new()).registration);
    let at = WallMillis(0);
    let first = vec![
        MetadataRecord::NodeIdAllocated { node: NodeId(1), directory: own.directories[0] },
        MetadataRecord::NodeRegistered { node: NodeId(1), epoch: BrokerEpoch(7), at, registration: own },
    ];
    let directory = DirectoryId(Uuid([2; 16]));
    let other = Box::new(registration(2, directory, Roles { controller: false, broker: true }));
    let second = vec![
        MetadataRecord::NodeIdAllocated { node: NodeId(2), directory },
        MetadataRecord::NodeRegistered { node: NodeId(2), epoch: BrokerEpoch(8), at, registration: other },
        MetadataRecord::NodeUnfenced { node: NodeId(2), epoch: BrokerEpoch(8) },
    ];
    let mut image = Image::default();
    let entries = vec![
        next_entry(&mut image, MetadataIndex(7), FeatureLevel::default(), first),
        next_entry(&mut image, MetadataIndex(8), FeatureLevel::default(), second),
    ];
    Script { frames: vec![Frame::Batches(proto::Batches { entries }), progress(false)], disconnects: false }
}

/// Returns a handler that rejects all reports, and sets `on_failure` if one of them lists a failed disk.
fn accept_only_registration(on_failure: watch::Sender<bool>) -> CommandHandler {
    Arc::new(move |command: Command| -> BoxFuture<'static, _> {
        if matches!(&command, Command::ReportLogDirs(report) if !report.failed.is_empty()) {
            on_failure.send_replace(true);
        }
        let result = match command {
            Command::Register(_) => encode_reply(&Reply::Registered { epoch: BrokerEpoch(7) }),
            _ => proto::submit_reply::Result::Rejection(encode_rejection(&Rejection {
                code: RejectionCode::InvalidRequest,
                message: "the mock controller accepts only registrations".to_owned(),
            })),
        };
        Box::pin(ready(Ok(proto::SubmitReply { index: 8, result: Some(result) })))
    })
}

/// Tenants can keep the task thread busy, and must not be able to get a broker fenced that way.
#[tokio::test]
async fn a_busy_task_thread_alone_does_not_stop_the_heartbeats() {
    let mut fixture = Fixture::start(LONG_DEADLINE_MS).await;
    let _blocked = fixture.block_task_thread().await;
    fixture.expect_heartbeats().await;
}

#[tokio::test]
async fn a_stalled_disk_stops_the_heartbeats_only_while_the_task_thread_is_blocked() {
    let mut fixture = Fixture::start(SHORT_DEADLINE_MS).await;
    fixture.expect_heartbeats().await;

    let blocked = fixture.block_task_thread().await;
    fixture.expect_silence().await;
    drop(blocked);
    fixture.expect_heartbeats().await;
}

/// A failed disk no longer counts as stalled, but its calls can still hang.
#[tokio::test]
async fn a_hung_call_on_a_failed_disk_stops_the_heartbeats_too() {
    let mut fixture = Fixture::start(SHORT_DEADLINE_MS).await;

    // The disk's checkpoint lacks the latest metadata index, so the broker writes it, and fails. Nothing can have saved
    // that index earlier, because only the periodic checkpoints take note of it.
    std::fs::rename(&fixture.executor.disk, fixture.executor.disk.with_file_name("unmounted")).unwrap();
    fixture.executor.allows_checkpoints.send_replace(true);
    let reported = fixture.has_reported_failure.wait_for(|has_reported| *has_reported);
    timeout(TIMEOUT, reported).await.expect("the disk should fail").map(drop).unwrap();
    fixture.expect_heartbeats().await;

    let blocked = fixture.block_task_thread().await;
    fixture.expect_silence().await;
    drop(blocked);
    fixture.expect_heartbeats().await;
}
