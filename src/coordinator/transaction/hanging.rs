//! Determines whether a transaction that is open in a partition has ended, and with which outcome.
//!
//! The coordinator forgets a transaction only after every partition has committed its marker. If a partition still has
//! it open, there are two explanations. The records are from a late batch that was accepted without verification, and
//! belong to no transaction. Or the partition has lost committed records, among them the marker.
//!
//! An open transaction has the outcome of the first marker that was stored after its last batch (`last_markers.rs`).
//! A verdict is never a guess. If neither a commit nor an abort can be proven, an operator must decide.
//!
//! A transaction in an adopted log may be that of a clone, which has the same producer ids, epochs and positions. No
//! history proves its outcome, and only an operator can commit it. This cluster's own logs become strays when its
//! metadata is lost, and every producer from before that loss is outdated, so only such a producer's marker aborts it.
//! This log may be a clone's too, so its adoption skips producer ids, and no new producer shares one with an outdated
//! producer (`controller/strays.rs`).
//!
//! A leader reports an operator's marker before it appends it. That marker could be lost too, and the next marker that
//! the coordinator knows would then pass for the first one after the batch.

use super::env::Env;
use super::last_markers::{MarkerKey, MarkerPosition, OutcomeHistory, Span};
use super::metadata::{Decision, PartitionId, ProducerIdAndEpoch, TXN_VERSION_2, TxnMetadata, TxnState};
use super::shard::TxnCoordinatorShard;
use crate::base::ids::{LogEnd, Offset, ProducerId};
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::Text;
use crate::record::TransactionMarker;

/// A transaction that is open in a partition, according to the partition's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenTransaction {
    pub partition: PartitionId,
    pub producer: ProducerIdAndEpoch,
    /// The end of the transaction's last batch, unless that batch has been deleted.
    pub end: Option<LogEnd>,
    /// Whether an unclean election may have followed that batch. Only then can the transaction's marker be lost.
    pub is_in_doubt: bool,
    /// Whether the transaction was already open when its log was adopted as a stray.
    pub is_adopted: bool,
    /// The marker that the leader appends for an operator once it has the verdict, whatever that is.
    pub operator_marker: Option<OperatorMarker>,
}

/// A marker that an operator has requested, and that no coordinator has sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperatorMarker {
    pub is_commit: bool,
    /// The earliest position at which the marker can end.
    pub end: LogEnd,
}

impl OpenTransaction {
    fn key(&self) -> MarkerKey {
        MarkerKey { producer: self.producer.id, partition: self.partition }
    }

    /// Returns a decision whose marker leaves the epoch unchanged, so that it does not fence the producer.
    fn end_with(&self, is_commit: bool) -> Decision {
        Decision { producer: self.producer, is_commit, version: 0 }
    }
}

/// A coordinator's knowledge of an [`OpenTransaction`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// This coordinator has no record of the producer, or cannot prove either outcome.
    Unknown,
    /// The transaction was committed, unless a clone wrote it before its log was adopted. An operator must decide.
    UnprovenCommit,
    /// The transaction is ongoing, and its producer can still end it.
    Ongoing,
    /// The coordinator has yet to write the transaction's marker.
    Pending,
    /// The transaction has ended. The leader may append this marker, unless the producer has written to the partition
    /// since the leader sent its request.
    Ended(TransactionMarker),
}

impl TxnCoordinatorShard {
    /// Returns the verdict on each transaction, in order, and records the markers that their leaders will append.
    pub fn check_open(
        &mut self,
        env: &mut Env<'_>,
        open: &[OpenTransaction],
    ) -> Reply<Result<Vec<Verdict>, AppendError>> {
        let mut verdicts = Vec::with_capacity(open.len());
        let mut to_rewrite = None;
        let mut histories = Vec::new();
        for txn in open {
            let Some((id, current)) = self.find_transaction(txn.producer.id) else {
                verdicts.push(Verdict::Unknown);
                continue;
            };
            let history = self.last_markers.history(txn.key());
            let follows_loss = current.may_lack_records_of(txn.producer.id, self.unclean_epoch);
            let verdict = find_verdict(env, current, &history, txn, follows_loss);
            if matches!(verdict, Verdict::Ended(_)) || txn.operator_marker.is_some() {
                to_rewrite = Some((id, current));
                let updated = record_late_batch(history, txn, verdict);
                let updated = record_operator_marker(updated, txn, verdict);
                if updated != history {
                    histories.push((txn.key(), updated));
                }
            }
            verdicts.push(verdict);
        }

        // A coordinator that has been replaced would take a newer transaction for one that has ended. It cannot commit
        // a record, so write one and let the response wait for it.
        let Some((id, unchanged)) = to_rewrite.map(|(id, txn)| (id.clone(), txn.clone())) else {
            return Reply::now(Ok(verdicts));
        };
        match self.confirm_verdicts(env, &id, &unchanged, &histories) {
            Ok(offset) => Reply { response: Ok(verdicts), after: Some(offset) },
            Err(error) => Reply::now(Err(error)),
        }
    }

    /// Returns the transactional ID of a producer that a partition has seen, with its state.
    fn find_transaction(&self, producer: ProducerId) -> Option<(&Text, &TxnMetadata)> {
        let (id, entry) = self.by_id.get_key_value(self.by_producer.get(&producer)?)?;
        Some((id, &entry.transaction))
    }

    /// Writes a transactional ID's unchanged record with the histories that the verdicts have changed.
    fn confirm_verdicts(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        unchanged: &TxnMetadata,
        histories: &[(MarkerKey, OutcomeHistory)],
    ) -> Result<Offset, AppendError> {
        let offset = self.append_with_histories(env, id, unchanged, histories)?;
        for (key, _) in histories {
            if let Some(owner) = self.by_producer.get(&key.producer).cloned() {
                self.update_charges(env, &owner);
            }
        }
        Ok(offset)
    }
}

/// Returns the verdict on `open`, whose producer has the state `current`.
fn find_verdict(
    env: &Env<'_>,
    current: &TxnMetadata,
    history: &OutcomeHistory,
    open: &OpenTransaction,
    follows_loss: bool,
) -> Verdict {
    // If the partition has seen a newer epoch, our log has lost records, or we are no longer the coordinator.
    if current.producer.id == open.producer.id && current.producer.epoch < open.producer.epoch {
        return Verdict::Unknown;
    }

    // Another cluster has given this id to the transaction's producer, so our history does not describe it.
    if open.is_adopted && !follows_loss {
        return Verdict::Unknown;
    }

    let has_lost_marker = open.is_in_doubt && open.end.is_some_and(|end| end < history.last);
    if !has_lost_marker && expects_marker(env, current, open) {
        let is_ongoing = current.state == TxnState::Ongoing && !current.has_deferred_marker(open.partition);
        return if is_ongoing && !follows_loss { Verdict::Ongoing } else { Verdict::Pending };
    }

    // This log may lack an operator's marker, which preceded any of ours. A replaced leader knows of no election, but
    // its log evidently lacks markers if one of ours has followed the batch.
    let may_lack_markers = open.is_in_doubt || open.end.is_some_and(|end| end < history.last);
    if may_lack_markers && open.end.unwrap_or(LogEnd::EMPTY) < history.operator_end {
        return Verdict::Unknown;
    }

    let decision = find_bumped_commit(history, open).or_else(|| {
        let is_commit = find_outcome(history, open, follows_loss)?;
        Some(open.end_with(is_commit))
    });

    // A clone may have written an adopted transaction, and our history would then describe another one.
    match decision {
        Some(decision) if !open.is_adopted => Verdict::Ended(decision.marker(env.coordinator_epoch)),
        Some(decision) if decision.is_commit => Verdict::UnprovenCommit,
        _ => Verdict::Unknown,
    }
}

/// Returns whether the batches of an open transaction may belong to one whose marker the coordinator has yet to write.
fn expects_marker(env: &Env<'_>, txn: &TxnMetadata, open: &OpenTransaction) -> bool {
    let (topic, index) = open.partition;
    let Some(topic) = env.image.topics().get(topic) else {
        return true; // our metadata differs from the leader's, so it must try again later
    };
    let may_cover = |decision: Decision| decision.marker(env.coordinator_epoch).may_cover(open.producer.epoch);

    // A name can pass to a new topic, and a topic can be adopted under a new name, so either may match.
    let is_included = txn.includes(&Text::from(&*topic.name), index)
        || txn.partitions.iter().any(|partition| partition.id() == open.partition);
    let is_same_transaction = txn.decision().map_or(txn.producer == open.producer, may_cover);
    (is_included && is_same_transaction) || txn.deferred_marker(open.partition).is_some_and(may_cover)
}

/// Returns the commit that ended the transaction's producer epoch in its partition, if the history still has it.
///
/// The epoch identifies the transaction, whatever happened to any log. Only a client that has switched protocols can
/// have earlier transactions in the same epoch, and those precede the marker before the commit.
fn find_bumped_commit(history: &OutcomeHistory, open: &OpenTransaction) -> Option<Decision> {
    let (epoch, previous) = history.bumped_commit?;
    let producer = open.producer.bump();
    let is_same_transaction = producer.epoch == epoch && open.end.is_none_or(|end| end >= previous);
    is_same_transaction.then_some(Decision { producer, is_commit: true, version: TXN_VERSION_2 })
}

/// Returns whether a transaction that has ended was committed, if its position proves either outcome.
fn find_outcome(history: &OutcomeHistory, open: &OpenTransaction, follows_loss: bool) -> Option<bool> {
    // If our own log may have lost a commit, the lack of one proves nothing.
    let abort = (!follows_loss).then_some(false);
    let Some(end) = open.end else { return abort.filter(|_| !open.is_in_doubt) };

    // A marker has covered the batch if one leader has stored both. Otherwise the batch may be in the tail of a
    // replaced leader that never saw the marker, and that has accepted later transactions as parts of the open one.
    // Only a new producer epoch prevents that, because it makes the leader verify the batch. That leader may have
    // opened the transaction without verification, so the batch's own epoch must be among those that have ended.
    let bumped = open.producer.bump().epoch;
    let is_among_bumps = history.bump_epochs.is_some_and(|(first, last)| (first..=last).contains(&bumped));
    let is_isolated = end >= history.bumps_after && is_among_bumps && !follows_loss;
    let is_covered_by = |marker: LogEnd| end.epoch == marker.epoch || is_isolated;

    match history.span_of(end) {
        Span::Forgotten => None,
        Span::Aborts => abort.filter(|_| is_covered_by(history.commits_after)),
        Span::Commits => is_covered_by(history.last).then_some(true),
        Span::AfterLastMarker if history.has_gap && open.is_in_doubt => None,
        // No marker has followed and none is due, so the batches belong to no transaction.
        Span::AfterLastMarker => abort,
    }
}

/// Returns the history with the abort of batches that belong to no transaction, if `verdict` is such an abort.
///
/// The leader appends that marker itself, and could lose it. The producer's next commit would then be the first known
/// marker after those batches. The marker cannot end earlier than one offset after them.
fn record_late_batch(history: OutcomeHistory, open: &OpenTransaction, verdict: Verdict) -> OutcomeHistory {
    let (Verdict::Ended(marker), Some(end)) = (verdict, open.end) else { return history };
    if marker.is_commit || history.span_of(end) != Span::AfterLastMarker {
        return history;
    }
    let position = MarkerPosition::Stored(LogEnd { offset: end.offset.plus(1), ..end });
    history.with_marker(Decision::of_marker(&marker), position)
}

/// Returns the history with the operator's marker for `open`, unless the history already proves that marker's outcome.
fn record_operator_marker(history: OutcomeHistory, open: &OpenTransaction, verdict: Verdict) -> OutcomeHistory {
    let Some(requested) = open.operator_marker else { return history };
    let agrees = matches!(verdict, Verdict::Ended(marker) if marker.is_commit == requested.is_commit);

    // The abort of a deleted batch is not recorded, but another replica may still have that batch.
    if agrees && open.end.is_some() {
        return history;
    }
    OutcomeHistory { operator_end: history.operator_end.max(requested.end), ..history }
}
