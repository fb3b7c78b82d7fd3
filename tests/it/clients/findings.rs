//! Causes findings on real clusters, and runs the commands that they suggest.
//!
//! The findings about groups are in `group_findings.rs`. Others are checked by the test that already causes them, which
//! a search for the finding's id shows.

use std::fs;
use std::time::{Duration, Instant};

use dohle::kafka_wire::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use serde_json::{Value, json};

use super::create_topic;
use super::failover::{PARTITIONS, TOPIC};
use super::load::Load;
use super::reassignments::reassign;
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::kafka_api::{WireClient, create, topic, topic_on};
use crate::mounts;
use crate::process::{eventually, http_text, poll_until};

/// The setting for a test that expects no warning, because this machine's own disk may be nearly full.
pub(crate) const IGNORE_FREE_SPACE: &str = "dohle.findings.disk.min.free.percent=0";

/// The findings that a node causes if it gets no CPU for a second or two, which any test's node can.
const PAUSE_FINDINGS: [&str; 4] = ["no_controller", "voter_unavailable", "node_unresponsive", "metadata_behind"];

/// The findings that follow if such a node is fenced.
const FENCING_FINDINGS: [&str; 5] = ["node_down", "no_leader", "under_min_isr", "under_replicated", "leaders_skewed"];

/// How long a healthy cluster must show no finding. A node reuses the reports of the others for a second, so this spans
/// several of them, and a false finding that comes and goes cannot hide.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// Returns the findings that `node` shows, or null if it gives no status.
fn list(cluster: &Cluster, node: usize) -> Value {
    json_at(cluster.admin(node), "status")["findings"].clone()
}

fn select(findings: &Value, id: &str) -> Option<Value> {
    findings.as_array()?.iter().find(|finding| finding["id"] == id).cloned()
}

/// Waits until `node` shows a finding with this id that contains `text`, and returns it.
#[track_caller]
pub(crate) fn wait_for_finding(cluster: &Cluster, node: usize, id: &str, text: &str) -> Value {
    let find = |findings: &Value| {
        findings.as_array()?.iter().find(|it| it["id"] == id && it.to_string().contains(text)).cloned()
    };
    let findings = poll_until(&format!("{id} is found"), || list(cluster, node), |findings| find(findings).is_some());
    find(&findings).unwrap()
}

#[track_caller]
pub(crate) fn wait_until_gone(cluster: &Cluster, node: usize, id: &str) {
    let is_gone = |findings: &Value| findings.is_array() && select(findings, id).is_none();
    poll_until(&format!("{id} is gone"), || list(cluster, node), is_gone);
}

/// Returns the arguments of the command that a finding suggests.
pub(super) fn arguments(finding: &Value) -> &str {
    finding["command"].as_str().and_then(|command| command.strip_prefix("dohle ")).unwrap()
}

/// Returns the arguments of the command that loses data, which only a finding's hint may name.
fn last_resort(finding: &Value) -> &str {
    let quoted = finding["hint"].as_str().unwrap().split('`').skip(1).step_by(2);
    let mut commands = quoted.filter_map(|text| text.strip_prefix("dohle "));
    commands.find(|command| !command.starts_with("node can-stop")).unwrap()
}

/// Waits for a finding, runs its command, which must succeed, and returns the output.
#[track_caller]
pub(crate) fn follow(cluster: &Cluster, node: usize, id: &str, text: &str) -> String {
    run(cluster, node, arguments(&wait_for_finding(cluster, node, id, text)))
}

/// Returns the exit code and the output of a command. It is repeated only if a node or the active controller did not
/// respond in time.
#[track_caller]
pub(crate) fn wait_for_result(cluster: &Cluster, node: usize, args: &str) -> (Option<i32>, String) {
    let has_result =
        |(code, output): &(Option<i32>, String)| *code != Some(3) && !output.contains("error: no controller is active");
    poll_until(&format!("`{args}` has a result"), || dohle(cluster, node, args), has_result)
}

/// Runs a command that must succeed, with the retries of [`wait_for_result`].
#[track_caller]
pub(super) fn run(cluster: &Cluster, node: usize, args: &str) -> String {
    let (code, output) = wait_for_result(cluster, node, args);
    assert_eq!(code, Some(0), "{args}: {output}");
    output
}

#[track_caller]
fn wait_for_metric(cluster: &Cluster, node: usize, id: &str, severity: &str) {
    let line = format!("dohle_findings{{id=\"{id}\",severity=\"{severity}\"}} 1\n");
    let scrape = || http_text(cluster.admin(node), "/metrics").map(|(_, text)| text).unwrap_or_default();
    poll_until(&format!("{id} is exported"), || scrape().contains(&line), |is_exported| *is_exported);
}

/// Waits until `node` has shown no finding for [`QUIET_PERIOD`]. Fails on any finding that no pause explains.
#[track_caller]
fn wait_for_quiet_period(cluster: &Cluster, node: usize) {
    let mut quiet_since: Option<Instant> = None;
    let mut last_findings = Value::Null;
    eventually("the cluster stays without findings", || {
        // The clock is read first, so that one slow response cannot fill the period.
        let is_long_enough = quiet_since.is_some_and(|since| since.elapsed() >= QUIET_PERIOD);
        let findings = list(cluster, node);
        for finding in findings.as_array().into_iter().flatten() {
            let id = finding["id"].as_str().unwrap();
            if FENCING_FINDINGS.contains(&id) {
                poll_until(&format!("a log explains {finding}"), || cluster.has_fenced_node(), |is_logged| *is_logged);
            } else {
                assert!(PAUSE_FINDINGS.contains(&id), "{findings}");
            }
        }
        if findings == json!([]) {
            quiet_since = quiet_since.or(Some(Instant::now()));
        } else {
            quiet_since = None;
            last_findings = findings;
        }
        if is_long_enough && quiet_since.is_some() { Ok(()) } else { Err(last_findings.clone()) }
    });
}

#[test]
fn a_loaded_cluster_has_no_findings_and_advice_ends_with_its_command() {
    let mut cluster = Cluster::start(3, &[IGNORE_FREE_SPACE]);
    run(&cluster, 1, "status --wait --brokers 3");
    create_topic(&cluster.client(), TOPIC, (PARTITIONS, 3), &[]);
    let load = Load::librdkafka(&cluster.client());
    for node in 1..=3 {
        load.acks.wait_for(node * 500);
        wait_for_quiet_period(&cluster, node);
    }
    load.finish();

    run(&cluster, 1, "topic create solo --partitions 1 --replication-factor 1");
    let single = wait_for_finding(&cluster, 1, "one_replica", "solo");
    wait_for_metric(&cluster, 2, "one_replica", "advice");
    for args in ["status --wait", "explain cluster", "explain topic solo"] {
        // The advice is withheld while any node is slow to respond.
        let find = || select(&json_at(cluster.admin(1), args)["findings"], "one_replica");
        assert_eq!(poll_until(args, find, Option::is_some).as_ref(), Some(&single), "{args}");
    }
    follow(&cluster, 1, "one_replica", "solo");
    wait_until_gone(&cluster, 1, "one_replica");

    let assign = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![1, 2, 3],
        ..Default::default()
    };
    let hot = CreatableTopic { assignments: (0..6).map(assign).collect(), ..topic("hot", -1, -1) };
    create(&mut WireClient::connect(cluster.kafka(1)), vec![hot], false);
    follow(&cluster, 1, "leaders_skewed", "rebalance apply");
    wait_until_gone(&cluster, 1, "leaders_skewed");

    cluster.join();
    follow(&cluster, 1, "node_empty", "Node 4");
    poll_until("nothing is left", || list(&cluster, 1), |findings| *findings == json!([]));
}

#[test]
fn a_lost_node_is_found_with_all_its_effects() {
    let mut cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"]);
    run(&cluster, 1, "status --wait --brokers 3");
    run(&cluster, 1, "topic create strict --partitions 6 --config min.insync.replicas=3");
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("lost", &[3]), topic_on("moved", &[1])], false);
    let moved = wire.topic_id("moved");
    (0..8).for_each(|_| wire.produce(moved, 0, &vec![0; 1_000_000]));
    run(&cluster, 1, "config set leader.replication.throttled.rate=1000 --node 1");
    reassign(&mut wire, "moved", vec![vec![3]]);
    assert!(follow(&cluster, 1, "move_running", "moved-0").contains("being reassigned"));
    run(&cluster, 1, "config set dohle.findings.move.stall.ms=500");
    let slow = wait_for_finding(&cluster, 2, "move_stuck", "gain no ground");
    assert!(slow.to_string().contains("1000 bytes per second"), "{slow}");

    cluster.kill(3);
    assert!(follow(&cluster, 1, "node_down", "start the node").contains("fenced"));
    assert!(follow(&cluster, 1, "voter_unavailable", "Voter 3").contains("unavailable"));
    assert!(follow(&cluster, 1, "under_min_isr", "strict-").contains("acks=all are rejected"));
    assert!(follow(&cluster, 1, "no_leader", "lost-0").contains("the only replica is unavailable"));
    follow(&cluster, 1, "move_stuck", "node 3 cannot take");
    wait_until_gone(&cluster, 1, "move_stuck");
    run(&cluster, 1, "topic alter strict --config min.insync.replicas=2");
    assert!(follow(&cluster, 1, "under_replicated", "strict-").contains("out of the ISR"));
    let has_first_node = |disks: &Value| disks[0]["disks"][0]["path"].is_string();
    let disks = poll_until("node 1 lists its disks", || json_at(cluster.admin(1), "node disks"), has_first_node);
    assert!(disks[2]["error"].is_string(), "{disks}");

    run(&cluster, 1, "config set leader.replication.throttled.rate=1000000000 --node 1");
    fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    cluster.restart(3);
    let lost = wait_for_finding(&cluster, 1, "no_leader", "--unclean");
    assert_eq!(arguments(&lost), "explain partition lost-0");
    run(&cluster, 1, &format!("{} --yes", last_resort(&lost)));
    follow(&cluster, 1, "unclean_election", "of lost may have lost committed records");
    run(&cluster, 1, "status --wait");
    follow(&cluster, 1, "leaders_skewed", "partition elect --all");
    wait_until_gone(&cluster, 1, "leaders_skewed");
}

#[test]
fn the_election_after_a_volume_returns_is_explained() {
    let mut cluster = Cluster::start(3, &[]);
    run(&cluster, 1, "status --wait --brokers 3");
    let mut wire = WireClient::connect(cluster.kafka(3));
    create(&mut wire, vec![topic_on("clicks", &[3])], false);
    let clicks = wire.topic_id("clicks");
    wire.produce(clicks, 0, b"click");

    let volume = cluster.data_directory(3);
    let unmounted = volume.with_extension("unmounted");
    cluster.stop(3);
    fs::rename(&volume, &unmounted).unwrap();
    cluster.restart(3);
    follow(&cluster, 1, "no_leader", "The log was not there when node 3 started");

    cluster.stop(3);
    fs::remove_dir_all(&volume).unwrap();
    fs::rename(&unmounted, &volume).unwrap();
    cluster.restart(3);
    follow(&cluster, 1, "unclean_election", "nothing was lost if a volume was only unmounted");
    for command in ["events --topic clicks", "explain partition clicks-0"] {
        let output = || dohle(&cluster, 1, command).1;
        poll_until("the election is explained", output, |text| text.contains("compared all logs"));
    }
}

#[test]
fn a_missing_seed_and_a_wiped_majority_are_named() {
    let mut cluster = Cluster::new(3, &[]);
    (1..=2).for_each(|id| cluster.launch(id));
    let seed = cluster.peer(3).to_owned();
    for (args, text) in [("status", "[seed_missing]"), ("explain cluster", "[seed_missing]"), ("health", "not ready")] {
        let is_named = |(_, output): &(Option<i32>, String)| output.contains(&seed) && output.contains(text);
        poll_until("the seed is named", || dohle(&cluster, 2, args), is_named);
    }
    wait_for_metric(&cluster, 1, "seed_missing", "critical");

    // A node without a cluster has no status, so its error names the command.
    let error = wait_for_output(&cluster, 2, "status", 3, "[seed_missing]");
    let command = error.lines().find_map(|line| line.strip_prefix("hint: run `dohle ")?.strip_suffix('`')).unwrap();
    cluster.launch(3);
    run(&cluster, 2, command);
    run(&cluster, 1, "status --wait --brokers 3");
    run(&cluster, 1, "topic create orders --partitions 1 --replication-factor 3");
    let broker = cluster.join();
    run(&cluster, 1, "status --wait --brokers 4");

    // Without a controller, nothing fences the broker, so only its silence shows that it is gone.
    (2..=3).for_each(|id| cluster.kill(id));
    let outage = wait_for_finding(&cluster, 1, "no_controller", "nodes 2, 3");
    wait_for_output(&cluster, 1, arguments(&outage), 1, "unreachable nodes: 2,3");
    cluster.kill(broker);
    follow(&cluster, 1, "node_unresponsive", "Node 4");
    wait_for_metric(&cluster, 1, "no_controller", "critical");
    assert!(json_at(cluster.admin(1), "quorum status")["term"].as_u64() > Some(0));

    for id in 2..=3 {
        fs::remove_dir_all(cluster.data_directory(id)).unwrap();
        cluster.launch(id);
    }
    let wiped = wait_for_finding(&cluster, 1, "majority_wiped", "quorum recover --data-dir");
    wait_for_finding(&cluster, 2, "majority_wiped", "` on node 1");
    wait_for_output(&cluster, 1, arguments(&wiped), 1, "these voters have lost their data: 2,3");

    // Each of these views needs the reports of both wiped nodes, which may be late.
    let state = || json_at(cluster.admin(1), "status")["nodes"][1]["state"].clone();
    poll_until("node 2 is shown as wiped", state, |state| *state == "wiped");
    for args in ["status", "quorum status", "explain cluster"] {
        let names_the_loss = |output: &String| output.contains("data") && !output.contains("start a majority");
        poll_until(args, || dohle(&cluster, 1, args).1, names_the_loss);
    }

    // A survivor that restarts cannot finish starting, but must still report why.
    cluster.kill(1);
    cluster.launch(1);
    poll_until("the survivor explains", || dohle(&cluster, 1, "status").1, |text| text.contains("[majority_wiped]"));

    (1..=3).for_each(|id| cluster.kill(id));
    run(&cluster, 1, &format!("{} --yes", last_resort(&wiped)));
    cluster.restart(1);
    wait_until_gone(&cluster, 1, "no_controller");
    let missing = wait_for_finding(&cluster, 1, "node_missing", "--node-id 2");

    // The command succeeds once empty nodes have taken the ids, and the broker is back.
    for id in 2..=3 {
        fs::remove_dir_all(cluster.data_directory(id)).unwrap();
        cluster.configure(id, &[&format!("node.id={id}")]);
    }
    (2..=broker).for_each(|id| cluster.launch(id));
    run(&cluster, 1, arguments(&missing));
    wait_until_gone(&cluster, 1, "node_missing");
}

#[test]
fn a_failed_disk_and_nearly_full_metadata_are_found() {
    let mut cluster = Cluster::start(1, &["log.dirs={data}/first,{data}/second", IGNORE_FREE_SPACE]);

    // The broker recognizes an unmount by this file. If the whole directory went, a checkpoint could fail first, and
    // the finding would name that error as the cause.
    let meta_path = cluster.data_directory(1).join("second/meta.properties");
    let away = cluster.data_directory(1).with_extension("away");
    fs::rename(&meta_path, &away).unwrap();
    assert!(follow(&cluster, 1, "disk_failed", "unmounted").contains("failed"));
    let meta = fs::read_to_string(&away).unwrap();
    let directory_id = meta.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap();
    wait_for_finding(&cluster, 1, "disk_failed", &format!("`--set dohle.lost.log.dir.ids={directory_id}`"));
    for args in ["explain cluster", "explain node 1"] {
        let output = wait_for_output(&cluster, 1, args, 0, "[disk_failed]");
        assert!(!output.contains("is healthy"), "{output}");
    }
    wait_for_output(&cluster, 1, "health", 0, "a log directory has failed");
    assert_eq!(dohle(&cluster, 1, "status --wait --timeout 0").0, Some(1));

    cluster.stop(1);
    fs::rename(&away, &meta_path).unwrap();
    cluster.restart(1);
    run(&cluster, 1, "topic create solo");
    poll_until("nothing is left", || list(&cluster, 1), |findings| *findings == json!([]));

    run(&cluster, 1, "config set dohle.metadata.max.bytes=1");
    follow(&cluster, 1, "metadata_nearly_full", "limit");
    wait_until_gone(&cluster, 1, "metadata_nearly_full");
}

#[test]
fn a_filling_disk_is_found_with_the_time_until_it_is_full() {
    if !mounts::enter_namespace("clients::findings::a_filling_disk_is_found_with_the_time_until_it_is_full") {
        return;
    }
    let settings = ["log.dirs={data}/disk", "metadata.log.dir={data}/metadata"];
    let cluster = Cluster::start_with(1, &settings, |_, dir| {
        mounts::mount(dir, 256); // the data directory would be reported too if this machine's disk were nearly full
        mounts::mount(&dir.join("disk"), 64);
    });
    let free = || json(&cluster, 1, "node disks 1")["disks"][0]["free_bytes"].as_u64().unwrap() as usize;
    let free = poll_until("the space is measured", free, |bytes| *bytes > 0);

    // The disk keeps filling during all checks, because a single burst of writes does not count as growth.
    let ballast = cluster.data_directory(1).join("disk/ballast");
    fs::create_dir(&ballast).unwrap();
    fs::write(ballast.join("large"), vec![1; free - (12 << 20)]).unwrap();
    let mut files = 0;
    let fill_and_find = || {
        files += 1;
        fs::write(ballast.join(files.to_string()), [1; 4 * 1024]).unwrap();

        // This command lists the findings only if none of them holds it up.
        select(&json_at(cluster.admin(1), "status --wait --timeout 0")["findings"], "disk_nearly_full")
    };
    let parts = ["it is full in", "seconds until full", "other files take more space"];
    let is_complete = |finding: &Value| parts.iter().all(|part| finding.to_string().contains(*part));
    let filling = poll_until("the time is known", fill_and_find, |found| found.as_ref().is_some_and(is_complete));
    run(&cluster, 1, arguments(&filling.unwrap()));

    fs::remove_dir_all(ballast).unwrap();
    wait_until_gone(&cluster, 1, "disk_nearly_full");
}

#[test]
fn uneven_disks_and_a_nearly_full_data_directory_are_found() {
    if !mounts::enter_namespace("clients::findings::uneven_disks_and_a_nearly_full_data_directory_are_found") {
        return;
    }
    let cluster = Cluster::start_with(1, &["log.dirs={data}/first,{data}/second"], |_, dir| {
        mounts::mount(dir, 128);
        mounts::mount(&dir.join("first"), 64);
        mounts::mount(&dir.join("second"), 64);
    });
    let dir = cluster.data_directory(1);

    // While the second disk is cordoned, both partitions go to the first, and take 35 % of it.
    let second = dir.join("second");
    run(&cluster, 1, &format!("node drain-disk 1 {}", second.display()));
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("large", 2, 1)], false);
    let large = wire.topic_id("large");
    let value = vec![0; 1_000_000];
    (0..24).for_each(|number| wire.produce(large, number % 2, &value));
    run(&cluster, 1, &format!("node undrain-disk 1 {}", second.display()));
    assert!(follow(&cluster, 1, "disks_skewed", "node balance-disks 1").contains("moved 1 replica(s)"));
    wait_until_gone(&cluster, 1, "disks_skewed");

    let space = rustix::fs::statvfs(dir.as_path()).unwrap();
    let free = (space.f_bavail * space.f_frsize) as usize;
    let ballast = dir.join("ballast");
    fs::write(&ballast, vec![1; free - (10 << 20)]).unwrap();
    let filling = wait_for_finding(&cluster, 1, "disk_nearly_full", "The disk of the data directory");
    assert_eq!(wait_for_result(&cluster, 1, arguments(&filling)).0, Some(5), "the only node cannot be stopped safely");
    fs::remove_file(ballast).unwrap();
    wait_until_gone(&cluster, 1, "disk_nearly_full");
}
