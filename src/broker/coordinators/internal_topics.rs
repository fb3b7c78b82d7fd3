//! Creates the coordinators' internal topics on first use, and finds the coordinator of a group or transactional id.
//! The coordinator is the leader of the partition that the id maps to.
//!
//! A topic gets one replica per broker, up to the configured replication factor, and the controller adds replicas as
//! more brokers join. In a new cluster, creation first waits briefly for the brokers that are expected to join.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{Coordinators, HostedCoordinator, InternalTopic, Shard};
use crate::base::ids::{NodeId, PartitionIndex};
use crate::broker::Broker;
use crate::broker::controller_client::link::{SubmitError, broker_origin};
use crate::broker::limits::INTERNAL_TOPIC_TIMEOUT;
use crate::config::table::topic_key;
use crate::config::{ResolvedConfig, Value};
use crate::controller::{Command, CreateTopics, CreatedTopic, NewTopic, RejectionCode, Reply};
use crate::coordinator::partition_for;
use crate::kafka_wire::ErrorCode;
use crate::metadata::Image;
use crate::metadata::nodes::Node;

/// How long a FindCoordinator request waits for a live leader.
const FIND_COORDINATOR_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for more brokers to join a new cluster before placing the replicas of an internal topic.
const INTERNAL_TOPIC_BROKER_WAIT: Duration = Duration::from_secs(5);

/// Creates the internal topics that requests ask for, for as long as the broker runs.
pub(in crate::broker) async fn create_on_demand(broker: Broker) {
    let mut creators = Vec::new();
    for topic in InternalTopic::ALL {
        creators.push(serve_creation(&broker, topic));
    }
    join_all(creators).await;
}

async fn serve_creation(broker: &Broker, topic: &InternalTopic) {
    let coordinators = broker.coordinators();
    let creation = &coordinators.set.topic_creations[topic.name];
    creation.serve(|| Box::pin(coordinators.create_internal_topic(topic))).await;
}

impl Coordinators<'_> {
    /// Returns an image that contains the internal topic, creating the topic if necessary.
    pub(crate) async fn ensure_internal_topic(self, topic: &InternalTopic) -> Result<Arc<Image>, SubmitError> {
        if !self.has_internal_topic(topic) {
            self.set.topic_creations[topic.name].request().await?;
        }
        Ok(self.broker.image())
    }

    fn has_internal_topic(self, topic: &InternalTopic) -> bool {
        self.broker.image().topics().named(topic.name).is_some()
    }

    async fn create_internal_topic(self, topic: &InternalTopic) -> Result<(), SubmitError> {
        // The request may have arrived during an earlier attempt that has succeeded.
        if self.has_internal_topic(topic) {
            return Ok(());
        }
        let replication_factor = self.choose_replication_factor(topic).await?;
        let settings = self.broker.settings();
        let new = NewTopic {
            name: topic.name.to_owned(),
            partitions: topic.partitions.map_or(1, |key| i32::try_from(settings.number(key)).unwrap_or(i32::MAX)),
            replication_factor,
            assignments: Vec::new(),
            configs: configs(topic, settings, replication_factor),
        };
        let command = Command::CreateTopics(CreateTopics { topics: vec![new] });
        let max_wait = INTERNAL_TOPIC_TIMEOUT;
        let created = match self.broker.submit(&command, &broker_origin("CreateTopics"), max_wait).await? {
            Reply::CreatedTopics(created) => created,
            other => unreachable!("unexpected reply to CreateTopics: {other:?}"),
        };
        created.into_iter().try_for_each(ignore_already_exists)?;
        info!(event = "internal_topic.created", topic = topic.name, replication_factor, "created an internal topic");
        Ok(())
    }

    /// Chooses an internal topic's replication factor: the configured value, capped at the number of active brokers
    /// that accept new replicas. First waits briefly for more brokers, if the cluster is known to have more.
    async fn choose_replication_factor(self, topic: &InternalTopic) -> Result<i16, SubmitError> {
        let configured = usize::try_from(self.broker.settings().number(topic.replicas)).unwrap_or(1);
        let max_wait = INTERNAL_TOPIC_TIMEOUT;
        let voters = self.broker.describe_quorum(max_wait).await?.voters.len();
        let mut images = self.broker.images();
        let known = self.broker.image().nodes().iter().filter(|node| node.is_broker()).count();
        let has_enough = |image: &Arc<Image>| active_brokers(image) >= configured.min(voters.max(known));
        let max_wait = INTERNAL_TOPIC_BROKER_WAIT;
        drop(timeout(max_wait, images.wait_for(has_enough)).await);

        // The controller would reject a factor that counts a drained or cordoned broker, and so would every retry.
        let available = self.broker.image().nodes().assignable().filter(|node| node.is_active()).count();
        let replicas = available.clamp(1, configured.max(1));
        Ok(i16::try_from(replicas).unwrap_or(i16::MAX))
    }

    /// Returns the local coordinator for a group or transactional id, if this broker hosts the id's partition. As in
    /// Kafka, the error is NOT_COORDINATOR even before the topic exists. The client's next lookup then creates it.
    pub(crate) fn shard<C: HostedCoordinator>(self, id: &str) -> Result<Arc<Shard<C>>, ErrorCode> {
        let image = self.broker.image();
        let topic = image.topics().named(C::TOPIC.name).ok_or(ErrorCode::NotCoordinator)?;
        let index = partition_for(id, topic.partition_count());
        self.shard_at(index).ok_or(ErrorCode::NotCoordinator)
    }

    /// Returns the local coordinator on a partition of the internal topic, if this broker has a replica of it.
    pub(in crate::broker) fn shard_at<C: HostedCoordinator>(self, index: PartitionIndex) -> Option<Arc<Shard<C>>> {
        C::table(self.set).get(index)
    }

    /// Returns the group or transaction coordinator of each internal topic partition that this broker leads.
    pub(crate) fn led_shards<C: HostedCoordinator>(self) -> Vec<Arc<Shard<C>>> {
        C::table(self.set).all().into_iter().filter(|shard| shard.is_leader()).collect()
    }

    /// Returns the broker that coordinates a group or transactional id, creating the internal topic on first use. If
    /// the current leader is suspected to be dead, waits briefly for a new one.
    pub(crate) async fn find<C: HostedCoordinator>(self, id: &str) -> Option<NodeId> {
        if let Err(error) = self.ensure_internal_topic(C::TOPIC).await {
            warn!(
                event = "internal_topic.create_failed",
                topic = C::TOPIC.name,
                %error,
                "failed to create an internal topic"
            );
            return None;
        }
        let mut images = self.broker.images();
        let has_leader = images.wait_for(|image| self.find_live_leader(image, C::TOPIC, id).is_some());
        drop(timeout(FIND_COORDINATOR_TIMEOUT, has_leader).await);
        self.find_now::<C>(id)
    }

    /// Like [`Self::find`], but returns `None` instead of waiting for the internal topic or for a live leader.
    pub(crate) fn find_now<C: HostedCoordinator>(self, id: &str) -> Option<NodeId> {
        self.find_live_leader(&self.broker.image(), C::TOPIC, id)
    }

    fn find_live_leader(self, image: &Image, topic: &InternalTopic, id: &str) -> Option<NodeId> {
        let leader = leader_for(image, topic, id)?;
        let is_suspected = self.broker.0.context.suspects.contains(leader, self.broker.now());
        (!is_suspected).then_some(leader)
    }
}

fn configs(topic: &InternalTopic, settings: &ResolvedConfig, replication_factor: i16) -> Vec<(String, String)> {
    let min_isr = topic.min_isr_with(usize::try_from(replication_factor).unwrap_or(1), settings);
    let min_isr = min_isr.map(|min_isr| ("min.insync.replicas", min_isr.to_string()));
    let fixed = topic.configs.iter().map(|(key, value)| (*key, (*value).to_owned()));
    let segment_bytes = ("segment.bytes", segment_bytes(topic, settings).to_string());
    fixed.chain([segment_bytes]).chain(min_isr).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Returns an internal topic's configured segment size, clamped to the range that `segment.bytes` accepts.
fn segment_bytes(topic: &InternalTopic, settings: &ResolvedConfig) -> i64 {
    let configured = settings.number(topic.segment_bytes);
    let nearest = topic_key("segment.bytes").and_then(|key| key.parse_stored(&configured.to_string()));
    let Some(Value::Integer(nearest)) = nearest.filter(|nearest| *nearest != Value::Integer(configured)) else {
        return configured;
    };
    let key = topic.segment_bytes.name();
    warn!(event = "internal_topic.invalid_segment_size", key, configured, used = nearest, "adjusted the segment size");
    nearest
}

fn active_brokers(image: &Image) -> usize {
    image.nodes().iter().filter(|node| node.is_broker() && Node::is_active(node)).count()
}

/// Ignores TOPIC_ALREADY_EXISTS, because another broker may have created the topic first.
fn ignore_already_exists(created: CreatedTopic) -> Result<(), SubmitError> {
    match created.outcome {
        Err(error) if error.code != RejectionCode::TopicAlreadyExists => Err(error.into()),
        _ => Ok(()),
    }
}

fn leader_for(image: &Image, topic: &InternalTopic, id: &str) -> Option<NodeId> {
    let topic = image.topics().named(topic.name)?;
    let leader = topic.partition(partition_for(id, topic.partition_count()))?.state.leader?;
    image.nodes().is_active(leader).then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::{CONSUMER_OFFSETS, TRANSACTION_STATE};
    use crate::config::{RawSetting, load};

    fn configured(topic: &InternalTopic, settings: &[&str], replicas: i16) -> Vec<String> {
        let given: Vec<_> = settings.iter().map(|setting| RawSetting::from_set_arg(setting).unwrap()).collect();
        let (settings, _) = load(None, [], &given);
        configs(topic, &settings, replicas).into_iter().map(|(key, value)| format!("{key}={value}")).collect()
    }

    #[test]
    fn segment_size_is_clamped_to_the_valid_range() {
        let small = configured(&CONSUMER_OFFSETS, &["offsets.topic.segment.bytes=1000"], 3);
        assert!(small.contains(&"segment.bytes=1048576".to_owned()), "{small:?}");
        let large = configured(&CONSUMER_OFFSETS, &["offsets.topic.segment.bytes=2000000"], 3);
        assert!(large.contains(&"segment.bytes=2000000".to_owned()), "{large:?}");
    }

    #[test]
    fn min_isr_does_not_exceed_the_replication_factor() {
        for (replicas, needed) in [(1, "min.insync.replicas=1"), (3, "min.insync.replicas=2")] {
            let configs = configured(&TRANSACTION_STATE, &[], replicas);
            assert!(configs.contains(&needed.to_owned()), "{configs:?}");
        }
    }
}
