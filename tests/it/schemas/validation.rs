//! Tests of schema validation on produce, and of the protection of `_schemas`.

use std::sync::mpsc;
use std::time::Duration;

use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::{ProduceRecordsRequest, TopicRecord};
use rdkafka::ClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode::{self, InvalidRecord, InvalidTopic};
use rdkafka::message::{DeliveryResult, Message};
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, ThreadedProducer};
use serde_json::{Value, json};

use crate::cluster::{Cluster, free_address};
use crate::health::json;
use crate::process::{TIMEOUT, http, http_text, poll_until};

/// The capacity of a producer's queue of delivery results. No test sends more records.
const MAX_PENDING_OUTCOMES: usize = 10_000;

const VALIDATES_VALUES: &str = "--config dohle.value.schema.validation=true";

/// The offset of a delivered record, or the error of a failed one.
type Outcome = Result<i64, RDKafkaErrorCode>;

struct Deliveries(mpsc::SyncSender<Outcome>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let outcome = result.as_ref().map(Message::offset).map_err(|(error, _)| error.rdkafka_error_code().unwrap());
        self.0.send(outcome).ok(); // a failed test has dropped the receiver
    }
}

/// A librdkafka producer for one partition.
struct TestProducer {
    producer: ThreadedProducer<Deliveries>,
    outcomes: mpsc::Receiver<Outcome>,
    partition: (&'static str, i32),
}

impl TestProducer {
    fn new(cluster: &Cluster, partition: (&'static str, i32), settings: &[(&str, &str)]) -> Self {
        let (mut config, (sender, outcomes)) = (cluster.client(), mpsc::sync_channel(MAX_PENDING_OUTCOMES));
        config.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        Self { producer: config.create_with_context(Deliveries(sender)).unwrap(), outcomes, partition }
    }

    fn send(&self, key: Option<&[u8]>, value: Option<&[u8]>) {
        let record = BaseRecord { key, payload: value, ..BaseRecord::to(self.partition.0) };
        self.producer.send(record.partition(self.partition.1)).map_err(|(error, _)| error).unwrap();
    }

    fn next_outcome(&self) -> Outcome {
        self.outcomes.recv_timeout(TIMEOUT).unwrap()
    }

    fn produce(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> Outcome {
        self.send(key, value);
        self.next_outcome()
    }
}

/// Starts a cluster whose first node serves the registry, and returns it with the registry's address.
fn start(size: usize, settings: &[&str]) -> (Cluster, String) {
    let (mut cluster, registry) = (Cluster::new(size, settings), free_address());
    cluster.configure(1, &[&format!("dohle.schema.registry.listen={registry}")]);
    (1..=size).for_each(|id| cluster.launch(id));
    cluster.wait_all_ready();
    (cluster, registry)
}

/// Registers a schema, and returns the prefix of the records that use it.
fn register(registry: &str, subject: &str, name: &str) -> Vec<u8> {
    let body = json!({ "schema": json!({ "type": "record", "name": "R", "doc": name, "fields": [] }).to_string() });
    let post = || http(registry, &format!("POST /subjects/{subject}/versions"), &body.to_string()).unwrap();
    let (_, response) = poll_until("the schema is registered", post, |(status, _)| *status == 200);
    let id = serde_json::from_str::<Value>(&response).unwrap()["id"].as_i64().unwrap();
    [&[0][..], &i32::try_from(id).unwrap().to_be_bytes()].concat()
}

/// Produces values through node 1's admin API, and returns the error of the last one.
fn admin_produce_error(cluster: &Cluster, topic: &str, values: &[&[u8]]) -> Option<String> {
    let record = |value: &&[u8]| TopicRecord { value: Some(value.to_vec().into()), ..Default::default() };
    let records = values.iter().map(record).collect();
    let request = ProduceRecordsRequest { topic: topic.into(), records, ..Default::default() };
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.admin(1))).unwrap();
        match RecordsClient::new(channel.connect().await.unwrap()).produce(request).await {
            Ok(response) => response.into_inner().records.pop().unwrap().error,
            Err(status) => Some(status.message().to_owned()),
        }
    })
}

fn metrics(cluster: &Cluster, node: usize) -> String {
    http_text(cluster.admin(node), "/metrics").unwrap().1
}

#[test]
fn only_records_with_an_id_of_the_topics_subjects_are_appended() {
    let (cluster, registry) = start(1, &["transaction.state.log.num.partitions=1"]);
    let settings = "--config dohle.key.schema.validation=true --config compression.validation.enable=false";
    json(&cluster, 1, &format!("topic create orders --partitions 1 {VALIDATES_VALUES} {settings}"));
    let (key, value) = (register(&registry, "orders-key", "key"), register(&registry, "orders-value", "value"));
    let large = |prefix: &[u8]| [prefix, &[7; 200_000]].concat(); // decompressed on a worker

    for (first, setting) in [(0, ("acks", "1")), (3, ("compression.type", "zstd")), (6, ("enable.idempotence", "true"))]
    {
        let producer = TestProducer::new(&cluster, ("orders", 0), &[setting]);
        assert_eq!(producer.produce(Some(&key), Some(&value)), Ok(first));
        assert_eq!(producer.produce(None, Some(b"plain text")), Err(InvalidRecord));
        assert_eq!(producer.produce(Some(&value), Some(&value)), Err(InvalidRecord));
        assert_eq!(producer.produce(None, None), Ok(first + 1));
        assert_eq!(producer.produce(None, Some(&large(&key))), Err(InvalidRecord));
        assert_eq!(producer.produce(None, Some(&large(&value))), Ok(first + 2));
    }
    assert!(metrics(&cluster, 1).contains("\ndohle_schema_validation_rejected_batches_total 9\n"));

    let till = TestProducer::new(&cluster, ("orders", 0), &[("transactional.id", "till")]);
    till.producer.init_transactions(TIMEOUT).unwrap();
    till.producer.begin_transaction().unwrap();
    assert_eq!(till.produce(None, Some(&value)), Ok(9));
    assert_eq!(till.produce(None, Some(&key)), Err(InvalidRecord));
    till.producer.abort_transaction(TIMEOUT).unwrap();

    let error = admin_produce_error(&cluster, "orders", &[&value, &[0, 0, 0, 0, 99]]).unwrap();
    assert!(error.contains("the value of record 1 has schema id 99, which is not a version"), "{error}");
    assert_eq!(admin_produce_error(&cluster, "orders", &[&value]), None);

    assert_eq!(http(&registry, "DELETE /subjects/orders-value", "").unwrap().0, 200);
    let producer = TestProducer::new(&cluster, ("orders", 0), &[]);
    assert_eq!(producer.produce(None, Some(&value)), Err(InvalidRecord));
}

#[test]
fn records_wait_in_order_while_the_registry_is_unavailable() {
    let (mut cluster, registry) = start(3, &["transaction.state.log.replication.factor=1"]);
    json(&cluster, 1, &format!("topic create orders --partitions 3 -r 1 {VALIDATES_VALUES}"));
    let (cached, uncached) = (register(&registry, "orders-value", "a"), register(&registry, "orders-value", "b"));
    let observer: BaseConsumer = cluster.client().create().unwrap();
    let leaders = |topic| -> Vec<usize> {
        let metadata = observer.fetch_metadata(Some(topic), TIMEOUT).unwrap();
        metadata.topics()[0].partitions().iter().map(|partition| partition.leader() as usize).collect()
    };
    let registry_leader = poll_until("_schemas is known", || leaders("_schemas"), |it| it.len() == 1)[0];
    let orders = poll_until("orders is known", || leaders("orders"), |it| it.len() == 3);
    let (index, leader) = (0..).zip(orders).find(|(_, leader)| *leader != registry_leader).unwrap();

    // The partition's leader has no replica of the registry. Each record is a batch of its own.
    let settings = [("enable.idempotence", "true"), ("batch.num.messages", "1"), ("retry.backoff.max.ms", "100")];
    let producer = TestProducer::new(&cluster, ("orders", index), &settings);
    assert_eq!(producer.produce(None, Some(&[0, 0, 0, 0, 99])), Err(InvalidRecord));
    assert_eq!(producer.produce(None, Some(&cached)), Ok(0));

    cluster.kill(registry_leader);
    [&uncached, &cached, &cached].into_iter().for_each(|value| producer.send(None, Some(value)));
    let has_failed = |text: &String| text.contains(r#"request="Produce",error="NOT_ENOUGH_REPLICAS""#);
    poll_until("the lookup fails", || metrics(&cluster, leader), has_failed);
    assert!(producer.outcomes.recv_timeout(Duration::from_millis(100)).is_err(), "no record should be done yet");
    cluster.restart(registry_leader);
    assert_eq!([(); 3].map(|()| producer.next_outcome()), [Ok(1), Ok(2), Ok(3)]);
}

#[test]
fn the_schemas_topic_is_internal_only_while_the_registry_is_enabled() {
    let (mut cluster, registry) = (Cluster::new(1, &[]), free_address());
    let listen = format!("dohle.schema.registry.listen={registry}");
    let write_schemas = |cluster: &Cluster| {
        let noop = br#"{"keytype":"NOOP","magic":0}"#;
        TestProducer::new(cluster, ("_schemas", 0), &[]).produce(Some(noop), None)
    };
    cluster.restart(1);
    json(&cluster, 1, "topic create _schemas --partitions 1");
    assert_eq!(write_schemas(&cluster), Ok(0));

    cluster.stop(1);
    cluster.configure(1, &[&listen]);
    cluster.restart(1);
    let value = register(&registry, "orders-value", "a");
    assert_eq!(json(&cluster, 1, "topic describe _schemas")["configs"]["cleanup.policy"], "compact");
    assert_eq!(write_schemas(&cluster), Err(InvalidTopic));
    assert!(admin_produce_error(&cluster, "_schemas", &[b"x"]).unwrap().contains("internal topic"));
    json(&cluster, 1, &format!("topic create orders --partitions 1 {VALIDATES_VALUES}"));
    assert_eq!(admin_produce_error(&cluster, "orders", &[&value]), None);

    cluster.stop(1);
    cluster.configure(1, &[]);
    cluster.restart(1);
    assert!(write_schemas(&cluster).is_ok());
    let error = admin_produce_error(&cluster, "orders", &[&value]).unwrap();
    assert!(error.contains("the schema registry is not enabled"), "{error}");
}
