//! Records the clients of `PLAINTEXT` listeners, so that an operator knows who must still move to TLS.
//!
//! A connection is recorded once, at its first request. This also happens in an open cluster, because connections can
//! be much older than the decision to secure it. The anonymous callers of the schema registry and of `/metrics` have
//! lists of the same kind, in which each request is recorded.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::base::sync::Mutex;
use crate::kafka_wire::RequestHeader;

/// Combinations of client id and address that a broker remembers for plaintext clients, and the length of each id.
const MAX_PLAINTEXT_CLIENTS: usize = 1000;
const MAX_PLAINTEXT_CLIENT_ID_CHARS: usize = 100;

/// How long a client is still listed after it has disconnected. Some clients connect only briefly.
const RETENTION: Duration = Duration::from_secs(60);

/// The placeholder client id under which further plaintext clients are counted once the broker lists
/// `MAX_PLAINTEXT_CLIENTS` of them.
const OVERFLOW_ID: &str = "(others)";

/// A client that uses plaintext now, or did so within the last minute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlaintextClient {
    /// The client id, shortened and with control characters escaped.
    pub client_id: String,
    pub address: IpAddr,
    /// The number of open connections, which is 0 if the client has disconnected.
    pub connections: usize,
}

/// The plaintext clients of a broker. Clones share the list.
#[derive(Clone, Default)]
pub(crate) struct PlaintextClients(Arc<Mutex<BTreeMap<ClientKey, Usage>>>);

type ClientKey = (String, IpAddr);

struct Usage {
    connections: usize,
    last_seen: Instant,
}

/// A guard that counts one open connection in the broker's list of plaintext clients. Dropping it records that the
/// connection has closed.
pub(crate) struct PlaintextConnection {
    clients: PlaintextClients,
    address: IpAddr,
    key: Option<ClientKey>,
}

impl PlaintextClients {
    pub fn track(&self, address: IpAddr) -> PlaintextConnection {
        PlaintextConnection { clients: self.clone(), address: address.to_canonical(), key: None }
    }

    pub fn list(&self) -> Vec<PlaintextClient> {
        let mut clients = self.lock();
        clients.retain(|_, usage| usage.connections > 0 || usage.last_seen.elapsed() < RETENTION);
        let describe = |((client_id, address), usage): (&ClientKey, &Usage)| PlaintextClient {
            client_id: client_id.clone(),
            address: *address,
            connections: usage.connections,
        };
        clients.iter().map(describe).collect()
    }

    /// Lists the sender of a single HTTP request, as if it had connected and left again.
    pub fn record_request(&self, client_id: &str, address: IpAddr) {
        self.track(address).identify(client_id);
    }

    /// Counts a plaintext connection, and returns the client id and address under which it was counted. These are
    /// placeholders if the list of clients is full.
    fn add(&self, mut key: ClientKey) -> ClientKey {
        let mut clients = self.lock();
        if clients.len() >= MAX_PLAINTEXT_CLIENTS && !clients.contains_key(&key) {
            match clients.iter().find(|(_, usage)| usage.connections == 0).map(|(key, _)| key.clone()) {
                Some(disconnected) => drop(clients.remove(&disconnected)),
                None => key = (OVERFLOW_ID.to_owned(), Ipv4Addr::UNSPECIFIED.into()),
            }
        }
        clients.entry(key.clone()).or_insert(Usage { connections: 0, last_seen: Instant::now() }).connections += 1;
        key
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ClientKey, Usage>> {
        self.0.lock()
    }
}

impl PlaintextConnection {
    /// Adds the client to the broker's list of plaintext clients if `frame` is the connection's first request.
    pub fn on_request(&mut self, frame: &Bytes) {
        if self.key.is_none() {
            let client_id = RequestHeader::decode(frame.clone()).ok().and_then(|(header, _)| header.client_id);
            self.identify(client_id.as_deref().unwrap_or_default());
        }
    }

    fn identify(&mut self, client_id: &str) {
        let client_id = client_id.escape_debug().take(MAX_PLAINTEXT_CLIENT_ID_CHARS).collect();
        self.key = Some(self.clients.add((client_id, self.address)));
    }
}

impl Drop for PlaintextConnection {
    fn drop(&mut self) {
        let Some(key) = &self.key else { return };
        if let Some(usage) = self.clients.lock().get_mut(key) {
            *usage = Usage { connections: usage.connections - 1, last_seen: Instant::now() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(clients: &PlaintextClients, client_id: &str) -> PlaintextConnection {
        let mut frame = vec![0, 18, 0, 0, 0, 0, 0, 1, 0, u8::try_from(client_id.len()).unwrap()]; // ApiVersions v0
        frame.extend(client_id.as_bytes());
        let mut connection = clients.track(Ipv4Addr::LOCALHOST.into());
        (0..2).for_each(|_| connection.on_request(&frame.clone().into()));
        connection
    }

    #[test]
    fn counts_each_connection_once_and_remembers_closed_ones() {
        let clients = PlaintextClients::default();
        let _open = [connect(&clients, "billing"), connect(&clients, "billing")];
        drop(connect(&clients, "cron\n"));
        let counts: Vec<_> = clients.list().into_iter().map(|client| (client.client_id, client.connections)).collect();
        assert_eq!(counts, [("billing".to_owned(), 2), ("cron\\n".to_owned(), 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn http_callers_are_bounded_and_expire() {
        let clients = PlaintextClients::default();
        for index in 0..2 * MAX_PLAINTEXT_CLIENTS {
            clients.record_request(&format!("{index}{}", "x".repeat(500)), Ipv4Addr::LOCALHOST.into());
        }
        let listed = clients.list();
        assert_eq!(listed.len(), MAX_PLAINTEXT_CLIENTS);
        assert!(listed.iter().all(|client| client.client_id.len() == MAX_PLAINTEXT_CLIENT_ID_CHARS), "{listed:?}");
        tokio::time::advance(RETENTION).await;
        assert_eq!(clients.list().len(), 0);
    }

    #[test]
    fn full_list_still_counts_every_connection() {
        let clients = PlaintextClients::default();
        let open: Vec<_> = (0..2 * MAX_PLAINTEXT_CLIENTS).map(|index| connect(&clients, &index.to_string())).collect();
        assert_eq!(clients.list().len(), MAX_PLAINTEXT_CLIENTS + 1);
        assert_eq!(clients.list().iter().map(|client| client.connections).sum::<usize>(), open.len());
    }
}
