//! An exactly-once Kafka Streams application in a streams group (KIP-1071), and Kafka's tools for such groups.
//!
//! The application has a repartition topic, a state store with one standby replica, and two instances of two threads.
//! Whichever broker or instance is killed, each input must take effect once. Each instance also keeps describing the
//! group, and exits if a task is active twice or if a process has a task twice.
//!
//! The ignored test takes too long for every change. `.ci/nightly streams` runs it.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, Consumer};
use rustix::process::Signal;
use tempfile::TempDir;

use super::failover::{NODES, TOPIC, next_record};
use super::groups::committed_total;
use super::tools::{client_path, install_client, run_tool};
use super::transactions::{payload_counts, produce_numbers};
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::health::join_words;
use crate::process::{Server, TIMEOUT, eventually, poll_until, wait_for_count};
use crate::programs::is_missing;

const INPUT: &str = TOPIC;

/// The application's id, which is also the name of its group and of its output topic.
const APPLICATION: &str = "counts";

const INSTANCES: usize = 2;

/// The number of inputs that are produced at a time. Each takes 1 ms to process, so a kill is likely to interrupt them.
const BATCH: usize = 500;

/// The session is short, because the tasks of a killed instance move only after it has expired.
const SETTINGS: [&str; 8] = [
    "default.replication.factor=3",
    "min.insync.replicas=2",
    "group.streams.num.standby.replicas=1",
    "group.streams.initial.rebalance.delay.ms=0",
    "group.streams.min.session.timeout.ms=6000",
    "group.streams.session.timeout.ms=6000",
    "group.streams.min.heartbeat.interval.ms=500",
    "group.streams.heartbeat.interval.ms=500",
];

/// The group's summary once both instances have their tasks. Each of the two subtopologies has three tasks, and
/// only those of the second have state.
const FULL_GROUP: &str = "group: Stable members=4 own=2 active=6 standby=3";

/// The group's summary once one instance has taken over all tasks. It cannot also have their standby replicas.
const LONE_INSTANCE: &str = "group: Stable members=2 own=2 active=6 standby=0";

/// The application, and the cluster that it runs on. The field order stops the clients before the cluster.
struct Application {
    /// The running instances, by their number.
    instances: BTreeMap<usize, Server>,
    /// A consumer of the committed output.
    reader: BaseConsumer,
    inputs: usize,
    outputs: usize,
    state: TempDir,
    cluster: Cluster,
}

impl Application {
    fn start() -> Self {
        let cluster = Cluster::start(NODES, &SETTINGS);
        let client = cluster.client();
        for topic in [INPUT, APPLICATION] {
            create_topic(&client, topic, (3, 3), &[]);
        }

        // librdkafka defaults to `read_committed`.
        let reader = consumer(&client, APPLICATION);
        let state = TempDir::new().unwrap();
        let mut application = Self { instances: BTreeMap::new(), reader, inputs: 0, outputs: 0, state, cluster };
        for number in 0..INSTANCES {
            application.start_instance(number);
        }
        application.wait_for_group(0, FULL_GROUP);
        application
    }

    /// Starts an instance. It keeps its process id, unless its state directory has been deleted.
    fn start_instance(&mut self, number: usize) {
        let mut command = Command::new(install_client("kafka-tools.sh"));
        command.arg(client_path("java/Counting.java")).arg(self.cluster.bootstrap()).args([INPUT, APPLICATION]);
        command.arg(self.state.path().join(number.to_string()));
        command.args(["--check-tasks", "group.protocol=streams", "num.stream.threads=2"]);
        self.instances.insert(number, Server::start(&format!("instance {number}"), &mut command));
    }

    fn kill_instance(&mut self, number: usize) {
        self.assert_running();
        self.instances.remove(&number).unwrap().kill();
    }

    fn assert_running(&mut self) {
        for (number, instance) in &mut self.instances {
            assert_eq!(instance.exit_status(), None, "instance {number} has exited");
        }
    }

    /// Waits until `expected` is the last summary of the group that an instance has printed.
    fn wait_for_group(&mut self, number: usize, expected: &str) {
        let last_summary = || {
            self.assert_running();
            self.instances[&number].log().into_iter().rfind(|line| line.starts_with("group: "))
        };
        poll_until(expected, last_summary, |summary| summary.as_deref() == Some(expected));
    }

    fn produce_batch(&mut self) {
        produce_numbers(&self.cluster.client(), INPUT, self.inputs..self.inputs + BATCH);
        self.inputs += BATCH;
    }

    fn wait_for_outputs(&mut self, target: usize) {
        wait_for_count("the input is counted", target, || {
            self.assert_running();
            while self.outputs < target && next_record(&self.reader, Duration::from_millis(10)).is_some() {
                self.outputs += 1;
            }
            self.outputs
        });
    }

    /// Calls `fault` while the application is processing input, and waits until it has also processed later input.
    fn process_during(&mut self, fault: impl FnOnce(&mut Self)) {
        self.produce_batch();
        self.wait_for_outputs(self.outputs + 1);
        fault(self);
        self.produce_batch();
        self.wait_for_outputs(self.inputs);
    }

    fn kill_each_broker(&mut self) {
        for id in 1..=NODES {
            self.process_during(|application| application.cluster.kill(id));
            self.cluster.restart(id);
        }
    }

    /// Kills an instance and starts it again at once, so that it joins while its old members still have their tasks.
    fn restart_instance(&mut self, number: usize) {
        self.process_during(|application| {
            application.kill_instance(number);
            application.start_instance(number);
        });
        self.wait_for_group(number, FULL_GROUP);
    }

    /// Waits until the group's offsets in the input topic add up to `total`.
    fn wait_for_offsets(&self, total: usize) {
        let client = self.cluster.client();
        let committed = || committed_total(&client, APPLICATION);
        poll_until("the group has the expected offsets", committed, |found| usize::try_from(*found) == Ok(total));
    }

    /// Stops the instances, and checks that the output has every number once.
    fn stop_and_check_output(&mut self) {
        self.wait_for_offsets(self.inputs);
        self.assert_running();
        for mut instance in std::mem::take(&mut self.instances).into_values() {
            instance.stop(Signal::TERM);
        }
        let expected: BTreeMap<String, usize> = (0..self.inputs).map(|number| (number.to_string(), 1)).collect();
        let found = payload_counts(&self.cluster.client(), APPLICATION, "read_committed");
        let wrong: Vec<_> = found.iter().filter(|(number, times)| expected.get(*number) != Some(*times)).collect();
        assert_eq!((found.len(), wrong), (self.inputs, vec![]));
    }

    /// Runs `kafka-streams-groups`, and returns its lines with a single space between the columns.
    fn run_groups_tool(&self, arguments: &str) -> Vec<String> {
        let arguments = format!("--timeout {} {arguments}", TIMEOUT.as_millis());
        let arguments: Vec<&str> = arguments.split(' ').collect();
        let output = run_tool("kafka-streams-groups", &self.cluster.bootstrap(), &arguments, "").output;
        output.lines().map(join_words).collect()
    }

    /// Returns the number of the application's repartition and changelog topics.
    fn count_internal_topics(&self) -> usize {
        let observer = observer(&self.cluster.client());
        let metadata = eventually("the topics are listed", || observer.fetch_metadata(None, Duration::from_secs(5)));
        metadata.topics().iter().filter(|topic| topic.name().starts_with("counts-")).count()
    }
}

/// Describes the running application. The checks poll, because a slow machine can cause a rebalance at any time.
fn check_descriptions(application: &Application) {
    let members = || application.run_groups_tool("--describe --group counts --members");
    poll_until("the tool shows four members and their tasks", members, |lines| {
        let rows = lines.iter().filter(|line| line.starts_with("counts ")).count();
        let shows = |text: &str| lines.iter().any(|line| line.contains(text));
        rows == 4 && shows("ACTIVE: ") && shows("STANDBY: 1:[")
    });
    let offsets = || application.run_groups_tool("--describe --group counts --offsets");
    poll_until("the tool shows no lag in the input, and the repartition topic", offsets, |lines| {
        let has_no_lag = (0..3).all(|partition| lines.contains(&format!("counts {INPUT} {partition} 0")));
        has_no_lag && lines.iter().filter(|line| line.contains("-repartition ")).count() == 3
    });
}

/// Resets and deletes the stopped application.
fn check_reset_and_deletion(application: &Application) {
    let states = || application.run_groups_tool("--list --state");
    poll_until("the group is empty", states, |lines| lines.iter().any(|line| line == "counts Empty"));
    application.run_groups_tool("--reset-offsets --group counts --all-input-topics --to-offset 7 --execute");
    application.wait_for_offsets(3 * 7);

    poll_until("both internal topics are listed", || application.count_internal_topics(), |count| *count == 2);
    let arguments = ["--application-id", APPLICATION, "--input-topics", INPUT];
    run_tool("kafka-streams-application-reset", &application.cluster.bootstrap(), &arguments, "");
    application.wait_for_offsets(0);
    poll_until("the internal topics are deleted", || application.count_internal_topics(), |count| *count == 0);

    let deleted = application.run_groups_tool("--delete --group counts");
    assert!(deleted.iter().any(|line| line.ends_with("('counts') was successful.")), "{deleted:?}");
    let listed = application.run_groups_tool("--list");
    assert!(listed.is_empty(), "{listed:?}");
}

mod java {
    use super::*;

    #[test]
    fn a_streams_group_counts_each_input_once_during_kills_and_kafkas_tools_manage_it() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut application = Application::start();
        application.kill_each_broker();
        application.restart_instance(0);
        check_descriptions(&application);
        application.stop_and_check_output();
        check_reset_and_deletion(&application);
    }

    #[test]
    #[ignore = "takes long, so `.ci/nightly streams` runs it"]
    fn a_streams_group_counts_each_input_once_while_every_broker_and_instance_is_killed() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut application = Application::start();
        for number in 0..INSTANCES {
            application.kill_each_broker();
            application.restart_instance(number);

            // The other instance must take over with its standby replicas, while a broker is down too.
            let broker = number + 1;
            application.process_during(|application| {
                application.kill_instance(number);
                application.cluster.kill(broker);
            });
            application.wait_for_group((number + 1) % INSTANCES, LONE_INSTANCE);
            application.cluster.restart(broker);

            // Without its directory, the instance is a new process that must restore its state from the changelog.
            std::fs::remove_dir_all(application.state.path().join(number.to_string())).unwrap();
            application.start_instance(number);
            application.wait_for_group(number, FULL_GROUP);
        }
        application.kill_each_broker();
        check_descriptions(&application);
        application.stop_and_check_output();
    }
}
