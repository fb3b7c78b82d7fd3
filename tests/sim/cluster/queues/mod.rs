//! The clients that the queue workload adds to the transactional one.
//!
//! ```text
//!   topic `t`   ─┬─► share group `jobs` (accept, release, reject, abandon) ──► dead letters in `dlq.jobs`
//!   topic `out` ─┘   `out` has aborted transactions, and gaps if it is compacted
//!   topic `t`   ───► one consumer for each node, which reads that node's replicas even if they are followers
//! ```
//!
//! Another client keeps moving replicas between the two log directories of each node. `deliveries.rs` has the checks.

mod deliveries;

use std::collections::BTreeMap;
use std::time::Duration;

use dohle::base::ids::{LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId};
use dohle::client::{
    Acknowledgement, ClientError, Consumer, KafkaCluster as Client, ShareDelivery, ShareMember, TopicPartition,
};
use dohle::config::internal_topics::SHARE_GROUP_STATE;
use dohle::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget, Reply};
use dohle::kafka_wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use dohle::kafka_wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::{ErrorCode, Text};
use dohle::metadata::configs::DEAD_LETTER_WRITER;
use dohle::metadata::security::SecurityStage;
use dohle::record::Batch;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::monitor::host_of;
use super::node::NAMES;
use super::replicas::LOG_ROOT;
use super::transactions::{GROUP_KEY_TYPE, OUTPUT, find_coordinator};
use super::{Cluster, PARTITIONS, Phase, TOPIC};
use crate::runner::Coverage;
use crate::world::rng::SharedRng;
pub use deliveries::DeliveryChecker;
use deliveries::{Fetch, Outcome};

pub const DEAD_LETTERS: &str = "dlq.jobs";
const GROUP: &str = "jobs";
const LOCK_DURATION: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF: Duration = Duration::from_millis(50);
const WORKER_TOPICS: [&str; 5] = [TOPIC, TOPIC, TOPIC, OUTPUT, OUTPUT];
const FOLLOWER_READERS: [&str; 3] = ["reader-on-n1", "reader-on-n2", "reader-on-n3"];

pub const COVERAGE: Coverage = Coverage {
    min_per_run: &[
        ("acknowledged", 200),
        ("leader changes", 1),
        ("simulated seconds", 30),
        ("committed transactions", 10),
        ("accepted records", 100),
        ("dead letters", 5),
        ("follower reads", 10),
    ],
    required_in_set: &["aborted transactions", "redeliveries", "log moves", "compacted logs"],
};

/// Returns the broker settings of the node `name`, which is alone in its rack.
pub fn node_settings(name: &str) -> [String; 4] {
    [
        format!("broker.rack={name}"),
        "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector".to_owned(),
        "share.coordinator.state.topic.num.partitions=1".to_owned(),
        format!("group.share.min.record.lock.duration.ms={}", LOCK_DURATION.as_millis()),
    ]
}

/// Sets the group's settings. The first node moves replicas slowly, so that faults interrupt its moves.
pub async fn configure(cluster: &Cluster) {
    let group = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.record.lock.duration.ms", &LOCK_DURATION.as_millis().to_string()),
        ("share.delivery.count.limit", "3"),
    ];
    let node = [("replica.alter.log.dirs.io.max.bytes.per.second", "600000")];
    set_all(cluster, ConfigTarget::Group(GROUP.into()), &group).await;
    set_all(cluster, ConfigTarget::Node(NodeId(1)), &node).await;
    let starts_locked = cluster.workload.is_secured() && !cluster.workload.is_converted();
    let stage = if starts_locked { SecurityStage::Locked } else { SecurityStage::Open };
    choose_dead_letter_topic(cluster, stage).await;
}

/// Sets the group's dead-letter topic as `admin`. The command bypasses the Kafka port, which would record the client.
/// The cluster must have reached `stage`.
pub async fn choose_dead_letter_topic(cluster: &Cluster, stage: SecurityStage) {
    let writer = format!("{stage} operator 127.0.0.1 \"admin\"");
    let values = [("errors.deadletterqueue.topic.name", DEAD_LETTERS), (DEAD_LETTER_WRITER, writer.as_str())];
    set_all(cluster, ConfigTarget::Group(GROUP.into()), &values).await;
}

/// Changes settings, and retries until the controller accepts them. Its metadata may still lack the node or the stage.
pub async fn set_all(cluster: &Cluster, target: ConfigTarget, values: &[(&str, &str)]) {
    let set = |(key, value): &(&str, &str)| ((*key).to_owned(), ConfigOperation::Set((*value).to_owned()));
    let command = Command::AlterConfigs(AlterConfigs::new(target, values.iter().map(set).collect()));
    loop {
        if let Ok(Ok(Reply::AlteredConfigs(altered))) = cluster.hosts[0].submit_command(command.clone()).await
            && altered.iter().all(|resource| resource.outcome.is_ok())
        {
            return;
        }
        sleep(BACKOFF).await;
    }
}

/// Runs all clients of the workload until the cluster has converged.
pub async fn run(cluster: &Cluster, client: &Client, rng: SharedRng) {
    let workers = WORKER_TOPICS.iter().enumerate().map(|(id, topic)| {
        let member = ShareMember::new(client, GROUP.into(), Text::from_static(topic), format!("worker-{id}").into());
        Worker { cluster, member, topic, rng: rng.fork() }.run()
    });
    let clients = async {
        tokio::join!(
            join_all(workers),
            join_all((0..NAMES.len()).map(|host| read_from_node(cluster, client, host))),
            read_dead_letters(cluster, client),
            watch_start_offsets(cluster, client),
            move_replicas(cluster, client, rng.fork()),
        )
    };
    let converged = async {
        while cluster.phase() <= Phase::Draining {
            sleep(BACKOFF).await;
        }
    };
    tokio::select! {
        biased;
        () = converged => {}
        _ = Box::pin(clients) => {}
    }
}

struct Worker<'a> {
    cluster: &'a Cluster,
    member: ShareMember,
    topic: &'static str,
    rng: SharedRng,
}

impl Worker<'_> {
    async fn run(mut self) {
        loop {
            if let Err(error) = Box::pin(self.work()).await {
                self.cluster.trace.with_source("queue").event(format_args!("{}: {error}", self.topic));
                sleep(BACKOFF).await;
            }
        }
    }

    /// Returns the process and the leader epoch of each partition that `node` leads right now.
    fn epochs(&self, node: NodeId) -> BTreeMap<PartitionIndex, (u64, LeaderEpoch)> {
        let Some(node) = self.cluster.hosts[host_of(node)].node() else { return BTreeMap::new() };
        let replicas = node.broker.partitions().into_iter().filter(|it| *it.name == *self.topic);
        replicas.filter_map(|it| Some((it.index, (node.incarnation, it.epoch_if_leader()?)))).collect()
    }

    /// Returns whether any node knows of a leader epoch after `epoch`.
    fn was_replaced(&self, index: PartitionIndex, epoch: Option<(u64, LeaderEpoch)>) -> bool {
        let images = self.cluster.hosts.iter().filter_map(|host| Some(host.node()?.broker.image()));
        let known = images.filter_map(|it| Some(it.topics().named(self.topic)?.partition(index)?.state.leader_epoch));
        known.max() > epoch.map(|(_, epoch)| epoch)
    }

    async fn work(&mut self) -> Result<(), ClientError> {
        self.member.heartbeat(TIMEOUT).await?;
        let leaders = Vec::from_iter(self.member.leaders());
        if leaders.is_empty() {
            return Err(ClientError::NoLeader(self.topic.to_owned()));
        }
        let node = *self.rng.pick(&leaders);
        let (epochs, sent_at) = (self.epochs(node), now());
        let deliveries = self.member.fetch(node, self.rng.between(1, 40) as i32, BACKOFF).await?;
        let fetch = Fetch { node, sent_at, received_at: now() };
        let mut locked = Vec::new();
        for mut delivery in deliveries {
            let result = self.cluster.deliveries().on_delivery(self.topic, &mut delivery, fetch);
            self.cluster.check(result);
            locked.push(delivery);
        }
        for delivery in locked {
            if self.cluster.phase() <= Phase::Recovery && self.rng.chance(4) {
                continue; // the locks expire
            }
            let pause_ms = if self.rng.chance(10) { 400 } else { 20 };
            sleep(Duration::from_millis(self.rng.below(pause_ms))).await;
            self.acknowledge(&delivery, fetch, epochs.get(&delivery.partition).copied()).await?;
        }
        Ok(())
    }

    async fn acknowledge(
        &mut self,
        delivery: &ShareDelivery,
        fetch: Fetch,
        epoch: Option<(u64, LeaderEpoch)>,
    ) -> Result<(), ClientError> {
        use Acknowledgement::{Accept, Reject, Release};
        let offsets = delivery.ranges.iter().flat_map(|range| range.first_offset..=range.last_offset);
        let choices = [Accept, Accept, Accept, Accept, Accept, Accept, Accept, Release, Release, Reject];
        let chosen: Vec<_> = offsets.map(|offset| (offset, *self.rng.pick(&choices))).collect();
        let (sent_at, ranges) = (now(), chosen.iter().map(|(offset, kind)| (*offset, *offset, *kind)));
        let result = self.member.acknowledge((delivery.node, delivery.partition), ranges).await;
        let outcome = match result.as_ref().map_err(ClientError::code) {
            Ok(()) => Outcome::Confirmed,
            Err(Some(ErrorCode::InvalidRecordState)) => Outcome::NotLocked,
            Err(Some(ErrorCode::ShareSessionNotFound)) => Outcome::NotSent,
            Err(_) => Outcome::Unknown,
        };
        let (partition, cluster) = ((self.topic, delivery.partition), self.cluster);
        cluster.trace.with_source("queue").event(format_args!("{partition:?} {chosen:?}: {outcome:?}"));
        let is_same_epoch = epoch.is_some() && self.epochs(delivery.node).get(&delivery.partition).copied() == epoch;
        // The session has outlived the wait if the broker looked at the records, so only time can have ended the locks.
        if is_same_epoch && now() < fetch.sent_at + LOCK_DURATION {
            let result = cluster.deliveries().check_exclusive(partition, &chosen, (fetch, sent_at), outcome);
            cluster.check(result);
            // A leader can learn of its successor from the share coordinator first. It then discards its locks.
            if outcome == Outcome::NotLocked && !self.was_replaced(delivery.partition, epoch) {
                cluster.report_violation(format!("a lock on {partition:?} {chosen:?} ended early"));
            }
        }
        cluster.deliveries().on_acknowledged(partition, &chosen, outcome, now());
        result
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().expect("called from a simulated host")
}

async fn read_dead_letters(cluster: &Cluster, client: &Client) {
    let partition = TopicPartition::new(&Text::from_static(DEAD_LETTERS), PartitionIndex(0));
    let mut consumer = Consumer::assign(client, [(partition, Offset(0))]);
    loop {
        match consumer.next().await {
            Ok(fetched) => fetched.records.iter().for_each(|record| cluster.deliveries().on_dead_letter(record)),
            Err(error) => return cluster.report_violation(format!("failed to fetch the dead letters: {error}")),
        }
    }
}

/// Keeps the checks informed of the group's stored start offsets, once the producers have stopped.
async fn watch_start_offsets(cluster: &Cluster, client: &Client) {
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: GROUP.into(), topics: None, ..Default::default() };
    let request = DescribeShareGroupOffsetsRequest { groups: vec![group], ..Default::default() };
    loop {
        sleep(4 * BACKOFF).await;
        let describe = async {
            let coordinator = find_coordinator(client, GROUP_KEY_TYPE, &GROUP.into()).await?;
            client.dial(coordinator).await?.call(&request, TIMEOUT).await
        };
        if cluster.phase() == Phase::Draining
            && let Ok(response) = describe.await
        {
            for topic in response.groups.iter().flat_map(|group| &group.topics) {
                let starts = topic.partitions.iter().map(|it| (PartitionIndex(it.partition_index), it.start_offset));
                starts.for_each(|(index, start)| cluster.deliveries().on_start_offset(&topic.topic_name, index, start));
            }
        }
    }
}

/// Reads `TOPIC` from one node, as a consumer in that node's rack.
async fn read_from_node(cluster: &Cluster, client: &Client, host: usize) {
    loop {
        drop(Box::pin(fetch_until_error(cluster, client, host)).await);
        sleep(4 * BACKOFF).await;
    }
}

async fn fetch_until_error(cluster: &Cluster, client: &Client, host: usize) -> Result<(), ClientError> {
    let (reader, node) = (FOLLOWER_READERS[host], NodeId(host as i32 + 1));
    client.refresh(&[Text::from_static(TOPIC)]).await?;
    let (connection, topic_id) = (client.dial(node).await?, client.topic(TOPIC).ok_or(ClientError::NoResponse)?.id.0);
    loop {
        let next = |index| cluster.history().next(reader, PartitionIndex(index)).0;
        let partitions = (0..PARTITIONS).map(|partition| FetchPartition {
            partition,
            fetch_offset: next(partition),
            partition_max_bytes: 50_000,
            ..Default::default()
        });
        let topics = vec![FetchTopic { topic_id, partitions: partitions.collect(), ..Default::default() }];
        let rack_id = Text::from_static(NAMES[host]);
        let request = FetchRequest { max_wait_ms: 200, min_bytes: 1, topics, rack_id, ..Default::default() };
        let response = connection.call(&request, TIMEOUT).await?;
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let index = PartitionIndex(data.partition_index);
            if data.error_code == ErrorCode::OffsetOutOfRange {
                cluster.report_violation(format!("{reader} got OFFSET_OUT_OF_RANGE in partition {index}"));
            }
            if data.error_code == ErrorCode::NotLeaderOrFollower && cluster.workload.is_tiered {
                // Only the leader serves remote records, and this reader never moves to it.
                let running = cluster.hosts[host].node();
                if let Some(replica) = running.and_then(|it| it.broker.partition(TopicId(topic_id), index).ok()) {
                    cluster.history().skip_to(reader, index, replica.replay_range(None).log_start);
                }
            }
            let mut bytes = data.records.as_ref().map(|records| records.bytes().clone()).unwrap_or_default();
            while let Ok(batch) = Batch::split_from(&mut bytes) {
                let records = batch.records().into_iter().flatten().flatten();
                for record in records.filter(|record| record.offset.0 >= next(index.0)) {
                    let value = record.value.as_deref().unwrap_or_default();
                    let result = cluster.history().on_read(reader, index, record.offset, value);
                    cluster.check(result);
                }
                let leader = client.leader(&TopicPartition::new(&Text::from_static(TOPIC), index));
                cluster.deliveries().on_replica_read(
                    index,
                    batch.header().next_offset(),
                    leader.map(|it| it.node),
                    node,
                );
            }
        }
        sleep(BACKOFF).await;
    }
}

async fn move_replicas(cluster: &Cluster, client: &Client, rng: SharedRng) {
    while cluster.phase() <= Phase::Faults {
        let (host, name) = (rng.below(NAMES.len() as u64), *rng.pick(&[TOPIC, TOPIC, OUTPUT, SHARE_GROUP_STATE.name]));
        let partitions = (0..PARTITIONS).filter(|_| rng.chance(60)).collect();
        let topics = vec![AlterReplicaLogDirTopic { name: Text::from_static(name), partitions, ..Default::default() }];
        let path = format!("{LOG_ROOT}/{}", rng.pick(&["a", "b"])).into();
        let dirs = vec![AlterReplicaLogDir { path, topics, ..Default::default() }];
        // The moves of one node have a throttle of their own, which is below the node's setting.
        let throttle_rate = if host == 0 { 200_000 } else { 0 };
        let request = AlterReplicaLogDirsRequest { dirs, throttle_rate, ..Default::default() };
        drop(async { client.dial(NodeId(host as i32 + 1)).await?.call(&request, TIMEOUT).await }.await);
        sleep(Duration::from_millis(rng.between(100, 1_200))).await;
    }
}
