//! Caches the most recently appended batches, so that caught-up followers and consumers need not read from a file.
//!
//! Batches are copied, because a slice would keep the whole produce request or replication message in memory. The cache
//! always holds a contiguous suffix of the log and never exceeds its budget.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::reader::{LogSlice, ReadRequest};
use crate::base::ids::Offset;
use crate::record::Batch;

#[derive(Default)]
pub(super) struct TailCache {
    batches: VecDeque<CachedBatch>,
    bytes: usize,
    budget: usize,
}

struct CachedBatch {
    base: Offset,
    next: Offset,
    bytes: Bytes,
}

impl TailCache {
    pub(super) fn new(budget: usize) -> Self {
        Self { budget, ..Self::default() }
    }

    pub(super) fn set_budget(&mut self, budget: usize) {
        self.budget = budget;
        self.shrink();
    }

    pub(super) fn push(&mut self, batch: &Batch) {
        if batch.size() > self.budget {
            return self.clear(); // the batch does not fit, and skipping only this one would leave a gap
        }
        let mut bytes = BytesMut::with_capacity(batch.size());
        batch.parts().into_iter().for_each(|part| bytes.extend_from_slice(part));
        let base = batch.header().base_offset;
        let next = batch.header().next_offset();
        self.batches.push_back(CachedBatch { base, next, bytes: bytes.freeze() });
        self.bytes += batch.size();
        self.shrink();
    }

    /// Serves a read from the cache. Returns `None` if the requested offset is not cached.
    pub(super) fn read(&self, request: &ReadRequest) -> Option<LogSlice> {
        if self.batches.front()?.base > request.from {
            return None;
        }
        let first = self.batches.partition_point(|batch| batch.next <= request.from);
        let mut slice = LogSlice::empty(request.from);
        for batch in self.batches.range(first..) {
            let fits = slice.size + batch.bytes.len() <= request.max_bytes;
            let is_required = slice.size == 0 && request.at_least_one;
            if batch.next > request.until || !(fits || is_required) {
                break;
            }
            slice.parts.push(batch.bytes.clone());
            slice.size += batch.bytes.len();
            slice.next = batch.next;
        }
        Some(slice)
    }

    /// Drops the batches that extend past offset `end`.
    pub(super) fn truncate(&mut self, end: Offset) {
        while self.batches.back().is_some_and(|batch| batch.next > end) {
            self.bytes -= self.batches.pop_back().map_or(0, |batch| batch.bytes.len());
        }
    }

    /// Drops the batches that start before `offset`.
    pub(super) fn evict_before(&mut self, offset: Offset) {
        self.evict_while(|cache| cache.batches.front().is_some_and(|batch| batch.base < offset));
    }

    /// Drops the oldest batches below `high_watermark` until the cache holds at most `max_bytes`. Keeps the newest
    /// of them, which waiting consumers are about to read.
    pub(super) fn evict_committed(&mut self, high_watermark: Offset, max_bytes: usize) {
        self.evict_while(|cache| {
            cache.bytes > max_bytes && cache.batches.get(1).is_some_and(|second| second.next <= high_watermark)
        });
    }

    pub(super) fn clear(&mut self) {
        self.batches = VecDeque::new();
        self.bytes = 0;
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn shrink(&mut self) {
        self.evict_while(|cache| cache.bytes > cache.budget);
    }

    /// Drops the oldest batch for as long as `condition` holds.
    fn evict_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self)
            && let Some(batch) = self.batches.pop_front()
        {
            self.bytes -= batch.bytes.len();
        }
    }
}
