//! The leader's part in changing a partition's writer: promotion (M7) and demotion.
//!
//! Neither needs the source or the mirror, so both also work while it is paused, and after it has been deleted. Each
//! step can be repeated, so a new leader continues from the progress in the metadata.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;
use tracing::info;

use super::leader::LedPartition;
use crate::base::error::HintedError;
use crate::base::ids::{LogEnd, ProducerId};
use crate::controller::first_producer_id;
use crate::metadata::mirrors::{MirrorProgress, PartitionWriter};
use crate::partition::MirrorPosition;

/// How often the leader of a demoted partition looks at its transactions and at the end of its log.
const DEMOTION_INTERVAL: Duration = Duration::from_millis(200);

/// Promotes a partition, and returns once the metadata shows that.
pub(super) async fn promote(mut led: LedPartition) {
    while let Err(error) = Box::pin(try_promote(&led)).await {
        led.back_off(error).await;
    }
}

async fn try_promote(led: &LedPartition) -> Result<(), HintedError> {
    let mut progress = led.progress()?;
    if progress.is_promoted {
        return Ok(());
    }
    let position = settled_position(led, PartitionWriter::Promotion).await?;
    let final_end = progress.final_end.unwrap_or(position.end);

    let local = find_local_producers(led).await?;
    let local_count = local.len();
    let mut end = position.end;
    if position.open_transactions > local_count {
        // The end is recorded first. A later leader could not distinguish the markers from copied ones.
        if progress.final_end.is_none() {
            progress = led.record(MirrorProgress { final_end: Some(final_end), ..progress }).await?;
        }
        let epoch = led.leader_epoch;
        led.run_on_disk(move |partition| partition.abort_for_promotion(epoch, &local)).await?;
        let aborted = settled_position(led, PartitionWriter::Promotion).await?;
        if aborted.open_transactions > local_count {
            return Err("a transaction is still open after it was aborted".into());
        }
        end = aborted.end;
    }

    // This task is cancelled as soon as the report has been applied, so it logs first.
    info!(
        event = "mirror.partition_promoted",
        mirror = %led.mirror_name,
        topic = %led.name,
        partition = %led.index,
        %final_end,
        aborted_transactions = position.open_transactions.saturating_sub(local_count),
        "ended the copy of a partition, which accepts writes once the controller has recorded that"
    );

    // M8: the aborts have the epochs of the source's producers, so they count as copied.
    let promoted_end = Some(LogEnd { epoch: led.leader_epoch, offset: end });
    let promoted = MirrorProgress { final_end: Some(final_end), is_promoted: true, promoted_end, ..progress };
    led.record(promoted).await.map(drop)
}

/// Returns the producers that may have opened their transactions here, after a promotion that the metadata has lost.
///
/// Such a transaction may have been committed, even if no coordinator remembers its producer, so only the id is used.
/// Once the partition is promoted, the transaction ends like any other that may hang.
async fn find_local_producers(led: &LedPartition) -> Result<BTreeSet<ProducerId>, HintedError> {
    let candidates = led.run_on_disk(|partition| Ok(partition.list_possibly_local())).await?;
    let first = first_producer_id(led.context.broker.cluster_identity().bootstrap);
    let next = led.context.broker.image().cluster().next_producer_id;
    Ok(candidates.iter().map(|open| open.producer).filter(|id| id.is_transactional_among(first, next)).collect())
}

/// Keeps the `final_end` of a demoted partition current, for ever. The log does not grow after its last transaction has
/// ended, but an unclean election can still change its end.
pub(super) async fn demote(mut led: LedPartition) {
    loop {
        match Box::pin(report_end(&led)).await {
            Ok(()) => {
                led.clear_error();
                sleep(DEMOTION_INTERVAL).await;
            }
            Err(error) => led.back_off(error).await,
        }
    }
}

async fn report_end(led: &LedPartition) -> Result<(), HintedError> {
    let position = settled_position(led, PartitionWriter::Demotion).await?;
    let progress = led.progress()?;
    if position.open_transactions == 0 && progress.final_end < Some(position.end) {
        led.record(MirrorProgress { final_end: Some(position.end), ..progress }).await?;
    }
    Ok(())
}

/// Returns the position of the log once the previous writer can no longer append, and the log is committed.
async fn settled_position(led: &LedPartition, writer: PartitionWriter) -> Result<MirrorPosition, HintedError> {
    let position = led.committed_position().await?;
    if position.writer != writer {
        return Err("the partition's writer has changed".into());
    }
    Ok(position)
}
