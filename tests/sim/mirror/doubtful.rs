//! The one kind of copied transaction that a promotion leaves open, and an operator who aborts it.
//!
//! After a recovery of the metadata, a transaction with one of the cluster's own producer ids may have been committed
//! there (M7). A recovery skips so many ids that in about one run of 300, they include those of the source.

use std::time::Duration;

use dohle::controller::first_producer_id;
use dohle::replication_rules::producers::ProducerRow;
use tokio::time::sleep;

use super::Mirroring;
use super::checks::{PromotedPartition, promoted_partitions};
use crate::cluster::transactions::HangingTransaction;

const INTERVAL: Duration = Duration::from_secs(1);
/// The bit that a coordinator sets in an allocated id before it gives that id to a transactional producer.
const TRANSACTIONAL_BIT: i64 = 1 << 52;

/// Returns whether a producer has an open transaction that was copied, and that the mirror must take for its own.
pub fn is_doubtful(mirroring: &Mirroring, partition: &PromotedPartition, row: &ProducerRow) -> bool {
    let image = mirroring.mirror.image();
    let Some(identity) = mirroring.mirror.identity() else { return false };
    let is_recovered = image.mirrors().iter().any(|mirror| mirror.is_recovered);
    let is_copied = (0..partition.final_end.0).contains(&row.current_txn_first_offset.0);

    // The broker's own test of the id is not used here, because a mistake in it would then excuse itself.
    let allocated = first_producer_id(identity.bootstrap).0..image.cluster().next_producer_id.0;
    let has_own_id = [row.producer_id.0, row.producer_id.0 - TRANSACTIONAL_BIT].iter().any(|id| allocated.contains(id));

    // A transaction that was copied further after the recovery is not in doubt. A recovery is an unclean election.
    let state = image.topics().named(&partition.topic).and_then(|topic| Some(topic.partition(partition.index)?.state));
    let log = mirroring.mirror.log(&partition.topic, partition.index);
    let last_base = row.last_offset.plus(-i64::from(row.offset_delta));
    let last_epoch = log.batches.get(&last_base).map(|batch| batch.header().leader_epoch);
    let precedes_recovery = state.is_some_and(|state| state.unclean_epoch > last_epoch);

    is_recovered && is_copied && has_own_id && precedes_recovery
}

/// Aborts those transactions, as `dohle transaction abort` does. Never returns.
pub async fn abort_all(mirroring: &Mirroring) {
    let site = &mirroring.mirror;
    loop {
        sleep(INTERVAL).await;
        for partition in promoted_partitions(&site.image()) {
            let PromotedPartition { topic, index, .. } = &partition;
            let leader = site.image().topics().named(topic).and_then(|it| it.partition(*index)?.state.leader);
            let Some(leader) = leader else { continue };
            let rows = site.leader(topic, *index).map(|replica| replica.active_producers()).unwrap_or_default();
            for row in rows.into_iter().filter(|row| is_doubtful(mirroring, &partition, row)) {
                let transaction = HangingTransaction { leader, topic: topic.as_str().into(), index: *index, row };
                let result = Box::pin(transaction.end(&site.client(), false)).await;
                mirroring.trace.event(format_args!("got {result:?} for the abort of {row:?} in {topic}-{index}"));
            }
        }
    }
}
