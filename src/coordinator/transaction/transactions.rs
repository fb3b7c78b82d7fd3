//! [`Transactions`]: the transactional ids of one partition of `__transaction_state`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::env::{Env, MarkersToWrite};
use super::lifecycle::Transaction;
use super::records::{self, TransactionRecord};
use super::state::State;
use super::waiting::Waiting;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::coordinator::log::{log_records, write_in_parts};
use crate::coordinator::{AppendError, LogRecord};
use crate::record::{TransactionMarker, TxnOutcome};
use crate::wire::{DecodeError, ErrorCode, Text, Writer};

/// After how long something is tried again that could not be written.
const RETRY_MS: u64 = 1_000;

/// The transactional ids of one partition of `__transaction_state`, with their producers and transactions.
///
/// Requests are answered through `Env::answers` as long as this lives. When its node no longer leads the partition,
/// whoever runs it answers the others with NOT_COORDINATOR, and drops it or goes on replaying a new one.
#[derive(Default)]
pub struct Transactions {
    pub(super) by_id: BTreeMap<Text, Entry>,
    /// Which ids have something to do, and when.
    queue: BTreeSet<(Millis, Text)>,
    /// When to look for ids that nobody has used for long; nothing while another node leads.
    next_cleanup: Option<Millis>,
    /// Where the last id was deleted in the log: what is said of one that is not there may rest on it.
    deleted_at: Option<Offset>,
}

/// A transactional id.
pub(super) struct Entry {
    /// What the log says.
    pub transaction: Transaction,
    /// Where it says that.
    pub written_at: Offset,
    /// Partitions that still lack their marker.
    pub unmarked: BTreeSet<(Text, i32)>,
    /// Requests that wait for the transaction to be complete. None if it is not being ended.
    pub waiting: Vec<Waiting>,
    /// When the transaction has taken too long, or its end could not be written and is to be tried again.
    due: Option<Millis>,
    /// When it is in the queue of those that have something to do.
    wakes_at: Option<Millis>,
}

impl Entry {
    /// What is written into its partitions, if it is being ended.
    fn marker(&self, coordinator_epoch: i32) -> Option<TransactionMarker> {
        let State::Prepare(outcome) = self.transaction.state else { return None };
        Some(TransactionMarker {
            producer: self.transaction.producer.id,
            epoch: self.transaction.producer.epoch,
            coordinator_epoch,
            is_commit: outcome == TxnOutcome::Commit,
            version: self.transaction.version,
        })
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.waiting.iter().map(|asked| asked.until).chain(self.due).min()
    }
}

impl Transactions {
    /// Takes in a record of the log; records come in their order. Types that this version does not know are skipped.
    pub fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        let record = TransactionRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))?;
        match record {
            Some(TransactionRecord::TransactionLog(key, None)) => self.forget(at, &key.transactional_id),
            Some(TransactionRecord::TransactionLog(key, Some(value))) => {
                if let Some(transaction) = records::transaction(value) {
                    self.apply(at, &key.transactional_id, transaction);
                }
            }
            None => {}
        }
        Ok(())
    }

    /// This node begins to lead the partition, and has replayed all of its log.
    pub fn take_over(&mut self, env: &mut Env<'_>) {
        self.next_cleanup = Some(env.now.plus(env.settings.id_expiration_check_ms));
        let ids: Vec<Text> = self.by_id.keys().cloned().collect();
        for id in ids {
            self.resume(env, &id);
        }
    }

    /// When `tick` has something to do next.
    pub fn next_deadline(&self) -> Option<Millis> {
        let id = self.queue.first().map(|(at, _)| *at);
        id.into_iter().chain(self.next_cleanup).min()
    }

    /// Does what is due. Each id has its turn once, so one that is always due holds nobody up.
    pub fn tick(&mut self, env: &mut Env<'_>) {
        while let Some((_, id)) = self.queue.first().filter(|(at, _)| *at <= env.now).cloned() {
            self.refuse_late(env, &id);
            if self.by_id.get(&id).and_then(|entry| entry.due).is_some_and(|due| due <= env.now) {
                self.go_on(env, &id);
            }
            self.settle(&id, env.now.plus(1));
        }
        if self.next_cleanup.is_some_and(|at| at <= env.now) {
            self.next_cleanup = Some(env.now.plus(env.settings.id_expiration_check_ms));
            self.clean_up(env);
        }
    }

    /// Ends a transaction that has taken too long, or completes one whose end could not be written.
    fn go_on(&mut self, env: &mut Env<'_>, id: &Text) {
        let result = match self.by_id.get(id).map(|entry| entry.transaction.state) {
            Some(State::Ongoing) => self.abort(env, id),
            Some(State::Prepare(outcome)) => self.complete(env, id, outcome).map_err(AppendError::code),
            _ => Ok(()),
        };
        if result.is_err()
            && let Some(entry) = self.by_id.get_mut(id)
        {
            entry.due = Some(env.now.plus(RETRY_MS));
        }
    }

    /// What is known of an id, for a request of its producer.
    pub(super) fn known(&self, id: &str) -> Result<&Transaction, ErrorCode> {
        self.by_id.get(id).map(|entry| &entry.transaction).ok_or(ErrorCode::InvalidProducerIdMapping)
    }

    /// The last record that an answer about an id may rest on.
    pub(super) fn written_at(&self, id: &str) -> Option<Offset> {
        self.by_id.get(id).map_or(self.deleted_at, |entry| Some(entry.written_at))
    }

    /// Writes what has become of an id, and begins what follows from that.
    pub(super) fn write(&mut self, env: &mut Env<'_>, id: &Text, transaction: Transaction) -> Result<(), AppendError> {
        let record = records::record(id, Some(&transaction));
        let at = match transaction.state {
            // A Prepare record is a few bytes larger than the Ongoing record before it, which may just have fitted.
            State::Prepare(_) | State::Complete(_) => {
                env.log.append_unlimited(LogRecord::from_encoded(record.encode(&mut Writer::new()))?)?
            }
            State::Empty | State::Ongoing => append(env, &[record])?,
        };
        let was_ongoing = self.by_id.get(id).is_some_and(|entry| entry.transaction.state == State::Ongoing);
        let is_ongoing = transaction.state == State::Ongoing;
        self.apply(at, id, transaction);
        if !(was_ongoing && is_ongoing) {
            self.resume(env, id);
        }
        Ok(())
    }

    fn apply(&mut self, at: Offset, id: &Text, transaction: Transaction) {
        if let Some(entry) = self.by_id.get_mut(id) {
            (entry.transaction, entry.written_at) = (transaction, at);
            return;
        }
        let entry = Entry {
            transaction,
            written_at: at,
            unmarked: BTreeSet::new(),
            waiting: Vec::new(),
            due: None,
            wakes_at: None,
        };
        self.by_id.insert(id.clone(), entry);
    }

    fn forget(&mut self, at: Offset, id: &Text) {
        self.deleted_at = Some(at);
        if let Some(at) = self.by_id.remove(id).and_then(|entry| entry.wakes_at) {
            self.queue.remove(&(at, id.clone()));
        }
    }

    /// Begins what the state of an id asks for: to watch its time, or to have markers written.
    fn resume(&mut self, env: &mut Env<'_>, id: &Text) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        entry.due = entry.transaction.timeout().map(|timeout_ms| {
            // Clocks of different machines may contradict each other, but nobody gets more time than was asked for.
            let passed = env.wall.0.saturating_sub(entry.transaction.started.unwrap_or(env.wall).0);
            env.now.plus(timeout_ms.saturating_sub(u64::try_from(passed).unwrap_or(0)))
        });
        if let Some(marker) = entry.marker(env.coordinator_epoch) {
            entry.unmarked.clone_from(&entry.transaction.partitions);
            if entry.unmarked.is_empty() {
                entry.due = Some(env.now); // Kafka leaves such behind
            } else {
                env.markers.push(MarkersToWrite {
                    transactional_id: id.clone(),
                    marker,
                    partitions: entry.unmarked.iter().cloned().collect(),
                    after: Some(entry.written_at),
                });
            }
        }
        self.settle(id, env.now);
    }

    /// A marker was written into these partitions, or they are no more.
    pub fn markers_written(
        &mut self,
        env: &mut Env<'_>,
        id: &str,
        marker: &TransactionMarker,
        partitions: &[(Text, i32)],
    ) {
        let Some((id, _)) = self.by_id.get_key_value(id) else { return };
        let id = id.clone();
        let Some(entry) = self.by_id.get_mut(&id).filter(|it| it.marker(env.coordinator_epoch) == Some(*marker)) else {
            return; // of an earlier transaction
        };
        for partition in partitions {
            entry.unmarked.remove(partition);
        }
        if entry.unmarked.is_empty() {
            self.go_on(env, &id);
            self.settle(&id, env.now);
        }
    }

    /// All partitions have their markers.
    fn complete(&mut self, env: &mut Env<'_>, id: &Text, outcome: TxnOutcome) -> Result<(), AppendError> {
        let Some(entry) = self.by_id.get(id) else { return Ok(()) };
        let completed = entry.transaction.completed(outcome, env.wall);
        self.write(env, id, completed)?;
        self.wake(env, id);
        Ok(())
    }

    /// Forgets the ids that nobody has used for long. What cannot be written now has another chance at the next look.
    fn clean_up(&mut self, env: &mut Env<'_>) {
        let oldest = WallMillis(env.wall.0.saturating_sub(env.settings.id_expiration_ms));
        let is_over = |it: &Transaction| matches!(it.state, State::Empty | State::Complete(_)) && it.updated <= oldest;
        let unused = self.by_id.iter().filter(|(_, entry)| is_over(&entry.transaction));
        let unused: Vec<Text> = unused.map(|(id, _)| id.clone()).collect();
        let delete = |part: &[Text]| {
            let deletions: Vec<_> = part.iter().map(|id| records::record(id, None)).collect();
            let at = append(env, &deletions)?;
            part.iter().for_each(|id| self.forget(at, id));
            Ok(())
        };
        let _ = write_in_parts(&unused, delete); // the next look comes
    }

    /// After an id was changed: notes when it has something to do next.
    pub(super) fn settle(&mut self, id: &Text, not_before: Millis) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        let next = entry.next_deadline().map(|at| at.max(not_before));
        let before = std::mem::replace(&mut entry.wakes_at, next);
        if before != next {
            before.map(|at| self.queue.remove(&(at, id.clone())));
            next.map(|at| self.queue.insert((at, id.clone())));
        }
    }
}

fn append(env: &mut Env<'_>, records: &[TransactionRecord]) -> Result<Offset, AppendError> {
    let mut writer = Writer::for_values(2 * records.len());
    env.log.append(log_records(records.iter().map(|record| record.encode(&mut writer)))?)
}
