//! Keeps Kafka and registry clients waiting until the node knows the cluster's security stage.

use std::io;
use std::net::SocketAddr;

use tokio::time::{Instant, timeout_at};

use crate::base::executor::BoxFuture;
use crate::base::network::{Connection, Listener};
use crate::node::ports::Port;
use crate::quorum::SetOnce;
use crate::server::limits::MAX_STARTUP_HOLD;

/// Holds back client connections at startup. It opens once the node knows the cluster's security stage.
pub(in crate::node) struct Gate(pub(super) SetOnce<()>);

impl Gate {
    /// Wraps the listeners of `ports`, so that they accept no client until the node knows the cluster's security stage.
    pub fn guard(&self, ports: Vec<Port>) -> Vec<Port> {
        if self.0.get().is_ok() {
            return ports;
        }
        let deadline = Instant::now() + MAX_STARTUP_HOLD;
        let guard = |inner| Box::new(GatedListener { inner, opened: self.0.clone(), deadline });
        ports.into_iter().map(|port| Port { listener: guard(port.listener), ..port }).collect()
    }
}

/// A listener that passes on no connection until `opened` is set. A connection waits for that until `deadline`, and is
/// then closed, so that its client tries another node.
struct GatedListener {
    inner: Box<dyn Listener>,
    opened: SetOnce<()>,
    deadline: Instant,
}

impl Listener for GatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            loop {
                let connection = self.inner.accept().await?;
                if self.opened.get().is_ok() || timeout_at(self.deadline, self.opened.wait()).await.is_ok() {
                    return Ok(connection);
                }
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}
