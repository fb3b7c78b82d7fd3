//! One attempt to write a partition's next segment list, with or without a new remote segment (T1, T3, T7).
//!
//! An attempt changes nothing that anyone reads. If it fails, or its commit is ignored, it leaves only garbage, which
//! the keeper deletes once a later attempt has been committed (T9).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::job::{JobContext, JobError};
use crate::base::error::HintedError;
use crate::base::ids::Offset;
use crate::controller::RemoteAction;
use crate::log::EpochStart;
use crate::metadata::remote::{Ownership, RemoteLog, UploadId};
use crate::partition::find_adoptable_list;
use crate::remote::{RemoteAccess, RemoteError, RemoteSegment, SegmentList};

/// How long an upload waits for the worker of its disk before it begins.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the store's marker and claim are looked for. The check fails for a moment whenever this broker's metadata
/// lags behind a new claim, which must not cost a whole upload.
const OWNER_CHECKS: u32 = 4;
const OWNER_CHECK_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Attempt<'a> {
    context: &'a JobContext,
    access: Arc<RemoteAccess>,
    id: UploadId,
    /// The remote log in the metadata, even if it is removed.
    recorded: Option<RemoteLog>,
    /// The remote log that the attempt continues.
    log: Option<RemoteLog>,
}

/// A segment list that is in the store, and the change that commits it.
pub(super) struct Written {
    pub list: Arc<SegmentList>,
    pub commit: RemoteAction,
}

impl<'a> Attempt<'a> {
    pub fn begin(context: &'a JobContext, access: &Arc<RemoteAccess>) -> Result<Self, JobError> {
        context.check_leader()?;
        let image = context.current_image()?;
        let (topic, index) = context.key();

        // The partition gets new metadata before the broker publishes it, so it may know a later start.
        let log = context.partition.remote_log();
        if log.and_then(|log| log.version) != context.job.version {
            return Err(JobError::Outdated);
        }
        let recorded = image.remote().log(topic, index);
        Ok(Self { context, access: Arc::clone(access), id: context.new_id(&image), recorded, log })
    }

    /// Returns the current segment list, unless it has no records that clients can read.
    pub async fn load_list(&self) -> Result<Option<Arc<SegmentList>>, JobError> {
        let Some(log) = self.log.filter(RemoteLog::has_records) else { return Ok(None) };
        Ok(Some(self.access.list(self.context.key(), &log).await?))
    }

    pub async fn shorten_list(&self) -> Result<Written, JobError> {
        self.check_owner().await?;
        let previous = self.load_list().await?;
        self.write_list(previous, self.context.partition.start(), None).await
    }

    pub async fn upload(&self) -> Result<Written, JobError> {
        // The settings may have changed while the job waited for its turn.
        let settings = self.context.partition.settings().tiering;
        if !settings.is_enabled || settings.is_copy_disabled {
            return Err(JobError::Outdated);
        }
        self.check_owner().await?;
        if let Some((adopted, start)) = self.find_lost_list().await? {
            return self.write_list(Some(Arc::new(adopted)), start, None).await;
        }
        let previous = self.load_list().await?;

        let partition = Arc::clone(&self.context.partition);
        let epoch = self.context.job.leader_epoch;
        let start = partition.start();
        let from = self.log.map_or(start, |log| log.end().max(start));
        let worker = partition.export_worker();
        let begun = timeout(DISK_TIMEOUT, worker.compute(move || partition.begin_export(epoch, from))).await;
        let begun = begun.map_err(|_| JobError::Other(HintedError::new("the partition's disk does not respond")))?;
        let export = begun?.ok_or(JobError::Outdated)?;

        let access = Arc::clone(&self.access);
        let id = self.id;
        let uploaded = self.access.run(async move { Box::pin(export.upload(&access, id)).await }).await;
        let added = uploaded.ok_or(JobError::Outdated)??;

        // The start may have moved during the upload, even past the new segment.
        self.write_list(previous, self.context.partition.start(), Some(added)).await
    }

    /// Looks for a segment list that lost metadata had committed, and returns it with the start that it implies.
    ///
    /// A disaster recovery counts as an unclean election. Without one, a list that the metadata does not name was never
    /// committed, and adopting it could bring back records that were deleted while the topic was not tiered.
    async fn find_lost_list(&self) -> Result<Option<(SegmentList, Offset)>, JobError> {
        let is_unknown = self.log.is_none() && self.recorded.is_none_or(|log| log.is_removed && log.is_recovered);
        if !is_unknown || self.context.partition.unclean_epoch().is_none() {
            return Ok(None);
        }
        let access = Arc::clone(&self.access);
        let partition = Arc::clone(&self.context.partition);
        let search = async move { Box::pin(find_adoptable_list(&access, &partition)).await };
        let found = self.access.run(search).await.ok_or(JobError::Outdated)??;

        let removed_version = self.recorded.and_then(|log| log.version);
        let Some((list, _)) = found.filter(|(list, _)| Some(list.version) > removed_version) else { return Ok(None) };
        let start = choose_adopted_start(&list, self.context.partition.start());
        let has_records = list.segments.last().is_some_and(|last| last.end > start);
        Ok(has_records.then_some((list, start)))
    }

    async fn write_list(
        &self,
        previous: Option<Arc<SegmentList>>,
        start: Offset,
        added: Option<(RemoteSegment, Vec<EpochStart>)>,
    ) -> Result<Written, JobError> {
        self.context.check_leader()?;
        let bucket = self.access.bucket()?;
        let key = self.context.key();
        let version = self.id;
        let epoch = self.context.job.leader_epoch;

        // A cluster that has lost the directory has the winner's claim number, which its lists must never carry (T8).
        let store = self.access.store_state().filter(|store| store.ownership != Ownership::Foreign);
        let claim = store.ok_or(JobError::Outdated)?.claim.number;
        let write = async move {
            let added = added.as_ref().map(|(segment, epochs)| (*segment, epochs.as_slice()));
            let list = SegmentList { claim, ..SegmentList::next(previous.as_deref(), version, epoch, start, added) };
            if list.segments.is_empty() {
                return Err(JobError::Outdated);
            }
            let segments = bucket.write_list(key, &list).await?;
            Ok((list, segments))
        };
        let (list, segments) = self.access.run(write).await.ok_or(JobError::Outdated)??;

        // T7: if the store was unmounted in the meantime, the objects have gone somewhere else.
        self.check_owner().await?;

        // A takeover since the write has rejected the list, so a recovery would not find it.
        if self.access.store_state().is_none_or(|store| store.taken_over_at > claim) {
            return Err(JobError::Outdated);
        }
        let previous = self.recorded.and_then(|log| log.version);
        let commit = RemoteAction::Commit { previous, version, start: list.start, segments: Some(segments) };
        Ok(Written { list: Arc::new(list), commit })
    }

    async fn check_owner(&self) -> Result<(), JobError> {
        let checked = self.access.run(check_owner(Arc::clone(&self.access))).await;
        checked.ok_or(JobError::Outdated)??;

        // This comes second, because no claim is renewed while the store fails, and the operator needs that error.
        self.context.check_continuity()
    }
}

async fn check_owner(access: Arc<RemoteAccess>) -> Result<(), RemoteError> {
    let bucket = access.bucket()?;
    let mut checks = 1;
    loop {
        let no_directory = || RemoteError::Unavailable("the cluster has no directory in it".to_owned());
        let store = access.store_state().ok_or_else(no_directory)?;
        let checked = bucket.check_writable(&store).await;
        if checked.is_ok() || checks == OWNER_CHECKS {
            return checked;
        }
        checks += 1;
        sleep(OWNER_CHECK_PAUSE).await;
    }
}

/// Local retention moves the local start only to the end of a remote segment (T4). If it is anywhere else, a deletion
/// has moved it, and the records before it must stay deleted.
fn choose_adopted_start(list: &SegmentList, local_start: Offset) -> Offset {
    let is_boundary = list.segments.iter().any(|segment| segment.end == local_start);
    if is_boundary { list.start } else { list.start.max(local_start) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, MetadataIndex};
    use crate::metadata::remote::Checksum;

    #[test]
    fn an_adopted_list_does_not_bring_back_deleted_records() {
        let id = UploadId { index: MetadataIndex(1), nonce: 0 };
        let segment = |base| RemoteSegment {
            id,
            base: Offset(base),
            end: Offset(base + 100),
            bytes: 1,
            data_objects: 1,
            max_timestamp: None,
            retention_timestamp: WallMillis(0),
            summary: Checksum::default(),
            snapshot: Checksum::default(),
        };
        let segments = vec![segment(0), segment(100)];
        let list = SegmentList {
            version: id,
            leader_epoch: LeaderEpoch(0),
            claim: 0,
            start: Offset(10),
            epochs: Vec::new(),
            segments,
        };
        let starts = [0, 10, 100, 150, 200].map(|local_start| choose_adopted_start(&list, Offset(local_start)).0);
        assert_eq!(starts, [10, 10, 10, 150, 10]);
    }
}
