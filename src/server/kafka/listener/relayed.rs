//! Admits the Kafka connections that admin ports relay for their callers (`server/relay.rs`).
//!
//! Such a connection gets the permissions that its caller has on the admin port, and never more:
//!
//! | Caller | Permissions |
//! |---|---|
//! | has logged in | its ACLs, for its own address; they are enforced even during an audit |
//! | has `admin.token` | all |
//! | uses an open admin port | all, but only until this broker's admin port is locked |

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::watch;
use tokio::time::timeout;

use super::serve_client;
use crate::base::error::HintedError;
use crate::base::executor::{LocalFuture, Reactor};
use crate::base::network::Connection;
use crate::base::turns::Turns;
use crate::grpc::peer::{RelayAccess, RelayHeader};
use crate::peer_transport::limits::LANE_HANDSHAKE_TIMEOUT;
use crate::security::Principal;
use crate::server::audit::Port;
use crate::server::authorizer::Enforcement;
use crate::server::kafka::handshake::Identity;
use crate::server::kafka::listener_context::ListenerContext;
use crate::server::kafka::transport::connection::ConnectionConfig;
use crate::server::kafka::transport::connection_quotas::{
    ConnectionLimits, ConnectionQuotas, ConnectionSlot, ListenerQuota,
};
use crate::server::kafka::transport::disconnect::catch_panic;
use crate::server::relay;

/// Kafka connections that a broker serves for admin callers, in total and for one caller address. A request uses a few
/// per broker. They do not count against `max.connections`, so an operator can still inspect a broker that is full.
const MAX_RELAYED_CONNECTIONS: usize = 1_024;
const MAX_RELAYED_CONNECTIONS_PER_ADDRESS: usize = 256;

/// The listener name under which relayed connections are counted.
const LISTENER: &str = "RELAY";

pub(super) fn create_quotas() -> ConnectionQuotas {
    let per_address = MAX_RELAYED_CONNECTIONS_PER_ADDRESS;
    ConnectionQuotas::new(ConnectionLimits::fixed(
        "relayed_connections",
        LISTENER,
        MAX_RELAYED_CONNECTIONS,
        per_address,
    ))
}

/// Passes relayed connections from the peer port to the reactors.
pub(super) struct RelayAcceptor {
    reactors: Vec<Arc<dyn Reactor>>,
    turns: Arc<[Turns]>,
    next: AtomicUsize,
    quota: ListenerQuota,
    context: ListenerContext,
    config: ConnectionConfig,
    closing: watch::Receiver<()>,
}

/// An admin caller whose connection the broker has accepted.
struct RelayedCaller {
    principal: Principal,
    is_built_in_admin: bool,
    address: SocketAddr,
    access: RelayAccess,
    takes_positions: bool,
    slot: ConnectionSlot,
}

impl RelayAcceptor {
    pub fn new(
        shared: &ListenerContext,
        reactors: &[Arc<dyn Reactor>],
        turns: Arc<[Turns]>,
        config: ConnectionConfig,
        closing: watch::Receiver<()>,
    ) -> Self {
        let quota = shared.metrics.relayed_connections.for_listener(LISTENER);
        let mut context = shared.for_listener(LISTENER.to_owned(), false);
        context.is_relayed = true;
        Self { reactors: reactors.to_vec(), turns, next: AtomicUsize::new(0), quota, context, config, closing }
    }

    /// Runs the handshake of a relayed connection, and starts serving it on a reactor.
    pub async fn accept(&self, mut connection: Connection) -> io::Result<()> {
        let handshake = relay::accept(&mut connection, |header| self.admit(header));
        let RelayedCaller { principal, is_built_in_admin, address, access, takes_positions, slot } =
            timeout(LANE_HANDSHAKE_TIMEOUT, handshake).await??;
        let mut context = self.context.clone();
        context.takes_positions = takes_positions;
        let authorizer = context.security.authorizer.for_client(&principal, is_built_in_admin);
        context.security.authorizer = authorizer.with_enforcement(to_enforcement(access)).on_port(Port::Admin);
        let mut lock = context.security.watch_admin_lock();
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.reactors.len();
        let times = context.metrics.times.for_reactor(next);
        let turns = self.turns[next].clone();
        let accepted = (address, connection.detach()?);
        let config = self.config;
        let closing = self.closing.clone();
        let make_task = move || -> LocalFuture {
            let identity = Identity::Relayed(principal);
            let serve = serve_client(accepted, identity, Arc::new(context), config, closing, slot, (times, turns));
            Box::pin(catch_panic(address, async move {
                tokio::select! {
                    biased;
                    _ = lock.wait_for(|is_locked| *is_locked), if access == RelayAccess::Open => {}
                    () = serve => {}
                }
            }))
        };
        self.reactors[next].run(Box::new(make_task)).await;
        Ok(())
    }

    /// Checks a connection's header, and returns its caller or the reason for a rejection.
    fn admit(&self, header: RelayHeader) -> Result<RelayedCaller, HintedError> {
        let security = &self.context.security;
        let access = header.access();
        let cluster = self.context.raw_broker().cluster_identity();
        cluster.check_peer(&header.cluster_id).map_err(|mismatch| mismatch.to_string())?;
        relay::check_access(access, security.is_admin_locked(), security.authorizer.is_enabled())?;
        let address: SocketAddr = header.address.parse().map_err(|_| "the caller's address is invalid")?;
        let principal = Principal::user(&header.user);
        let owner = security.authorizer.with_enforcement(to_enforcement(access)).owner(&principal);
        let slot = self.quota.try_acquire(address.ip().to_canonical(), &owner);
        let slot =
            slot.and_then(|slot| slot.inspect_err(|rejection| self.quota.report_rejection(address, rejection)).ok());
        let slot = slot.ok_or("the broker has too many connections for admin requests")?;
        let RelayHeader { is_built_in_admin, takes_positions, .. } = header;
        Ok(RelayedCaller { principal, is_built_in_admin, address, access, takes_positions, slot })
    }
}

fn to_enforcement(access: RelayAccess) -> Enforcement {
    let is_unrestricted = matches!(access, RelayAccess::Token | RelayAccess::Open);
    if is_unrestricted { Enforcement::Unrestricted } else { Enforcement::Strict }
}
