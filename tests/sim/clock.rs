//! Freezes the real monotonic clock during a simulation, so that the machine's speed cannot affect the result.
//!
//! Simulated time is tokio's paused clock, but some dependencies read `std::time::Instant`. For example, h2 forgets a
//! reset stream after one real second, which changes the frames that it sends. A seed would then replay differently on
//! a slow or busy machine. This module replaces the C library's `clock_gettime` for the whole program.

#![allow(unsafe_code, reason = "a function of the C library can only be replaced with unsafe code")]

use std::ffi::{c_char, c_int, c_long, c_void};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

const CLOCK_MONOTONIC: c_int = 1;
const RTLD_NEXT: isize = -1;

/// The constant time that `CLOCK_MONOTONIC` reports during a simulation. It is large enough that subtracting a duration
/// from an `Instant` does not underflow.
const FROZEN_SECONDS: c_long = 100_000;

/// Seconds and nanoseconds, as in `struct timespec` on 64-bit Linux.
type Timespec = [c_long; 2];
type ClockGettime = unsafe extern "C" fn(c_int, *mut Timespec) -> c_int;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, name: *const c_char) -> Option<ClockGettime>;
}

static IS_FROZEN: AtomicBool = AtomicBool::new(false);

/// Makes `Instant::now` return the same value for the rest of this process.
pub fn freeze() {
    IS_FROZEN.store(true, Ordering::Relaxed);
    assert_eq!(Instant::now(), Instant::now(), "the standard library does not use the replaced clock_gettime");
}

/// # Safety
///
/// `time` must be valid for writes, as for the function that this one replaces.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut Timespec) -> c_int {
    static ORIGINAL: LazyLock<ClockGettime> = LazyLock::new(|| {
        // SAFETY: The name is a C string, and the function that it names has this signature.
        unsafe { dlsym(RTLD_NEXT as *mut c_void, c"clock_gettime".as_ptr()) }.expect("the C library has clock_gettime")
    });
    if clock == CLOCK_MONOTONIC && IS_FROZEN.load(Ordering::Relaxed) {
        // SAFETY: The caller guarantees that the pointer is valid.
        unsafe { time.write([FROZEN_SECONDS, 0]) };
        return 0;
    }
    // SAFETY: The arguments are passed on unchanged.
    unsafe { ORIGINAL(clock, time) }
}
