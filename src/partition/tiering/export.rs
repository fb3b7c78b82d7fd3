//! Copies a closed segment of a leader's log to the store, as one remote segment (T3).
//!
//! The segment is read twice. The first pass verifies every batch and the aborted transactions, and replays the
//! producer state. The second one uploads. A damaged segment therefore leaves nothing in the store, however often it is
//! tried.
//!
//! The upload runs on a thread that all disks share, so it takes the partition lock only on a worker of the partition's
//! own disk. It ends as soon as the log has changed under it, or this replica no longer leads in the same epoch.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::timeout;

use super::abort_check::AbortCheck;
use super::restart_rules::follows_remote_record;
use super::start_state::StartState;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::{EpochStart, ExportEpochs, Log, LogError, LogExport, LogSlice, ProducerEntry, ProducerVisitor};
use crate::metadata::remote::{RemoteLog, UploadId};
use crate::partition::state::{Partition, PartitionInner};
use crate::partition::{NotLeaderReason, PartitionError, ProducerLoader};
use crate::record::{AbortedTransaction, Batch, EndTxnMarker};
use crate::remote::{RemoteAccess, RemoteError, RemoteSegment, SegmentWriter};

/// How long an export waits for one read. An upload whose disk hangs must make room for those of other disks.
const DISK_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of abort markers after which a remote segment ends. Its summary must fit in a reader's memory.
const MAX_ABORTS: usize = 250_000;

/// The reason why a segment was not uploaded. Objects that were already written are garbage (T9).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExportError {
    /// Nothing is wrong, and the caller should decide again what to upload.
    #[error("the log or its leader changed during the upload")]
    Outdated,
    /// The local log could not be read. If it is damaged, the broker has been notified.
    #[error(transparent)]
    Local(#[from] PartitionError),
    #[error(transparent)]
    Remote(#[from] RemoteError),
}

/// A segment that is ready to be uploaded. It holds no lock and no file.
pub struct SegmentExport(Arc<Source>);

/// The log that an export reads. These methods block on the disk, so they run on its worker.
struct Source {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    range: LogExport,
}

/// The progress of the first pass.
struct Scan {
    position: Offset,
    epochs: ExportEpochs,
    aborts: AbortCheck,
    producers: ProducerLoader,
    /// The offset of the snapshot that `producers` started with.
    replay_from: Offset,
    /// The remote log that has the producer state at `replay_from`, if no local snapshot has it.
    state_source: Option<RemoteLog>,
    /// Where the remote segment begins. This is below the export's first offset if that is in the middle of a batch.
    base: Offset,
}

impl Partition {
    /// Prepares to upload the rest of the local segment that holds `from`, as the leader in `epoch`. Returns `None`
    /// until that segment is closed, and ends at or below the last stable offset (T3).
    pub fn begin_export(&self, epoch: LeaderEpoch, from: Offset) -> Result<Option<SegmentExport>, PartitionError> {
        // What is uploaded outlives every local copy, so it must come from a replica that is known to be intact.
        if self.is_damaged() {
            return Err(PartitionError::Storage("this replica is damaged".to_owned()));
        }

        let state = self.lock();
        if state.role.as_leader(state.leader_hint)?.leader_epoch() != epoch {
            return Err(PartitionError::NotLeader {
                leader: state.leader_hint,
                reason: NotLeaderReason::EpochMismatch,
            });
        }
        let local_start = state.log.log_start();
        if from < local_start {
            let reason = format!("the next upload must begin at offset {from}, but the log begins at {local_start}");
            return Err(PartitionError::Storage(reason));
        }

        let range = state.log.begin_export(from, state.upload_limit())?;
        Ok(range.map(|range| SegmentExport(Arc::new(Source { partition: self.to_arc(), epoch, range }))))
    }
}

impl SegmentExport {
    /// Returns the offset at which the remote segment will end, unless it has too many aborted transactions.
    pub fn end(&self) -> Offset {
        self.0.range.end
    }

    /// Writes the segment's objects at the broker's copy rate. Returns the segment, and the epochs of its records.
    pub async fn upload(
        self,
        access: &RemoteAccess,
        id: UploadId,
    ) -> Result<(RemoteSegment, Vec<EpochStart>), ExportError> {
        let (aborted, end) = self.on_worker(Source::find_aborted).await?;
        let mut range = self.0.range.clone();
        range.end = end;
        self.with_range(range).write(access, id, aborted).await
    }

    fn with_range(&self, range: LogExport) -> Self {
        Self(Arc::new(Source { partition: Arc::clone(&self.0.partition), epoch: self.0.epoch, range }))
    }

    async fn write(
        &self,
        access: &RemoteAccess,
        id: UploadId,
        aborted: Vec<AbortedTransaction>,
    ) -> Result<(RemoteSegment, Vec<EpochStart>), ExportError> {
        let bucket = access.bucket()?;
        let range = &self.0.range;
        let (base, producers) = Box::pin(self.scan(access, AbortCheck::new(&aborted, range.end))).await?;

        let partition = &self.0.partition;
        let mut writer = SegmentWriter::new(&bucket, (partition.topic, partition.index), id, base);
        let mut position = range.from;
        let mut epochs = range.begin_epochs();
        while position < range.end {
            let read = move |source: &Source| source.read(position, &mut epochs).map(|(slice, _)| (slice, epochs));
            let (slice, extended) = self.on_worker(read).await?;
            epochs = extended;
            position = slice.next;
            access.copy_rate.acquire(slice.size as u64).await;
            for batches in slice.parts {
                writer.write(batches).await?;
            }
        }

        let segment = writer.finish(range.end, range.retention_timestamp, aborted, &producers).await?;
        Ok((segment, epochs.finish()))
    }

    /// Runs the first pass. Returns the base of the remote segment, and the producer state at its end.
    async fn scan(
        &self,
        access: &RemoteAccess,
        aborts: AbortCheck,
    ) -> Result<(Offset, Vec<ProducerEntry>), ExportError> {
        let mut scan = self.on_worker(move |source| source.begin_scan(aborts)).await?;

        // New replicas start from the uploaded snapshot, so it must have the producers of the earlier segments (T6).
        if let Some(remote) = scan.state_source {
            let partition = &self.0.partition;
            let key = (partition.topic, partition.index);
            let moment = partition.context.moment();
            let start = Box::pin(StartState::load(access, key, remote, scan.replay_from, moment)).await?;
            scan.producers.visit_snapshot(start.at, start.producers);
        }

        while scan.position < self.end() {
            scan = self.on_worker(move |source| source.continue_scan(scan)).await?;
        }
        let scan = self.find_markers(scan).await?;
        if !scan.aborts.finish() {
            return Err(self.0.report_loss("its transaction index names a marker that it lacks".to_owned()));
        }
        Ok((scan.base, scan.producers.into_snapshot(self.end())))
    }

    /// Reads on until every transaction with exported records has ended.
    async fn find_markers(&self, mut scan: Box<Scan>) -> Result<Box<Scan>, ExportError> {
        while scan.aborts.awaits_marker() {
            let position = scan.position;
            let (range, snapshot) = self.on_worker(move |source| source.find_later_segment(position)).await?;
            if range.end <= position {
                break;
            }

            // Without this, a long transaction would have each of its segments read once for every earlier one.
            if snapshot.is_some_and(|snapshot| scan.aborts.can_skip_to(&snapshot)) {
                scan.position = range.end;
            }
            scan.epochs = range.begin_epochs();
            let later = self.with_range(range);
            while scan.aborts.awaits_marker() && scan.position < later.end() {
                scan = later.on_worker(move |source| source.check_next(&mut scan).map(|_| scan)).await?;
            }
        }
        Ok(scan)
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Source) -> Result<T, ExportError> + Send + 'static,
    ) -> Result<T, ExportError> {
        let source = Arc::clone(&self.0);
        let worker = source.partition.export_worker();
        let result = timeout(DISK_TIMEOUT, worker.compute(move || job(&source))).await;
        result.unwrap_or_else(|_| Err(PartitionError::Storage("its disk does not respond".to_owned()).into()))
    }
}

impl Source {
    /// Returns the aborted transactions and the end of the remote segment. Every transaction that overlaps it has
    /// ended, because it is below the last stable offset.
    fn find_aborted(&self) -> Result<(Vec<AbortedTransaction>, Offset), ExportError> {
        let LogExport { from, end, .. } = self.range;
        let (found, _) =
            self.step(from, |log| log.search_aborted(from, end), |search| search.run_limited(end, MAX_ABORTS))?;
        Ok(found)
    }

    /// The snapshot at the segment's end is often missing, because only the first append after a roll writes it.
    fn begin_scan(&self, aborts: AbortCheck) -> Result<Box<Scan>, ExportError> {
        let from = self.range.from;
        let (found, _) = self.step(from, |log| Ok(log.search_snapshot(&self.range)), |search| search.run())?;
        let (replay_from, snapshot) = found;
        let is_needed = |remote: &RemoteLog| snapshot.is_none() && follows_remote_record(replay_from, *remote);
        let state_source = self.partition.remote_log().filter(is_needed);

        let mut producers = ProducerLoader::new(self.partition.context.moment());
        match snapshot {
            Some(entries) => producers.visit_snapshot(replay_from, entries),
            None => producers.visit_log_start(replay_from),
        }
        let epochs = self.range.begin_epochs();
        let position = replay_from.min(from);
        Ok(Box::new(Scan { position, epochs, aborts, producers, replay_from, state_source, base: from }))
    }

    fn continue_scan(&self, mut scan: Box<Scan>) -> Result<Box<Scan>, ExportError> {
        for batch in &self.check_next(&mut scan)? {
            let header = batch.header();
            if header.next_offset() > scan.replay_from {
                scan.producers.visit_batch(header, EndTxnMarker::from_batch(batch));
            }
            if header.next_offset() > self.range.from {
                scan.base = scan.base.min(header.base_offset);
            }
        }
        Ok(scan)
    }

    /// Reads the next batches, and compares them with the aborted transactions.
    fn check_next(&self, scan: &mut Scan) -> Result<Vec<Batch>, ExportError> {
        let (slice, batches) = self.read(scan.position, &mut scan.epochs)?;
        for batch in batches.iter().filter(|batch| batch.header().next_offset() > self.range.from) {
            let outcome = EndTxnMarker::from_batch(batch).map(|marker| marker.outcome);
            if !scan.aborts.add_batch(batch.header(), outcome) {
                let offset = batch.header().base_offset;
                return Err(
                    self.report_loss(format!("the marker at offset {offset} contradicts the transaction index"))
                );
            }
        }
        scan.position = slice.next;
        Ok(batches)
    }

    /// Returns the rest of the segment that holds `from`, and the producer snapshot at its end if there is one.
    fn find_later_segment(&self, from: Offset) -> Result<(LogExport, Option<Vec<ProducerEntry>>), ExportError> {
        let range = self.lock_if_current(from)?.log.continue_export(&self.range, from);
        let ((at, snapshot), _) = self.step(from, |log| Ok(log.search_snapshot(&range)), |search| search.run())?;
        let snapshot = snapshot.filter(|_| at == range.end);
        Ok((range, snapshot))
    }

    fn report_loss(&self, reason: String) -> ExportError {
        self.partition.report_loss(&reason);
        PartitionError::Storage(reason).into()
    }

    /// Reads and verifies at least one batch, from the one that holds or follows `position`.
    fn read(&self, position: Offset, epochs: &mut ExportEpochs) -> Result<(LogSlice, Vec<Batch>), ExportError> {
        let (slice, version) =
            self.step(position, |log| log.read_for_export(&self.range, position), |read| read.run())?;
        let batches = self.partition.verify_batches(version, &slice)?;
        if slice.next <= position {
            return Err(PartitionError::Storage(format!("a read at offset {position} returned no batch")).into());
        }
        for header in batches.iter().map(Batch::header) {
            if !epochs.add_batch(header) {
                let reason = format!("the batch at offset {} contradicts the log's leader epochs", header.base_offset);
                return Err(self.report_loss(reason));
            }
        }
        Ok((slice, batches))
    }

    /// Prepares a read of the log from `position` under the partition lock, and runs it without the lock. Returns its
    /// result, and the version of the log that it has read.
    fn step<Prepared, T>(
        &self,
        position: Offset,
        prepare: impl FnOnce(&mut Log) -> Result<Prepared, LogError>,
        run: impl FnOnce(Prepared) -> Result<T, LogError>,
    ) -> Result<(T, u64), ExportError> {
        let (prepared, version) = {
            let mut state = self.lock_if_current(position)?;
            let prepared = prepare(&mut state.log);
            (prepared, state.log.version())
        };
        let result = prepared.and_then(run);

        // A read that has raced with a change proves nothing, whether it has succeeded or failed.
        drop(self.lock_if_current(position)?);
        let value = result.map_err(|error| self.partition.on_read_failed(version, error))?;
        Ok((value, version))
    }

    fn lock_if_current(&self, position: Offset) -> Result<MutexGuard<'_, PartitionInner>, ExportError> {
        let state = self.partition.lock();
        let is_leader = state.role.as_leader(None).is_ok_and(|leader| leader.leader_epoch() == self.epoch);
        let is_current = is_leader && state.log.is_export_current(&self.range, position);
        if is_current { Ok(state) } else { Err(ExportError::Outdated) }
    }
}
