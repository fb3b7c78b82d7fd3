//! Adopts and purges stray replicas: logs that brokers have set aside because the metadata does not know their topic.
//!
//! Adopting creates the topic again with its old id, on the brokers that hold it. Purging records a tombstone for the
//! id, which is the evidence that brokers need to delete the files. If the topic exists, because the metadata was
//! restored from a time when it had fewer partitions, adopting adds the missing partitions.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::draft::Draft;
use super::{Refusal, Refused, recovery, topics, upgrades};
use crate::base::ids::{BrokerEpoch, LogEnd, NodeId, PartitionIndex, TopicId};
use crate::metadata::configs::ConfigScope;
use crate::metadata::partitions::{Partition, PartitionState, REPLICAS_MAX, ReplicaSet};
use crate::metadata::record::FeatureLevel;
use crate::metadata::reports::{StrayTopic, Strays};
use crate::metadata::topics::{INTERNAL_TOPICS, Topic};
use crate::metadata::{Fact, Image};

/// The topic's settings were lost with the metadata, and the default retention could delete the adopted records.
const KEEP_EVERYTHING: [(&str, &str); 3] =
    [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];

/// The replicas of one partition. Sorting puts the most complete one first.
type Candidates = Vec<(Reverse<LogEnd>, NodeId)>;

/// A request to turn stray replicas into a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdoptStrays {
    pub topic: TopicId,
    /// Defaults to the name in the replicas' directories.
    pub name: Option<String>,
    pub configs: Vec<(String, String)>,
}

pub(super) fn report(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    strays: &Arc<Strays>,
) -> Result<(), Refused> {
    upgrades::require(draft, FeatureLevel::DATA_PROTECTION)?;
    if draft.node(node, epoch)?.strays != *strays {
        draft.record(Fact::NodeStrays { node, strays: Arc::clone(strays) });
    }
    Ok(())
}

pub(super) fn purge(draft: &mut Draft<'_>, topic: TopicId) -> Result<(), Refused> {
    // A repeated request succeeds, because the response to the first one may have been lost.
    if !draft.image().topics().was_deleted(topic) {
        if let Some(existing) = draft.image().topics().get(topic) {
            return Err(exists(existing));
        }
        holders(draft.image(), topic)?;
        draft.record(Fact::TopicTombstones { topics: vec![topic] });
    }
    Ok(())
}

pub(super) fn adopt(draft: &mut Draft<'_>, request: &AdoptStrays) -> Result<(), Refused> {
    let (image, topic) = (draft.image(), request.topic);
    let holders = holders(image, topic)?;
    if let Some(absent) = recovery::awaited_brokers(image).next() {
        return Err(Refusal::BrokerNotAvailable.because(format!(
            "node {absent} is not active and may hold a more complete replica: start it or remove it first"
        )));
    }
    let existing = image.topics().get(topic);
    let first = PartitionIndex(existing.map_or(0, Topic::partition_count) as i32);
    let mut partitions = partitions(&holders, first)?;
    recovery::skip_lost_epochs(draft, &mut partitions);
    match existing {
        Some(existing) if partitions.is_empty() || request.name.is_some() || !request.configs.is_empty() => {
            return Err(exists(existing));
        }
        Some(_) => {}
        None => create_topic(draft, request, request.name.as_ref().unwrap_or(&holders[0].1.name).clone())?,
    }
    draft.record(Fact::PartitionsCreated { topic, first, partitions });
    Ok(())
}

fn create_topic(draft: &mut Draft<'_>, request: &AdoptStrays, name: String) -> Result<(), Refused> {
    let topic = request.topic;
    topics::check_new_name(draft, &name)?;
    let mut configs: BTreeMap<&str, &str> = KEEP_EVERYTHING.into();
    if INTERNAL_TOPICS.contains(&name.as_str()) {
        configs.insert("cleanup.policy", "compact");
    }
    configs.extend(request.configs.iter().map(|(key, value)| (key.as_str(), value.as_str())));

    draft.record(Fact::TopicCreated { topic, name });
    for (key, value) in configs {
        let scope = ConfigScope::Topic(topic);
        (draft.env.check_config)(&scope, key, value).map_err(|why| Refusal::InvalidConfig.because(why))?;
        draft.record(Fact::ConfigSet { scope, key: key.to_owned(), value: value.to_owned() });
    }
    Ok(())
}

fn exists(topic: &Topic) -> Refused {
    Refusal::TopicAlreadyExists.because(format!("id {} belongs to topic {}", topic.id, topic.name))
}

/// Returns the nodes that hold strays of `topic`. Fails if there are none, or if the topic was deleted.
fn holders(image: &Image, topic: TopicId) -> Result<Vec<(NodeId, &StrayTopic)>, Refused> {
    let holders: Vec<_> = image.nodes().iter().filter_map(|node| Some((node.id, node.strays.get(&topic)?))).collect();
    if holders.is_empty() || image.topics().was_deleted(topic) {
        return Err(Refusal::UnknownTopicId.because(format!("no node has a stray replica with topic id {topic}")));
    }
    Ok(holders)
}

/// Builds the partitions from `first` on. The most complete replica leads each, in an epoch above those in the logs.
fn partitions(holders: &[(NodeId, &StrayTopic)], first: PartitionIndex) -> Result<Vec<Partition>, Refused> {
    let mut replicas: BTreeMap<PartitionIndex, Candidates> = BTreeMap::new();
    for (node, stray) in holders {
        for (index, end) in stray.partitions.range(first..) {
            replicas.entry(*index).or_default().push((Reverse(*end), *node));
        }
    }
    let build = |(expected, (index, mut replicas)): (i32, (PartitionIndex, Candidates))| {
        if index.0 != expected {
            let message = format!("no node has a replica of partition {expected}: start the node that holds it");
            return Err(Refusal::InvalidReplicaAssignment.because(message));
        }
        replicas.sort_unstable();
        let (Reverse(best), leader) = replicas[0];
        let state = PartitionState {
            isr: ReplicaSet::at(0),
            leader: Some(leader),
            leader_epoch: best.epoch.next(),
            // The other replicas may have diverged from the leader at any offset.
            unclean_epoch: Some(best.epoch.next()).filter(|epoch| epoch.0 > 0),
            ..PartitionState::default()
        };
        Ok(Partition { replicas: replicas.iter().take(REPLICAS_MAX).map(|(_, node)| *node).collect(), state })
    };
    (first.0..).zip(replicas).map(build).collect()
}
