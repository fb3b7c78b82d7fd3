//! The network interface, implemented by real sockets and by simulated ones.
//!
//! A connection is bound to the runtime that created it. An acceptor moves it to another runtime with
//! [`ByteStream::detach`] and [`DetachedStream::attach`].

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};

use super::disk::{FileRange, truncated_error};
use super::executor::BoxFuture;

/// The number of bytes to read at a time when a file is sent without `sendfile`.
const CHUNK_BYTES: usize = 64 * 1024;

/// A network on which to open and accept connections.
pub trait Network: Send + Sync + 'static {
    /// Listens on `host:port`. An empty host means all IPv4 and IPv6 addresses, and port 0 selects a free port.
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;

    /// Connects to `host:port`, trying every address that the host name resolves to.
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>>;

    /// Connects to another node's peer port. A node's network overrides this to authenticate and encrypt.
    fn connect_peer<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.connect(address)
    }

    /// Returns the IP address at which other machines can probably reach this one, if any.
    fn own_address(&self) -> Option<IpAddr> {
        None
    }
}

/// A socket that accepts connections on one address.
pub trait Listener: Send + 'static {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>>;

    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// A bidirectional byte stream between two addresses.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Returns the remote address. For an accepted connection, this works even after the peer has reset it.
    fn peer_addr(&self) -> io::Result<SocketAddr>;

    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Sends data from a file range and returns the number of bytes sent. The range should be in the page cache. Uses
    /// zero-copy I/O where possible. Fails if the file has been truncated.
    fn poll_send_file(self: Pin<&mut Self>, cx: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<usize>> {
        poll_copy(self, cx, range)
    }

    /// Returns an upper bound for the written bytes that the stream holds in memory until it is flushed.
    fn max_unflushed_bytes(&self) -> usize {
        0
    }

    /// Tells the peer that the stream ends on purpose, if the protocol has a message for that. Never waits.
    fn notify_close(&mut self) {}

    /// Makes reads fail once the peer has sent `bytes` more of ciphertext, or lifts that limit. It bounds the work for
    /// records without data, which the reader never sees. It has no effect on a stream that is not encrypted.
    fn limit_ciphertext(&mut self, _bytes: Option<usize>) {}

    /// Unregisters the stream from its runtime.
    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>>;
}

pub type Connection = Box<dyn ByteStream>;

/// A stream that is not registered with any runtime.
pub trait DetachedStream: Send + 'static {
    /// Registers the stream with the current runtime.
    fn attach(self: Box<Self>) -> io::Result<Connection>;
}

/// Returns the address under which a client's share of a limited resource is counted. One IPv6 host usually controls a
/// whole /64 network, so all addresses of that network count as one.
pub(crate) fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

/// Sends data from a file range by copying it through a buffer.
pub(crate) fn poll_copy(
    stream: Pin<&mut (impl AsyncWrite + ?Sized)>,
    cx: &mut Context<'_>,
    range: &FileRange,
) -> Poll<io::Result<usize>> {
    let mut chunk = vec![0; range.length.min(CHUNK_BYTES)];
    if range.file.read_at(&mut chunk, range.position)? < chunk.len() {
        return Poll::Ready(Err(truncated_error()));
    }
    stream.poll_write(cx, &chunk)
}

/// Implements `AsyncRead` and `AsyncWrite` for a wrapper type by forwarding every call to the stream in one field.
macro_rules! forward_stream {
    ($wrapper:ty, $field:tt) => {
        // The block keeps these imports out of the caller's module.
        const _: () = {
            use std::io::{IoSlice, Result};
            use std::pin::Pin;
            use std::task::{Context, Poll};

            use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

            impl AsyncRead for $wrapper {
                fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().$field).poll_read(cx, buffer)
                }
            }

            impl AsyncWrite for $wrapper {
                fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
                    Pin::new(&mut self.get_mut().$field).poll_write(cx, bytes)
                }

                // Without vectored writes, HTTP/2 would send each frame's header and payload in separate system calls.
                fn poll_write_vectored(
                    self: Pin<&mut Self>,
                    cx: &mut Context<'_>,
                    slices: &[IoSlice<'_>],
                ) -> Poll<Result<usize>> {
                    Pin::new(&mut self.get_mut().$field).poll_write_vectored(cx, slices)
                }

                fn is_write_vectored(&self) -> bool {
                    self.$field.is_write_vectored()
                }

                fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().$field).poll_flush(cx)
                }

                fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
                    Pin::new(&mut self.get_mut().$field).poll_shutdown(cx)
                }
            }
        };
    };
}
pub(crate) use forward_stream;
