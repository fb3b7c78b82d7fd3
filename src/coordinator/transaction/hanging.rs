//! Determines whether a transaction that is open in a partition has ended, and with which outcome.
//!
//! The coordinator forgets a transaction only after every partition has committed its marker. If a partition still has
//! it open, there are two explanations. The records are from a late batch that was accepted without verification, and
//! belong to no transaction. Or the partition has lost committed records, among them the marker.
//!
//! The verdict is a commit only if the coordinator has proof of it, and otherwise an abort. The leader knows whether
//! its log can have lost a marker, and so whether that abort is certain (`broker/transactions/hanging.rs`).

use super::env::Env;
use super::metadata::{Decision, PartitionId, ProducerIdAndEpoch, TxnMetadata};
use super::shard::{TxnCoordinatorShard, TxnEntry};
use crate::base::ids::LogEnd;
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::Text;
use crate::record::TransactionMarker;

/// A transaction that is open in a partition, according to the partition's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenTransaction {
    pub partition: PartitionId,
    pub producer: ProducerIdAndEpoch,
    /// The end of the transaction's last batch, if an unclean election followed it. Only then can its marker be lost.
    pub end: Option<LogEnd>,
}

impl OpenTransaction {
    /// Returns whether the transaction had ended by the time that its producer's marker was stored at `marker`.
    fn precedes(&self, marker: Option<LogEnd>) -> bool {
        self.end.zip(marker).is_some_and(|(end, marker)| end < marker)
    }
}

/// A coordinator's knowledge of an [`OpenTransaction`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// This coordinator has no record of the producer, or its record may be older than the transaction.
    Unknown,
    /// The transaction is ongoing, or the coordinator has yet to write its marker.
    Pending,
    /// The transaction has ended. The leader may append this marker, unless the producer has written to the partition
    /// since the leader sent its request.
    Ended(TransactionMarker),
}

impl TxnCoordinatorShard {
    /// Returns the verdict on each transaction, in order.
    pub fn check_open(
        &mut self,
        env: &mut Env<'_>,
        open: &[OpenTransaction],
    ) -> Reply<Result<Vec<Verdict>, AppendError>> {
        let mut verdicts = Vec::with_capacity(open.len());
        let mut ended = None;
        for txn in open {
            let owner = self.by_producer.get(&txn.producer.id).and_then(|id| self.by_id.get_key_value(id));
            // If the partition has seen a newer epoch, our log has lost records, or we are no longer the coordinator.
            let is_behind = |known: ProducerIdAndEpoch| known.id == txn.producer.id && known.epoch < txn.producer.epoch;
            let owner = owner.filter(|(_, entry)| !is_behind(entry.transaction.producer));
            let has_lost_marker = txn.precedes(self.last_markers.get(txn.producer.id, txn.partition));
            verdicts.push(match owner {
                None => Verdict::Unknown,
                Some((_, entry)) if !has_lost_marker && expects_marker(env, &entry.transaction, txn) => {
                    Verdict::Pending
                }
                Some((id, entry)) => {
                    // If our own log may have lost the commit, the lack of one proves nothing.
                    let decision = decide(entry, txn);
                    let follows_loss = entry.transaction.may_lack_records_of(txn.producer.id, self.unclean_epoch);
                    if follows_loss && !decision.is_commit {
                        Verdict::Unknown
                    } else {
                        ended = Some((id, &entry.transaction));
                        Verdict::Ended(decision.marker(env.coordinator_epoch))
                    }
                }
            });
        }

        // A coordinator that has been replaced would take a newer transaction for one that has ended. It cannot commit
        // a record, so write one and let the response wait for it.
        let Some((id, unchanged)) = ended.map(|(id, txn)| (id.clone(), txn.clone())) else {
            return Reply::now(Ok(verdicts));
        };
        match self.rewrite(env, &id, unchanged) {
            Ok(offset) => Reply { response: Ok(verdicts), after: Some(offset) },
            Err(error) => Reply::now(Err(error)),
        }
    }
}

/// Returns whether an open transaction may still get its marker from the coordinator.
fn expects_marker(env: &Env<'_>, txn: &TxnMetadata, open: &OpenTransaction) -> bool {
    let (topic, index) = open.partition;
    let Some(topic) = env.image.topics().get(topic) else {
        return true; // our metadata differs from the leader's, so it must try again later
    };
    // A name can pass to a new topic, and a topic can be adopted under a new name, so either may match.
    let is_included = txn.includes(&Text::from(&*topic.name), index)
        || txn.partitions.iter().any(|partition| partition.id() == open.partition);
    let is_same_transaction = match txn.decision() {
        Some(decision) => decision.marker(env.coordinator_epoch).may_cover(open.producer.epoch),
        None => txn.producer == open.producer,
    };
    (is_included && is_same_transaction) || txn.has_deferred_marker(open.partition)
}

/// Returns the commit of a transaction that has ended, or an abort if no commit is known.
fn decide(entry: &TxnEntry, open: &OpenTransaction) -> Decision {
    // The last commit applies only if it ended this very epoch and included this partition. Otherwise its marker could
    // expose records that were never part of a committed transaction. A client that has switched protocols can have
    // earlier transactions in the same epoch, which precede its previous marker.
    if let Some((commit, partitions)) = &entry.last_commit
        && commit.producer == open.producer.bump()
        && partitions.get(&open.partition).is_some_and(|previous| !open.precedes(*previous))
    {
        return *commit;
    }

    // The abort leaves the epoch unchanged, so that it does not fence the producer.
    Decision { producer: open.producer, is_commit: false, version: 0 }
}
