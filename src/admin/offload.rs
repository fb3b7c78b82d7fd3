//! Moves work that grows with the number of partitions off the admin port's thread, which also runs Raft.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use tonic::Status;

use super::AdminServices;
use crate::metadata::Image;

/// Messages of a listing that a worker builds at once. Raft's thread encodes them without yielding.
const LISTING_CHUNK_MESSAGES: usize = 1_024;

impl AdminServices {
    /// Calls `read` with `image` on the worker.
    pub(super) async fn read_on_worker<T: Send + 'static>(
        &self,
        image: &Arc<Image>,
        read: impl FnOnce(&Image) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let image = Arc::clone(image);
        Ok(self.state()?.worker.call(move || read(&image)).await)
    }

    /// Streams `messages`, which the worker produces in chunks as the client reads them. Raft can run between chunks.
    pub(super) fn stream_from_worker<T: Send + 'static>(
        &self,
        messages: impl Iterator<Item = T> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<T, Status>>, Status> {
        let chunks = stream::unfold((Arc::clone(&self.state()?.worker), Some(messages)), |(worker, rest)| async move {
            let mut rest = rest?;
            let next_chunk = move || {
                let chunk: Vec<T> = rest.by_ref().take(LISTING_CHUNK_MESSAGES).collect();
                let rest = (chunk.len() == LISTING_CHUNK_MESSAGES).then_some(rest);
                (chunk, rest)
            };
            let (chunk, rest) = worker.call(next_chunk).await;
            Some((stream::iter(chunk), (worker, rest)))
        });
        Ok(chunks.flatten().map(Ok).boxed())
    }
}
