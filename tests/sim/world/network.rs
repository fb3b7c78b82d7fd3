//! The network seam over turmoil: the same streams, on links that the simulation delays, cuts and resets. They may be
//! thin, too, so that much takes longer than little.

use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dohle::base::executor::BoxFuture;
use dohle::base::network::{Connection, Detached, Listener, Network, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use turmoil::net::{TcpListener, TcpStream};

use super::pause::Gate;
use super::trace::Trace;

pub struct SimNetwork {
    /// The name of the machine.
    pub host: String,
    pub trace: Trace,
    /// How fast each connection takes what is sent; as fast as it comes if nothing is said.
    pub bytes_per_ms: Option<u64>,
    pub gate: Gate,
}

impl Network for SimNetwork {
    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let at = if at.starts_with(':') { format!("0.0.0.0{at}") } else { at.to_owned() };
        let (pace, gate) = (self.bytes_per_ms, self.gate.clone());
        Box::pin(
            async move { Ok(Box::new(SimListener(TcpListener::bind(at).await?, pace, gate)) as Box<dyn Listener>) },
        )
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let connected = TcpStream::connect(to).await;
            self.trace.event(format_args!("connect {to} {}", if connected.is_ok() { "ok" } else { "refused" }));
            Ok(SimStream::over(connected?, self.bytes_per_ms, &self.gate))
        })
    }

    fn own_address(&self) -> Option<IpAddr> {
        Some(turmoil::lookup(self.host.as_str()))
    }
}

struct SimListener(TcpListener, Option<u64>, Gate);

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move { Ok(SimStream::over(self.0.accept().await?.0, self.1, &self.2)) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

struct SimStream(TcpStream, Option<Thin>, Gate);

impl SimStream {
    fn over(stream: TcpStream, bytes_per_ms: Option<u64>, gate: &Gate) -> Connection {
        let thin = |bytes_per_ms| Thin { bytes_per_ms, free_at: Instant::now(), wait: Box::pin(sleep(Duration::ZERO)) };
        Box::new(Self(stream, bytes_per_ms.map(thin), gate.clone()))
    }
}

/// A connection that takes only so much at a time.
struct Thin {
    bytes_per_ms: u64,
    /// When all that was sent has gone out.
    free_at: Instant,
    wait: Pin<Box<Sleep>>,
}

impl Thin {
    /// Waits until there is room again; what is shorter than a timer's step is left to add up.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.free_at <= Instant::now() + Duration::from_millis(1) {
            return Poll::Ready(());
        }
        self.wait.as_mut().reset(self.free_at);
        self.wait.as_mut().poll(cx)
    }

    fn on_sent(&mut self, bytes: usize) {
        let takes = Duration::from_micros(bytes as u64 * 1_000 / self.bytes_per_ms);
        self.free_at = self.free_at.max(Instant::now()) + takes;
    }
}

/// What a thin connection takes at once.
const SENT_AT_ONCE: usize = 8 * 1024;

impl Stream for SimStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn Detached>> {
        Ok(self) // one simulated host is one runtime
    }
}

impl Detached for SimStream {
    fn attach(self: Box<Self>) -> io::Result<Connection> {
        Ok(self)
    }
}

impl AsyncRead for SimStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.2.poll_open(cx));
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self(stream, thin, gate) = &mut *self;
        ready!(gate.poll_open(cx));
        let Some(thin) = thin else { return Pin::new(stream).poll_write(cx, bytes) };
        ready!(thin.poll_room(cx));
        let sent = ready!(Pin::new(stream).poll_write(cx, &bytes[..bytes.len().min(SENT_AT_ONCE)]))?;
        thin.on_sent(sent);
        Poll::Ready(Ok(sent))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
