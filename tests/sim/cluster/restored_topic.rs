//! Repeatedly writes to a topic, deletes it and restores it, and checks these invariants:
//!
//! - After each restore, and again after the faults end, every acknowledged record can be read at its offset.
//! - A restore fails only because the topic was purged or its name is in use. The client then starts a new topic.
//!
//! Restores are not part of the Kafka protocol, so a random broker submits the commands to the controller.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex, TopicId};
use dohle::broker::SubmitError;
use dohle::client::{Consumer, KafkaCluster as Client, Producer, TopicPartition, TopicSpec};
use dohle::controller::{Command, DeleteTopics, Rejection, RejectionCode, TopicNameOrId};
use dohle::wire::Text;
use tokio::time::{sleep, timeout};

use super::clients::OPTIONS;
use super::node::NAMES;
use super::{Cluster, Phase};
use crate::world::rng::SharedRng;

pub const NAME: &str = "restored";
const CREATE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long a read may return nothing before the client checks that the topic still exists.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of the client that deletes and restores the topic.
#[derive(Default)]
pub struct RestoreProgress {
    /// The number of restores after which all acknowledged records were read.
    pub restored: u64,
    pub rejected: u64,
    /// Whether the client has yet to finish its last read.
    pub is_running: bool,
}

/// Deletes and restores topics for as long as faults are injected. Does nothing if deleted topics are not kept.
pub async fn delete_and_restore(cluster: &Cluster, client: &Client, rng: SharedRng) {
    if cluster.plan.delete_grace_ms() == 0 {
        return;
    }
    let (name, configs) = (Text::from_static(NAME), cluster.plan.topic_configs());
    let spec = TopicSpec { name, partitions: 1, replication_factor: NAMES.len() as i16, configs };
    cluster.restores().is_running = true;
    while cluster.phase() <= Phase::Faults {
        let Ok(view) = client.create_topic(&spec, CREATE_TIMEOUT).await else { continue };
        let mut topic = TestTopic { cluster, client, rng: &rng, id: view.id, acknowledged: BTreeMap::new() };
        let Err(rejection) = topic.run().await else { break };
        topic.trace(format_args!("was not restored: {rejection}"));
        cluster.restores().rejected += 1;
        // A clock jump or a full disk can end the grace period early, and a delayed creation can take the name.
        if !matches!(rejection.code, RejectionCode::UnknownTopicId | RejectionCode::TopicAlreadyExists) {
            cluster.report_violation(format!("topic {NAME} got an unexpected rejection: {rejection}"));
        }
    }
    cluster.restores().is_running = false;
}

/// A topic and the records that it must contain.
struct TestTopic<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    rng: &'a SharedRng,
    id: TopicId,
    acknowledged: BTreeMap<Offset, Bytes>,
}

impl TestTopic<'_> {
    /// Writes, deletes, restores and reads until the faults end or the controller rejects a command.
    async fn run(&mut self) -> Result<(), Rejection> {
        while self.cluster.phase() <= Phase::Faults {
            let producer = Producer::new(self.client, OPTIONS);
            let mut deliveries = Vec::new();
            for _ in 0..self.rng.between(3, 10) {
                sleep(Duration::from_millis(self.rng.between(1, 300))).await;
                // The keys are unique, so that compaction removes no record.
                let value = Bytes::from(self.rng.next_u64().to_string());
                let (name, key) = (Text::from_static(NAME), Some(value.clone()));
                deliveries.push((producer.send(&name, PartitionIndex(0), key, Some(value.clone())), value));
            }
            // The last record is still in flight when the deletion starts.
            let topics = vec![TopicNameOrId::Id(self.id)];
            self.submit(Command::DeleteTopics(DeleteTopics { topics, validate_only: false })).await?;
            // After a short pause, a broker may apply the deletion and the restore together.
            sleep(Duration::from_millis(*self.rng.pick(&[0, 20, 300, 1_500]))).await;
            self.restore().await?;
            for (delivery, value) in deliveries {
                let Ok(offset) = delivery.await else { continue };
                if self.acknowledged.insert(offset, value).is_some() {
                    self.cluster.report_violation(format!("topic {NAME} acknowledged offset {offset} twice"));
                }
            }
            self.check_records().await?;
            self.cluster.restores().restored += 1;
        }
        self.check_records().await
    }

    /// Reads all acknowledged records. If the log ends too early or gets no leader, the run fails to converge.
    async fn check_records(&self) -> Result<(), Rejection> {
        let partition = TopicPartition::new(&Text::from_static(NAME), PartitionIndex(0));
        let mut consumer = Consumer::assign(self.client, [(partition, Offset(0))]);
        let mut unread = self.acknowledged.clone();
        while !unread.is_empty() && self.cluster.phase() != Phase::Done {
            match timeout(READ_TIMEOUT, consumer.next()).await {
                Ok(Ok(fetched)) => {
                    for (offset, value) in unread.extract_if(..fetched.next, |_, _| true) {
                        let read = fetched.records.iter().find(|it| it.offset == offset).map(|it| &it.value);
                        if read != Some(&Some(value.clone())) {
                            let message = format!("topic {NAME} has {read:?} at offset {offset}, expected {value:?}");
                            self.cluster.report_violation(message);
                        }
                    }
                }
                Ok(Err(error)) => {
                    self.cluster.report_violation(format!("failed to fetch from topic {NAME}: {error}"));
                    break;
                }
                // A delayed attempt of an earlier deletion may have deleted the topic again.
                Err(_) => self.restore().await?,
            }
        }
        self.trace(format_args!("has {} acknowledged records, {} unread", self.acknowledged.len(), unread.len()));
        Ok(())
    }

    async fn restore(&self) -> Result<(), Rejection> {
        self.submit(Command::RestoreTopic { topic: self.id, validate_only: false }).await
    }

    /// Submits a command through random brokers until its outcome is known or the run ends.
    async fn submit(&self, command: Command) -> Result<(), Rejection> {
        while self.cluster.phase() != Phase::Done {
            let host = self.rng.pick(&self.cluster.hosts);
            let result = host.submit_command(command.clone()).await;
            self.trace(format_args!("submitted {command:?} through {}: {result:?}", host.name));
            match result {
                Ok(Ok(_)) => break,
                Ok(Err(SubmitError::Rejected(rejection))) => return Err(rejection),
                Ok(Err(SubmitError::Unknown(_) | SubmitError::NotReady(_))) | Err(_) => sleep(RETRY_BACKOFF).await,
            }
        }
        Ok(())
    }

    fn trace(&self, event: std::fmt::Arguments<'_>) {
        self.cluster.trace.with_source("restorer").event(format_args!("topic {} {event}", self.id));
    }
}
