//! Tests of a locked admin port, and of the credentials that commands and `dohle bench` use.

mod budget;
mod dry_runs;
mod findings;
mod floods;
mod history;
mod limits;
mod token_tls;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dohle::grpc::Streaming;
use dohle::grpc::admin::events_client::EventsClient;
use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::topics_client::TopicsClient;
use dohle::grpc::admin::{
    DeleteTopicRequest, DeletedTopic, Event, ListTopicsRequest, ProduceRecordsRequest, TopicRecord, WatchRequest,
};
use futures_util::{StreamExt, stream};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::certificates::TestCa;
use crate::cluster::free_address;
use crate::harness;
use crate::process::{DOHLE, Server, TIMEOUT, eventually, http_text, poll_until, with_timeout};

const SECURE: &str = "dohle.secure=true";

/// A single node, and a directory for its data and its clients' files.
pub(super) struct TestNode {
    pub server: Server,
    pub kafka: String,
    pub admin: String,
    dir: TempDir,
}

impl TestNode {
    pub fn start(settings: &[&str]) -> Self {
        Self::start_in(TempDir::new().unwrap(), settings)
    }

    fn start_in(dir: TempDir, settings: &[&str]) -> Self {
        Self::start_with_log_level(dir, settings, "info")
    }

    /// Starts a node. `{dir}` in a setting is replaced by the directory.
    pub fn start_with_log_level(dir: TempDir, settings: &[&str], level: &str) -> Self {
        harness::acquire_process_permit();
        let (kafka, admin) = (free_address(), free_address());
        let mut command = Command::new(DOHLE);
        command.env_clear().current_dir(dir.path()).args(["server", "--log", "json", "--data-dir", "data"]);
        command.args(["--listen", &kafka, "--peer-listen", &free_address(), "--admin-listen", &admin]);
        command.args(["--log-level", level]);
        for setting in settings {
            command.args(["--set", &setting.replace("{dir}", dir.path().to_str().unwrap())]);
        }
        let mut server = Server::start("node", &mut command);
        server.wait_for_event("node.ready");
        Self { server, kafka, admin, dir }
    }

    pub fn read_bytes(&self, file: &str) -> Vec<u8> {
        std::fs::read(self.dir.path().join(file)).unwrap()
    }

    pub fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(file)).unwrap()
    }

    pub fn write(&self, file: &str, text: &str) {
        std::fs::write(self.dir.path().join(file), text).unwrap();
    }

    /// Runs a command with the given environment. Returns its output, or its error message.
    fn run(&self, environment: &[(&str, &str)], args: &str) -> Result<String, String> {
        let mut command = with_timeout(DOHLE);
        command.env_clear().env("DOHLE_ADMIN", &self.admin).envs(environment.iter().copied());
        let output = command.current_dir(self.dir.path()).args(args.split(' ')).stdin(Stdio::null()).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// Runs a command that finds the node's data directory.
    #[track_caller]
    pub fn as_operator(&self, args: &str) -> String {
        self.run(&[("DOHLE_DATA_DIR", "data")], args).unwrap()
    }

    /// Runs a command with `<user>.properties`. The node's own credentials are within reach, and must not be used.
    pub fn as_user(&self, user: &str, args: &str) -> Result<String, String> {
        self.run(&[("DOHLE_DATA_DIR", "data")], &format!("{args} --command-config {user}.properties"))
    }

    /// Creates a user, and returns the value of an Authorization header for it.
    pub fn create_user(&self, user: &str) -> String {
        self.as_operator(&format!("user create {user} --client-properties {user}.properties"));
        self.basic(user)
    }

    fn basic(&self, user: &str) -> String {
        let properties = self.read(&format!("{user}.properties"));
        let password = properties.split("password=\"").nth(1).unwrap().split('"').next().unwrap();
        basic(user, password)
    }

    /// Sends a plaintext GET request, and returns the status code and the rest of the response.
    pub fn get(&self, path: &str, authorization: &str) -> (u16, String) {
        get(&self.admin, path, authorization)
    }

    pub async fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://{}", self.admin)).unwrap().connect().await.unwrap()
    }

    async fn watch(&self, authorization: &str) -> Streaming<Event> {
        let request = request(WatchRequest { follow: true }, authorization);
        EventsClient::new(self.channel().await).watch(request).await.unwrap().into_inner()
    }

    /// Starts a request to delete a topic. Returns a future that sends its body and waits for the response.
    async fn start_deletion(&self, name: &str, authorization: &str) -> impl Future<Output = Code> + use<> {
        let (mut client, (release, released)) = (tonic::client::Grpc::new(self.channel().await), oneshot::channel());
        let (started, has_started) = oneshot::channel();
        let message = DeleteTopicRequest { name: name.to_owned(), ..Default::default() };
        let body = stream::once(async move {
            started.send(()).unwrap();
            released.await.map(|()| message).unwrap()
        });
        let request = request(body.boxed(), authorization);
        let response = tokio::spawn(async move {
            client.ready().await.unwrap();
            let codec = tonic_prost::ProstCodec::<_, DeletedTopic>::default();
            client.client_streaming(request, "/dohle.admin.v1.Topics/Delete".parse().unwrap(), codec).await
        });
        has_started.await.unwrap();
        async move {
            let _ = release.send(()); // the server may have ended the request already
            response.await.unwrap().map_or_else(|status| status.code(), |_| Code::Ok)
        }
    }
}

/// Sends a plaintext GET request, and returns the status code and the whole response.
pub(super) fn get(address: &str, path: &str, authorization: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\nAuthorization: {authorization}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response)
}

pub(super) fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

pub(super) fn request<T>(message: T, authorization: &str) -> Request<T> {
    let mut request = Request::new(message);
    if !authorization.is_empty() {
        request.metadata_mut().insert("authorization", authorization.parse().unwrap());
    }
    request
}

/// Reads a stream until it fails. Returns the error, and the text of all events before it.
async fn read_until_error(mut events: Streaming<Event>) -> (Status, String) {
    let mut text = String::new();
    loop {
        match tokio::time::timeout(TIMEOUT, events.message()).await.expect("the stream should end") {
            Ok(event) => text += &format!("{:?}", event.expect("the stream should end with an error")),
            Err(status) => return (status, text),
        }
    }
}

#[track_caller]
fn assert_fails(result: Result<String, String>, expected: &str) {
    let message = result.unwrap_err();
    assert!(message.contains(expected), "expected {expected:?} in: {message}");
    assert!(message.contains("\nhint: ") || !expected.contains("permission"), "a denial should have a hint: {message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_health_probes_are_open() {
    let node = TestNode::start(&[SECURE]);
    node.as_operator("topic create payroll");
    assert_eq!(http_text(&node.admin, "/livez").unwrap(), (200, r#"{"status":"alive"}"#.to_owned()));
    assert_eq!(http_text(&node.admin, "/readyz").unwrap(), (200, r#"{"status":"ready"}"#.to_owned()));
    HealthClient::new(node.channel().await).check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(node.run(&[], "health").unwrap(), "ready\n");

    assert_eq!(http_text(&node.admin, "/metrics").unwrap().0, 401);
    assert_eq!(http_text(&node.admin, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo").unwrap().0, 401);
    for path in ["/metrics/", "/readyz/../metrics", "/dohle.admin.v1.Topics/Other"] {
        assert_eq!(http_text(&node.admin, path).unwrap().0, 404, "{path}");
    }
    let delete = TopicsClient::new(node.channel().await)
        .delete(DeleteTopicRequest { name: "payroll".into(), ..Default::default() })
        .await;
    assert_eq!(delete.unwrap_err().code(), Code::Unauthenticated);
    assert_fails(node.run(&[], "topic list"), "requires credentials\nhint: pass --command-config FILE");
    assert!(node.as_operator("topic list").contains("payroll"));
}

#[test]
fn passwords_and_the_token_are_checked_on_every_request() {
    use std::os::unix::fs::PermissionsExt;

    let mut node = TestNode::start(&[SECURE]);
    let token = node.read("data/admin.token");
    assert_eq!(node.dir.path().join("data/admin.token").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(node.get("/metrics", &format!("Bearer {token}")).0, 200);
    assert_eq!(node.get("/metrics", &format!("Bearer {}", &token[1..])).0, 401);
    node.server.wait_for_event("admin.login_failed");

    let old = node.create_user("alice");
    assert_eq!(node.get("/metrics", &old).0, 403);
    node.as_operator("acl grant alice --operation describe --cluster");
    let (status, metrics) = node.get("/metrics", &old);
    assert!(status == 200 && metrics.contains("\ndohle_admin_failed_logins_total 1\n"), "{metrics}");
    let body = |(status, text): (u16, String)| (status, text.split_once("\r\n\r\n").unwrap().1.to_owned());
    let wrong = body(node.get("/metrics", &basic("alice", "wrong")));
    assert_eq!(wrong, (401, "error: the user name or password is wrong\n".to_owned()));
    let started_at = Instant::now();
    assert_eq!(body(node.get("/metrics", &basic("nobody", "wrong"))), wrong);
    assert!(started_at.elapsed().as_millis() >= 100, "the rejection of an unknown user should be delayed");

    // Each password is in the cache when it is revoked.
    node.as_operator("user set-password alice --client-properties alice.properties");
    let new = node.basic("alice");
    assert_eq!([node.get("/metrics", &old).0, node.get("/metrics", &new).0], [401, 200]);
    node.as_operator("user delete alice");
    assert_eq!(node.get("/metrics", &new).0, 401);
    assert_fails(node.as_user("alice", "topic list"), "hint: check the credentials in alice.properties");

    node.server.stop(Signal::TERM);
    let node = TestNode::start_in(node.dir, &[SECURE]);
    assert_eq!(node.get("/metrics", &format!("Bearer {token}")).0, 401, "a restart should replace the token");
}

#[test]
fn a_user_sees_and_changes_only_what_the_acls_allow() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.as_operator("topic create orders --config retention.ms=123456");
    node.as_operator("topic create payroll");
    node.as_operator("acl grant alice --operation describe --topic orders");
    node.as_operator("acl grant alice --operation create,delete --topic alice- --prefix");
    let alice = |args: &str| node.as_user("alice", args);

    let topics = alice("topic list").unwrap();
    assert!(topics.contains("orders") && !topics.contains("payroll"), "{topics}");
    assert!(!alice("topic describe orders").unwrap().contains("123456"));
    assert_eq!(alice("metadata ls /brokers/topics").unwrap(), "orders\n");
    assert!(!alice("metadata get /config/topics/orders").unwrap().contains("123456"));
    assert_fails(alice("metadata get /brokers/topics/payroll"), "lacks the Describe permission");
    assert_fails(alice("metadata get /controller"), "permission on the cluster");
    node.as_operator("acl grant alice --operation describe-configs --topic orders");
    assert!(alice("topic describe orders").unwrap().contains("123456"));
    for command in ["describe", "create", "delete"] {
        let denial = |topic: &str| alice(&format!("topic {command} {topic}")).unwrap_err().replace(topic, "TOPIC");
        assert_eq!(denial("payroll"), denial("missing"), "the error should not reveal whether a topic exists");
        assert!(denial("payroll").contains("User:alice lacks the"));
    }
    assert_fails(alice("topic delete orders"), "lacks the Delete permission on topic orders");
    alice("topic create alice-1").unwrap();
    alice("topic delete alice-1").unwrap();
    alice("topic restore alice-1 --dry-run").unwrap();
    let rename = "topic restore alice-1 --as public --dry-run";
    assert_fails(alice(rename), "User:alice lacks the");
    assert_fails(alice("topic restore orders"), "lacks the Create permission on topic orders");
    assert_fails(alice("topic purge orders"), "lacks the Delete permission on topic orders");
    node.as_operator("acl grant alice --operation create --topic pay_roll");
    node.as_operator("topic create pay.roll");
    let collision = alice("topic create pay_roll").unwrap_err();
    assert!(collision.contains("collides with an existing topic") && !collision.contains("pay.roll"), "{collision}");
    node.as_operator("acl grant alice --operation describe --topic pay.roll");
    assert!(alice("topic create pay_roll").unwrap_err().contains("collides with existing topic: pay.roll"));

    for command in ["events --expand", "metadata log --all -o json", "metadata at now"] {
        let text = alice(command).unwrap();
        assert!(text.contains("orders") && !text.contains("payroll") && !text.contains("local-operator"), "{text}");
    }
    assert_fails(alice("metadata log --topic payroll"), "lacks the Describe permission");

    let nodes: Value = serde_json::from_str(&alice("node list -o json").unwrap()).unwrap();
    assert_eq!([&nodes[0]["node_id"], &nodes[0]["peer_address"]], [&json!(1), &json!("")]);
    for command in ["cluster status", "user list", "user create eve", "acl list", "node drain 1"] {
        assert_fails(alice(command), "permission on the cluster");
    }
    assert_fails(alice("acl grant alice --operation all --cluster"), "lacks the Alter permission on the cluster");
    node.as_operator("acl grant alice --operation all --cluster");
    eventually("alice gets the status", || alice("cluster status"));
    assert_fails(alice("metadata backup alice.backup"), "User:alice is not a super user");
    node.run(&[("DOHLE_COMMAND_CONFIG", "data/client.properties")], "metadata backup admin.backup").unwrap();
}

#[test]
fn explaining_a_group_needs_describe_on_that_group() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.as_operator("acl grant alice --operation describe --group billing");
    assert_fails(node.as_user("alice", "explain group payroll"), "lacks the Describe permission on group payroll");
    assert_fails(node.as_user("alice", "explain group billing"), "group billing does not exist");
}

#[test]
fn explanations_hide_other_topics_users_and_settings() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.as_operator("topic create orders");
    node.as_operator("topic create payroll");
    node.as_operator("topic alter orders --config retention.ms=60000");
    node.as_operator("acl grant alice --operation describe --topic orders");
    for args in ["cluster", "node 1", "topic payroll", "topic missing", "partition payroll-0", "partition missing-0"] {
        assert_fails(node.as_user("alice", &format!("explain {args}")), "lacks the Describe permission");
    }
    let text = node.as_user("alice", "explain topic orders").unwrap();
    assert!(text.contains(" by another user") && !text.contains("retention.ms") && !text.contains("127."), "{text}");
    for args in ["explain topic orders -o json", "explain partition orders-0 -o json"] {
        let text = node.as_user("alice", args).unwrap();
        assert!(!["User:", "127.", "retention.ms", "payroll"].iter().any(|it| text.contains(it)), "{text}");
    }
}

#[test]
fn settings_sizes_and_topic_changes_need_permissions() {
    let node = TestNode::start(&[SECURE]);
    node.create_user("alice");
    node.as_operator("topic create orders");
    node.as_operator("topic create payroll");
    node.as_operator("acl grant alice --operation describe --topic orders");
    let alice = |args: &str| node.as_user("alice", args);

    let top: Value = serde_json::from_str(&alice("top --once --interval 1s -o json").unwrap()).unwrap();
    let topics = top["topics"].as_array().unwrap();
    assert!(topics.len() == 1 && topics[0]["topic"] == "orders", "{top}");
    assert_fails(alice("top --once --topic payroll"), "lacks the Describe permission on topic payroll");
    let explain = || alice("config explain num.partitions").unwrap();
    poll_until("the denial is shown", explain, |text| text.contains("the local configuration only: User:alice lacks"));
    for (command, permission, grant) in [
        ("config get --topic orders", "DescribeConfigs", "describe-configs --topic orders"),
        ("topic alter orders --config retention.ms=1000", "AlterConfigs", "alter-configs --topic orders"),
        ("topic add-partitions orders --count 1 --dry-run", "Alter", "alter --topic orders"),
        ("topic trim orders --all", "Delete", "delete --topic orders"),
        ("config get --group billing", "DescribeConfigs", "describe-configs --group billing"),
        ("config get --node 1", "DescribeConfigs", "describe-configs --cluster"),
        ("config set log.retention.ms=1000", "AlterConfigs", "alter-configs --cluster"),
    ] {
        assert_fails(alice(command), &format!("User:alice lacks the {permission} permission"));
        node.as_operator(&format!("acl grant alice --operation {grant}"));
        alice(command).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_lists_hide_other_topics() {
    use dohle::grpc::admin::ListPartitionsRequest;
    use dohle::grpc::admin::partitions_client::PartitionsClient;

    let node = TestNode::start(&[SECURE]);
    let alice = node.create_user("alice");
    node.as_operator("topic create orders --partitions 1");
    node.as_operator("topic create payroll --partitions 1");
    node.as_operator("acl grant alice --operation read --topic orders");
    let mut client = PartitionsClient::new(node.channel().await);
    let list =
        |topic: Option<&str>| request(ListPartitionsRequest { topic: topic.map(Into::into), condition: 0 }, &alice);
    let listed = client.list(list(None)).await.unwrap().into_inner().map(|partition| partition.unwrap().topic);
    assert_eq!(listed.collect::<Vec<_>>().await, ["orders"]);
    assert_eq!(client.list(list(Some("payroll"))).await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_access_ends_open_requests() {
    let node = TestNode::start(&[SECURE]);
    let (alice, bob) = (node.create_user("alice"), node.create_user("bob"));
    node.as_operator("acl grant * --operation describe --cluster");
    node.as_operator("acl grant * --operation describe --topic *");
    node.as_operator("acl grant bob --operation delete --topic *");
    let (mut first, mut second) = (node.watch(&alice).await, node.watch(&bob).await);
    let deletion = node.start_deletion("earlier", &bob).await;
    node.as_operator("topic create earlier");
    for events in [&mut first, &mut second] {
        loop {
            let event = tokio::time::timeout(TIMEOUT, events.message()).await.expect("the event should arrive");
            if format!("{:?}", event.unwrap().expect("the stream should stay open")).contains("earlier") {
                break;
            }
        }
    }
    node.as_operator("acl deny alice --operation describe --cluster");
    node.as_operator("user delete bob");
    node.as_operator("topic create later");
    for (events, code) in [(first, Code::PermissionDenied), (second, Code::Unauthenticated)] {
        let (status, text) = read_until_error(events).await;
        assert!(status.code() == code && !text.contains("later"), "{status}: {text}");
    }
    assert_eq!(deletion.await, Code::Unauthenticated);
    assert!(node.as_operator("topic list").contains("earlier"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_authorized_again_if_the_acls_change_before_it_reaches_the_controller() {
    let node = TestNode::start(&[SECURE]);
    let alice = node.create_user("alice");
    node.as_operator("topic create allowed");
    node.as_operator("topic create revoked");
    node.as_operator("acl grant alice --operation delete --topic *");
    let (allowed, revoked) =
        (node.start_deletion("allowed", &alice).await, node.start_deletion("revoked", &alice).await);
    // The node admits both deletions while it serves this request, so their version of the ACLs becomes outdated.
    assert_eq!(node.get("/metrics", &alice).0, 403);
    node.as_operator("acl deny alice --operation delete --topic revoked");
    assert_eq!([allowed.await, revoked.await], [Code::Ok, Code::PermissionDenied]);
    let topics = node.as_operator("topic list");
    assert!(topics.contains("revoked") && !topics.contains("allowed"), "{topics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn locking_a_running_node_applies_to_open_requests_and_ignores_the_audit() {
    let node = TestNode::start(&[]);
    let alice = node.create_user("alice");
    node.as_operator("topic create earlier");
    let (events, mut client) = (node.watch("").await, TopicsClient::new(node.channel().await));
    let deletions = [node.start_deletion("earlier", "").await, node.start_deletion("earlier", &alice).await];
    node.as_operator("cluster secure");
    node.as_operator("topic create later");

    let (status, text) = read_until_error(events).await;
    assert!(status.code() == Code::Unauthenticated && !text.contains("later"), "{status}: {text}");
    for deletion in deletions {
        assert_eq!(deletion.await, Code::Unauthenticated);
    }
    let delete =
        |authorization| request(DeleteTopicRequest { name: "earlier".into(), ..Default::default() }, authorization);
    assert_eq!(client.delete(delete("")).await.unwrap_err().code(), Code::Unauthenticated);
    assert_eq!(client.delete(delete(&alice)).await.unwrap_err().code(), Code::PermissionDenied);
    assert!(node.as_operator("topic list").contains("earlier"));
    node.as_operator("group list");
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_authorize_a_relayed_request_with_the_address_of_its_caller() {
    let node = TestNode::start(&[SECURE]);
    let alice = node.create_user("alice");
    node.as_operator("topic create orders --partitions 1");
    node.as_operator("acl grant alice --operation write --topic orders --host 127.0.0.2");
    let produce_from = async |source: &str| {
        let endpoint = Endpoint::from_shared(format!("http://{}", node.admin)).unwrap();
        let channel = endpoint.local_address(Some(source.parse().unwrap())).connect().await.unwrap();
        let records = vec![TopicRecord::default()];
        let message = ProduceRecordsRequest { topic: "orders".into(), records, ..Default::default() };
        RecordsClient::new(channel).produce(request(message, &alice)).await
    };
    // The node connects to its broker from 127.0.0.1, which the ACL does not allow.
    assert_eq!(produce_from("127.0.0.1").await.unwrap_err().code(), Code::PermissionDenied);
    let produced = produce_from("127.0.0.2").await.unwrap().into_inner();
    assert_eq!(produced.records[0].offset, Some(0), "{produced:?}");
}

#[test]
fn group_and_transaction_commands_enforce_acls_during_an_audit() {
    use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

    let mut node = TestNode::start(&[]);
    node.as_operator("topic create orders --partitions 1");
    assert_fails(node.run(&[], "group describe billing"), "group billing does not exist");
    assert_fails(node.run(&[], "topic describe __consumer_offsets"), "does not exist");
    let mut config = rdkafka::ClientConfig::new();
    let producer: BaseProducer =
        config.set("bootstrap.servers", &node.kafka).set("transactional.id", "till").create().unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    producer.send(BaseRecord::<(), _>::to("orders").payload("an order").timestamp(1_000)).unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    drop(producer);
    node.run(&[], "group reset billing --topic orders --to-earliest --execute").unwrap();
    node.as_operator("cluster secure");
    node.create_user("alice");

    let alice = |args: &str| node.as_user("alice", args);
    let json = |args: &str| serde_json::from_str::<Value>(&alice(&format!("{args} -o json")).unwrap()).unwrap();
    let grant = |acl: &str| node.as_operator(&format!("acl grant alice --operation {acl}"));
    let reset = "group reset billing --topic orders --to-latest";
    assert_eq!((json("group list"), json("transaction list")), (json!([]), json!([])));
    assert_fails(alice("group describe billing"), "lacks the Describe permission");
    assert_fails(alice("transaction describe till"), "lacks the Describe permission");
    grant("describe --group billing");
    grant("describe --transactional-id till");
    assert_eq!(json("transaction list")[0]["transactional_id"], "till");
    assert_eq!(json("group describe billing")["partitions"], json!([]), "the broker should hide the topic");
    assert_fails(alice(reset), "lacks the Read permission on group");
    assert_fails(alice("group delete billing --dry-run"), "lacks the Delete permission");
    assert_fails(alice("transaction abort till --dry-run"), "lacks the Write permission");
    grant("all --group billing");
    grant("describe --topic orders");
    assert_fails(alice(reset), "lacks the Read permission on topic");
    let partition = || json("group describe billing")["partitions"][0].clone();
    assert_eq!((&partition()["committed"], &partition()["lag_seconds"]), (&json!(0), &Value::Null));
    grant("read --topic orders");
    assert!(partition()["lag_seconds"].as_i64().unwrap() > 1_000_000_000, "the record is from 1970");
    alice("group reset billing --topic orders --to-offset 1 --execute").unwrap();
    assert_eq!(partition()["lag_seconds"], 0, "only a transaction marker is left");

    grant("write --transactional-id till");
    let epoch = || json("transaction describe till")["producer_epoch"].as_i64().unwrap();
    let before = epoch();
    alice("transaction abort till --dry-run").unwrap();
    assert_eq!(epoch(), before);
    alice("transaction abort till --yes").unwrap();
    assert!(epoch() > before);
    alice("group delete billing --dry-run").unwrap();
    alice("group delete billing --yes").unwrap();
    assert_eq!(node.as_operator("group list -o json"), "[]\n");
    node.as_operator("topic trim orders --before-offset 1 --yes");
    for (event, principal, change) in [
        ("admin.group_offsets_reset", "User:", "orders-0: none to 0"),
        ("admin.group_offsets_reset", "User:alice", "orders-0: 0 to 1"),
        ("admin.transaction_aborted", "User:alice", "producer_id"),
        ("admin.group_deleted", "User:alice", "orders-0: 1"),
        ("topic.trim_started", "User:local-operator", "0: 0 to 1"),
    ] {
        let logged = node.server.wait_for_event(event).to_string();
        assert!([principal, change, "127."].iter().all(|text| logged.contains(text)), "{logged}");
    }
}

#[test]
fn a_client_certificate_identifies_the_caller() {
    let (dir, ca) = (TempDir::new().unwrap(), TestCa::new("test CA"));
    ca.write(&dir.path().join("ca.pem"));
    ca.issue("node").write(&dir.path().join("node.pem"));
    for user in ["carol", "admin", "local-operator"] {
        ca.issue(user).write(&dir.path().join(format!("{user}.pem")));
    }
    TestCa::new("test CA").issue("carol").write(&dir.path().join("forged.pem"));
    let settings = [
        SECURE,
        "listener.name.admin.ssl.keystore.location={dir}/node.pem",
        "listener.name.admin.ssl.truststore.location={dir}/ca.pem",
        "listener.name.admin.ssl.client.auth=requested",
        "listener.name.admin.ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
    ];
    let node = TestNode::start_in(dir, &settings);
    let trust = "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.pem\n";
    node.write("strict.properties", trust);
    // The test certificate does not list this process's loopback address.
    let trust = format!("{trust}ssl.endpoint.identification.algorithm=\n");
    node.write("none.properties", &trust);
    for user in ["carol", "forged", "admin", "local-operator"] {
        let key_store = format!("ssl.keystore.type=PEM\nssl.keystore.location={user}.pem\n");
        node.write(&format!("{user}.properties"), &format!("{trust}{key_store}"));
    }
    assert_fails(node.as_user("carol", "cluster status"), "User:carol lacks the Describe permission");
    node.as_operator("acl grant carol --operation describe --cluster");
    eventually("carol gets the status", || node.as_user("carol", "cluster status"));
    assert_fails(node.as_user("none", "cluster status"), "requires credentials");
    assert_fails(node.as_user("strict", "cluster status"), "certificate not valid for name");
    node.as_user("forged", "cluster status").unwrap_err();
    for user in ["admin", "local-operator"] {
        assert_fails(node.as_user(user, "cluster status"), "the user name is reserved");
    }
    node.as_user("carol", "group list").unwrap(); // the Kafka listener does not accept this certificate
}

#[test]
fn only_a_super_user_changes_a_super_user() {
    let node = TestNode::start(&[SECURE, "super.users=User:root"]);
    node.create_user("ops");
    node.as_operator("acl grant ops --operation alter --cluster");
    for command in ["user set-password admin", "user delete admin", "user create root"] {
        assert_fails(node.as_user("ops", command), "only a super user may change a super user");
    }
    node.as_user("ops", "user create alice").unwrap();
    node.as_user("data/client", "user create root").unwrap();
    node.as_operator("user set-password admin");
}

#[test]
fn explicit_tls_credentials_never_fall_back_to_plaintext() {
    let (node, open) = (TestNode::start(&[SECURE]), TestNode::start(&[]));
    let result = node.as_user("data/client", &format!("topic list --admin {}", open.admin));
    assert_fails(result, "cannot verify the identity");
}

#[test]
fn commands_reveal_no_credentials_to_another_server() {
    let (node, other) = (TestNode::start(&[SECURE]), TestNode::start(&[SECURE]));
    let failed_logins = || {
        let metrics = other.get("/metrics", &format!("Bearer {}", other.read("data/admin.token"))).1;
        metrics.lines().find_map(|line| line.strip_prefix("dohle_admin_failed_logins_total ")).unwrap().to_owned()
    };
    let local = [("DOHLE_DATA_DIR", "data")];
    assert_fails(node.run(&local, &format!("topic list --admin {}", other.admin)), "were not sent");
    assert_fails(node.as_user("data/client", &format!("topic list --admin {}", other.admin)), "were not sent");
    assert_eq!(failed_logins(), "0");

    // Another process on this machine records everything that the command sends.
    let impostor = TcpListener::bind(free_address()).unwrap();
    let address = impostor.local_addr().unwrap();
    let recorder = std::thread::spawn(move || {
        let record = |stream: std::io::Result<TcpStream>| {
            let (mut stream, mut received) = (stream.unwrap(), Vec::new());
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            drop(stream.peek(&mut [0])); // a slow command may take a while to send its first byte
            stream.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
            drop(stream.read_to_end(&mut received));
            received.first().copied()
        };
        impostor.incoming().take(2).map(record).collect::<Vec<_>>()
    });
    node.run(&local, &format!("topic list --admin {address}")).unwrap_err();
    assert_eq!(recorder.join().unwrap(), [Some(0xdf), Some(0x16)], "credentials should wait for a TLS handshake");
}

#[test]
fn silent_connections_are_bounded_and_keep_nobody_out() {
    let node = TestNode::start(&[SECURE]);
    let start = Instant::now();
    let open = |index: usize| {
        let mut stream = TcpStream::connect(&node.admin).unwrap();
        let stalled: [&[u8]; 4] = [b"", b"\x16\x03\x01", b"GET /readyz HTTP/1.1\r\n", b"GET /livez HTTP/1.1\r\n\r\n"];
        stream.write_all(stalled[index % 4]).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    };
    let mut streams: Vec<TcpStream> = (0..300).map(open).collect();
    node.as_user("data/client", "user list").unwrap();
    assert_eq!(http_text(&node.admin, "/readyz").unwrap().0, 200);
    let wait_until_closed = |stream: &mut TcpStream| {
        let result = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert!(matches!(result, Ok(_) | Err(std::io::ErrorKind::ConnectionReset)), "{result:?}");
    };
    streams[..150].iter_mut().for_each(wait_until_closed);
    assert!(start.elapsed() < Duration::from_secs(20), "the oldest connections should be closed before their timeout");
    streams[150..].iter_mut().for_each(wait_until_closed);
}

#[test]
fn kafka_commands_and_the_benchmark_log_in_and_outlast_a_login() {
    let mechanisms = "sasl.enabled.mechanisms=SCRAM-SHA-256,SCRAM-SHA-512,PLAIN";
    // A client leaves the last fifth of a login for its requests in flight, which a busy machine may delay.
    let node = TestNode::start(&[SECURE, "connections.max.reauth.ms=5000", mechanisms]);
    node.create_user("alice");
    node.as_operator("group list");
    node.as_operator("transaction list");
    node.as_user("alice", "group list").unwrap();

    let bench = format!("bench --bootstrap {} --partitions 1 --connections 1 --warm-up-seconds 0", node.kafka);
    node.as_operator(&format!("{bench} --seconds 6 --consume-seconds 1"));
    let short = format!("{bench} --seconds 1 --consume-seconds 0");
    assert_fails(node.as_user("alice", &short), "TOPIC_AUTHORIZATION_FAILED");
    node.as_operator("acl grant alice --operation all --topic dohle-bench- --prefix");
    for mechanism in ["SCRAM-SHA-256", "PLAIN"] {
        node.write("other.properties", &node.read("alice.properties").replace("SCRAM-SHA-512", mechanism));
        node.as_user("other", &short).unwrap();
    }
    node.write("wrong.properties", &node.read("alice.properties").replace("password=\"", "password=\"x"));
    assert_fails(node.as_user("wrong", &short), "failed to authenticate");
    assert_fails(node.run(&[], &short), "--command-config");
    assert_fails(node.as_user("missing", &short), "missing.properties does not exist");
}

#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_are_limited_for_each_user() {
    let node = TestNode::start(&[SECURE]);
    let (eve, bob) = (node.create_user("eve"), node.create_user("bob"));
    let list = async |authorization: &str| {
        TopicsClient::new(node.channel().await).list(request(ListTopicsRequest::default(), authorization)).await
    };
    list(&eve).await.unwrap();
    let mut unfinished = Vec::new();
    while tokio::time::timeout(Duration::from_secs(2), list(&eve)).await.is_ok() {
        assert!(unfinished.len() < 20, "the node should stop reading this user's requests");
        unfinished.push(node.start_deletion("orders", &eve).await);
    }
    list(&bob).await.unwrap();
    for code in futures_util::future::join_all(unfinished).await {
        assert_eq!(code, Code::PermissionDenied);
    }
    list(&eve).await.unwrap();

    let oversized = HealthCheckRequest { service: "a".repeat(2000) };
    let status = HealthClient::new(node.channel().await).check(oversized).await.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange, "a request without credentials should be small: {status}");
}

#[test]
fn a_cancelled_password_check_counts_as_a_failed_login() {
    let node = TestNode::start(&[SECURE]);
    let guess = format!("GET /metrics HTTP/1.1\r\nAuthorization: {}\r\n\r\n", basic("admin", "wrong"));
    let address = node.admin.clone();
    eventually("the node logs a cancelled check", || {
        TcpStream::connect(&address).unwrap().write_all(guess.as_bytes()).unwrap();
        let is_logged = node.server.log().iter().any(|line| line.contains("cancelled the request"));
        is_logged.then_some(()).ok_or("not logged")
    });
}
