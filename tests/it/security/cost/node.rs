//! A locked node with a tenant and its resources, and the connections and measurements that the test needs.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use dohle::base::ids::Uuid;
use dohle::grpc::admin::QuorumStatus;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use prost::Message;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::{Request, encoding, grpc};
use crate::cluster::{free_address, server_override};
use crate::harness;
use crate::kafka_api::wire::{batch, produce_request};
use crate::kafka_api::{self, SET, WireClient, alter, change, create, describe, topic};
use crate::process::{DOHLE, Server, TIMEOUT, eventually, poll_until, with_timeout};
use crate::security::admin::basic;
use crate::security::sasl::{authenticate, handshake, plain};

pub const TOPIC: &str = "app-topic";
pub const GROUP: &str = "app-group";
pub const SUBJECT: &str = "app-topic-value";
pub const TRANSACTIONAL_ID: &str = "app-transactions";

const SETTINGS: [&str; 7] = [
    "dohle.secure=true",
    "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "dohle.quorum.snapshot.entries=10",
    "group.initial.rebalance.delay.ms=0",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
];

/// The metadata log is purged hundreds of entries at a time. After this many, a starting broker needs a snapshot.
const ENTRIES_UNTIL_PURGE: u64 = 320;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum User {
    /// This user has all permissions on the topics, groups and transactional ids that start with `app-`.
    Tenant,
    /// This user has no ACLs.
    Outsider,
    Administrator,
}

impl User {
    fn name(self) -> &'static str {
        match self {
            Self::Tenant => "tenant",
            Self::Outsider => "outsider",
            Self::Administrator => "admin",
        }
    }
}

/// The values that the node chose for the tenant's resources.
#[derive(Default)]
pub struct Fixture {
    pub topic_id: u128,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// The member of a classic group, if the current operation needs one.
    pub member: Option<Member>,
}

pub struct Member {
    pub group: String,
    pub id: String,
    pub generation: i32,
}

pub struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

pub struct LockedNode {
    pub fixture: Fixture,
    server: Server,
    command: Command,
    kafka: String,
    admin: String,
    registry: String,
    passwords: BTreeMap<User, String>,
    wires: BTreeMap<User, WireClient>,
    /// The position in the metadata log at the last call of `has_metadata_changed`.
    last_index: u64,
    joined_groups: usize,
    dir: TempDir,
}

impl LockedNode {
    pub fn start() -> Self {
        harness::acquire_process_permit();
        let dir = TempDir::new().unwrap();
        let [kafka, peer, admin, registry] = [(); 4].map(|()| free_address());
        let mut command = Command::new(server_override().unwrap_or_else(|| DOHLE.into()));
        command.env_clear().current_dir(dir.path()).args(["server", "--log", "json", "--data-dir", "data"]);
        command.args(["--listen", &format!("SASL_PLAINTEXT://{kafka}")]);
        command.args(["--peer-listen", &peer, "--admin-listen", &admin]);
        command.args(["--set", &format!("dohle.schema.registry.listen={registry}")]);
        command.args(SETTINGS.iter().flat_map(|setting| ["--set", setting]));
        let mut server = Server::start("node", &mut command);
        server.wait_for_event("node.ready");
        let mut node = Self {
            fixture: Fixture::default(),
            server,
            command,
            kafka,
            admin,
            registry,
            passwords: BTreeMap::new(),
            wires: BTreeMap::new(),
            last_index: 0,
            joined_groups: 0,
            dir,
        };
        node.read_password(User::Administrator, "data/client.properties");
        for user in [User::Tenant, User::Outsider] {
            node.run(&format!("user create {} --client-properties {0}.properties", user.name()));
            node.read_password(user, &format!("{}.properties", user.name()));
        }
        node.run("acl grant tenant --operation all --prefix --topic app- --group app- --transactional-id app-");
        node
    }

    /// Runs a command as the node's operator.
    fn run(&self, args: &str) {
        let mut command = with_timeout(self.command.get_program().to_str().unwrap());
        command.env_clear().env("DOHLE_ADMIN", &self.admin).env("DOHLE_DATA_DIR", "data");
        let output = command.current_dir(self.dir.path()).args(args.split(' ')).output().unwrap();
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn read_password(&mut self, user: User, file: &str) {
        let properties = std::fs::read_to_string(self.dir.path().join(file)).unwrap();
        let password = properties.split("password=\"").nth(1).unwrap().split('"').next().unwrap();
        self.passwords.insert(user, password.to_owned());
    }

    /// Returns the user's connection to the Kafka port, and opens it if necessary.
    pub fn wire(&mut self, user: User) -> &mut WireClient {
        self.wires.entry(user).or_insert_with(|| {
            let mut wire = WireClient::connect(&self.kafka);
            handshake(&mut wire, 1, "PLAIN");
            let login = authenticate(&mut wire, plain(user.name(), &self.passwords[&user]));
            assert_eq!(login.error_code, ErrorCode::None, "{user:?} should be able to log in");
            wire
        })
    }

    pub fn disconnect(&mut self, user: User) {
        self.wires.remove(&user);
    }

    /// Sends a gRPC-Web request. If the response `is_endless`, only its head is read.
    pub fn call_admin(&self, user: User, request: &Request, is_endless: bool) -> Option<HttpResponse> {
        let (mut response, rest) = self.call(&self.admin, user, "POST", "application/grpc-web+proto", request)?;
        if !is_endless {
            response.body = read_body(rest)?;
        }
        Some(response)
    }

    pub fn call_registry(&self, user: User, method: &str, request: &Request) -> Option<HttpResponse> {
        let (response, rest) = self.call(&self.registry, user, method, "application/json", request)?;
        Some(HttpResponse { body: read_body(rest)?, ..response })
    }

    /// Sends an HTTP/1.0 request, whose response is never chunked, and reads the head of the response.
    fn call(
        &self,
        address: &str,
        user: User,
        method: &str,
        content_type: &str,
        request: &Request,
    ) -> Option<(HttpResponse, BufReader<TcpStream>)> {
        let mut stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        let headers = [
            format!("{method} {} HTTP/1.0", request.target),
            format!("Host: {address}"),
            format!("Authorization: {}", basic(user.name(), &self.passwords[&user])),
            format!("Content-Type: {content_type}"),
            format!("Content-Length: {}\r\n\r\n", request.body.len()),
        ];
        // The node may reject a request and close the connection before it has read the body.
        drop(stream.write_all(&[headers.join("\r\n").as_bytes(), &request.body].concat()));
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            reader.read_line(&mut head).ok().filter(|length| *length > 0)?;
        }
        Some((HttpResponse { status: head[9..12].parse().unwrap(), head, body: Vec::new() }, reader))
    }

    /// Creates the resources that the requests of an operation name, which earlier requests may have deleted.
    pub fn prepare(&mut self, operation: &str) {
        self.prepare_topic();
        if operation.contains("Group") || operation.contains("Offset") {
            self.commit_offset();
        }
        if ["Txn", "Transaction", "ProducerId"].iter().any(|word| operation.contains(word)) {
            self.init_producer();
        }
        let needs_member = matches!(operation, "Heartbeat" | "SyncGroup" | "LeaveGroup");
        self.fixture.member = needs_member.then(|| self.join_group());
        if operation.starts_with("Schemas/") || operation.contains(" /") {
            self.register_schema();
        }
        if let Some(format) = encoding::find_format(operation) {
            self.register(format.subject, &json!({ "schemaType": format.schema_type, "schema": format.schema }));
        }
        self.has_metadata_changed();
    }

    fn prepare_topic(&mut self) {
        let wire = self.wire(User::Tenant);
        let mut request = produce_request(Uuid([0; 16]), 0, batch(b"record"));
        request.topic_data[0].name = TOPIC.into();
        eventually("the tenant writes to its topic", || {
            match wire.call(9, &request).responses[0].partition_responses[0].error_code {
                ErrorCode::None => Ok(()),
                error => Err((error, create(wire, vec![topic(TOPIC, 1, 1)], false))),
            }
        });
        let id = wire.topic_id(TOPIC);
        self.fixture.topic_id = u128::from_be_bytes(id.0);
    }

    /// Makes the node create the internal topic of a kind of coordinator.
    fn find_coordinator(&mut self, key: &str, key_type: i8) {
        let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
        let wire = self.wire(User::Tenant);
        poll_until("there is a coordinator", || wire.call(3, &request).error_code, |code| !code.is_error());
    }

    fn commit_offset(&mut self) {
        self.find_coordinator(GROUP, 0);
        let partitions = vec![OffsetCommitRequestPartition::default()];
        let topics = vec![OffsetCommitRequestTopic { name: TOPIC.into(), partitions, ..Default::default() }];
        let request = OffsetCommitRequest { group_id: GROUP.into(), topics, ..Default::default() };
        let wire = self.wire(User::Tenant);
        let commit = || wire.call(8, &request).topics[0].partitions[0].error_code;
        poll_until("the tenant commits an offset", commit, |code| !code.is_error());
    }

    fn init_producer(&mut self) {
        self.find_coordinator(TRANSACTIONAL_ID, 1);
        let transactional_id = Some(TRANSACTIONAL_ID.into());
        let request = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 600_000, ..Default::default() };
        let wire = self.wire(User::Tenant);
        let producer = poll_until("the producer starts", || wire.call(4, &request), |it| !it.error_code.is_error());
        self.fixture.producer_id = producer.producer_id;
        self.fixture.producer_epoch = producer.producer_epoch;
    }

    fn join_group(&mut self) -> Member {
        self.commit_offset();
        self.joined_groups += 1;
        let group = format!("app-members-{}", self.joined_groups);
        let request = JoinGroupRequest {
            group_id: group.as_str().into(),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 600_000,
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol { name: TOPIC.into(), ..Default::default() }],
            ..Default::default()
        };
        // Later versions need a second request.
        let joined = self.wire(User::Tenant).call(3, &request);
        assert_eq!(joined.error_code, ErrorCode::None);
        Member { group, id: joined.member_id.to_string(), generation: joined.generation_id }
    }

    fn register_schema(&self) {
        let schema = json!({ "type": "record", "name": "Order", "fields": [] });
        self.register(SUBJECT, &json!({ "schema": schema.to_string() }));
    }

    fn register(&self, subject: &str, body: &serde_json::Value) {
        let request = Request { target: format!("/subjects/{subject}/versions"), body: body.to_string().into_bytes() };
        // A conflict means that the subject exists, and has a schema from one of the test's requests.
        let register = || self.call_registry(User::Tenant, "POST", &request).map(|response| response.status);
        poll_until("the tenant's subject exists", register, |status| matches!(status, Some(200 | 409)));
    }

    fn metadata_index(&self) -> u64 {
        let request = Request { target: "/dohle.admin.v1.Quorum/Status".to_owned(), body: grpc::frame(&[]) };
        let response = self.call_admin(User::Administrator, &request, false).expect("the admin port should respond");
        let (prefix, rest) = response.body.split_at_checked(5).expect(&response.head);
        let length = u32::from_be_bytes(prefix[1..].try_into().unwrap());
        QuorumStatus::decode(&rest[..length as usize]).unwrap().applied_index
    }

    /// Returns whether the metadata log has grown since the last call.
    pub fn has_metadata_changed(&mut self) -> bool {
        let index = self.metadata_index();
        std::mem::replace(&mut self.last_index, index) != index
    }

    /// Returns the length of the longest value among the settings of the tenant's topic.
    pub fn longest_setting_bytes(&mut self) -> usize {
        let described = describe(self.wire(User::Tenant), kafka_api::TOPIC, TOPIC);
        described.configs.iter().filter_map(|config| config.value.as_ref()).map(|value| value.len()).max().unwrap_or(0)
    }

    pub fn pid(&self) -> u32 {
        self.server.id()
    }

    pub fn is_running(&mut self) -> bool {
        self.server.exit_status().is_none()
    }

    /// Lowers the node's peak resident memory to its current value, and returns that in bytes.
    pub fn reset_peak_memory(&self) -> usize {
        std::fs::write(format!("/proc/{}/clear_refs", self.pid()), "5").unwrap();
        self.peak_memory()
    }

    pub fn peak_memory(&self) -> usize {
        kafka_api::limits::memory(self.pid(), "VmHWM:")
    }

    pub fn assert_restarts_from_a_snapshot(mut self) {
        self.prepare_topic();
        for index in self.metadata_index()..ENTRIES_UNTIL_PURGE {
            let bytes = (1_000_000_000 + index).to_string();
            let resource = change(kafka_api::TOPIC, TOPIC, &[("retention.bytes", SET, Some(&bytes))]);
            assert_eq!(alter(self.wire(User::Tenant), vec![resource]), [ErrorCode::None]);
        }
        let topic_id = self.fixture.topic_id;
        self.wires.clear();
        assert!(self.server.stop(Signal::TERM).success(), "the node should stop cleanly");
        self.server = Server::start("node", &mut self.command);
        self.server.wait_for_event("node.ready");

        self.prepare_topic();
        assert_eq!(self.fixture.topic_id, topic_id, "the tenant's topic should survive the restart");
        self.commit_offset();
        self.init_producer();
        self.register_schema();
    }
}

fn read_body(mut reader: impl Read) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    reader.read_to_end(&mut body).ok()?;
    Some(body)
}
