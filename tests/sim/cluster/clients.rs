//! The simulated producers and consumers. They use Dohle's own client and connect to the Kafka port.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{
    ClientError, ClientRuntime, Consumer, KafkaCluster as Client, Producer, ProducerOptions, TopicPartition, TopicSpec,
};
use dohle::config::internal_topics::SCHEMAS;
use dohle::controller::{Command, ConfigTarget, ElectLeaders, ElectionKind};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::history::RecordId;
use super::monitor::unclean;
use super::node::{KAFKA_PORT, NAMES};
use super::transactions::{self, OUTPUT, OUTPUT_PARTITIONS};
use super::{
    Cluster, PARTITIONS, Phase, Plan, Processing, TOPIC, UNCLEAN, Workload, members, mirroring, queues,
    recreated_topic, restored_topic, schemas, security, tiering,
};
use crate::world::Machine;
use crate::world::rng::SharedRng;

/// The names of the two consumers. The first reads while faults are injected. The second rereads every record at the
/// end of the run.
pub const LIVE_READER: &str = "live-reader";
pub const FINAL_READER: &str = "final-reader";

const WRITERS: u16 = 3;
const MAX_IN_FLIGHT_PER_WRITER: usize = 150;
const TIMEOUT: Duration = Duration::from_secs(20);
pub const OPTIONS: ProducerOptions =
    ProducerOptions { delivery_timeout: TIMEOUT, request_timeout: Duration::from_secs(5), batch_bytes: 16 * 1024 };

fn client(machine: &Machine, name: &str) -> Client {
    Client::new(ClientRuntime::from(&machine.boot_process()), bootstrap_addresses(), name)
}

/// Returns a client that logs in as `admin` if the cluster offers logins, and that uses plaintext otherwise.
fn trusted_client(cluster: &Cluster, machine: &Machine, name: &str) -> Client {
    if !cluster.security.offers_logins() {
        return client(machine, name);
    }
    Client::new(security::admin_runtime(&machine.boot_process()), bootstrap_addresses(), name)
}

fn bootstrap_addresses() -> Vec<String> {
    NAMES.iter().map(|name| format!("{name}:{KAFKA_PORT}")).collect()
}

fn start_offsets() -> impl Iterator<Item = (TopicPartition, Offset)> {
    let partition = |index| TopicPartition::new(&Text::from_static(TOPIC), PartitionIndex(index));
    (0..PARTITIONS).map(partition).map(|partition| (partition, Offset(0)))
}

/// Waits until clients can use the cluster without having to change how they connect.
async fn wait_for_access(cluster: &Cluster) {
    let awaits_logins = || cluster.workload.is_secured() && !cluster.security.offers_logins();
    while cluster.phase() < Phase::Faults || awaits_logins() && cluster.phase() != Phase::Done {
        sleep(Duration::from_millis(50)).await;
    }
}

/// Creates the test topics and produces to them while faults are injected, and for a while after they are repaired.
pub async fn write(cluster: Arc<Cluster>, machine: Machine, rng: SharedRng) -> turmoil::Result {
    let client = trusted_client(&cluster, &machine, "writer");
    if let Err(error) = create_topics(&cluster, &client).await {
        cluster.report_violation(format!("failed to create the topics: {error}"));
        return Ok(());
    }
    if cluster.workload.has_mirror {
        mirroring::wait_for_topics(&cluster).await;
    }
    if cluster.workload.is_tiered {
        tiering::wait_until_configured(&cluster).await;
    }
    if cluster.phase() == Phase::Done {
        return Ok(());
    }
    cluster.enter(Phase::Faults);
    let writers = (0..WRITERS).map(|writer| run_writer(&cluster, &client, writer, rng.fork()));
    let writers = writers.collect::<FuturesUnordered<_>>().collect::<Vec<()>>();
    let later_writers = async {
        if cluster.workload.is_converted() {
            // The plaintext producers stop. New ones log in on the same addresses.
            wait_for_access(&cluster).await;
            let client = trusted_client(&cluster, &machine, "writer");
            join_all((WRITERS..2 * WRITERS).map(|writer| run_writer(&cluster, &client, writer, rng.fork()))).await;
        }
    };
    tokio::join!(
        writers,
        later_writers,
        Box::pin(change_topics(&cluster, &machine, &rng)),
        schemas::register_and_delete(&cluster, &machine, rng.fork())
    );
    Ok(())
}

async fn change_topics(cluster: &Cluster, machine: &Machine, rng: &SharedRng) {
    if !cluster.workload.has_topic_changes {
        cluster.recreated().is_done = true;
        return;
    }
    wait_for_access(cluster).await;
    let client = trusted_client(cluster, machine, "writer");
    tokio::join!(
        recreated_topic::create_and_delete(cluster, &client, rng.fork()),
        write_unclean_topic(cluster, &client, rng.fork()),
        restored_topic::delete_and_restore(cluster, &client, rng.fork()),
        request_elections(cluster, rng),
    );
}

/// Configures groups with long names, so that a snapshot for a broker needs more than one frame of 64 KiB.
async fn enlarge_metadata(cluster: &Cluster) {
    for letter in ["a", "b", "c"] {
        let group = ConfigTarget::Group(letter.repeat(32_767));
        queues::set_all(cluster, group, &[("share.isolation.level", "read_committed")]).await;
    }
}

async fn create_topics(cluster: &Cluster, client: &Client) -> Result<(), ClientError> {
    let (workload, plan) = (cluster.workload, &cluster.plan);
    client.wait_for_brokers(NAMES.len(), TIMEOUT).await?;
    if workload.has_queues() {
        queues::configure(cluster).await;
    }
    if plan.has_large_metadata() {
        enlarge_metadata(cluster).await;
    }
    let topics = [
        (true, TOPIC, PARTITIONS, plan.topic_configs()),
        (workload.has_topic_changes, UNCLEAN, 1, plan.unclean_configs()),
        (workload.has_transactions(), OUTPUT, OUTPUT_PARTITIONS, plan.topic_configs()),
        (workload.has_schema_registry, SCHEMAS.name, 1, Plan::schemas_configs()),
        (workload.has_queues(), queues::DEAD_LETTERS, 1, plan.dead_letter_configs()),
    ];
    for (_, name, partitions, configs) in topics.into_iter().filter(|(is_used, ..)| *is_used) {
        let (name, replication_factor) = (Text::from_static(name), NAMES.len() as i16);
        client.create_topic(&TopicSpec { name, partitions, replication_factor, configs }, TIMEOUT).await?;
    }
    Ok(())
}

/// Runs the clients that process the main topic, and those of the security checks.
pub async fn process(cluster: Arc<Cluster>, machine: Machine, rng: SharedRng) -> turmoil::Result {
    let (cluster, security_rng) = (&*cluster, rng.fork());
    let processors = async {
        wait_for_access(cluster).await;
        let client = trusted_client(cluster, &machine, "group");
        let work = async {
            match cluster.workload.processing {
                Processing::None => {}
                Processing::Group => members::run_group(cluster, &client, &rng).await,
                Processing::Transactions | Processing::Queues => transactions::process(cluster, &client, &rng).await,
            }
        };
        tokio::join!(Box::pin(work), Box::pin(transactions::end_hanging(cluster, &client)));
    };
    let users = async {
        if cluster.workload.is_secured() {
            security::run(cluster, &machine, security_rng).await;
        }
    };
    tokio::join!(Box::pin(processors), Box::pin(users));
    Ok(())
}

/// Produces to the topic that allows unclean elections. That topic may lose records, so send results are ignored.
async fn write_unclean_topic(cluster: &Cluster, client: &Client, rng: SharedRng) {
    let producer = Producer::new(client, OPTIONS);
    let mut deliveries = FuturesUnordered::new();
    cluster.history().in_flight += 1; // all sends to this topic count as one in-flight send
    while cluster.phase() <= Phase::Recovery || !deliveries.is_empty() && cluster.phase() != Phase::Done {
        tokio::select! {
            biased;
            Some(_) = deliveries.next(), if !deliveries.is_empty() => {}
            () = sleep(Duration::from_millis(rng.between(5, 100))) => {
                if cluster.phase() <= Phase::Recovery && deliveries.len() < MAX_IN_FLIGHT_PER_WRITER {
                    let value = vec![0; 100].into();
                    deliveries.push(producer.send(&Text::from_static(UNCLEAN), PartitionIndex(0), None, Some(value)));
                }
            }
        }
    }
    cluster.history().in_flight -= 1;
}

/// Acts as an operator who requests an unclean election whenever the topic that may lose records has no leader.
async fn request_elections(cluster: &Cluster, rng: &SharedRng) {
    while cluster.plan.requests_elections && cluster.phase() != Phase::Done {
        sleep(Duration::from_millis(rng.between(50, 600))).await;
        let host = *rng.pick(&cluster.healthy_hosts());
        let is_leaderless = |image: Arc<Image>| unclean(&image).is_some_and(|it| it.state.leader.is_none());
        if host.node().is_some_and(|node| is_leaderless(node.broker.image())) {
            let partitions = Some(vec![(UNCLEAN.to_owned(), PartitionIndex(0))]);
            let election = ElectLeaders { kind: ElectionKind::Unclean, partitions };
            drop(host.submit_command(Command::ElectLeaders(election)).await); // the next round repeats a failed request
        }
    }
}

async fn run_writer(cluster: &Cluster, client: &Client, writer: u16, rng: SharedRng) {
    let trace = cluster.trace.with_source("writer");
    let producer = Producer::new(client, OPTIONS);
    let mut deliveries = FuturesUnordered::new();
    let mut sequence = 0;
    // Produce less if there is other work to simulate, so that all runs take about the same time.
    let max_pause_ms = match cluster.workload {
        Workload { processing: Processing::Group, is_mixed: false, has_schema_registry: false, .. } => 40,
        Workload { processing: Processing::Group, is_mixed: false, .. } => 80,
        _ => 150,
    };
    let is_plaintext = !cluster.security.offers_logins();
    loop {
        if is_plaintext && cluster.security.offers_logins() {
            cluster.history().in_flight -= deliveries.len(); // these records may or may not be written
            return;
        }
        let is_writing = cluster.phase() <= Phase::Recovery;
        if cluster.phase() == Phase::Done || !is_writing && deliveries.is_empty() {
            return;
        }
        tokio::select! {
            biased;
            Some((id, result)) = deliveries.next(), if !deliveries.is_empty() => {
                trace.event(format_args!("send of {id} returned {result:?}"));
                cluster.on_send_result(id, result);
            }
            () = sleep(Duration::from_millis(rng.between(2, max_pause_ms))), if is_writing => {
                // Check the phase again after the sleep, because the run does not wait for sends that start after
                // recovery.
                if cluster.phase() <= Phase::Recovery && deliveries.len() < MAX_IN_FLIGHT_PER_WRITER {
                    let partition = PartitionIndex(rng.below(PARTITIONS as u64) as i32);
                    let id = RecordId { writer, partition, sequence };
                    let value = id.encode(rng.below(cluster.plan.max_padding) as usize);
                    let key = cluster.plan.is_compacted.then(|| id.encode(0));
                    sequence += 1;
                    cluster.history().in_flight += 1;
                    let delivery = producer.send(&Text::from_static(TOPIC), partition, key, Some(value));
                    deliveries.push(async move { (id, delivery.await) });
                }
            }
        }
    }
}

/// Consumes the topic from the start of the run, then rereads all of it with a new consumer at the end.
pub async fn read(cluster: Arc<Cluster>, machine: Machine) -> turmoil::Result {
    wait_for_access(&cluster).await;
    let client = trusted_client(&cluster, &machine, "reader");
    let read_topic = async {
        run_reader(&cluster, Consumer::assign(&client, start_offsets()), LIVE_READER).await;
        run_reader(&cluster, Consumer::assign(&client, start_offsets()), FINAL_READER).await;
    };
    if cluster.workload.has_transactions() {
        tokio::join!(read_topic, transactions::read(&cluster, &client));
    } else {
        read_topic.await;
    }
    cluster.enter(Phase::Done);
    Ok(())
}

/// Consumes and checks records until the producers have stopped and all their records are read, or the run ends.
async fn run_reader(cluster: &Cluster, mut consumer: Consumer, reader: &'static str) {
    let trace = cluster.trace.with_source(reader);
    loop {
        if cluster.has_read_all(reader) || cluster.phase() == Phase::Done {
            return;
        }
        tokio::select! {
            biased;
            fetched = consumer.next() => match fetched {
                Ok(fetched) => {
                    let partition = fetched.partition.index;
                    trace.event(format_args!("partition {partition}: fetched {} records, next \
                         offset {}", fetched.records.len(), fetched.next));
                    for record in &fetched.records {
                        let value = record.value.as_deref().unwrap_or_default();
                        let read = cluster.history().on_read(reader, partition, record.offset, value);
                        cluster.check(read);
                    }
                }
                Err(error) => return cluster.report_violation(format!("{reader} failed to fetch: {error}")),
            },
            () = sleep(Duration::from_millis(50)) => {}
        }
    }
}
