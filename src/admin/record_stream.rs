//! The task that serves one `Records/Consume` call: it reads, searches and decodes records, and waits for commits.
//!
//! A partition that cannot be read does not end the stream. The task reports it in a message, reads the others, and
//! fails at the end if the reader has given the partition up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use super::record_decoder::{Part, RecordDecoder};
use super::registry_client::RegistryClient;
use super::search::{Candidate, Search};
use crate::base::entropy::Entropy;
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::ledger::Charge;
use crate::base::sync::Mutex;
use crate::client::limits::{MAX_READER_BATCH_BYTES, MAX_READER_CHUNK_BYTES};
use crate::client::{
    Acknowledgement, ClientError, ConsumedRecord, EndPosition, KafkaCluster, Outage, ReadOptions, ReaderEvent,
    ReaderWorkers, RecordChunk, ShareMember, ShareReader, TopicPartition, TopicReader,
};
use crate::grpc::admin::{
    ConsumedRecords, RecordHeader, SearchProgress, TopicRecord, UnreadablePartition, UnreadablePartitions,
};
use crate::grpc::limits::ADMIN_STALL_TIMEOUT;
use crate::grpc::{join_hints, split_hints};
use crate::kafka_wire::{ErrorCode, Text};
use crate::security::Principal;

/// How often a search reports its progress, so that the caller sees activity even if nothing matches.
const SEARCH_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The partitions that the final error names. The rest are counted, because an error must fit in an HTTP header.
const MAX_NAMED_OUTAGES: usize = 10;

/// The advice for a caller who reads with a group of the wrong type.
const TYPE_HINT: &str = "`dohle group list` shows the type; use --share-group only for a share group";

/// A `Commit` call, as its reader receives it.
pub(super) struct CommitCall {
    pub before_offset: Option<Offset>,
    pub reply: oneshot::Sender<Result<bool, Status>>,
}

/// The readers that wait for a `Commit` call, by commit token.
pub(super) type PendingCommits = BTreeMap<String, (Principal, oneshot::Sender<CommitCall>)>;

enum Reader {
    Topic(Box<TopicReader>),
    Share(Box<ShareReader>),
}

impl Reader {
    async fn next(&mut self) -> Result<Option<ReaderEvent>, Status> {
        let (result, wrong_type) = match self {
            Self::Topic(reader) => (reader.next_event().await, ErrorCode::InconsistentGroupProtocol),
            Self::Share(reader) => (reader.next_event().await, ErrorCode::GroupIdNotFound),
        };
        result.map_err(|error| match error.code() == Some(wrong_type) {
            true => {
                let message = format!("the group has another type or protocol ({error})");
                Status::failed_precondition(join_hints(message, [TYPE_HINT]))
            }
            false => error.into(),
        })
    }

    async fn commit(&mut self, partition: PartitionIndex, before: Option<Offset>) -> Result<bool, Status> {
        let result = match (self, before) {
            (Self::Topic(reader), None) => reader.commit().await,
            (Self::Topic(reader), Some(offset)) => reader.commit_before(partition, offset).await,
            (Self::Share(reader), None) => reader.commit().await,
            (Self::Share(_), Some(_)) => {
                return Err(Status::invalid_argument("a share group excludes `before_offset`"));
            }
        };
        result.map_err(Status::from)
    }

    async fn close(self) {
        match self {
            Self::Topic(reader) => reader.close().await,
            Self::Share(reader) => reader.close().await,
        }
    }
}

/// The task that serves one `Consume` call.
pub(super) struct ReaderTask {
    pub chunks: mpsc::Sender<Result<ConsumedRecords, Status>>,
    pub topic: Text,
    pub until: Option<EndPosition>,
    /// Set if the caller wants decoded records.
    pub registry: Option<RegistryClient>,
    /// Set if the group is a share group.
    pub share_outcome: Option<Acknowledgement>,
    pub workers: ReaderWorkers,
    pub principal: Principal,
    pub commits: Arc<Mutex<PendingCommits>>,
    pub entropy: Arc<dyn Entropy>,
    pub _permit: Arc<Charge>,
}

impl ReaderTask {
    /// Reads until the end, an error or the caller's disconnection, and then leaves the group.
    pub async fn run(self, cluster: KafkaCluster, options: ReadOptions, search: Option<Search>) {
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
        self.commits.lock().retain(|_, (_, reader)| !reader.is_closed());
        if let Some(reader) = reader {
            Box::pin(reader.close()).await;
        }
        if let Err(status) = result {
            let _ = self.chunks.send(Err(status)).await; // the caller may have disconnected
        }
    }

    async fn open(&self, cluster: &KafkaCluster, options: ReadOptions) -> Result<Reader, ClientError> {
        let workers = self.workers.clone();
        Ok(match options.group.clone().zip(self.share_outcome) {
            None => {
                let reader = TopicReader::open(cluster, options).await?;
                Reader::Topic(Box::new(reader.with_workers(workers).with_end(self.until)))
            }
            Some((group, outcome)) => {
                let member = ShareMember::new(cluster, group, options.topic, self.entropy.uuid().to_string().into());
                let reader = ShareReader::new(member, workers, options.follow, options.max_records);
                Reader::Share(Box::new(reader.with_outcome(outcome)))
            }
        })
    }

    async fn read(&self, reader: &mut Reader, has_group: bool) -> Result<(), Status> {
        let mut decoder = self.registry.clone().map(RecordDecoder::new);
        let mut outages = Vec::new();
        while let Some(event) = Box::pin(reader.next()).await? {
            let RecordChunk { partition, records } = match event {
                ReaderEvent::Records(chunk) => chunk,
                ReaderEvent::Outages(current) => {
                    outages = current;
                    self.report_outages(&outages, None).await?;
                    continue;
                }
            };
            let candidates = records.into_iter().map(Candidate::new);
            let records = self.workers.compute(move || to_messages(partition, candidates)).await?;
            let mut message = ConsumedRecords { records, ..Default::default() };
            Box::pin(self.decode(&mut message, decoder.as_mut())).await?;
            let (sender, commit) = oneshot::channel();
            if has_group {
                message.commit_token = self.entropy.uuid().to_string();
                self.commits.lock().insert(message.commit_token.clone(), (self.principal.clone(), sender));
            }
            self.send(message).await?;
            if has_group {
                let CommitCall { before_offset, reply } = wait_for_commit(commit).await?;
                let result = Box::pin(reader.commit(partition, before_offset)).await;
                let _ = reply.send(result.clone()); // the caller may have disconnected
                result?;
                if before_offset.is_some() {
                    return Ok(());
                }
            }
        }
        check_complete(&self.topic, &outages)
    }

    async fn search(&self, reader: &mut Reader, mut search: Search) -> Result<(), Status> {
        let mut report_at = Instant::now() + SEARCH_PROGRESS_INTERVAL;
        let mut decoder = self.registry.clone().map(RecordDecoder::for_search);
        let mut outages = Vec::new();
        'search: while !search.is_finished() {
            // The reader cannot continue after a cancelled call, so the same call is awaited again after each report.
            let mut next = Box::pin(reader.next());
            let event = loop {
                if !self.continue_search(&mut search, &mut report_at) {
                    break 'search;
                }
                if let Ok(event) = timeout_at(report_at, &mut next).await {
                    break event?;
                }
            };
            let RecordChunk { partition, records } = match event {
                None => break,
                Some(ReaderEvent::Records(chunk)) => chunk,
                Some(ReaderEvent::Outages(current)) => {
                    outages = current;
                    self.report_outages(&outages, Some(search.progress)).await?;
                    continue;
                }
            };

            let mut unscanned = VecDeque::from(records);
            while !unscanned.is_empty() && !search.is_finished() && self.continue_search(&mut search, &mut report_at) {
                let candidates =
                    Box::pin(take_candidates(&mut unscanned, &search, decoder.as_mut(), report_at)).await?;
                check_decoded(decoder.as_ref())?;
                let filter = move || {
                    let matches = to_messages(partition, search.filter(candidates));
                    (search, matches)
                };
                let (advanced, matches) = self.workers.compute(filter).await;
                search = advanced;
                let records = matches?;
                if !records.is_empty() {
                    let progress = SearchProgress { is_limit_reached: false, ..search.progress };
                    let mut message = search_message(records, progress);
                    Box::pin(self.decode(&mut message, decoder.as_mut())).await?;
                    self.send(message).await?;
                }
                yield_now().await; // lets other readers run, and lets `run` detect a disconnection
            }
        }
        self.send(search_message(Vec::new(), search.progress)).await?;
        check_complete(&self.topic, &outages)
    }

    /// Reports the progress if that is due. Returns `false` if the search has reached its deadline.
    fn continue_search(&self, search: &mut Search, report_at: &mut Instant) -> bool {
        let now = Instant::now();
        if search.deadline.is_some_and(|deadline| now >= deadline) {
            search.progress.is_limit_reached = true;
            return false;
        }
        if now >= *report_at {
            drop(self.chunks.try_send(Ok(search_message(Vec::new(), search.progress)))); // a slow caller gets fewer
            *report_at = now + SEARCH_PROGRESS_INTERVAL;
        }
        true
    }

    async fn report_outages(&self, outages: &[Outage], progress: Option<SearchProgress>) -> Result<(), Status> {
        let convert = |outage: &Outage| UnreadablePartition {
            partition: outage.partition.0,
            offset: outage.offset.map(|offset| offset.0),
            reason: outage.error.to_string(),
            is_final: outage.is_final,
        };
        let unreadable = Some(UnreadablePartitions { partitions: outages.iter().map(convert).collect() });
        self.send(ConsumedRecords { progress, unreadable, ..Default::default() }).await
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

            // A search has already decoded the parts that it looked at.
            if record.decoded_key.is_none() {
                record.decoded_key = decoder.decode(Part::Key, record.key.as_ref()).await?;
            }
            if record.decoded_value.is_none() {
                record.decoded_value = decoder.decode(Part::Value, record.value.as_ref()).await?;
            }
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

fn search_message(records: Vec<TopicRecord>, progress: SearchProgress) -> ConsumedRecords {
    ConsumedRecords { records, progress: Some(progress), ..Default::default() }
}

/// Takes at least one record, and decodes the parts that the search looks at. JSON can be far larger than a record, so
/// this stops once it holds the JSON of one message. It also stops at `deadline`, when the next report is due.
async fn take_candidates(
    records: &mut VecDeque<ConsumedRecord>,
    search: &Search,
    decoder: Option<&mut RecordDecoder>,
    deadline: Instant,
) -> Result<Vec<Candidate>, Status> {
    let Some(decoder) = decoder else { return Ok(records.drain(..).map(Candidate::new).collect()) };
    let mut candidates = Vec::new();
    let mut json_bytes = 0;
    while let Some(consumed) = records.pop_front() {
        let mut candidate = Candidate::new(consumed);
        if search.reads_keys() {
            candidate.decoded_key = decoder.decode(Part::Key, candidate.consumed.record.key.as_ref()).await?;
        }
        if search.reads_values() {
            candidate.decoded_value = decoder.decode(Part::Value, candidate.consumed.record.value.as_ref()).await?;
        }
        json_bytes += candidate.json_bytes();
        candidates.push(candidate);
        if json_bytes > MAX_READER_CHUNK_BYTES || Instant::now() >= deadline {
            break;
        }
    }
    Ok(candidates)
}

/// Fails if the registry could not return a schema. A search would otherwise pass over records whose JSON matches.
fn check_decoded(decoder: Option<&RecordDecoder>) -> Result<(), Status> {
    let Some(status) = decoder.and_then(|decoder| decoder.outage.as_ref()) else { return Ok(()) };
    let message = format!("the search could not fetch a record's schema: {}", split_hints(status.message()).message);
    Err(Status::new(status.code(), join_hints(message, ["add --raw to search only the bytes"])))
}

/// Fails if the reader has given up a partition.
fn check_complete(topic: &Text, outages: &[Outage]) -> Result<(), Status> {
    let given_up: Vec<&Outage> = outages.iter().filter(|outage| outage.is_final).collect();
    let corrupt = given_up.iter().find(|outage| matches!(outage.error, ClientError::Record(..)));
    let Some(first) = corrupt.or(given_up.first()) else { return Ok(()) };

    let name = |outage: &Outage| TopicPartition::new(topic, outage.partition).to_string();
    let describe = |outage: &Outage| match outage.offset {
        Some(offset) => format!("{} from offset {offset}", name(outage)),
        None => name(outage),
    };
    let mut names: Vec<String> = given_up.iter().copied().take(MAX_NAMED_OUTAGES).map(describe).collect();
    if given_up.len() > names.len() {
        names.push(format!("and {} more", given_up.len() - names.len()));
    }
    let message = format!("could not read {}: {}", names.join(", "), first.error);
    let (code, hint) = match &first.error {
        ClientError::Record(_, offset, _) => {
            let flags = format!("--partition {} --offset N", first.partition);
            (Code::DataLoss, format!("read the later batches with `{flags}`, where N is above {offset}"))
        }
        error => (Code::Unavailable, suggest_command(error, &name(first))),
    };
    Err(Status::new(code, join_hints(message, [hint])))
}

/// Returns a hint with the command that shows why a partition cannot be read.
fn suggest_command(error: &ClientError, partition: &str) -> String {
    // The history of a partition shows nothing wrong if its leader is healthy and only the remote store fails.
    if error.code() == Some(ErrorCode::KafkaStorageError) {
        return "run `dohle status`".to_owned();
    }
    format!("run `dohle explain partition {partition}`")
}

/// Waits for the caller's `Commit` call. The timeout frees the reader and the group's partitions.
async fn wait_for_commit<T>(commit: oneshot::Receiver<T>) -> Result<T, Status> {
    let seconds = ADMIN_STALL_TIMEOUT.as_secs();
    let timed_out = |_| Status::deadline_exceeded(format!("the records were not committed within {seconds}s"));
    let result = timeout(ADMIN_STALL_TIMEOUT, commit).await.map_err(timed_out)?;
    result.map_err(|_| Status::cancelled("the caller has disconnected"))
}

fn to_messages(
    partition: PartitionIndex,
    records: impl IntoIterator<Item = Candidate>,
) -> Result<Vec<TopicRecord>, Status> {
    records.into_iter().map(|record| to_message(partition, record)).collect()
}

fn to_message(partition: PartitionIndex, candidate: Candidate) -> Result<TopicRecord, Status> {
    let Candidate { consumed, decoded_key, decoded_value } = candidate;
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
        decoded_key,
        decoded_value,
        leader_epoch: consumed.leader_epoch.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_error_leads_to_the_findings() {
        let code = ErrorCode::KafkaStorageError;
        let storage = ClientError::Rejected { resource: "a-0".into(), code, message: String::new() };
        assert_eq!(suggest_command(&storage, "a-0"), "run `dohle status`");
        assert_eq!(suggest_command(&ClientError::NoLeader("a-0".into()), "a-0"), "run `dohle explain partition a-0`");
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_does_not_wait_for_a_commit_for_ever() {
        let (_caller, commit) = oneshot::channel::<()>();
        let result = timeout(2 * ADMIN_STALL_TIMEOUT, wait_for_commit(commit)).await.unwrap();
        assert_eq!(result.unwrap_err().code(), Code::DeadlineExceeded);
    }
}
