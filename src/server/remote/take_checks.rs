//! Refuses an operator's claim that would lose records.
//!
//! After a claim, the cluster deletes the objects that its metadata does not name, and the local records that the store
//! has according to that metadata. So the two must agree first.
//!
//! A segment list that the metadata lacks comes either from an unwanted copy of the cluster, or from this cluster's own
//! past if it has started from old disks. Nothing in the store shows which, so the operator must choose.

use std::sync::Arc;

use futures_util::future::join_all;

use super::check::is_known_topic;
use super::claims::sees_directory;
use super::error::OperationError;
use super::sweep::MAX_DIRECTORIES;
use crate::base::error::HintedError;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::metadata::remote::{Ownership, RemoteStore, UploadId};
use crate::remote::{Bucket, ObjectKind, OwnerObjects, PartitionKey, RemoteError, TOPICS_PREFIX, topic_prefix};

/// How many partitions are checked at once. Each needs the memory of a listing or a segment list.
const CONCURRENT_PARTITIONS: usize = 4;

const URL_HINT: &str = "check that dohle.remote.url is right on this node, and that its directory is mounted";
const RECOVERY_HINT: &str = "if this cluster has started from old disks, run `dohle quorum recover`, and then follow \
                             `dohle status` to adopt the newer uploads. Do not do that if a clone has written them";
const LOSS_HINT: &str = "to give those records up, add --accept-loss";

/// Fails if the store and the metadata disagree. `accepts_loss` overrides that, unless the URL seems to be wrong.
pub(super) async fn check_take(
    bucket: &Bucket,
    image: &Image,
    store: &RemoteStore,
    owner: &OwnerObjects,
    accepts_loss: bool,
) -> Result<(), OperationError> {
    let has_lost = store.ownership == Ownership::Foreign || store.is_outbid(&owner.claims);
    if sees_directory(store, owner) && !has_lost {
        return Ok(()); // no other cluster has written or deleted anything
    }

    // The winner of a conflict deletes the loser's claims, so only without one do missing claims suggest a wrong URL.
    let is_right_directory = owner.has_marker && has_lost;
    if is_right_directory && accepts_loss {
        return Ok(());
    }
    if let Some(partition) = Box::pin(find_missing_list(bucket, image)).await? {
        let message = format!("the store lacks the remote records of {partition}, or has replaced their segment list");
        let escape = "if the objects are lost for good, delete the topic or switch its tiering off";
        let hints = if is_right_directory { [RECOVERY_HINT, LOSS_HINT] } else { [URL_HINT, escape] };
        return Err(refuse(message, hints));
    }
    if accepts_loss {
        return Ok(());
    }

    // A new marker in an empty directory would end the leaders' search for the segment lists that they have lost.
    if !owner.has_marker && image.remote().logs().any(|(_, _, log)| log.is_recovered()) {
        let message = "the store has no marker, so the uploads that the recovered metadata lacks cannot be found";
        return Err(refuse(message, [URL_HINT, LOSS_HINT]));
    }
    let Some((topic, index)) = Box::pin(find_newer_list(bucket, image, store)).await? else { return Ok(()) };
    let name = image.topics().get(topic).map_or_else(|| topic.to_string(), |topic| topic.name.to_string());
    let message = format!("the store has uploads of {name}-{index} that this cluster lacks, and would delete");
    Err(refuse(message, [RECOVERY_HINT, LOSS_HINT]))
}

fn refuse(message: impl Into<String>, hints: [&str; 2]) -> OperationError {
    OperationError::Unsafe(HintedError::new(message).with_hint(hints[0]).with_hint(hints[1]))
}

/// Returns the name of a partition that has remote records, but whose segment list is not in the store.
async fn find_missing_list(bucket: &Bucket, image: &Image) -> Result<Option<String>, RemoteError> {
    let mut lists = Vec::new();
    for (id, index, log) in image.remote().logs().filter(|(_, _, log)| log.has_records() && !log.is_recovered()) {
        if let (Some(topic), Some(version), Some(segments)) = (image.topics().get(id), log.version, log.segments) {
            lists.push((Arc::clone(&topic.name), (id, index), version, segments.list));
        }
    }

    for chunk in lists.chunks(CONCURRENT_PARTITIONS) {
        let mut reads = Vec::new();
        for (_, key, version, checksum) in chunk {
            reads.push(bucket.read_list(*key, *version, *checksum));
        }
        for ((name, (_, index), ..), result) in chunk.iter().zip(join_all(reads).await) {
            if let Err(RemoteError::Missing(_)) = result {
                return Ok(Some(format!("{name}-{index}")));
            }
            result?;
        }
    }
    Ok(None)
}

/// Returns a partition for which the store has a later segment list than the metadata. Unknown topics do not count,
/// because their objects are never deleted.
async fn find_newer_list(
    bucket: &Bucket,
    image: &Image,
    store: &RemoteStore,
) -> Result<Option<PartitionKey>, RemoteError> {
    let is_known = |id: &TopicId| is_known_topic(image, *id);
    let names = bucket.list_directories(TOPICS_PREFIX, MAX_DIRECTORIES).await?;
    let topics: Vec<TopicId> = names.iter().filter_map(|name| name.parse().ok()).filter(is_known).collect();

    // An attempt from before this index is this cluster's own, so it has failed or is garbage.
    let shared = UploadId { index: store.verified_index, nonce: 0 };
    for topic in topics {
        let names = bucket.list_directories(&topic_prefix(topic), MAX_DIRECTORIES).await?;
        let indexes: Vec<PartitionIndex> =
            names.iter().filter_map(|name| name.parse().ok()).map(PartitionIndex).collect();
        for chunk in indexes.chunks(CONCURRENT_PARTITIONS) {
            let mut searches = Vec::new();
            for index in chunk {
                // The leader of a recovered log adopts the newest list by itself.
                let log = image.remote().log(topic, *index).unwrap_or_default();
                if !log.is_recovered() {
                    let known = log.version.map_or(shared, |version| version.max(shared));
                    // A list that was dropped after a recovery can return, if the bucket was still being copied.
                    let dropped = log.version.filter(|_| log.segments.is_none());
                    searches.push(find_list_after(bucket, (topic, *index), known, dropped));
                }
            }
            for result in join_all(searches).await {
                if let Some(key) = result? {
                    return Ok(Some(key));
                }
            }
        }
    }
    Ok(None)
}

/// Returns `key` if the partition has a segment list with a later id than `known`, or with the id `dropped`.
async fn find_list_after(
    bucket: &Bucket,
    key: PartitionKey,
    known: UploadId,
    dropped: Option<UploadId>,
) -> Result<Option<PartitionKey>, RemoteError> {
    let objects = bucket.list_partition(key).await?;
    let is_unknown = |id: UploadId| id > known || Some(id) == dropped;
    let has_later = objects.iter().any(|object| matches!(object.name, Some((id, ObjectKind::List)) if is_unknown(id)));
    Ok(has_later.then_some(key))
}
