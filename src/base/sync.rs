//! Locks that ignore poisoning.
//!
//! A panic in a connection's task ends only that connection, so it must not make a shared lock fail for everyone else.
//! Use these locks for state that is valid after every statement, such as counters, caches and queues.
//!
//! State that a panic could leave half changed uses the locks of `std`, and its owner decides what poisoning means. A
//! partition, for example, stops the node.

use std::sync::{MutexGuard, PoisonError, RwLockReadGuard, RwLockWriteGuard};

/// Like [`std::sync::Mutex`], but locking never fails.
#[derive(Default, Debug)]
pub struct Mutex<T>(std::sync::Mutex<T>);

/// Like [`std::sync::RwLock`], but locking never fails.
#[derive(Default, Debug)]
pub struct RwLock<T>(std::sync::RwLock<T>);

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self(std::sync::RwLock::new(value))
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    #[test]
    fn mutex_stays_usable_after_a_panic() {
        let counter = Mutex::new(0);
        let panicked = catch_unwind(|| {
            let mut count = counter.lock();
            *count += 1;
            panic!("a handler failed");
        });
        assert!(panicked.is_err());
        assert_eq!(*counter.lock(), 1);
    }
}
