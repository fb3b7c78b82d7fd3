//! Measures how far behind the groups are that this broker coordinates, for the metrics and for the findings.
//!
//! ```text
//!   coordinators ──► Measurement::plan ──► one query to each leader ──► Measurement::complete ──► problems
//! ```
//!
//! A measurement starts only on request, and all callers share it. Nothing is counted while clients produce or
//! fetch. `measurement.rs` and `problems.rs` are pure, and run on a worker, because their cost grows with the number of
//! committed offsets.
//!
//! The same task measures how far behind the new replicas of moves are (`moves.rs`), because that also needs a worker
//! and the last measurement. For the same reason, it adds up the replicas on a nearly full disk (`disk_use.rs`),
//! and lists the transactions that hang (`hanging.rs`) and the tiered partitions that are delayed (`tiering.rs`).

mod disk_use;
mod fair_shares;
mod hanging;
mod measurement;
mod moves;
mod problems;
mod tiering;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

pub(super) use measurement::{Measurement, Position, Subscription};
pub(super) use tiering::{TieringDelays, shorten_error};

use crate::base::World;
use crate::base::executor::{Task, Worker};
use crate::base::ids::NodeId;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::broker::{Broker, HostedCoordinator};
use crate::config::key;
use crate::coordinator::group::{GroupActivity, GroupCoordinatorShard};
use crate::coordinator::steps::Page;
use crate::coordinator::transaction::{LongTransaction, TxnCoordinatorShard};
use crate::grpc::controller::GroupsReport;
use crate::grpc::peer::{BacklogQuery, BacklogsReply};
use disk_use::DiskUse;
use fair_shares::truncate_fairly;
use hanging::HangingTransactions;
use measurement::{CoordinatorState, ShareState};
use moves::MoveProgress;
use problems::Thresholds;

/// How long callers share a measurement, so that frequent requests put little load on the leaders.
const MAX_SHARED_AGE: Duration = Duration::from_secs(1);

/// The age up to which a caller that cannot wait for a new measurement gets the last one.
const MAX_FALLBACK_AGE: Duration = Duration::from_secs(120);

/// The share groups that a measurement covers. Each costs a request to the coordinator of its state.
const MAX_SHARE_GROUPS: usize = 500;
const SHARE_STATE_TIMEOUT: Duration = Duration::from_millis(500);

/// A completed measurement, and the problems that it shows.
pub(super) struct GroupLag {
    pub measurement: Measurement,
    pub report: GroupsReport,
    pub moves: MoveProgress,
    pub disk_use: DiskUse,
    pub hanging: HangingTransactions,
    pub tiering: TieringDelays,
    finished_at: Instant,
}

#[derive(Default)]
struct Progress {
    latest: Option<Arc<GroupLag>>,
    is_running: bool,
}

/// Runs one measurement at a time.
pub(crate) struct LagMonitor {
    worker: Arc<dyn Worker>,
    progress: Arc<watch::Sender<Progress>>,
    /// The task of the last measurement. It outlives its callers, so that a slow one still helps the next caller.
    task: Mutex<Option<Task>>,
}

impl LagMonitor {
    pub(super) fn new(world: &World) -> Self {
        let worker = world.executor.background_worker("group-lag");
        Self { worker, progress: Arc::new(watch::Sender::new(Progress::default())), task: Mutex::default() }
    }

    /// Returns a new measurement or, if that takes longer than `max_wait`, the last one.
    pub(super) async fn measure(&self, broker: &Broker, max_wait: Duration) -> Option<Arc<GroupLag>> {
        if let Some(recent) = self.latest(MAX_SHARED_AGE) {
            return Some(recent);
        }
        self.start(broker);
        let mut progress = self.progress.subscribe();
        let finished = async move { drop(progress.wait_for(|progress| !progress.is_running).await) };
        let _ = timeout(max_wait, finished).await;
        self.latest(MAX_FALLBACK_AGE)
    }

    fn latest(&self, max_age: Duration) -> Option<Arc<GroupLag>> {
        self.progress.borrow().latest.clone().filter(|latest| latest.finished_at.elapsed() < max_age)
    }

    fn start(&self, broker: &Broker) {
        let mut task = self.task.lock();
        let was_idle = self.progress.send_if_modified(|progress| !std::mem::replace(&mut progress.is_running, true));
        if was_idle {
            let measurement = run(broker.clone(), Arc::clone(&self.worker), Arc::clone(&self.progress));
            *task = Some(broker.world().executor.spawn("admin.group_lag", Box::pin(measurement)));
        }
    }
}

async fn run(broker: Broker, worker: Arc<dyn Worker>, progress: Arc<watch::Sender<Progress>>) {
    let image = broker.image();
    let thresholds = read_thresholds(&broker);
    let min_free_percent = broker.current_setting::<i64>(key!("dohle.findings.disk.min.free.percent")).unsigned_abs();
    let (state, transactions) = read_coordinators(&broker, thresholds).await;

    let previous = progress.borrow().latest.clone();
    let earlier = previous.clone();
    let now = broker.now();
    let plan = move || Measurement::plan(&image, state, earlier.as_ref().map(|it| &it.measurement), now);
    let (mut measurement, queries) = worker.call(plan).await;
    let replies = query_leaders(&broker, queries).await;

    let wall = broker.world().clock.now();
    let finish = move || {
        measurement.complete(replies, wall);
        let report = problems::report(&measurement, transactions, thresholds);
        let moves = MoveProgress::measure(&broker, previous.as_ref().map(|it| &it.moves), thresholds.move_ms);
        let disk_use = DiskUse::measure(&broker, min_free_percent, previous.as_ref().map(|it| &it.disk_use));
        let hanging = HangingTransactions::find(&broker, previous.as_ref().map(|it| &it.hanging));
        let tiering = TieringDelays::find(&broker, previous.as_ref().map(|it| &it.tiering));
        let finished_at = Instant::now();
        let latest = Some(Arc::new(GroupLag { measurement, report, moves, disk_use, hanging, tiering, finished_at }));
        progress.send_replace(Progress { latest, is_running: false });
    };
    worker.call(finish).await;
}

fn read_thresholds(broker: &Broker) -> Thresholds {
    Thresholds {
        stall_ms: broker.current_setting::<i64>(key!("dohle.findings.group.stall.ms")).unsigned_abs(),
        idle_ms: broker.current_setting::<i64>(key!("dohle.findings.group.idle.ms")).unsigned_abs(),
        transaction_ms: broker.current_setting::<i64>(key!("dohle.findings.transaction.ms")).unsigned_abs(),
        move_ms: broker.current_setting::<i64>(key!("dohle.findings.move.stall.ms")).unsigned_abs(),
    }
}

/// Reads this broker's coordinators on a reactor, because that waits for their locks.
async fn read_coordinators(broker: &Broker, thresholds: Thresholds) -> (CoordinatorState, Vec<LongTransaction>) {
    let Some(reactor) = broker.reactor() else { return Default::default() };
    let broker = broker.clone();
    let read = move || async move {
        let positions = read_all::<GroupCoordinatorShard, _, _, _>(&broker, |it, env, first| it.positions(env, first));
        let positions = positions.await;
        let groups = read_all::<GroupCoordinatorShard, _, _, _>(&broker, |it, env, first| it.activity(env, first));
        let groups = groups.await;
        let shares = read_share_states(&broker, &groups).await;
        let transactions = read_all::<TxnCoordinatorShard, _, _, _>(&broker, move |it, env, first| {
            it.long_transactions(env.wall, thresholds.transaction_ms, first)
        });
        (CoordinatorState { positions, groups, shares }, transactions.await)
    };
    reactor.run_to_completion(read).await.unwrap_or_default()
}

/// Concatenates the lists of all active coordinators of type `C`.
async fn read_all<C, T, K, F>(broker: &Broker, read: F) -> Vec<T>
where
    C: HostedCoordinator,
    T: Send + 'static,
    K: Send + 'static,
    F: Fn(&mut C, &mut C::Env<'_>, Option<&K>) -> Page<T, K> + Copy + Send + Sync + 'static,
{
    let mut items = Vec::new();
    for shard in broker.coordinators().led_shards::<C>() {
        // A coordinator that is still loading may be waiting for a dead broker, so it is skipped.
        if shard.check_active().is_ok() {
            items.extend(shard.read_pages::<T, K, F>(read).await.unwrap_or_default());
        }
    }
    items
}

async fn read_share_states(broker: &Broker, groups: &[GroupActivity]) -> Vec<ShareState> {
    let owner = &Owner::CLUSTER;
    let mut shares: Vec<&GroupActivity> = groups.iter().filter(|group| group.is_share).collect();
    truncate_fairly(&mut shares, MAX_SHARE_GROUPS, |group| &group.owner);
    let summaries = shares.into_iter().map(|group| async move {
        let summary = timeout(SHARE_STATE_TIMEOUT, broker.share_groups().summarize_state(&group.id, owner));
        let (states, _) = summary.await.ok()??;
        let start_offsets = states.into_iter().map(|(key, state)| (key, state.start_offset)).collect();
        Some(ShareState { group: group.id.clone(), owner: group.owner.clone(), start_offsets })
    });
    join_all(summaries).await.into_iter().flatten().collect()
}

/// Sends the queries to all leaders at once, and returns the replies that arrived in time.
async fn query_leaders(broker: &Broker, queries: BTreeMap<NodeId, Vec<BacklogQuery>>) -> Vec<BacklogsReply> {
    let Some(reactor) = broker.reactor() else { return Vec::new() };
    let broker = broker.clone();
    let query = move || async move {
        let calls = queries.into_iter().map(|(leader, partitions)| broker.peers().fetch_backlogs(leader, partitions));
        join_all(calls).await.into_iter().flatten().collect::<Vec<_>>()
    };
    reactor.run_to_completion(query).await.unwrap_or_default()
}
