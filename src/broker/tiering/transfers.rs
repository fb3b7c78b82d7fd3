//! One attempt to write a partition's next segment list, with or without a new remote segment (T1, T3, T7).
//!
//! An attempt changes nothing that anyone reads. If it fails, or its commit is ignored, it leaves only garbage, which
//! the keeper deletes once a later attempt has been committed (T9).
//!
//! A recovery may adopt such a list, though. An attempt therefore reads everything that decides the list's contents
//! from its partition before it checks the claims, which a broker that was resumed from a snapshot cannot pass (T8).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::job::{JobContext, JobError};
use crate::base::error::HintedError;
use crate::base::ids::Offset;
use crate::config::key;
use crate::controller::RemoteAction;
use crate::log::EpochStart;
use crate::metadata::remote::{Ownership, RemoteLog, RemoteStore, UploadId};
use crate::partition::find_adoptable_list;
use crate::remote::{OwnerObjects, RemoteAccess, RemoteError, RemoteSegment, SegmentList, standstill_allowance};

/// How long an upload waits for a worker of its disk.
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
        let start = self.context.partition.start();
        let claim = self.check_fresh_claims().await?;
        let previous = self.load_list().await?;
        self.write_list(claim, previous, start, None).await
    }

    pub async fn upload(&self) -> Result<Written, JobError> {
        // The settings may have changed while the job waited for its turn.
        let settings = self.context.partition.settings().tiering;
        if !settings.is_enabled || settings.is_copy_disabled {
            return Err(JobError::Outdated);
        }

        let partition = Arc::clone(&self.context.partition);
        let epoch = self.context.job.leader_epoch;
        let start = partition.start();
        let from = self.log.map_or(start, |log| log.end().max(start));
        let worker = partition.export_worker();
        let begun = timeout(DISK_TIMEOUT, worker.compute(move || partition.begin_export(epoch, from))).await;
        let begun = begun.map_err(|_| describe_hung_disk())?;

        let claim = self.check_fresh_claims().await?;
        if let Some((adopted, start)) = self.find_lost_list(start).await? {
            return self.write_list(claim, Some(Arc::new(adopted)), start, None).await;
        }
        let previous = self.load_list().await?;

        // Adopting a list needs no export, so the lack of one counts only now.
        let export = begun?.ok_or(JobError::Outdated)?;

        // T6: a broker's disk must show that the partition is tiered before the store has a list of it. The checkpoint
        // is written while the records are uploaded.
        let is_first = self.context.job.version.is_none();
        if is_first && !self.context.partition.note_first_upload(epoch, start) {
            return Err(JobError::Outdated);
        }
        let checkpoint = is_first.then(|| self.context.broker.request_checkpoint(&self.context.partition));

        let access = Arc::clone(&self.access);
        let id = self.id;
        let uploaded = self.access.run(async move { Box::pin(export.upload(&access, id)).await }).await;
        let added = uploaded.ok_or(JobError::Outdated)??;
        if let Some(checkpoint) = checkpoint {
            timeout(DISK_TIMEOUT, checkpoint.written()).await.map_err(|_| describe_hung_disk())?;
        }

        // The start may have moved during the upload. The commit keeps the later one, and the next list records it.
        self.write_list(claim, previous, start, Some(added)).await
    }

    /// Looks for a segment list that lost metadata had committed, and returns it with the start that it implies.
    ///
    /// A disaster recovery counts as an unclean election. Without one, a list that the metadata does not name was never
    /// committed, and adopting it could bring back records that were deleted while the topic was not tiered.
    async fn find_lost_list(&self, start: Offset) -> Result<Option<(SegmentList, Offset)>, JobError> {
        let is_unknown = self.log.is_none() && self.recorded.is_none_or(|log| log.is_removed && log.is_recovered());
        if !is_unknown || self.context.partition.unclean_epoch().is_none() {
            return Ok(None);
        }
        let access = Arc::clone(&self.access);
        let partition = Arc::clone(&self.context.partition);
        let search = async move { Box::pin(find_adoptable_list(&access, &partition)).await };
        let found = self.access.run(search).await.ok_or(JobError::Outdated)??;

        let removed_version = self.recorded.and_then(|log| log.version);
        let found = found.filter(|(list, _)| Some(list.version) > removed_version);
        let Some((list, saved_start)) = found else { return Ok(None) };
        let start = choose_adopted_start(&list, start).max(saved_start);
        let has_records = list.segments.last().is_some_and(|last| last.end > start);
        Ok(has_records.then_some((list, start)))
    }

    async fn write_list(
        &self,
        claim: u64,
        previous: Option<Arc<SegmentList>>,
        start: Offset,
        added: Option<(RemoteSegment, Vec<EpochStart>)>,
    ) -> Result<Written, JobError> {
        self.context.check_leader()?;
        let bucket = self.access.bucket()?;
        let key = self.context.key();
        let version = self.id;
        let epoch = self.context.job.leader_epoch;

        // The cluster may have lost the directory during the upload (T8).
        if self.access.store_state().is_none_or(|store| store.ownership == Ownership::Foreign) {
            return Err(JobError::Outdated);
        }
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

        // A takeover since the first check has rejected the list, so a recovery would not find it.
        if self.access.store_state().is_none_or(|store| store.taken_over_at > claim) {
            return Err(JobError::Outdated);
        }
        let previous = self.recorded.and_then(|log| log.version);
        let commit = RemoteAction::Commit { previous, version, start: list.start, segments: Some(segments) };
        Ok(Written { list: Arc::new(list), commit })
    }

    /// Fails if this broker may have been resumed from a snapshot, and no fork marker shows that yet (T8). Returns the
    /// number of the claim for the list.
    ///
    /// A snapshot from after the write of the clock object does pass. The copy then writes the same list as its
    /// original, provided that the caller takes nothing more from the partition or the metadata.
    async fn check_fresh_claims(&self) -> Result<u64, JobError> {
        // T7: even the clock object is written only next to the marker.
        let claim = self.check_owner().await?.0.claim.number;
        let access = Arc::clone(&self.access);
        let node = self.context.broker.node();
        let written = self.access.run(async move { access.write_clock(node).await }).await;
        written.ok_or(JobError::Outdated)??;

        let (store, owner) = self.check_owner().await?;
        let interval_ms = self.context.broker.settings().number(key!("dohle.remote.check.interval.ms"));
        let allowance = standstill_allowance(Duration::from_millis(interval_ms.unsigned_abs()));
        if !owner.has_fresh_claims(&store, node, allowance) {
            let reason = "the cluster's claims are old, as after an outage or a suspension; this broker uploads once \
                          the keeper has renewed them";
            return Err(RemoteError::Unavailable(reason.to_owned()).into());
        }
        Ok(claim)
    }

    /// Returns the metadata and the listing that have passed the check.
    async fn check_owner(&self) -> Result<(RemoteStore, OwnerObjects), JobError> {
        let checked = self.access.run(check_owner(Arc::clone(&self.access))).await;
        let passed = checked.ok_or(JobError::Outdated)??;

        // This comes second, because no claim is renewed while the store fails, and the operator needs that error.
        self.context.check_continuity()?;
        Ok(passed)
    }
}

fn describe_hung_disk() -> JobError {
    JobError::Other(HintedError::new("the partition's disk does not respond"))
}

async fn check_owner(access: Arc<RemoteAccess>) -> Result<(RemoteStore, OwnerObjects), RemoteError> {
    let bucket = access.bucket()?;
    let mut checks = 1;
    loop {
        let no_directory = || RemoteError::Unavailable("the cluster has no directory in it".to_owned());
        let store = access.store_state().ok_or_else(no_directory)?;
        let checked = bucket.check_writable(&store).await;
        if checked.is_ok() || checks == OWNER_CHECKS {
            return checked.map(|owner| (store, owner));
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
