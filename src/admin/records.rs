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
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use super::handle::NodeHandle;
use super::record_encoder::{EncodingReport, encode_records};
use super::record_stream::{CommitCall, PendingCommits, ReaderTask};
use super::registry_client::RegistryClientFactory;
use super::relay::{Relay, TakesPositions};
use super::search::Search;
use super::topics::find_topic;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::fair_workers::FairWorkers;
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::ledger::Charge;
use crate::base::sync::Mutex;
use crate::client::{
    Acknowledgement, EndPosition, JAVA_BATCH_BYTES, KafkaCluster, NewRecord, ProducerOptions, ReadOptions,
    ReaderWorkers, RecordWriter, StartPosition, WriteSettings,
};
use crate::grpc::ResponseStream;
use crate::grpc::admin::consume_records_request::{Start, Until};
use crate::grpc::admin::records_server::Records;
use crate::grpc::admin::{
    CommitRecordsRequest, CommitRecordsResponse, ConsumeRecordsRequest, ConsumedRecords, ProduceRecordsRequest,
    ProducedRecord, ProducedRecords, ShareOutcome, TopicRecord,
};
use crate::grpc::join_hints;
use crate::grpc::limits::{ADMIN_REQUEST_TIMEOUT, MAX_ADMIN_PRODUCE_HEADERS, MAX_ADMIN_PRODUCE_RECORDS};
use crate::kafka_wire::Text;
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

/// The delivery timeout of a `Produce` call. With one request that is still in flight, it fits in
/// `ADMIN_REQUEST_TIMEOUT`.
const ADMIN_PRODUCE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a node reuses a caller's producer, so that frequent calls do not each use up a producer id.
const ADMIN_PRODUCER_LIFETIME: Duration = Duration::from_secs(60);

/// Everything about a caller that affects its permissions: its name, its address, and whether it has the admin token.
type CallerKey = (Principal, IpAddr, bool);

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
        let key = (caller.principal.clone(), caller.address.ip(), caller.is_local_operator);
        let seed = self.node.state()?.world.entropy.next_u64();
        let mut request = request.into_inner();
        let mut report = EncodingReport::default();
        if request.key_schema.is_some() || request.value_schema.is_some() {
            let registry = self.registry.client(caller)?;
            report = Box::pin(encode_records(&registry, &mut request)).await?;
        }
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
        let results = response.await.map_err(|_| Status::unknown("the node stopped during the write"))??;
        Ok(Response::new(report.into_reply(results)))
    }

    async fn consume(
        &self,
        mut request: Request<ConsumeRecordsRequest>,
    ) -> Result<Response<ResponseStream<ConsumedRecords>>, Status> {
        let caller = Caller::of(&request)?;
        if !request.get_ref().group.is_empty() && !request.get_ref().is_share_group {
            request.extensions_mut().insert(TakesPositions);
        }
        let message = request.get_ref();
        self.check_record_access(&caller, Operation::Read, &message.topic, message.partitions.iter().copied())?;
        if !message.group.is_empty() {
            caller.require(&*self.node.image()?, Operation::Read, ResourceType::Group, &message.group)?;
        }
        let options = read_options(message)?;
        let search = Search::from_request(message)?;
        let cluster = self.relay.kafka(&request)?;
        let until = end_position(message)?;
        let share_outcome = share_outcome(message)?;
        let (chunks, mut receiver) = mpsc::channel(1);
        let permit = Arc::new(self.readers.try_acquire(&caller.principal)?);
        let registry = message.decode.then(|| self.registry.client(caller.clone())).transpose()?;
        let task = ReaderTask {
            chunks,
            topic: options.topic.clone(),
            until,
            registry,
            share_outcome,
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
        let CommitRecordsRequest { commit_token, validate_only, before_offset } = request.into_inner();
        let ended = || Status::failed_precondition("no Consume call of this user is waiting for this commit token");
        if before_offset.is_some_and(|offset| offset < 0) {
            return Err(Status::invalid_argument("`before_offset` must not be negative"));
        }
        let (reply, response) = oneshot::channel();
        {
            let mut commits = lock(&self.commits);
            commits.get(&commit_token).filter(|(owner, _)| *owner == caller.principal).ok_or_else(ended)?;
            if validate_only {
                return Ok(Response::new(CommitRecordsResponse { is_committed: false }));
            }
            let (_, reader) = commits.remove(&commit_token).ok_or_else(ended)?;
            reader.send(CommitCall { before_offset: before_offset.map(Offset), reply }).map_err(|_| ended())?;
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

async fn write(cached: &CachedWriter, request: ProduceRecordsRequest) -> Result<Vec<ProducedRecord>, Status> {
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
    Ok(results)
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
        // A search counts its matches.
        max_records: request.max_records.filter(|_| request.search.is_none() && request.key.is_none()),
        auto_create: false,
    })
}

fn end_position(request: &ConsumeRecordsRequest) -> Result<Option<EndPosition>, Status> {
    if request.until.is_some() && (request.follow || request.is_share_group) {
        return Err(Status::invalid_argument("`until` excludes `follow` and a share group"));
    }
    Ok(request.until.map(|until| match until {
        Until::UntilOffset(offset) => EndPosition::Offset(Offset(offset)),
        Until::UntilTimestampMs(time) => EndPosition::Timestamp(WallMillis(time.max(0))),
    }))
}

/// Returns what a commit does with the records, if the request has a share group.
fn share_outcome(request: &ConsumeRecordsRequest) -> Result<Option<Acknowledgement>, Status> {
    let outcome = match ShareOutcome::try_from(request.share_outcome) {
        Ok(ShareOutcome::Accept) => Acknowledgement::Accept,
        Ok(ShareOutcome::Release) if !request.follow => Acknowledgement::Release,
        Ok(ShareOutcome::Release) => return Err(Status::invalid_argument("releasing records excludes `follow`")),
        Ok(ShareOutcome::Reject) => Acknowledgement::Reject,
        Err(_) => return Err(Status::invalid_argument("`share_outcome` has an unknown value")),
    };
    if outcome != Acknowledgement::Accept && !request.is_share_group {
        return Err(Status::invalid_argument("only a share group can release or reject records"));
    }
    Ok(request.is_share_group.then_some(outcome))
}
