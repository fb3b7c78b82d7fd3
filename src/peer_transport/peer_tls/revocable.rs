//! A connection between nodes that this node can revoke. It is closed when the shared secret that authenticated it is
//! removed, or if it is plaintext and TLS becomes required.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::FutureExt;
use futures_util::future::Fuse;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

use crate::base::network::{ByteStream, Connection, DetachedStream};

/// A function that can reject a connection because of the first bytes that it receives.
type FirstByteCheck = Box<dyn FnOnce(&[u8]) -> io::Result<()> + Send>;

/// A stream that can be closed through a oneshot channel, after which all its reads fail. HTTP/2 always has a read
/// pending, so it notices the failure and drops the stream.
pub(super) struct Revocable<S> {
    stream: S,
    /// Receives the request to close the stream, and is `None` once that request has arrived. Dropping the sender does
    /// not close the stream.
    closed: Option<Fuse<oneshot::Receiver<()>>>,
    check: Option<FirstByteCheck>,
}

impl Revocable<Connection> {
    pub(super) fn wrap(stream: Connection, closed: oneshot::Receiver<()>, check: Option<FirstByteCheck>) -> Connection {
        Box::new(Self { stream, closed: Some(closed.fuse()), check })
    }
}

pub(super) fn revoked_error() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the node's secrets or security stage have changed")
}

impl AsyncRead for Revocable<Connection> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.closed.as_mut().is_none_or(|closed| closed.poll_unpin(cx) == Poll::Ready(Ok(()))) {
            self.closed = None;
            return Poll::Ready(Err(revoked_error()));
        }
        let start = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if buffer.filled().len() > start
            && let Some(check) = self.check.take()
        {
            check(&buffer.filled()[start..]).inspect_err(|_| buffer.set_filled(start))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Revocable<Connection> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl ByteStream for Revocable<Connection> {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        Ok(Box::new(Revocable { stream: self.stream.detach()?, closed: self.closed, check: self.check }))
    }
}

impl DetachedStream for Revocable<Box<dyn DetachedStream>> {
    fn attach(self: Box<Self>) -> io::Result<Connection> {
        Ok(Box::new(Revocable { stream: self.stream.attach()?, closed: self.closed, check: self.check }))
    }
}
