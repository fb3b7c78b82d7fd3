//! Reads from the store what a log must know about the records before its start: their producers and last epoch (T6).

use std::slice;

use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::{ProducerEntry, ProducerVisitor, encode_snapshot};
use crate::metadata::remote::RemoteLog;
use crate::partition::{Moment, ProducerLoader};
use crate::record::{EndTxnMarker, check};
use crate::remote::{
    Bucket, ObjectKind, PartitionKey, RemoteAccess, RemoteError, RemoteSegment, SegmentList, checksum_of, object_key,
};

/// The state of a partition at the offset `at`.
///
/// It has no open transaction. Every transaction with a remote record has ended (T3), and one that has further batches
/// in the local log opens again with the first of them.
pub(crate) struct StartState {
    pub at: Offset,
    /// The leader epoch of the record before `at`.
    pub(super) epoch: Option<LeaderEpoch>,
    pub(super) producers: Vec<ProducerEntry>,
}

impl StartState {
    /// Loads the state at `at`, which must follow a remote record. Run this on the store's reactor.
    pub(crate) async fn load(
        access: &RemoteAccess,
        key: PartitionKey,
        remote: RemoteLog,
        at: Offset,
        moment: Moment,
    ) -> Result<Self, RemoteError> {
        let bucket = access.bucket()?;
        let list = access.list(key, &remote).await?;
        let last = at.plus(-1);
        let Some(segment) = list.find(last) else {
            return Err(RemoteError::Unavailable(format!("no remote segment has offset {last}")));
        };

        // A damaged snapshot must not keep every new replica from starting. It has been reported, and can be computed.
        let snapshot = if segment.end == at { Some(bucket.read_snapshot(key, segment).await) } else { None };
        let is_empty = segment.snapshot == checksum_of(&encode_snapshot(&[]));
        let producers = match snapshot {
            // A restore leaves out the producers of the other cluster, and a replay would bring them back.
            Some(Err(RemoteError::Missing(_) | RemoteError::Corrupt { .. })) if is_empty => Vec::new(),
            None | Some(Err(RemoteError::Missing(_) | RemoteError::Corrupt { .. })) => {
                Box::pin(replay(&bucket, key, &list, segment, at, moment)).await?
            }
            Some(read) => read?,
        };
        Ok(Self { at, epoch: list.epoch_at(last), producers })
    }
}

/// Computes the producer state from the batches of `segment`. A leader's local start can be inside a segment if it was
/// catching up as a follower when it wrote its last checkpoint.
async fn replay(
    bucket: &Bucket,
    key: PartitionKey,
    list: &SegmentList,
    segment: &RemoteSegment,
    at: Offset,
    moment: Moment,
) -> Result<Vec<ProducerEntry>, RemoteError> {
    let mut loader = ProducerLoader::new(moment);
    match list.find(segment.base.plus(-1)) {
        Some(previous) => {
            let producers = bucket.read_snapshot(key, previous).await?;
            loader.visit_snapshot(segment.base, producers);
        }
        None => loader.visit_log_start(segment.base),
    }

    let summary = bucket.read_summary(key, segment).await?;
    let needed = summary.blocks.partition_point(|block| block.base < at);
    for block in &summary.blocks[..needed] {
        for bytes in bucket.read_blocks(key, segment, slice::from_ref(block)).await? {
            let batches = check::from_leader(bytes).map_err(|error| RemoteError::Corrupt {
                key: object_key(key, segment.id, ObjectKind::Data(block.object)),
                reason: error.to_string(),
            })?;
            for batch in batches.iter().filter(|batch| batch.header().next_offset() <= at) {
                loader.visit_batch(batch.header(), EndTxnMarker::from_batch(batch));
            }
        }
    }
    let producers = loader.into_snapshot(at).into_iter();
    Ok(producers.map(|producer| ProducerEntry { txn_start: None, ..producer }).collect())
}
