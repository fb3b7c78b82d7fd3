//! Tests of what the admin commands share: failover, streaming, prompts, colour, completion, man pages and the tree.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{future, iter, thread};

use dohle::grpc::admin::Quota;
use futures_util::stream;
use serde_json::json;
use tempfile::TempDir;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::cluster::{Cluster, free_address};
use crate::health::{dohle, json};
use crate::process::{DOHLE, http_get, poll_until, with_timeout};

/// Runs a program with `input` on its stdin, and returns its exit code and all of its output.
fn run(command: &mut Command, input: &str) -> (Option<i32>, String) {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdin.as_ref().unwrap().write_all(input.as_bytes())); // the program may have exited already
    let _open_stdin = child.stdin.take(); // `script` should not see the end of its input before the program exits
    let output = child.wait_with_output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn run_at(admin: &str, args: &str) -> (Option<i32>, String) {
    run(with_timeout(DOHLE).args(args.split(' ')).env("DOHLE_ADMIN", admin), "")
}

#[test]
fn a_command_skips_nodes_that_are_down_frozen_or_starting() {
    let (cluster, mut incomplete) = (Cluster::start(1, &[]), Cluster::new(2, &[]));
    incomplete.launch(1);
    let starting = incomplete.admin(1).to_owned();
    incomplete.wait_until("the admin port is open", || http_get(&starting, "/readyz").is_ok());
    // Like a frozen process, a listener that never accepts completes the TCP handshake and then stays silent.
    let (down, frozen) = (free_address(), free_address());
    let _listener = TcpListener::bind(&frozen).unwrap();

    let (code, text) = run_at(&format!("{down},{frozen},{starting},{}", cluster.admin(1)), "topic create orders");
    assert!(code == Some(0) && text.contains("created topic orders"), "{text}");
    let (code, text) = run_at(&format!("{down},{starting}"), "status");
    assert!(code == Some(3) && text.contains("still starting"), "{text}");
    let (code, text) = run_at(&format!("{starting},{}", cluster.admin(1)), "health");
    assert!(code == Some(1) && text.contains("is not ready"), "a health check should not fail over: {text}");
    let other = free_address();
    let (code, text) = run_at(&format!("{down},{other}"), "status");
    assert!(code == Some(3) && text.contains(&down) && text.contains(&other) && text.contains("\nhint: "), "{text}");
    assert_eq!(run_at(&format!("{},9094", cluster.admin(1)), "status").0, Some(2));
}

/// Starts a proxy for `target` that counts each request that contains `marker`, and closes its connection.
fn start_failing_proxy(target: &str, marker: &'static str, count: &Arc<AtomicUsize>) -> String {
    let (address, target, count) = (free_address(), target.to_owned(), Arc::clone(count));
    let listener = TcpListener::bind(&address).unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = TcpStream::connect(&target).unwrap();
            let (mut responses, mut to_client) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut responses, &mut to_client).and(to_client.shutdown(Shutdown::Both)));
            let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
            while let Ok(length @ 1..) = client.read(&mut buffer) {
                received.extend(&buffer[..length]);
                if String::from_utf8_lossy(&received).contains(marker) {
                    count.fetch_add(1, Ordering::SeqCst);
                    break;
                }
                drop(server.write_all(&buffer[..length]));
            }
            drop(client.shutdown(Shutdown::Both).and(server.shutdown(Shutdown::Both)));
        }
    });
    address
}

#[test]
fn a_change_is_not_sent_again_after_its_connection_fails() {
    let (cluster, requests) = (Cluster::start(1, &[]), Arc::default());
    let proxies = [(); 2].map(|()| start_failing_proxy(cluster.admin(1), "only-once", &requests));
    let (code, text) = run_at(&proxies.join(","), "topic create only-once");
    assert_eq!((code, requests.load(Ordering::SeqCst)), (Some(3), 1), "{text}");
}

/// Responds to a `List` call with more than two batches of rows and then an error, and to any other with one message.
async fn respond_with_broken_listing(request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
    // A message without fields is valid for every method, but a quota needs a limit to appear in a table.
    let mut message = Quota::default();
    if request.uri().path().contains("Quotas") {
        message.limits.insert("producer_byte_rate".to_owned(), 1.0);
    }
    let rows = iter::repeat_n(Ok(message), 2_001).chain([Err(Status::internal("the listing broke"))]);
    let rows = rows.take(if request.uri().path().ends_with("/List") { usize::MAX } else { 1 });
    let method = service_fn(|_| future::ready(Ok(Response::new(stream::iter(rows.clone())))));
    Ok(Grpc::new(ProstCodec::<Quota, ()>::default()).server_streaming(method, request).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_print_their_rows_before_the_stream_ends() {
    let address = free_address();
    let incoming = TcpIncoming::bind(address.parse().unwrap()).unwrap();
    tokio::spawn(Server::builder().serve_with_incoming(service_fn(respond_with_broken_listing), incoming));
    let lists = ["topic", "group", "transaction", "schema", "acl", "user", "quota", "stray"];
    let trees = ["/brokers/topics", "/config/topics", "/brokers/topics/orders/partitions"];
    let commands = lists.map(|noun| format!("{noun} list")).into_iter().chain(["topic describe orders".to_owned()]);
    for command in commands.chain(trees.map(|path| format!("metadata ls {path}"))) {
        for output in ["table", "json"] {
            let (code, text) = run_at(&address, &format!("{command} -o {output}"));
            let (lines, is_broken) = (text.lines().count(), code == Some(1) && text.contains("the listing broke"));
            assert!(is_broken && lines > 2_000, "{command} printed {lines} lines as {output}: {text:.500}");
        }
    }
}

#[test]
fn a_terminal_gets_questions_and_colour() {
    let cluster = Cluster::start(1, &[]);
    let on_terminal = |no_colour: &str, args: &str, typed: &str| {
        let mut command = with_timeout("script");
        command.args(["-qec", &format!("'{DOHLE}' {args} --admin {}", cluster.admin(1)), "/dev/null"]);
        command.env("DOHLE_DATA_DIR", cluster.data_directory(1));
        run(command.env("SHELL", "/bin/sh").env("TERM", "xterm").env("NO_COLOR", no_colour), typed)
    };
    for (create, delete) in [("topic create", "topic delete"), ("user create", "user delete")] {
        let create = || json(&cluster, 1, &format!("{create} orders"));
        create();
        let (code, text) = on_terminal("", &format!("{delete} orders"), "\n");
        assert!(code == Some(1) && text.contains("[y/N]") && text.contains("\x1b[1;31merror:"), "{text}");
        assert_eq!(on_terminal("", &format!("{delete} orders"), "y\n").0, Some(0));
        create();
        let (code, text) = on_terminal("", &format!("{delete} orders --yes"), "n\n");
        assert!(code == Some(0) && !text.contains("[y/N]"), "{text}");
        create();
        assert_eq!(dohle(&cluster, 1, &format!("{delete} orders")).0, Some(0), "a script should not be asked");
    }
    json(&cluster, 1, "topic create orders");
    assert!(on_terminal("", "topic delete orders", "y\n").1.contains("all of its records (size "));
    let (code, text) = on_terminal("", "topic purge orders", "n\n");
    assert!(code == Some(1) && text.contains("PARTITIONS") && text.contains("\norders  1 "), "{text}");
    json(&cluster, 1, "user create alice");
    for command in ["user set-password alice", "cluster secure", "stray purge BwcHBwcHBwcHBwcHBwcHBw"] {
        let (code, text) = on_terminal("", command, "n\n");
        assert!(code == Some(1) && text.contains("[y/N]") && text.contains("not confirmed"), "{command}: {text}");
    }
    assert!(on_terminal("", "status", "").1.contains("\x1b[32mactive"));
    for (code, text) in
        [on_terminal("1", "status", ""), on_terminal("", "status -o json", ""), dohle(&cluster, 1, "status")]
    {
        assert!(code == Some(0) && text.contains("active") && !text.contains('\x1b'), "{text}");
    }
}

#[test]
fn bash_completes_subcommands_and_man_pages_include_examples() {
    let script = r#"source <("$0" completions bash); COMP_WORDS=(dohle node dec); COMP_CWORD=2
        _dohle dohle dec node; echo "${COMPREPLY[@]}""#;
    assert_eq!(run(with_timeout("bash").args(["-c", script, DOHLE]), ""), (Some(0), "decommission\n".to_owned()));
    assert!(!run_at("", "completions bash").1.contains("lab-node"), "a hidden command should not be offered");
    assert!(run_at("", "completions zsh").1.starts_with("#compdef dohle"));
    assert!(run_at("", "completions fish").1.contains("complete -c dohle"));
    assert_eq!(run_at("", "completions csh").0, Some(2));

    let dir = TempDir::new().unwrap();
    assert_eq!(run(with_timeout(DOHLE).arg("man").arg(dir.path().join("man1")), "").0, Some(0));
    let page = std::fs::read_to_string(dir.path().join("man1/dohle-topic-create.1")).unwrap();
    assert!(page.contains("dohle topic create orders") && page.contains("DOHLE_ADMIN"), "{page}");
    assert!(dir.path().join("man1/dohle.1").exists() && !dir.path().join("man1/dohle-busy.1").exists());
}

#[test]
fn the_metadata_tree_has_zookeepers_paths() {
    let cluster = Cluster::start(1, &[]);
    let id = json(&cluster, 1, "topic create orders --partitions 2 --config retention.ms=5000")["topic_id"].take();
    let get = |path: &str| json(&cluster, 1, &format!("metadata get {path}"));
    for (path, children) in [
        ("/", "brokers\ncluster\nconfig\ncontroller\n"),
        ("/brokers/ids", "1\n"),
        ("/brokers/topics/", "orders\n"),
        ("/brokers/topics/orders/partitions", "0\n1\n"),
        ("/controller", ""),
    ] {
        assert_eq!(dohle(&cluster, 1, &format!("metadata ls {path}")), (Some(0), children.to_owned()), "{path}");
    }
    assert_eq!(get("/brokers/ids/1")["endpoints"], json!([format!("PLAINTEXT://{}", cluster.kafka(1))]));
    let topic = get("/brokers/topics/orders");
    assert_eq!([&topic["topic_id"], &topic["partitions"]], [&id, &json!({ "0": [1], "1": [1] })]);
    let state = json!({ "version": 1, "leader": 1, "leader_epoch": 0, "isr": [1] });
    assert_eq!(get("/brokers/topics/orders/partitions/1/state"), state);
    assert_eq!(get("/config/topics/orders")["config"], json!({ "retention.ms": "5000" }));
    assert_eq!(get("/controller")["brokerid"], 1);
    assert_eq!(get("/cluster/id")["id"], json(&cluster, 1, "status")["cluster_id"]);
    let (code, text) = dohle(&cluster, 1, "metadata ls /brokers/topics/x/partitions");
    assert!(code == Some(4) && text.contains("path /brokers/topics/x/partitions does not exist"), "{text}");
    for (path, expected) in
        [("/brokers/ids/2", 4), ("/config/topics/x", 4), ("/brokers/topics/orders/partitions/2", 4), ("/brokers", 2)]
    {
        let (code, text) = dohle(&cluster, 1, &format!("metadata get {path}"));
        assert!(code == Some(expected) && text.contains("\nhint: "), "{path}: {text}");
    }
    assert_eq!(dohle(&cluster, 1, "metadata get x").0, Some(2));
}

#[test]
fn the_default_replication_factor_counts_a_broker_that_is_down() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(json(&cluster, 1, "topic create alone")["replication_factor"], 1);
    cluster.launch_another(&["process.roles=broker"]);
    cluster.wait_ready(2);
    cluster.kill(2);
    poll_until("node 2 is fenced", || json(&cluster, 1, "node list"), |nodes| nodes[1]["state"] == "fenced");
    assert_eq!(json(&cluster, 1, "metadata ls /brokers/ids"), json!(["1"]));

    let (code, text) = dohle(&cluster, 1, "topic create orders --config min.insync.replicas=2");
    assert!(code == Some(0) && text.contains("replication factor 2") && !text.contains("warning"), "{text}");
    let (code, text) = dohle(&cluster, 1, "topic create weak --config min.insync.replicas=3");
    assert!(code == Some(0) && text.contains("warning: min.insync.replicas is 3"), "{text}");
    assert_eq!(cluster.wait_for_event(1, "topic.min_isr_capped")["topic"], "weak");
}

#[test]
fn a_configured_default_replication_factor_is_never_lowered() {
    let cluster = Cluster::start(1, &["default.replication.factor=3"]);
    let (code, text) = dohle(&cluster, 1, "topic create orders");
    assert!(code != Some(0) && text.contains("INVALID_REPLICATION_FACTOR"), "{text}");
}

#[tokio::test]
async fn a_command_reports_a_port_that_lacks_its_service() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = Command::new(DOHLE);
    command.args(["user", "list", "--admin", &listener.local_addr().unwrap().to_string()]);
    tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("does not support this command"), "{output:?}");
}
