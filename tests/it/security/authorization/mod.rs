//! Sends the requests of `requests.toml`, which cover every version of every API, as users with limited permissions.
//!
//! - `parity.rs` compares the responses with those of Apache Kafka.
//! - `isolation.rs` checks that the responses do not depend on resources that the user may not see.
//!
//! A user is named after its permissions, as in `group.read-topic.read`. They apply to the cluster, or to the names
//! that start with `own_`. A permission that starts with `no.` is a `DENY`.

mod codec;
mod isolation;
mod parity;

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::path::PathBuf;

use bytes::Bytes;
use dohle::kafka_wire::messages::sasl_authenticate::SaslAuthenticateRequest;
use dohle::kafka_wire::messages::sasl_handshake::SaslHandshakeRequest;
use dohle::kafka_wire::{ApiKey, ErrorCode};
use dohle::metadata::acls::{CLUSTER_NAME, Effect, Operation, PatternType, ResourceType};
use serde_json::{Map, Value, json};

use self::codec::Codec;
use crate::cluster::Cluster;
use crate::kafka_api::WireClient;
use crate::process::poll_until;

const ROOT: &str = "root";
const NOBODY: &str = "nobody";
const OBSERVER: &str = "topic.describe-group.describe-txn.describe";
const TENANT: &str = "topic.all-group.all-txn.all";
const PASSWORD: &str = "secret";

/// The names that `EACH` stands for in `requests.toml`.
const EACH: &str = "own_present|own_absent|hidden|hidden_absent";

const SETTINGS: &[&str] = &[
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "sasl.enabled.mechanisms=PLAIN",
    "num.partitions=1",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    // Records and group members must outlast the test.
    "log.retention.ms=-1",
    "group.consumer.session.timeout.ms=900000",
    "group.consumer.max.session.timeout.ms=900000",
];

/// One entry of `requests.toml`. That file explains the fields.
struct Case {
    name: String,
    api: ApiKey,
    versions: Vec<i16>,
    needs: Vec<String>,
    is_hidden: bool,
    repeat_before: Value,
    requests: Vec<Value>,
}

/// The contents of `requests.toml`.
struct Requests {
    setup: Vec<Case>,
    inspections: Vec<Case>,
    cases: Vec<Case>,
}

impl Case {
    fn parse(api: &str, name: &str, table: &Value) -> Self {
        let api = *ApiKey::ALL.iter().find(|key| key.name() == api).unwrap_or_else(|| panic!("unknown API {api}"));
        let mut fields = table.as_object().unwrap().clone();
        let mut take = |key: &str| fields.remove(key).unwrap_or_default();
        let [_, range, needs, hidden, repeat_before] = ["api", "versions", "needs", "hidden", "repeat"].map(&mut take);
        let range = range[0].as_i64().unwrap_or(0)..=range[1].as_i64().unwrap_or(i64::MAX);
        Self {
            name: format!("{api}.{name}"),
            api,
            versions: api.entry().versions.iter().filter(|version| range.contains(&i64::from(*version))).collect(),
            needs: needs.as_str().unwrap_or_default().split_whitespace().map(str::to_owned).collect(),
            is_hidden: hidden == true,
            repeat_before,
            requests: expand(&fields.into()),
        }
    }

    fn last_version(&self) -> i16 {
        *self.versions.last().unwrap()
    }
}

impl Requests {
    fn read() -> Self {
        let text = std::fs::read_to_string(path("requests.toml")).unwrap().replace("EACH", EACH);
        let mut tables: BTreeMap<String, Value> = toml::from_str(&text).unwrap();
        let [setup, inspections] = ["setup", "inspect"].map(|list| {
            let steps = tables.remove(list).unwrap();
            let parse = |step: &Value| Case::parse(step["api"].as_str().unwrap(), list, step);
            steps.as_array().unwrap().iter().map(parse).collect::<Vec<_>>()
        });
        let mut cases = Vec::new();
        for (api, named) in &tables {
            cases.extend(named.as_object().unwrap().iter().map(|(name, table)| Case::parse(api, name, table)));
        }
        cases.sort_by(|a, b| a.name.cmp(&b.name));
        Self { setup, inspections, cases }
    }
}

fn path(file: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/it/security/authorization", file].iter().collect()
}

/// Expands alternatives such as `a|b`. They repeat the nearest enclosing array element, or else the whole request.
fn expand(value: &Value) -> Vec<Value> {
    match value {
        Value::String(text) => text.split('|').map(Value::from).collect(),
        Value::Array(items) => vec![items.iter().flat_map(expand).collect()],
        Value::Object(fields) => fields.iter().fold(vec![json!({})], |objects, (name, field)| {
            let mut expanded = Vec::new();
            for object in &objects {
                for alternative in expand(field) {
                    let mut object = object.clone();
                    object[name] = alternative;
                    expanded.push(object);
                }
            }
            expanded
        }),
        other => vec![other.clone()],
    }
}

/// Calls `visit` with every object in `value`, including `value` itself.
fn visit_objects(value: &mut Value, visit: &mut impl FnMut(&mut Map<String, Value>)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| visit_objects(item, visit)),
        Value::Object(fields) => {
            visit(fields);
            fields.values_mut().for_each(|field| visit_objects(field, visit));
        }
        _ => {}
    }
}

/// Returns the ACLs that a user's name stands for.
fn acls_of(user: &str) -> impl Iterator<Item = Value> {
    user.split('-').filter_map(move |permission| {
        let (effect, permission) =
            permission.strip_prefix("no.").map_or((Effect::Allow, permission), |rest| (Effect::Deny, rest));
        let (resource, operation) = permission.split_once('.')?;
        let (resource_type, pattern_type, name) = match resource {
            "topic" => (ResourceType::Topic, PatternType::Prefixed, "own_"),
            "group" => (ResourceType::Group, PatternType::Prefixed, "own_"),
            "txn" => (ResourceType::TransactionalId, PatternType::Prefixed, "own_"),
            "cluster" => (ResourceType::Cluster, PatternType::Literal, CLUSTER_NAME),
            other => panic!("unknown resource type {other}"),
        };
        let operation = Operation::VALUES.iter().find(|it| it.name().eq_ignore_ascii_case(operation)).unwrap();
        Some(json!({
            "resource_type": resource_type.code(), "resource_pattern_type": pattern_type.code(), "resource_name": name,
            "principal": format!("User:{user}"), "host": "*",
            "operation": operation.code(), "permission_type": effect.code(),
        }))
    })
}

/// A response, as received and decoded. Both parts are empty if the server closed the connection instead.
#[derive(Default, PartialEq, Debug)]
struct Response {
    frame: Bytes,
    fields: Value,
}

/// A single node of Dohle or Kafka, with one connection for each user.
struct TestNode {
    cluster: Cluster,
    connections: BTreeMap<String, WireClient>,
    /// The ids of the topics that a request has created or named.
    topic_ids: BTreeMap<String, Value>,
    /// The first producer id that was assigned to each transactional id.
    producer_ids: BTreeMap<String, Value>,
    /// The last number that was used for `UNIQUE` in a name.
    unique_number: usize,
}

impl TestNode {
    /// Starts a node on which `users` can log in, and creates their ACLs.
    fn start(users: &BTreeSet<String>, settings: &[&str]) -> Self {
        let passwords = users.iter().map(|user| format!(" user_{user}=\"{PASSWORD}\"")).collect::<Vec<_>>().concat();
        let jaas = format!(
            "listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
             required username=\"{ROOT}\" password=\"{PASSWORD}\" user_{ROOT}=\"{PASSWORD}\"{passwords};"
        );
        let cluster = Cluster::spawn(1, &[SETTINGS, settings, &[jaas.as_str()]].concat());
        let (connections, topic_ids, producer_ids) = Default::default();
        let mut node = Self { cluster, connections, topic_ids, producer_ids, unique_number: 0 };
        node.wait_for_login();
        let creations: Vec<Value> = users.iter().flat_map(|user| acls_of(user)).collect();
        node.set_up(&Case::parse("CreateAcls", "setup", &json!({ "creations": creations })));
        node
    }

    fn wait_for_login(&mut self) {
        let address = self.cluster.kafka(1).to_owned();
        let is_ready = || TcpStream::connect(&address).is_ok() && login(&address, ROOT).is_some();
        self.cluster.wait_until("a client can log in", is_ready);
    }

    /// Sends each request of a setup step as the super user, and repeats it until it succeeds.
    fn set_up(&mut self, step: &Case) -> Vec<Response> {
        let has_succeeded = |response: &Response| {
            let mut is_ok = !response.frame.is_empty();
            visit_objects(&mut response.fields.clone(), &mut |fields| {
                is_ok &= fields.iter().all(|(name, value)| !name.ends_with("error_code") || *value == "NONE");
            });
            is_ok
        };
        let mut responses = Vec::new();
        for request in &step.requests {
            let send = || self.send(ROOT, step.api, step.last_version(), request);
            responses.push(poll_until(&format!("{} succeeds", step.name), send, has_succeeded));
        }
        responses
    }

    /// Sends the requests of a case. First repeats those steps of `setup` that recreate what the case deletes.
    fn run(&mut self, setup: &[&Case], case: &Case, user: &str, version: i16) -> Vec<Response> {
        for step in setup.iter().filter(|step| step.repeat_before == case.api.name()) {
            step.requests.iter().for_each(|request| _ = self.send(ROOT, step.api, step.last_version(), request));
        }
        case.requests.iter().map(|request| self.send(user, case.api, version, request)).collect()
    }

    fn send(&mut self, user: &str, api: ApiKey, version: i16, request: &Value) -> Response {
        let (codec, request) = (Codec::new(api, version), self.resolve_names(request.clone()));
        let mut wire = self.connections.remove(user).or_else(|| login(self.cluster.kafka(1), user)).unwrap();
        wire.send_frame(&codec.encode(&request)).unwrap();
        let Some(frame) = wire.receive() else { return Response::default() };
        // A SASL request may have started another login on the connection. After AddOffsetsToTxn, Dohle may close the
        // connection if the transaction does not end soon.
        if !matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate | ApiKey::AddOffsetsToTxn) {
            self.connections.insert(user.to_owned(), wire);
        }
        let fields = codec.decode(frame.clone());
        if user == ROOT {
            self.remember_ids(api, &request, &fields);
        }
        Response { frame, fields }
    }

    fn remember_ids(&mut self, api: ApiKey, request: &Value, response: &Value) {
        if api == ApiKey::CreateTopics {
            for topic in response["topics"].as_array().unwrap().iter().filter(|it| it["error_code"] == "NONE") {
                self.topic_ids.insert(topic["name"].as_str().unwrap().to_owned(), topic["topic_id"].clone());
            }
        } else if api == ApiKey::InitProducerId && response["error_code"] == "NONE" {
            let id = request["transactional_id"].as_str().unwrap_or_default().to_owned();
            self.producer_ids.entry(id).or_insert_with(|| response["producer_id"].clone());
        }
    }

    /// Replaces the names in topic id and producer id fields with ids. An unknown topic gets an unused id.
    fn resolve_names(&mut self, mut request: Value) -> Value {
        visit_objects(&mut request, &mut |fields| {
            for (field, value) in fields {
                let Some(name) = value.as_str().map(str::to_owned) else { continue };
                if field == "topic_id" {
                    let unused = format!("{:x}", 1000 + self.topic_ids.len());
                    *value = self.topic_ids.entry(name).or_insert(unused.into()).clone();
                } else if field.ends_with("producer_id") {
                    *value = self.producer_ids.get(&name).cloned().unwrap_or(json!(999_999));
                } else if name.ends_with("UNIQUE") {
                    self.unique_number += 1;
                    *value = name.replace("UNIQUE", &self.unique_number.to_string()).into();
                }
            }
        });
        request
    }
}

fn login(address: &str, user: &str) -> Option<WireClient> {
    let mut wire = WireClient::connect(address);
    wire.try_call(1, &SaslHandshakeRequest { mechanism: "PLAIN".into() })?;
    let auth_bytes = format!("\0{user}\0{PASSWORD}").into();
    let response = wire.try_call(1, &SaslAuthenticateRequest { auth_bytes, ..Default::default() })?;
    (response.error_code == ErrorCode::None).then_some(wire)
}
