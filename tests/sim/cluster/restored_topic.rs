//! Repeatedly writes to a topic, deletes it and restores it, and checks these invariants:
//!
//! - After each restore, and again after the faults end, every acknowledged record can be read at its offset.
//! - A transaction that ends while the topic is deleted has the same outcome in the restored topic.
//! - A restore fails only because the topic was purged or its name is in use. The client then starts a new topic.
//! - A topic that replaces another continues above that one's leader epochs, and marks those it skips as foreign.
//! - A topic that the client has purged can be neither restored nor adopted.
//!
//! In the mixed suite, a topic may also replace another under a second name, and one broker may drop its copy. A
//! topic under that name may lose its only copy. It must then be restored only by a request that accepts the loss.
//!
//! If a recovery of the metadata has forgotten the topic, the client adopts its logs, and the same checks apply.
//!
//! Restores are not part of the Kafka protocol, so a random broker submits the commands to the controller. They skip
//! the admin API's check for consumers, like a restore with `--force`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex, TopicId};
use dohle::broker::SubmitError;
use dohle::client::{KafkaCluster as Client, Producer, TopicSpec};
use dohle::controller::{
    AdoptStrays, Command, CreateTopics, DeleteTopics, ElectLeaders, ElectionKind, NewTopic, Rejection, RejectionCode,
    TopicNameOrId,
};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;
use dohle::record::Record;
use futures_util::future::{pending, try_join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};

use super::clients::OPTIONS;
use super::node::NAMES;
use super::transactions::{Requester, TxnProducer, fetch_committed};
use super::{Cluster, Phase};
use crate::world::rng::SharedRng;

pub const NAME: &str = "restored";
/// The name that the topic has between two restores.
const ALIAS: &str = "restored-as";
const CREATE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long a read may return nothing before the client checks that the topic still exists.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const TRANSACTION_TIMEOUT_MS: i32 = 4_000;

/// The progress of the client that deletes and restores the topic.
#[derive(Default)]
pub struct RestoreProgress {
    /// The number of restores after which all acknowledged records were read.
    pub restored: u64,
    pub rejected: u64,
    pub adopted: u64,
    pub purged: u64,
    pub purged_strays: u64,
    /// The number of transactions that were confirmed to have ended after their topic was deleted.
    pub transactions: u64,
    /// Whether the client has yet to finish its last read.
    pub is_running: bool,
}

/// Deletes and restores topics for as long as faults are injected. Does nothing if deleted topics are not kept.
pub async fn delete_and_restore(cluster: &Cluster, client: &Client, rng: SharedRng) {
    if cluster.plan.delete_grace_ms == 0 {
        return;
    }
    let (name, configs) = (Text::from_static(NAME), cluster.plan.topic_configs());
    let spec = TopicSpec { name, partitions: 1, replication_factor: NAMES.len() as i16, configs };
    cluster.restores().is_running = true;
    while cluster.phase() <= Phase::Faults {
        let Ok(view) = client.create_topic(&spec, CREATE_TIMEOUT).await else { continue };
        let expected = ExpectedRecords::default();
        let has_met_earlier_topic = Cell::new(false);
        let mut topic =
            TestTopic { cluster, client, rng: &rng, id: view.id, expected, producer: None, has_met_earlier_topic };
        let result = Box::pin(topic.run()).await;
        if cluster.workload.is_mixed {
            // A failed replacement or a recovery can leave a topic behind whose only replica is lost.
            let topics = vec![TopicNameOrId::Name(ALIAS.to_owned())];
            drop(topic.submit(Command::DeleteTopics(DeleteTopics { topics })).await);
        }
        let Err(rejection) = result else { break };
        topic.trace(format_args!("was not restored: {rejection}"));
        cluster.restores().rejected += 1;
        // A clock jump or full disks can lead to an early purge, and a delayed creation can take the name.
        if !matches!(rejection.code, RejectionCode::UnknownTopicId | RejectionCode::TopicAlreadyExists) {
            cluster.report_violation(format!("topic {NAME} got an unexpected rejection: {rejection}"));
        }
    }
    cluster.restores().is_running = false;
}

/// Checks the leader epochs of each topic that has replaced another between two images, and returns the violations.
pub fn check_replacements(older: &Image, newer: &Image) -> Vec<String> {
    let mut violations = Vec::new();
    // A recovery of the metadata makes the index jump, and can bring a topic back without a restore.
    if newer.applied().0 - older.applied().0 > 100_000 {
        return violations;
    }
    for deleted in older.restorable().iter() {
        let Some(restored) = newer.topics().get(deleted.topic.id) else { continue };
        let Some(replaced) = older.topics().named(&restored.name) else { continue };
        let epoch = replaced.own_epochs().highest;
        let is_above = restored.partitions().all(|(_, partition)| partition.state.leader_epoch > epoch);
        let is_skipped = epoch > deleted.topic.own_epochs().highest;
        if !is_above || (is_skipped && !restored.foreign_epochs.contains(epoch)) {
            violations.push(format!("{restored:?} would accept a position in epoch {epoch} of the topic it replaced"));
        }
    }
    violations
}

/// The records that a `read_committed` consumer must see, and those that it must not see. All values are unique.
#[derive(Clone, Default)]
struct ExpectedRecords {
    acknowledged: BTreeMap<Offset, Bytes>,
    committed: BTreeSet<Bytes>,
    uncommitted: BTreeSet<Bytes>,
}

impl ExpectedRecords {
    fn is_all_read(&self) -> bool {
        self.acknowledged.is_empty() && self.committed.is_empty()
    }

    /// Checks the result of a fetch that ended at offset `next`, and removes the records that it has returned.
    fn on_read(&mut self, records: &[Record], next: Offset) -> Result<(), String> {
        for (offset, value) in self.acknowledged.extract_if(..next, |_, _| true) {
            let read = records.iter().find(|record| record.offset == offset).map(|record| &record.value);
            if read != Some(&Some(value.clone())) {
                return Err(format!("topic {NAME} has {read:?} at offset {offset}, expected {value:?}"));
            }
        }
        for value in records.iter().filter_map(|record| record.value.as_ref()) {
            self.committed.remove(value);
            if self.uncommitted.contains(value) {
                return Err(format!("topic {NAME} shows {value:?} from a transaction that was not committed"));
            }
        }
        Ok(())
    }
}

/// A topic and the records that it must contain.
struct TestTopic<'a> {
    cluster: &'a Cluster,
    client: &'a Client,
    rng: &'a SharedRng,
    id: TopicId,
    expected: ExpectedRecords,
    /// The transactional producer. It is replaced after any failure.
    producer: Option<TxnProducer<'a>>,
    /// Whether an earlier topic with the same name had to be deleted in the current round.
    has_met_earlier_topic: Cell<bool>,
}

impl TestTopic<'_> {
    /// Writes, deletes, restores and reads until the faults end or the controller rejects a command.
    async fn run(&mut self) -> Result<(), Rejection> {
        while self.cluster.phase() <= Phase::Faults {
            self.has_met_earlier_topic.set(false);
            let cluster = self.cluster;
            let producer = Producer::new(self.client, OPTIONS);
            let mut deliveries = FuturesUnordered::new();
            let mut acknowledgements = Vec::new();
            let open = self.begin_transaction().await;
            for _ in 0..self.rng.between(3, 10) {
                // The deliveries are polled during the pause, so that each one notes when it was acknowledged.
                let pause = Duration::from_millis(self.rng.between(1, 300));
                let collect = async {
                    while let Some(acknowledgement) = deliveries.next().await {
                        acknowledgements.push(acknowledgement);
                    }
                    pending::<()>().await
                };
                timeout(pause, collect).await.expect_err("only the pause ends the wait");

                let (name, value) = (Text::from_static(NAME), self.new_value());
                let delivery = producer.send(&name, PartitionIndex(0), Some(value.clone()), Some(value.clone()));
                deliveries.push(async move {
                    let offset = delivery.await.ok()?;
                    let is_after_recovery = cluster.replaced_metadata().is_some();
                    Some((offset, value, is_after_recovery))
                });
            }

            // The last record is still in flight when the deletion starts.
            let ((), rest) = try_join(self.delete_and_restore(open), deliveries.collect::<Vec<_>>().map(Ok)).await?;
            for (offset, value, is_after_recovery) in acknowledgements.into_iter().chain(rest).flatten() {
                // A producer writes by name, so an earlier topic that a recovery has brought back may have this record.
                if is_after_recovery && self.has_met_earlier_topic.get() {
                    continue;
                }
                if self.expected.acknowledged.insert(offset, value).is_some() {
                    self.cluster.report_violation(format!("topic {NAME} acknowledged offset {offset} twice"));
                }
            }
            self.check_records().await?;
            self.cluster.restores().restored += 1;
        }
        self.check_records().await
    }

    /// Deletes the topic, ends the transaction that wrote `open`, and restores the topic.
    async fn delete_and_restore(&mut self, open: Option<Bytes>) -> Result<(), Rejection> {
        self.delete(self.id).await?;
        if let Some(value) = open {
            self.end_transaction(value).await;
        }
        // After a short pause, a broker may apply the deletion and the restore together.
        sleep(Duration::from_millis(*self.rng.pick(&[0, 20, 300, 1_500]))).await;
        let is_purged = self.purge_at_random(Command::PurgeTopics { topics: vec![self.id] }).await;
        self.cluster.restores().purged += u64::from(is_purged);
        if self.draws(25) {
            Box::pin(self.replace_alias()).await?;
        }
        if self.draws(25) {
            self.drop_one_copy().await;
        }
        if self.draws(10) {
            Box::pin(self.lose_only_copy()).await?;
        }
        self.restore().await?;

        // A purge skips a topic that a recovery has forgotten, and that topic can still be adopted.
        if is_purged && self.cluster.replaced_metadata().is_none() && self.cluster.phase() != Phase::Done {
            self.cluster.report_violation(format!("topic {NAME} was restored after it had been purged"));
        }
        Ok(())
    }

    /// Returns whether the mixed suite takes an optional step that has this chance.
    fn draws(&self, percent: u64) -> bool {
        self.cluster.workload.is_mixed && self.cluster.phase() <= Phase::Faults && self.rng.chance(percent)
    }

    /// Restores the topic in place of another one that is called `ALIAS`, and deletes it again. If a step is rejected,
    /// the restore that follows finds the reason.
    async fn replace_alias(&self) -> Result<(), Rejection> {
        let other = NewTopic { name: ALIAS.to_owned(), partitions: 1, replication_factor: 1, ..Default::default() };
        drop(self.submit(Command::CreateTopics(CreateTopics { topics: vec![other] })).await);
        let replaced = self.cluster.newest_image().topics().named(ALIAS).map(|topic| topic.id);
        let name = Some(ALIAS.to_owned());
        let restore = Command::RestoreTopic {
            topic: self.id,
            name,
            replaced,
            accepted_losses: Vec::new(),
            may_promote: false,
            condition: None,
        };
        drop(self.submit(restore).await);
        sleep(Duration::from_millis(*self.rng.pick(&[0, 20, 300]))).await;
        self.delete(self.id).await
    }

    /// Lets one broker drop its copy of the deleted topic, if all brokers have a complete one.
    async fn drop_one_copy(&self) {
        let image = self.cluster.newest_image();
        let deleted = image.restorable().get(self.id).filter(|deleted| deleted.dropped.is_empty());
        let Some(partition) = deleted.and_then(|deleted| deleted.topic.partition(PartitionIndex(0))) else { return };
        let holders: Vec<_> = partition.isr().collect();
        if holders.len() == NAMES.len() {
            let node = *self.rng.pick(&holders);
            drop(
                self.submit(Command::DropDeletedCopies { node, topics: vec![(self.id, vec![PartitionIndex(0)])] })
                    .await,
            );
        }
    }

    /// Drops the only copy of another deleted topic, restores it without that copy, and elects an empty log.
    async fn lose_only_copy(&self) -> Result<(), Rejection> {
        let other = NewTopic { name: ALIAS.to_owned(), partitions: 1, replication_factor: 1, ..Default::default() };
        drop(self.submit(Command::CreateTopics(CreateTopics { topics: vec![other] })).await);
        let index = PartitionIndex(0);
        let found = self.cluster.newest_image().topics().named(ALIAS).and_then(|it| {
            let replicas = &it.partition(index)?.replicas;
            (it.id != self.id && replicas.len() == 1).then(|| (it.id, replicas[0]))
        });
        let Some((topic, node)) = found else { return Ok(()) };
        self.delete(topic).await?;
        drop(self.submit(Command::DropDeletedCopies { node, topics: vec![(topic, vec![index])] }).await);

        let is_lost = {
            let image = self.cluster.newest_image();
            image.restorable().get(topic).is_some_and(|it| !it.lost_partitions(image.nodes()).is_empty())
        };
        let restore = |accepted_losses| Command::RestoreTopic {
            topic,
            name: None,
            replaced: None,
            accepted_losses,
            may_promote: false,
            condition: None,
        };
        let is_restored = self.submit(restore(Vec::new())).await.is_ok();
        if is_lost && is_restored && self.cluster.replaced_metadata().is_none() && self.cluster.phase() != Phase::Done {
            self.cluster.report_violation(format!("topic {ALIAS} was restored although its loss was not accepted"));
        }

        drop(self.submit(restore(vec![index])).await);
        sleep(Duration::from_millis(*self.rng.pick(&[0, 300, 1_500]))).await;
        let election = ElectLeaders { kind: ElectionKind::Unclean, partitions: Some(vec![(ALIAS.to_owned(), index)]) };
        drop(self.submit(Command::ElectLeaders(election)).await);
        self.delete(topic).await
    }

    /// Returns a unique value. It is also used as the key, so that compaction removes no record.
    fn new_value(&self) -> Bytes {
        self.rng.next_u64().to_string().into()
    }

    /// In the mixed suite, writes one record in a new transaction. Returns its value if that succeeded.
    async fn begin_transaction(&mut self) -> Option<Bytes> {
        if !self.cluster.workload.is_mixed || self.rng.chance(30) {
            return None;
        }
        let mut producer = match self.producer.take() {
            Some(producer) => producer,
            None => {
                let versions = self.cluster.workload.pick_txn_versions(self.rng);
                TxnProducer::init(self.client, NAME.into(), versions, TRANSACTION_TIMEOUT_MS).await.ok()?
            }
        };
        let value = self.new_value();
        self.expected.uncommitted.insert(value.clone());
        producer.produce(NAME, PartitionIndex(0), &[(value.clone(), value.clone())]).await.ok()?;
        self.producer = Some(producer);
        Some(value)
    }

    /// Commits or aborts the transaction that wrote `value`.
    async fn end_transaction(&mut self, value: Bytes) {
        let mut producer = self.producer.take().expect("a transaction is open");
        let is_commit = self.rng.chance(50);
        let result = producer.end(is_commit).await;
        self.trace(format_args!("ended the transaction of {value:?}, commit {is_commit}: {result:?}"));
        // A commit that failed may have taken effect.
        if is_commit {
            self.expected.uncommitted.remove(&value);
        }
        if result.is_ok() {
            self.expected.committed.extend(is_commit.then_some(value));
            self.producer = Some(producer);
            self.cluster.restores().transactions += 1;
        }
    }

    /// Reads all expected records. If the log ends too early or gets no leader, the run fails to converge.
    async fn check_records(&self) -> Result<(), Rejection> {
        let mut requester = Requester::new(self.client);
        let (mut unread, mut from) = (self.expected.clone(), Offset(0));
        while !unread.is_all_read() && self.cluster.phase() != Phase::Done {
            match timeout(READ_TIMEOUT, fetch_committed(&mut requester, NAME, self.id, PartitionIndex(0), from)).await {
                Ok(Ok((records, next))) => {
                    self.cluster.check(unread.on_read(&records, next));
                    from = next;
                }
                Ok(Err(error)) => {
                    self.cluster.report_violation(format!("failed to fetch from topic {NAME}: {error}"));
                    break;
                }
                // A delayed attempt of an earlier deletion may have deleted the topic again.
                Err(_) => {
                    requester = Requester::new(self.client);
                    self.restore().await?;
                }
            }
        }
        self.trace(format_args!("was read up to offset {from}"));
        Ok(())
    }

    async fn delete(&self, topic: TopicId) -> Result<(), Rejection> {
        let topics = vec![TopicNameOrId::Id(topic)];
        self.submit(Command::DeleteTopics(DeleteTopics { topics })).await
    }

    async fn restore(&self) -> Result<(), Rejection> {
        loop {
            let name = Some(NAME.to_owned());
            let restore = Command::RestoreTopic {
                topic: self.id,
                name,
                replaced: None,
                accepted_losses: Vec::new(),
                may_promote: false,
                condition: None,
            };
            let restored = self.submit(restore).await;

            // Full disks have dropped the last complete copy, so the client gives the topic up.
            if restored.as_ref().is_err_and(|it| it.code == RejectionCode::EligibleLeadersNotAvailable) {
                drop(self.submit(Command::PurgeTopics { topics: vec![self.id] }).await);
                continue;
            }

            // A delayed command or a recovery has brought the topic back as `ALIAS`.
            if restored.as_ref().is_err_and(|rejection| rejection.code == RejectionCode::PolicyViolation) {
                self.delete(self.id).await?;
                continue;
            }
            let Some(replaced) = self.cluster.replaced_metadata() else { return restored };
            if replaced.topics().was_deleted(self.id) {
                // Older metadata can bring back a purged topic, but not its records.
                self.delete(self.id).await?;
                return Err(Rejection { code: RejectionCode::UnknownTopicId, message: "the topic was purged".into() });
            }
            // A topic that the recovered metadata knows is purged or restored as usual.
            let is_known = self.cluster.hosts.iter().filter_map(|host| host.node()).any(|node| {
                let image = node.broker.image();
                image.restorable().get(self.id).is_some() && image.applied() > replaced.applied()
            });
            if restored.is_ok() || is_known {
                return restored;
            }
            match self.adopt().await {
                Err(rejection) if rejection.code == RejectionCode::BrokerNotAvailable => sleep(RETRY_BACKOFF).await,
                adopted => return adopted,
            }
        }
    }

    /// Adopts the topic's logs. First deletes any earlier topic with its name that a recovery has brought back.
    async fn adopt(&self) -> Result<(), Rejection> {
        let newest = self.cluster.newest_image();
        if let Some(earlier) = newest.topics().named(NAME).filter(|topic| topic.id != self.id) {
            self.has_met_earlier_topic.set(true);
            self.delete(earlier.id).await?;
        }
        // Until all brokers are back, the logs may not have been reported.
        if !newest.nodes().iter().all(|node| newest.nodes().is_active(node.id)) && self.cluster.phase() != Phase::Done {
            return Err(Rejection { code: RejectionCode::BrokerNotAvailable, message: String::new() });
        }
        let is_purged = self.purge_at_random(Command::PurgeStrays { topic: self.id }).await;
        self.cluster.restores().purged_strays += u64::from(is_purged);

        let mut configs = self.cluster.plan.topic_configs();
        configs.entry("remote.storage.enable").or_insert_with(|| "false".to_owned());
        let configs = configs.into_iter().map(|(key, value)| (key.to_owned(), value));
        // A crash can leave a log with neither a complete manifest nor an epoch file to confirm its start offset.
        let adoption = AdoptStrays {
            topic: self.id,
            name: Some(NAME.to_owned()),
            configs: configs.collect(),
            allow_deleted_records: true,
            partitions: Some(1),
        };
        self.submit(Command::AdoptStrays(adoption)).await?;
        if is_purged && self.cluster.phase() != Phase::Done {
            self.cluster.report_violation(format!("topic {NAME} was adopted after it had been purged"));
        }
        self.cluster.restores().adopted += 1;
        Ok(())
    }

    /// In the mixed suite, sometimes submits a purge. Returns whether it has succeeded.
    async fn purge_at_random(&self, purge: Command) -> bool {
        self.draws(12) && self.submit(purge).await.is_ok()
    }

    /// Submits a command through random brokers until its outcome is known or the run ends.
    async fn submit(&self, command: Command) -> Result<(), Rejection> {
        while self.cluster.phase() != Phase::Done {
            let host = *self.rng.pick(&self.cluster.healthy_hosts());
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
