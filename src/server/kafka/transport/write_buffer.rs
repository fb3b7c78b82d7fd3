//! Writes responses to the socket, from memory or directly from files.
//!
//! - A reactor never waits for the disk. A file range is sent only if it appears to be in the page cache. Otherwise a
//!   worker loads it first, one chunk at a time, and only this connection waits.
//! - If a file is truncated within a range that is being sent, the connection closes rather than padding the response.
//! - If a file cannot be read, the connection closes too, and the file's owner is notified.
//!
//! TCP_CORK and MSG_MORE are not used, because consecutive in-memory segments already share one vectored write.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use futures_util::future::LocalBoxFuture;
use tokio::io::AsyncWrite;

use crate::base::disk::FileRange;
use crate::base::network::Connection;
use crate::base::read_origin::ReadOrigin;
use crate::kafka_wire::{Frame, Records};

/// The maximum number of segments written by one system call.
const MAX_SEGMENTS_PER_WRITE: usize = 64;

/// The maximum number of file bytes sent at once. Before sending, we check that they are in the page cache.
const MAX_CHUNK_BYTES: usize = 256 * 1024;

/// Buffered responses are written once they reach this count or size, even if more requests are ready. Batching wakes
/// the client less often, and these limits keep responses from waiting long.
const MAX_BATCHED_RESPONSES: usize = 16;
const MAX_BATCHED_BYTES: usize = 64 * 1024;

/// The queue of response segments to write to one connection.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    segments: VecDeque<Records>,
    /// The total size of all segments, whether in memory or in files.
    pub bytes: usize,
    /// The memory of the responses in `unsent`.
    pub memory: usize,
    /// The number of file ranges of the responses in `unsent`.
    pub files: usize,
    /// The responses that have unwritten bytes, in order.
    unsent: VecDeque<UnsentResponse>,
    /// The number of responses pushed since the last write.
    responses: usize,
    unflushed: bool,
    /// An upper bound for the written bytes that the stream still holds. Only TLS streams hold any.
    pub held_by_stream: usize,
    /// Set while a worker loads the next chunk of a file into the page cache.
    loading: Option<LocalBoxFuture<'static, io::Result<()>>>,
    /// The number of unsent bytes that a worker has just loaded into the page cache. They are assumed to be still
    /// cached, because some file systems cannot report whether data is cached.
    loaded: usize,
}

/// A response that has not been written completely. All of its memory counts until then, because its last byte keeps
/// its whole buffer alive.
struct UnsentResponse {
    unwritten_bytes: usize,
    memory_bytes: usize,
    files: usize,
}

impl WriteBuffer {
    pub fn push(&mut self, frame: &Frame) {
        match frame.only_segment() {
            Some(segment) => self.segments.push_back(segment),
            None => self.segments.extend(frame.segments()),
        }
        let response = UnsentResponse {
            unwritten_bytes: frame.size(),
            memory_bytes: frame.memory_bytes(),
            files: frame.file_count(),
        };
        self.bytes += response.unwritten_bytes;
        self.memory += response.memory_bytes;
        self.files += response.files;
        self.unsent.push_back(response);
        self.responses += 1;
    }

    /// Returns whether to read more requests before writing, so that their responses can share one write.
    pub fn can_batch_more(&self) -> bool {
        self.responses < MAX_BATCHED_RESPONSES && self.bytes < MAX_BATCHED_BYTES
    }

    /// Writes as much as the socket accepts, and returns the number of bytes written.
    pub fn poll_write(&mut self, stream: &mut Connection, cx: &mut Context<'_>) -> io::Result<usize> {
        let before = self.bytes;
        self.responses = 0;
        while let Some(first) = self.segments.front() {
            let written = match first {
                Records::Memory(_) => self.poll_write_memory(stream, cx),
                Records::Stored(range, origin) => {
                    let chunk = range.prefix(if self.loaded > 0 { self.loaded } else { MAX_CHUNK_BYTES });
                    let origin = origin.clone();
                    self.poll_send_file(stream, &chunk, &origin, cx)
                }
            };
            match written {
                Poll::Pending => {
                    self.held_by_stream = stream.max_unflushed_bytes();
                    return Ok(before - self.bytes);
                }
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(written) => self.advance(written?),
            }
            self.unflushed = true;
        }
        if self.unflushed {
            self.unflushed = Pin::new(&mut *stream).poll_flush(cx)?.is_pending();
            self.held_by_stream = if self.unflushed { stream.max_unflushed_bytes() } else { 0 };
        }
        Ok(before - self.bytes)
    }

    /// Writes the leading in-memory segments, up to the first file segment.
    fn poll_write_memory(&self, stream: &mut Connection, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); MAX_SEGMENTS_PER_WRITE];
        let mut count = 0;
        for (slice, segment) in slices.iter_mut().zip(&self.segments) {
            let Records::Memory(bytes) = segment else { break };
            *slice = IoSlice::new(bytes);
            count += 1;
        }
        Pin::new(stream).poll_write_vectored(cx, &slices[..count])
    }

    fn poll_send_file(
        &mut self,
        stream: &mut Connection,
        chunk: &FileRange,
        origin: &ReadOrigin,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        // If the check of the page cache fails, the worker's read decides whether the file is unreadable.
        if self.loaded == 0 && self.loading.is_none() && !chunk.is_cached().unwrap_or(false) {
            let loader = origin.owner.loader();
            let turns = origin.owner.loader_turns();
            let principal = origin.principal.clone();
            let load = load_job(chunk, origin);
            self.loading = Some(Box::pin(async move {
                // The job holds the turn, because it stays queued if the connection closes.
                let turn = turns.wait_for_turn(&principal).await;
                let load_in_turn = move || {
                    let loaded = load();
                    drop(turn);
                    loaded
                };
                loader.call(load_in_turn).await
            }));
        }
        if let Some(loading) = &mut self.loading {
            let loaded = ready!(loading.as_mut().poll(cx));
            self.loading = None;
            loaded?;
            self.loaded = chunk.length;
        }
        let sent = ready!(Pin::new(&mut **stream).poll_send_file(cx, chunk));
        if sent.is_err() {
            // The error may come from the socket or from the file. Only a read of the file alone can tell. If the
            // worker is too busy for that, the client's next attempt leads here again.
            let load = load_job(chunk, origin);
            origin.owner.loader().try_submit(Box::new(move || drop(load())));
        }
        Poll::Ready(sent)
    }

    /// Releases the memory and files of the responses that end within the next `written` bytes.
    fn release_responses(&mut self, mut written: usize) {
        while let Some(first) = self.unsent.front_mut() {
            if written < first.unwritten_bytes {
                first.unwritten_bytes -= written;
                return;
            }
            written -= first.unwritten_bytes;
            self.memory -= first.memory_bytes;
            self.files -= first.files;
            self.unsent.pop_front();
        }
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        self.release_responses(written);
        self.loaded = self.loaded.saturating_sub(written); // bytes of the loaded chunk are always written first
        while let Some(first) = self.segments.front_mut() {
            let length = first.len();
            let consumed = written.min(length);
            match first {
                Records::Memory(bytes) => bytes.advance(consumed),
                Records::Stored(range, _) => range.advance(consumed),
            }
            if consumed < length {
                return;
            }
            written -= consumed;
            self.segments.pop_front();
        }
    }
}

/// Returns a job that loads `chunk` into the page cache, and notifies the file's owner if that fails.
///
/// A queued job can outlive its connection and the charge for the file, so it does not keep the file open.
fn load_job(chunk: &FileRange, origin: &ReadOrigin) -> impl FnOnce() -> io::Result<()> + Send + use<> {
    let file = Arc::downgrade(&chunk.file);
    let FileRange { position, length, .. } = *chunk;
    let origin = origin.clone();
    move || match file.upgrade() {
        Some(file) => origin.load(&FileRange { file, position, length }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
