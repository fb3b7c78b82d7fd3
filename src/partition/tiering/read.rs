//! Reads the records between a partition's start and its local start from the store (T5).
//!
//! One read returns either remote or local records, each with the aborted transactions that overlap them. A
//! `read_committed` consumer thus needs nothing from one side of the local start to filter the other.
//!
//! The errors of the store never pass through `partition/damage.rs`, because they say nothing about this replica.

use std::sync::Arc;

use super::cache::{RemoteCache, RemoteRange, Requester, wait_for_lookup};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::base::mutants::Mutant;
use crate::log::{LogSlice, ReadLocation, ReadRequest};
use crate::partition::read::fetch::{RemoteRead, check_divergence};
use crate::partition::state::{Partition, PartitionInner};
use crate::partition::{FetchResult, FetchSpec, Isolation, PartitionError};
use crate::record::AbortedTransaction;

/// Batches from the store, with the aborted transactions that overlap them.
pub(crate) type RemoteRecords = (LogSlice, Vec<AbortedTransaction>);

impl PartitionInner {
    /// Returns the offsets that only the store has, if there are any. `leader_epoch` is the current one.
    pub(in crate::partition) fn remote_range(
        &self,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
    ) -> Option<RemoteRange> {
        let local_start = self.log.log_start();
        let log = self.remote.filter(|log| log.start < local_start)?;
        Some(RemoteRange { source: ((partition.topic, partition.index), leader_epoch), log, local_start })
    }
}

impl Partition {
    /// Returns the offsets that only the store has, if there are any. Fails unless this replica leads.
    pub(in crate::partition) fn remote_range(&self) -> Result<Option<RemoteRange>, PartitionError> {
        let state = self.lock();
        let leader_epoch = state.role.as_leader(state.leader_hint)?.leader_epoch();
        Ok(state.remote_range(self, leader_epoch))
    }

    /// Returns whether this replica leads, and some of its records are only in the store.
    pub(crate) fn has_remote_only_records(&self) -> bool {
        self.remote_range().is_ok_and(|range| range.is_some())
    }

    /// Finishes the part of a fetch that needs the store, if any. While that is loading, the result has no records.
    pub(in crate::partition) fn finish_remote_read(
        &self,
        mut fetched: FetchResult,
        spec: &FetchSpec,
        requester: Requester<'_>,
    ) -> Result<FetchResult, PartitionError> {
        let Some(remote) = fetched.remote.as_deref().copied() else { return Ok(fetched) };
        match self.fill_from_store(&mut fetched, &remote, spec, requester) {
            Err(PartitionError::RemotePending) => fetched.clear_records(spec.offset),
            Err(_) if Mutant::StoreFailureOutOfRange.is_enabled() => return Err(PartitionError::OffsetOutOfRange),
            result => result?,
        }
        Ok(fetched)
    }

    fn fill_from_store(
        &self,
        fetched: &mut FetchResult,
        RemoteRead { range, epoch_in_list }: &RemoteRead,
        spec: &FetchSpec,
        requester: Requester<'_>,
    ) -> Result<(), PartitionError> {
        if let Some(epoch) = *epoch_in_list {
            let end = self.find_remote_epoch_end(range, epoch, requester)?;
            fetched.diverging = check_divergence(epoch, spec.offset, end);
            if fetched.diverging.is_some() {
                fetched.clear_records(spec.offset);
                return Ok(());
            }
        }

        // A response that is already full starts no load, because its consumer may not come for the block in time.
        let has_room = spec.max_bytes > 0 || spec.at_least_one;
        if spec.offset >= range.local_start || !has_room {
            return Ok(());
        }
        let until = fetched.readable_end(spec.isolation);
        let request =
            ReadRequest { from: spec.offset, until, max_bytes: spec.max_bytes, at_least_one: spec.at_least_one };
        let (slice, aborted) = read_sequentially(self.context.remote_cache()?, range, &request, requester)?;
        fetched.records = ReadLocation::Memory(slice);
        if spec.isolation == Isolation::ReadCommitted {
            fetched.aborted = aborted;
        }
        Ok(())
    }

    /// Reads at least one batch from `from` on, without reading ahead. Returns `None` unless only the store has that
    /// offset, and fails with `RemotePending` while it is loading.
    pub(in crate::partition) fn try_read_remote(
        &self,
        from: Offset,
        max_bytes: usize,
        requester: Requester<'_>,
    ) -> Result<Option<RemoteRecords>, PartitionError> {
        let range = self.remote_range()?.filter(|range| (range.log.start..range.local_start).contains(&from));
        let Some(range) = range else { return Ok(None) };
        let cache = self.context.remote_cache()?;
        let (key, chunk) = cache.find_chunk(&range, from, requester)?;
        let slice = chunk.read(&ReadRequest { from, until: chunk.end, max_bytes, at_least_one: true });
        cache.on_read(key, true);
        let aborted = chunk.list_aborted(from, slice.next);
        Ok(Some((slice, aborted)))
    }

    /// Like [`Self::try_read_remote`], but waits a few seconds for the store.
    pub(crate) async fn read_remote(
        &self,
        from: Offset,
        max_bytes: usize,
        owner: &Owner,
    ) -> Result<Option<RemoteRecords>, PartitionError> {
        wait_for_lookup(|watch| self.try_read_remote(from, max_bytes, Requester { owner, watch: Some(watch) })).await
    }
}

/// Reads for a consumer, which will continue where this read ends.
pub(super) fn read_sequentially(
    cache: &Arc<RemoteCache>,
    range: &RemoteRange,
    request: &ReadRequest,
    requester: Requester<'_>,
) -> Result<RemoteRecords, PartitionError> {
    let (key, chunk) = cache.find_chunk(range, request.from, requester)?;
    let slice = chunk.read(request);
    if slice.size == 0 {
        return Ok((slice, Vec::new()));
    }
    let window = cache.on_read(key, slice.next == chunk.end);
    cache.read_ahead(range, chunk.end, window, requester.owner);
    let aborted = chunk.list_aborted(request.from, slice.next);
    Ok((slice, aborted))
}

#[cfg(test)]
mod tests;
