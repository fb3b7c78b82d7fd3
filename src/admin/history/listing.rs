//! Turns the commands of the history into the bounded messages of `Metadata/Log` and `Metadata/Diff`.
//!
//! Each command becomes one entry, with a summary of the changes that the caller may see. If the caller also asks for
//! the changes themselves, a large entry is split over several messages.
//!
//! A broker that restarts rejoins its ISRs in many small commands. On request, such consecutive ISR expansions are
//! merged into one entry, so that they do not bury the other entries. So are the steps of a reassignment
//! (`moves.rs`).

use std::time::Duration;

use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

use super::moves::{MoveSteps, MoveTracker};
use super::replay::Change;
use super::summary::Summary;
use super::view::View;
use crate::admin::{changes, convert};
use crate::grpc::admin::event::Kind;
use crate::grpc::admin::{Event, MetadataLogEntry, MetadataLogReply};
use crate::grpc::sentences::describe;
use crate::metadata::{Delta, Image, MetadataRecord};

/// A message of a history listing ends at this size. One broker failure may change 100,000 partitions.
const MAX_LOG_MESSAGE_BYTES: usize = 128 * 1024;

/// The longest period whose ISR expansions are merged into one entry. The entry shows only the time of the first.
const MAX_MERGED_EXPANSIONS_PERIOD: Duration = Duration::from_secs(5 * 60);

/// The response to one request.
pub(super) struct Listing {
    pub view: View,
    pub sender: mpsc::Sender<Result<MetadataLogReply, Status>>,
    /// Whether each entry includes its changes, and not only their summary. The request calls this `expand`.
    pub includes_changes: bool,
    /// Whether ISR expansions and the steps of reassignments are merged. This has no effect with `includes_changes`.
    pub merges_expansions: bool,
    /// The entry and the summary of the ISR expansions that are held back, because more may follow.
    pub pending_expansions: Option<(MetadataLogEntry, Summary)>,
    pub moves: MoveTracker,
}

impl Listing {
    pub async fn send(&self, reply: MetadataLogReply) -> Result<(), Status> {
        self.sender.send(Ok(reply)).await.map_err(|_| Status::cancelled("the caller closed the stream"))
    }

    /// Adds the entry for one command of the history.
    pub async fn add_change(&mut self, change: &Change) -> Result<(), Status> {
        let Change { index, time, origin, records, before, after } = change;
        let origin = Some(convert::visible_origin(origin, &self.view.caller, &self.view.current()));
        let entry = MetadataLogEntry { index: index.0, timestamp_ms: time.0, origin, ..Default::default() };
        let delta = Delta::of(records);
        let secrets = || changes::replaced_secrets(before, after, records);
        let is_registration = records.iter().any(|record| matches!(record, MetadataRecord::NodeRegistered { .. }));
        let all = || changes::between(before, after, &delta).chain(secrets());
        self.add(entry, is_registration, before, after, all).await?;
        self.observe_moves(index.0, time.0, after);
        Ok(())
    }

    /// Adds an entry for the difference between two images. It has no origin, because it may span several commands.
    ///
    /// The history removes passwords and credentials from its images. `can_compare_secrets` is false if only one of the
    /// two images comes from the history.
    pub async fn add_difference(
        &mut self,
        old: &Image,
        new: &Image,
        time: i64,
        can_compare_secrets: bool,
    ) -> Result<(), Status> {
        let entry = MetadataLogEntry { index: new.applied().0, timestamp_ms: time, ..Default::default() };

        // If only one image has its secrets, every secret appears to have changed. Then it is certain only that a user
        // or a password was added or removed.
        let is_certain = move |kind: &Kind| match kind {
            Kind::UserChanged(user) => can_compare_secrets || user.is_new || user.mechanisms.is_empty(),
            Kind::ConfigChanged(config) => can_compare_secrets || !config.is_sensitive || config.before != config.after,
            _ => true,
        };

        // `changes::between` looks for purged topics only if `cluster` is set. `Delta::between` does not notice a
        // purge, so the flag is always set here.
        let delta = Delta { cluster: true, ..Delta::between(old, new) };
        self.add(entry, false, old, new, || changes::between(old, new, &delta).filter(is_certain)).await?;
        self.observe_moves(new.applied().0, time, new);
        Ok(())
    }

    fn observe_moves(&mut self, index: u64, time_ms: i64, image: &Image) {
        let view = &self.view;
        let current = view.current();
        self.moves.observe(index, time_ms, image, &|topic, partition| view.shows(&current, topic, partition));
    }

    /// Completes and sends `entry`, unless the caller sees none of its changes.
    ///
    /// The changes may be too many to keep in memory, so `changes` computes them once for the summary, and again if
    /// they are sent.
    async fn add<I: Iterator<Item = Kind>>(
        &mut self,
        mut entry: MetadataLogEntry,
        is_registration: bool,
        old: &Image,
        new: &Image,
        changes: impl Fn() -> I,
    ) -> Result<(), Status> {
        // A change to a node is mentioned even if the request does not select it, because it explains the others.
        let mut summary = Summary::default();
        let mut current = self.view.current();
        summary.is_registration = is_registration;
        let merges = self.merges_expansions && !self.includes_changes;
        let mut steps = MoveSteps::default();
        for kind in changes().filter_map(|kind| self.view.authorize(&current, kind)) {
            if merges && steps.take(&kind, old, new, &|topic, partition| self.view.shows(&current, topic, partition)) {
                continue;
            }
            if self.view.selects(&kind) {
                summary.add(&kind);
            } else if matches!(kind, Kind::NodeChanged(_)) {
                summary.add_cause(&kind);
            }
        }

        entry.last_index = entry.index;
        if steps.count > 0 {
            self.add_move_steps(&entry, &steps, new).await?;
        }
        if summary.count == 0 {
            return Ok(());
        }
        if merges && summary.is_only_expansions() {
            return self.hold_back_expansions(entry, summary).await;
        }

        // The pending expansions are older than this entry, so they are sent first.
        self.flush().await?;
        entry.summary = summary.render(entry.origin.as_ref().map_or("", |origin| origin.reason.as_str()));
        entry.change_count = summary.count;

        // The iterator takes several kilobytes, so it is boxed to keep it out of the futures of all callers.
        let included = self.includes_changes.then(|| Box::new(changes()));
        let mut sequence = 0;
        let mut bytes = 0;
        for kind in included.into_iter().flatten() {
            if bytes >= MAX_LOG_MESSAGE_BYTES {
                let part = MetadataLogEntry { changes: std::mem::take(&mut entry.changes), ..entry.clone() };
                self.send(MetadataLogReply { entry: Some(part), ..Default::default() }).await?;
                entry.is_continuation = true;
                bytes = 0;
                // Sending waits for the caller, whose permissions may have changed in the meantime.
                current = self.view.current();
            }
            let Some(kind) = self.view.authorize(&current, kind).filter(|it| self.view.selects(it)) else { continue };
            sequence += 1;
            let timestamp_ms = entry.timestamp_ms;
            let applied_index = entry.index;
            let event = Event { sequence, timestamp_ms, applied_index, sentence: describe(&kind), kind: Some(kind) };
            bytes += event.encoded_len();
            entry.changes.push(event);
        }
        self.send(MetadataLogReply { entry: Some(entry), ..Default::default() }).await
    }

    /// Adds the steps of `entry` to the current reassignment, and sends an entry if they start one.
    async fn add_move_steps(
        &mut self,
        entry: &MetadataLogEntry,
        steps: &MoveSteps,
        image: &Image,
    ) -> Result<(), Status> {
        if self.moves.has_ended_before(entry.timestamp_ms) {
            self.flush().await?;
        }
        let view = &self.view;
        let current = view.current();
        let start =
            self.moves.add_steps(entry, steps, image, &|topic, partition| view.shows(&current, topic, partition));
        if start.is_some() {
            self.flush().await?;
            self.send(MetadataLogReply { entry: start, ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Merges ISR expansions into the pending ones. If those are too old, sends them and holds back these instead.
    async fn hold_back_expansions(&mut self, entry: MetadataLogEntry, summary: Summary) -> Result<(), Status> {
        let max_period_ms = MAX_MERGED_EXPANSIONS_PERIOD.as_millis() as i64;
        match &mut self.pending_expansions {
            Some((first, merged)) if entry.timestamp_ms - first.timestamp_ms <= max_period_ms => {
                first.last_index = entry.index;
                merged.merge_expansions(&summary);
            }
            _ => {
                self.flush().await?;
                self.pending_expansions = Some((entry, summary));
            }
        }
        Ok(())
    }

    /// Returns whether `flush` has something to send.
    pub fn has_pending(&self) -> bool {
        self.pending_expansions.is_some() || self.moves.is_idle()
    }

    /// Sends the pending ISR expansions, and the end of a reassignment whose moves have all ended.
    pub async fn flush(&mut self) -> Result<(), Status> {
        if let Some((entry, summary)) = self.pending_expansions.take() {
            let entry = MetadataLogEntry { summary: summary.render(""), change_count: summary.count, ..entry };
            self.send(MetadataLogReply { entry: Some(entry), ..Default::default() }).await?;
        }
        if let Some(end) = self.moves.take_end() {
            self.send(MetadataLogReply { entry: Some(end), ..Default::default() }).await?;
        }
        Ok(())
    }
}
