//! The producing half of a consume-transform-produce loop. Each transaction writes one output record per consumed
//! record. It also writes the next input offset to the output topic, and commits that offset for the group.

use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{ClientError, KafkaCluster as Client};
use dohle::kafka_wire::Text;
use tokio::time::sleep;

use super::outcomes::{InputRange, STATE_PREFIX, TxnNumber, encode_value, result_partition, state_partition};
use super::producer::{GroupIdentity, TxnProducer};
use super::{OUTPUT, OUTPUT_PARTITIONS};
use crate::cluster::{Cluster, Phase};
use crate::world::rng::SharedRng;

/// A transactional producer that writes one output record per consumed record. It records whether each transaction
/// committed, so that the test can compare this with what consumers see.
pub struct TxnWriter<'a> {
    cluster: &'a Cluster,
    rng: &'a SharedRng,
    producer: TxnProducer<'a>,
}

impl<'a> TxnWriter<'a> {
    /// Initializes a producer, which fences any earlier producer with this transactional id.
    pub async fn init(
        cluster: &'a Cluster,
        client: &'a Client,
        rng: &'a SharedRng,
        id: Text,
        timeout_ms: i32,
    ) -> Result<Self, ClientError> {
        let versions = cluster.workload.pick_txn_versions(rng);
        let producer = TxnProducer::init(client, id, versions, timeout_ms).await?;
        cluster.outcomes().on_initialized(producer.identity());
        let writer = Self { cluster, rng, producer };
        writer.log(format_args!("initialized with {versions:?}"));
        Ok(writer)
    }

    /// Fetches and checks a group's committed offset for an input partition, after any pending commit has ended.
    pub async fn fetch_offset(&mut self, group: &Text, input: PartitionIndex) -> Result<Offset, ClientError> {
        let before = self.cluster.outcomes().committed(input);
        let position = self.producer.fetch_offset(group, input).await?;
        self.cluster.check(self.cluster.outcomes().on_offset_fetched(before, input, position));
        Ok(position)
    }

    /// Writes an output record for each input offset in `spans` and commits the consumed offsets, in one transaction.
    /// Returns false if it aborted the transaction on purpose, in which case the caller must retry.
    pub async fn process(&mut self, spans: &[InputRange], identity: &GroupIdentity) -> Result<bool, ClientError> {
        let txn = self.cluster.outcomes().on_begin(spans.to_vec());
        self.log(format_args!("{txn:?} processes {spans:?}"));
        for output in (0..OUTPUT_PARTITIONS).map(PartitionIndex) {
            self.maybe_pause().await;
            let records = records_for(output, txn, spans);
            if !records.is_empty() {
                self.produce(output, &records).await?;
            }
        }
        let positions: Vec<_> = spans.iter().map(|span| (span.input, span.next)).collect();
        self.producer.commit_offsets(identity, &positions).await?;
        self.maybe_pause().await;
        let commit = self.cluster.phase() > Phase::Faults || !self.rng.chance(10);
        self.end(txn, commit).await?;
        // Sometimes fetch the offset right away, while the transaction markers may still be in flight.
        if let Some(span) = spans.first().filter(|_| self.rng.chance(20)) {
            self.fetch_offset(&identity.group, span.input).await?;
        }
        if self.rng.chance(5) {
            self.producer.send_duplicates().await;
        }
        Ok(commit)
    }

    async fn produce(&mut self, output: PartitionIndex, records: &[(Bytes, Bytes)]) -> Result<(), ClientError> {
        let is_fenced = self.cluster.outcomes().is_fenced(self.producer.identity());
        self.producer.produce(OUTPUT, output, records).await?;
        if is_fenced {
            self.cluster.report_violation(format!("producer {} wrote a batch after it was fenced", self.producer));
        }
        Ok(())
    }

    async fn end(&mut self, txn: TxnNumber, commit: bool) -> Result<(), ClientError> {
        if commit {
            self.cluster.outcomes().on_commit_requested(txn);
        }
        let result = self.producer.end(commit).await;
        let is_rejected = result.as_ref().is_err_and(|failure| failure.is_rejected);
        match result.is_ok() && commit {
            true => self.cluster.outcomes().on_committed(txn),
            false if result.is_ok() || is_rejected => self.cluster.outcomes().on_aborted(txn),
            false => {}
        }
        self.log(format_args!("{txn:?} ended, committed: {:?}", result.as_ref().map(|()| commit)));
        Ok(result?)
    }

    /// Occasionally sleeps, so that the producer sometimes tries to continue a transaction that has timed out.
    async fn maybe_pause(&self) {
        if self.cluster.phase() <= Phase::Faults && self.rng.chance(1) {
            self.log(format_args!("pauses"));
            sleep(Duration::from_millis(self.rng.between(500, 6_000))).await;
        }
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        self.cluster.trace.with_source("txn").event(format_args!("{} {event}", self.producer));
    }
}

/// Returns the keys and values that a transaction writes to the partition `output`. These are one record for each
/// consumed record that maps to this partition, and the records that store the next input offset.
fn records_for(output: PartitionIndex, txn: TxnNumber, spans: &[InputRange]) -> Vec<(Bytes, Bytes)> {
    let mut records = Vec::new();
    for InputRange { input, from, next } in spans.iter().copied() {
        let inputs = (from.0..next.0).map(Offset).filter(|offset| result_partition(input, *offset) == output);
        let result = |offset| (format!("{input}:{offset}"), encode_value(txn, (input, offset)));
        let state = (state_partition(input) == output)
            .then(|| (format!("{STATE_PREFIX}{input}"), encode_value(txn, (input, next))));
        records.extend(inputs.map(result).chain(state).map(|(key, value)| (key.into_bytes().into(), value)));
    }
    records
}
