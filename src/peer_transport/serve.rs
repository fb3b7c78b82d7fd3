//! Adapters for serving gRPC on connections that have already been accepted.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::Stream;
use tokio::sync::mpsc;
use tonic::transport::server::Connected;

use crate::base::network::{Connection, forward_stream};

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

forward_stream!(ServerConnection, 0);
