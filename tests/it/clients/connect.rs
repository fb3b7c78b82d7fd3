//! Tests with unmodified Kafka Connect. Its workers divide connectors among themselves by joining a Kafka group.

use std::fs::OpenOptions;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::tools::install_client;
use crate::cluster::{Cluster, free_address};
use crate::harness;
use crate::process::{Server, http_get, http_put, poll_until, wait_for_count};
use crate::programs::is_missing;

fn write_lines(path: &Path, numbers: std::ops::Range<u32>) {
    let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
    let lines: String = numbers.map(|number| format!("line {number}\n")).collect();
    file.write_all(lines.as_bytes()).unwrap();
}

pub(super) struct ConnectWorker {
    address: String,
    pub process: Server,
}

impl ConnectWorker {
    /// Starts a worker and waits until its REST API responds.
    pub fn start(cluster: &Cluster, dir: &Path, overrides: &[&str]) -> Self {
        let address = free_address();
        let settings = dir.join(format!("{address}.properties"));
        let bootstrap = cluster.bootstrap();
        let text = format!(
            "bootstrap.servers={bootstrap}\nlisteners=http://{address}\ngroup.id=workers\n\
             key.converter=org.apache.kafka.connect.storage.StringConverter\n\
             value.converter=org.apache.kafka.connect.storage.StringConverter\n\
             config.storage.topic=configs\nconfig.storage.replication.factor=-1\n\
             offset.storage.topic=offsets\noffset.storage.replication.factor=-1\noffset.storage.partitions=1\n\
             status.storage.topic=statuses\nstatus.storage.replication.factor=-1\nstatus.storage.partitions=1\n\
             scheduled.rebalance.max.delay.ms=0\nplugin.discovery=service_load\n{}\n",
            overrides.join("\n")
        );
        std::fs::write(&settings, text).unwrap();
        let mut command = Command::new(install_client("kafka-tools.sh"));
        command.arg("connect-distributed").arg(&settings);
        let mut process = Server::start(&format!("the worker at {address}"), &mut command);
        harness::setup("start a Connect worker", || {
            process.wait_until("the worker listens", || TcpStream::connect(&address).is_ok());
        });
        // From here on the worker depends on the cluster, so a failure is no longer a setup failure.
        let responds = || http_get(&address, "/connectors").is_ok_and(|(status, _)| status == 200);
        process.wait_until("the worker responds", responds);
        Self { address, process }
    }

    /// Creates or updates a connector. Retries, because workers reject the request during a rebalance.
    pub fn configure(&mut self, name: &str, class: &str, settings: &Value) {
        let mut config = settings.clone();
        config["connector.class"] = class.into();
        let path = format!("/connectors/{name}/config");
        self.process.wait_until("the connector is configured", || {
            http_put(&self.address, &path, &config).is_ok_and(|status| status == 200 || status == 201)
        });
    }

    /// Returns the status of a connector and its tasks, or null if the request fails.
    pub fn status(&self, connector: &str) -> Value {
        http_get(&self.address, &format!("/connectors/{connector}/status")).unwrap_or_default().1
    }
}

fn assert_copied(source: &Path, sink: &Path) {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    wait_for_count("all bytes are in the sink", read(source).len(), || read(sink).len());
    assert_eq!(read(sink), read(source));
}

mod java {
    use super::*;

    /// One worker copies a file to a topic, and the topic to another file. A second worker then joins and shares these
    /// tasks. When the first worker stops, the second must take over both.
    #[test]
    fn connect_workers_copy_a_file_and_fail_over() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let cluster = Cluster::start(1, &[]);
        let dir = TempDir::new().unwrap();
        let (source, sink) = (dir.path().join("source.txt"), dir.path().join("sink.txt"));
        write_lines(&source, 0..100);

        let mut first = ConnectWorker::start(&cluster, dir.path(), &[]);
        let (source_config, sink_config) =
            (json!({ "file": source, "topic": "copied" }), json!({ "file": sink, "topics": "copied" }));
        first.configure("source", "FileStreamSource", &source_config);
        first.configure("sink", "FileStreamSink", &sink_config);
        assert_copied(&source, &sink);

        let second = ConnectWorker::start(&cluster, dir.path(), &[]);
        let workers = || ["source", "sink"].map(|name| second.status(name)["tasks"][0]["worker_id"].take());
        poll_until("the second worker runs a task", workers, |workers| workers.iter().any(|it| *it == second.address));
        write_lines(&source, 100..200);
        assert_copied(&source, &sink);

        first.process.stop(Signal::TERM);
        write_lines(&source, 200..300);
        assert_copied(&source, &sink);
    }
}
