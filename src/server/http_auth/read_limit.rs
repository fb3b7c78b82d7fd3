//! Limits the bytes that a connection reads in one poll of its task.
//!
//! hyper and rustls read until the socket is empty, and a turn cannot end within a poll. A client that sends tiny
//! frames faster than the node parses them could therefore hold the port's thread for a second at a time.
//!
//! The limit applies beneath TLS, so that it also covers the records that carry no data.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::base::network::{ByteStream, Connection, DetachedStream};

/// The bytes that one poll may read. They can hold about 900 HTTP/2 frames, which take about one slice to handle.
const MAX_BYTES_PER_POLL: u64 = 8 * 1024;

/// The bytes that a connection may still read in the current poll. Clones share them.
#[derive(Clone)]
pub(super) struct ReadLimit(Arc<AtomicU64>);

/// A stream whose reads count against a [`ReadLimit`].
pub(super) struct LimitedStream<S> {
    inner: S,
    limit: ReadLimit,
}

impl ReadLimit {
    /// Creates a limit that has no effect before [`Self::enforce`], because a TLS handshake has a limit of its own.
    pub fn new() -> Self {
        Self(Arc::new(AtomicU64::new(u64::MAX)))
    }

    pub fn wrap<S>(&self, inner: S) -> LimitedStream<S> {
        LimitedStream { inner, limit: self.clone() }
    }

    /// Runs the future that reads the stream, and lets it read `MAX_BYTES_PER_POLL` in each poll.
    pub async fn enforce(&self, mut reader: impl Future<Output = ()> + Unpin) {
        let poll_reader = poll_fn(|cx| {
            self.0.store(MAX_BYTES_PER_POLL, Ordering::Relaxed);
            Pin::new(&mut reader).poll(cx)
        });
        poll_reader.await;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { inner, limit } = self.get_mut();
        let remaining = limit.0.load(Ordering::Relaxed);
        if remaining == 0 {
            // The socket may have more data, in which case it does not wake the task again.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }

        let mut allowed = AsyncReadExt::take(inner, remaining);
        let outcome = Pin::new(&mut allowed).poll_read(cx, buffer);
        limit.0.store(allowed.limit(), Ordering::Relaxed);
        outcome
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

impl ByteStream for LimitedStream<Connection> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.inner.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        let Self { inner, limit } = *self;
        Ok(Box::new(limit.wrap(inner.detach()?)))
    }
}

impl DetachedStream for LimitedStream<Box<dyn DetachedStream>> {
    fn attach(self: Box<Self>) -> io::Result<Connection> {
        let Self { inner, limit } = *self;
        Ok(Box::new(limit.wrap(inner.attach()?)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn a_reader_gets_a_limited_number_of_bytes_in_each_poll_and_is_woken_for_more() {
        let limit = ReadLimit::new();
        let mut endless = limit.wrap(tokio::io::repeat(0));
        let total = Cell::new(0_u64);
        let reader = async {
            let mut buffer = [0; 3_000];
            while total.get() < 3 * MAX_BYTES_PER_POLL {
                let length = endless.read(&mut buffer).await.unwrap();
                total.set(total.get() + length as u64);
            }
        };

        let mut limited = pin!(limit.enforce(Box::pin(reader)));
        let mut totals = Vec::new();
        let record_polls = poll_fn(|cx| {
            let outcome = limited.as_mut().poll(cx);
            totals.push(total.get());
            outcome
        });
        record_polls.await;
        assert_eq!(totals, [MAX_BYTES_PER_POLL, 2 * MAX_BYTES_PER_POLL, 3 * MAX_BYTES_PER_POLL]);
    }
}
