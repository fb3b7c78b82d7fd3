//! A processor that has a partition of the input for itself, and a transactional id that goes with it: whoever comes
//! next takes the id away from it.

use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{ClientError, Cluster as Client, Consumer, TopicPartition};
use dohle::wire::Text;
use tokio::time::{sleep, timeout};

use super::TIMEOUTS_MS;
use super::outcomes::Span;
use super::producer::Seat;
use super::work::Work;
use crate::cluster::{Cluster, Phase, TOPIC};
use crate::world::dice::Dice;

const GROUP: Text = Text::from_static("processors");

/// How many inputs a transaction takes at most.
const TOGETHER: u64 = 40;

/// One incarnation of the processor of an input partition. It knows nothing of those before it, nor of the next one.
pub struct Processor<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    dice: Dice,
    input: PartitionIndex,
    number: u32,
}

impl<'a> Processor<'a> {
    pub fn new(cluster: &'a Cluster, client: &'a Client, dice: Dice, input: PartitionIndex) -> Self {
        Self { cluster, client, dice, input, number: cluster.outcomes().on_processor() }
    }

    /// Works until there is nothing more to come, or something goes wrong that takes a new incarnation.
    pub async fn live(self) {
        let ended = self.work().await;
        self.note(format_args!("ends: {ended:?}"));
        self.cluster.outcomes().on_idle(self.number);
    }

    async fn work(&self) -> Result<(), ClientError> {
        sleep(Duration::from_millis(self.dice.between(0, 200))).await;
        let id = format!("processor-{}", self.input).as_str().into();
        let mut work = Work::begin(self.cluster, self.client, &self.dice, id, *self.dice.pick(&TIMEOUTS_MS)).await?;
        let mut position = work.position(&GROUP, self.input).await?;
        self.note(format_args!("begins at {position}"));
        let mut consumer = self.consumer(position);
        let mut end = position;
        while self.cluster.phase() <= Phase::Draining {
            if position == end {
                self.cluster.outcomes().on_idle(self.number);
                let Ok(fetched) = timeout(Duration::from_millis(100), consumer.next()).await else { continue };
                self.cluster.outcomes().on_busy(self.number);
                end = fetched?.next;
            }
            let next = end.min(position.plus(self.dice.between(1, TOGETHER) as i64));
            let span = Span { input: self.input, from: position, next };
            if work.process(&[span], &Seat::outside(GROUP)).await? {
                position = next;
            }
        }
        Ok(())
    }

    fn consumer(&self, from: Offset) -> Consumer {
        Consumer::assign(self.client, [(TopicPartition::new(&Text::from_static(TOPIC), self.input), from)])
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.cluster.trace.of("txn").event(format_args!("processor {} of input {} {what}", self.number, self.input));
    }
}
