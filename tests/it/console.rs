//! Tests of the HTTP requests that the web console accepts. `clients/console.rs` tests its pages in a browser.

use std::io::{Read, Write};
use std::net::TcpStream;

use dohle::grpc::admin::CreateTopicRequest;
use dohle::grpc::admin::topics_client::TopicsClient;
use prost::Message;
use tonic::transport::Endpoint;

use crate::cluster::Cluster;
use crate::health::json;
use crate::process::TIMEOUT;

const LOCALHOST: &str = "Host: localhost:9094";
const FOREIGN_HOST: &str = "Host: evil.example:9094";
const GRPC_WEB: &str = "Content-Type: application/grpc-web+proto";

/// Sends an HTTP request to the admin port, and returns the status code and the entire response.
fn send(cluster: &Cluster, request_line: &str, headers: &[&str], body: &[u8]) -> (u16, String) {
    let (headers, length) = (headers.join("\r\n"), body.len());
    let head = format!("{request_line} HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
    let mut stream = TcpStream::connect(cluster.admin(1)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    let response = String::from_utf8_lossy(&response).into_owned();
    (response[9..12].parse().unwrap(), response)
}

fn get(cluster: &Cluster, path: &str, headers: &[&str]) -> u16 {
    send(cluster, &format!("GET {path}"), headers, &[]).0
}

/// Posts a request to create a topic. Returns the HTTP status, and the gRPC status if the response has one.
fn create_topic(cluster: &Cluster, name: &str, headers: &[&str]) -> (u16, Option<u8>) {
    let message = CreateTopicRequest { name: name.to_owned(), ..Default::default() }.encode_to_vec();
    let frame = [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat();
    let (status, response) = send(cluster, "POST /dohle.admin.v1.Topics/Create", headers, &frame);
    let code = response.split_once("grpc-status:").map(|(_, rest)| rest.split_whitespace().next().unwrap());
    (status, code.map(|code| code.parse().unwrap()))
}

fn list_topics(cluster: &Cluster) -> Vec<String> {
    let topics = json(cluster, 1, "topic list");
    topics.as_array().unwrap().iter().map(|topic| topic["name"].as_str().unwrap().to_owned()).collect()
}

/// Asserts that monitoring and plain gRPC work under a host name that the console rejects.
async fn check_other_clients(cluster: &Cluster) {
    for path in ["/metrics", "/livez", "/readyz"] {
        assert_eq!(get(cluster, path, &[FOREIGN_HOST]), 200, "{path}");
    }
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.admin(1))).unwrap();
    let channel = endpoint.origin("http://evil.example:9094".parse().unwrap()).connect().await.unwrap();
    let request = CreateTopicRequest { name: "by-grpc".to_owned(), ..Default::default() };
    TopicsClient::new(channel).create(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_own_origin_and_allowed_hosts_are_accepted() {
    let cluster = Cluster::start(1, &["dohle.console.allowed.hosts=kafka.example"]);
    let request_all = |topic: &str, headers: &[&str]| {
        let files = ["/", "/console/app.js"].map(|path| get(&cluster, path, headers));
        (files, create_topic(&cluster, topic, &[headers, &[GRPC_WEB][..]].concat()))
    };
    let rejected: [&[&str]; 5] = [
        &[LOCALHOST, "Origin: http://evil.example:9094"],
        &[LOCALHOST, "Origin: http://localhost:3000"],
        &[LOCALHOST, "Origin: null"],
        &[FOREIGN_HOST, "Origin: http://evil.example:9094"],
        &[FOREIGN_HOST],
    ];
    for headers in rejected {
        assert_eq!(request_all("rejected", headers), ([403, 403], (403, None)), "{headers:?}");
    }
    let accepted = ([200, 200], (200, Some(0)));
    assert_eq!(request_all("local", &[LOCALHOST, "Origin: http://localhost:9094"]), accepted);
    assert_eq!(request_all("proxied", &["Host: kafka.example", "Origin: https://kafka.example"]), accepted);
    check_other_clients(&cluster).await;
    assert_eq!(list_topics(&cluster), ["by-grpc", "local", "proxied"]);
}

#[test]
fn forms_and_lab_actions_change_nothing() {
    let cluster = Cluster::start(1, &[]);
    // A page from any origin can post these types without a CORS preflight request.
    for content_type in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data"] {
        let header = format!("Content-Type: {content_type}");
        assert_eq!(create_topic(&cluster, "rejected", &[LOCALHOST, &header]), (415, None), "{content_type}");
    }
    let foreign_grpc = [LOCALHOST, "Origin: http://evil.example", "Content-Type: application/grpc"];
    assert_eq!(create_topic(&cluster, "rejected", &foreign_grpc), (403, None));
    assert_eq!(create_topic(&cluster, "accepted", &[LOCALHOST, GRPC_WEB]), (200, Some(0)));
    assert_eq!(list_topics(&cluster), ["accepted"]);

    let (headers, action) = ([LOCALHOST, "Content-Type: application/json"], br#"{"action":"kill","node_id":1}"#);
    assert_eq!(send(&cluster, "POST /lab/action", &headers, action).0, 404);
    assert_eq!(get(&cluster, "/lab/state", &[LOCALHOST]), 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_console_serves_neither_files_nor_grpc_web() {
    let cluster = Cluster::start(1, &["dohle.console.enable=false"]);
    let (status, response) = send(&cluster, "GET /", &[LOCALHOST], &[]);
    assert!(status == 403 && response.contains("dohle.console.enable"), "{response}");
    assert_eq!(create_topic(&cluster, "rejected", &[LOCALHOST, GRPC_WEB]), (403, None));
    check_other_clients(&cluster).await;
    assert_eq!(list_topics(&cluster), ["by-grpc"]);
}

#[test]
fn grpc_web_needs_credentials_on_a_locked_port() {
    const UNAUTHENTICATED: u8 = 16;
    let mut cluster = Cluster::spawn(1, &["dohle.secure=true"]);
    cluster.wait_for_event(1, "node.ready");
    let token = std::fs::read_to_string(cluster.data_directory(1).join("admin.token")).unwrap();
    let authorization = format!("Authorization: Bearer {token}");
    let create = |headers: &[&str]| create_topic(&cluster, "orders", &[&[LOCALHOST, GRPC_WEB][..], headers].concat());
    let origin = "Origin: http://localhost:9094";

    assert_eq!(get(&cluster, "/", &[LOCALHOST]), 200, "the login page should need no credentials");
    assert_eq!(create(&[origin]), (200, Some(UNAUTHENTICATED)));
    assert_eq!(create(&[origin, "Authorization: Bearer wrong"]), (200, Some(UNAUTHENTICATED)));
    assert_eq!(create(&["Origin: http://evil.example", &authorization]), (403, None));
    // This request would fail if an earlier one had created the topic.
    assert_eq!(create(&[origin, &authorization]), (200, Some(0)));
}
