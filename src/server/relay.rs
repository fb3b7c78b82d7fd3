//! The handshake of a relayed Kafka connection, which an admin port opens to a broker's peer port for its caller.
//!
//! The admin services can thus use the Kafka client and the Kafka handlers, whatever listeners the brokers have. The
//! broker trusts the header as it trusts everything on the peer port, which only nodes can reach in a secured cluster.
//!
//! ```text
//!   admin port ── lane byte ──────────────────────────► broker
//!   admin port ◄─ READY ─────────────────────────────── broker
//!   admin port ── length, RelayHeader ────────────────► broker
//!   admin port ◄─ length, reason for a rejection ────── broker    empty if the broker accepts
//!   admin port ◄──────── the Kafka protocol ──────────► broker
//! ```

use std::io;
use std::sync::Arc;

use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::base::error::HintedError;
use crate::base::executor::BoxFuture;
use crate::base::network::{Connection, Listener, Network};
use crate::grpc::peer::{RelayAccess, RelayHeader};
use crate::metadata::limits::MAX_SECURITY_NAME_BYTES;
use crate::peer_transport::Lane;

/// The size of the header that opens a relayed connection, and of the reply. It fits the longest principal.
const MAX_RELAY_HEADER_BYTES: usize = 4 * MAX_SECURITY_NAME_BYTES;

/// The client id under which the admin port's requests are relayed and charged. It distinguishes them from those of
/// applications, and a caller cannot escape a quota by changing it.
pub(crate) const ADMIN_CLIENT_ID: &str = "dohle-admin";

const READY: u8 = 0;

/// A network on which each address is a broker's peer port, and each connection is relayed for one caller.
pub(crate) struct RelayNetwork {
    pub inner: Arc<dyn Network>,
    pub header: RelayHeader,
}

impl Network for RelayNetwork {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(async move {
            let mut connection = self.inner.connect_peer(address).await?;
            Lane::Relay.send_handshake(&mut connection).await?;
            connection.flush().await?;
            let mut first = [0];
            match (connection.read(&mut first).await?, first) {
                (0, _) => return Err(io::Error::other("the node's broker is not running")),
                (_, [READY]) => {}
                _ => return Err(io::Error::other("the node sent an invalid reply to the relay handshake")),
            }
            write_frame(&mut connection, &self.header.encode_to_vec()).await?;
            let rejection = read_frame(&mut connection).await?;
            if rejection.is_empty() {
                Ok(connection)
            } else {
                Err(io::Error::other(String::from_utf8_lossy(&rejection).into_owned()))
            }
        })
    }
}

/// Runs the broker's side of the handshake, in which `admit` decides on the header. The caller must set a timeout.
pub(crate) async fn accept<T>(
    connection: &mut Connection,
    admit: impl FnOnce(RelayHeader) -> Result<T, HintedError>,
) -> io::Result<T> {
    connection.write_u8(READY).await?;
    connection.flush().await?;
    let header = RelayHeader::decode(&*read_frame(connection).await?).map_err(io::Error::other)?;
    let outcome = admit(header);
    let rejection = outcome.as_ref().err().map(ToString::to_string).unwrap_or_default();
    write_frame(connection, rejection.as_bytes()).await?;
    outcome.map_err(io::Error::other)
}

async fn write_frame(connection: &mut Connection, bytes: &[u8]) -> io::Result<()> {
    let length = check_length(bytes.len())? as u16;
    connection.write_all(&[&length.to_be_bytes()[..], bytes].concat()).await?;
    connection.flush().await
}

async fn read_frame(connection: &mut Connection) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; check_length(connection.read_u16().await?.into())?];
    connection.read_exact(&mut bytes).await?;
    Ok(bytes)
}

fn check_length(length: usize) -> io::Result<usize> {
    if length <= MAX_RELAY_HEADER_BYTES { Ok(length) } else { Err(io::Error::other("the relay header is too large")) }
}

/// Rejects a caller whom this broker would treat more generously than one of the two admin ports does. Nodes disagree
/// about security for a moment while a cluster is being secured.
pub(crate) fn check_access(
    access: RelayAccess,
    is_admin_locked: bool,
    has_authorizer: bool,
) -> Result<(), &'static str> {
    match access {
        // A value that this broker does not know is decoded as this variant.
        RelayAccess::Unspecified => Err("the broker does not know this kind of caller"),
        // The caller has proved nothing, and would get full access to a broker that is already locked.
        RelayAccess::Open if is_admin_locked => Err("the broker requires credentials, but this admin port does not"),
        // The admin port leaves the ACL checks of relayed requests to the broker, which would make none.
        RelayAccess::Acls if !has_authorizer => Err("this admin port enforces ACLs, but the broker does not"),
        // Only the schema registry's leader serves such callers, and it checks them itself.
        RelayAccess::Client => Err("the broker accepts no relayed connection from a schema registry client"),
        RelayAccess::Open | RelayAccess::Acls | RelayAccess::Login | RelayAccess::Token => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_callers_when_the_nodes_disagree_about_security() {
        let admitted = |is_locked, has_authorizer| {
            let all = (0..=5).map(|access| RelayHeader { access, ..RelayHeader::default() }.access());
            all.filter(|access| check_access(*access, is_locked, has_authorizer).is_ok()).collect::<Vec<_>>()
        };
        assert_eq!(admitted(false, false), [RelayAccess::Login, RelayAccess::Token, RelayAccess::Open]);
        assert_eq!(admitted(true, true), [RelayAccess::Acls, RelayAccess::Login, RelayAccess::Token]);
        assert!(check_access(RelayAccess::Client, true, true).is_err());
    }
}
