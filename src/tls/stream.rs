//! A [`ByteStream`] that adds TLS to an underlying connection.
//!
//! ```text
//! TlsStream ─► tokio-rustls ─► Transport ─► socket
//! ```
//!
//! tokio-rustls cannot rebuild a stream from its parts, so [`Transport`] lets us take out the socket and put it back on
//! another runtime. Buffers exist only while data is in transit, which keeps idle connections small.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::base::disk::{FileRange, truncated_error};
use crate::base::network::{ByteStream, Connection, DetachedStream};

/// Bytes that a client may send during a TLS handshake. Java has the same limit for one handshake message.
const MAX_TLS_HANDSHAKE_BYTES: usize = 32 * 1024;

/// The ciphertext that a server reads beyond the data that it gets, before it lets the thread's other tasks run.
///
/// rustls reads until it has data, so records without any, such as key updates, would make one poll very long. The
/// limit leaves room for a full record whose end has not been read yet.
const MAX_OVERHEAD_BYTES_PER_POLL: usize = 24 * 1024;

/// Ciphertext that a busy TLS connection buffers in each direction. Four full records share one system call.
const TLS_BUFFER_BYTES: usize = 64 * 1024;

/// The first byte that every TLS client sends.
pub(crate) const HANDSHAKE_BYTE: u8 = 0x16;

thread_local! {
    /// Holds file data between reading and encrypting it. All connections of a thread share it.
    static FILE_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; TLS_BUFFER_BYTES]);
}

/// Runs the server's side of a handshake, without a time limit. Also returns the client's verified certificate, if any.
pub async fn accept(
    socket: Connection,
    config: Arc<ServerConfig>,
) -> io::Result<(Connection, Option<CertificateDer<'static>>)> {
    let transport = Transport { handshake_allowance: Some(MAX_TLS_HANDSHAKE_BYTES), ..Transport::new(socket) };
    let mut stream = Box::pin(TlsAcceptor::from(config).accept(transport)).await?;
    let (transport, session) = stream.get_mut();
    transport.handshake_allowance = None;
    transport.overhead = Some(0);
    session.set_buffer_limit(Some(TLS_BUFFER_BYTES));
    let certificate = session.peer_certificates().and_then(<[_]>::first).cloned();
    Ok((Box::new(TlsStream(stream.into())), certificate))
}

/// Runs the client's side of a handshake, without a time limit.
pub async fn connect(
    socket: Connection,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<Connection> {
    let mut stream = Box::pin(TlsConnector::from(config).connect(name, Transport::new(socket))).await?;
    stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
    Ok(Box::new(TlsStream(stream.into())))
}

/// Peeks at the first byte from `socket`. Returns the byte, and a connection that still yields it on the next read.
pub(crate) async fn peek(mut socket: Connection) -> io::Result<(u8, Connection)> {
    let first = socket.read_u8().await?;
    Ok((first, Box::new(Transport { unread: BytesMut::from(&[first][..]), ..Transport::new(socket) })))
}

struct TlsStream(tokio_rustls::TlsStream<Transport>);

impl TlsStream {
    /// Flushes any encrypted data that rustls still buffers, so that the next write can accept a whole buffer.
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.0.get_ref().1.wants_write() { Pin::new(&mut self.0).poll_flush(cx) } else { Poll::Ready(Ok(())) }
    }

    /// Decrypts records until `buffer` is full or the stream ends. `buffer` may have grown even if the result is
    /// `Pending` or an error.
    ///
    /// tokio-rustls has the same loop, but each record's data must be deducted from the overhead before the next read.
    fn poll_fill(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while buffer.remaining() > 0 {
            let data = ready!(Pin::new(&mut self.0).poll_fill_buf(cx))?;
            let length = data.len().min(buffer.remaining());
            if length == 0 {
                break;
            }
            buffer.put_slice(&data[..length]);
            Pin::new(&mut self.0).consume(length);
            if let Some(overhead) = &mut self.0.get_mut().0.overhead {
                *overhead = overhead.saturating_sub(length);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for TlsStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().0.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().0.local_addr()
    }

    fn poll_send_file(mut self: Pin<&mut Self>, cx: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?; // otherwise we would read file data that cannot be sent yet
        FILE_BUFFER.with_borrow_mut(|buffer| {
            let chunk = &mut buffer[..range.length.min(TLS_BUFFER_BYTES)];
            if range.file.read_at(chunk, range.position)? < chunk.len() {
                return Poll::Ready(Err(truncated_error()));
            }
            Pin::new(&mut self.0).poll_write(cx, chunk)
        })
    }

    fn max_unflushed_bytes(&self) -> usize {
        if self.0.get_ref().1.wants_write() { TLS_BUFFER_BYTES } else { 0 }
    }

    fn notify_close(&mut self) {
        self.0.get_mut().1.send_close_notify();
        // If the socket is full or broken, the peer sees an unexpected end of the stream, which is the truth.
        let _ = self.poll_drain(&mut Context::from_waker(Waker::noop()));
    }

    fn limit_ciphertext(&mut self, bytes: Option<usize>) {
        self.0.get_mut().0.handshake_allowance = bytes;
    }

    fn detach(mut self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        let socket = self.0.get_mut().0.take_socket()?;
        Ok(Box::new(Detached { stream: self, socket, transport: |stream| stream.0.get_mut().0 }))
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.remaining();
        let transport = self.0.get_mut().0;
        if let Some(error) = transport.postponed_error.take() {
            return Poll::Ready(Err(error));
        }
        transport.may_read_ahead = before > MIN_READ_AHEAD_REQUEST_BYTES;
        let outcome = self.poll_fill(cx, buffer);
        let transport = self.0.get_mut().0;
        if buffer.remaining() < before {
            if let Poll::Ready(Err(error)) = outcome {
                transport.postponed_error = Some(error);
            }
            return Poll::Ready(Ok(()));
        }
        // A caller that gets data reads on, so the count starts again only when the caller has to wait.
        if outcome.is_pending() {
            transport.overhead = transport.overhead.map(|_| 0);
        }
        outcome
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_drain(cx))?;
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// The size of the reads that rustls makes. Reading ahead from the socket helps only if the caller of the TLS stream
/// asks for more bytes than this at a time.
const MIN_READ_AHEAD_REQUEST_BYTES: usize = 4096;

/// The socket underneath a TLS stream, with a read-ahead buffer. The socket can be taken out and put back, in order to
/// move the connection to another Tokio runtime.
struct Transport {
    /// The socket, or `None` while the connection is moving to another Tokio runtime.
    socket: Option<Connection>,
    unread: BytesMut,
    /// Whether to read more from the socket than rustls asks for, and buffer the rest. rustls asks for only 4 KiB at a
    /// time, which wastes system calls.
    may_read_ahead: bool,
    /// Whether the last read filled its buffer, so that the socket probably has more data.
    has_backlog: bool,
    /// The number of bytes that a client may still send before it must have finished its handshake or its login.
    handshake_allowance: Option<usize>,
    /// The ciphertext that has been read since the reader last had to wait, less the data that it contained. It is
    /// `None` except on a server after the TLS handshake.
    overhead: Option<usize>,
    /// An error that followed the data of the TLS stream's last read. The next read returns it.
    postponed_error: Option<io::Error>,
}

impl Transport {
    fn new(socket: Connection) -> Self {
        Self {
            socket: Some(socket),
            unread: BytesMut::new(),
            may_read_ahead: false,
            has_backlog: false,
            handshake_allowance: None,
            overhead: None,
            postponed_error: None,
        }
    }

    fn socket(&mut self) -> Pin<&mut dyn ByteStream> {
        Pin::new(&mut **self.socket.as_mut().expect("a detached stream cannot be used"))
    }

    fn take_socket(&mut self) -> io::Result<Box<dyn DetachedStream>> {
        self.socket.take().ok_or(io::ErrorKind::NotConnected)?.detach()
    }

    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut unread = BytesMut::with_capacity(TLS_BUFFER_BYTES);
        self.has_backlog = false;
        let read = ready!(pin!(self.socket().read_buf(&mut unread)).poll(cx))?;
        (self.unread, self.has_backlog) = (unread, read == TLS_BUFFER_BYTES);
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for Transport {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.socket.as_ref().ok_or(io::ErrorKind::NotConnected)?.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.as_ref().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    fn poll_send_file(mut self: Pin<&mut Self>, cx: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<usize>> {
        self.socket().poll_send_file(cx, range)
    }

    fn detach(mut self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        let socket = self.take_socket()?;
        Ok(Box::new(Detached { stream: self, socket, transport: |stream| stream }))
    }
}

impl AsyncRead for Transport {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.handshake_allowance == Some(0) {
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, "the handshake is too large")));
        }
        if self.overhead.is_some_and(|bytes| bytes > MAX_OVERHEAD_BYTES_PER_POLL) {
            // The socket may have more data, in which case it does not wake the task again.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = buffer.remaining();
        if self.unread.is_empty() && self.may_read_ahead && self.has_backlog {
            ready!(self.poll_read_ahead(cx))?;
        } else if self.unread.is_empty() {
            ready!(self.socket().poll_read(cx, buffer))?;
            self.has_backlog = buffer.remaining() == 0;
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        if self.unread.is_empty() {
            self.unread = BytesMut::new(); // frees the memory
        }
        if let Some(allowance) = &mut self.handshake_allowance {
            *allowance = allowance.saturating_sub(before - buffer.remaining());
        }
        if let Some(overhead) = &mut self.overhead {
            *overhead += before - buffer.remaining();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.socket().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.socket().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_shutdown(cx)
    }
}

/// A stream whose socket is moving to another runtime.
struct Detached<S> {
    stream: Box<S>,
    socket: Box<dyn DetachedStream>,
    /// Returns the `Transport` inside `stream`, into which the socket is put back after the move.
    transport: fn(&mut S) -> &mut Transport,
}

impl<S: ByteStream> DetachedStream for Detached<S> {
    fn attach(self: Box<Self>) -> io::Result<Connection> {
        let Self { mut stream, socket, transport } = *self;
        transport(&mut stream).socket = Some(socket.attach()?);
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rustls::RootCertStore;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::{AsyncWriteExt, DuplexStream};
    use tokio::task::yield_now;

    use super::*;
    use crate::base::network::forward_stream;
    use crate::tls::provider::provider;

    struct Pipe(DuplexStream);

    forward_stream!(Pipe, 0);

    impl ByteStream for Pipe {
        fn peer_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// Returns the server's end of a connection on which `length` bytes have arrived in records of `record_length`.
    async fn receive_records(length: usize, record_length: usize) -> Connection {
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let certificate = generated.cert.der().clone();
        let key = PrivatePkcs8KeyDer::from(generated.signing_key.serialize_der());
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone()).unwrap();
        let client = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
        let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let server = Arc::new(server.with_no_client_auth().with_single_cert(vec![certificate], key.into()).unwrap());

        let (near, far) = tokio::io::duplex(1 << 20);
        let connecting = Box::pin(connect(Box::new(Pipe(near)), client, ServerName::try_from("localhost").unwrap()));
        let (connected, accepted) = tokio::join!(connecting, Box::pin(accept(Box::new(Pipe(far)), server)));
        let mut client = connected.unwrap();
        let data = vec![7; length];
        for record in data.chunks(record_length) {
            client.write_all(record).await.unwrap();
        }
        client.flush().await.unwrap();
        yield_now().await; // renews Tokio's own budget, which would also end a poll
        accepted.unwrap().0
    }

    #[tokio::test]
    async fn records_with_little_data_take_several_polls() {
        let mut data = vec![0; 4_000];
        let mut server = receive_records(data.len(), 1).await;
        assert!(server.read_exact(&mut data).now_or_never().is_none());

        let mut server = receive_records(data.len(), 1).await;
        server.read_exact(&mut data).await.unwrap();
        assert_eq!(data, vec![7; 4_000]);
    }

    #[tokio::test]
    async fn full_records_take_one_read() {
        let mut data = vec![0; 128 * 1024];
        let mut server = receive_records(data.len(), 16 * 1024).await;
        assert_eq!(server.read(&mut data).now_or_never().unwrap().unwrap(), 128 * 1024);
    }

    #[tokio::test]
    async fn data_is_returned_before_the_error_that_follows_it() {
        let mut data = [0; 100];
        let mut server = receive_records(10, 10).await;
        assert_eq!(server.read(&mut data).await.unwrap(), 10);
        // The client has left without a `close_notify`.
        assert_eq!(server.read(&mut data).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
