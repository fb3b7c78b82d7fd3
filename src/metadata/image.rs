//! The metadata image: all cluster metadata as of one log index, in a value that is cheap to clone.
//!
//! Only applying a record modifies an image, so the hash and the size always match the contents.

use std::sync::Arc;

use super::acls::Acls;
use super::configs::{ConfigScope, Configs};
use super::deleted::RestorableTopics;
use super::features::{Feature, Features, SHARE_VERSION};
use super::hash::{Digest, DigestKind};
use super::mirrors::{MirrorId, MirroredTopic, Mirrors};
use super::nodes::Nodes;
use super::owners::Owners;
use super::partitions::Partition;
use super::past_names::PastNames;
use super::quotas::Quotas;
use super::record::{Activation, FeatureLevel};
use super::remote::{Remote, RemoteLog};
use super::security::{AclVersion, SecurityStage};
use super::topics::{INTERNAL_TOPICS, Topic, Topics};
use super::users::Users;
use super::{StateHash, size};
use crate::base::ids::{ClusterId, ControllerEpoch, MetadataIndex, NodeId, PartitionIndex, ProducerId, TopicId};
use crate::config::internal_topics::{CONSUMER_OFFSETS, InternalTopic, SCHEMAS, SHARE_GROUP_STATE};

/// An immutable view of all cluster metadata as of one log index.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Image {
    /// The index of the last log entry that was applied to this image.
    pub(super) applied: MetadataIndex,
    pub(super) cluster: Cluster,
    pub(super) nodes: Nodes,
    pub(super) topics: Topics,
    pub(super) restorable: RestorableTopics,
    pub(super) past_names: PastNames,
    pub(super) configs: Configs,
    pub(super) acls: Arc<Acls>,
    pub(super) users: Arc<Users>,
    pub(super) quotas: Arc<Quotas>,
    pub(super) mirrors: Mirrors,
    pub(super) remote: Remote,
    pub(super) hash: StateHash,
    pub(super) owners: Owners,
}

impl Image {
    pub fn applied(&self) -> MetadataIndex {
        self.applied
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Returns whether any registered broker, fenced or not, serves the built-in schema registry.
    pub fn has_schema_registry(&self) -> bool {
        self.nodes.schema_registry_count > 0
    }

    /// Returns whether clients may only read the topic, and not write to, expand, auto-create or delete it. While the
    /// built-in schema registry is off, `_schemas` is an ordinary topic that an external registry can use.
    pub(crate) fn is_internal_topic(&self, name: &str) -> bool {
        INTERNAL_TOPICS.contains(&name) || self.is_schema_registry_topic(name)
    }

    /// Returns the settings that a topic needs if it is internal, whether a broker creates it, or an operator creates
    /// or adopts it. With the cluster's defaults, retention or a power loss could remove the state of its coordinators.
    pub(crate) fn internal_topic_configs(&self, name: &str) -> &'static [(&'static str, &'static str)] {
        let internal = InternalTopic::ALL.into_iter().find(|topic| topic.name == name && self.is_internal_topic(name));
        internal.map_or(&[], |topic| topic.configs)
    }

    /// Returns the id of an earlier internal topic with this name, if brokers still hold it as a stray.
    pub(crate) fn find_internal_stray(&self, name: &str) -> Option<TopicId> {
        let holders = self.nodes().iter().filter(|_| self.is_internal_topic(name));
        let mut strays = holders.flat_map(|node| node.strays.iter());
        strays.find(|(id, stray)| stray.name == name && !self.topics().was_deleted(**id)).map(|(id, _)| *id)
    }

    /// Counts the strays of `node` that may be the last copy of their records. That excludes those whose topic has been
    /// deleted, and those whose partition has continued without them.
    pub(crate) fn count_unclaimed_strays(&self, node: NodeId) -> u64 {
        let Some(node) = self.nodes().get(node) else { return 0 };
        let mut count = 0;
        for (id, stray) in node.strays.iter() {
            if self.topics().was_deleted(*id) || self.restorable().get(*id).is_some() {
                continue;
            }
            for index in stray.partitions.keys() {
                let partition = self.topics().get(*id).and_then(|topic| topic.partition(*index));
                count += u64::from(partition.is_none_or(|it| it.state.awaits_recovery));
            }
        }
        count
    }

    /// Returns whether the built-in schema registry is enabled and stores its state in the topic.
    pub(crate) fn is_schema_registry_topic(&self, name: &str) -> bool {
        self.has_schema_registry() && name == SCHEMAS.name
    }

    /// Returns the deleted topics that can still be restored.
    pub fn restorable(&self) -> &RestorableTopics {
        &self.restorable
    }

    /// Returns a topic that exists, or that is deleted and can still be restored.
    pub(crate) fn topic_or_restorable(&self, id: TopicId) -> Option<&Topic> {
        self.topics().get(id).or_else(|| self.restorable.get(id).map(|deleted| &*deleted.topic))
    }

    pub(crate) fn past_names(&self) -> &PastNames {
        &self.past_names
    }

    pub fn configs(&self) -> &Configs {
        &self.configs
    }

    /// Returns the ACLs. A reader that keeps a clone of the `Arc` can detect changes with `Arc::ptr_eq`. The same holds
    /// for [`Self::users`] and [`Self::quotas`].
    pub fn acls(&self) -> &Arc<Acls> {
        &self.acls
    }

    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    pub fn mirrors(&self) -> &Mirrors {
        &self.mirrors
    }

    /// Returns a mirror's topics that exist here. A deleted topic keeps its link while it can be restored.
    pub(crate) fn mirrored_topics(&self, mirror: MirrorId) -> impl Iterator<Item = (&Topic, &MirroredTopic)> {
        self.mirrors().topics_of(mirror).filter_map(move |(id, link)| Some((self.topics().get(id)?, link)))
    }

    /// Returns the internal topics in which mirrors store the offsets that they have copied.
    pub(crate) fn offset_topics(&self) -> impl Iterator<Item = &Topic> {
        [CONSUMER_OFFSETS.name, SHARE_GROUP_STATE.name].into_iter().filter_map(move |name| self.topics().named(name))
    }

    /// Returns whether the topic with this name has yet to be promoted. Only an operator may delete such a topic,
    /// because the group offsets of the whole mirror then wait until it has been copied again (M6).
    pub(crate) fn is_mirrored(&self, name: &str) -> bool {
        self.topics().named(name).is_some_and(|topic| self.mirrors().unpromoted(topic.id).is_some())
    }

    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// Returns the brokers, fenced or not, that have registered with `dohle.remote.url`, ordered by id.
    pub fn remote_brokers(&self) -> impl Iterator<Item = NodeId> {
        let brokers = self.nodes().iter().filter(|node| node.is_broker() && node.registration.has_remote_store);
        brokers.map(|node| node.id)
    }

    /// Returns whether the name of a topic allows tiering.
    pub(crate) fn can_be_tiered(name: &str) -> bool {
        // `_schemas` becomes internal and compacted as soon as one broker starts the schema registry.
        !INTERNAL_TOPICS.contains(&name) && name != SCHEMAS.name
    }

    /// Returns whether any partition of the topic is tiered (T4). That lasts a little longer than the setting does.
    pub fn is_tiered(&self, topic: TopicId) -> bool {
        let is_live = |log: RemoteLog| !log.is_removed && !log.is_placeholder();
        self.configs.is_tiering_enabled(topic) || self.remote.logs_of(topic).any(|(_, log)| is_live(log))
    }

    /// Returns a placeholder for each partition from `first` on that has no live remote log, in case lost metadata has
    /// committed one. Without it, consumers of the uploaded records would reset their offsets.
    pub(crate) fn unknown_remote_logs(
        &self,
        topic: TopicId,
        first: PartitionIndex,
    ) -> Vec<(PartitionIndex, Option<RemoteLog>)> {
        let found = self.topics.get(topic).filter(|found| Self::can_be_tiered(&found.name));
        let indexes = found.into_iter().flat_map(Topic::partitions).map(|(index, _)| index);
        let unknown = indexes.filter(|index| *index >= first && self.remote.live_log(topic, *index).is_none());
        unknown.map(|index| (index, Some(self.placeholder(topic, index)))).collect()
    }

    /// Returns the placeholder for a partition that has no live remote log.
    pub(crate) fn placeholder(&self, topic: TopicId, index: PartitionIndex) -> RemoteLog {
        // The segment lists from before a removal were given up, and its version keeps them from being adopted.
        let version = self.remote.log(topic, index).and_then(|removed| removed.version);
        RemoteLog { version, ..RemoteLog::UNKNOWN }
    }

    /// Returns the partitions that have had no leader since a recovery. May visit every partition.
    pub(crate) fn awaiting_recovery(&self) -> impl Iterator<Item = &Partition> {
        let partitions = self.topics.iter().flat_map(Topic::partitions).map(|(_, partition)| partition);
        partitions.filter(|partition| partition.state.awaits_recovery)
    }

    /// Returns whether lost metadata may have had a later start of a partition, which only the brokers still know.
    pub(crate) fn may_lack_start(&self, (topic, index): (TopicId, PartitionIndex)) -> bool {
        match self.topic_or_restorable(topic).and_then(|found| found.partition(index)) {
            Some(partition) => {
                // A leader saves the start before it ends the recovery. A log without a version has ordered no
                // deletion, so the store may keep the records for the next recovery.
                let is_unsettled = |log: RemoteLog| log.version.is_none() || !log.is_removed && log.is_recovered();
                partition.state.awaits_recovery || self.remote.log(topic, index).is_some_and(is_unsettled)
            }
            // An operator can still adopt the partition's strays.
            None => !self.topics().was_deleted(topic),
        }
    }

    pub fn security_stage(&self) -> SecurityStage {
        self.cluster.security_stage
    }

    pub fn acl_version(&self) -> AclVersion {
        let mut hash = self.acls.hash;
        hash.toggle(self.security_stage().digest(Digest::new(DigestKind::SecurityStage)));
        AclVersion(hash.0)
    }

    pub fn hash(&self) -> StateHash {
        self.hash
    }

    /// Returns the approximate size of the metadata in bytes. `size.rs` defines what counts.
    pub fn size(&self) -> usize {
        self.owners.ledger().used() as usize
    }

    /// Returns the size of a topic with its partitions and settings, or of a group's settings, if they exist.
    pub(crate) fn size_of(&self, scope: &ConfigScope) -> Option<usize> {
        size::owned(self, scope)
    }

    pub fn owners(&self) -> &Owners {
        &self.owners
    }
}

/// The metadata that applies to the whole cluster.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Cluster {
    /// `None` until the cluster is created.
    pub id: Option<ClusterId>,
    pub feature_level: FeatureLevel,
    pub controller: Option<ActiveController>,
    /// The lowest producer id that has not been allocated.
    pub next_producer_id: ProducerId,
    /// The token of the latest order to skip schema ids. The registry skips once for each token.
    pub schema_id_skip: Option<u64>,
    pub features: Features,
    pub security_stage: SecurityStage,
}

/// The active controller and the epoch in which it became active.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ActiveController {
    pub node: NodeId,
    pub epoch: ControllerEpoch,
    pub activation: Activation,
}

impl Cluster {
    /// Returns whether clients may use share groups.
    pub(crate) fn has_share_groups(&self) -> bool {
        self.level_of(&SHARE_VERSION) > 0
    }

    /// Returns the finalized level of one of Kafka's features.
    pub(crate) fn level_of(&self, feature: &Feature) -> i16 {
        self.features.level(feature)
    }

    pub(super) fn digest(&self) -> Digest {
        let id = self.id.unwrap_or_default();
        let digest = Digest::new(DigestKind::Cluster).bytes(&id.0.0).word(u64::from(self.feature_level.0));
        let digest = self.features.digest(digest.word(self.next_producer_id.0 as u64));
        let digest = self.security_stage.digest(digest);
        let digest = match self.schema_id_skip {
            Some(token) => digest.word(token),
            None => digest,
        };
        match self.controller {
            None => digest,
            Some(ActiveController { node, epoch, activation }) => {
                digest.pair(node.0 as u32, activation.0 as u32).word(epoch.0 as u64)
            }
        }
    }
}
