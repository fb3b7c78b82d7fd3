//! The `Records` service, which writes and reads records with the built-in Kafka client, through the relay.
//!
//! ```text
//!   Consume ──► reader task ──chunk, commit token──► caller prints the records
//!                    ▲                                        │
//!                    └────────────── Commit(token) ───────────┘        (only with a group)
//! ```
//!
//! The client's tasks run on a reactor of their own, because they checksum batches, and all callers share the admin
//! port's thread. The reactor starts with the first request. All callers share it too, so readers decompress, search
//! and convert records on workers at which principals take turns.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, MutexGuard, Weak};
use std::task::Context;
use std::time::Duration;

use axum::extract::State;
use axum::middleware::Next;
use futures_util::stream::{self, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::record_decoder::{Part, RecordDecoder};
use super::registry_client::{RegistryClient, RegistryClientFactory};
use super::relay::Relay;
use super::search::Search;
use super::topics::find_topic;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::entropy::Entropy;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::ledger::Charge;
use crate::base::sync::Mutex;
use crate::client::limits::{MAX_READER_BATCH_BYTES, MAX_READER_CHUNK_BYTES};
use crate::client::{
    ClientError, ConsumedRecord, JAVA_BATCH_BYTES, KafkaCluster, NewRecord, ProducerOptions, ReadOptions,
    ReaderWorkers, RecordChunk, RecordWriter, ShareMember, ShareReader, StartPosition, TopicReader, WriteSettings,
};
use crate::grpc::ResponseStream;
use crate::grpc::admin::consume_records_request::Start;
use crate::grpc::admin::records_server::Records;
use crate::grpc::admin::{
    CommitRecordsRequest, CommitRecordsResponse, ConsumeRecordsRequest, ConsumedRecords, ProduceRecordsRequest,
    ProducedRecord, ProducedRecords, RecordHeader, SearchProgress, TopicRecord,
};
use crate::grpc::join_hints;
use crate::grpc::limits::{
    ADMIN_REQUEST_TIMEOUT, ADMIN_STALL_TIMEOUT, MAX_ADMIN_PRODUCE_HEADERS, MAX_ADMIN_PRODUCE_RECORDS,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::{Operation, ResourceType};
use crate::security::Principal;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::lazy_reactor::LazyReactor;

/// `Consume` calls on one node. Each holds a decompressed batch, and a fetch response from each broker.
const MAX_RECORD_READERS: usize = 16;

/// The workers of all readers. With two, a single reader of large batches does not delay the others.
const READER_THREADS: usize = 2;

/// `Produce` calls in progress on one node. Each holds its records in memory. The total also limits the producers that
/// the node keeps for further calls.
const MAX_ADMIN_PRODUCE_CALLS: usize = 16;

/// How often a search reports its progress, so that the caller sees activity even if nothing matches.
const SEARCH_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The delivery timeout of a `Produce` call. With one request that is still in flight, it fits in
/// `ADMIN_REQUEST_TIMEOUT`.
const ADMIN_PRODUCE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a node reuses a caller's producer, so that frequent calls do not each use up a producer id.
const ADMIN_PRODUCER_LIFETIME: Duration = Duration::from_secs(60);

/// The advice for a caller who reads with a group of the wrong type.
const TYPE_HINT: &str = "`dohle group list` shows the type; use --share-group only for a share group";

/// Everything about a caller that affects its permissions: its name, its address, and whether it has the admin token.
type CallerKey = (Principal, IpAddr, bool);

/// The channel on which a reader reports the result of a commit.
type CommitReply = oneshot::Sender<Result<bool, Status>>;

/// The readers that wait for a `Commit` call, by commit token.
type PendingCommits = BTreeMap<String, (Principal, oneshot::Sender<CommitReply>)>;

struct CachedWriter {
    cluster: KafkaCluster,
    writer: RecordWriter,
}

/// Clones share the reactor and the limits, because `offload_produce` needs them too.
#[derive(Clone)]
pub(super) struct RecordsService {
    node: NodeHandle,
    relay: Arc<Relay>,
    registry: Arc<RegistryClientFactory>,
    reactor: Arc<LazyReactor>,
    reader_workers: Arc<FairWorkers>,
    readers: Limiter,
    produce_calls: Limiter,
    /// The writers of recent callers. A writer is reused because partitions remember every producer id for a day.
    writers: Arc<Mutex<BTreeMap<CallerKey, Weak<CachedWriter>>>>,
    commits: Arc<Mutex<PendingCommits>>,
}

/// Runs a `Produce` call on the service's reactor, including the decoding of its message, which may have a million
/// elements. The call takes its permit first, so that few messages wait for the reactor. Other requests pass through.
pub(super) async fn offload_produce(
    State(records): State<RecordsService>,
    mut request: axum::extract::Request,
    next: Next,
) -> axum::response::Response {
    let is_produce = request.uri().path() == "/dohle.admin.v1.Records/Produce";
    let Some(caller) = request.extensions().get::<Caller>().filter(|_| is_produce).cloned() else {
        return next.run(request).await;
    };
    let run = async {
        records.node.state()?; // the reactor must not start before the node has joined its cluster
        request.extensions_mut().insert(Arc::new(records.produce_calls.try_acquire(&caller.principal)?));
        // On an open port, the body has not been received yet, and a frozen caller must not keep the permit.
        let call = records.reactor.call(move || async move { Ok(next.run(request).await) });
        let timed_out = |_| Status::deadline_exceeded("the call timed out; its records may have been written");
        timeout(2 * ADMIN_REQUEST_TIMEOUT, call).await.map_err(timed_out)?
    };
    run.await.unwrap_or_else(Status::into_http)
}

#[tonic::async_trait]
impl Records for RecordsService {
    async fn produce(&self, request: Request<ProduceRecordsRequest>) -> Result<Response<ProducedRecords>, Status> {
        let caller = Caller::of(&request)?;
        let ProduceRecordsRequest { topic, records, .. } = request.get_ref();
        self.check_record_access(
            &caller,
            Operation::Write,
            topic,
            records.iter().filter_map(|record| record.partition),
        )?;
        if records.len() > MAX_ADMIN_PRODUCE_RECORDS {
            return Err(Status::invalid_argument(format!("a call can write {MAX_ADMIN_PRODUCE_RECORDS} records")));
        }
        if records.iter().map(|record| record.headers.len()).sum::<usize>() > MAX_ADMIN_PRODUCE_HEADERS {
            return Err(Status::invalid_argument(format!("a call can write {MAX_ADMIN_PRODUCE_HEADERS} headers")));
        }
        let permit = request.extensions().get::<Arc<Charge>>().cloned(); // from `offload_produce`
        let cluster = self.relay.kafka(&request)?;
        let writers = Arc::clone(&self.writers);
        let key = (caller.principal, caller.address.ip(), caller.is_local_operator);
        let seed = self.node.state()?.world.entropy.next_u64();
        let request = request.into_inner();
        let (reply, response) = oneshot::channel();
        let task = move || async move {
            let (writer, is_cached_here) = find_writer(&writers, key, cluster, seed);
            let result = write(&writer, request).await;
            drop(permit);
            let _ = reply.send(result); // the caller may have disconnected
            if is_cached_here {
                sleep(ADMIN_PRODUCER_LIFETIME).await; // the cache entry is valid while this task holds the writer
            }
        };
        self.reactor.spawn(task).await;
        response.await.map_err(|_| Status::unknown("the node stopped during the write"))?.map(Response::new)
    }

    async fn consume(
        &self,
        request: Request<ConsumeRecordsRequest>,
    ) -> Result<Response<ResponseStream<ConsumedRecords>>, Status> {
        let caller = Caller::of(&request)?;
        let message = request.get_ref();
        self.check_record_access(&caller, Operation::Read, &message.topic, message.partitions.iter().copied())?;
        if !message.group.is_empty() {
            caller.require(&*self.node.image()?, Operation::Read, ResourceType::Group, &message.group)?;
        }
        let options = read_options(message)?;
        let search = Search::from_request(message)?;
        let cluster = self.relay.kafka(&request)?;
        let is_share_group = message.is_share_group;
        let (chunks, mut receiver) = mpsc::channel(1);
        let permit = Arc::new(self.readers.try_acquire(&caller.principal)?);
        let registry = message.decode.then(|| self.registry.client(caller.clone())).transpose()?;
        let task = ReaderTask {
            chunks,
            registry,
            is_share_group,
            workers: ReaderWorkers::Shared(Arc::clone(&self.reader_workers), caller.owner()),
            principal: caller.principal,
            commits: Arc::clone(&self.commits),
            entropy: Arc::clone(&self.node.state()?.world.entropy),
            _permit: Arc::clone(&permit),
        };
        self.reactor.spawn(move || task.run(cluster, options, search)).await;
        let poll = move |context: &mut Context<'_>| {
            let _permit = &permit; // the last chunk can wait here after the task has ended
            receiver.poll_recv(context)
        };
        Ok(Response::new(stream::poll_fn(poll).boxed()))
    }

    async fn commit(&self, request: Request<CommitRecordsRequest>) -> Result<Response<CommitRecordsResponse>, Status> {
        let caller = Caller::of(&request)?;
        self.node.state()?; // a node that is still starting reports that, and not an unknown token
        let CommitRecordsRequest { commit_token, validate_only } = request.into_inner();
        let ended = || Status::failed_precondition("no Consume call of this user is waiting for this commit token");
        let (reply, response) = oneshot::channel();
        {
            let mut commits = lock(&self.commits);
            commits.get(&commit_token).filter(|(owner, _)| *owner == caller.principal).ok_or_else(ended)?;
            if validate_only {
                return Ok(Response::new(CommitRecordsResponse { is_committed: false }));
            }
            let (_, reader) = commits.remove(&commit_token).ok_or_else(ended)?;
            reader.send(reply).map_err(|_| ended())?;
        }
        Ok(Response::new(CommitRecordsResponse { is_committed: response.await.map_err(|_| ended())?? }))
    }
}

impl RecordsService {
    pub fn new(world: &World, node: NodeHandle, relay: Arc<Relay>, registry: Arc<RegistryClientFactory>) -> Self {
        let reader_workers = (0..READER_THREADS).map(|_| world.executor.background_worker("admin-readers"));
        Self {
            node,
            relay,
            registry,
            reactor: Arc::new(LazyReactor::background(world, "admin-records")),
            reader_workers: Arc::new(FairWorkers::new(reader_workers.collect())),
            readers: Limiter::new("record_readers", MAX_RECORD_READERS),
            produce_calls: Limiter::new("concurrent_produce_calls", MAX_ADMIN_PRODUCE_CALLS),
            writers: Arc::default(),
            commits: Arc::default(),
        }
    }

    /// Checks the caller's permission, and that the topic and the partitions exist.
    fn check_record_access(
        &self,
        caller: &Caller,
        operation: Operation,
        name: &str,
        mut partitions: impl Iterator<Item = i32>,
    ) -> Result<(), Status> {
        let image = self.node.image()?;
        caller.require(&image, operation, ResourceType::Topic, name)?;
        let topic = find_topic(&image, caller, name)?;
        if operation == Operation::Write && image.is_internal_topic(name) {
            return Err(Status::invalid_argument(format!("only brokers can write to the internal topic {name}")));
        }
        match partitions.find(|index| topic.partition(PartitionIndex(*index)).is_none()) {
            Some(index) => {
                let message = format!("topic {name} has no partition {index}");
                Err(Status::not_found(join_hints(message, [format!("run `dohle topic describe {name}`")])))
            }
            None => Ok(()),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// Returns the caller's writer, and whether this call has added it to the cache.
fn find_writer(
    writers: &Mutex<BTreeMap<CallerKey, Weak<CachedWriter>>>,
    key: CallerKey,
    cluster: KafkaCluster,
    seed: u64,
) -> (Arc<CachedWriter>, bool) {
    let mut writers = lock(writers);
    writers.retain(|_, writer| writer.strong_count() > 0);
    if let Some(writer) = writers.get(&key).and_then(Weak::upgrade) {
        return (writer, false);
    }
    let options = ProducerOptions {
        delivery_timeout: ADMIN_PRODUCE_TIMEOUT,
        request_timeout: ADMIN_PRODUCE_TIMEOUT / 2,
        batch_bytes: JAVA_BATCH_BYTES,
    };
    let writer = RecordWriter::new(&cluster, options, WriteSettings::default(), seed);
    let writer = Arc::new(CachedWriter { cluster, writer });
    let has_room = writers.len() < MAX_ADMIN_PRODUCE_CALLS;
    if has_room {
        writers.insert(key, Arc::downgrade(&writer));
    }
    (writer, has_room)
}

async fn write(cached: &CachedWriter, request: ProduceRecordsRequest) -> Result<ProducedRecords, Status> {
    let CachedWriter { cluster, writer } = cached;
    let name = Text::from(request.topic);
    let topic = cluster.wait_for_topic(&name, false, ADMIN_PRODUCE_TIMEOUT / 4).await?;
    let route = |record: TopicRecord| {
        let TopicRecord { partition, timestamp_ms, key, value, headers, .. } = record;
        let headers = headers.into_iter().map(|header| (header.key, header.value)).collect();
        let record = NewRecord { timestamp: timestamp_ms.map(WallMillis), key, value, headers };
        (partition.map_or_else(|| writer.choose_partition(&topic, &record), PartitionIndex), record)
    };
    let records: Vec<_> = request.records.into_iter().map(route).collect();
    let mut results: Vec<_> =
        records.iter().map(|(partition, _)| ProducedRecord { partition: partition.0, ..Default::default() }).collect();
    if !request.validate_only {
        for (result, outcome) in results.iter_mut().zip(writer.write(&name, records).await) {
            match outcome {
                Ok(offset) => result.offset = Some(offset.0),
                Err(error) => result.error = Some(error.to_string()),
            }
        }
    }
    Ok(ProducedRecords { records: results })
}

fn read_options(request: &ConsumeRecordsRequest) -> Result<ReadOptions, Status> {
    if !request.group.is_empty() && !request.partitions.is_empty() {
        return Err(Status::invalid_argument("a member of a group cannot choose its partitions"));
    }
    if request.is_share_group && (request.group.is_empty() || request.start.is_some() || request.read_committed) {
        return Err(Status::invalid_argument("a share group needs `group`, and excludes `start` and `read_committed`"));
    }
    let partitions: std::collections::BTreeSet<i32> = request.partitions.iter().copied().collect();
    Ok(ReadOptions {
        topic: Text::from(request.topic.as_str()),
        partitions: partitions.into_iter().map(PartitionIndex).collect(),
        start: match request.start {
            None => StartPosition::Offset(Offset(0)),
            Some(Start::Offset(offset)) => StartPosition::Offset(Offset(offset)),
            Some(Start::BeforeEnd(count)) => StartPosition::BeforeEnd(count),
            // ListOffsets gives negative timestamps other meanings.
            Some(Start::TimestampMs(time)) => StartPosition::Timestamp(WallMillis(time.max(0))),
        },
        group: (!request.group.is_empty()).then(|| Text::from(request.group.as_str())),
        commits_start: false,
        follow: request.follow,
        is_read_committed: request.read_committed,
        max_records: request.max_records.filter(|_| request.search.is_none()), // a search counts its matches
        auto_create: false,
    })
}

enum Reader {
    Topic(Box<TopicReader>),
    Share(Box<ShareReader>),
}

impl Reader {
    async fn next(&mut self) -> Result<Option<RecordChunk>, Status> {
        let (result, wrong_type) = match self {
            Self::Topic(reader) => (reader.next().await, ErrorCode::InconsistentGroupProtocol),
            Self::Share(reader) => (reader.next().await, ErrorCode::GroupIdNotFound),
        };
        result.map_err(|error| match error.code() == Some(wrong_type) {
            true => {
                let message = format!("the group has another type or protocol ({error})");
                Status::failed_precondition(join_hints(message, [TYPE_HINT]))
            }
            false => error.into(),
        })
    }

    async fn commit(&mut self) -> Result<bool, ClientError> {
        match self {
            Self::Topic(reader) => reader.commit().await,
            Self::Share(reader) => reader.commit().await,
        }
    }

    async fn close(self) {
        match self {
            Self::Topic(reader) => reader.close().await,
            Self::Share(reader) => reader.close().await,
        }
    }
}

/// The task that serves one `Consume` call.
struct ReaderTask {
    chunks: mpsc::Sender<Result<ConsumedRecords, Status>>,
    /// Set if the caller wants decoded records.
    registry: Option<RegistryClient>,
    is_share_group: bool,
    workers: ReaderWorkers,
    principal: Principal,
    commits: Arc<Mutex<PendingCommits>>,
    entropy: Arc<dyn Entropy>,
    _permit: Arc<Charge>,
}

impl ReaderTask {
    /// Reads until the end, an error or the caller's disconnection, and then leaves the group.
    async fn run(self, cluster: KafkaCluster, options: ReadOptions, search: Option<Search>) {
        let has_group = options.group.is_some();
        let mut reader = None;
        let read = async {
            let reader = reader.insert(self.open(&cluster, options).await?);
            match search {
                Some(search) => self.search(reader, search).await,
                None => self.read(reader, has_group).await,
            }
        };
        let result = tokio::select! {
            biased;
            () = self.chunks.closed() => Ok(()),
            result = Box::pin(read) => result,
        };
        lock(&self.commits).retain(|_, (_, reader)| !reader.is_closed());
        if let Some(reader) = reader {
            Box::pin(reader.close()).await;
        }
        if let Err(status) = result {
            let _ = self.chunks.send(Err(status)).await; // the caller may have disconnected
        }
    }

    async fn open(&self, cluster: &KafkaCluster, options: ReadOptions) -> Result<Reader, ClientError> {
        let workers = self.workers.clone();
        Ok(match options.group.clone().filter(|_| self.is_share_group) {
            None => Reader::Topic(Box::new(TopicReader::open(cluster, options).await?.with_workers(workers))),
            Some(group) => {
                let member = ShareMember::new(cluster, group, options.topic, self.entropy.uuid().to_string().into());
                Reader::Share(Box::new(ShareReader::new(member, workers, options.follow, options.max_records)))
            }
        })
    }

    async fn read(&self, reader: &mut Reader, has_group: bool) -> Result<(), Status> {
        let mut decoder = self.registry.clone().map(RecordDecoder::new);
        while let Some(chunk) = Box::pin(reader.next()).await? {
            let records = self.workers.compute(move || to_messages(chunk.partition, chunk.records)).await?;
            let mut message = ConsumedRecords { records, ..Default::default() };
            self.decode(&mut message, decoder.as_mut()).await?;
            let (sender, commit) = oneshot::channel();
            if has_group {
                message.commit_token = self.entropy.uuid().to_string();
                lock(&self.commits).insert(message.commit_token.clone(), (self.principal.clone(), sender));
            }
            self.send(message).await?;
            if has_group {
                let reply = wait_for_commit(commit).await?;
                let result = reader.commit().await.map_err(Status::from);
                let _ = reply.send(result.clone()); // the caller may have disconnected
                result?;
            }
        }
        Ok(())
    }

    async fn search(&self, reader: &mut Reader, mut search: Search) -> Result<(), Status> {
        let report = |records, progress| ConsumedRecords { records, progress: Some(progress), ..Default::default() };
        let mut report_at = Instant::now() + SEARCH_PROGRESS_INTERVAL;
        let mut decoder = self.registry.clone().map(RecordDecoder::new);
        'search: while !search.is_finished() {
            // The reader cannot continue after a cancelled call, so the same call is awaited again after each report.
            let mut next = Box::pin(reader.next());
            let chunk = loop {
                let now = Instant::now();
                if search.deadline.is_some_and(|deadline| now >= deadline) {
                    search.progress.is_limit_reached = true;
                    break 'search;
                }
                if now >= report_at {
                    drop(self.chunks.try_send(Ok(report(Vec::new(), search.progress)))); // a slow caller gets fewer
                    report_at = now + SEARCH_PROGRESS_INTERVAL;
                }
                if let Ok(chunk) = timeout_at(report_at, &mut next).await {
                    break chunk?;
                }
            };
            let Some(chunk) = chunk else { break };
            let filter = move || {
                let matches = to_messages(chunk.partition, search.filter(chunk.records));
                (search, matches)
            };
            let (advanced, matches) = self.workers.compute(filter).await;
            search = advanced;
            let records = matches?;
            if !records.is_empty() {
                let mut message = report(records, SearchProgress { is_limit_reached: false, ..search.progress });
                self.decode(&mut message, decoder.as_mut()).await?;
                self.send(message).await?;
            }
            yield_now().await; // lets other readers run, and lets `run` detect a disconnection
        }
        self.send(report(Vec::new(), search.progress)).await
    }

    /// Decodes the records of `message`. JSON can be far larger than a record, so the first records are sent in
    /// separate messages if necessary.
    async fn decode(&self, message: &mut ConsumedRecords, decoder: Option<&mut RecordDecoder>) -> Result<(), Status> {
        let Some(decoder) = decoder else { return Ok(()) };
        let mut json_bytes = 0;
        for mut record in std::mem::take(&mut message.records) {
            if json_bytes > MAX_READER_CHUNK_BYTES {
                let records = std::mem::take(&mut message.records);
                self.send(ConsumedRecords { records, progress: message.progress, ..Default::default() }).await?;
                json_bytes = 0;
            }
            record.decoded_key = decoder.decode(Part::Key, record.key.as_ref()).await;
            record.decoded_value = decoder.decode(Part::Value, record.value.as_ref()).await;
            json_bytes += record.decoded_key.iter().chain(&record.decoded_value).map(|it| it.json.len()).sum::<usize>();
            message.records.push(record);
        }
        Ok(())
    }

    /// Waits until the caller has room. The wait is bounded, because the admin port closes an unread connection.
    async fn send(&self, message: ConsumedRecords) -> Result<(), Status> {
        self.chunks.send(Ok(message)).await.map_err(|_| Status::cancelled("the caller has disconnected"))
    }
}

/// Waits for the caller's `Commit` call. The timeout frees the reader and the group's partitions.
async fn wait_for_commit<T>(commit: oneshot::Receiver<T>) -> Result<T, Status> {
    let seconds = ADMIN_STALL_TIMEOUT.as_secs();
    let timed_out = |_| Status::deadline_exceeded(format!("the records were not committed within {seconds}s"));
    let result = timeout(ADMIN_STALL_TIMEOUT, commit).await.map_err(timed_out)?;
    result.map_err(|_| Status::cancelled("the caller has disconnected"))
}

fn to_messages(partition: PartitionIndex, records: Vec<ConsumedRecord>) -> Result<Vec<TopicRecord>, Status> {
    records.into_iter().map(|record| to_message(partition, record)).collect()
}

fn to_message(partition: PartitionIndex, consumed: ConsumedRecord) -> Result<TopicRecord, Status> {
    let offset = consumed.record.offset.0;
    if consumed.size() > MAX_READER_BATCH_BYTES {
        return Err(Status::resource_exhausted(format!("record {offset} of partition {partition} is too large")));
    }
    let record = consumed.record;
    let headers =
        record.headers.map(|it| RecordHeader { key: String::from_utf8_lossy(&it.key).into_owned(), value: it.value });
    Ok(TopicRecord {
        partition: Some(partition.0),
        offset,
        timestamp_ms: Some(record.timestamp.0),
        key: record.key,
        value: record.value,
        headers: headers.collect(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_reader_does_not_wait_for_a_commit_for_ever() {
        let (_caller, commit) = oneshot::channel::<()>();
        let result = timeout(2 * ADMIN_STALL_TIMEOUT, wait_for_commit(commit)).await.unwrap();
        assert_eq!(result.unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }
}
