//! Tests of `dohle audit`: merging the nodes' events, filters, following, unreadable nodes and the permission.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use dohle::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use serde_json::Value;

use super::commands::{Outcome, shell};
use crate::cluster::Cluster;
use crate::kafka_api::wire::WireClient;
use crate::process::{DOHLE, poll_until, with_timeout};

/// Selects the creation of the topics of these tests.
const CREATIONS: &str = "--category change --result ok --resource audited-";

/// Creates a topic through a node, and waits until that node has recorded it.
fn create_topic(cluster: &Cluster, node: usize, topic: &str) {
    shell(cluster, node, &format!("dohle topic create {topic} --partitions 1 --replication-factor 1")).ok();
    let read = || audit(cluster, node, &format!("--node {node} --result ok --resource {topic}"));
    poll_until("the creation is recorded", read, |it| !it.out.is_empty());
}

fn audit(cluster: &Cluster, node: usize, flags: &str) -> Outcome {
    shell(cluster, node, &format!("dohle audit -o json {flags}"))
}

/// Lists events until every node has responded, which can take several attempts on an overloaded machine.
fn list_all(cluster: &Cluster, node: usize, flags: &str) -> Vec<Value> {
    parse(&poll_until("all nodes respond", || audit(cluster, node, flags), |it| it.code == Some(0)).out)
}

fn parse(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn nodes_of(events: &[Value]) -> Vec<u64> {
    events.iter().map(|event| event["node"].as_u64().unwrap()).collect()
}

#[test]
fn any_node_merges_and_filters_the_events_of_all_nodes() {
    let cluster = Cluster::start(3, &[]);
    for (node, topic) in [(3, "audited-a"), (1, "audited-b"), (2, "audited-c"), (3, "audited-d")] {
        create_topic(&cluster, node, topic);
    }
    let events = list_all(&cluster, 1, CREATIONS);
    assert_eq!(nodes_of(&events), [3, 1, 2, 3], "{events:?}");
    assert_eq!(list_all(&cluster, 2, CREATIONS), events);

    let text = |field: &str| events[0][field].as_str().unwrap();
    let time = |index: usize| jiff::Timestamp::from_millisecond(events[index]["time_ms"].as_i64().unwrap()).unwrap();
    for (flags, expected) in [
        (format!("--principal '{}' --action '{}'", text("principal"), text("action")), vec![3, 1, 2, 3]),
        (format!("--since {} --until {}", time(1), time(2)), vec![1, 2]),
        ("--node 3".to_owned(), vec![3, 3]),
        ("--principal mallory".to_owned(), vec![]),
        ("--address 192.0.2.1".to_owned(), vec![]),
        ("--action nothing".to_owned(), vec![]),
    ] {
        assert_eq!(nodes_of(&list_all(&cluster, 1, &format!("{CREATIONS} {flags}"))), expected, "{flags}");
    }
    let table = shell(&cluster, 1, &format!("dohle audit --node 1 {CREATIONS}")).ok();
    assert!(table.starts_with("TIME ") && table.lines().count() == 2 && table.contains("audited-b"), "{table}");
    audit(&cluster, 1, "--node 9").assert_fails(4, "node 9 is not a member");
    audit(&cluster, 1, "--address localhost").assert_fails(2, "invalid IP address");
    audit(&cluster, 1, "--since 1h --until 2h").assert_fails(2, "--until is earlier than --since");
    shell(&cluster, 1, "dohle quota set --user eve connection_creation_rate=1").assert_fails(2, "--ip ADDRESS");
}

#[test]
fn a_frozen_and_a_dead_node_are_named_without_an_active_controller() {
    let mut cluster = Cluster::start(3, &[]);
    (1..=3).for_each(|node| create_topic(&cluster, node, &format!("audited-{node}")));
    cluster.freeze(2);
    let outcome = audit(&cluster, 1, CREATIONS);
    outcome.assert_fails(6, "the events of node 2 are missing");
    assert_eq!(nodes_of(&parse(&outcome.out)), [1, 3], "{outcome:?}");

    cluster.kill(3);
    let outcome = audit(&cluster, 1, CREATIONS);
    cluster.kill(2);
    outcome.assert_fails(6, "may lack events of nodes 2,3");
    assert_eq!(nodes_of(&parse(&outcome.out)), [1], "{outcome:?}");
}

#[test]
fn a_controller_without_the_broker_role_is_read_and_serves_the_others() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.configure(3, &["process.roles=controller"]);
    (1..=3).for_each(|node| cluster.launch(node));
    (1..=2).for_each(|node| cluster.wait_ready(node));
    cluster.wait_for_event(3, "node.ready");
    create_topic(&cluster, 1, "audited-a");
    poll_until("the controller lists the event", || list_all(&cluster, 3, CREATIONS), |it| nodes_of(it) == [1]);
    list_all(&cluster, 1, "--node 3");
    cluster.kill(3);
    audit(&cluster, 1, CREATIONS).assert_fails(6, "the events of node 3 are missing");
}

#[test]
fn a_learner_without_the_broker_role_is_read() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.launch_another(&["process.roles=controller", "node.id=2"]);
    let read = || audit(&cluster, 1, "--category audit");
    poll_until("the learner's events are listed", read, |it| nodes_of(&parse(&it.out)).contains(&2));
}

#[test]
fn a_hung_log_blocks_no_request_and_its_losses_are_reported() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.stop(1);

    // The writer reads this file first, which blocks while it is a FIFO without a writer.
    let [pending, fifo] = ["audit.pending", "fifo"].map(|name| cluster.data_directory(1).join(name));
    assert!(Command::new("mkfifo").arg(&pending).status().unwrap().success());
    cluster.launch(1);
    cluster.wait_ready(1);

    // There is no coordinator yet, so the result of each deletion is unknown, and none is summarised.
    let mut wire = WireClient::connect(cluster.kafka(1));
    for round in 0..8 {
        let groups_names = (0..4_000).map(|index| format!("{round}-{index:01000}").into()).collect();
        wire.call(0, &DeleteGroupsRequest { groups_names, ..Default::default() });
    }
    shell(&cluster, 1, "dohle topic create audited-a").ok();
    let read = || audit(&cluster, 1, CREATIONS);
    poll_until("the hang is reported", read, |it| it.code == Some(6) && it.err.contains("the disk does not respond"));

    // The operator's change is kept, although the flood has used up its own share of the memory.
    fs::rename(&pending, &fifo).unwrap();
    drop(File::options().read(true).write(true).open(&fifo).unwrap());
    let outcome = poll_until("the loss is reported", read, |it| it.err.contains("lost events in this period"));
    assert_eq!((outcome.code, nodes_of(&parse(&outcome.out))), (Some(6), vec![1]), "{outcome:?}");
}

#[test]
fn a_node_whose_log_is_unusable_or_off_is_named() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.configure(2, &["dohle.audit.dir=/dev/null/audit"]);
    cluster.configure(3, &["dohle.audit.enable=false"]);
    (1..=3).for_each(|node| cluster.launch(node));
    (1..=3).for_each(|node| cluster.wait_ready(node));
    create_topic(&cluster, 1, "audited-a");
    let outcome = audit(&cluster, 1, CREATIONS);
    outcome.assert_fails(6, "node 2 are missing: failed to read the audit log");
    outcome.assert_fails(6, "node 3 cannot write its audit log: dohle.audit.enable is false");
    assert_eq!(nodes_of(&parse(&outcome.out)), [1], "{outcome:?}");
}

#[test]
fn following_has_no_gaps_or_duplicates_across_restarts() {
    let mut cluster = Cluster::start(3, &[]);
    create_topic(&cluster, 2, "audited-first");
    let mut command = with_timeout(DOHLE);
    command.args(["audit", "--follow", "-o", "json", "--admin", cluster.admin(1)]).args(CREATIONS.split(' '));
    let mut follower = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut expect = |topics: &[&str]| {
        let mut missing: BTreeSet<_> = topics.iter().copied().collect();
        while !missing.is_empty() {
            let line = lines.next().expect("the command should keep running");
            let topic = missing.iter().copied().find(|topic| line.contains(topic));
            missing.remove(topic.unwrap_or_else(|| panic!("expected one of {missing:?}, but got {line}")));
        }
    };
    expect(&["audited-first"]);

    // The command is connected to node 1, and reads node 2 through it.
    for restarted in [2, 1] {
        let [before, during, after] = ["before", "during", "after"].map(|it| format!("audited-{it}-{restarted}"));
        create_topic(&cluster, restarted, &before);
        cluster.stop(restarted);
        create_topic(&cluster, 3, &during);
        cluster.restart(restarted);
        create_topic(&cluster, restarted, &after);
        expect(&[&before, &during, &after]);
    }

    // The command ends when it cannot print the next event.
    drop(lines);
    create_topic(&cluster, 3, "audited-last");
    assert!(follower.wait().unwrap().success());
}
