//! The simulated producers and consumers. They use Dohle's own client and connect to the Kafka port.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{
    ClientError, ClientRuntime, Consumer, KafkaCluster as Client, Producer, ProducerOptions, TopicPartition, TopicSpec,
};
use dohle::config::internal_topics::SCHEMAS;
use dohle::wire::Text;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::sleep;

use super::history::RecordId;
use super::node::{KAFKA_PORT, NAMES};
use super::transactions::{self, OUTPUT, OUTPUT_PARTITIONS};
use super::{
    Cluster, PARTITIONS, Phase, Plan, TOPIC, UNCLEAN, Workload, queues, recreated_topic, restored_topic, schemas,
    security,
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

pub fn client(machine: &Machine, name: &str) -> Client {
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

/// Creates the test topics and produces to them while faults are injected, and for a while after they are repaired.
pub async fn write(cluster: Arc<Cluster>, machine: Machine, rng: SharedRng) -> turmoil::Result {
    let client = trusted_client(&cluster, &machine, "writer");
    if let Err(error) = create_topics(&cluster, &client).await {
        cluster.report_violation(format!("failed to create the topics: {error}"));
        return Ok(());
    }
    cluster.enter(Phase::Faults);
    let writers = (0..WRITERS).map(|writer| run_writer(&cluster, &client, writer, rng.fork()));
    let writers = writers.collect::<FuturesUnordered<_>>().collect::<Vec<()>>();
    if cluster.workload != Workload::Records {
        cluster.recreated().is_done = true;
        writers.await;
        if cluster.workload == Workload::Conversion {
            // The plaintext producers have stopped. New ones log in on the same addresses.
            let client = trusted_client(&cluster, &machine, "writer");
            join_all((WRITERS..2 * WRITERS).map(|writer| run_writer(&cluster, &client, writer, rng.fork()))).await;
        }
        return Ok(());
    }
    tokio::join!(
        writers,
        recreated_topic::create_and_delete(&cluster, &client, rng.fork()),
        write_unclean_topic(&cluster, &client, rng.fork()),
        restored_topic::delete_and_restore(&cluster, &client, rng.fork()),
        schemas::register_and_delete(&cluster, &machine, rng.fork())
    );
    Ok(())
}

async fn create_topics(cluster: &Cluster, client: &Client) -> Result<(), ClientError> {
    client.wait_for_brokers(NAMES.len(), TIMEOUT).await?;
    let other = match cluster.workload {
        Workload::Records => Some((UNCLEAN, 1, Plan::unclean_configs())),
        Workload::Transactions | Workload::Queues => Some((OUTPUT, OUTPUT_PARTITIONS, cluster.plan.topic_configs())),
        Workload::Locked | Workload::Conversion => None,
    };
    let schemas = cluster.plan.has_schema_registry.then(|| (SCHEMAS.name, 1, Plan::schemas_configs()));
    let has_queues = cluster.workload == Workload::Queues;
    let dead_letters = has_queues.then(|| (queues::DEAD_LETTERS, 1, cluster.plan.dead_letter_configs()));
    if has_queues {
        queues::configure(cluster).await;
    }
    let topics = [Some((TOPIC, PARTITIONS, cluster.plan.topic_configs())), other, schemas, dead_letters];
    for (name, partitions, configs) in topics.into_iter().flatten() {
        let (name, replication_factor) = (Text::from_static(name), NAMES.len() as i16);
        client.create_topic(&TopicSpec { name, partitions, replication_factor, configs }, TIMEOUT).await?;
    }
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

async fn run_writer(cluster: &Cluster, client: &Client, writer: u16, rng: SharedRng) {
    let trace = cluster.trace.with_source("writer");
    let producer = Producer::new(client, OPTIONS);
    let mut deliveries = FuturesUnordered::new();
    let mut sequence = 0;
    // Produce less if there is other work to simulate, so that all runs take about the same time.
    let max_pause_ms = match cluster.workload {
        Workload::Records if cluster.plan.has_schema_registry => 80,
        Workload::Records => 40,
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
    let awaits_logins = || cluster.workload.is_secured() && !cluster.security.offers_logins();
    while cluster.phase() < Phase::Faults || awaits_logins() && cluster.phase() != Phase::Done {
        sleep(Duration::from_millis(50)).await;
    }
    let client = trusted_client(&cluster, &machine, "reader");
    let read_topic = async {
        run_reader(&cluster, Consumer::assign(&client, start_offsets()), LIVE_READER).await;
        run_reader(&cluster, Consumer::assign(&client, start_offsets()), FINAL_READER).await;
    };
    match cluster.workload {
        Workload::Records | Workload::Locked | Workload::Conversion => read_topic.await,
        Workload::Transactions | Workload::Queues => {
            tokio::join!(read_topic, transactions::read(&cluster, &client));
        }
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
