//! Redirects a node's connections to its own advertised peer address to the local socket.
//!
//! A broker connects to its co-located controller through the advertised address, like any other controller. That
//! address may be unreachable from the node itself, for example if it is a container's published port, a name that only
//! other hosts can resolve, or an address from a previous network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::base::World;
use crate::base::executor::BoxFuture;
use crate::base::network::{Connection, Listener, Network};

/// Returns a copy of `world` in which connections to `advertised` go to the local address `bound`.
pub(super) fn world(world: &World, advertised: &str, bound: SocketAddr) -> World {
    let ip = if bound.ip().is_unspecified() { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { bound.ip() };
    let bound = SocketAddr::new(ip, bound.port()).to_string();
    let network = LoopbackNetwork { inner: Arc::clone(&world.network), advertised: advertised.to_owned(), bound };
    World { network: Arc::new(network), ..world.clone() }
}

struct LoopbackNetwork {
    inner: Arc<dyn Network>,
    advertised: String,
    bound: String,
}

impl Network for LoopbackNetwork {
    fn listen<'a>(&'a self, at: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(at)
    }

    fn connect<'a>(&'a self, to: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.inner.connect(if to == self.advertised { &self.bound } else { to })
    }

    fn own_address(&self) -> Option<IpAddr> {
        self.inner.own_address()
    }
}
