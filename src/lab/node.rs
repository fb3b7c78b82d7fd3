//! `dohle lab-node`: the hidden command that runs a lab's node, with a network that the lab can cut off.
//!
//! The command runs the same server as `dohle server`. A line on standard input cuts the network off or reconnects it.
//! While the node is cut off, every read, write, connect, accept and close waits, so that other processes see only
//! silence. The kernel still completes TCP handshakes for the node's ports, but the node does not see them.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker, ready};

use clap::Args;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::base::World;
use crate::base::disk::FileRange;
use crate::base::executor::BoxFuture;
use crate::base::network::{ByteStream, Connection, DetachedStream, Listener, Network};
use crate::base::sync::Mutex;
use crate::cli_core::console::{Console, Exit, Output};
use crate::cli_core::server::{self, ServerArgs};
use crate::host;

/// The lines that the lab writes to a node's standard input.
pub(super) const CUT_OFF: &str = "cut off";
pub(super) const RECONNECT: &str = "reconnect";

#[derive(Args)]
pub(crate) struct NodeArguments {
    /// Exit when this parent process exits
    #[arg(long, value_name = "PROCESS")]
    die_with: u32,
    #[command(flatten)]
    server: ServerArgs,
}

pub(crate) fn run_node(arguments: &NodeArguments, world: &World, console: &mut Console) -> Exit {
    let switch = Switch::default();
    let network = Arc::new(Switched { inner: Arc::clone(&world.network), switch: switch.clone() });
    let follow_input = |()| host::for_each_stdin_line(move |line| switch.set_cut_off(line == CUT_OFF));
    if let Err(error) = host::die_with_parent(arguments.die_with).and_then(follow_input) {
        console.print_error(format!("failed to attach to lab process {}: {error}", arguments.die_with), Output::Table);
        return Exit::Failed;
    }
    server::run(&arguments.server, &World { network, ..world.clone() }, console)
}

/// Determines whether a node is cut off. All sockets of the node share one switch.
#[derive(Clone, Default)]
struct Switch(Arc<Mutex<Option<Stalled>>>);

/// The work that waits until the node is reconnected.
#[derive(Default)]
struct Stalled {
    tasks: Vec<Waker>,
    /// The connections that the node has dropped. Closing them earlier would notify their peers.
    dropped: Vec<Connection>,
}

impl Switch {
    fn lock(&self) -> MutexGuard<'_, Option<Stalled>> {
        self.0.lock()
    }

    fn set_cut_off(&self, is_cut_off: bool) {
        if is_cut_off {
            self.lock().get_or_insert_default();
        } else {
            let stalled = self.lock().take();
            stalled.into_iter().flat_map(|stalled| stalled.tasks).for_each(Waker::wake);
        }
    }

    fn poll_connected(&self, cx: &Context<'_>) -> Poll<()> {
        let mut stalled = self.lock();
        let Some(Stalled { tasks, .. }) = stalled.as_mut() else { return Poll::Ready(()) };
        if !tasks.iter().any(|task| task.will_wake(cx.waker())) {
            tasks.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Opens a connection. `open` makes progress only while the node is connected.
    async fn open(&self, mut open: BoxFuture<'_, io::Result<Connection>>) -> io::Result<Connection> {
        let opened = poll_fn(|cx| {
            ready!(self.poll_connected(cx));
            open.as_mut().poll(cx)
        });
        Ok(Box::new(SwitchedStream { inner: Some(opened.await?), switch: self.clone() }))
    }
}

/// A network, listener or detached stream whose connections obey a [`Switch`].
struct Switched<T> {
    inner: T,
    switch: Switch,
}

impl Network for Switched<Arc<dyn Network>> {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.inner.listen(address).await?;
            Ok(Box::new(Switched { inner, switch: self.switch.clone() }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(self.switch.open(self.inner.connect(address)))
    }

    fn own_address(&self) -> Option<IpAddr> {
        self.inner.own_address()
    }
}

impl Listener for Switched<Box<dyn Listener>> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(self.switch.open(self.inner.accept()))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}

impl DetachedStream for Switched<Box<dyn DetachedStream>> {
    fn attach(self: Box<Self>) -> io::Result<Connection> {
        let Self { inner, switch } = *self;
        Ok(Box::new(SwitchedStream { inner: Some(inner.attach()?), switch }))
    }
}

struct SwitchedStream {
    /// `None` only while the stream is being detached or dropped.
    inner: Option<Connection>,
    switch: Switch,
}

const IS_OPEN: &str = "a stream should have its connection until it is detached or dropped";

impl SwitchedStream {
    fn poll_inner(&mut self, cx: &Context<'_>) -> Poll<Pin<&mut dyn ByteStream>> {
        ready!(self.switch.poll_connected(cx));
        Poll::Ready(Pin::new(&mut **self.inner.as_mut().expect(IS_OPEN)))
    }
}

impl Drop for SwitchedStream {
    fn drop(&mut self) {
        if let Some(stalled) = self.switch.lock().as_mut() {
            stalled.dropped.extend(self.inner.take());
        }
    }
}

impl ByteStream for SwitchedStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.inner.as_ref().expect(IS_OPEN).peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.as_ref().expect(IS_OPEN).local_addr()
    }

    fn poll_send_file(self: Pin<&mut Self>, cx: &mut Context<'_>, range: &FileRange) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_inner(cx)).poll_send_file(cx, range)
    }

    fn detach(mut self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        let inner = self.inner.take().expect(IS_OPEN).detach()?;
        Ok(Box::new(Switched { inner, switch: self.switch.clone() }))
    }
}

impl AsyncRead for SwitchedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_inner(cx)).poll_read(cx, buffer)
    }
}

impl AsyncWrite for SwitchedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_inner(cx)).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_inner(cx)).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.as_ref().expect(IS_OPEN).is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_inner(cx)).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_inner(cx)).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;

    async fn stalls(operation: impl Future) -> bool {
        timeout(Duration::from_millis(50), operation).await.is_err()
    }

    #[tokio::test]
    async fn a_cut_off_node_is_silent_until_it_is_reconnected() {
        let (outside, switch) = (host::world().network, Switch::default());
        let network = Switched { inner: Arc::clone(&outside), switch: switch.clone() };
        let mut listener = network.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut peer = outside.connect(&address).await.unwrap();
        let mut node = listener.accept().await.unwrap().detach().unwrap().attach().unwrap();

        switch.set_cut_off(true);
        peer.write_u8(7).await.unwrap();
        let _second_peer = outside.connect(&address).await.expect("a connection should not be refused");
        assert!(stalls(node.read_u8()).await && stalls(node.write_u8(1)).await);
        assert!(stalls(listener.accept()).await && stalls(network.connect(&address)).await);
        let (read, ()) = tokio::join!(biased; node.read_u8(), async { switch.set_cut_off(false) });
        assert_eq!(read.unwrap(), 7);

        switch.set_cut_off(true);
        drop(node);
        assert!(stalls(peer.read_u8()).await, "the peer should not see that the connection was dropped");
        switch.set_cut_off(false);
        assert_eq!(peer.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
