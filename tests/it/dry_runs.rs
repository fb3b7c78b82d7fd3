//! Tests that every change has a dry run, and that a dry run changes nothing.

use std::collections::BTreeMap;

use dohle::grpc::ADMIN_DESCRIPTORS;
use prost::Message;

use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::{dohle, json, json_at};
use crate::process::poll_until;
use crate::security::commands::shell;

/// The parts of protobuf's `FileDescriptorSet` that name methods and fields.
#[derive(Message)]
struct Descriptors {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(message, repeated, tag = "4")]
    messages: Vec<MessageType>,
    #[prost(message, repeated, tag = "6")]
    services: Vec<Service>,
}

#[derive(Message)]
struct MessageType {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    fields: Vec<Member>,
}

#[derive(Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<Member>,
}

/// A field, or a method with the name of its request type.
#[derive(Message)]
struct Member {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    request: String,
}

/// A method counts as a change unless its service is listed here, or its name starts with one of these verbs.
const READING_SERVICES: [&str; 4] = ["Explain", "Events", "Metadata", "DebugFiles"];
const READING_VERBS: &str = "List Describe Status CanStop Measure Plan Consume Check Missing";

#[test]
fn every_method_that_changes_something_has_validate_only() {
    let mut file = File { messages: Vec::new(), services: Vec::new() };
    for part in Descriptors::decode(ADMIN_DESCRIPTORS).unwrap().files {
        file.messages.extend(part.messages);
        file.services.extend(part.services);
    }
    let messages: BTreeMap<_, _> =
        file.messages.iter().map(|it| (format!(".dohle.admin.v1.{}", it.name), it)).collect();
    let mut changes = 0;
    for service in file.services.iter().filter(|it| !READING_SERVICES.contains(&it.name.as_str())) {
        for method in
            service.methods.iter().filter(|it| !READING_VERBS.split(' ').any(|verb| it.name.starts_with(verb)))
        {
            let has_field = messages[&method.request].fields.iter().any(|field| field.name == "validate_only");
            assert!(has_field, "the request of {}/{} lacks `validate_only`", service.name, method.name);
            changes += 1;
        }
    }
    assert!(changes > 20, "only {changes} methods were checked");
}

#[test]
fn dry_runs_leave_the_metadata_unchanged() {
    let mut cluster = Cluster::start(1, &["dohle.quorum.voters=1", LONG_SESSION]);
    json(&cluster, 1, "topic create orders --partitions 2 --replication-factor 1");
    json(&cluster, 1, "user create alice");
    assert_eq!(dohle(&cluster, 1, "acl grant alice --operation read --topic orders").0, Some(0));
    cluster.join();
    json(&cluster, 1, "status --wait --brokers 2");
    poll_until("node 2 reports its disk", || json(&cluster, 1, "node list"), |it| it[1]["disk_bytes"].is_u64());

    // This command prints the index even when it fails because the controller responds late.
    let index = || json_at(cluster.admin(1), "status")["applied_index"].as_u64().unwrap();
    for (command, expected) in [
        ("topic create audit -r 1 -c min.insync.replicas=2", "warning: min.insync.replicas is 2"),
        ("topic alter orders -c min.insync.replicas=2", "warning: min.insync.replicas is 2"),
        ("config set min.insync.replicas=3", "warning: min.insync.replicas is 3"),
        ("topic add-partitions orders --count 1", "would grow"),
        ("topic delete orders", "would delete"),
        ("group enable-dead-letters workers dlq.jobs", "would create topic dlq.jobs"),
        ("user create bob", "would create"),
        ("user set-password alice", "would change"),
        ("user delete alice", "would delete"),
        ("acl grant bob --operation read --topic orders", "would create"),
        ("acl revoke alice --operation read --topic orders", "would delete"),
        ("quota set --user alice producer_byte_rate=1000", "would have"),
        ("node drain 1", "would move 2 replica(s)"),
        ("node decommission 2", "would remove node 2"),
        ("rebalance apply", "1 partition(s) to move"),
        ("quorum add 2", "would add node 2"),
        ("cluster upgrade finalize", "would finalize"),
    ] {
        let before = index();
        let (code, output) = dohle(&cluster, 1, &format!("{command} --dry-run"));
        assert!(code == Some(0) && output.contains(expected), "`{command}` exited with {code:?}: {output}");
        assert_eq!(index(), before, "`{command}` changed the metadata");
    }

    // This command checks that it has the node's token.
    let before = index();
    let output = shell(&cluster, 1, "dohle cluster secure --dry-run").ok();
    assert!(output.contains("would create a cluster secret"), "{output}");
    assert_eq!(index(), before);
}
