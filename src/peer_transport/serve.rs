//! Adapters for serving gRPC on connections that have already been accepted.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tonic::transport::server::Connected;

use crate::base::network::Connection;

/// Maximum number of accepted connections queued for a server. Further ones wait in the kernel's backlog.
const MAX_QUEUED_CONNECTIONS: usize = 64;

/// A stream of accepted connections for a tonic server.
pub(crate) struct Incoming(mpsc::Receiver<Connection>);

impl Incoming {
    /// Creates a queue of accepted connections. Returns the sender, and the stream that the gRPC server reads.
    pub fn queue() -> (mpsc::Sender<Connection>, Self) {
        let (accepted, incoming) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        (accepted, Self(incoming))
    }

    /// Creates a stream that yields a single connection.
    pub fn once(connection: Connection) -> Self {
        let (accepted, incoming) = mpsc::channel(1);
        // Cannot fail: the queue is empty and open.
        drop(accepted.try_send(connection));
        Self(incoming)
    }
}

impl Stream for Incoming {
    type Item = io::Result<ServerConnection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx).map(|connection| connection.map(|connection| Ok(ServerConnection(connection))))
    }
}

/// A connection that implements the traits that a tonic server requires.
pub(crate) struct ServerConnection(Connection);

impl Connected for ServerConnection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for ServerConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ServerConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    // Without vectored writes, HTTP/2 would send each frame's header and payload in separate system calls.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
