//! The `Network` trait implemented on turmoil, whose links the simulation can delay, partition and reset.
//!
//! Bandwidth can also be limited, so that large messages take longer than small ones, and the bytes that a
//! machine sends can be damaged.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dohle::base::executor::BoxFuture;
use dohle::base::network::{ByteStream, Connection, DetachedStream, Listener, Network};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};
use turmoil::net::{TcpListener, TcpStream};

use super::pause::Gate;
use super::trace::Trace;

#[derive(Clone)]
pub struct SimNetwork {
    /// The host name of the simulated machine that uses this network handle.
    pub host: String,
    pub trace: Trace,
    /// The bandwidth of each connection, or `None` for unlimited.
    pub bytes_per_ms: Option<u64>,
    pub gate: Gate,
    pub sent: Arc<SentCounts>,
    pub damage: Damage,
    /// The hosts that some names lead to instead of their own, as in a separate network that has the same names.
    pub aliases: BTreeMap<&'static str, &'static str>,
}

/// A sequence of bytes that a machine replaces with another one of the same length, in all that it sends from a port.
#[derive(Clone)]
pub struct Replacement {
    pub port: u16,
    pub original: Vec<u8>,
    pub damaged: Vec<u8>,
}

/// The replacement that a machine currently makes, if any.
#[derive(Clone, Default)]
pub struct Damage(Arc<Mutex<Option<Replacement>>>);

impl Damage {
    pub fn set(&self, replacement: Option<Replacement>) {
        *self.0.lock().expect("lock poisoned") = replacement;
    }

    /// Returns what `stream` must send in place of `bytes`, if that differs. It misses a sequence that spans writes.
    fn apply(&self, stream: &TcpStream, bytes: &[u8]) -> Option<Vec<u8>> {
        let current = self.0.lock().expect("lock poisoned");
        let Replacement { port, original, damaged } = current.as_ref()?;
        if stream.local_addr().ok()?.port() != *port {
            return None;
        }
        let position = bytes.windows(original.len()).position(|window| window == original.as_slice())?;
        let mut altered = bytes.to_vec();
        altered[position..position + original.len()].copy_from_slice(damaged);
        Some(altered)
    }
}

/// The socket writes and the bytes that a machine has sent.
#[derive(Default)]
pub struct SentCounts([AtomicU64; 2]);

impl SentCounts {
    /// Returns the numbers of writes and bytes since the last call.
    pub fn take(&self) -> [u64; 2] {
        self.0.each_ref().map(|count| count.swap(0, Ordering::Relaxed))
    }

    fn record(&self, bytes: usize) {
        let [writes, total] = &self.0;
        writes.fetch_add(1, Ordering::Relaxed);
        total.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Network for SimNetwork {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let address = if address.starts_with(':') { format!("0.0.0.0{address}") } else { address.to_owned() };
        Box::pin(async move {
            Ok(Box::new(SimListener(TcpListener::bind(address).await?, self.clone())) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let aliased =
                to.split_once(':').and_then(|(host, port)| Some(format!("{}:{port}", self.aliases.get(host)?)));
            let to = aliased.as_deref().unwrap_or(to);
            let connected = TcpStream::connect(to).await;
            self.trace.event(format_args!("connect {to} {}", if connected.is_ok() { "ok" } else { "refused" }));
            Ok(SimStream::wrap(connected?, self))
        })
    }

    fn own_address(&self) -> Option<IpAddr> {
        Some(turmoil::lookup(self.host.as_str()))
    }
}

struct SimListener(TcpListener, SimNetwork);

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move { Ok(SimStream::wrap(self.0.accept().await?.0, &self.1)) })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

struct SimStream(TcpStream, Option<Throttle>, Gate, Arc<SentCounts>, Damage);

impl SimStream {
    fn wrap(stream: TcpStream, network: &SimNetwork) -> Connection {
        let throttle =
            |bytes_per_ms| Throttle { bytes_per_ms, idle_at: Instant::now(), wait: Box::pin(sleep(Duration::ZERO)) };
        let throttle = network.bytes_per_ms.map(throttle);
        Box::new(Self(stream, throttle, network.gate.clone(), Arc::clone(&network.sent), network.damage.clone()))
    }
}

/// A bandwidth limit for one connection.
struct Throttle {
    bytes_per_ms: u64,
    /// The time at which all data written so far will have been transmitted.
    idle_at: Instant,
    wait: Pin<Box<Sleep>>,
}

impl Throttle {
    /// Waits until earlier writes have been transmitted. Skips waits of 1 ms or less, the timer's resolution.
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.idle_at <= Instant::now() + Duration::from_millis(1) {
            return Poll::Ready(());
        }
        self.wait.as_mut().reset(self.idle_at);
        self.wait.as_mut().poll(cx)
    }

    fn on_sent(&mut self, bytes: usize) {
        let duration = Duration::from_micros(bytes as u64 * 1_000 / self.bytes_per_ms);
        self.idle_at = self.idle_at.max(Instant::now()) + duration;
    }
}

/// The most bytes that a throttled connection accepts in one write.
const MAX_THROTTLED_WRITE_BYTES: usize = 8 * 1024;

impl ByteStream for SimStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        Ok(self) // a simulated host has only one runtime
    }
}

impl DetachedStream for SimStream {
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
        let Self(stream, throttle, gate, counts, damage) = &mut *self;
        ready!(gate.poll_open(cx));
        let damaged = damage.apply(stream, bytes);
        let bytes = damaged.as_deref().unwrap_or(bytes);
        let Some(throttle) = throttle else {
            return Pin::new(stream).poll_write(cx, bytes).map_ok(|sent| {
                counts.record(sent);
                sent
            });
        };
        ready!(throttle.poll_ready(cx));
        let sent = ready!(Pin::new(stream).poll_write(cx, &bytes[..bytes.len().min(MAX_THROTTLED_WRITE_BYTES)]))?;
        throttle.on_sent(sent);
        counts.record(sent);
        Poll::Ready(Ok(sent))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
