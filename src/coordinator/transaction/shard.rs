//! Holds the transactional IDs of one `__transaction_state` partition, replays their records and runs their timers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::deferred::{DeferredProgress, is_present};
use super::dispatch::PendingRequest;
use super::env::{Env, MarkerRequest};
use super::last_markers::{LastMarkers, MarkerKey, MarkerPosition, OutcomeHistory, UnsavedMarker};
use super::marked_partitions::MarkedPartitions;
use super::metadata::{Decision, PartitionId, TxnMetadata, TxnState};
use super::records::{self, TransactionRecord};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset, ProducerId};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::log::{collect_batch, write_in_chunks};
use crate::coordinator::steps::{Budget, Sweep};
use crate::coordinator::totals::Charges;
use crate::coordinator::{AppendError, LogRecord, Reply};
use crate::kafka_wire::{DecodeError, ErrorCode, Text, Writer};
use crate::metadata::Image;
use crate::record::{TransactionMarker, TxnOutcome};

/// The delay before retrying a failed write to the `__transaction_state` log.
pub(super) const RETRY_BACKOFF_MS: u64 = 1_000;

/// How many partitions the transactions of one owner may have before a tick postpones that owner's further ones. A
/// principal can make all of its transactions time out together, and the shard's other clients wait during a tick.
const MAX_PARTITIONS_PER_TICK: u64 = 1_024;

/// The cost of ending a transaction, apart from its partitions, in the same unit.
const TRANSACTION_COST_IN_PARTITIONS: u64 = 16;

/// The time between two portions of one owner's postponed transactions.
const POSTPONED_INTERVAL_MS: u64 = 5;

/// The approximate size of the record with a producer's marker positions in one partition.
const HISTORY_RECORD_BYTES: usize = 100;

/// The transactional IDs of one `__transaction_state` partition, with their producers and transactions.
///
/// Responses are delivered through `Env::replies`. When the broker loses leadership of the partition, the caller fails
/// the remaining requests with NOT_COORDINATOR. It then drops the shard or replays the log into a new one.
#[derive(Default)]
pub struct TxnCoordinatorShard {
    pub(super) by_id: BTreeMap<Text, TxnEntry>,
    /// The transactional ID that owns each producer ID. A partition's leader knows only the latter.
    pub(super) by_producer: BTreeMap<ProducerId, Text>,
    pub(super) last_markers: LastMarkers,
    /// The last leader epoch at whose start the log may have lost committed records. Set when the shard is activated.
    pub(super) unclean_epoch: Option<LeaderEpoch>,
    /// The next deadline of each transactional ID, earliest first.
    pub(super) timers: BTreeSet<(Millis, Text)>,
    /// The time of the next check for expired IDs, or `None` if this broker does not lead the partition.
    next_cleanup: Option<Millis>,
    /// The log offset of the latest tombstone. An "unknown transactional ID" response waits until it is committed.
    deleted_at: Option<Offset>,
    /// The running check for expired IDs.
    id_cleanup: Sweep<Text>,
    /// The check for obsolete marker positions, which follows that for IDs.
    marker_cleanup: Sweep<MarkerKey>,
    /// The pass that sends or drops deferred markers after the topics have changed.
    pub(super) deferred_sweep: Sweep<Text>,
    activation: Sweep<Text>,
    /// The cost of each owner in a tick that left timers due. The next tick continues to count from there.
    unfinished_costs: BTreeMap<Owner, u64>,
    /// The markers that an unfinished activation has requested.
    held_markers: Vec<MarkerRequest>,
}

/// The persistent and in-memory state of one transactional ID.
pub(super) struct TxnEntry {
    /// The state stored in the log.
    pub transaction: TxnMetadata,
    /// The log offset of the record that holds `transaction`.
    pub written_at: Offset,
    /// When the transaction entered its state, or when this coordinator took it over.
    pub since: Millis,
    /// The partitions to which the commit or abort marker has not been written yet.
    pending_markers: BTreeSet<PartitionId>,
    /// The partitions that were absent when that marker was due. Their markers are deferred when the transaction
    /// completes.
    absent: Vec<PartitionId>,
    pub progress: DeferredProgress,
    /// The positions of the markers that were written, until the log has them too.
    unsaved_markers: BTreeMap<MarkerKey, UnsavedMarker>,
    /// The requests waiting for the transaction to complete, or for a deferred marker to be written.
    pub waiting: Vec<PendingRequest>,
    /// When the transaction times out or, if aborting or completing it failed, when to try again.
    due: Option<Millis>,
    /// The deadline under which this transactional ID is registered in the coordinator's timer queue.
    scheduled_at: Option<Millis>,
    /// The charges for the transactional ID while this coordinator is active.
    pub charges: Charges,
    pub marked: MarkedPartitions,
    /// The charges for `marked` while this coordinator is active.
    pub marker_charges: Charges,
}

impl TxnEntry {
    fn next_deadline(&self) -> Option<Millis> {
        self.waiting.iter().map(|request| request.deadline).chain(self.due).chain(self.progress.retry_at).min()
    }
}

impl TxnCoordinatorShard {
    /// Applies a log record. Records must be replayed in order. Unknown record types are skipped.
    pub fn replay(&mut self, offset: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        let record = TransactionRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))?;
        match record {
            Some(TransactionRecord::TransactionLog(key, None)) => self.remove(offset, &key.transactional_id),
            Some(TransactionRecord::TransactionLog(key, Some(value))) => {
                if let Some(transaction) = records::from_value(value) {
                    self.apply(offset, &key.transactional_id, transaction);
                }
            }
            Some(TransactionRecord::LastMarker(key, value)) => match records::from_last_marker(&key, value) {
                (key, Some(history)) => self.last_markers.insert(key, history),
                (key, None) => self.last_markers.remove(key),
            },
            None => {}
        }
        Ok(())
    }

    /// Starts coordinating, once this broker leads the partition and has replayed its whole log. The caller must repeat
    /// the call while [`Self::is_activating`] holds, before any other.
    pub fn activate(&mut self, env: &mut Env<'_>) {
        if !self.is_activating() {
            self.unclean_epoch = env.log.unclean_epoch();
            self.next_cleanup = Some(env.now.plus(env.settings.id_expiration_check_ms));
            self.activation.start(env.now);
        }

        // The log does not show which markers the previous coordinator has written, so a transaction in a Prepare state
        // gets all of them again. Partitions tolerate a repeated marker.
        let mut budget = Budget::for_step();
        while let Some((id, _)) = self.activation.next_entry(&self.by_id, env.now, &budget) {
            self.spend_on_id(&id, &mut budget);
            self.expire_marked_partitions(env, &id);
            self.update_charges(env, &id);
            self.resume(env, &id);
        }

        // Only an active coordinator is notified that a marker was written, so none may be sent before the last step.
        self.held_markers.append(env.markers);
        if !self.is_activating() {
            *env.markers = std::mem::take(&mut self.held_markers);
            self.update_all_deferred(env);
        }
    }

    pub fn is_activating(&self) -> bool {
        self.activation.is_running()
    }

    /// Counts the work of visiting a transactional ID with its partitions.
    pub(super) fn spend_on_id(&self, id: &Text, budget: &mut Budget) {
        budget.spend(1, id.as_bytes().len());
        let Some(TxnEntry { transaction, marked, .. }) = self.by_id.get(id) else { return };
        budget.spend(transaction.partitions.len() + transaction.deferred.len() + marked.count(), 0);
        if !transaction.deferred.is_empty() {
            budget.spend_on_append();
        }
    }

    /// Returns the time at which `tick` must next be called. It has passed if the last call left work to do.
    pub fn next_deadline(&self) -> Option<Millis> {
        let id = self.timers.first().map(|(at, _)| *at);
        let sweeps = [self.deferred_sweep.deadline(), self.id_cleanup.deadline(), self.marker_cleanup.deadline()];
        [id, self.next_cleanup].into_iter().chain(sweeps).flatten().min()
    }

    /// Takes one step of each kind of background work. Each kind has its own budget, so that none starves another.
    pub fn tick(&mut self, env: &mut Env<'_>) {
        self.run_timers(env);
        self.sweep_deferred(env);

        if self.next_cleanup.is_some_and(|at| at <= env.now) {
            self.next_cleanup = Some(env.now.plus(env.settings.id_expiration_check_ms));
            if !self.id_cleanup.is_running() {
                self.id_cleanup.start(env.now);
            }
        }
        if self.id_cleanup.is_running() {
            self.expire_ids(env);
            if !self.id_cleanup.is_running() {
                self.marker_cleanup.start(env.now);
            }
        }
        self.expire_last_markers(env);
    }

    /// Runs the expired timers. Visits a transactional ID at most once per call, so that no ID can starve the others.
    fn run_timers(&mut self, env: &mut Env<'_>) {
        let mut budget = Budget::for_step();
        let mut cost_by_owner = std::mem::take(&mut self.unfinished_costs);
        while let Some((_, id)) = self.timers.first().filter(|(at, _)| *at <= env.now).cloned() {
            // The budget bounds only the visits, because the costs of the owners bound the aborts.
            if budget.is_spent() {
                self.unfinished_costs = cost_by_owner;
                return;
            }
            budget.spend(1, id.as_bytes().len());

            self.expire_waiting(env, &id);
            self.postpone_if_owner_is_busy(&id, env.now, &mut cost_by_owner);
            if self.by_id.get(&id).and_then(|entry| entry.due).is_some_and(|due| due <= env.now) {
                self.abort_or_complete(env, &id);
            }
            if self.by_id.get(&id).and_then(|entry| entry.progress.retry_at).is_some_and(|at| at <= env.now) {
                self.update_deferred(env, &id);
            }
            self.reschedule(&id, env.now.plus(1));
        }
    }

    /// Adds a transaction that is due to its owner's cost in this tick, and postpones it if that was too high already.
    /// The delay grows with the cost, so that the next tick need not visit all postponed transactions again.
    fn postpone_if_owner_is_busy(&mut self, id: &Text, now: Millis, cost_by_owner: &mut BTreeMap<Owner, u64>) {
        let Some(entry) = self.by_id.get_mut(id).filter(|entry| entry.due.is_some_and(|due| due <= now)) else {
            return;
        };
        let cost = cost_by_owner.entry(entry.transaction.owner.clone()).or_default();
        let earlier_portions = *cost / MAX_PARTITIONS_PER_TICK;
        *cost += TRANSACTION_COST_IN_PARTITIONS + entry.transaction.partitions.len() as u64;
        if earlier_portions > 0 {
            entry.due = Some(now.plus(earlier_portions * POSTPONED_INTERVAL_MS));
        }
    }

    /// Aborts a transaction that timed out, or completes one in state PrepareCommit or PrepareAbort. Schedules a retry
    /// on failure.
    fn abort_or_complete(&mut self, env: &mut Env<'_>, id: &Text) {
        let result = match self.by_id.get(id).map(|entry| entry.transaction.state) {
            Some(TxnState::Ongoing) => self.abort(env, id),
            Some(TxnState::Prepare(outcome)) => self.complete(env, id, outcome).map_err(AppendError::code),
            _ => Ok(()),
        };
        if result.is_err()
            && let Some(entry) = self.by_id.get_mut(id)
        {
            entry.due = Some(env.now.plus(RETRY_BACKOFF_MS));
        }
    }

    /// Returns the state of a transactional ID, or INVALID_PRODUCER_ID_MAPPING if the ID is unknown.
    pub(super) fn get(&self, id: &str) -> Result<&TxnMetadata, ErrorCode> {
        self.by_id.get(id).map(|entry| &entry.transaction).ok_or(ErrorCode::InvalidProducerIdMapping)
    }

    /// Like [`Self::get`], but fails with PRODUCER_FENCED if the log may have lost later records of the producer.
    pub(super) fn get_current(&self, id: &str) -> Result<&TxnMetadata, ErrorCode> {
        let txn = self.get(id)?;
        if txn.is_outdated(self.unclean_epoch) { Err(ErrorCode::ProducerFenced) } else { Ok(txn) }
    }

    /// Returns the log offset that must be committed before a response about this ID is sent.
    pub(super) fn written_at(&self, id: &str) -> Option<Offset> {
        self.by_id.get(id).map_or(self.deleted_at, |entry| Some(entry.written_at))
    }

    /// Logs and applies a transactional ID's new state. Then starts its timeout or requests commit or abort markers.
    pub(super) fn write(&mut self, env: &mut Env<'_>, id: &Text, transaction: TxnMetadata) -> Result<(), AppendError> {
        let offset = match transaction.state {
            // Skip the size limit: the Ongoing record may have just fit, and the Prepare record is a few bytes larger.
            TxnState::Prepare(_) | TxnState::Complete(_) => self.append_unlimited(env, id, &transaction)?,
            TxnState::Empty | TxnState::Ongoing => append(env, &[records::to_record(id, Some(&transaction))])?,
        };

        // The state changes only after the append has succeeded, so that it always matches a replay of the log. A
        // transaction that merely gains partitions keeps its deadline.
        let was_ongoing = self.by_id.get(id).is_some_and(|entry| entry.transaction.state == TxnState::Ongoing);
        let is_ongoing = transaction.state == TxnState::Ongoing;
        self.apply(offset, id, transaction);
        self.update_charges(env, id);
        if !(was_ongoing && is_ongoing) {
            self.resume(env, id);
        }
        Ok(())
    }

    /// Logs and applies a record that leaves the current transaction as it is. Returns the record's offset.
    pub(super) fn rewrite(&mut self, env: &mut Env<'_>, id: &Text, txn: TxnMetadata) -> Result<Offset, AppendError> {
        let offset = self.append_unlimited(env, id, &txn)?;
        self.apply(offset, id, txn);
        Ok(offset)
    }

    /// Appends a transactional ID's record whatever its size, in one batch with the positions of its settled markers.
    fn append_unlimited(&mut self, env: &mut Env<'_>, id: &Text, txn: &TxnMetadata) -> Result<Offset, AppendError> {
        let unsaved = self.by_id.get(id).into_iter().flat_map(|entry| &entry.unsaved_markers);
        let settled: Vec<(MarkerKey, OutcomeHistory)> = unsaved
            .filter(|(key, marker)| marker.is_settled_by(txn, key.partition))
            .map(|(key, marker)| (*key, self.last_markers.history(*key).with_marker(marker.decision, marker.position)))
            .collect();
        let offset = self.append_with_histories(env, id, txn, &settled)?;

        // No request is running when the last marker arrives. The positions are far larger than the transaction's other
        // records, so a principal could exceed its rate many times over if they did not count.
        if !settled.is_empty() {
            env.log.count_towards_rate(&txn.owner, settled.len() * HISTORY_RECORD_BYTES);
        }
        if let Some(entry) = self.by_id.get_mut(id) {
            for (key, _) in &settled {
                entry.unsaved_markers.remove(key);
            }
        }
        Ok(offset)
    }

    /// Appends a transactional ID's record whatever its size, in one batch with `histories`, and applies those.
    pub(super) fn append_with_histories(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        txn: &TxnMetadata,
        histories: &[(MarkerKey, OutcomeHistory)],
    ) -> Result<Offset, AppendError> {
        let updates = histories.iter().map(|(key, history)| records::to_last_marker_record(*key, Some(*history)));
        let batch = updates.chain([records::to_record(id, Some(txn))]);
        let mut writer = Writer::for_values(2 * (histories.len() + 1));
        let encoded = batch.map(|record| LogRecord::from_encoded(record.encode(&mut writer)));
        let offset = env.log.append_unlimited(&env.owner, encoded.collect::<Result<_, _>>()?)?;
        for (key, history) in histories {
            self.last_markers.insert(*key, *history);
        }
        Ok(offset)
    }

    fn apply(&mut self, offset: Offset, id: &Text, transaction: TxnMetadata) {
        let producer = transaction.producer.id;
        if let Some(entry) = self.by_id.get_mut(id) {
            let previous = std::mem::replace(&mut entry.transaction, transaction);
            entry.written_at = offset;
            entry.marked.record(&entry.transaction);

            // A replaced producer ID stays known while it has deferred markers, because their leaders may query it.
            if previous.producer.id != producer || previous.deferred != entry.transaction.deferred {
                for old in previous.producer_ids() {
                    self.by_producer.remove(&old);
                }
                let producers: Vec<ProducerId> = entry.transaction.producer_ids().collect();
                let id = self.stored_id(id);
                self.by_producer.extend(producers.into_iter().map(|new| (new, id.clone())));
            }
            return;
        }

        self.by_producer.extend(transaction.producer_ids().map(|new| (new, id.clone())));
        let mut marked = MarkedPartitions::default();
        marked.record(&transaction);
        let entry = TxnEntry {
            transaction,
            written_at: offset,
            since: Millis(0),
            pending_markers: BTreeSet::new(),
            absent: Vec::new(),
            progress: DeferredProgress::default(),
            unsaved_markers: BTreeMap::new(),
            waiting: Vec::new(),
            due: None,
            scheduled_at: None,
            charges: Charges::default(),
            marked,
            marker_charges: Charges::default(),
        };
        self.by_id.insert(id.clone(), entry);
    }

    /// Returns the copy of a transactional ID that `by_id` holds. Whatever outlasts a request must share that copy,
    /// because an ID can have many kilobytes and is charged only once.
    fn stored_id(&self, id: &Text) -> Text {
        self.by_id.get_key_value(id).map_or(id, |(stored, _)| stored).clone()
    }

    fn remove(&mut self, offset: Offset, id: &Text) {
        self.deleted_at = Some(offset);
        let Some(entry) = self.by_id.remove(id) else { return };
        for producer in entry.transaction.producer_ids() {
            self.by_producer.remove(&producer);
        }
        if let Some(at) = entry.scheduled_at {
            self.timers.remove(&(at, id.clone()));
        }
    }

    /// Starts the timeout of a transaction in state Ongoing. For one in state PrepareCommit or PrepareAbort, requests
    /// that commit or abort markers be written to its partitions.
    fn resume(&mut self, env: &mut Env<'_>, id: &Text) {
        let id = &self.stored_id(id);
        let Some(entry) = self.by_id.get_mut(id) else { return };
        entry.since = env.now;
        entry.due = entry.transaction.timeout().map(|timeout_ms| {
            // The start time may come from another broker's clock, so cap the time left at the full timeout.
            let elapsed_ms = env.wall.0.saturating_sub(entry.transaction.started.unwrap_or(env.wall).0);
            env.now.plus(timeout_ms.saturating_sub(u64::try_from(elapsed_ms).unwrap_or(0)))
        });

        // An outdated transaction can never commit, so consumers need not wait for its timeout.
        let follows_loss = entry.transaction.is_outdated(self.unclean_epoch);
        if follows_loss && entry.transaction.state == TxnState::Ongoing {
            entry.due = Some(env.now);
        }

        // The markers must wait until the Prepare record is committed. Otherwise the next coordinator could lack that
        // record and abort a transaction that some partitions have already committed.
        entry.absent = Vec::new();
        if let Some(decision) = entry.transaction.decision() {
            entry.pending_markers = marker_targets(env.image, &entry.transaction, follows_loss);
            if entry.pending_markers.is_empty() {
                entry.due = Some(env.now); // a log written by Kafka can hold a Prepare record with no partitions
            } else {
                let partitions: Vec<PartitionId> = entry.pending_markers.iter().copied().collect();
                let previous = self.last_markers.find_all(decision.producer.id, &partitions);
                env.markers.push(MarkerRequest {
                    transactional_id: id.clone(),
                    owner: entry.transaction.owner.clone(),
                    marker: decision.marker(env.coordinator_epoch),
                    partitions,
                    previous,
                    follows_loss,
                    after: Some(entry.written_at),
                });
            }
        }
        self.reschedule(id, env.now);
    }

    /// Records where partitions have committed a marker. Call this before [`Self::on_markers_sent`].
    pub fn on_markers_stored(
        &mut self,
        id: &Text,
        marker: &TransactionMarker,
        positions: &[(PartitionId, MarkerPosition)],
    ) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        let decision = Decision::of_marker(marker);
        let follows_loss = entry.transaction.may_lack_records_of(marker.producer, self.unclean_epoch);
        for (partition, position) in positions {
            // Forgotten markers may precede this one, and its leader epoch may be in use for the second time.
            let position = match *position {
                MarkerPosition::Stored(end) if follows_loss => MarkerPosition::LeftOut(end),
                other => other,
            };
            let is_deferred = entry.transaction.has_deferred_marker(*partition);
            let key = MarkerKey { producer: marker.producer, partition: *partition };
            entry.unsaved_markers.insert(key, UnsavedMarker { decision, position, is_deferred });
        }
    }

    /// Writes a transactional ID's record again. Its commit proves that this coordinator has not been replaced.
    pub fn confirm_leadership(&mut self, env: &mut Env<'_>, id: &Text) -> Reply<bool> {
        let unchanged = self.get(id).ok().cloned();
        let after = unchanged.and_then(|txn| self.rewrite(env, id, txn).ok());
        Reply { response: after.is_some(), after }
    }

    /// Records that a marker of a [`MarkerRequest`] was committed in the partitions `written`, and that the partitions
    /// `absent` are not in the metadata. Completes the transaction once that holds for all of its partitions.
    pub fn on_markers_sent(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        marker: &TransactionMarker,
        written: &[PartitionId],
        absent: &[PartitionId],
    ) {
        let decision = Decision::of_marker(marker);
        let Some(entry) = self.by_id.get_mut(id).filter(|_| marker.coordinator_epoch == env.coordinator_epoch) else {
            return;
        };

        if entry.progress.record(decision, written, absent) {
            return self.update_deferred(env, id);
        }
        if entry.transaction.decision() != Some(decision) {
            return; // the marker belongs to an earlier transaction
        }

        // The Complete record lists no partitions, so no coordinator would send a missing marker after it. It must wait
        // until each partition has committed the marker or is known to need a deferred one.
        for partition in written {
            entry.pending_markers.remove(partition);
        }
        entry.absent.extend(absent.iter().filter(|partition| entry.pending_markers.remove(partition)));
        if entry.pending_markers.is_empty() {
            self.abort_or_complete(env, id);
            self.reschedule(id, env.now);
        }
    }

    /// Logs CompleteCommit or CompleteAbort once each marker is written or deferred, and retries waiting requests.
    fn complete(&mut self, env: &mut Env<'_>, id: &Text, outcome: TxnOutcome) -> Result<(), AppendError> {
        let Some(entry) = self.by_id.get(id) else { return Ok(()) };

        // The deferred markers go into the Complete record itself. With a separate record, a failover between the two
        // would lose the outcome for the absent partitions.
        let mut completed = entry.transaction.complete(outcome, env.wall);
        if let Some(decision) = entry.transaction.decision() {
            completed.deferred.extend(entry.absent.iter().map(|partition| (*partition, decision)));
        }
        self.write(env, id, completed)?;

        // An absent partition may have returned in the meantime, so its marker may already be due.
        self.update_deferred(env, id);
        self.retry_waiting(env, id);
        Ok(())
    }

    /// Takes a step of the periodic check. It deletes the transactional IDs that have been unused for longer than
    /// `transactional.id.expiration.ms`, and what has expired of the others.
    fn expire_ids(&mut self, env: &mut Env<'_>) {
        // An ID with an unfinished transaction or a deferred marker never expires. Only its record lists which
        // partitions still need a marker.
        let cutoff = WallMillis(env.wall.0.saturating_sub(env.settings.id_expiration_ms));
        let is_expired = |txn: &TxnMetadata| {
            let is_finished = matches!(txn.state, TxnState::Empty | TxnState::Complete(_)) && txn.deferred.is_empty();
            is_finished && txn.updated <= cutoff
        };
        let mut budget = Budget::for_step();
        let mut expired: Vec<Text> = Vec::new();
        while let Some((id, _)) = self.id_cleanup.next_entry(&self.by_id, env.now, &budget) {
            self.spend_on_id(&id, &mut budget);
            self.update_deferred(env, &id); // no event announces that a deleted topic was purged
            self.expire_marked_partitions(env, &id);
            if self.get(&id).is_ok_and(is_expired) {
                expired.push(id);
            }
        }

        let delete = |chunk: &[Text]| {
            let tombstones: Vec<_> = chunk.iter().map(|id| records::to_record(id, None)).collect();
            let offset = append(env, &tombstones)?;
            chunk.iter().for_each(|id| self.remove(offset, id));
            Ok(())
        };
        let _ = write_in_chunks(&expired, delete); // a failed append is retried at the next check
    }

    /// Takes the next step of deleting the marker positions of expired producers and of purged topics, if one is due.
    fn expire_last_markers(&mut self, env: &mut Env<'_>) {
        let mut budget = Budget::for_step();
        let mut obsolete: Vec<MarkerKey> = Vec::new();
        while let Some((key, _)) = self.marker_cleanup.next_entry(self.last_markers.histories(), env.now, &budget) {
            budget.spend(1, 0);
            let (topic, _) = key.partition;
            if !self.by_producer.contains_key(&key.producer) || env.image.topics().was_deleted(topic) {
                obsolete.push(key);
            }
        }

        let delete = |chunk: &[MarkerKey]| {
            let tombstones: Vec<_> = chunk.iter().map(|key| records::to_last_marker_record(*key, None)).collect();
            append(env, &tombstones)?;
            for key in chunk {
                self.last_markers.remove(*key);
            }
            Ok(())
        };
        let _ = write_in_chunks(&obsolete, delete); // a failed append is retried at the next check
    }

    /// Updates the timer of a transactional ID to match its current state. The timer fires no earlier than
    /// `not_before`.
    pub(super) fn reschedule(&mut self, id: &Text, not_before: Millis) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        let next = entry.next_deadline().map(|at| at.max(not_before));
        let previous = std::mem::replace(&mut entry.scheduled_at, next);
        if previous != next {
            let id = self.stored_id(id);
            previous.map(|at| self.timers.remove(&(at, id.clone())));
            next.map(|at| self.timers.insert((at, id)));
        }
    }
}

/// Returns the partitions that need the marker of a transaction.
fn marker_targets(image: &Image, txn: &TxnMetadata, follows_loss: bool) -> BTreeSet<PartitionId> {
    let mut targets = BTreeSet::new();
    for partition in &txn.partitions {
        if !partition.topic_id.0.is_zero() {
            targets.insert(partition.id());

            // Older metadata can give the name back to a purged topic. That topic may await an earlier marker, which
            // the purge has dropped, so nothing shows any longer that this one would end the wrong transaction.
            if follows_loss {
                continue;
            }
        }
        // If verification is switched off, the producer may have written unnoticed to a topic that took over the name.
        // If that is a restored topic which awaits an earlier marker, this one would end the earlier transaction.
        let by_name = image.topics().named(&partition.topic).map(|topic| (topic.id, partition.index));
        targets.extend(by_name.filter(|target| is_present(image, *target) && !txn.has_deferred_marker(*target)));
    }
    targets
}

fn append(env: &mut Env<'_>, records: &[TransactionRecord]) -> Result<Offset, AppendError> {
    let mut writer = Writer::for_values(2 * records.len());
    env.log.append(&env.owner, collect_batch(records.iter().map(|record| record.encode(&mut writer)))?)
}
