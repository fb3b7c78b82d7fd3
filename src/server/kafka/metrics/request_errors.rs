//! Counts the error codes returned to clients, per API.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::wire::{ApiKey, ErrorCode};

/// The error counts of all listeners, shared between clones. Only responses with errors take the lock.
#[derive(Clone, Default)]
pub struct RequestErrors(Arc<Mutex<BTreeMap<(ApiKey, ErrorCode), u64>>>);

impl RequestErrors {
    /// Adds the error counts of one response.
    pub fn record(&self, api: ApiKey, errors: BTreeMap<ErrorCode, u64>) {
        if errors.is_empty() {
            return;
        }
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (error, count) in errors {
            *counts.entry((api, error)).or_default() += count;
        }
    }

    pub fn counts(&self) -> BTreeMap<(ApiKey, ErrorCode), u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
