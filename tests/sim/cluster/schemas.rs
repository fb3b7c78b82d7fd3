//! Registers and permanently deletes schemas through the registry ports of all nodes, and checks these invariants:
//!
//! - No id is given to two schemas, even after the first one was deleted and compacted away.
//! - No node responds to an acknowledged id with another schema, or with 404 unless the schema was deleted. This is
//!   checked right after the registration, at random later times, and for all ids after the faults end.

use std::collections::BTreeMap;
use std::time::Duration;

use dohle::base::network::Network;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::node::{NAMES, REGISTRY_PORT};
use super::{Cluster, Phase};
use crate::world::Machine;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The numbers of acknowledged registrations and deletions without which a run does not converge.
const MIN_REGISTERED: usize = 30;
const MIN_DELETED: u64 = 5;

/// The acknowledged results of the clients that use the registry.
#[derive(Default)]
pub struct SchemaHistory {
    /// The name of the schema that each id was given to.
    pub names: BTreeMap<i64, String>,
    pub deleted: u64,
    /// Whether the clients have yet to finish their last lookups.
    pub is_running: bool,
}

/// Runs one client for each node until the faults end. Does nothing if the plan has no registry.
pub async fn register_and_delete(cluster: &Cluster, machine: &Machine, rng: SharedRng) {
    if !cluster.workload.has_schema_registry {
        return;
    }
    let network = machine.boot_process().network;
    cluster.schemas().is_running = true;
    let client = |node| RegistryClient { cluster, network: &*network, rng: rng.fork(), node };
    join_all(NAMES.map(|node| client(node).run())).await;
    cluster.schemas().is_running = false;
}

struct RegistryClient<'a> {
    cluster: &'a Cluster,
    network: &'a dyn Network,
    rng: SharedRng,
    /// The node that gets this client's registrations and deletions.
    node: &'static str,
}

/// An acknowledged schema. Its name is unique, and is also the name of its subject.
struct Registered {
    id: i64,
    name: String,
    /// Whether a deletion was sent, whatever its outcome.
    may_be_deleted: bool,
}

impl RegistryClient<'_> {
    async fn run(self) {
        let (mut schemas, mut attempt) = (Vec::new(), 0);
        while self.needs_more() {
            sleep(Duration::from_millis(self.rng.between(1, 800))).await;
            attempt += 1;
            let Some(mut schema) = self.register(format!("{}_{attempt}", self.node)).await else { continue };
            join_all(NAMES.map(|node| self.look_up(node, &schema))).await;
            // The newest schema often has the highest id, which the registry must not give out again.
            if self.rng.chance(50) {
                schema.may_be_deleted = true;
                self.delete(&schema.name).await;
            }
            schemas.push(schema);
            let (node, earlier) = (*self.rng.pick(&NAMES), self.rng.pick(&schemas));
            self.look_up(node, earlier).await;
        }
        for schema in &schemas {
            join_all(NAMES.map(|node| self.look_up_with_retries(node, schema))).await;
        }
    }

    fn needs_more(&self) -> bool {
        let (phase, history) = (self.cluster.phase(), self.cluster.schemas());
        let is_short = history.names.len() < MIN_REGISTERED || history.deleted < MIN_DELETED;
        phase <= Phase::Recovery || is_short && phase != Phase::Done
    }

    async fn register(&self, name: String) -> Option<Registered> {
        let (line, body) = build_registration(&name);
        let (status, response) = self.request(self.node, &line, &body).await?;
        let Some(id) = response["id"].as_i64() else {
            self.cluster.report_violation(format!("{} rejected schema {name}: {status} {response}", self.node));
            return None;
        };
        let earlier = self.cluster.schemas().names.insert(id, name.clone());
        if let Some(earlier) = earlier {
            self.cluster.report_violation(format!("schema id {id} was given to both {earlier} and {name}"));
        }
        Some(Registered { id, name, may_be_deleted: false })
    }

    async fn delete(&self, subject: &str) {
        self.request(self.node, &format!("DELETE /subjects/{subject}"), "").await;
        let response = self.request(self.node, &format!("DELETE /subjects/{subject}?permanent=true"), "").await;
        self.cluster.schemas().deleted += u64::from(matches!(response, Some((200, _))));
    }

    async fn look_up_with_retries(&self, node: &str, schema: &Registered) {
        let is_excused = || self.cluster.excused().is_some_and(|host| NAMES[host] == node);
        while !is_excused() && !self.look_up(node, schema).await && self.cluster.phase() != Phase::Done {
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Checks a node's response for the schema's id. Returns false if the node or the registry is unavailable.
    async fn look_up(&self, node: &str, Registered { id, name, may_be_deleted }: &Registered) -> bool {
        let Some((status, response)) = self.request(node, &format!("GET /schemas/ids/{id}"), "").await else {
            return false;
        };
        let found = response["schema"].as_str().and_then(|text| serde_json::from_str::<Value>(text).ok());
        let is_valid = found.map_or(status == 404 && *may_be_deleted, |found| found["name"] == *name);
        if !is_valid {
            self.cluster.report_violation(format!("{node} returned {status} {response} for id {id} of schema {name}"));
        }
        true
    }

    async fn request(&self, node: &str, line: &str, body: &str) -> Option<(u16, Value)> {
        send_request(self.network, &self.cluster.trace, node, line, body).await
    }
}

/// Returns the request line and the body that register a schema called `name`, in a subject with the same name.
pub fn build_registration(name: &str) -> (String, String) {
    let schema = json!({ "type": "fixed", "name": name, "size": 1 });
    (format!("POST /subjects/{name}/versions"), json!({ "schema": schema.to_string() }).to_string())
}

/// Sends a request on a new connection. Returns `None` after a network error, a timeout or a 5xx status.
pub async fn send_request(
    network: &dyn Network,
    trace: &Trace,
    node: &str,
    line: &str,
    body: &str,
) -> Option<(u16, Value)> {
    let exchange = async {
        let address = format!("{node}:{REGISTRY_PORT}");
        let mut stream = network.connect(&address).await.ok()?;
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let request = format!("{line} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse::<u16>().ok()?, serde_json::from_str::<Value>(body).ok()?))
    };
    let response = timeout(REQUEST_TIMEOUT, exchange).await.ok().flatten();
    let outcome = response.as_ref().map_or("nothing".to_owned(), |(status, body)| format!("{status} {body}"));
    trace.with_source("schemas").event(format_args!("{line} on {node} returned {outcome}"));
    response.filter(|(status, _)| *status < 500)
}
