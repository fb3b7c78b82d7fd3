//! Copies one partition: it fetches, lets `decision.rs` check the response, records progress, and appends.
//!
//! The log and the metadata hold all state that matters. After a failure in this cluster, a copier reads both again,
//! as a new leader would.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::decision::{Cursor, Decision, Fetched, RangeDecision, Surroundings};
use super::fetcher::{Link, Outcome, PartitionFetch};
use super::leader::{CommitWaiter, LedPartition, Unwritten, local_error, wait_for_commit};
use crate::base::clock::WallMillis;
use crate::base::cooldown::Cooldown;
use crate::base::error::HintedError;
use crate::base::ids::{Offset, ProducerId, TopicId};
use crate::client::TopicPartition;
use crate::metadata::mirrors::{MirrorProgress, MirrorStop, StopReason};
use crate::partition::{MirrorPosition, Partition, PartitionError};
use crate::record::{Batch, BatchHeader};

/// A partition is not fetched while more than this is uncommitted, so that its followers stay in sync.
const MAX_UNCOMMITTED_BYTES: usize = 8 * 1024 * 1024;
const MAX_UNCOMMITTED_APPENDS: usize = 32;

/// The least time between two reports that change only `complete_at` (M5).
const COMPLETE_AT_INTERVAL: Duration = Duration::from_secs(2);

/// How often a copier looks for its last batch while that is being read from remote storage.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The task that copies one partition.
pub(super) struct Copier {
    led: LedPartition,
    link: Arc<Link>,
    source: TopicPartition,
    source_id: TopicId,
    served_at: Option<Instant>,
    /// The appends that are not known to be committed, oldest first.
    uncommitted: VecDeque<Append>,
    /// The offset before which the log is known to be committed.
    committed: Offset,
    /// The oldest end of the source that `committed` has not reached yet.
    target: Option<SourceEnd>,
    /// The `complete_at` of rule M5. It is kept here too, because a cursor does not survive a failure.
    complete_at: Option<WallMillis>,
    complete_at_reports: Cooldown<Instant>,
    logged_stop: Option<MirrorStop>,
}

struct Append {
    end: Offset,
    bytes: usize,
    waiter: CommitWaiter,
}

/// The source's high watermark at some moment between a request and its response.
#[derive(Clone, Copy)]
struct SourceEnd {
    offset: Offset,
    sent_at: WallMillis,
    received_at: Instant,
}

/// The result of carrying out a decision.
enum Written {
    Appended(MirrorPosition, Option<CommitWaiter>),
    Refused(StopReason, Offset),
}

impl Copier {
    pub fn new(led: LedPartition, link: Arc<Link>, source: TopicPartition, source_id: TopicId) -> Self {
        Self {
            led,
            link,
            source,
            source_id,
            served_at: None,
            uncommitted: VecDeque::new(),
            committed: Offset(0),
            target: None,
            complete_at: None,
            complete_at_reports: Cooldown::default(),
            logged_stop: None,
        }
    }

    /// Copies for ever. The supervisor cancels this task once the metadata shows that the partition has stopped.
    pub async fn run(mut self) {
        loop {
            let Err(error) = Box::pin(self.copy()).await;
            self.led.back_off(error).await;
        }
    }

    async fn copy(&mut self) -> Result<Infallible, HintedError> {
        let mut cursor = Box::pin(self.start()).await?;
        loop {
            self.collect_commits().await?;
            self.note_completeness(&mut cursor);

            let partition = self.led.context.broker.partition(self.led.topic, self.led.index).map_err(local_error)?;
            let fetch = PartitionFetch {
                partition: self.source.clone(),
                source_id: self.source_id,
                offset: cursor.fetch_offset(),
                last_fetched_epoch: cursor.last_fetched_epoch(),
                served_at: self.served_at,
                disk: self.led.context.disk_of(&partition),
            };
            drop(partition);
            let stop = match self.link.fetch(fetch).await {
                Outcome::Records { fetched, sent_at, memory } => {
                    Box::pin(self.on_records(&mut cursor, fetched, sent_at, memory)).await?
                }
                Outcome::OutOfRange { start, end } => Box::pin(self.on_out_of_range(&mut cursor, start, end)).await?,
                Outcome::Diverged => Some(cursor.stop(StopReason::Diverged)),
                Outcome::Corrupt => (!cursor.cancel_comparison()).then(|| cursor.stop(StopReason::CorruptBatch)),
                Outcome::Oversized => (!cursor.cancel_comparison()).then(|| cursor.stop(StopReason::OversizedBatch)),
                Outcome::Unanswered => None,
                Outcome::Failed(error) => {
                    cursor.repeat_comparison();
                    self.led.back_off(error).await;
                    None
                }
            };
            if let Some(stop) = stop {
                Box::pin(self.record_stop(stop)).await?;
                return Err(stop.to_string().into());
            }
        }
    }

    /// Waits until the log is committed, and reads where the copy stands.
    async fn start(&mut self) -> Result<Cursor, HintedError> {
        let position = self.led.committed_position().await?;
        let mut progress = self.led.progress()?;
        if let Some(stop) = progress.stop {
            return Err(stop.to_string().into());
        }
        self.uncommitted.clear();
        self.committed = position.end;
        if position.is_empty {
            return Ok(Cursor::new(position, progress, None));
        }

        // A demoted topic has records from before its copy began.
        if progress.complete_at.is_none() {
            progress = self.led.record(MirrorProgress { complete_at: Some(self.now()), ..progress }).await?;
        }
        let last = self.read_header(position.end.plus(-1)).await?;
        Ok(Cursor::new(position, progress, last))
    }

    /// Reads the header of the last batch, for the comparison of rule M3. In a quiet tiered partition, only the store
    /// has that batch. The wait ends with the store's response or its deadline.
    async fn read_header(&self, offset: Offset) -> Result<Option<BatchHeader>, HintedError> {
        loop {
            let read = move |partition: &Arc<Partition>| match partition.read_header(offset) {
                Err(PartitionError::RemotePending) => Ok(None),
                result => result.map(Some),
            };
            if let Some(header) = self.led.run_on_disk(read).await? {
                return Ok(header);
            }
            sleep(REMOTE_POLL_INTERVAL).await;
        }
    }

    /// Forgets the appends that have been committed, and waits for more of them while too much is uncommitted.
    async fn collect_commits(&mut self) -> Result<(), HintedError> {
        while let Some(mut oldest) = self.uncommitted.pop_front() {
            let bytes = oldest.bytes + self.uncommitted.iter().map(|append| append.bytes).sum::<usize>();
            let has_room = bytes < MAX_UNCOMMITTED_BYTES && self.uncommitted.len() < MAX_UNCOMMITTED_APPENDS;
            match oldest.waiter.try_recv() {
                Ok(result) => result.map_err(local_error)?,
                Err(TryRecvError::Closed) => return Err("the partition was closed".into()),
                Err(TryRecvError::Empty) if has_room => {
                    self.uncommitted.push_front(oldest);
                    break;
                }
                Err(TryRecvError::Empty) => wait_for_commit(oldest.waiter).await?,
            }
            self.committed = self.committed.max(oldest.end);
        }
        Ok(())
    }

    /// Advances `complete_at` if the committed log has reached an end of the source, and saves it when due (M5).
    fn note_completeness(&mut self, cursor: &mut Cursor) {
        let committed = self.committed;
        if let Some(reached) = self.target.take_if(|target| target.offset <= committed) {
            self.complete_at = self.complete_at.max(Some(reached.sent_at));
            self.led.status.lock().complete_at = Some(reached.received_at);
        }
        cursor.complete_at = self.complete_at;

        let now = self.now();
        if cursor.complete_at_to_save(now).is_none() {
            return;
        }
        // The copy does not wait for this report, so an earlier one may have arrived since the cursor last looked.
        let Ok(progress) = self.led.progress() else { return };
        cursor.progress.complete_at = progress.complete_at;
        if let Some(time) = cursor.complete_at_to_save(now)
            && self.complete_at_reports.try_start(Instant::now(), COMPLETE_AT_INTERVAL)
        {
            drop(self.led.report(MirrorProgress { complete_at: Some(time), ..progress }));
        }
    }

    async fn on_records(
        &mut self,
        cursor: &mut Cursor,
        fetched: Fetched,
        sent_at: WallMillis,
        memory: Option<Arc<Unwritten>>,
    ) -> Result<Option<MirrorStop>, HintedError> {
        let source_end = SourceEnd { offset: fetched.high_watermark, sent_at, received_at: Instant::now() };
        let is_comparing = fetched.from < cursor.position.end;
        let mut decision = self.decide(cursor, fetched, memory.clone()).await?;
        if decision.first_removal.is_some() {
            let retention_ms = Box::pin(self.link.source.delete_retention_ms(&self.source.topic)).await?;
            cursor.check_removal(&mut decision, retention_ms, self.now());
        }
        let stop = decision.stop;

        // An end below ours comes from a leader that lags or has diverged, so it is no evidence of completeness.
        if stop.is_none() && source_end.offset >= cursor.position.end {
            self.collect_commits().await?;
            self.note_completeness(cursor);
            self.target.get_or_insert(source_end);
        }
        let has_writes = decision.gap_end.is_some() || !decision.batches.is_empty();
        if has_writes || is_comparing && cursor.fetch_offset() >= cursor.position.end {
            self.served_at = Some(source_end.received_at);
        }

        let rejection = if has_writes { Box::pin(self.write(cursor, decision, sent_at, memory)).await? } else { None };
        self.led.status.lock().source_end = Some(source_end.offset.max(cursor.position.end));
        let stop = rejection.or(stop);
        if stop.is_none() {
            self.led.clear_error();
        }
        Ok(stop)
    }

    /// Checks a response. One with records is checked on the disk's worker, which has time for their checksums.
    async fn decide(
        &self,
        cursor: &mut Cursor,
        fetched: Fetched,
        memory: Option<Arc<Unwritten>>,
    ) -> Result<Decision, HintedError> {
        if fetched.records.is_empty() {
            let surroundings = Surroundings { next_producer_id: ProducerId(0), is_open: &|_| false };
            return Ok(cursor.decide(&fetched, &surroundings));
        }

        let next_producer_id = self.led.context.broker.image().cluster().next_producer_id;
        let mut moved = *cursor;
        let check = move |partition: &Arc<Partition>| -> Result<_, PartitionError> {
            let _memory = memory;
            // Retention may have emptied the log, and the topic's settings may have changed.
            let position = partition.mirror_position()?;
            if position.end != moved.position.end || position.leader_epoch != moved.position.leader_epoch {
                return Err(PartitionError::OffsetOutOfRange);
            }
            moved.position = position;
            let is_open = |producer| partition.open_transaction(producer).is_some();
            let decision = moved.decide(&fetched, &Surroundings { next_producer_id, is_open: &is_open });
            Ok((moved, decision))
        };
        let (checked, decision) = self.led.run_on_disk(check).await?;
        *cursor = checked;
        Ok(decision)
    }

    /// Records what must be known first, and then appends. Returns a stop if the log refuses for good.
    async fn write(
        &mut self,
        cursor: &mut Cursor,
        decision: Decision,
        sent_at: WallMillis,
        memory: Option<Arc<Unwritten>>,
    ) -> Result<Option<MirrorStop>, HintedError> {
        let was_empty = cursor.position.is_empty;
        if was_empty {
            // M5: the copy begins now. No record is here that an earlier tombstone or marker could concern.
            self.complete_at = Some(sent_at);
            cursor.complete_at = Some(sent_at);
        }
        let required = cursor.required_progress(&decision.batches, self.now());
        if required != cursor.progress {
            let recorded = self.led.record(required).await?;
            if recorded.skipped_to != cursor.progress.skipped_to || recorded.stop.is_some() {
                return Err("the progress of the copy has changed".into());
            }
            cursor.progress = recorded;
        }

        let last = decision.batches.last().map(|batch| *batch.header());
        let bytes: usize = decision.batches.iter().map(Batch::size).sum();
        let before = cursor.position;
        let append = move |partition: &Arc<Partition>| {
            let _memory = memory;
            carry_out(partition, &before, decision)
        };
        let (position, waiter) = match self.led.run_on_disk(append).await? {
            Written::Appended(position, waiter) => (position, waiter),
            Written::Refused(reason, offset) => return Ok(Some(MirrorStop { reason, offset })),
        };
        cursor.on_appended(position, last);
        self.led.totals.copied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        match waiter {
            Some(waiter) => self.uncommitted.push_back(Append { end: position.end, bytes, waiter }),
            None => self.committed = position.end,
        }

        // M4: an empty log has no records to keep. If this fails, the next checkpoint moves the start.
        let start = cursor.progress.skipped_to;
        if was_empty && start > before.start {
            self.led.committed_position().await?;
            self.led.run_on_disk(move |partition| partition.follow_source_start(start)).await?;
        }
        Ok(None)
    }

    async fn on_out_of_range(
        &mut self,
        cursor: &mut Cursor,
        start: Offset,
        end: Option<Offset>,
    ) -> Result<Option<MirrorStop>, HintedError> {
        if end.is_some() {
            self.led.status.lock().source_end = end;
        }
        match cursor.decide_out_of_range(start, end) {
            RangeDecision::Stop(stop) => return Ok(Some(stop)),
            RangeDecision::FetchAgain => {}
            RangeDecision::Wait => {
                self.link.source.request_refresh();
                self.led.back_off("the source's leader does not have the next offset yet".into()).await;
            }
            RangeDecision::SkipTo(start) => {
                let from = cursor.next_offset();
                cursor.progress = self.led.record(MirrorProgress { skipped_to: start, ..cursor.progress }).await?;
                // A copy that has not begun misses nothing by beginning at the source's start.
                if from > Offset(0) {
                    warn!(
                        event = "mirror.records_skipped",
                        mirror = %self.led.mirror_name,
                        topic = %self.led.name,
                        partition = %self.led.index,
                        %from,
                        to = %start,
                        "the source deleted records before they were copied, so the copy continues after them"
                    );
                }
            }
        }
        Ok(None)
    }

    async fn record_stop(&mut self, stop: MirrorStop) -> Result<(), HintedError> {
        // This task is cancelled as soon as the report has been applied, so it logs first.
        if self.logged_stop.replace(stop) != Some(stop) {
            error!(
                event = "mirror.partition_stopped",
                mirror = %self.led.mirror_name,
                topic = %self.led.name,
                partition = %self.led.index,
                reason = stop.reason.as_str(),
                cause = %stop,
                hint = stop.hint(),
                "stopped copying a partition"
            );
        }
        let progress = self.led.progress()?;
        self.led.record(MirrorProgress { stop: Some(stop), ..progress }).await.map(drop)
    }

    fn now(&self) -> WallMillis {
        self.led.context.broker.world().clock.now()
    }
}

/// Carries out a decision on a log that is still at `before`. Blocks on disk I/O.
fn carry_out(
    partition: &Arc<Partition>,
    before: &MirrorPosition,
    decision: Decision,
) -> Result<Written, PartitionError> {
    let epoch = before.leader_epoch;
    let mut end = before.end;
    if let Some(gap_end) = decision.gap_end {
        if !partition.abort_in_gap(epoch, end, gap_end)? {
            return Ok(Written::Refused(StopReason::TransactionsInGap, end));
        }
        end = partition.mirror_position()?.end;
        if decision.batches.is_empty() && end < gap_end {
            partition.skip_to(epoch, end, gap_end)?;
        }
    }
    if !decision.batches.is_empty() {
        match partition.append_copied(epoch, end, decision.batches) {
            Err(PartitionError::Record(_)) => return Ok(Written::Refused(StopReason::CorruptBatch, end)),
            // Waiting would not help, because the markers that end those transactions come later in the log.
            Err(PartitionError::TooManyProducers) => return Ok(Written::Refused(StopReason::TooManyTransactions, end)),
            result => result?,
        };
    }

    // The cursor must keep its epoch, so that no later append can succeed under another one.
    let position = MirrorPosition { leader_epoch: epoch, ..partition.mirror_position()? };
    Ok(Written::Appended(position, partition.commit_waiter(epoch, position.end.plus(-1))))
}
