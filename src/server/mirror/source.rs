//! A broker's view of a mirror's source: the client, the leaders of its partitions, and the limit on the byte rate.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::base::World;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, NodeId, TopicId};
use crate::base::sync::Mutex;
use crate::client::limits::MAX_CLIENT_RESPONSE_BYTES;
use crate::client::{ClientRuntime, ClientSecurity, KafkaCluster, LeaderAndEpoch, TopicPartition, TopicView};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use crate::metadata::mirrors::MirrorSpec;

/// The client id that the source sees, for example in its quotas.
const CLIENT_ID: &str = "dohle-mirror";

/// The settings that would make each broker read a file of the operator's choice.
const FILE_KEYS: [&str; 2] = ["ssl.keystore.location", "ssl.truststore.location"];

/// The least time that connecting or a query may take. The source can be on another continent.
const MIN_SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The bytes that one client may be receiving at once, however many brokers the source claims to have.
const MAX_RECEIVING_BYTES: usize = 4 * MAX_CLIENT_RESPONSE_BYTES;

/// The pause after each refresh of the source's metadata, in which the requests for another one are collected.
const REFRESH_PAUSE: Duration = Duration::from_millis(200);

/// How often the metadata is read from another broker. A leader that has been replaced and is cut off from its cluster
/// reports no error, and neither does its own metadata.
const METADATA_MAX_AGE: Duration = Duration::from_secs(10);

/// The pause before all brokers are queried for their epochs. After an election, they disagree only for a moment.
const RELOAD_PAUSE: Duration = Duration::from_secs(3);

/// How long the source's `delete.retention.ms` is remembered, and how long a failure to read it.
const RETENTION_MAX_AGE: Duration = Duration::from_secs(5);
const RETENTION_RETRY: Duration = Duration::from_secs(1);

const RETENTION_KEY: &str = "delete.retention.ms";

/// The resource type of a topic in DescribeConfigs.
const TOPIC_RESOURCE: i8 = 2;

/// The time for which an unused byte rate can be saved up, and for which one fetch may use it in advance.
const RATE_WINDOW: Duration = Duration::from_millis(250);

pub(super) const OLD_SOURCE: &str = "the source cannot be read by topic id, which needs Kafka 3.1 or later";

/// Creates a client for a mirror's source. It connects when it is first used.
pub(crate) fn connect(world: &World, spec: &MirrorSpec) -> Result<KafkaCluster, HintedError> {
    let Some(properties) = &spec.client.0 else {
        let error = HintedError::new("the settings for connecting to the source have been removed");
        return Err(error.with_hint("provide them again with `dohle mirror alter NAME --source-config FILE`"));
    };
    let names_file = |key: &&str| properties.get(*key).is_some_and(|path| !path.is_empty());
    if let Some(key) = FILE_KEYS.into_iter().find(names_file) {
        let error = HintedError::new(format!("a mirror cannot use {key}, because it names a file"));
        let hint = "use ssl.truststore.certificates, ssl.keystore.key and ssl.keystore.certificate.chain";
        return Err(error.with_hint(hint));
    }
    let security = ClientSecurity::from_properties(world, properties)?;
    let response_memory = Some(Arc::new(Semaphore::new(MAX_RECEIVING_BYTES)));
    let runtime = ClientRuntime { security, response_memory, ..ClientRuntime::from(world) };
    Ok(KafkaCluster::with_min_timeout(runtime, spec.bootstrap.clone(), CLIENT_ID, MIN_SOURCE_TIMEOUT))
}

/// The state that all fetchers of one mirror share on this broker.
pub(super) struct Source {
    pub cluster: KafkaCluster,
    pub rate: Mutex<RateLimit>,
    /// The source's names of the topics that this broker copies.
    topics: Mutex<BTreeSet<Text>>,
    refresh_needed: Notify,
    refreshed: Notify,
    /// Why the last refresh failed, if it did.
    failure: Mutex<Option<HintedError>>,
    reload_needed: Notify,
    /// The epochs that the next reload must look for, and those that the last one has not found.
    doubted_epochs: Mutex<BTreeSet<CopiedEpoch>>,
    lost_epochs: Mutex<BTreeSet<CopiedEpoch>>,
    /// The lock is held during a query, so that all partitions share its result.
    retentions: tokio::sync::Mutex<Retentions>,
}

/// A leader epoch of the source from which records have been copied.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CopiedEpoch {
    pub partition: TopicPartition,
    pub source_id: TopicId,
    pub epoch: LeaderEpoch,
}

impl CopiedEpoch {
    /// Returns whether the source has forgotten this epoch, if `topic` is the newest that `brokers` know. A broker that
    /// is cut off has old metadata, but the replica that led in this epoch knows of it.
    fn is_lost(&self, topic: &TopicView, brokers: &[NodeId]) -> bool {
        let Some(partition) = topic.partitions.get(&self.partition.index) else { return false };
        let has_all_replicas = partition.replicas.iter().all(|replica| brokers.contains(replica));
        topic.id == self.source_id && partition.leader.is_some() && has_all_replicas && partition.epoch < self.epoch
    }
}

/// The result of the last query for `delete.retention.ms`. It has an entry for each topic that was requested.
struct Retentions {
    read_at: Instant,
    by_topic: BTreeMap<Text, Option<u64>>,
}

impl Source {
    pub fn new(cluster: KafkaCluster) -> Self {
        Self {
            cluster,
            rate: Mutex::new(RateLimit { bytes_per_second: None, paid_until: Instant::now() }),
            topics: Mutex::default(),
            refresh_needed: Notify::new(),
            refreshed: Notify::new(),
            failure: Mutex::default(),
            reload_needed: Notify::new(),
            doubted_epochs: Mutex::default(),
            lost_epochs: Mutex::default(),
            retentions: tokio::sync::Mutex::new(Retentions { read_at: Instant::now(), by_topic: BTreeMap::new() }),
        }
    }

    pub fn set_topics(&self, topics: BTreeSet<Text>) {
        *self.topics.lock() = topics;
    }

    pub fn request_refresh(&self) {
        self.refresh_needed.notify_one();
    }

    /// Keeps the leaders of the topics current, for ever.
    pub async fn refresh_leaders(self: Arc<Self>) {
        let mut switched_at = Instant::now();
        loop {
            let _ = timeout(METADATA_MAX_AGE, self.refresh_needed.notified()).await; // either is a reason to refresh
            if switched_at.elapsed() >= METADATA_MAX_AGE {
                self.cluster.switch_broker();
                switched_at = Instant::now();
            }
            let topics: Vec<Text> = self.topics.lock().iter().cloned().collect();
            let result = Box::pin(self.cluster.refresh(&topics)).await;
            *self.failure.lock() = result.err().map(HintedError::from);
            self.refreshed.notify_waiters();
            sleep(REFRESH_PAUSE).await;
        }
    }

    /// Makes sure that the cached epochs are not from before a restore of the source.
    pub fn request_reload(&self) {
        self.reload_needed.notify_one();
    }

    /// Returns whether the source is known to have forgotten an epoch (M3). If not, a later call may know more.
    pub fn has_lost(&self, copied: CopiedEpoch) -> bool {
        if self.lost_epochs.lock().remove(&copied) {
            return true;
        }
        self.doubted_epochs.lock().insert(copied);
        self.request_reload();
        false
    }

    /// Reads the epochs from all brokers whenever that is requested, for ever.
    pub async fn reload_epochs(self: Arc<Self>) {
        loop {
            self.reload_needed.notified().await;
            sleep(RELOAD_PAUSE).await;

            // Only responses that are newer than a copied epoch can show that it is lost.
            let doubted = Vec::from_iter(std::mem::take(&mut *self.doubted_epochs.lock()));
            let topics: Vec<Text> = self.topics.lock().iter().cloned().collect();
            let Ok(brokers) = Box::pin(self.cluster.reload(&topics)).await else { continue };
            let mut lost = BTreeSet::new();
            for same_topic in doubted.chunk_by(|a, b| a.partition.topic == b.partition.topic) {
                let Some(topic) = self.cluster.topic(&same_topic[0].partition.topic) else { continue };
                lost.extend(same_topic.iter().filter(|copied| copied.is_lost(&topic, &brokers)).cloned());
            }
            *self.lost_epochs.lock() = lost;
        }
    }

    /// Returns the `delete.retention.ms` that a topic has at the source now, whether or not it is compacted (M5).
    pub async fn delete_retention_ms(&self, topic: &Text) -> Result<u64, HintedError> {
        let mut known = self.retentions.lock().await;
        let max_age = match known.by_topic.get(topic) {
            Some(Some(_)) => RETENTION_MAX_AGE,
            Some(None) => RETENTION_RETRY,
            None => Duration::ZERO,
        };
        if known.read_at.elapsed() >= max_age {
            let by_topic = Box::pin(self.query_retentions()).await;
            *known = Retentions { read_at: Instant::now(), by_topic };
        }
        let unknown = || HintedError::new(format!("failed to read {RETENTION_KEY} of {topic} at the source"));
        known.by_topic.get(topic).copied().flatten().ok_or_else(unknown)
    }

    async fn query_retentions(&self) -> BTreeMap<Text, Option<u64>> {
        let mut by_topic: BTreeMap<Text, Option<u64>> =
            self.topics.lock().iter().map(|name| (name.clone(), None)).collect();
        let to_resource = |name: &Text| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: name.clone(),
            configuration_keys: Some(vec![Text::from_static(RETENTION_KEY)]),
            ..Default::default()
        };
        let resources = by_topic.keys().map(to_resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let call = Box::pin(self.cluster.call(&request, MIN_SOURCE_TIMEOUT));
        let Ok(Ok(response)) = timeout(2 * MIN_SOURCE_TIMEOUT, call).await else { return by_topic };
        for result in response.results.iter().filter(|result| !result.error_code.is_error()) {
            let setting = result.configs.iter().find(|setting| setting.name == RETENTION_KEY);
            if let Some(entry) = by_topic.get_mut(&result.resource_name) {
                *entry = setting.and_then(|setting| setting.value.as_deref()?.parse().ok());
            }
        }
        by_topic
    }

    /// Returns a partition's leader. If none is known, it first waits for a refresh.
    pub async fn find_leader(&self, partition: &TopicPartition, id: TopicId) -> Result<LeaderAndEpoch, HintedError> {
        if let Ok(leader) = self.cached_leader(partition, id) {
            return Ok(leader);
        }
        let refreshed = self.refreshed.notified();
        self.request_refresh();
        let waited = timeout(2 * MIN_SOURCE_TIMEOUT, refreshed).await;
        let silence = waited.err().map(|_| HintedError::new("the source does not respond"));
        let failure = self.failure.lock().clone().or(silence);
        self.cached_leader(partition, id).map_err(|reason| failure.unwrap_or(reason))
    }

    fn cached_leader(&self, partition: &TopicPartition, id: TopicId) -> Result<LeaderAndEpoch, HintedError> {
        let Some(leader) = self.cluster.leader(partition) else {
            return Err(format!("the source lists no leader for {partition}, or hides that topic").into());
        };
        match self.cluster.topic_id(&partition.topic) {
            listed if listed == id.0 => Ok(leader),
            listed if listed.is_zero() => Err(OLD_SOURCE.into()),
            _ => Err(format!("the source has another topic with the name {}", partition.topic).into()),
        }
    }
}

/// This broker's share of a mirror's byte rate. A fetch is charged when its response has arrived.
pub(super) struct RateLimit {
    bytes_per_second: Option<NonZeroU64>,
    /// The time at which the rate will have paid for all bytes so far.
    paid_until: Instant,
}

impl RateLimit {
    /// Sets the share of a broker that leads `led` of the `total` partitions that are being copied.
    pub fn set_share(&mut self, whole: Option<NonZeroU64>, led: usize, total: usize, now: Instant) {
        let share = |whole: NonZeroU64| (u128::from(whole.get()) * led as u128 / total.max(1) as u128) as u64;
        let new = whole.map(|whole| NonZeroU64::new(share(whole)).unwrap_or(NonZeroU64::MIN));
        if new == self.bytes_per_second {
            return;
        }

        // The bytes that are still owed are paid at the new rate.
        let old = std::mem::replace(&mut self.bytes_per_second, new);
        let owed = old.map_or(0.0, |old| old.get() as f64 * self.delay(now).as_secs_f64());
        self.paid_until = now;
        self.charge(owed as usize, now);
    }

    pub fn charge(&mut self, bytes: usize, now: Instant) {
        if let Some(rate) = self.bytes_per_second {
            let earliest = now.checked_sub(RATE_WINDOW).unwrap_or(now);
            self.paid_until = self.paid_until.max(earliest) + Duration::from_secs_f64(bytes as f64 / rate.get() as f64);
        }
    }

    /// Returns how long the next fetch must wait.
    pub fn delay(&self, now: Instant) -> Duration {
        self.paid_until.saturating_duration_since(now)
    }

    /// Returns how many bytes the fetches that run at the same time may request together.
    pub fn max_fetch_bytes(&self) -> usize {
        self.bytes_per_second.map_or(usize::MAX, |rate| (rate.get() as f64 * RATE_WINDOW.as_secs_f64()) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{PartitionIndex, Uuid};
    use crate::client::PartitionView;

    #[test]
    fn a_broker_gets_the_rate_of_the_partitions_that_it_leads() {
        let now = Instant::now();
        let mut rate = RateLimit { bytes_per_second: None, paid_until: now };
        rate.set_share(NonZeroU64::new(4_000), 1, 4, now);
        rate.charge(2_000, now);
        assert_eq!((rate.delay(now), rate.max_fetch_bytes()), (Duration::from_secs(2), 250));

        rate.set_share(NonZeroU64::new(4_000), 2, 4, now);
        assert_eq!(rate.delay(now), Duration::from_secs(1));

        // A long pause earns only one window.
        let later = now + Duration::from_secs(60);
        rate.charge(2_000, later);
        assert_eq!(rate.delay(later), Duration::from_secs(1) - RATE_WINDOW);

        rate.set_share(None, 2, 4, later);
        assert_eq!((rate.delay(later), rate.max_fetch_bytes()), (Duration::ZERO, usize::MAX));
    }

    #[test]
    fn m3_an_epoch_is_lost_only_if_no_replica_knows_it() {
        let index = PartitionIndex(0);
        let partition = TopicPartition::new(&Text::from_static("orders"), index);
        let copied = CopiedEpoch { partition, source_id: TopicId(Uuid([1; 16])), epoch: LeaderEpoch(7) };
        let replicas = [NodeId(1), NodeId(2)];
        let topic = |id: u8, epoch: i32| {
            let epoch = LeaderEpoch(epoch);
            let view = PartitionView { leader: Some(NodeId(1)), epoch, replicas: replicas.to_vec(), isr: Vec::new() };
            TopicView { id: TopicId(Uuid([id; 16])), partitions: BTreeMap::from([(index, view)]) }
        };
        assert!(copied.is_lost(&topic(1, 6), &replicas));
        assert!(!copied.is_lost(&topic(1, 6), &replicas[..1]));
        assert!(!copied.is_lost(&topic(1, 7), &replicas));
        assert!(!copied.is_lost(&topic(2, 6), &replicas));
    }
}
