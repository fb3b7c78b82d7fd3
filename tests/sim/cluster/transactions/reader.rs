//! A consumer with `isolation.level=read_committed`, which skips the records of aborted transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex, ProducerId, TopicId, Uuid};
use dohle::client::{ClientError, KafkaCluster as Client, TopicPartition};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData};
use dohle::kafka_wire::{ErrorCode, Text};
use dohle::record::{Batch, EndTxnMarker, Record, RecordError, TxnOutcome};
use tokio::time::sleep;

use super::OUTPUT;
use super::requests::{Requester, Target};
use crate::cluster::{Cluster, Phase};

const READ_COMMITTED: i8 = 1;
const FETCH_WAIT_MS: i32 = 250;
const FETCH_BYTES: i32 = 50_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// Consumes one partition of the topic that transactions write to, and checks each committed record. Stops once all
/// transactions have ended and the partition is read to the end, or when the run ends.
pub async fn run_reader(cluster: &Cluster, client: &Client, reader: &'static str, index: PartitionIndex) {
    let mut requester = Requester::new(client);
    let leader = Target::Leader(TopicPartition::new(&Text::from_static(OUTPUT), index));
    while !cluster.has_read_output(reader, index) && cluster.phase() != Phase::Done {
        let from = cluster.outcomes().next(reader, index);
        let Some(topic) = client.topic(OUTPUT) else {
            let _ = client.refresh(&[Text::from_static(OUTPUT)]).await; // retried in the next iteration
            sleep(RETRY_BACKOFF).await;
            continue;
        };
        match requester.send_with_retry(&leader, i16::MAX, &request(OUTPUT, topic.id.0, index, from), error_code).await
        {
            Ok(response) => {
                let data = partition_data(&response).expect("a successful response contains the partition");
                cluster.check(check_response(cluster, reader, index, from, data));
            }
            Err(failure) if failure.error.is_retriable() => {}
            Err(failure) => {
                let error: ClientError = failure.into();
                return cluster
                    .report_violation(format!("{reader} failed to fetch output {index} at offset {from}: {error}"));
            }
        }
    }
}

/// Fetches once from a partition. Returns the committed records and the next offset to fetch.
pub async fn fetch_committed(
    requester: &mut Requester<'_>,
    name: &'static str,
    id: TopicId,
    index: PartitionIndex,
    from: Offset,
) -> Result<(Vec<Record>, Offset), ClientError> {
    let leader = Target::Leader(TopicPartition::new(&Text::from_static(name), index));
    let response = requester.send_with_retry(&leader, i16::MAX, &request(name, id.0, index, from), error_code).await?;
    let data = partition_data(&response).expect("a successful response contains the partition");
    Ok(committed_records(from, data).expect("the fetched batches should be valid"))
}

fn error_code(response: &FetchResponse) -> ErrorCode {
    partition_data(response).map_or(response.error_code, |data| data.error_code)
}

fn request(name: &'static str, topic_id: Uuid, index: PartitionIndex, from: Offset) -> FetchRequest {
    let partition = FetchPartition {
        partition: index.0,
        fetch_offset: from.0,
        partition_max_bytes: FETCH_BYTES,
        ..Default::default()
    };
    let topic =
        FetchTopic { topic: Text::from_static(name), topic_id, partitions: vec![partition], ..Default::default() };
    FetchRequest {
        max_wait_ms: FETCH_WAIT_MS,
        min_bytes: 1,
        max_bytes: FETCH_BYTES,
        isolation_level: READ_COMMITTED,
        topics: vec![topic],
        ..Default::default()
    }
}

fn partition_data(response: &FetchResponse) -> Option<&PartitionData> {
    response.responses.iter().flat_map(|topic| &topic.partitions).next()
}

/// Checks the committed records of one Fetch response, and stores the consumer's next fetch offset.
fn check_response(
    cluster: &Cluster,
    reader: &'static str,
    index: PartitionIndex,
    from: Offset,
    data: &PartitionData,
) -> Result<(), String> {
    let (records, next) =
        committed_records(from, data).map_err(|error| format!("{reader} at output {index}: {error}"))?;
    cluster
        .trace
        .with_source(reader)
        .event(format_args!("output {index}: fetched {} records, next offset {next}", records.len()));
    if next.0 > data.last_stable_offset.max(from.0) {
        return Err(format!(
            "{reader} read output {index} up to {next}, past last stable offset {}",
            data.last_stable_offset
        ));
    }
    let mut outcomes = cluster.outcomes();
    outcomes.on_read_to(reader, index, next);
    records.iter().try_for_each(|record| outcomes.on_read(reader, index, record))
}

/// Returns the committed data records and the next fetch offset. Filters records as Kafka's consumer does.
fn committed_records(from: Offset, data: &PartitionData) -> Result<(Vec<Record>, Offset), RecordError> {
    let mut bytes: Bytes = data.records.as_ref().map(|records| records.bytes().clone()).unwrap_or_default();
    let mut aborted: Vec<_> = data.aborted_transactions.iter().flatten().collect();
    aborted.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
    let (mut records, mut next, mut aborting) = (Vec::new(), from, BTreeSet::new());
    loop {
        let batch = match Batch::split_from(&mut bytes) {
            Ok(batch) => batch,
            Err(RecordError::Truncated { .. }) => return Ok((records, next)),
            Err(error) => return Err(error),
        };
        batch.verify()?;
        let header = batch.header();
        while let Some(transaction) = aborted.pop_if(|it| it.first_offset <= header.last_offset().0) {
            aborting.insert(ProducerId(transaction.producer_id));
        }
        if header.attributes.is_control() {
            if EndTxnMarker::from_batch(&batch).is_some_and(|marker| marker.outcome == TxnOutcome::Abort) {
                aborting.remove(&header.producer_id);
            }
        } else if !header.attributes.is_transactional() || !aborting.contains(&header.producer_id) {
            for record in batch.records()? {
                records.extend(Some(record?).filter(|record| record.offset >= from)); // a batch can start before `from`
            }
        }
        next = header.next_offset().max(next);
    }
}
