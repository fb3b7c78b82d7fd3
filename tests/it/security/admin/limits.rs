//! Tests of the limits on what one user can make an admin port hold.

use std::future::poll_fn;

use dohle::grpc::admin::configs_client::ConfigsClient;
use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::{
    ConsumeRecordsRequest, DescribeConfigRequest, ProduceRecordsRequest, RecordHeader, TopicRecord,
};
use futures_util::future::{join_all, select_all};
use futures_util::stream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::{SECURE, TestNode, request};

/// Starts a locked node with a topic, and returns the credentials of two users who may use the topic.
fn start() -> (TestNode, String, String) {
    let node = TestNode::start(&[SECURE]);
    let (eve, bob) = (node.create_user("eve"), node.create_user("bob"));
    node.as_operator("topic create orders --partitions 1");
    node.as_operator("acl grant * --operation all --topic orders");
    (node, eve, bob)
}

fn produce(record: TopicRecord) -> ProduceRecordsRequest {
    ProduceRecordsRequest { topic: "orders".into(), records: vec![record], ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_are_limited_for_each_user() {
    let (node, eve, bob) = start();
    let mut client = RecordsClient::new(node.channel().await);
    let record = TopicRecord { value: Some(vec![0; 100_000].into()), ..Default::default() };
    client.produce(request(produce(record), &eve)).await.unwrap();
    let consume = || ConsumeRecordsRequest { topic: "orders".into(), max_records: Some(1), ..Default::default() };
    let mut read = async |user: &str| client.consume(request(consume(), user)).await?.into_inner().message().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", node.admin)).unwrap().initial_stream_window_size(1);
    // One connection has fewer streams than a user may have unread responses.
    let mut stalled = [endpoint.connect().await, endpoint.connect().await].map(|it| RecordsClient::new(it.unwrap()));
    let mut unread = Vec::new();
    while !read(&eve).await.is_err_and(|status| status.message().contains("large unread responses")) {
        assert!(unread.len() < 180, "the node should stop keeping this user's responses");
        let response = stalled[unread.len() % 2].consume(request(consume(), &eve)).await;
        unread.push(response);
    }
    read(&bob).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_headers_waiting_requests_and_connections_are_limited_for_each_user() {
    let (node, eve, bob) = start();
    let mut client = RecordsClient::new(node.channel().await);
    let record = TopicRecord { headers: vec![RecordHeader::default(); 70_000], ..Default::default() };
    assert_eq!(client.produce(request(produce(record), &eve)).await.unwrap_err().code(), Code::InvalidArgument);

    let follow = || ConsumeRecordsRequest { topic: "orders".into(), follow: true, ..Default::default() };
    let mut readers = Vec::new();
    while let Ok(reader) = client.consume(request(follow(), &eve)).await {
        readers.push(reader);
    }
    assert_eq!(readers.len(), 14);
    client.consume(request(follow(), &bob)).await.unwrap();

    let describe = async |channel, user: &str| {
        let message = DescribeConfigRequest { topic: Some("orders".into()), ..Default::default() };
        ConfigsClient::new(channel).describe(request(message, user)).await.map(drop).map_err(|it| it.to_string())
    };
    let mut channels = vec![node.channel().await];
    describe(channels[0].clone(), &eve).await.unwrap();
    // The share is reached only if most of the requests are in progress at the same time.
    for attempt in 1.. {
        let results = join_all((0..100).map(|_| describe(channels[0].clone(), &eve))).await;
        if results.iter().any(|it| it.as_ref().is_err_and(|error| error.contains("57 requests to the brokers"))) {
            break;
        }
        assert!(attempt < 20, "the node should limit this user's requests");
    }

    while describe(channels.last().unwrap().clone(), &eve).await.is_ok() {
        assert!(channels.len() < 1_000, "the node should limit this user's connections");
        channels.push(node.channel().await);
    }
    assert_eq!(channels.len(), 921, "the first client has the remaining connection");
    describe(node.channel().await, &bob).await.unwrap();
}

/// Starts a call whose request never ends, and returns the status with which the node responds.
async fn hold_call(mut channel: Channel, user: &str) -> Status {
    use tonic::client::GrpcService;

    let endless = axum::body::Body::from_stream(stream::pending::<std::io::Result<Vec<u8>>>());
    let mut call = http::Request::new(tonic::body::Body::new(endless));
    *call.method_mut() = http::Method::POST;
    *call.uri_mut() = http::Uri::from_static("/dohle.admin.v1.Partitions/List");
    *call.headers_mut() = request((), user).metadata().clone().into_headers();
    call.headers_mut().insert("content-type", http::HeaderValue::from_static("application/grpc"));
    poll_fn(|cx| GrpcService::<tonic::body::Body>::poll_ready(&mut channel, cx)).await.unwrap();
    let response = GrpcService::<tonic::body::Body>::call(&mut channel, call).await.unwrap();
    Status::from_header_map(response.headers()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn open_calls_are_limited_for_each_user() {
    const SHARE: usize = 460;
    let (node, eve, bob) = start();
    let describe = async |channel: Channel, user: &str| {
        let message = DescribeConfigRequest { topic: Some("orders".into()), ..Default::default() };
        ConfigsClient::new(channel).describe(request(message, user)).await.map(drop).map_err(|it| it.code())
    };

    // A connection has at most 100 streams. These calls have ended, so they must no longer count.
    let mut channels = Vec::new();
    for _ in 0..5 {
        let channel = node.channel().await;
        describe(channel.clone(), &eve).await.unwrap();
        channels.push(channel);
    }

    let calls = (0..=SHARE).map(|number| Box::pin(hold_call(channels[number % channels.len()].clone(), &eve)));
    let (rejection, _, _open) = select_all(calls).await;
    assert_eq!(rejection.code(), Code::ResourceExhausted, "{rejection}");
    assert!(rejection.message().contains("460 admin calls"), "{rejection}");

    describe(node.channel().await, &bob).await.unwrap();
    node.as_operator("topic describe orders");
}
