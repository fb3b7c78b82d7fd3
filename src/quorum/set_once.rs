//! A write-once cell for a service that may receive requests before it has been created.

use std::sync::Arc;

use tonic::Status;

/// A value that is set once, after creation. Clones share the value.
pub struct SetOnce<T>(Arc<tokio::sync::SetOnce<T>>);

impl<T> SetOnce<T> {
    /// Sets the value. Panics if it is already set.
    pub fn set(&self, value: T) {
        let first = self.0.set(value).is_ok();
        assert!(first, "`SetOnce::set` must not be called more than once");
    }

    /// Returns the value, or an `UNAVAILABLE` status if it has not been set yet.
    pub fn get(&self) -> Result<&T, Status> {
        self.0
            .get()
            .ok_or_else(|| Status::unavailable("this node is not a controller, or has not joined its cluster yet"))
    }

    /// Waits until the value is set, and returns it.
    pub(crate) async fn wait(&self) -> &T {
        self.0.wait().await
    }
}

impl<T> Default for SetOnce<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for SetOnce<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> From<T> for SetOnce<T> {
    fn from(value: T) -> Self {
        Self(Arc::new(tokio::sync::SetOnce::new_with(Some(value))))
    }
}
