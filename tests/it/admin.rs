//! Tests of the admin port and the commands that use it. The port serves both gRPC and HTTP, even during startup.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use dohle::admin::port::{AdminGate, AdminPort, NodeServices};
use dohle::base::World;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{
    BrokerEpoch, ClusterId, DirectoryId, IncarnationId, MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid,
};
use dohle::config::{NodeConfig, Roles};
use dohle::grpc::admin::WatchRequest;
use dohle::grpc::admin::events_client::EventsClient;
use dohle::grpc::controller::{Member, MemberState, QuorumState};
use dohle::host;
use dohle::metadata::nodes::{BootKind, Registration};
use dohle::metadata::partitions::{Partition, PartitionState, ReplicaSet};
use dohle::metadata::record::{FeatureLevel, MetadataHeader};
use dohle::metadata::{Image, MetadataBatch, MetadataRecord};
use dohle::quorum::SetOnce;
use dohle::server::registry::SchemaRegistry;
use dohle::server::security::NodeSecurity;
use dohle::telemetry::Health;
use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

use crate::cluster::free_address;

const NODE: NodeId = NodeId(1);
const EPOCH: BrokerEpoch = BrokerEpoch(3);
const DIRECTORY: DirectoryId = DirectoryId(Uuid([1; 16]));
const ORDERS: TopicId = TopicId(Uuid([7; 16]));

/// Opens an admin port. Returns the port, its address and the node's readiness conditions.
async fn open(world: &World) -> (AdminPort, String, Health) {
    let listener = world.network.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let health = Health::default();
    let (config, _) = NodeConfig::load(None, [], &[]);
    let gate = AdminGate::new(world, &config, NodeSecurity::open(world, &config.settings), &[]).unwrap();
    (AdminPort::open(world, listener, health.clone(), gate).await, address, health)
}

async fn channel(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// Applies `records` as the next metadata log entry, and returns the resulting cluster metadata.
fn apply_entry(image: &Image, records: Vec<MetadataRecord>) -> Arc<Image> {
    let header = MetadataHeader {
        controller_epoch: Default::default(),
        sequence: 0,
        wall: WallMillis(0),
        state_hash: image.hash(),
        feature_level: FeatureLevel(1),
        origins: Vec::new(),
    };
    let mut image = image.clone();
    image.apply_batch(MetadataIndex(image.applied().0 + 1), &MetadataBatch { header, records }).unwrap();
    Arc::new(image)
}

/// Returns the metadata of a cluster with one node, which leads the only partition.
fn small_cluster() -> Arc<Image> {
    let registration = Registration {
        incarnation: IncarnationId(Uuid([2; 16])),
        directories: vec![DIRECTORY],
        boot: BootKind::Clean,
        roles: Roles { controller: true, broker: true },
        listeners: Vec::new(),
        peer_address: "node-1:9093".into(),
        admin_address: "node-1:9094".into(),
        rack: None,
        version: "0.1.0".into(),
        max_feature_level: FeatureLevel(1),
        has_remote_store: false,
        directory_created_at: None,
        remembered_brokers: Vec::new(),
    };
    let state = PartitionState { isr: ReplicaSet::first(1), leader: Some(NODE), ..Default::default() };
    let partitions = vec![Partition { replicas: [NODE].into(), state }];
    apply_entry(
        &Image::default(),
        vec![
            MetadataRecord::ClusterCreated { cluster: ClusterId(Uuid([9; 16])) },
            MetadataRecord::NodeIdAllocated { node: NODE, directory: DIRECTORY },
            MetadataRecord::NodeRegistered {
                node: NODE,
                epoch: EPOCH,
                at: WallMillis(0),
                registration: Box::new(registration),
            },
            MetadataRecord::NodeUnfenced { node: NODE, epoch: EPOCH },
            MetadataRecord::TopicCreated { topic: ORDERS, name: "orders".into() },
            MetadataRecord::PartitionsCreated { topic: ORDERS, first: PartitionIndex(0), partitions },
        ],
    )
}

/// Returns the status of a controller quorum that has a single, reachable voter.
fn quorum() -> QuorumState {
    let directory_id = DIRECTORY.0.0.to_vec().into();
    let member = Some(Member { node_id: NODE.0, directory_id, address: "node-1:9093".into() });
    let voters =
        vec![MemberState { member, last_index: Some(1), last_contact_ms_ago: Some(0), max_feature_level: None }];
    QuorumState { leader: NODE.0, term: 7, committed: 1, voters, ..Default::default() }
}

/// Runs `dohle` with space-separated arguments against the admin port at `address`.
async fn dohle(address: &str, args: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dohle"));
    command.args(args.split(' ')).env("DOHLE_ADMIN", address).stdin(Stdio::null());
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

/// Runs a command that should fail, and returns its exit code and standard error.
async fn run_failing(address: &str, args: &str) -> (Option<i32>, String) {
    let output = dohle(address, args).await;
    assert!(output.stdout.is_empty(), "a failed command should print nothing to standard output");
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

/// Runs a command that should succeed, and returns its JSON output.
async fn run_json(address: &str, args: &str) -> Value {
    let output = dohle(address, &format!("{args} -o json")).await;
    assert_eq!(output.status.code(), Some(0), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Sends an HTTP/1.1 GET request, and returns the status code.
async fn http(address: &str, path: &'static str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = move || {
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response.split(' ').nth(1).unwrap().to_owned()
    };
    tokio::task::spawn_blocking(request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_starting_node_serves_probes_and_rejects_commands() {
    let (_port, address, health) = open(&host::world()).await;
    let expected =
        format!("error: {address} is temporarily unavailable: this node is still starting\nhint: run `dohle health`\n");
    assert_eq!(run_failing(&address, "cluster status").await, (Some(3), expected));
    assert_eq!(http(&address, "/livez").await, "200");
    assert_eq!(http(&address, "/readyz").await, "503");
    assert_eq!(http(&address, "/nothing-here").await, "404");

    let mut client = HealthClient::new(channel(&address).await);
    let request = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let status = client.check(request("")).await.unwrap().into_inner().status();
    assert_eq!(status.as_str_name(), "NOT_SERVING");
    health.missing().into_iter().for_each(|condition| health.set(condition, true));
    let status = client.check(request("dohle.admin.v1.Topics")).await.unwrap().into_inner().status();
    assert_eq!(status.as_str_name(), "SERVING");
    assert_eq!(client.check(request("no.such.Service")).await.unwrap_err().code(), tonic::Code::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_only_node_serves_reads_and_redirects_writes_to_a_broker() {
    let world = host::world();
    let (mut port, address, _) = open(&world).await;
    let (images, image_rx) = watch::channel(small_cluster());
    let cluster = crate::controller::IDENTITY;
    port.attach(
        &world,
        NodeServices {
            cluster,
            node: NodeId(1),
            schema_registry: SchemaRegistry::without_broker(&world, cluster, image_rx.clone()),
            images: image_rx,
            broker: None,
            controller: SetOnce::default(),
            kafka: None,
            remote: None,
            security: NodeSecurity::open(&world, &NodeConfig::load(None, [], &[]).0.settings),
            quorum: Box::new(|| Box::pin(async { Some(quorum()) })),
        },
    );

    let status = run_json(&address, "cluster status").await;
    let counts = json!({"total": 1, "under_replicated": 0, "under_min_isr": 0, "offline": 0});
    assert_eq!((&status["partitions"], &status["nodes"][0]["state"]), (&counts, &json!("active")));
    assert_eq!(run_json(&address, "quorum status").await["term"], 7);
    assert_eq!(run_json(&address, "topic list").await[0]["name"], "orders");
    assert_eq!(run_json(&address, "topic describe orders").await["partitions"][0]["isr"], json!([1]));

    let unknown = run_failing(&address, "topic describe orderz").await;
    assert_eq!(unknown, (Some(4), "error: topic orderz does not exist\nhint: run `dohle topic list`\n".to_owned()));
    let redirected = run_failing(&address, "topic create traces").await;
    let expected = "error: this node is not a broker; send the request to a broker: node-1:9094\n";
    assert_eq!(redirected, (Some(1), expected.to_owned()));

    let mut events = EventsClient::new(channel(&address).await);
    let mut events = events.watch(WatchRequest { follow: true }).await.unwrap().into_inner();
    images.send_modify(|image| {
        *image = apply_entry(image, vec![MetadataRecord::NodeFenced { node: NODE, epoch: EPOCH }])
    });
    let event = serde_json::to_value(events.message().await.unwrap().unwrap()).unwrap();
    assert_eq!([&event["sequence"], &event["applied_index"]], [1, 2]);
    let changed = json!({
        "node_id": 1, "before": "active", "after": "fenced", "broker_epoch": 3, "draining": false, "full_log_dirs": [],
    });
    assert_eq!(event["node_changed"], changed);
}

#[tokio::test(flavor = "multi_thread")]
async fn services_and_their_documentation_are_found_by_reflection() {
    let (_port, address, _) = open(&host::world()).await;
    let mut client = ServerReflectionClient::new(channel(&address).await);
    let requests = [
        MessageRequest::ListServices(String::new()),
        MessageRequest::FileContainingSymbol("dohle.admin.v1.Topics".to_owned()),
    ];
    let requests =
        requests.map(|request| ServerReflectionRequest { host: String::new(), message_request: Some(request) });
    let mut responses = client.server_reflection_info(futures_util::stream::iter(requests)).await.unwrap().into_inner();
    let mut next = async || responses.message().await.unwrap().unwrap().message_response.unwrap();
    let MessageResponse::ListServicesResponse(services) = next().await else {
        panic!("expected a ListServices response")
    };
    let names: Vec<_> = services.service.iter().map(|service| service.name.as_str()).collect();
    for service in ["Cluster", "Nodes", "Quorum", "Topics", "Partitions", "Events"] {
        assert!(names.contains(&format!("dohle.admin.v1.{service}").as_str()), "{service} is not in {names:?}");
    }
    assert!(names.contains(&"grpc.health.v1.Health") && !names.contains(&"dohle.raft.v1.Raft"), "{names:?}");
    let MessageResponse::FileDescriptorResponse(file) = next().await else {
        panic!("expected a FileDescriptor response")
    };
    let text = String::from_utf8_lossy(&file.file_descriptor_proto[0]).into_owned();
    assert!(text.contains("Deletes a topic and its records."), "the descriptor should include comments");
}

#[tokio::test]
async fn a_connection_error_includes_the_address_and_a_hint() {
    let free = free_address();
    let (code, stderr) = run_failing(&free, "node list").await;
    assert_eq!(code, Some(3), "{stderr}");
    let hint = "hint: check that the node is running, or set another address with --admin or DOHLE_ADMIN";
    assert!(
        stderr.starts_with(&format!("error: cannot connect to {free}: ")) && stderr.trim_end().ends_with(hint),
        "{stderr}"
    );
    assert_eq!(run_failing("nowhere", "node list").await.0, Some(2));
    let (code, stderr) = run_failing(&free, "node list -o json").await;
    let stderr: Value = serde_json::from_str(&stderr).unwrap_or_else(|error| panic!("{error}: {stderr}"));
    assert_eq!(code, Some(3));
    assert!(stderr["error"].as_str().unwrap().starts_with(&format!("cannot connect to {free}: ")), "{stderr}");
}
