//! What a processor does with inputs: it writes a result for each and how far it is, and commits how far its group is,
//! all in one transaction.

use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{ClientError, Cluster as Client};
use dohle::wire::Text;
use tokio::time::sleep;

use super::OUTPUTS;
use super::outcomes::{Attempt, STATE, Span, output_of, output_of_state, value_of};
use super::producer::{Seat, Transactional, VERSION_1, VERSION_2};
use crate::cluster::{Cluster, Phase};
use crate::world::dice::Dice;

/// A producer that counts inputs.
pub struct Work<'a> {
    cluster: &'a Cluster,
    dice: &'a Dice,
    producer: Transactional<'a>,
}

impl<'a> Work<'a> {
    /// Takes a transactional id away from whoever had it.
    pub async fn begin(
        cluster: &'a Cluster,
        client: &'a Client,
        dice: &'a Dice,
        id: Text,
        timeout_ms: i32,
    ) -> Result<Self, ClientError> {
        let style = *dice.pick(&[VERSION_1, VERSION_2]);
        let producer = Transactional::begin(client, id, style, timeout_ms).await?;
        cluster.outcomes().on_initialized(producer.identity());
        let work = Self { cluster, dice, producer };
        work.note(format_args!("begins in {style:?}"));
        Ok(work)
    }

    /// How far a group is in a partition of the input, once no transaction can change that any more.
    pub async fn position(&mut self, group: &Text, input: PartitionIndex) -> Result<Offset, ClientError> {
        let before = self.cluster.outcomes().committed(input);
        let position = self.producer.position(group, input).await?;
        self.cluster.hold(self.cluster.outcomes().on_position(before, input, position));
        Ok(position)
    }

    /// Processes inputs in a transaction. Says whether it was committed; if not, they are still to be processed.
    pub async fn process(&mut self, spans: &[Span], seat: &Seat) -> Result<bool, ClientError> {
        let attempt = self.cluster.outcomes().on_begun(spans.to_vec());
        self.note(format_args!("{attempt:?} counts {spans:?}"));
        for output in (0..OUTPUTS).map(PartitionIndex) {
            self.stand_still().await;
            let records = records_for(output, attempt, spans);
            if !records.is_empty() {
                self.produce(output, &records).await?;
            }
        }
        let positions: Vec<_> = spans.iter().map(|span| (span.input, span.next)).collect();
        self.producer.commit_offsets(seat, &positions).await?;
        self.stand_still().await;
        let is_kept = self.cluster.phase() > Phase::Storm || !self.dice.chance(10);
        self.end(attempt, is_kept).await?;
        // Its markers may still be on their way.
        if let Some(span) = spans.first().filter(|_| self.dice.chance(20)) {
            self.position(&seat.group, span.input).await?;
        }
        if self.dice.chance(5) {
            self.producer.repeat().await;
        }
        Ok(is_kept)
    }

    async fn produce(&mut self, output: PartitionIndex, records: &[(Bytes, Bytes)]) -> Result<(), ClientError> {
        let is_fenced = self.cluster.outcomes().is_fenced(self.producer.identity());
        self.producer.produce(output, records).await?;
        if is_fenced {
            self.cluster.violated(format!("{} has written after it was replaced", self.producer));
        }
        Ok(())
    }

    async fn end(&mut self, attempt: Attempt, is_kept: bool) -> Result<(), ClientError> {
        if is_kept {
            self.cluster.outcomes().on_asked_to_commit(attempt);
        }
        let ended = self.producer.end(is_kept).await;
        let is_refused = ended.as_ref().is_err_and(|failure| failure.is_refusal);
        match ended.is_ok() && is_kept {
            true => self.cluster.outcomes().on_committed(attempt),
            false if ended.is_ok() || is_refused => self.cluster.outcomes().on_aborted(attempt),
            false => {}
        }
        self.note(format_args!("{attempt:?} is ended: {:?}", ended.as_ref().map(|()| is_kept)));
        Ok(ended?)
    }

    /// Now and then it does nothing for longer than its transaction may take, and then goes on as if nothing had
    /// happened.
    async fn stand_still(&self) {
        if self.cluster.phase() <= Phase::Storm && self.dice.chance(1) {
            self.note(format_args!("stands still"));
            sleep(Duration::from_millis(self.dice.between(500, 6_000))).await;
        }
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.cluster.trace.of("txn").event(format_args!("{} {what}", self.producer));
    }
}

/// What belongs to one partition of the output: the results of inputs, and how far each input is processed. That is
/// written under the same key each time, as a state store does.
fn records_for(output: PartitionIndex, attempt: Attempt, spans: &[Span]) -> Vec<(Bytes, Bytes)> {
    let mut records = Vec::new();
    for Span { input, from, next } in spans.iter().copied() {
        let inputs = (from.0..next.0).map(Offset).filter(|offset| output_of(input, *offset) == output);
        let result = |offset| (format!("{input}:{offset}"), value_of(attempt, (input, offset)));
        let state =
            (output_of_state(input) == output).then(|| (format!("{STATE}{input}"), value_of(attempt, (input, next))));
        records.extend(inputs.map(result).chain(state).map(|(key, value)| (key.into_bytes().into(), value)));
    }
    records
}
