//! Carries out the plans of `plan.rs` as a part of log maintenance, and rolls the logs of tiered partitions.
//!
//! What concerns only the local log happens at once. Anything that needs the controller or the store becomes a job for
//! `broker/tiering/`, whose end requests maintenance again. So does a change of the remote log in the metadata.

use std::sync::Arc;

use super::lead_state::{Backlog, Progress, TieringJob, TieringJobKind, TieringOutcome, TieringStatus};
use super::plan::{MetadataChange, Obstacle, Plan, Situation, Transfer};
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::time::Millis;
use crate::log::SegmentExtent;
use crate::metadata::remote::{RemoteLog, RemoteStore};
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{Moment, PartitionError};

/// The shortest and the longest pause of a leader that waits for something that sends no signal, such as the end of a
/// transaction. Signals would cost every append. The pause grows with the wait, so that a long one stays cheap.
const MIN_POLL_MS: u64 = 250;
const MAX_POLL_MS: u64 = 30_000;

/// The pause before a roll that has failed for lack of space or file descriptors is tried again.
const ROLL_RETRY_MS: u64 = 5_000;

impl Partition {
    /// Takes the result of a [`PartitionEffect::Tier`].
    pub(crate) fn finish_tiering_job(self: &Arc<Self>, job: TieringJob, outcome: TieringOutcome) {
        let now = self.context.now();
        self.with_state(|state, effects| {
            let is_current = matches!(&state.role, Role::Leading(it) if it.core.leader_epoch() == job.leader_epoch);
            let Some(progress) = state.tiering.progress.as_mut().filter(|_| is_current) else { return };
            match job.kind {
                TieringJobKind::Change(_) => progress.changes.finish(&outcome, now),
                TieringJobKind::Transfer(_) => progress.transfers.finish(&outcome, now),
            }
            if let TieringOutcome::Done(Some(list)) = outcome {
                progress.list = Some(list);
            }
            state.request_maintenance(self, effects);
        });
    }

    /// Returns the size of the records on the disk and in the store. A byte that is in both places counts once, which
    /// takes an estimate if the remote end is inside a local segment.
    pub fn total_size(&self) -> u64 {
        let state = self.lock();
        let Some(remote) = state.remote.filter(RemoteLog::has_records) else { return state.log.size() };
        let local_only: u64 = state.log.extents().map(|segment| estimate_bytes_from(&segment, remote.end())).sum();
        remote.bytes() + local_only
    }

    /// Returns how far the uploads are behind. Only a leader with `remote.storage.enable=true` has any to report.
    pub fn tiering_status(&self) -> TieringStatus {
        self.lock().tiering_status()
    }

    /// Like `tiering_status`, but returns `None` while the partition is locked, as by a hung write.
    pub(crate) fn try_tiering_status(&self) -> Option<TieringStatus> {
        Some(self.state.try_lock().ok()?.tiering_status())
    }
}

impl PartitionInner {
    fn tiering_status(&self) -> TieringStatus {
        if !self.settings.tiering.is_enabled || !matches!(self.role, Role::Leading(_)) {
            return TieringStatus::default();
        }
        let from = self.next_upload_offset().max(self.log.log_start());
        let mut status = TieringStatus {
            pending_bytes: self.log.extents().map(|segment| estimate_bytes_from(&segment, from)).sum(),
            pending_records: u64::try_from(self.log.log_end().0 - from.0).unwrap_or(0),
            ..TieringStatus::default()
        };
        if let Some(progress) = &self.tiering.progress {
            let error = progress.transfers.error.as_ref().or(progress.changes.error.as_ref());
            let obstacle = progress.obstacle.map(|obstacle| obstacle.to_string());
            status.blocked_by = obstacle.or_else(|| error.map(ToString::to_string));
            status.pending_since = progress.backlog.map(|backlog| backlog.since);
        }
        status
    }

    /// Moves the start of a leader, which must have committed the records before it. The start of a tiered partition
    /// moves only once the metadata has recorded that (T4).
    pub(in crate::partition) fn request_start(
        &mut self,
        partition: &Arc<Partition>,
        start: Offset,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        if !self.is_tiered() {
            self.advance_log_start(partition, start, effects)?;
        }
        self.tiering.requested_start = self.tiering.requested_start.max(start);
        Ok(())
    }

    /// Does the part of a maintenance run that takes the place of retention in a tiered partition.
    pub(in crate::partition) fn maintain_tiered(
        &mut self,
        partition: &Arc<Partition>,
        store: Option<&RemoteStore>,
        is_check_due: bool,
        moment: Moment,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        let Role::Leading(leader) = &self.role else { return self.roll_after_upload(partition, moment, effects) };
        let leader_epoch = leader.core.leader_epoch();
        let replicas: Vec<NodeId> = leader.core.follower_ids().chain([partition.context.me]).collect();

        // The progress must be put back even after an error, because it knows which jobs are running.
        let mut progress = self.tiering.progress.take().unwrap_or_default();
        progress.is_checking |= is_check_due;
        progress.wake_at = None;
        let rolled = self.roll_if_old(partition, &mut progress, leader_epoch, moment, effects);
        let plan = self.plan_tiering(&mut progress, store, &replicas, moment);
        // Only a move is an order to delete. The start itself falls if the first upload adopts a segment list.
        if plan.start > self.start() {
            self.tiering.requested_start = plan.start;
        }
        self.start_tiering_jobs(partition, &mut progress, &plan, leader_epoch, moment.now, effects);
        self.watch_upload_backlog(&mut progress, &plan, moment);
        self.report_gap(partition, &plan);
        self.tiering.progress = Some(progress);
        self.advance_log_start(partition, plan.local_start, effects).and(rolled)
    }

    /// Completes what a leader began while its partition was tiered.
    pub(in crate::partition) fn leave_tiering(
        &mut self,
        partition: &Arc<Partition>,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        self.tiering.awaits_append = false;
        self.tiering.progress.take_if(|progress| !progress.changes.is_running() && !progress.transfers.is_running());
        let Role::Leading(leader) = &self.role else { return Ok(()) };
        let start = self.tiering.requested_start.min(leader.core.high_watermark());
        self.advance_log_start(partition, start, effects)
    }

    /// Returns the progress of a leader whose partition is tiered.
    pub(in crate::partition) fn tiering_progress(&self) -> Option<&Progress> {
        self.tiering.progress.as_deref().filter(|_| self.is_tiered())
    }

    fn next_upload_offset(&self) -> Offset {
        self.remote.map_or_else(|| self.log.log_start(), |remote| remote.end())
    }

    fn plan_tiering(
        &self,
        progress: &mut Progress,
        store: Option<&RemoteStore>,
        replicas: &[NodeId],
        moment: Moment,
    ) -> Plan {
        let version = self.remote.and_then(|remote| remote.version);
        let list = progress.list.take().filter(|list| Some(list.version) == version);
        let segments: Vec<SegmentExtent> = self.log.extents().collect();
        let situation = Situation {
            now: moment.wall,
            is_check_due: progress.is_checking,
            is_enabled: self.settings.tiering.is_enabled,
            is_copy_disabled: self.settings.tiering.is_copy_disabled,
            retention: self.settings.cleanup.delete.unwrap_or_default(),
            local_retention: self.settings.tiering.local,
            local_start: self.log.log_start(),
            segments: &segments,
            high_watermark: self.role.high_watermark(),
            last_stable: self.upload_limit(),
            requested_start: self.tiering.requested_start,
            remote: self.remote,
            list: list.as_ref().map(|list| list.segments.as_slice()),
            excerpt: progress.excerpt,
            store,
            replicas,
        };
        let plan = situation.plan();
        progress.is_checking = plan.transfer == Some(Transfer::LoadList);
        progress.check_at = plan.check_at;
        progress.excerpt = plan.excerpt;
        progress.obstacle = plan.obstacle;
        plan
    }

    fn start_tiering_jobs(
        &self,
        partition: &Arc<Partition>,
        progress: &mut Progress,
        plan: &Plan,
        leader_epoch: LeaderEpoch,
        now: Millis,
        effects: &mut PostUnlock,
    ) {
        // An upload that is running replaces the list, unless it fails.
        let is_needless = matches!(plan.change, Some(MetadataChange::DropList(_))) && progress.transfers.is_running();
        let change = plan.change.filter(|_| !is_needless).map(TieringJobKind::Change);
        let transfer = plan.transfer.map(TieringJobKind::Transfer);
        let version = self.remote.and_then(|remote| remote.version);
        for (kind, slot) in [(change, &mut progress.changes), (transfer, &mut progress.transfers)] {
            let Some(kind) = kind else {
                slot.error = None;
                continue;
            };
            if slot.try_start(now) {
                effects.push(PartitionEffect::Tier(Arc::clone(partition), TieringJob { leader_epoch, version, kind }));
            }
            progress.wake_at = earlier(progress.wake_at, slot.retry_at());
        }
    }

    /// Notes since when closed segments have waited, and plans again soon if nothing will signal the end of a wait.
    fn watch_upload_backlog(&self, progress: &mut Progress, plan: &Plan, Moment { now, wall }: Moment) {
        let remote_end = self.next_upload_offset();
        let closed_end = self.log.active_base();
        let is_behind = self.uploads_segments() && remote_end < closed_end;
        let older = progress.backlog.filter(|backlog| remote_end < backlog.end);
        progress.backlog = is_behind.then(|| older.unwrap_or(Backlog { end: closed_end, since: wall }));

        if plan.obstacle.is_some_and(|obstacle| obstacle != Obstacle::CopyDisabled) {
            let waited = progress.backlog.map_or(u64::MAX, |backlog| wall.ms_since(backlog.since));
            let pause = (waited / 4).clamp(MIN_POLL_MS, MAX_POLL_MS);
            progress.wake_at = earlier(progress.wake_at, Some(now.plus(pause)));
        }

        // The local start follows the start only as far as the high watermark.
        if plan.local_start < self.start() {
            progress.wake_at = earlier(progress.wake_at, Some(now.plus(4 * MIN_POLL_MS)));
        }
    }

    /// Makes way for a follower that has the records between the remote end and this leader's local start. This replica
    /// may have lost them, or have deleted them before the topic was tiered without its successor learning of that.
    ///
    /// Those cases look the same, so the start must not move, which would give up all remote records. A damaged
    /// replica loses its leadership instead, and is rebuilt.
    fn report_gap(&self, partition: &Partition, plan: &Plan) {
        if let Some(Obstacle::Gap { from, to }) = plan.obstacle
            && let Role::Leading(leader) = &self.role
            && leader.core.followers_with(from).next().is_some()
        {
            partition.report_loss(format!("it lacks the offsets from {from} to {to}, which have yet to be uploaded"));
        }
    }

    fn uploads_segments(&self) -> bool {
        self.settings.tiering.is_enabled && !self.settings.tiering.is_copy_disabled
    }

    /// Returns the age at which the active segment is closed. It is at least a second for every thousand remote
    /// segments, because each upload rewrites their list, and a list that has reached its size limit blocks uploads.
    fn roll_ms(&self) -> u64 {
        let count = self.remote.and_then(|remote| remote.segments).map_or(0, |segments| segments.count);
        self.settings.tiering.roll_ms.max(u64::from(count / 1_000) * 1_000)
    }

    /// Closes the active segment `dohle.remote.roll.ms` after its first record, so that it can be uploaded.
    fn roll_if_old(
        &mut self,
        partition: &Arc<Partition>,
        progress: &mut Progress,
        leader_epoch: LeaderEpoch,
        Moment { now, wall }: Moment,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        let base = self.log.active_base();
        let first_new = base.max(self.next_upload_offset());
        let has_new_records = self.log.log_end() > first_new;
        self.tiering.awaits_append = self.uploads_segments() && !has_new_records;
        if !self.uploads_segments() || !has_new_records {
            progress.unrolled = None;
            return Ok(());
        }

        // The records of earlier leaders have waited already, and frequent elections must not keep them from the store.
        let is_inherited = self.log.epoch_at(first_new) != Some(leader_epoch);
        let inherited_since = self.log.estimate_active_since().filter(|_| is_inherited);
        let known_since = progress.unrolled.filter(|(known, _)| *known == base).map(|(_, since)| since);
        let since = known_since.or(inherited_since).map_or(wall, |since| since.min(wall));
        progress.unrolled = Some((base, since));

        let remaining_ms = self.roll_ms().saturating_sub(wall.0.abs_diff(since.0));
        if remaining_ms > 0 {
            progress.wake_at = earlier(progress.wake_at, Some(now.plus(remaining_ms)));
            return Ok(());
        }

        // While a closed segment waits, further small ones would only pile up. Its upload plans again when it commits.
        if self.next_upload_offset() < base {
            return Ok(());
        }
        match self.roll(partition, wall, effects) {
            Ok(()) => self.tiering.awaits_append = true,
            Err(PartitionError::NoSpace | PartitionError::OutOfResources) => {
                progress.wake_at = earlier(progress.wake_at, Some(now.plus(ROLL_RETRY_MS)));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Closes a follower's active segment once an upload has reached into it. The local start moves to the ends of
    /// uploads, and a follower deletes only whole segments, so it could otherwise keep old records until one is full.
    fn roll_after_upload(
        &mut self,
        partition: &Arc<Partition>,
        moment: Moment,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        let uploaded_end = self.remote.and_then(|remote| remote.segments).map(|segments| segments.end);

        // A follower that is catching up has not reached that end yet, and must not roll in every run until it has.
        let is_inside = |end: Offset| self.log.active_base() < end && end <= self.log.log_end();
        if !uploaded_end.is_some_and(is_inside) || self.truncation.is_some() {
            return Ok(());
        }
        match self.roll(partition, moment.wall, effects) {
            Err(PartitionError::NoSpace | PartitionError::OutOfResources) => Ok(()), // the next upload tries again
            rolled => rolled,
        }
    }
}

fn earlier(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.into_iter().chain(other).min()
}

/// Estimates the size of a segment's records from `from` on, assuming that all of its records have the same size.
fn estimate_bytes_from(segment: &SegmentExtent, from: Offset) -> u64 {
    let count_from = |offset: Offset| u128::try_from(segment.end.0 - offset.0).unwrap_or(0);
    let share = u128::from(segment.bytes) * count_from(from.max(segment.base));
    u64::try_from(share / count_from(segment.base).max(1)).unwrap_or(segment.bytes)
}
