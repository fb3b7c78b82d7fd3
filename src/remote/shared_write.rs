//! Lets the uploads of a broker share the writes of its clock object (T8).
//!
//! Some servers accept only about one write per second to a key. Concurrent writes could also take effect out of order,
//! so that one from before a suspension puts its old time back.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use super::error::RemoteError;

/// Runs one write at a time, and gives its result to all callers that were waiting when it began.
#[derive(Default)]
pub(super) struct SharedWrite {
    /// The number of the last write that has begun.
    begun: AtomicU64,
    /// The number and the result of the last write that has ended. The lock is held during a write.
    ended: Mutex<Option<(u64, Result<(), RemoteError>)>>,
}

impl SharedWrite {
    /// Returns the result of a write that began after this call did. An earlier one never counts, however recent it
    /// seems, because the machine may have been suspended since.
    pub async fn run(&self, write: impl Future<Output = Result<(), RemoteError>>) -> Result<(), RemoteError> {
        let earlier = self.begun.load(Ordering::SeqCst);
        let mut ended = self.ended.lock().await;

        // A failure is shared too. Each caller would otherwise wait in turn for the deadline of a store that hangs.
        if let Some((number, result)) = &*ended
            && *number > earlier
        {
            return result.clone();
        }

        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let result = write.await;
        *ended = Some((number, result.clone()));
        result
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::task::yield_now;

    use super::*;

    /// A write whose error shows which caller has made it.
    async fn fail(caller: usize) -> Result<(), RemoteError> {
        yield_now().await;
        Err(RemoteError::Unavailable(caller.to_string()))
    }

    #[tokio::test]
    async fn callers_share_only_a_write_that_began_after_their_call() {
        let shared = SharedWrite::default();
        let results = join_all((0..5).map(|caller| shared.run(fail(caller)))).await;
        let writers = ["0", "1", "1", "1", "1"];
        let expected = writers.map(|writer| Err::<(), _>(RemoteError::Unavailable(writer.to_owned())));
        assert_eq!(results, expected);

        assert_eq!(shared.run(pending()).now_or_never(), None, "a later caller needs a new write");
        assert_eq!(shared.run(ready(Ok(()))).await, Ok(()), "a cancelled write holds up no other");
    }
}
