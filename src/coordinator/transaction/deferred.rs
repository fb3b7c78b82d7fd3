//! Keeps the markers for partitions that are absent from the metadata, and sends them when those partitions return.
//!
//! A deleted topic can be restored, and a topic that the metadata has lost can be adopted. Its log then still has the
//! transactions that were open. Their producers must not wait for that, so a transaction completes without the marker.
//!
//! Invariants:
//! - A deferred marker is stored with its transactional ID, which does not expire while it has one. The marker is
//!   dropped only after its partition has committed it, or after its topic was purged.
//! - Until that drop is committed, the partition cannot join the producer's next transaction (`add.rs`). The marker
//!   can therefore end only the transaction that it belongs to.

use std::collections::BTreeMap;

use super::env::{Env, MarkerRequest};
use super::last_markers::LastMarkers;
use super::metadata::{Decision, DeferredMarkers, PartitionId, TxnMetadata};
use super::shard::{RETRY_BACKOFF_MS, TxnCoordinatorShard, TxnEntry};
use crate::base::ids::LeaderEpoch;
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::coordinator::steps::Budget;
use crate::kafka_wire::Text;
use crate::metadata::Image;

/// How far the active coordinator has got with the deferred markers of one transactional ID.
#[derive(Default)]
pub(super) struct DeferredProgress {
    /// The markers that are being sent.
    sending: DeferredMarkers,
    /// The markers that their partitions have committed, and that the log still lists.
    written: DeferredMarkers,
    /// When to try again to remove markers from the log.
    pub retry_at: Option<Millis>,
}

impl DeferredProgress {
    /// Records the result of sending a marker. Returns false if the marker was not a deferred one.
    pub fn record(&mut self, decision: Decision, written: &[PartitionId], absent: &[PartitionId]) -> bool {
        let sending_before = self.sending.len();
        for partition in written {
            self.written.extend(self.sending.take(&(*partition, decision)));
        }
        for partition in absent {
            self.sending.remove(&(*partition, decision));
        }
        self.sending.len() < sending_before
    }
}

impl TxnCoordinatorShard {
    /// Sends or drops the deferred markers of all transactional IDs. Call this when topics or partitions have changed.
    pub fn update_all_deferred(&mut self, env: &mut Env<'_>) {
        self.deferred_sweep.start(env.now);
        self.sweep_deferred(env);
    }

    /// Takes the next step of [`Self::update_all_deferred`], if one is due.
    pub(super) fn sweep_deferred(&mut self, env: &mut Env<'_>) {
        let mut budget = Budget::for_step();
        while let Some((id, _)) = self.deferred_sweep.next_entry(&self.by_id, env.now, &budget) {
            self.spend_on_id(&id, &mut budget);
            self.update_deferred(env, &id);
        }
    }

    /// Drops the deferred markers that are no longer needed, and sends those whose partitions are present.
    pub(super) fn update_deferred(&mut self, env: &mut Env<'_>, id: &Text) {
        if self.by_id.get(id).is_none_or(|entry| entry.transaction.deferred.is_empty()) {
            return;
        }

        let dropped = self.drop_finished(env, id);
        let Some(entry) = self.by_id.get_mut(id) else { return };
        entry.progress.retry_at = dropped.is_err().then(|| env.now.plus(RETRY_BACKOFF_MS));
        send_deferred(env, id, entry, &self.last_markers, self.unclean_epoch);

        // A request that waits for a deferred marker may go on only once the marker's removal is in the log. Otherwise
        // the next coordinator would send the marker again, and could end the producer's next transaction with it.
        if dropped == Ok(true) {
            self.retry_waiting(env, id);
        }
        self.reschedule(id, env.now);
    }

    /// Removes the markers that were written or whose topics were purged. Returns whether there were any.
    fn drop_finished(&mut self, env: &mut Env<'_>, id: &Text) -> Result<bool, AppendError> {
        let Some(TxnEntry { transaction, progress, .. }) = self.by_id.get(id) else { return Ok(false) };
        let mut remaining = transaction.deferred.clone();
        remaining.retain(|marker| !progress.written.contains(marker));
        remaining.retain(|((topic, _), _)| !env.image.topics().was_deleted(*topic));
        if remaining.len() == transaction.deferred.len() {
            return Ok(false);
        }

        // Forget the written markers only after the append has succeeded. If it fails, the next attempt can then remove
        // them without sending them again.
        let updated = TxnMetadata { deferred: remaining, ..transaction.clone() };
        self.rewrite(env, id, updated)?;
        if let Some(entry) = self.by_id.get_mut(id) {
            entry.progress.written.clear();
        }
        Ok(true)
    }
}

/// Requests the deferred markers whose partitions are present, unless they are already being sent.
fn send_deferred(
    env: &mut Env<'_>,
    id: &Text,
    entry: &mut TxnEntry,
    last_markers: &LastMarkers,
    unclean_epoch: Option<LeaderEpoch>,
) {
    let mut by_decision: BTreeMap<Decision, Vec<PartitionId>> = BTreeMap::new();
    for marker @ (partition, decision) in &entry.transaction.deferred {
        let is_needed = is_present(env.image, *partition) && !entry.progress.written.contains(marker);
        if is_needed && entry.progress.sending.insert(*marker) {
            by_decision.entry(*decision).or_default().push(*partition);
        }
    }
    for (decision, partitions) in by_decision {
        let marker = decision.marker(env.coordinator_epoch);
        let after = Some(entry.written_at);
        let previous = last_markers.find_all(marker.producer, &partitions);
        let follows_loss = entry.transaction.may_lack_records_of(marker.producer, unclean_epoch);
        env.markers.push(MarkerRequest {
            transactional_id: id.clone(),
            owner: entry.transaction.owner.clone(),
            marker,
            partitions,
            previous,
            follows_loss,
            after,
        });
    }
}

pub(super) fn is_present(image: &Image, (topic, index): PartitionId) -> bool {
    image.topics().get(topic).is_some_and(|topic| topic.partition(index).is_some())
}
