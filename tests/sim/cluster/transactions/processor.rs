//! A consume-transform-produce client that reads one fixed partition, without joining a consumer group. All such
//! clients of a partition use the same transactional id, so each new one fences its predecessor.

use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{ClientError, Consumer, KafkaCluster as Client, TopicPartition};
use dohle::kafka_wire::Text;
use tokio::time::{sleep, timeout};

use super::TIMEOUTS_MS;
use super::outcomes::InputRange;
use super::producer::GroupIdentity;
use super::writer::TxnWriter;
use crate::cluster::{Cluster, Phase, TOPIC};
use crate::world::rng::SharedRng;

const GROUP: Text = Text::from_static("processors");

/// The maximum number of input records in one transaction.
const MAX_RECORDS_PER_TXN: u64 = 40;

/// A test client that consumes one partition and produces the results in transactions. When it starts, it fences any
/// earlier client with the same transactional id and resumes from the committed offset.
pub struct Processor<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    rng: SharedRng,
    input: PartitionIndex,
    number: u32,
}

impl<'a> Processor<'a> {
    pub fn new(cluster: &'a Cluster, client: &'a Client, rng: SharedRng, input: PartitionIndex) -> Self {
        Self { cluster, client, rng, input, number: cluster.outcomes().register_processor() }
    }

    /// Consumes records and writes their results in transactions, until the test ends or a request fails for good.
    pub async fn run(self) {
        let result = self.process_input().await;
        self.log(format_args!("exited: {result:?}"));
        self.cluster.outcomes().on_idle(self.number);
    }

    async fn process_input(&self) -> Result<(), ClientError> {
        sleep(Duration::from_millis(self.rng.between(0, 200))).await;
        let id = format!("processor-{}", self.input).as_str().into();
        let mut writer =
            TxnWriter::init(self.cluster, self.client, &self.rng, id, *self.rng.pick(&TIMEOUTS_MS)).await?;
        let mut position = writer.fetch_offset(&GROUP, self.input).await?;
        self.log(format_args!("starts at offset {position}"));
        let mut consumer = self.consumer(position);
        let mut end = position;
        while self.cluster.phase() <= Phase::Draining {
            if position == end {
                self.cluster.outcomes().on_idle(self.number);
                let Ok(fetched) = timeout(Duration::from_millis(100), consumer.next()).await else { continue };
                self.cluster.outcomes().on_busy(self.number);
                end = fetched?.next;
            }
            let next = end.min(position.plus(self.rng.between(1, MAX_RECORDS_PER_TXN) as i64));
            let span = InputRange { input: self.input, from: position, next };
            if writer.process(&[span], &GroupIdentity::non_member(GROUP)).await? {
                position = next;
            }
        }
        Ok(())
    }

    fn consumer(&self, from: Offset) -> Consumer {
        Consumer::assign(self.client, [(TopicPartition::new(&Text::from_static(TOPIC), self.input), from)])
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        self.cluster
            .trace
            .with_source("txn")
            .event(format_args!("processor {} of input {} {event}", self.number, self.input));
    }
}
