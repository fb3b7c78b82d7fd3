//! `dohle bench`: measures a cluster's throughput, latency and CPU cost.
//!
//! ```text
//! driver      keeps requests in flight on one connection, and times and checks each response
//! produce     sends pre-encoded Produce requests, optionally with sequence numbers
//! consume     fetches the produced records repeatedly from offset 0
//! commit      commits consumer group offsets repeatedly (optional)
//! report      formats the results as a table or as JSON
//! ```
//!
//! The benchmark works with any Kafka-compatible broker, so Dohle and Kafka can be compared directly. With `--pid` it
//! also reports the brokers' CPU time, because wall-clock time is misleading when they share a machine with the
//! benchmark. The kernel's page cache write-back is not charged to any process, so it is reported separately.
//!
//! Record keys (which brokers ignore), compression (whose cost depends on the codec and the data) and consumer group
//! membership are not covered. The load is closed-loop; `dohle lab` has an open-loop load.

mod commit;
mod consume;
mod driver;
mod produce;
mod report;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use self::commit::CommitWorkload;
use self::consume::FetchWorkload;
use self::driver::{DriverError, PhaseConfig, PhaseStats, SETUP_TIMEOUT, Workload, drive};
use self::produce::ProduceWorkload;
use self::report::{BenchPlan, BenchReport, PhaseResult, ResourceUsage};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::executor::{LocalTaskFactory, Reactor};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::cli_core::console::{Console, Exit, Output, UNOPTIMISED_WARNING};
use crate::cli_core::credentials::CredentialArgs;
use crate::client::{ClientError, ClientRuntime, KafkaCluster, OffsetSpec, TopicPartition, TopicSpec, TopicView};
use crate::host;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};

/// The timeout for the first connection to the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args)]
#[command(after_help = "\
Examples:
  dohle bench                                        Send one-record requests to localhost:9092
  dohle bench --records 16 --record-bytes 1000       Send 16 KiB requests
  dohle bench --connections 1 --in-flight 1 --spin   Measure the latency of a single request
  dohle bench --commit-seconds 5                     Also measure offset commits
  dohle bench --pid $(pgrep -d, dohle) -o json       Include broker CPU and memory, as JSON

Writes go to the page cache first. The kernel flushes them up to 30 s later, and does not charge
that CPU time to the broker. With --pid it is reported separately, as the CPU time of all kworker,
jbd2 and kswapd threads during the measurement, including their work for other processes.")]
pub(crate) struct BenchArguments {
    /// Kafka addresses of the brokers to connect to
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', default_value = "localhost:9092")]
    bootstrap: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Report the CPU and memory use of these local broker processes
    #[arg(long, value_name = "ID,…", value_delimiter = ',')]
    pid: Vec<u32>,
    /// Number of connections to each broker that leads a partition
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    connections: u16,
    /// Number of in-flight requests per connection
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    in_flight: u16,
    /// Busy-poll for responses, to exclude the client's wake-up time from the latency
    #[arg(long)]
    spin: bool,
    /// Number of records per produce request
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    records: u32,
    /// Size of each record value in bytes
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    record_bytes: u32,
    /// Number of partitions in the temporary benchmark topic
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(i32).range(1..=10_000))]
    partitions: i32,
    /// Replication factor of the temporary benchmark topic
    #[arg(long, default_value_t = 1)]
    replication_factor: i16,
    /// Acknowledgements to wait for: 1 (the leader) or all (every in-sync replica)
    #[arg(long, default_value = "all", value_parser = parse_acks)]
    acks: i16,
    /// Send sequence numbers, as an idempotent producer does
    #[arg(long)]
    idempotent: bool,
    /// Version of the Produce API to use
    #[arg(long, default_value_t = 13, value_parser = clap::value_parser!(i16).range(3..=13))]
    produce_version: i16,
    /// Warm-up time before the produce and commit phases, in seconds
    #[arg(long, default_value_t = 2)]
    warm_up_seconds: u64,
    /// Duration of the produce phase
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Duration of the consume phase (0 to skip)
    #[arg(long, default_value_t = 5)]
    consume_seconds: u64,
    /// Duration of the offset commit phase, in which each request covers all partitions (0 to skip)
    #[arg(long, default_value_t = 0)]
    commit_seconds: u64,
    /// Output format of the report
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

fn parse_acks(text: &str) -> Result<i16, HintedError> {
    match text {
        "all" | "-1" => Ok(-1),
        "1" => Ok(1),
        _ => {
            Err(HintedError::new("acks must be `1` or `all`, because the benchmark counts only acknowledged requests"))
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum BenchError {
    #[error("failed to {action}: {cause}")]
    Io { action: &'static str, cause: io::Error },
    #[error("a request to the cluster failed: {0}")]
    Client(#[from] ClientError),
    #[error("{0}")]
    Credentials(HintedError),
    #[error("{0}")]
    Driver(#[from] DriverError),
}

impl From<BenchError> for HintedError {
    fn from(error: BenchError) -> Self {
        let message = error.to_string();
        match error {
            BenchError::Credentials(error) => error,
            BenchError::Client(cause) | BenchError::Driver(DriverError::Connect(cause)) => {
                Self { message, hints: Vec::from_iter(cause.hint().map(str::to_owned)) }
            }
            BenchError::Io { .. } | BenchError::Driver(_) => Self::new(message),
        }
    }
}

pub(crate) fn run(arguments: &BenchArguments, world: &World, console: &mut Console) -> Exit {
    if cfg!(unoptimised) {
        let warning = match arguments.output {
            Output::Table => format!("warning: {UNOPTIMISED_WARNING}"),
            Output::Json => serde_json::json!({ "warning": UNOPTIMISED_WARNING }).to_string(),
        };
        console.eprintln(&warning);
    }
    let run = async {
        let security = arguments.credentials.for_brokers(world, &arguments.bootstrap).await;
        let runtime = ClientRuntime { security: security.map_err(BenchError::Credentials)?, ..world.into() };
        Bench { arguments, world, runtime }.run(console).await
    };
    let runtime = host::control_runtime().map_err(|cause| BenchError::Io { action: "start the async runtime", cause });
    let result = runtime.and_then(|runtime| runtime.block_on(run));
    match result {
        Ok(report) => {
            console.print(&match arguments.output {
                Output::Table => report.to_text(),
                Output::Json => report.to_json(),
            });
            Exit::Success
        }
        Err(BenchError::Client(error)) if is_unreachable(&error) => {
            let hint = "check that a broker is running, or set another address with --bootstrap";
            let error = HintedError::from(error).with_context("failed to reach the cluster");
            console.print_error(error.with_hint(hint), arguments.output);
            Exit::CannotConnect
        }
        Err(BenchError::Client(error)) if needs_credentials(&error) => {
            let hint = "if the cluster uses TLS or SASL, pass matching credentials with --command-config FILE";
            console.print_error(HintedError::from(error).with_hint(hint), arguments.output);
            Exit::Failed
        }
        Err(error) => {
            console.print_error(error, arguments.output);
            Exit::Failed
        }
    }
}

fn is_unreachable(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } => true,
        ClientError::Expired { last } => is_unreachable(last),
        _ => false,
    }
}

/// Returns whether an error suggests missing or wrong credentials. This includes a disconnect, because a TLS or SASL
/// listener closes the connection of a client that does not use its protocol.
fn needs_credentials(error: &ClientError) -> bool {
    match error {
        ClientError::Authentication { .. } | ClientError::Disconnected { .. } => true,
        ClientError::Expired { last } => needs_credentials(last),
        _ => false,
    }
}

struct Bench<'a> {
    arguments: &'a BenchArguments,
    world: &'a World,
    runtime: ClientRuntime,
}

/// The plan for one connection: which broker it connects to and which partitions it uses.
struct ConnectionPlan {
    address: String,
    partitions: Vec<PartitionIndex>,
}

impl Bench<'_> {
    /// Creates a topic and runs the benchmark. Deletes the topic even if the benchmark fails.
    async fn run(&self, console: &mut Console) -> Result<BenchReport, BenchError> {
        let cluster = KafkaCluster::new(self.runtime.clone(), self.arguments.bootstrap.clone(), "dohle-bench");
        if let Err(error) = cluster.refresh(&[]).await {
            if matches!(error, ClientError::Authentication { .. }) {
                return Err(error.into());
            }
            console.eprintln(&format!("{error}; trying again for {} s", CONNECT_TIMEOUT.as_secs()));
        }
        cluster.wait_for_brokers(1, CONNECT_TIMEOUT).await?;
        let topic = TopicSpec {
            name: Text::from(format!("dohle-bench-{:08x}", self.world.entropy.next_u64() as u32).as_str()),
            partitions: self.arguments.partitions,
            replication_factor: self.arguments.replication_factor,
            configs: BTreeMap::new(),
        };
        let view = cluster.create_topic(&topic, SETUP_TIMEOUT).await?;
        // Kafka can advertise a leader before that broker is ready, so wait until every leader responds.
        let partitions = view.partitions.keys().map(|index| TopicPartition::new(&topic.name, *index));
        cluster.offsets(&partitions.collect::<Vec<_>>(), OffsetSpec::Latest, SETUP_TIMEOUT).await?;
        let measured = self.measure(&cluster, &topic.name, &view, console).await;
        let deleted = delete_topic(&cluster, &topic.name).await;
        let report = measured?;
        deleted?;
        Ok(report)
    }

    async fn measure(
        &self,
        cluster: &KafkaCluster,
        topic: &Text,
        view: &TopicView,
        console: &mut Console,
    ) -> Result<BenchReport, BenchError> {
        let BenchArguments { warm_up_seconds, seconds, consume_seconds, commit_seconds, .. } = *self.arguments;
        console.eprintln(&format!("producing to topic {topic} for {seconds} s, after a {warm_up_seconds} s warm-up"));
        let assignments = self.assign_partitions(cluster, view);
        let producers = self.build_producers(cluster, topic, view.id, &assignments).await?;
        let produced =
            self.run_phase(&assignments, producers, self.arguments.in_flight, warm_up_seconds, seconds).await?;
        let consumed = if consume_seconds > 0 {
            console.eprintln(&format!("consuming for {consume_seconds} s"));
            let workloads =
                assignments.iter().map(|assignment| FetchWorkload::new(topic, &assignment.partitions)).collect();
            Some(self.run_phase(&assignments, workloads, 1, 0, consume_seconds).await?)
        } else {
            None
        };
        let committed = if commit_seconds > 0 {
            console
                .eprintln(&format!("committing offsets for {commit_seconds} s, after a {warm_up_seconds} s warm-up"));
            Some(self.run_commit_phase(cluster, topic, view, warm_up_seconds, commit_seconds).await?)
        } else {
            None
        };
        Ok(BenchReport { plan: self.plan(), produced, consumed, committed })
    }

    /// Benchmarks offset commits. Each connection commits for its own consumer group, which is deleted afterwards.
    async fn run_commit_phase(
        &self,
        cluster: &KafkaCluster,
        topic: &Text,
        view: &TopicView,
        warm_up: u64,
        seconds: u64,
    ) -> Result<PhaseResult, BenchError> {
        let partitions: Vec<PartitionIndex> = view.partitions.keys().copied().collect();
        let group = |index: u16| Text::from(format!("{topic}-{index}").as_str());
        let groups: Vec<Text> = (0..self.arguments.connections).map(group).collect();
        let mut assignments = Vec::new();
        let mut workloads = Vec::new();
        for group in &groups {
            let address = commit::prepare(cluster, group, &TopicPartition::new(topic, PartitionIndex(0))).await?;
            assignments.push(ConnectionPlan { address, partitions: partitions.clone() });
            workloads.push(CommitWorkload::new(group, topic, &partitions));
        }
        let phase = self.run_phase(&assignments, workloads, self.arguments.in_flight, warm_up, seconds).await;
        for group in &groups {
            cluster.with_coordinator(group, SETUP_TIMEOUT, async |coordinator| coordinator.delete(group).await).await?;
        }
        phase
    }

    fn plan(&self) -> BenchPlan {
        let arguments = self.arguments;
        BenchPlan {
            partitions: arguments.partitions,
            replication_factor: arguments.replication_factor,
            acks: arguments.acks,
            produce_version: arguments.produce_version,
            idempotent: arguments.idempotent,
            connections: arguments.connections,
            in_flight: arguments.in_flight,
            records: arguments.records,
            record_bytes: arguments.record_bytes,
        }
    }

    /// Distributes each leader's partitions over the connections to that leader.
    fn assign_partitions(&self, cluster: &KafkaCluster, view: &TopicView) -> Vec<ConnectionPlan> {
        let mut by_leader = BTreeMap::<NodeId, Vec<PartitionIndex>>::new();
        for (index, partition) in &view.partitions {
            by_leader.entry(partition.leader.unwrap_or(NodeId(-1))).or_default().push(*index);
        }
        let brokers = cluster.brokers();
        let distribute = |(leader, partitions): (NodeId, Vec<PartitionIndex>)| {
            let address = brokers.get(&leader).cloned().unwrap_or_default();
            let connections = usize::from(self.arguments.connections).min(partitions.len());
            let assignment = move |index| ConnectionPlan {
                address: address.clone(),
                partitions: partitions.iter().copied().skip(index).step_by(connections).collect(),
            };
            (0..connections).map(assignment)
        };
        by_leader.into_iter().flat_map(distribute).collect()
    }

    async fn build_producers(
        &self,
        cluster: &KafkaCluster,
        topic: &Text,
        id: TopicId,
        assignments: &[ConnectionPlan],
    ) -> Result<Vec<ProduceWorkload>, BenchError> {
        let mut workloads = Vec::new();
        for assignment in assignments {
            let producer =
                if self.arguments.idempotent { Some(produce::init_producer_id(cluster).await?) } else { None };
            let params = produce::ProduceParams {
                topic: topic.clone(),
                id,
                producer,
                version: self.arguments.produce_version,
                acks: self.arguments.acks,
                records: self.arguments.records,
                record_bytes: self.arguments.record_bytes as usize,
                now: self.world.clock.now(),
            };
            workloads.push(ProduceWorkload::new(&params, &assignment.partitions));
        }
        Ok(workloads)
    }

    /// Runs each workload on its own connection, all at once. Measures them for `seconds`, after a warm-up of `warm_up`
    /// seconds.
    async fn run_phase<W: Workload + Send + 'static>(
        &self,
        assignments: &[ConnectionPlan],
        workloads: Vec<W>,
        in_flight: u16,
        warm_up: u64,
        seconds: u64,
    ) -> Result<PhaseResult, BenchError> {
        let start = Instant::now() + Duration::from_secs(warm_up);
        let in_flight = usize::from(in_flight);
        let spin = self.arguments.spin;
        let config = PhaseConfig { in_flight, spin, start, end: start + Duration::from_secs(seconds) };
        let reactors: Vec<Arc<dyn Reactor>> = (0..self.world.executor.cores().min(assignments.len()))
            .map(|_| self.world.executor.reactor("bench"))
            .collect();
        let mut receivers = Vec::new();
        for ((index, assignment), workload) in assignments.iter().enumerate().zip(workloads) {
            let (sender, receiver) = oneshot::channel();
            let runtime = self.runtime.clone();
            let address = assignment.address.clone();
            let make: LocalTaskFactory = Box::new(move || {
                Box::pin(async move {
                    let result = drive(runtime, address, workload, config).await;
                    let _ = sender.send(result); // the receiver is dropped if the benchmark is aborted
                })
            });
            reactors[index % reactors.len()].run(make).await;
            receivers.push(receiver);
        }
        sleep_until(config.start).await;
        let before = self.read_cpu_times()?;
        sleep_until(config.end).await;
        let used = self.read_cpu_times()?.since(&before);
        let mut stats = PhaseStats::default();
        for receiver in receivers {
            stats.add(&receiver.await.map_err(|_| DriverError::TaskExited)??);
        }
        let usage = if self.arguments.pid.is_empty() { None } else { Some(self.read_usage(&used)?) };
        Ok(PhaseResult { stats, seconds, usage })
    }

    fn read_cpu_times(&self) -> Result<CpuTimes, BenchError> {
        let failed = |cause| BenchError::Io { action: "read CPU times", cause };
        let server = self.arguments.pid.iter().map(|process| host::cpu_time(*process));
        let server = server.sum::<io::Result<Duration>>().map_err(failed)?;
        let is_local = !self.arguments.pid.is_empty();
        let write_back = if is_local { host::write_back_times().map_err(failed)? } else { BTreeMap::new() };
        Ok(CpuTimes { server, write_back })
    }

    fn read_usage(&self, used: &CpuTimes) -> Result<ResourceUsage, BenchError> {
        let resident = self.arguments.pid.iter().map(|process| host::resident_bytes(*process));
        let resident_bytes = resident
            .sum::<io::Result<u64>>()
            .map_err(|cause| BenchError::Io { action: "read the brokers' memory usage", cause })?;
        Ok(ResourceUsage { cpu: used.server, write_back: used.write_back.values().sum(), resident_bytes })
    }
}

/// The cumulative CPU time of the broker processes and of each kernel write-back thread.
struct CpuTimes {
    server: Duration,
    write_back: BTreeMap<u32, Duration>,
}

impl CpuTimes {
    /// Returns the CPU time that the brokers and each kernel write-back thread have used since the sample `before`. A
    /// thread that started after that sample counts in full, and one that has exited is left out.
    fn since(mut self, before: &Self) -> Self {
        self.server = self.server.saturating_sub(before.server);
        for (thread, time) in &mut self.write_back {
            *time = time.saturating_sub(before.write_back.get(thread).copied().unwrap_or_default());
        }
        self
    }
}

async fn delete_topic(cluster: &KafkaCluster, topic: &Text) -> Result<(), ClientError> {
    // DeleteTopics v6 uses `topics`, and older versions use `topic_names`.
    let request = DeleteTopicsRequest {
        topics: vec![DeleteTopicState { name: Some(topic.clone()), ..Default::default() }],
        topic_names: vec![topic.clone()],
        timeout_ms: i32::try_from(SETUP_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
        ..Default::default()
    };
    cluster.call(&request, SETUP_TIMEOUT).await.map(drop)
}
