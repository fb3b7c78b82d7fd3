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

/// Returns whether a producer has an open transaction that was copied, and that the mirror must take for its own.
pub fn is_doubtful(mirroring: &Mirroring, partition: &PromotedPartition, row: &ProducerRow) -> bool {
    let image = mirroring.mirror.image();
    let Some(identity) = mirroring.mirror.identity() else { return false };
    let is_recovered = image.mirrors().iter().any(|mirror| mirror.is_recovered);
    let is_copied = (0..partition.final_end.0).contains(&row.current_txn_first_offset.0);
    let first_id = first_producer_id(identity.bootstrap);
    is_recovered && is_copied && row.producer_id.is_transactional_among(first_id, image.cluster().next_producer_id)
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
