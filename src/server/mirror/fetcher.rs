//! Fetches from the source. Each source broker has a fetcher of its own, so one that is dead delays no other.
//!
//! A copier requests one partition and waits. A fetcher sends all waiting partitions in one request, those first that
//! have gone longest without records. It fetches the next ones while the disks write what it has just handed out.
//!
//! A partition that is being written misses the next request, and must wait for its response. A request therefore
//! waits at the source only for as long as nothing has arrived, which makes it a long poll once all is quiet.
//!
//! The responses that are arriving are bounded for the whole link (`source.rs`), and those that have been handed out
//! for each disk (`leader.rs`). A response above `MAX_CLIENT_RESPONSE_BYTES` is never read. Its partitions are halved
//! until the one at fault is alone.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::decision::Fetched;
use super::leader::{DiskQueue, Unwritten};
use super::source::{CopiedEpoch, OLD_SOURCE, Source};
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::sync::Mutex;
use crate::client::{BrokerConnection, ClientError, KafkaCluster, LeaderAndEpoch, TopicPartition};
use crate::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData};
use crate::kafka_wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use crate::kafka_wire::{ApiKey, ErrorCode, Records, Text};

/// The first version of Fetch that names topics by id (M1).
const MIN_FETCH_VERSION: i16 = 13;

/// The most source brokers that one mirror fetches from at once.
const MAX_FETCHERS: usize = 256;

/// The bytes that all fetchers of a mirror request together, and the limits for one fetcher and for one partition.
const MAX_LINK_FETCH_BYTES: usize = 64 * 1024 * 1024;
const MAX_FETCH_BYTES: usize = 16 * 1024 * 1024;
const MAX_PARTITION_FETCH_BYTES: i32 = 4 * 1024 * 1024;

/// The memory that a response is charged in addition to its size, for the connection's buffer that it shares.
const RESPONSE_OVERHEAD_BYTES: usize = 64 * 1024;

/// The range of the time for which a request waits for records.
const MIN_WAIT: Duration = Duration::from_millis(10);
const MAX_WAIT: Duration = Duration::from_millis(250);

/// A response with fewer bytes shows that the copy has caught up. The next request then pauses, for a time that grows
/// with the number of partitions, because both sides spend CPU time on each partition of each request.
const BACKLOG_BYTES: usize = 512 * 1024;
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(50);
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// How often a fetcher checks again whether a full disk queue or the byte rate lets it continue.
const RECHECK_INTERVAL: Duration = Duration::from_millis(25);

/// How often a fetcher that waits for a response checks that bytes arrive, and that the leaders have not moved.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long the source may send nothing, and how long a whole response may take on a slow link.
const MAX_SILENCE: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The longest pause that the source's quotas can demand.
const MAX_THROTTLE: Duration = Duration::from_secs(30);

/// A fetcher ends when no partition has needed it for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The timestamps of ListOffsets that select the start and the end of a log.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// A copier's request for one partition.
pub(super) struct PartitionFetch {
    pub partition: TopicPartition,
    pub source_id: TopicId,
    pub offset: Offset,
    pub last_fetched_epoch: Option<LeaderEpoch>,
    /// When the partition last got records.
    pub served_at: Option<Instant>,
    pub disk: Arc<DiskQueue>,
}

/// The result of a fetch for one partition.
pub(super) enum Outcome {
    /// `memory` must be kept for as long as the records are.
    Records {
        fetched: Fetched,
        sent_at: WallMillis,
        memory: Option<Arc<Unwritten>>,
    },
    /// The offset is out of range. The end is missing if the leader is not sure of it yet.
    OutOfRange {
        start: Offset,
        end: Option<Offset>,
    },
    Diverged,
    Corrupt,
    Oversized,
    /// Nothing was learnt, for example because the leader has moved. The fetch can be repeated at once.
    Unanswered,
    Failed(HintedError),
}

/// A fetch that waits for a request or for a response. Dropping it makes its outcome `Unanswered`.
struct PendingFetch {
    fetch: PartitionFetch,
    leader: LeaderAndEpoch,
    /// Whether this partition may be the one that made a response too large.
    is_suspect: bool,
    reply: oneshot::Sender<Outcome>,
}

impl PendingFetch {
    fn key(&self) -> (Uuid, i32) {
        (self.fetch.source_id.0, self.fetch.partition.index.0)
    }

    fn finish(self, outcome: Outcome) {
        let _ = self.reply.send(outcome); // the copier may have been cancelled
    }
}

/// The fetches that wait for one source broker's next request.
#[derive(Default)]
struct FetchQueue {
    waiting: Mutex<Vec<PendingFetch>>,
    wakeup: Notify,
}

/// This broker's connections to the source of one mirror. Dropping it closes them.
pub(super) struct Link {
    world: World,
    pub source: Arc<Source>,
    fetchers: Mutex<BTreeMap<NodeId, (Arc<FetchQueue>, Task)>>,
    fetcher_count: Arc<AtomicUsize>,
    _refresher: Task,
    _reloader: Task,
}

impl Link {
    pub fn new(world: &World, cluster: KafkaCluster) -> Self {
        let source = Arc::new(Source::new(cluster));
        let _refresher = world.executor.spawn("mirror.metadata", Box::pin(Arc::clone(&source).refresh_leaders()));
        let _reloader = world.executor.spawn("mirror.epochs", Box::pin(Arc::clone(&source).reload_epochs()));
        Self {
            world: world.clone(),
            source,
            fetchers: Mutex::default(),
            fetcher_count: Arc::default(),
            _refresher,
            _reloader,
        }
    }

    /// Fetches one partition from its leader at the source.
    pub async fn fetch(&self, fetch: PartitionFetch) -> Outcome {
        let leader = match find_leader(&self.source, &fetch).await {
            Ok(leader) => leader,
            Err(outcome) => return outcome,
        };
        let Some(queue) = self.queue_for(leader.node) else {
            return Outcome::Failed(format!("a broker can fetch from at most {MAX_FETCHERS} source brokers").into());
        };
        let (reply, outcome) = oneshot::channel();
        queue.waiting.lock().push(PendingFetch { fetch, leader, is_suspect: false, reply });
        queue.wakeup.notify_one();
        drop(queue);
        outcome.await.unwrap_or(Outcome::Unanswered)
    }

    /// Returns the queue of a source broker's fetcher, which is started if necessary.
    fn queue_for(&self, node: NodeId) -> Option<Arc<FetchQueue>> {
        let mut fetchers = self.fetchers.lock();
        if let Some((queue, _)) = fetchers.get(&node).filter(|(_, task)| !task.is_finished()) {
            return Some(Arc::clone(queue));
        }
        fetchers.retain(|_, (_, task)| !task.is_finished());
        if fetchers.len() >= MAX_FETCHERS {
            return None;
        }
        let queue = Arc::new(FetchQueue::default());
        let fetcher = Fetcher {
            world: self.world.clone(),
            source: Arc::clone(&self.source),
            node,
            queue: Arc::clone(&queue),
            fetcher_count: Arc::clone(&self.fetcher_count),
            connection: None,
            active_at: Instant::now(),
            paused_until: Instant::now(),
        };
        let task = self.world.executor.spawn("mirror.fetcher", Box::pin(fetcher.run()));
        fetchers.insert(node, (Arc::clone(&queue), task));
        self.fetcher_count.store(fetchers.len(), Ordering::Relaxed);
        Some(queue)
    }
}

/// Returns the leader to which a fetch can be sent, or else the outcome of that fetch.
async fn find_leader(source: &Source, fetch: &PartitionFetch) -> Result<LeaderAndEpoch, Outcome> {
    let leader = source.find_leader(&fetch.partition, fetch.source_id).await.map_err(Outcome::Failed)?;

    // A former leader lacks the latest records, so it would report a divergence that does not exist.
    let Some(copied) = fetch.last_fetched_epoch.filter(|copied| *copied > leader.epoch) else { return Ok(leader) };
    if source.has_lost(CopiedEpoch { partition: fetch.partition.clone(), source_id: fetch.source_id, epoch: copied }) {
        return Err(Outcome::Diverged);
    }
    source.request_refresh();
    let message = format!(
        "the source's leader has the epoch {}, but records of the epoch {copied} have been copied; the source may have \
         been restored from a backup",
        leader.epoch
    );
    Err(Outcome::Failed(message.into()))
}

struct Fetcher {
    world: World,
    source: Arc<Source>,
    node: NodeId,
    queue: Arc<FetchQueue>,
    fetcher_count: Arc<AtomicUsize>,
    connection: Option<BrokerConnection>,
    /// When a partition last had a reason to miss the next request.
    active_at: Instant,
    paused_until: Instant,
}

impl Fetcher {
    async fn run(mut self) {
        while let Some(fetches) = self.next_fetches().await {
            Box::pin(self.serve(fetches)).await;
        }
    }

    /// Waits until a request may be sent, and returns its partitions. Returns `None` if this fetcher is not needed.
    async fn next_fetches(&mut self) -> Option<Vec<PendingFetch>> {
        sleep_until(self.paused_until).await;
        loop {
            let is_idle = self.queue.waiting.lock().is_empty();
            if is_idle {
                // The copiers share this thread, so none can add a fetch between this check and the end of the task.
                let is_woken = timeout(IDLE_TIMEOUT, self.queue.wakeup.notified()).await.is_ok();
                if !is_woken && self.queue.waiting.lock().is_empty() {
                    return None;
                }
                continue;
            }
            let delay = self.source.rate.lock().delay(Instant::now());
            if !delay.is_zero() {
                sleep(delay.min(MAX_WAIT)).await; // the rate may be raised in the meantime
                continue;
            }
            let fetches = take_fetches(&mut self.queue.waiting.lock());
            if !fetches.is_empty() {
                return Some(fetches);
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Sends one request, and hands out its results.
    async fn serve(&mut self, mut fetches: Vec<PendingFetch>) {
        let started = Instant::now();
        let sent_at = self.world.clock.now();
        let request = self.build_request(&fetches);
        let pause = PAUSE_PER_PARTITION.saturating_mul(fetches.len() as u32).clamp(MIN_WAIT, MAX_PAUSE);
        self.paused_until = started + pause;

        let result = tokio::select! {
            biased;
            result = exchange(&self.source.cluster, self.node, &mut self.connection, &request) => result,
            never = release_moved(&self.source, &mut fetches) => match never {},
        };
        let (response, frame_bytes) = match result {
            Ok((response, _)) if response.error_code.is_error() => {
                return self.fail(fetches, &rejection(response.error_code));
            }
            Ok(received) => received,
            Err(ClientError::ResponseTooLarge { .. }) => {
                self.connection = None;
                return isolate(fetches, &mut self.queue.waiting.lock());
            }
            Err(ClientError::UnsupportedVersion { .. }) => return self.fail(fetches, &OLD_SOURCE.into()),
            Err(error) => return self.fail(fetches, &error.into()),
        };

        let out_of_range = self.hand_out(fetches, response, frame_bytes, sent_at);
        if !out_of_range.is_empty() {
            Box::pin(self.list_ranges(out_of_range)).await;
        }
    }

    fn build_request(&self, fetches: &[PendingFetch]) -> FetchRequest {
        // The order of the partitions decides which ones get records, so a topic may be listed more than once.
        let topics = fetches.chunk_by(|a, b| a.fetch.source_id == b.fetch.source_id).map(|same_topic| {
            let partitions = same_topic.iter().map(|pending| FetchPartition {
                partition: pending.fetch.partition.index.0,
                current_leader_epoch: pending.leader.epoch.0,
                fetch_offset: pending.fetch.offset.0,
                last_fetched_epoch: pending.fetch.last_fetched_epoch.map_or(-1, |epoch| epoch.0),
                partition_max_bytes: MAX_PARTITION_FETCH_BYTES,
                ..Default::default()
            });
            let topic_id = same_topic[0].fetch.source_id.0;
            FetchTopic { topic_id, partitions: partitions.collect(), ..Default::default() }
        });

        let link_bytes = self.source.rate.lock().max_fetch_bytes().min(MAX_LINK_FETCH_BYTES);
        let max_bytes = (link_bytes / self.fetcher_count.load(Ordering::Relaxed).max(1)).clamp(1, MAX_FETCH_BYTES);
        let has_left_some_out = !self.queue.waiting.lock().is_empty();
        let max_wait = if has_left_some_out { RECHECK_INTERVAL } else { MAX_WAIT };
        FetchRequest {
            max_wait_ms: self.active_at.elapsed().clamp(MIN_WAIT, max_wait).as_millis() as i32,
            min_bytes: 1,
            max_bytes: max_bytes as i32,
            topics: topics.collect(),
            ..Default::default()
        }
    }

    fn fail(&mut self, fetches: Vec<PendingFetch>, error: &HintedError) {
        self.connection = None;
        self.active_at = Instant::now();
        self.source.request_refresh();
        fetches.into_iter().for_each(|pending| pending.finish(Outcome::Failed(error.clone())));
    }

    /// Gives each partition its part of a response. Returns those whose offset is out of range.
    fn hand_out(
        &mut self,
        fetches: Vec<PendingFetch>,
        response: FetchResponse,
        frame_bytes: usize,
        sent_at: WallMillis,
    ) -> Vec<PendingFetch> {
        let now = Instant::now();
        let parts = || response.responses.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)));
        let bytes: usize = parts().map(|(_, part)| part.records.as_ref().map_or(0, Records::len)).sum();
        self.source.rate.lock().charge(bytes, now);
        if bytes >= BACKLOG_BYTES {
            self.paused_until = now;
        }
        let throttle = Duration::from_millis(u64::try_from(response.throttle_time_ms).unwrap_or(0));
        self.paused_until = self.paused_until.max(now + throttle.min(MAX_THROTTLE));

        // Records are not copied, so those of one partition keep the whole response in memory.
        let memory_bytes = frame_bytes + RESPONSE_OVERHEAD_BYTES;
        let mut charges = Vec::new();
        let mut by_key: BTreeMap<_, _> = fetches.into_iter().map(|pending| (pending.key(), pending)).collect();
        let mut out_of_range = Vec::new();
        let mut has_seen_records = false;
        for (topic, part) in parts() {
            let records = part.records.as_ref().filter(|records| !records.is_empty());
            let is_first = records.is_some() && !std::mem::replace(&mut has_seen_records, true);
            let Some(pending) = by_key.remove(&(topic.topic_id, part.partition_index)) else { continue };
            if records.is_some() || part.error_code.is_error() {
                self.active_at = now;
            }
            let outcome = match part.error_code {
                ErrorCode::None if part.diverging_epoch.end_offset >= 0 => Outcome::Diverged,
                ErrorCode::None if part.high_watermark < 0 || part.preferred_read_replica >= 0 => {
                    Outcome::Failed("the source's leader does not serve the partition itself".into())
                }
                ErrorCode::None => {
                    let memory = records.and_then(|_| charge_once(&mut charges, &pending.fetch.disk, memory_bytes));
                    if records.is_some() && memory.is_none() {
                        continue;
                    }
                    let records = records.map(Records::bytes).cloned().unwrap_or_default();
                    let fetched = Fetched {
                        from: pending.fetch.offset,
                        records,
                        high_watermark: Offset(part.high_watermark),
                        leader_epoch: pending.leader.epoch,
                        is_first,
                    };
                    Outcome::Records { fetched, sent_at, memory }
                }
                ErrorCode::OffsetOutOfRange => {
                    out_of_range.push(pending);
                    continue;
                }
                ErrorCode::CorruptMessage => Outcome::Corrupt,
                _ => self.on_error(&pending, part, &response),
            };
            pending.finish(outcome);
        }
        out_of_range
    }

    /// Handles an error that may pass. It follows the error's hint at a new leader, if there is one (KIP-951).
    fn on_error(&self, pending: &PendingFetch, part: &PartitionData, response: &FetchResponse) -> Outcome {
        let cluster = &self.source.cluster;
        let hinted = &part.current_leader;
        let endpoint = response.node_endpoints.iter().find(|endpoint| endpoint.node_id == hinted.leader_id);
        let endpoint = endpoint.map(|endpoint| (endpoint.host.as_str(), endpoint.port));
        cluster.apply_hint(&pending.fetch.partition, hinted.leader_id, hinted.leader_epoch, endpoint);
        if cluster.leader(&pending.fetch.partition) != Some(pending.leader) {
            return Outcome::Unanswered;
        }
        if part.error_code == ErrorCode::UnknownLeaderEpoch {
            self.source.request_reload();
        }
        self.source.request_refresh();
        Outcome::Failed(rejection(part.error_code))
    }

    /// Queries the offsets of partitions whose fetch was out of range, because the error has none. A leader
    /// lists an end offset only in its own epoch, and only once its high watermark has caught up (KIP-207).
    async fn list_ranges(&mut self, fetches: Vec<PendingFetch>) {
        let Some(connection) = self.connection.clone() else { return };
        let starts = list_offsets(&connection, &fetches, EARLIEST).await;
        let ends = list_offsets(&connection, &fetches, LATEST).await;
        let (starts, ends) = match (starts, ends) {
            (Ok(starts), Ok(ends)) => (starts, ends),
            (Err(error), _) | (_, Err(error)) => return self.fail(fetches, &error.into()),
        };
        for pending in fetches {
            let partition = &pending.fetch.partition;
            let outcome = match starts.get(partition) {
                Some(start) => Outcome::OutOfRange { start: *start, end: ends.get(partition).copied() },
                None => Outcome::Failed(rejection(ErrorCode::OffsetOutOfRange)),
            };
            pending.finish(outcome);
        }
    }
}

fn rejection(code: ErrorCode) -> HintedError {
    HintedError::new(format!("the source rejected a fetch: {code}, {}", code.message()))
}

/// Returns the charge of a response to `disk`, which all partitions on that disk share, unless the disk has no room.
fn charge_once(charges: &mut Vec<Arc<Unwritten>>, disk: &Arc<DiskQueue>, bytes: usize) -> Option<Arc<Unwritten>> {
    if let Some(charge) = charges.iter().find(|charge| charge.is_charged_to(disk)) {
        return Some(Arc::clone(charge));
    }
    if disk.is_overfull() {
        return None;
    }
    let charge = Arc::new(disk.charge(bytes));
    charges.push(Arc::clone(&charge));
    Some(charge)
}

/// Takes the partitions for the next request out of `waiting`, in the order in which they get records.
fn take_fetches(waiting: &mut Vec<PendingFetch>) -> Vec<PendingFetch> {
    waiting.retain(|pending| !pending.reply.is_closed());
    waiting.sort_by_key(|pending| pending.fetch.served_at);
    let suspects = waiting.iter().filter(|pending| pending.is_suspect && !pending.fetch.disk.is_full()).count();
    let limit = if suspects > 0 { suspects.div_ceil(2) } else { usize::MAX };

    let mut taken = Vec::new();
    let mut keys = BTreeSet::new();
    for mut pending in std::mem::take(waiting) {
        if taken.len() >= limit || pending.fetch.disk.is_full() || suspects > 0 && !pending.is_suspect {
            waiting.push(pending);
        } else if keys.insert(pending.key()) {
            taken.push(pending);
        } else {
            // A request can name a partition only once. The second copy of it comes first in the next one.
            pending.fetch.served_at = None;
            waiting.push(pending);
        }
    }
    taken
}

/// Handles the partitions of a response that was too large. Only the first batch of a response can exceed the size
/// that was requested, so exactly one of them is at fault.
fn isolate(mut fetches: Vec<PendingFetch>, waiting: &mut Vec<PendingFetch>) {
    waiting.iter_mut().for_each(|pending| pending.is_suspect = false);
    // A partition that has moved while the response was awaited is missing, so the last one must fail on its own.
    if let [only] = &fetches[..]
        && only.is_suspect
        && let Some(only) = fetches.pop()
    {
        return only.finish(Outcome::Oversized);
    }
    waiting.extend(fetches.into_iter().map(|pending| PendingFetch { is_suspect: true, ..pending }));
}

/// Connects if necessary, sends a request, and waits for as long as the response keeps arriving. Also returns its size.
async fn exchange(
    cluster: &KafkaCluster,
    node: NodeId,
    cached: &mut Option<BrokerConnection>,
    request: &FetchRequest,
) -> Result<(FetchResponse, usize), ClientError> {
    let connection = match cached.clone().filter(BrokerConnection::is_open) {
        Some(connection) => connection,
        None => cached.insert(Box::pin(cluster.dial(node)).await?).clone(),
    };
    let address = || connection.address().to_owned();
    if !connection.supports(ApiKey::Fetch, MIN_FETCH_VERSION) {
        return Err(ClientError::UnsupportedVersion { address: address(), api: ApiKey::Fetch });
    }

    let before = connection.received_bytes();
    let mut response = pin!(connection.send(request, Instant::now() + RESPONSE_TIMEOUT)?.recv());
    loop {
        let received = connection.received_bytes();
        match timeout(MAX_SILENCE, &mut response).await {
            Ok(result) => return Ok((result?, (connection.received_bytes() - before) as usize)),
            Err(_) if connection.received_bytes() > received => {}
            Err(_) => return Err(ClientError::TimedOut { address: address(), after: MAX_SILENCE }),
        }
    }
}

/// Lets the partitions of a slow request go once the source has elected another leader for them.
async fn release_moved(source: &Source, fetches: &mut Vec<PendingFetch>) -> Infallible {
    loop {
        sleep(PROGRESS_INTERVAL).await;
        source.request_refresh();
        // Suspects stay, because the verdict on them depends on who else was in the request.
        let has_moved =
            |pending: &PendingFetch| source.cluster.leader(&pending.fetch.partition) != Some(pending.leader);
        fetches.retain(|pending| pending.is_suspect || !has_moved(pending));
    }
}

/// Returns the offsets that a leader lists without an error.
async fn list_offsets(
    connection: &BrokerConnection,
    fetches: &[PendingFetch],
    timestamp: i64,
) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
    let mut by_topic: BTreeMap<Text, Vec<ListOffsetsPartition>> = BTreeMap::new();
    for PendingFetch { fetch, leader, .. } in fetches {
        by_topic.entry(fetch.partition.topic.clone()).or_default().push(ListOffsetsPartition {
            partition_index: fetch.partition.index.0,
            current_leader_epoch: leader.epoch.0,
            timestamp,
            ..Default::default()
        });
    }
    let topics =
        by_topic.into_iter().map(|(name, partitions)| ListOffsetsTopic { name, partitions, ..Default::default() });
    let request = ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
    let response = connection.send(&request, Instant::now() + MAX_SILENCE)?.recv().await?;
    Ok(select_offsets(fetches, &response))
}

/// Returns the offsets of the requested partitions, under their own names. Every fetcher may keep such a result while
/// it waits, and a name from the response would keep the whole response in memory.
fn select_offsets(fetches: &[PendingFetch], response: &ListOffsetsResponse) -> BTreeMap<TopicPartition, Offset> {
    let mut awaited: BTreeSet<TopicPartition> = fetches.iter().map(|pending| pending.fetch.partition.clone()).collect();
    let mut offsets = BTreeMap::new();
    for topic in &response.topics {
        for part in topic.partitions.iter().filter(|part| !part.error_code.is_error() && part.offset >= 0) {
            let listed = TopicPartition::new(&topic.name, PartitionIndex(part.partition_index));
            if let Some(partition) = awaited.take(&listed) {
                offsets.insert(partition, Offset(part.offset));
            }
        }
    }
    offsets
}

#[cfg(test)]
mod tests {
    use tokio::time::interval;

    use super::*;
    use crate::base::executor::tests::QueuedJobs;
    use crate::client::tests::broker::{MockBrokers, TOPIC, TOPIC_ID};
    use crate::client::tests::cluster;
    use crate::kafka_wire::messages::list_offsets::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};

    fn new_disk() -> Arc<DiskQueue> {
        Arc::new(DiskQueue::new(Arc::new(QueuedJobs::default()), Arc::new(QueuedJobs::default())))
    }

    /// Adds a fetch of the partition `index` to `waiting`, and returns the receiver of its outcome.
    fn add(waiting: &mut Vec<PendingFetch>, index: i32, disk: &Arc<DiskQueue>) -> oneshot::Receiver<Outcome> {
        let fetch = PartitionFetch {
            partition: TopicPartition::new(&Text::from_static("orders"), PartitionIndex(index)),
            source_id: TopicId(Uuid([1; 16])),
            offset: Offset(0),
            last_fetched_epoch: None,
            served_at: None,
            disk: Arc::clone(disk),
        };
        let (reply, outcome) = oneshot::channel();
        let leader = LeaderAndEpoch { node: NodeId(1), epoch: LeaderEpoch(0) };
        waiting.push(PendingFetch { fetch, leader, is_suspect: false, reply });
        outcome
    }

    fn indexes(fetches: &[PendingFetch]) -> Vec<i32> {
        fetches.iter().map(|pending| pending.key().1).collect()
    }

    #[test]
    fn a_partition_that_was_served_comes_last_and_a_full_disk_waits() {
        let (disk, slow_disk) = (new_disk(), new_disk());
        let mut waiting = Vec::new();
        let _outcomes = [add(&mut waiting, 0, &disk), add(&mut waiting, 1, &slow_disk), add(&mut waiting, 2, &disk)];
        drop(add(&mut waiting, 3, &disk));
        waiting[0].fetch.served_at = Some(Instant::now());

        let unwritten = slow_disk.charge(1 << 30);
        assert_eq!(indexes(&take_fetches(&mut waiting)), [2, 0]);
        drop(unwritten);
        assert_eq!(indexes(&take_fetches(&mut waiting)), [1]);
    }

    #[test]
    fn only_the_partition_that_makes_a_response_too_large_fails() {
        let disk = new_disk();
        for culprit in 0..7 {
            let mut waiting = Vec::new();
            let mut outcomes: Vec<_> = (0..7).map(|index| add(&mut waiting, index, &disk)).collect();
            for _ in 0..6 {
                let fetches = take_fetches(&mut waiting);
                if indexes(&fetches).contains(&culprit) {
                    isolate(fetches, &mut waiting);
                }
            }
            let is_oversized = |index: &i32| matches!(outcomes[*index as usize].try_recv(), Ok(Outcome::Oversized));
            assert_eq!((0..7).filter(is_oversized).collect::<Vec<_>>(), [culprit]);
        }
    }

    #[test]
    fn listed_offsets_keep_nothing_else_of_their_response() {
        let mut fetches = Vec::new();
        let _outcome = add(&mut fetches, 1, &new_disk());
        let list = |partition_index| ListOffsetsPartitionResponse { partition_index, offset: 7, ..Default::default() };
        let name = Text::from("orders".to_owned());
        let partitions = (0..3).map(list).collect();
        let topic = ListOffsetsTopicResponse { name: name.clone(), partitions, ..Default::default() };
        let response = ListOffsetsResponse { topics: vec![topic], ..Default::default() };

        let offsets = select_offsets(&fetches, &response);
        assert_eq!(offsets, BTreeMap::from([(fetches[0].fetch.partition.clone(), Offset(7))]));
        assert!(offsets.keys().all(|partition| partition.topic.as_bytes().as_ptr() != name.as_bytes().as_ptr()));
    }

    #[test]
    fn responses_that_arrive_together_cannot_pile_up_on_a_disk() {
        let disk = new_disk();
        let held: Vec<_> = (0..MAX_FETCHERS).filter_map(|_| charge_once(&mut Vec::new(), &disk, 64 << 20)).collect();
        assert_eq!(held.len(), 3);
    }

    /// Returns whether a copy whose last batch is from the source's epoch 7 is found to diverge within a minute.
    async fn is_found_diverged(brokers: &MockBrokers) -> bool {
        let source = Arc::new(Source::new(cluster(brokers)));
        source.set_topics(BTreeSet::from([TOPIC]));
        let executor = brokers.runtime().executor;
        let _refresher = executor.spawn("refresher", Box::pin(Arc::clone(&source).refresh_leaders()));
        let _reloader = executor.spawn("reloader", Box::pin(Arc::clone(&source).reload_epochs()));
        let fetch = PartitionFetch {
            partition: TopicPartition::new(&TOPIC, PartitionIndex(0)),
            source_id: TopicId(TOPIC_ID),
            offset: Offset(1),
            last_fetched_epoch: Some(LeaderEpoch(7)),
            served_at: None,
            disk: new_disk(),
        };
        let mut retries = interval(Duration::from_secs(1));
        for _ in 0..60 {
            retries.tick().await;
            if matches!(find_leader(&source, &fetch).await, Err(Outcome::Diverged)) {
                return true;
            }
        }
        false
    }

    #[tokio::test(start_paused = true)]
    async fn m3_a_partition_stops_once_all_replicas_have_forgotten_its_epoch() {
        for (epoch, is_replica_down, expected) in [(7, false, false), (5, true, false), (5, false, true)] {
            let brokers = MockBrokers::new();
            brokers.set_epoch(epoch);
            if is_replica_down {
                brokers.stop(2);
            }
            assert_eq!(is_found_diverged(&brokers).await, expected, "epoch {epoch}, down: {is_replica_down}");
        }
    }
}
