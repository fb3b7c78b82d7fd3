//! Adopts and purges stray replicas: logs that brokers have set aside because the metadata does not know their topic.
//!
//! Adopting creates the topic again with its old id, on the brokers that hold it. Purging records a tombstone for the
//! id, which is the evidence that brokers need to delete the files.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::draft::Draft;
use super::{Refusal, Refused, topics, upgrades};
use crate::base::ids::{BrokerEpoch, LogEnd, NodeId, PartitionIndex, TopicId};
use crate::metadata::configs::ConfigScope;
use crate::metadata::partitions::{Partition, PartitionState, REPLICAS_MAX, ReplicaSet};
use crate::metadata::record::FeatureLevel;
use crate::metadata::reports::{StrayTopic, Strays};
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
        holders(draft.image(), topic)?;
        draft.record(Fact::TopicTombstones { topics: vec![topic] });
    }
    Ok(())
}

pub(super) fn adopt(draft: &mut Draft<'_>, request: &AdoptStrays) -> Result<(), Refused> {
    let (image, topic) = (draft.image(), request.topic);
    let holders = holders(image, topic)?;
    if let Some(absent) = image.nodes().iter().find(|node| node.is_broker() && !node.is_active()) {
        return Err(Refusal::BrokerNotAvailable.because(format!(
            "node {} is not active and may hold a more complete replica: start it or remove it first",
            absent.id
        )));
    }
    let name = request.name.as_ref().unwrap_or(&holders[0].1.name).clone();
    topics::check_new_name(draft, &name)?;
    let partitions = partitions(&holders)?;
    let mut configs: BTreeMap<&str, &str> = KEEP_EVERYTHING.into();
    configs.extend(request.configs.iter().map(|(key, value)| (key.as_str(), value.as_str())));

    draft.record(Fact::TopicCreated { topic, name });
    for (key, value) in configs {
        let scope = ConfigScope::Topic(topic);
        (draft.env.check_config)(&scope, key, value).map_err(|why| Refusal::InvalidConfig.because(why))?;
        draft.record(Fact::ConfigSet { scope, key: key.to_owned(), value: value.to_owned() });
    }
    draft.record(Fact::PartitionsCreated { topic, first: PartitionIndex(0), partitions });
    Ok(())
}

/// Returns the nodes that hold strays of `topic`. Fails if there are none, or if the metadata knows the topic.
fn holders(image: &Image, topic: TopicId) -> Result<Vec<(NodeId, &StrayTopic)>, Refused> {
    if let Some(existing) = image.topics().get(topic) {
        return Err(Refusal::TopicAlreadyExists.because(format!("id {topic} belongs to topic {}", existing.name)));
    }
    let holders: Vec<_> = image.nodes().iter().filter_map(|node| Some((node.id, node.strays.get(&topic)?))).collect();
    if holders.is_empty() || image.topics().was_deleted(topic) {
        return Err(Refusal::UnknownTopicId.because(format!("no node has a stray replica with topic id {topic}")));
    }
    Ok(holders)
}

/// Builds the partitions. The most complete replica leads each, in an epoch above every epoch in the logs.
fn partitions(holders: &[(NodeId, &StrayTopic)]) -> Result<Vec<Partition>, Refused> {
    let mut replicas: BTreeMap<PartitionIndex, Candidates> = BTreeMap::new();
    for (node, stray) in holders {
        for (index, end) in &stray.partitions {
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
    (0..).zip(replicas).map(build).collect()
}
