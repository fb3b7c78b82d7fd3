//! Reads the counters that jemalloc keeps for each thread. They work without its `stats` feature.
//!
//! In a program with another global allocator, such as a test, Rust's allocations do not change them.

use std::cell::Cell;

use tikv_jemalloc_ctl::thread::{ThreadLocal, allocatedp, deallocatedp};

/// The totals of one thread, which only grow.
struct Counters {
    allocated: ThreadLocal<u64>,
    freed: ThreadLocal<u64>,
}

thread_local! {
    /// Finding the counters by name is slow, so each thread does it once. A reading is then two loads.
    static COUNTERS: Counters = Counters {
        allocated: allocatedp::read().expect("jemalloc should count the bytes that a thread allocates"),
        freed: deallocatedp::read().expect("jemalloc should count the bytes that a thread frees"),
    };

    /// The bytes that the tasks of this thread have taken hold of without allocating them.
    static ADOPTED_BYTES: Cell<i64> = const { Cell::new(0) };
}

pub(super) fn allocated_bytes() -> i64 {
    let own_bytes = COUNTERS.with(|counters| counters.allocated.get().wrapping_sub(counters.freed.get()));
    own_bytes.cast_signed() + ADOPTED_BYTES.get()
}

pub(super) fn adopt_bytes(bytes: i64) {
    ADOPTED_BYTES.set(ADOPTED_BYTES.get() + bytes);
}
