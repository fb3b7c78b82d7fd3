//! Turns the commands of the history into the bounded messages of `Metadata/Log` and `Metadata/Diff`.

use std::time::Duration;

use prost::Message;
use tokio::sync::mpsc;
use tonic::Status;

use super::replay::Change;
use super::summary::Summary;
use super::view::View;
use crate::admin::{changes, convert};
use crate::grpc::admin::event::Kind;
use crate::grpc::admin::{Event, MetadataLogEntry, MetadataLogReply};
use crate::metadata::{Delta, Image, MetadataRecord};

/// A message of a history listing ends at this size. One broker failure may change 100,000 partitions.
const MAX_LOG_MESSAGE_BYTES: usize = 128 * 1024;

/// The longest period whose ISR expansions are merged into one entry. The entry shows only the time of the first.
const MAX_MERGED_EXPANSIONS_PERIOD: Duration = Duration::from_secs(5 * 60);

/// The response to one request.
pub(super) struct Listing {
    pub view: View,
    pub sender: mpsc::Sender<Result<MetadataLogReply, Status>>,
    pub expand: bool,
    pub merge_expansions: bool,
    /// The consecutive ISR expansions that have not been sent yet.
    pub run: Option<(MetadataLogEntry, Summary)>,
}

impl Listing {
    pub async fn send(&self, reply: MetadataLogReply) -> Result<(), Status> {
        self.sender.send(Ok(reply)).await.map_err(|_| Status::cancelled("the caller closed the stream"))
    }

    pub async fn add_change(&mut self, change: &Change) -> Result<(), Status> {
        let Change { index, time, origin, records, before, after } = change;
        let origin = Some(convert::visible_origin(origin, &self.view.caller, &self.view.current()));
        let entry = MetadataLogEntry { index: index.0, timestamp_ms: time.0, origin, ..Default::default() };
        let delta = Delta::of(records);
        let secrets = || changes::replaced_secrets(before, after, records);
        let is_registration = records.iter().any(|record| matches!(record, MetadataRecord::NodeRegistered { .. }));
        self.add(entry, is_registration, || changes::between(before, after, &delta).chain(secrets())).await
    }

    /// Adds an entry without an origin. If only one image has its secrets, changes of secrets cannot be detected.
    pub async fn add_difference(&mut self, old: &Image, new: &Image, time: i64, is_exact: bool) -> Result<(), Status> {
        let entry = MetadataLogEntry { index: new.applied().0, timestamp_ms: time, ..Default::default() };
        let is_known = move |kind: &Kind| match kind {
            Kind::UserChanged(it) => is_exact || it.is_new || it.mechanisms.is_empty(),
            Kind::ConfigChanged(it) => is_exact || !it.is_sensitive || it.before != it.after,
            _ => true,
        };
        // `Delta::between` does not compare the deleted topics, whose purges `cluster` stands for.
        let delta = Delta { cluster: true, ..Delta::between(old, new) };
        self.add(entry, false, || changes::between(old, new, &delta).filter(is_known)).await
    }

    /// Reads the changes twice, first for the summary, because they may be too many to keep in memory.
    async fn add<I: Iterator<Item = Kind>>(
        &mut self,
        mut entry: MetadataLogEntry,
        is_registration: bool,
        changes: impl Fn() -> I,
    ) -> Result<(), Status> {
        let mut summary = Summary::default();
        let mut current = self.view.current();
        summary.is_registration = is_registration;
        for kind in changes().filter_map(|kind| self.view.authorize(&current, kind)) {
            if self.view.selects(&kind) {
                summary.add(&kind);
            } else if matches!(kind, Kind::NodeChanged(_)) {
                summary.add_cause(&kind);
            }
        }
        if summary.count == 0 {
            return Ok(());
        }
        entry.last_index = entry.index;
        if self.merge_expansions && !self.expand && summary.is_only_expansions() {
            return self.extend_run(entry, summary).await;
        }
        self.flush().await?;
        entry.summary = summary.render(entry.origin.as_ref().map_or("", |origin| origin.reason.as_str()));
        entry.change_count = summary.count;
        let mut sequence = 0;
        let mut bytes = 0;
        for kind in self.expand.then(&changes).into_iter().flatten() {
            if bytes >= MAX_LOG_MESSAGE_BYTES {
                let part = MetadataLogEntry { changes: std::mem::take(&mut entry.changes), ..entry.clone() };
                self.send(MetadataLogReply { entry: Some(part), ..Default::default() }).await?;
                (entry.is_continuation, bytes, current) = (true, 0, self.view.current());
            }
            let Some(kind) = self.view.authorize(&current, kind).filter(|it| self.view.selects(it)) else { continue };
            sequence += 1;
            let timestamp_ms = entry.timestamp_ms;
            let applied_index = entry.index;
            let event = Event { sequence, timestamp_ms, applied_index, kind: Some(kind) };
            bytes += event.encoded_len();
            entry.changes.push(event);
        }
        self.send(MetadataLogReply { entry: Some(entry), ..Default::default() }).await
    }

    async fn extend_run(&mut self, entry: MetadataLogEntry, summary: Summary) -> Result<(), Status> {
        let max_period_ms = MAX_MERGED_EXPANSIONS_PERIOD.as_millis() as i64;
        match &mut self.run {
            Some((first, merged)) if entry.timestamp_ms - first.timestamp_ms <= max_period_ms => {
                first.last_index = entry.index;
                merged.merge_expansions(&summary);
            }
            _ => {
                self.flush().await?;
                self.run = Some((entry, summary));
            }
        }
        Ok(())
    }

    /// Sends the merged ISR expansions, if there are any.
    pub async fn flush(&mut self) -> Result<(), Status> {
        let Some((entry, summary)) = self.run.take() else { return Ok(()) };
        let entry = MetadataLogEntry { summary: summary.render(""), change_count: summary.count, ..entry };
        self.send(MetadataLogReply { entry: Some(entry), ..Default::default() }).await
    }
}
