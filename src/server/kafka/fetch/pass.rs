//! Reads the partitions of a fetch session that may have changed, and collects the results for the consumer.

use std::sync::Arc;

use tokio::time::Instant;

use super::session::{FetchSession, PartitionRequest, SessionPartition};
use crate::base::ids::Offset;
use crate::kafka_wire::Text;
use crate::log::ReadLocation;
use crate::metadata::nodes::Node;
use crate::partition::{FetchResult, FetchSpec, Isolation, Partition, PartitionError, Watch};
use crate::server::kafka::auth::MetadataView;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::partitions;

/// The maximum number of zero-copy results in one pass, each of which keeps files open. It is also the maximum number
/// of results that wait for the disk, because the response waits for all of them.
const MAX_OPEN_RESULTS: usize = 64;

/// The maximum number of partitions that one pass reads from files. A pass never yields, and each such read takes a few
/// system calls, however small its records are. Reads from a log's cache of recent batches do not count.
const MAX_FILE_READS: usize = 1_024;

/// The parameters of a fetch request that apply to all its partitions.
pub(crate) struct FetchParams {
    pub replicas: ReplicaChoice,
    pub isolation: Isolation,
    pub max_bytes: usize,
    /// Until this time, NOT_LEADER_OR_FOLLOWER is not reported for a partition that is waiting for a new leader, and
    /// neither is a failure of the store.
    pub hold_errors_until: Instant,
}

/// The replicas from which a consumer reads, according to its rack (KIP-392).
#[derive(PartialEq, Eq)]
pub(crate) enum ReplicaChoice {
    Leader,
    /// The consumer is in this broker's rack, so followers serve it too.
    Local,
    /// The consumer is in this other rack, so leaders send it to a follower there if possible.
    Remote(Text),
}

impl ReplicaChoice {
    pub fn for_rack(context: &RequestContext, rack: &Text) -> Self {
        let listener = context.listener_context();
        if rack.is_empty() {
            Self::Leader
        } else if listener.rack.as_ref() == Some(rack) {
            Self::Local
        } else if listener.is_rack_aware {
            Self::Remote(rack.detached())
        } else {
            Self::Leader
        }
    }
}

/// The results of reading a fetch session's partitions once.
#[derive(Default)]
pub(crate) struct FetchPass {
    /// Each partition's index in the session and its read result, in response order. Omits unchanged partitions.
    pub outcomes: Vec<(u32, Result<FetchResult, PartitionError>)>,
    pub bytes: usize,
    /// Whether to respond without waiting for more data, because there is an error, a diverging epoch or a redirect, or
    /// because the pass has left out records.
    pub is_urgent: bool,
    /// Whether reading any partition failed with OFFSET_OUT_OF_RANGE.
    pub has_out_of_range: bool,
    /// Whether the size of some records is still unknown, because their position on disk has not been looked up.
    pub has_cold: bool,
    /// Whether some of the reads need disk I/O on a worker thread before they can be sent.
    pub is_incomplete: bool,
    /// Whether an error is being withheld while its partition waits for a new leader or for the store.
    pub has_held_errors: bool,
    /// The number of partitions that were read from files, even if they returned no records.
    file_reads: usize,
    /// The number of results that are sent straight from a segment file.
    zero_copy_results: usize,
    /// The number of other results that need disk I/O.
    disk_results: usize,
    /// The number of files that the response may hold. It is looked up when the first result needs one.
    max_files: Option<usize>,
}

impl FetchSession {
    /// Reads the partitions that may have changed. If `watch` is set, their next change wakes [`Self::changed`].
    pub(crate) fn read_due(&mut self, context: &RequestContext, params: &FetchParams, watch: bool) -> FetchPass {
        for tag in self.changes.take() {
            self.mark_due(tag); // if another partition has reused the tag, this only costs an extra read
        }
        let view = context.view();
        let access = context.access().version();
        if access != self.access {
            // A watched partition is not read until it changes, so it would never report a revoked permission.
            (0..self.entries.len()).for_each(|tag| self.mark_due(tag as u32));
            self.access = access;
        }
        let mut pass = FetchPass::default();
        let mut due = std::mem::take(&mut self.due);
        due.retain(|tag| {
            let Some(entry) = self.entries[*tag as usize].as_mut() else {
                self.free_tags.push(*tag); // a removed partition's tag can be reused once it has left `due`
                return false;
            };
            if watch && entry.watch.is_none() {
                entry.watch = Some(Watch::new(*tag, &self.changes));
            }
            let from = pass.limit_file_reads(entry.read_params(params, pass.bytes));
            let topic_ref = entry.key.topic_ref(self.uses_ids);
            let found = view.topic(topic_ref);
            let partition = found.and_then(|topic| partitions::partition(context, topic, entry.key.index));
            let mut outcome = match &partition {
                Ok(partition) => read(context, &view, partition, &from, entry.watch.as_ref(), &params.replicas),
                Err(error) => Err(error.clone()),
            };
            pass.file_reads += usize::from(outcome.as_ref().is_ok_and(|fetched| fetched.has_used_files));
            let needs_worker =
                outcome.as_mut().is_ok_and(|fetched| pass.limit_open_files(context, fetched, from.offset));
            if should_hold_error(&partition, &outcome, params) {
                pass.has_held_errors = true;
            } else {
                pass.record(&outcome, from.max_bytes);
            }
            if watch && let Some(fetched) = entry.unchanged(&outcome, params.isolation) {
                // If its records did not fit in the response, it stays due and comes first in the next one.
                entry.was_served = false;
                entry.is_due = !fetched.can_rely_on_watch();
                return entry.is_due;
            }
            if needs_worker && let Ok(fetched) = &mut outcome {
                fetched.postpone();
            }
            pass.outcomes.push((*tag, outcome));
            true
        });
        self.due = due;
        pass
    }
}

/// Reads one partition, or redirects the consumer to a follower in its rack.
fn read(
    context: &RequestContext,
    view: &MetadataView,
    partition: &Partition,
    spec: &FetchSpec,
    watch: Option<&Arc<Watch>>,
    replicas: &ReplicaChoice,
) -> Result<FetchResult, PartitionError> {
    partitions::admit_reader(context, partition)?;
    let allows_follower = *replicas == ReplicaChoice::Local;
    let mut fetched = partition.fetch_from_replica(spec, watch, allows_follower, context.client.owner())?;
    if let ReplicaChoice::Remote(rack) = replicas
        && fetched.diverging.is_none()
        && fetched.remote.is_none()
    {
        let listener = &context.listener_context().listener;
        let is_near =
            |node: &Node| node.registration.rack.as_deref() == Some(rack) && node.listener(listener).is_some();
        if let Some(follower) = partition.find_follower(spec.offset, |id| view.nodes().get(id).is_some_and(is_near)) {
            fetched.redirect(spec.offset, follower);
        }
    }
    Ok(fetched)
}

impl SessionPartition {
    /// Builds this partition's read parameters, given that `bytes_read` bytes were already read from other partitions.
    fn read_params(&self, params: &FetchParams, bytes_read: usize) -> FetchSpec {
        let PartitionRequest { offset, max_bytes: limit, leader_epoch, last_fetched_epoch } = self.request;
        let max_bytes = limit.min(params.max_bytes.saturating_sub(bytes_read));
        let min_one = bytes_read == 0;
        let isolation = params.isolation;
        FetchSpec { offset, max_bytes, at_least_one: min_one, leader_epoch, last_fetched_epoch, isolation }
    }

    /// Returns the fetch result if it tells the consumer nothing new: no records, and the same offsets as last time.
    fn unchanged<'a>(
        &self,
        outcome: &'a Result<FetchResult, PartitionError>,
        isolation: Isolation,
    ) -> Option<&'a FetchResult> {
        let fetched = outcome.as_ref().ok().filter(|it| it.diverging.is_none() && it.preferred_replica.is_none())?;
        let is_empty = fetched.records.size() == 0 && !matches!(fetched.records, ReadLocation::Cold(_));
        (is_empty && self.last_sent == Some((fetched.readable_end(isolation), fetched.log_start))).then_some(fetched)
    }
}

impl FetchPass {
    /// Prepares the records for sending, once it is certain that this pass becomes the response.
    pub(crate) fn select_records(&mut self) {
        for fetched in self.outcomes.iter_mut().flat_map(|(_, outcome)| outcome) {
            fetched.select_records();
            if fetched.is_incomplete() {
                fetched.postpone();
                self.is_incomplete = true;
            }
        }
    }

    /// Returns the number of files that the response may hold.
    pub(super) fn max_files(&mut self, context: &RequestContext) -> usize {
        *self.max_files.get_or_insert_with(|| context.client.memory.max_fetch_files())
    }

    /// Counts the files of `fetched`, or releases them if the pass already holds too many. Returns whether the result
    /// must be left to a worker instead.
    ///
    /// The two kinds of results have separate limits, so that busy partitions cannot starve those that need the disk.
    fn limit_open_files(&mut self, context: &RequestContext, fetched: &mut FetchResult, offset: Offset) -> bool {
        if !fetched.is_incomplete() {
            if matches!(fetched.records, ReadLocation::Memory(_)) {
                return false;
            }
            let max_zero_copy_results = self.max_files(context).min(MAX_OPEN_RESULTS);
            if self.zero_copy_results < max_zero_copy_results {
                self.zero_copy_results += 1;
                return false;
            }
            // Records that are in the page cache are copied instead.
            if fetched.try_load() {
                return false;
            }
        }
        if self.disk_results < MAX_OPEN_RESULTS {
            self.disk_results += 1;
            return true;
        }

        // A later fetch returns these records, as it does when they exceed the byte limit.
        fetched.clear_records(offset);
        self.is_urgent = true;
        false
    }

    /// Leaves no room for records once the pass has read too many files. The partition still reports its offsets and
    /// errors, and a later fetch returns its records.
    fn limit_file_reads(&mut self, spec: FetchSpec) -> FetchSpec {
        if self.file_reads < MAX_FILE_READS {
            return spec;
        }
        // Waiting would only repeat the same reads.
        self.is_urgent = true;
        FetchSpec { max_bytes: 0, at_least_one: false, ..spec }
    }

    fn record(&mut self, outcome: &Result<FetchResult, PartitionError>, max_bytes: usize) {
        match outcome {
            Err(error) => {
                self.is_urgent = true;
                self.has_out_of_range |= *error == PartitionError::OffsetOutOfRange;
            }
            Ok(fetched) => {
                self.is_urgent |= fetched.diverging.is_some() || fetched.preferred_replica.is_some();
                // A remote read stops at the end of its chunk, and the cache now takes these records for delivered.
                self.is_urgent |= fetched.remote.is_some() && fetched.records.size() > 0;
                self.is_incomplete |= fetched.is_incomplete();
                self.bytes += fetched.records.size();
                if matches!(fetched.records, ReadLocation::Cold(_)) {
                    self.has_cold = true;
                    self.bytes += max_bytes.max(1); // count the maximum size, and at least 1 because records exist
                }
            }
        }
    }
}

/// Returns whether to delay an error. Sent during an election, NOT_LEADER_OR_FOLLOWER could direct clients to a dead
/// leader. A failure of the store can last for long, and Java's consumer repeats its fetch without a pause.
fn should_hold_error(
    partition: &Result<Arc<Partition>, PartitionError>,
    outcome: &Result<FetchResult, PartitionError>,
    params: &FetchParams,
) -> bool {
    let Ok(partition) = partition else { return false };
    let is_not_leader = matches!(outcome, Err(PartitionError::NotLeader { .. }));
    let is_store_failing = matches!(outcome, Err(PartitionError::RemoteUnavailable));
    let may_pass = is_store_failing || (is_not_leader && partition.awaits_leader());
    may_pass && Instant::now() < params.hold_errors_until
}
