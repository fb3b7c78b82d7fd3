//! Worker threads that decompress, validate and recompress large batches. On a reactor, a few megabytes that expand to
//! many would stall all of its clients.
//!
//! The pool does not preserve order. A connection waits for all its batches before it appends any (`dispatch.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::base::executor::{Executor, Worker};
use crate::base::limits::DECOMPRESSION_THREADS;
use crate::record::check::DeferredBatch;
use crate::record::{Batch, RecordError};

pub struct DecompressionPool {
    workers: Vec<Arc<dyn Worker>>,
    /// The counter that assigns batches to workers round-robin.
    next: AtomicUsize,
}

impl DecompressionPool {
    pub fn new(executor: &dyn Executor) -> Self {
        Self {
            workers: (0..DECOMPRESSION_THREADS).map(|_| executor.worker("batch-open")).collect(),
            next: AtomicUsize::new(0),
        }
    }

    pub async fn decompress(&self, batch: DeferredBatch) -> Result<Batch, RecordError> {
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.workers.len();
        // A panic on the worker would stop the node. Rethrow it here, so that it closes only the batch's connection.
        let job = move || catch_unwind(AssertUnwindSafe(|| batch.validate()));
        self.workers[next].call(job).await.unwrap_or_else(|panic| resume_unwind(panic))
    }
}
