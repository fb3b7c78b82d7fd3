//! Lets a simulated cluster enforce ACLs without TLS between its nodes.
//!
//! A node with an authorizer refuses to start if its peer or admin port is open to the network. This wrapper makes
//! those ports look as if they were bound to the loopback address, although the other hosts still reach them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dohle::base::World;
use dohle::base::executor::BoxFuture;
use dohle::base::network::{Connection, Listener, Network};

const KAFKA_PORT: u16 = 9092;

/// Returns a copy of `world` in which all ports but the Kafka port report the loopback address.
pub fn hide_ports(world: &World) -> World {
    World { network: Arc::new(HiddenNetwork(Arc::clone(&world.network))), ..world.clone() }
}

struct HiddenNetwork(Arc<dyn Network>);

impl Network for HiddenNetwork {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(Box::new(HiddenListener(self.0.listen(address).await?)) as Box<dyn Listener>) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.0.connect(address)
    }

    fn own_address(&self) -> Option<IpAddr> {
        self.0.own_address()
    }
}

struct HiddenListener(Box<dyn Listener>);

impl Listener for HiddenListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Connection>> {
        self.0.accept()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        let mut address = self.0.local_addr()?;
        if address.port() != KAFKA_PORT {
            address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
        }
        Ok(address)
    }
}
