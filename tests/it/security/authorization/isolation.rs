//! Checks that a user learns nothing about the resources that it may not see, and cannot change them.
//!
//! Two clusters start from copies of one data directory and use the same ports, so their ids and addresses are equal.
//! Only the first gets the hidden topics, groups, transactions, users and settings of `requests.toml`. Both must then
//! return the same bytes for every request on the Kafka port and the admin port.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use aws_lc_rs::pbkdf2;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BufMut, Bytes};
use dohle::grpc::admin::CreatedTopic;
use dohle::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialUpsertion,
};
use dohle::kafka_wire::{ApiKey, ErrorCode};
use futures_util::TryStreamExt;
use prost::Message;
use serde_json::{Value, json};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};

use super::{Case, EACH, NOBODY, OBSERVER, PASSWORD, ROOT, Requests, Response, TENANT, TestNode, login};

const USERS: [&str; 3] = [NOBODY, OBSERVER, TENANT];

/// A hidden topic that prevents the creation of `own_clash`. No request names it, so no response may.
const COLLIDING_TOPIC: &str = "own.clash";

/// The accepted leaks. Each entry has a part of a request's description, and the fields that may differ.
const LEAKS: &[(&str, &[&str])] = &[
    // A user who knows the id of a topic learns whether the topic exists.
    ("-by-id", &["error_code", "error_message"]),
    // A user who may create a topic learns whether another one differs from it only in `.` and `_`.
    (
        ".collision for topic.all",
        &["error_code", "error_message", "replies", "num_partitions", "replication_factor", "configs"],
    ),
    // These counters show how many changes and producers the cluster has had.
    ("ApiVersions.", &["finalized_features_epoch"]),
    ("InitProducerId.", &["producer_id"]),
    ("ListTransactions.", &["producer_id"]),
];

/// The fields that have a new random value in every run.
const RANDOM_FIELDS: &[(&str, &[&str])] = &[("CreateTopics.", &["topic_id"]), ("DeleteTopics.", &["topic_id"])];

#[test]
fn hidden_resources_do_not_affect_responses() {
    let requests = Requests::read();
    let settings =
        ["dohle.secure=true", "super.users=User:root", "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT"];
    let mut node = TestNode::start(&USERS.map(str::to_owned).into(), &settings);
    create_scram_users(&node);
    requests.setup.iter().filter(|step| !step.is_hidden).for_each(|step| _ = node.set_up(step));
    node.cluster.stop(1);
    let data = node.cluster.data_directory(1);
    let copy = data.with_extension("copy");
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    let topic_ids = node.topic_ids.clone();

    let with_hidden = observe(&mut node, &requests, true);
    node.cluster.kill(1);
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    node.topic_ids.extend(topic_ids);
    let without_hidden = observe(&mut node, &requests, false);

    assert_eq!(with_hidden.len(), without_hidden.len());
    let (mut failures, mut used) = (String::new(), BTreeSet::new());
    for ((what, first), (_, second)) in with_hidden.iter().zip(&without_hidden) {
        assert!(!first.fields.to_string().contains(COLLIDING_TOPIC), "{what} names a hidden topic: {}", first.fields);
        if first.frame != second.frame {
            let mut fields = BTreeSet::new();
            find_differences("", &first.fields, &second.fields, &mut fields);
            let exceptions = LEAKS.iter().chain(RANDOM_FIELDS).filter(|(case, _)| what.contains(case));
            let is_explained = !fields.is_empty();
            for (case, allowed) in exceptions {
                used.extend(allowed.iter().filter(|field| fields.remove(**field)).map(|_| *case));
            }
            if !is_explained || !fields.is_empty() {
                failures += &format!("{what} differs in {fields:?}:\n  {}\n  {}\n", first.fields, second.fields);
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
    LEAKS.iter().for_each(|(case, _)| assert!(used.contains(case), "{case} no longer leaks"));
}

/// Lets the users log in to the admin port, which checks passwords against SCRAM credentials.
fn create_scram_users(node: &TestNode) {
    let mut salted = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, 4096.try_into().unwrap(), b"salt", PASSWORD.as_bytes(), &mut salted);
    let upsertion = |name: &str| ScramCredentialUpsertion {
        name: name.into(),
        mechanism: 1,
        iterations: 4096,
        salt: "salt".into(),
        salted_password: salted.to_vec().into(),
        ..Default::default()
    };
    let request = AlterUserScramCredentialsRequest { upsertions: USERS.map(upsertion).into(), ..Default::default() };
    let response = login(node.cluster.kafka(1), ROOT).unwrap().call_latest(&request);
    assert!(response.results.iter().all(|result| result.error_code == ErrorCode::None), "{response:?}");
}

/// Starts the stopped node and sends all requests as each user. Returns the responses with their descriptions.
fn observe(node: &mut TestNode, requests: &Requests, has_hidden: bool) -> Vec<(String, Response)> {
    node.connections.clear();
    node.unique_number = 0;
    node.cluster.launch(1);
    node.cluster.wait_for_event(1, "node.ready");
    let setup: Vec<&Case> = requests.setup.iter().filter(|step| has_hidden || !step.is_hidden).collect();
    setup.iter().filter(|step| step.is_hidden).for_each(|step| _ = node.set_up(step));
    let inspect = |node: &mut TestNode| -> Vec<Value> {
        let steps = requests.inspections.iter().filter(|step| has_hidden || !step.is_hidden);
        steps.flat_map(|step| node.set_up(step)).map(|response| response.fields).collect()
    };
    let applied_index = |node: &mut TestNode| {
        let request = json!({ "client_software_name": "test", "client_software_version": "1" });
        node.send(ROOT, ApiKey::ApiVersions, 3, &request).fields["finalized_features_epoch"].as_i64().unwrap()
    };
    let (before, mut responses) = (inspect(node), Vec::new());
    let index = applied_index(node);
    for user in USERS {
        responses.extend(["livez", "readyz", "metrics"].map(|path| get(node.cluster.admin(1), user, path)));
        responses.extend(call_admin_methods(node.cluster.admin(1), user));
        for case in &requests.cases {
            for &version in &case.versions {
                let what = format!("{} for {user}, v{version}", case.name);
                responses.extend(node.run(&setup, case, user, version).into_iter().map(|it| (what.clone(), it)));
            }
        }
        if user != TENANT {
            assert_eq!(applied_index(node), index, "{user} has changed the metadata");
        }
        if has_hidden {
            assert_eq!(inspect(node), before, "{user} has changed a hidden resource");
        }
    }
    responses
}

/// Collects the names of the innermost fields in which two values differ.
fn find_differences(field: &str, first: &Value, second: &Value, found: &mut BTreeSet<String>) {
    match (first, second) {
        (Value::Object(first), Value::Object(second)) if first.keys().eq(second.keys()) => {
            first.iter().for_each(|(field, value)| find_differences(field, value, &second[field], found));
        }
        (Value::Array(first), Value::Array(second)) if first.len() == second.len() => {
            first.iter().zip(second).for_each(|(first, second)| find_differences(field, first, second, found));
        }
        _ => found.extend((first != second).then(|| field.to_owned())),
    }
}

/// Calls every method of the admin port, once with each of several messages.
#[tokio::main(flavor = "current_thread")]
async fn call_admin_methods(address: &str, user: &str) -> Vec<(String, Response)> {
    // Every request that names a topic has the name in field 1. Field 5 makes Topics/Create only validate the topic.
    let named = |name: &str| [&[0x0a, name.len() as u8][..], name.as_bytes(), &[0x28, 1][..]].concat();
    let mut messages = vec![("empty", Vec::new()), ("internal", vec![0x08, 1]), ("collision", named("own_clash"))];
    messages.extend(EACH.split('|').map(|name| (name, named(name))));
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    let mut channel = endpoint.connect_lazy();
    let (mut service, mut responses) = ("", Vec::new());
    for line in include_str!("../../../../proto/admin.proto").lines() {
        let method = match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
            ["service", name, ..] => {
                // The node's HTTP/2 library closes a connection after about 280 small bodies have arrived for calls
                // that were already rejected. That happens on a busy machine, so each service gets a new connection.
                channel = endpoint.connect_lazy();
                service = name;
                continue;
            }
            ["rpc", name, ..] => format!("{service}/{name}"),
            _ => continue,
        };
        for (name, message) in &messages {
            let is_needed_later = method == "Topics/Delete" && *name == "own_present";
            let message = if is_needed_later { named("own_doomed") } else { message.clone() };
            let fields = match call(channel.clone(), user, &method, message).await {
                Ok(mut replies) => {
                    if method == "Topics/Create" {
                        // The id of a new topic is random.
                        let topic = CreatedTopic::decode(replies[0].clone()).unwrap();
                        replies[0] = CreatedTopic { topic_id: String::new(), ..topic }.encode_to_vec().into();
                    }
                    replies.iter_mut().for_each(|reply| clear_counters(&method, reply));
                    json!({ "error_code": "Ok", "error_message": "", "replies": format!("{replies:?}") })
                }
                Err(status) => {
                    assert_ne!(status.code(), tonic::Code::Unauthenticated, "{user} cannot log in: {status}");
                    let code = format!("{:?}", status.code());
                    json!({ "error_code": code, "error_message": status.message(), "replies": "[]" })
                }
            };
            let frame = fields.to_string().into();
            responses.push((format!("{method}.{name} for {user}"), Response { frame, fields }));
        }
    }
    let (_, list) = responses.iter().find(|(what, _)| what.starts_with("Topics/List.empty")).unwrap();
    assert_eq!(list.fields.to_string().contains("own_present"), user != NOBODY, "{user} got {}", list.fields);
    responses
}

/// Clears the fields of a group's or transaction's description that depend on the time, and the producer id.
fn clear_counters(method: &str, reply: &mut Bytes) {
    use dohle::grpc::admin::{GroupDetails, TransactionDetails, TransactionSummary};

    let clear = |summary| TransactionSummary { producer_id: 0, duration_ms: None, start_time_ms: None, ..summary };
    let encoded = match method {
        "Explain/Topic" | "Explain/Partition" | "Explain/Setting" => {
            let mut explanation = dohle::grpc::admin::Explanation::decode(reply.clone()).unwrap();
            let is_time = |word: &&str| word.starts_with("20") && word.contains('Z');
            for finding in &mut explanation.findings {
                finding.timestamp_ms = None;
                finding.sentence = finding.sentence.split(' ').filter(|word| !is_time(word)).collect();
            }
            explanation.encode_to_vec()
        }
        "Topics/Delete" => {
            let deleted = dohle::grpc::admin::DeletedTopic::decode(reply.clone()).unwrap();
            let restorable_until_ms = deleted.restorable_until_ms.map(|_| 0);
            dohle::grpc::admin::DeletedTopic { restorable_until_ms, ..deleted }.encode_to_vec()
        }
        "Metadata/Log" | "Metadata/Diff" => {
            let mut log = dohle::grpc::admin::MetadataLogReply::decode(reply.clone()).unwrap();
            log.range = log.range.map(|_| Default::default());
            log.entry.iter_mut().for_each(clear_log_entry);
            log.encode_to_vec()
        }
        "Metadata/At" => {
            let state = dohle::grpc::admin::MetadataState::decode(reply.clone()).unwrap();
            dohle::grpc::admin::MetadataState { range: None, index: 0, ..state }.encode_to_vec()
        }
        "Groups/Describe" => {
            let mut group = GroupDetails::decode(reply.clone()).unwrap();
            group.partitions.iter_mut().for_each(|partition| partition.lag_seconds = partition.lag_seconds.map(|_| 0));
            group.encode_to_vec()
        }
        "Transactions/List" | "Transactions/Abort" => {
            clear(TransactionSummary::decode(reply.clone()).unwrap()).encode_to_vec()
        }
        "Transactions/Describe" => {
            let details = TransactionDetails::decode(reply.clone()).unwrap();
            let (summary, waiting_for) = (details.summary.clone().map(clear), String::new());
            TransactionDetails { summary, waiting_for, start_time: None, ..details }.encode_to_vec()
        }
        _ => return,
    };
    *reply = encoded.into();
}

/// Clears the times of a history entry, and its indexes, which `finalized_features_epoch` reveals as well.
fn clear_log_entry(entry: &mut dohle::grpc::admin::MetadataLogEntry) {
    (entry.index, entry.last_index, entry.timestamp_ms) = (0, 0, 0);
    let time = regex::Regex::new("restored until [0-9: -]+").unwrap();
    entry.summary = time.replace_all(&entry.summary, "restorable").into_owned();
    for event in &mut entry.changes {
        (event.applied_index, event.timestamp_ms) = (0, 0);
        event.sentence = time.replace_all(&event.sentence, "restorable").into_owned();
        if let Some(dohle::grpc::admin::event::Kind::TopicChanged(change)) = &mut event.kind {
            change.restorable_until_ms = change.restorable_until_ms.map(|_| 0);
        }
    }
}

/// Requests an HTTP path of the admin port. The response's headers are omitted, because they include the date.
fn get(address: &str, user: &str, path: &str) -> (String, Response) {
    let (mut stream, mut text) = (TcpStream::connect(address).unwrap(), String::new());
    write!(stream, "GET /{path} HTTP/1.1\r\nConnection: close\r\nAuthorization: {}\r\n\r\n", credentials(user))
        .unwrap();
    stream.read_to_string(&mut text).unwrap();
    let fields = json!({ "status": text.lines().next(), "body": text.split_once("\r\n\r\n").unwrap().1 });
    (format!("/{path} for {user}"), Response { frame: fields.to_string().into(), fields })
}

fn credentials(user: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{PASSWORD}")))
}

async fn call(channel: Channel, user: &str, method: &str, message: Vec<u8>) -> Result<Vec<Bytes>, Status> {
    let (mut client, mut request) = (tonic::client::Grpc::new(channel), tonic::Request::new(message));
    request.metadata_mut().insert("authorization", credentials(user).parse().unwrap());
    client.ready().await.unwrap();
    let path = format!("/dohle.admin.v1.{method}").parse().unwrap();
    client.server_streaming(request, path, RawCodec).await?.into_inner().try_collect().await
}

/// A gRPC codec that passes messages through as bytes.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
