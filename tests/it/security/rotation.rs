//! Rotates the certificates, a user's password and the cluster secret while clients produce and consume.
//!
//! The clients never retry, so an error that a real client would hide also fails the test.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::{ErrorCode, Records};
use rustls::ClientConfig;

use super::certificates::TestCa;
use super::commands::shell;
use super::peers::{SECRET_FILE, Secret, StopOnDrop};
use super::tls::{TlsClient, trusting};
use crate::cluster::{Cluster, LONG_SESSION};
use crate::kafka_api::wire::{batch, produce_request};
use crate::process::{eventually, poll_until};

const NODES: usize = 3;
/// Nodes 1 and 2 have this key store. Node 3 uses its generated certificate.
const KEY_STORE: &str = "listener.name.plaintext.ssl.keystore.location={data}/broker.pem";
const OLD_LOGIN: Login = ("app-1", "old-password");
const NEW_LOGIN: Login = ("app-2", "new-password");
const RECORD_INTERVAL: Duration = Duration::from_millis(10);
const RECORDS_PER_CONSUMER: i64 = 10;
/// The shortest interval that a broker accepts between two re-authentications.
const REAUTHENTICATION_INTERVAL: Duration = Duration::from_secs(1);

/// A user name and its password.
type Login = (&'static str, &'static str);

/// A producer and a consumer of the partition that one node leads.
struct Workload {
    address: String,
    config: Arc<ClientConfig>,
    topic_id: Uuid,
    partition: i32,
    /// The user that the clients should log in as.
    login: Mutex<Login>,
    progress: Mutex<Progress>,
}

#[derive(Clone, Default, Debug)]
struct Progress {
    /// The number of records that were produced and then consumed.
    records: i64,
    reauthentications: usize,
    /// The user that the producer is logged in as.
    user: &'static str,
    /// The certificate that the latest consumer was shown.
    certificate: Vec<u8>,
}

impl Workload {
    /// Waits until `node` is ready to serve the partition that it leads.
    fn new(cluster: &Cluster, node: usize, config: &Arc<ClientConfig>) -> Self {
        let mut client = wait_for_login(cluster, node, config, OLD_LOGIN);
        let (topic_id, partition) = eventually("the node leads a partition", || {
            let topic = client.describe_topic("orders").unwrap();
            let led = topic.partitions.iter().find(|it| usize::try_from(it.leader_id) == Ok(node));
            let found = led.map(|partition| (topic.topic_id, partition.partition_index));
            found.ok_or(topic)
        });
        let (address, config, login) = (cluster.kafka(node).to_owned(), config.clone(), OLD_LOGIN.into());
        let workload = Self { address, config, topic_id, partition, login, progress: Mutex::default() };
        poll_until("the partition is online", || workload.fetch(&mut client, 0).0, |error| !error.is_error());
        workload
    }

    fn connect(&self, (user, password): Login) -> TlsClient {
        let mut client = TlsClient::connect(&self.address, &self.config);
        assert_eq!(client.log_in(user, password).unwrap(), ErrorCode::None, "{user} should log in");
        client
    }

    /// Runs until `is_done` is set. The producer re-authenticates on its connection, and the consumer keeps opening new
    /// ones. Both reconnect when their login changes.
    fn run(&self, is_done: &AtomicBool) {
        let (mut login, mut progress) = (OLD_LOGIN, Progress::default());
        let (mut producer, mut logged_in_at) = (self.connect(login), Instant::now());
        while !is_done.load(Ordering::Relaxed) {
            let wanted = *self.login.lock().unwrap();
            if wanted != login {
                (login, producer) = (wanted, self.connect(wanted));
            } else if logged_in_at.elapsed() > REAUTHENTICATION_INTERVAL {
                assert_eq!(producer.log_in(login.0, login.1).unwrap(), ErrorCode::None, "re-authentication failed");
                logged_in_at = Instant::now();
                progress.reauthentications += 1;
            }
            let mut consumer = self.connect(login);
            for offset in progress.records..progress.records + RECORDS_PER_CONSUMER {
                self.produce_and_consume(&mut producer, &mut consumer, offset);
                std::thread::sleep(RECORD_INTERVAL);
            }
            progress.records += RECORDS_PER_CONSUMER;
            (progress.user, progress.certificate) = (login.0, consumer.0.conn.peer_certificates().unwrap()[0].to_vec());
            *self.progress.lock().unwrap() = progress.clone();
        }
    }

    fn produce_and_consume(&self, producer: &mut TlsClient, consumer: &mut TlsClient, offset: i64) {
        let value = format!("{offset:01000}");
        let mut request = produce_request(self.topic_id, self.partition, batch(value.as_bytes()));
        request.timeout_ms = 60_000;
        let response = producer.call(13, &request).unwrap().responses.remove(0).partition_responses.remove(0);
        assert_eq!((response.error_code, response.base_offset), (ErrorCode::None, offset));
        let (error, records) = self.fetch(consumer, offset);
        assert_eq!(error, ErrorCode::None);
        // A batch ends with its last record's value and the number of that record's headers.
        assert!(records.ends_with(format!("{value}\0").as_bytes()), "record {offset} should be read back");
    }

    fn fetch(&self, consumer: &mut TlsClient, fetch_offset: i64) -> (ErrorCode, Vec<u8>) {
        let (partition, topic_id) = (self.partition, self.topic_id);
        let wanted = FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
        let topics = vec![FetchTopic { topic_id, partitions: vec![wanted], ..Default::default() }];
        let mut response = consumer.call(13, &FetchRequest { topics, ..Default::default() }).unwrap();
        let partition = response.responses.remove(0).partitions.remove(0);
        let Some(Records::Memory(records)) = partition.records else { return (partition.error_code, Vec::new()) };
        (partition.error_code, records.to_vec())
    }

    fn progress(&self) -> Progress {
        self.progress.lock().unwrap().clone()
    }
}

/// Waits until a node knows a user, and returns a client that has logged in.
fn wait_for_login(cluster: &Cluster, node: usize, config: &Arc<ClientConfig>, (user, password): Login) -> TlsClient {
    eventually("the node knows the user", || {
        let mut client = TlsClient::connect(cluster.kafka(node), config);
        let error = client.log_in(user, password).unwrap();
        if error.is_error() { Err(error) } else { Ok(client) }
    })
}

/// Grants access before it creates the user, so that a node that knows the user also knows its ACLs.
fn create_user(cluster: &Cluster, (user, password): Login) {
    let grant = format!("dohle acl grant {user} --operation read,write --topic orders");
    shell(cluster, 1, &format!("{grant}; echo {password} | dohle user create {user} --password-stdin")).ok();
}

/// Waits until `is_reached` holds for every workload. It gets the progress at the start of the wait, and the current
/// progress. Fails if a workload has failed.
fn wait_for_clients(
    what: &str,
    running: &[(&Workload, ScopedJoinHandle<'_, ()>)],
    is_reached: impl Fn(&Progress, &Progress) -> bool,
) {
    let before: Vec<_> = running.iter().map(|(workload, _)| workload.progress()).collect();
    for ((workload, thread), before) in running.iter().zip(before) {
        let poll = || {
            assert!(!thread.is_finished(), "a client of {} failed before {what}", workload.address);
            workload.progress()
        };
        poll_until(what, poll, |now| is_reached(&before, now));
    }
}

/// Starts a locked cluster that has the topic `orders` and the old user.
fn start_cluster(secret: &Secret, ca: &TestCa) -> Cluster {
    // The clients never retry, so they would notice if a slow node were fenced.
    let settings = [SECRET_FILE, LONG_SESSION, "min.insync.replicas=3", "connections.max.reauth.ms=600000"];
    let mut cluster = Cluster::new(NODES, &settings);
    for node in 1..=NODES {
        secret.copy_to(&cluster.data_directory(node), "shared.secret");
        if node < NODES {
            write_key_store(ca, &cluster.data_directory(node));
            cluster.configure(node, &[KEY_STORE]);
        }
        cluster.launch(node);
    }
    (1..=NODES).for_each(|node| drop(cluster.wait_for_event(node, "node.ready")));
    shell(&cluster, 1, "dohle cluster status --wait --brokers 3").ok();
    shell(&cluster, 1, "dohle topic create orders --partitions 3 --replication-factor 3").ok();
    create_user(&cluster, OLD_LOGIN);
    cluster
}

fn write_key_store(ca: &TestCa, data: &Path) {
    ca.issue("broker").write(&data.join("broker.pem"));
}

#[test]
fn no_client_sees_an_error_while_certificates_a_password_and_the_secret_rotate() {
    let (secret, ca) = (Secret::create(), TestCa::new("Test CA"));
    let mut cluster = start_cluster(&secret, &ca);
    let old_cluster_ca = secret.output("ca");
    secret.run("rotate --new-ca");
    let config = trusting(&[ca.pem(), old_cluster_ca, secret.output("ca")].concat());
    let workloads: Vec<_> = (1..=NODES).map(|node| Workload::new(&cluster, node, &config)).collect();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        let running: Vec<_> = workloads.iter().map(|it| (it, scope.spawn(|| it.run(&is_done)))).collect();
        wait_for_clients("the clients have started", &running, |_, now| now.records > 0);
        let old_certificates: Vec<_> = workloads.iter().map(|it| it.progress().certificate).collect();
        // The nodes notice these files within about ten seconds, during the other rotations.
        (1..NODES).for_each(|node| write_key_store(&ca, &cluster.data_directory(node)));

        (1..=NODES).for_each(|node| secret.deliver(&mut cluster, node, "shared.secret"));
        secret.run("retire");
        (1..=NODES).for_each(|node| secret.deliver(&mut cluster, node, "shared.secret"));

        create_user(&cluster, NEW_LOGIN);
        (1..=NODES).for_each(|node| drop(wait_for_login(&cluster, node, &config, NEW_LOGIN)));
        workloads.iter().for_each(|it| *it.login.lock().unwrap() = NEW_LOGIN);
        wait_for_clients("the clients use the new password", &running, |_, now| now.user == NEW_LOGIN.0);
        shell(&cluster, 1, &format!("dohle user delete {}", OLD_LOGIN.0)).ok();
        let old_login = || TlsClient::connect(cluster.kafka(1), &config).log_in(OLD_LOGIN.0, OLD_LOGIN.1).unwrap();
        poll_until("the old password is rejected", old_login, |error| error.is_error());

        let is_renewed = |_: &Progress, now: &Progress| !old_certificates.contains(&now.certificate);
        wait_for_clients("the clients get the new certificates", &running, is_renewed);
        wait_for_clients("the clients have re-authenticated", &running, |before, now| {
            now.reauthentications > before.reauthentications
        });
    });
}
