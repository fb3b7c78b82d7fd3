//! Tests of disks whose calls do not return.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{
    MIN_ISR_OF_TWO, NO_REBALANCE, TOPIC, TWO_DISKS, append, assert_records, create_on, describe, elect_first_replica,
    elect_node_1, has_logged, place, segments, start, start_nodes, start_with_one_controller, wait_for_isr,
};
use crate::clients::findings::{arguments, run, wait_for_finding, wait_for_result, wait_until_gone};
use crate::cluster::{Cluster, SHORT_SESSION};
use crate::health::{dohle, json, json_at};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::poll_until;

/// A log directory in which every read of `meta.properties` blocks, because that file is a FIFO without a writer. The
/// broker reads the file whenever it probes the disk or creates a log on it.
struct HungDisk {
    dir: PathBuf,
}

impl HungDisk {
    fn hang(dir: PathBuf) -> Self {
        let [meta, saved, fifo, link] = ["meta.properties", "meta.saved", "fifo", "fifo.link"].map(|it| dir.join(it));
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        fs::copy(&meta, saved).unwrap();
        // The file must never be absent, or the broker would take the disk for an unmounted one.
        fs::hard_link(&fifo, &link).unwrap();
        fs::rename(link, meta).unwrap();
        Self { dir }
    }

    /// Ends the hang. The caller must keep the returned writer open until the blocked calls have returned.
    fn release(self) -> File {
        fs::rename(self.dir.join("meta.saved"), self.dir.join("meta.properties")).unwrap();
        File::options().read(true).write(true).open(self.dir.join("fifo")).unwrap()
    }
}

/// Starts three nodes, of which node 1 leads [`TOPIC`] from its second disk. Returns the path of that disk too.
fn start_with_short_deadline() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::new(3, &[TWO_DISKS, MIN_ISR_OF_TWO, NO_REBALANCE]);
    cluster.configure(1, &["dohle.log.dir.stall.timeout.ms=1000", "log.retention.check.interval.ms=100"]);
    start_nodes(&mut cluster, 3);
    create_on(&cluster, TOPIC, &[1, 2, 3]);
    let disk = place(&cluster, 1, TOPIC, "second");
    append(&cluster, TOPIC, 0..10);
    (cluster, disk)
}

#[test]
fn leader_on_a_hung_disk_is_replaced_and_rejoins_without_a_rebuild() {
    let (cluster, disk) = start_with_short_deadline();
    let hung = HungDisk::hang(disk.clone());
    wait_for_isr(&cluster, TOPIC, &[2, 3]);
    append(&cluster, TOPIC, 10..20);
    let health = || dohle(&cluster, 1, "health").1;
    poll_until("the node reports the disk", health, |health| health.contains("a log directory does not respond"));
    let stalled = wait_for_finding(&cluster, 2, "disk_stalled", disk.to_str().unwrap());
    let (code, text) = wait_for_result(&cluster, 2, arguments(&stalled));
    assert!(matches!(code, Some(0 | 5)), "the command should give a verdict: {text}");

    let _writer = hung.release();
    wait_until_gone(&cluster, 2, "disk_stalled");
    wait_for_isr(&cluster, TOPIC, &[1, 2, 3]);
    poll_until("the node is healthy again", health, |health| !health.contains("degraded"));
    elect_node_1(&cluster);
    assert_records(&cluster, 20);
    assert!(disk.join("orders-0").exists(), "the replica should stay on its disk");
    for event in ["partition.rebuilding", "log_dir.failed"] {
        assert!(!has_logged(&cluster, event), "a hang should not cause {event}");
    }
}

/// An election must not take the log for a missing one, whose replica could start again with an empty log.
#[test]
fn log_on_a_hung_disk_is_reported_as_unreadable() {
    let mut cluster = start_with_one_controller(3, &[TWO_DISKS, "dohle.log.dir.stall.timeout.ms=1000"]);
    create_on(&cluster, TOPIC, &[2, 3]);
    let disk = place(&cluster, 3, TOPIC, "second");
    append(&cluster, TOPIC, 0..10);
    let hung = HungDisk::hang(disk);
    wait_for_isr(&cluster, TOPIC, &[2]);

    // Node 2 loses its log, so the election must wait for node 3.
    cluster.kill(2);
    wait_for_isr(&cluster, TOPIC, &[]);
    let copies = ["first", "second"].map(|dir| cluster.data_directory(2).join(dir).join("orders-0"));
    fs::remove_dir_all(copies.iter().find(|dir| dir.exists()).unwrap()).unwrap();
    cluster.restart(2);
    let status = || dohle(&cluster, 1, "cluster status").1;
    poll_until("node 3 has reported", status, |status| status.contains("node 3, whose log is unreadable"));
    drop(hung.release());
}

#[test]
fn new_topics_accept_writes_while_a_disk_hangs() {
    let (cluster, disk) = start_with_short_deadline();
    let _hung = HungDisk::hang(disk);

    // These topics are created before the hang is noticed, so the creation of some of their logs blocks.
    let early = ["early-a", "early-b", "early-c"];
    let topics = early.iter().map(|name| topic_on(name, &[1, 2, 3])).collect();
    create(&mut WireClient::connect(cluster.kafka(2)), topics, false);
    json(&cluster, 2, "topic delete orders --yes");
    for name in early {
        let is_usable = |partition: &Value| {
            let is_on_healthy_disk = cluster.data_directory(1).join(format!("first/{name}-0")).exists();
            is_on_healthy_disk || partition["leader"].as_u64() > Some(1)
        };
        poll_until("the leader has a usable log", || describe(&cluster, 1, name), is_usable);
        append(&cluster, name, 0..1);
    }

    // A topic without another replica can only work on the healthy disk.
    poll_until("the hang is noticed", || has_logged(&cluster, "log_dir.stalled"), |is_logged| *is_logged);
    create_on(&cluster, "late", &[1]);
    append(&cluster, "late", 0..1);
    assert!(cluster.data_directory(1).join("first/late-0").exists());
}

#[test]
fn retention_continues_on_the_other_disk_while_a_disk_hangs() {
    let (mut cluster, disk) = start_with_short_deadline();
    create_on(&cluster, "events", &[1]);
    let dir = place(&cluster, 1, "events", "first").join("events-0");
    for setting in ["retention.ms=100", "segment.ms=100", "file.delete.delay.ms=0"] {
        json(&cluster, 1, &format!("topic alter events --config {setting}"));
    }
    let _hung = HungDisk::hang(disk.clone());
    cluster.wait_for_event(1, "log_dir.stalled");

    // A move to or from the hung disk would never end, so no command may plan one.
    let disks = || json_at(cluster.admin(1), "node disks 1");
    poll_until("the disk is shown as stalled", disks, |node| node["disks"][1]["is_stalled"] == true);
    for source in [dir.parent().unwrap(), disk.as_path()] {
        let (code, text) = wait_for_result(&cluster, 1, &format!("node drain-disk 1 {} --dry-run", source.display()));
        assert_eq!(code, Some(5), "{text}");
    }
    let (code, text) = wait_for_result(&cluster, 1, &format!("node move-replica 1 events 0 --to {}", disk.display()));
    assert!(code == Some(5) && text.contains("does not respond"), "{text}");

    for round in 0..3 {
        let newest_segment = || {
            append(&cluster, "events", round..round + 1);
            segments(&dir).pop()
        };
        let newest = poll_until("the log has a segment", newest_segment, Option::is_some).unwrap();
        let write_and_check = || {
            append(&cluster, "events", round..round + 1);
            newest.exists()
        };
        poll_until("the segment expires", write_and_check, |exists| !exists);
    }
}

/// A process that holds a lease on a file. Opening the file for writing blocks until the lease ends, for at most the
/// kernel's `lease-break-time` of 45 s.
struct Lease(Child);

impl Lease {
    fn take(path: &Path) -> Self {
        // 1024 is F_SETLEASE and 0 is F_RDLCK. The signal asks the holder to give the lease up.
        let script =
            "$SIG{IO} = 'IGNORE'; $| = 1; open(F, '<', $ARGV[0]) && fcntl(F, 1024, 0) or die $!; print 1; <STDIN>";
        let mut command = Command::new("perl");
        let mut child =
            command.args(["-e", script]).arg(path).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the lease should be granted");
        Self(child)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Waiting closes the standard input, which ends the script.
        self.0.wait().unwrap();
    }
}

/// Creates [`TOPIC`] so that node 1 succeeds node 2 as its leader, and then blocks in a call that the lease holds up.
/// Returns the path of the leased file too.
fn prepare_hung_successor(cluster: &Cluster) -> (Lease, PathBuf) {
    create_on(cluster, TOPIC, &[2, 1, 3]);
    append(cluster, TOPIC, 0..10);

    // A draining node leads only if no other can. The order in which the nodes registered would otherwise decide.
    run(cluster, 1, "node drain 3 --leaders-only");

    // A log that was moved writes its leader epochs when it becomes the leader, on the thread that applies metadata.
    // The move is repeated if a slow node was fenced in the meantime.
    let move_follower = || {
        wait_for_isr(cluster, TOPIC, &[1, 2, 3]);
        elect_first_replica(cluster, 2);
        place(cluster, 1, TOPIC, "first");
        let disk = place(cluster, 1, TOPIC, "second");
        (disk, describe(cluster, 1, TOPIC))
    };
    let (disk, _) = poll_until("node 1 has moved its log as an in-sync follower", move_follower, |(_, partition)| {
        partition["leader"] == 2 && partition["isr"].as_array().is_some_and(|isr| isr.len() == 3)
    });
    let epochs = disk.join("orders-0/leader-epoch-checkpoint.tmp");
    fs::write(&epochs, "").unwrap();
    (Lease::take(&epochs), epochs)
}

#[test]
fn broker_that_a_hung_call_keeps_from_applying_metadata_is_fenced_and_returns() {
    // The broker still responds to probes, so only the end of its session fences it.
    let mut cluster = start(3, &[TWO_DISKS, MIN_ISR_OF_TWO, SHORT_SESSION, "dohle.log.dir.stall.timeout.ms=1000"]);
    let (lease, epochs) = prepare_hung_successor(&cluster);
    cluster.stop(2);
    cluster.restart(2);

    // A broker that stayed active would get the leadership of new partitions, and could not take it up.
    let state = || json_at(cluster.admin(3), "node list")[0]["state"].clone();
    poll_until("node 1 is fenced", state, |state| *state == "fenced");
    assert!(epochs.exists(), "the call should still hang");
    assert!(describe(&cluster, 3, TOPIC)["leader"].as_u64() > Some(1));

    drop(lease);
    wait_for_isr(&cluster, TOPIC, &[1, 2, 3]);
    assert_records(&cluster, 10);
    assert!(!has_logged(&cluster, "partition.rebuilding"), "a hang should not cause a rebuild");
}

/// The broker is fenced only once the call has exceeded its deadline, which is far away here.
#[test]
fn broker_that_has_stopped_applying_metadata_is_a_finding() {
    let mut cluster = start(3, &[TWO_DISKS, MIN_ISR_OF_TWO, "dohle.log.dir.stall.timeout.ms=600000"]);
    let (lease, _) = prepare_hung_successor(&cluster);
    let killed_at = Instant::now();
    cluster.kill(2);

    // The warning turns critical after ten seconds, so a slow machine can miss it.
    let is_about_metadata = |finding: &&Value| {
        let has_id = finding["id"] == "metadata_behind" || finding["id"] == "metadata_stalled";
        has_id && finding["subject"] == "node 1"
    };
    let find = || {
        let status = json_at(cluster.admin(3), "status");
        status["findings"].as_array()?.iter().find(is_about_metadata).cloned()
    };
    let first = poll_until("node 1 is found to lack metadata", find, Option::is_some).unwrap();
    if first["id"] == "metadata_behind" {
        assert_eq!(arguments(&first), "status --wait");
    } else {
        assert!(killed_at.elapsed() >= Duration::from_secs(10), "a warning should come first: {first}");
    }

    let stalled = wait_for_finding(&cluster, 3, "metadata_stalled", "Node 1");
    let (code, text) = wait_for_result(&cluster, 3, arguments(&stalled));
    assert_eq!(code, Some(5), "the quorum needs node 1 while node 2 is down: {text}");
    drop(lease);
    wait_until_gone(&cluster, 3, "metadata_stalled");
    cluster.restart(2);
    run(&cluster, 3, "status --wait");
}
