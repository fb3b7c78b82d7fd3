//! Implements [`Network`] with TCP sockets.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::base::disk::{FileRange, truncated_error};
use crate::base::executor::BoxFuture;
use crate::base::network::{ByteStream, Connection, DetachedStream, Listener, Network, forward_stream, poll_copy};

/// Connections that the kernel queues for a listener. If the queue overflows, a client waits a second and tries again.
const LISTEN_BACKLOG: u32 = 4096;

pub(super) struct TcpNetwork;

impl Network for TcpNetwork {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = match address.strip_prefix(':') {
                Some(port) => bind_wildcard(port).await?,
                None => TcpListener::bind(address).await?,
            };
            Ok(Box::new(raise_backlog(listener)?) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move { Ok(into_connection(TcpStream::connect(address).await?, None)) })
    }

    fn own_address(&self) -> Option<IpAddr> {
        source_address("0.0.0.0:0", ROUTE_PROBE_V4).or_else(|| source_address("[::]:0", ROUTE_PROBE_V6))
    }
}

/// Addresses used to look up the default route. They are reserved for documentation, so no real host has them.
const ROUTE_PROBE_V4: &str = "192.0.2.1:9";
const ROUTE_PROBE_V6: &str = "[2001:db8::1]:9";

/// Returns the source address that this machine would use to reach `to`, without sending a packet.
fn source_address(from: &str, to: &str) -> Option<IpAddr> {
    let socket = UdpSocket::bind(from).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_loopback() && !ip.is_unspecified())
}

/// Binds a dual-stack socket, or an IPv4 socket if the machine has no IPv6.
async fn bind_wildcard(port: &str) -> io::Result<TcpListener> {
    match TcpListener::bind(format!("[::]:{port}")).await {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => TcpListener::bind(format!("0.0.0.0:{port}")).await,
        bound => bound,
    }
}

/// Calls `listen` again, because `TcpListener::bind` has no parameter for the backlog.
fn raise_backlog(listener: TcpListener) -> io::Result<TcpListener> {
    TcpSocket::from_std_stream(OwnedFd::from(listener.into_std()?).into()).listen(LISTEN_BACKLOG)
}

impl Listener for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let (socket, mut from) = Self::accept(self).await?;
            // A dual-stack socket reports an IPv4 client as `::ffff:192.0.2.1`, which a search of the logs would miss.
            from.set_ip(from.ip().to_canonical());
            Ok(into_connection(socket, Some(from)))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

/// Wraps a socket and disables Nagle's algorithm, because every write is a complete, latency-sensitive message.
fn into_connection(socket: TcpStream, from: Option<SocketAddr>) -> Connection {
    // Ignore the error: it means that the peer has disconnected, which the first read reports more clearly.
    let _ = socket.set_nodelay(true);
    Box::new(Socket(socket, from))
}

/// A TCP stream. An accepted stream caches the peer address, because the kernel forgets it if the peer resets.
struct Socket(TcpStream, Option<SocketAddr>);

impl ByteStream for Socket {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.1.map_or_else(|| self.0.peer_addr(), Ok)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn poll_send_file(self: Pin<&mut Self>, cx: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<usize>> {
        let Some(file) = range.file.descriptor() else { return poll_copy(self, cx, range) };
        loop {
            ready!(self.0.poll_write_ready(cx))?;
            let send = || loop {
                match rustix::fs::sendfile(&self.0, file, Some(&mut range.position.clone()), range.length) {
                    Err(Errno::INTR) => {}
                    sent => return Ok(sent?),
                }
            };
            match self.0.try_io(Interest::WRITABLE, send) {
                Ok(0) if range.length > 0 => return Poll::Ready(Err(truncated_error())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Some file systems do not support `sendfile`.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return poll_copy(self, cx, range),
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        Ok(Box::new(DetachedSocket(self.0.into_std()?, self.1)))
    }
}

struct DetachedSocket(std::net::TcpStream, Option<SocketAddr>);

impl DetachedStream for DetachedSocket {
    fn attach(self: Box<Self>) -> io::Result<Connection> {
        Ok(Box::new(Socket(TcpStream::from_std(self.0)?, self.1)))
    }
}

forward_stream!(Socket, 0);

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::IoSlice;
    use std::path::Path;
    use std::sync::Arc;

    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::base::disk::{Disk, OpenMode};
    use crate::host::disk::SystemDisk;

    #[tokio::test]
    async fn sendfile_sends_range_and_fails_after_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let file = SystemDisk::default().open(&dir.path().join("log"), OpenMode::CreateNew).unwrap();
        let bytes: Vec<u8> = (0..3_000_000).map(|index| (index / 11) as u8).collect();
        file.write_at(&[IoSlice::new(&bytes)], 0).unwrap();
        let mut listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (client, server) = tokio::join!(TcpNetwork.connect(&address), listener.accept());
        let (mut client, mut server) = (client.unwrap(), server.unwrap());

        let mut range = FileRange { file: Arc::clone(&file), position: 1000, length: 2_500_000 };
        assert!(range.is_cached().unwrap());
        let (expected, mut received) = (bytes[1000..2_501_000].to_vec(), vec![0; 2_500_000]);
        let send = async {
            while range.length > 0 {
                let sent = poll_fn(|cx| Pin::new(&mut *server).poll_send_file(cx, &range)).await.unwrap();
                range.advance(sent);
            }
        };
        let (_, read) = tokio::join!(send, client.read_exact(&mut received));
        read.unwrap();
        assert!(received == expected, "the received bytes should match the file that was sent");

        let beyond = FileRange { file: Arc::clone(&file), position: 2_900_000, length: 100_000 };
        file.set_len(2_900_000).unwrap();
        assert!(!beyond.is_cached().unwrap());
        assert_eq!(beyond.load().unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        let sent = poll_fn(|cx| Pin::new(&mut *server).poll_send_file(cx, &beyond)).await;
        assert_eq!(sent.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    /// Tests that `accept` succeeds even if the client already reset the connection, so the accept loop does not pause.
    #[tokio::test]
    async fn reset_before_accept_fails_on_first_read() {
        let mut listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let from = client.local_addr().unwrap();
        client.set_zero_linger().unwrap();
        drop(client);
        let mut server = listener.accept().await.unwrap().detach().unwrap().attach().unwrap();
        assert!(server.read_u8().await.is_err());
        assert_eq!(server.peer_addr().unwrap(), from);
    }

    #[tokio::test]
    async fn an_ipv4_client_of_a_dual_stack_socket_has_its_ipv4_address() {
        // This address makes the socket an IPv6 one, like the wildcard address, but keeps it on loopback.
        let Ok(mut listener) = TcpNetwork.listen("[::ffff:127.0.0.1]:0").await else {
            return; // the machine has no IPv6
        };
        let client = TcpStream::connect(("127.0.0.1", listener.local_addr().unwrap().port())).await.unwrap();
        let server = listener.accept().await.unwrap();
        assert_eq!(server.peer_addr().unwrap(), client.local_addr().unwrap());
    }

    /// Sends a `/proc` file to simulate a file system that does not support `sendfile`.
    #[tokio::test]
    async fn falls_back_to_copying_without_sendfile() {
        let path = Path::new("/proc/self/environ");
        let expected = std::fs::read(path).unwrap()[..10].to_vec();
        let mut listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (client, server) = tokio::join!(TcpNetwork.connect(&address), listener.accept());
        let (mut client, mut server) = (client.unwrap(), server.unwrap());

        let range =
            FileRange { file: SystemDisk::default().open(path, OpenMode::Read).unwrap(), position: 0, length: 10 };
        let sent = poll_fn(|cx| Pin::new(&mut *server).poll_send_file(cx, &range)).await;
        assert_eq!(sent.unwrap(), 10);
        let mut received = vec![0; 10];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expected);
    }
}
