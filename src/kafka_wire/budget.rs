//! Limits the size of a response before it is built.
//!
//! A request of a few bytes can select much state, and a response repeats state that is stored only once, such as a
//! subscription that members share. The writer's limit applies only after the response has been built. A handler
//! therefore creates one [`ResponseBudget`] for the whole request, and reserves the size of each resource before it
//! copies the resource. A resource that does not fit fails as a whole, so no result is incomplete.
//!
//! The size of an entry is the larger of its size in memory and its encoded size, so one number bounds both.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::{ErrorCode, Text};

/// The default budget. It fits a group of 100 members with 5,000 topics each, and is below the writer's limit, which
/// must also hold the errors of the resources that did not fit.
const DEFAULT_BUDGET_BYTES: usize = 80 * 1024 * 1024;

/// An upper bound on the encoded size of an entry's numbers, ids and length prefixes.
const FIXED_FIELD_BYTES: usize = 40;

/// The largest length prefix of a string.
const LENGTH_PREFIX_BYTES: usize = 3;

/// The bytes that a response may still grow by. Coordinators on different threads can share it.
#[derive(Debug)]
pub struct ResponseBudget {
    remaining: AtomicUsize,
}

impl Default for ResponseBudget {
    fn default() -> Self {
        Self::new(DEFAULT_BUDGET_BYTES)
    }
}

impl ResponseBudget {
    pub fn new(bytes: usize) -> Self {
        Self { remaining: AtomicUsize::new(bytes) }
    }

    /// Reserves the size of one resource. A failure reserves nothing, so smaller resources may still fit.
    pub fn reserve(&self, bytes: usize) -> Result<(), ResponseTooLarge> {
        let mut remaining = self.remaining.load(Ordering::Relaxed);
        loop {
            let reduced = remaining.checked_sub(bytes).ok_or(ResponseTooLarge)?;
            match self.remaining.compare_exchange(remaining, reduced, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return Ok(()),
                Err(current) => remaining = current,
            }
        }
    }
}

/// A resource does not fit in what remains of a [`ResponseBudget`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ResponseTooLarge;

impl ResponseTooLarge {
    /// Clients do not retry after this error, which is correct because the same request would fail again.
    pub const CODE: ErrorCode = ErrorCode::MessageTooLarge;

    pub const MESSAGE: &'static str = "The description does not fit in the size limit of a response. Describe fewer \
                                       groups or partitions in one request, or make this one smaller.";
}

/// Returns the size of an entry of type `T` whose strings and byte fields have a total length of `payload_bytes`. This
/// excludes the elements of its arrays.
pub(crate) fn entry_bytes<T>(payload_bytes: usize) -> usize {
    size_of::<T>().max(FIXED_FIELD_BYTES + payload_bytes)
}

/// Returns the size of the elements of an array of strings.
pub(crate) fn string_array_bytes<'a>(strings: impl IntoIterator<Item = &'a Text>) -> usize {
    strings.into_iter().map(|text| size_of::<Text>().max(LENGTH_PREFIX_BYTES + text.as_bytes().len())).sum()
}

/// Returns the total length of some strings.
pub(crate) fn total_length<'a>(strings: impl IntoIterator<Item = &'a Text>) -> usize {
    strings.into_iter().map(|text| text.as_bytes().len()).sum()
}
