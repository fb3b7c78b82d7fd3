//! Applies metadata records to an image (the in-memory cluster metadata). Only this file, `mirror_apply.rs` and
//! `remote_apply.rs` modify an image.
//!
//! Each record is validated: its epochs must follow the previous ones, and whatever it refers to must exist. An invalid
//! record comes from a bug or a damaged disk, so the node stops and reports its log index.

use super::acls::Acl;
use super::codec::MetadataError;
use super::configs::{self, ConfigScope, REMOTE_STORAGE_ENABLE};
use super::deleted::{Deletion, RestorableTopic};
use super::features::Feature;
use super::foreign_epochs::ForeignEpochs;
use super::image::{ActiveController, Cluster};
use super::nodes::{BootKind, Node, NodeState, Registration, node_id_digest};
use super::partitions::Partition;
use super::quotas::{QuotaEntity, QuotaKind, QuotaValue};
use super::record::{MetadataBatch, MetadataRecord, PartitionChange};
use super::saved_start::SavedStarts;
use super::security::SecurityStage;
use super::topics::{Topic, partition_digest, tombstone_digest};
use super::users::{ScramCredential, ScramMechanism};
use super::{Delta, Image, owners, size};
use crate::base::clock::WallMillis;
use crate::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, NodeId, PartitionIndex, TopicId};
use crate::base::ledger::Owner;
use std::sync::Arc;

/// The reason why a record cannot be applied to the image.
pub(super) type Violation = &'static str;

impl Image {
    /// Applies one log entry and returns the changes. On error, the partly updated image must be discarded.
    pub fn apply_batch(&mut self, at: MetadataIndex, batch: &MetadataBatch) -> Result<Delta, MetadataError> {
        let header = &batch.header;
        if !header.feature_level.is_known() {
            return Err(MetadataError::TooNew { at, level: header.feature_level });
        }
        if header.state_hash != self.hash {
            return Err(MetadataError::Diverged { at, expected: header.state_hash, found: self.hash });
        }
        let mut delta = Delta::default();
        for record in &batch.records {
            self.apply_at(at, record)?;
            delta.add(record);
        }
        self.applied = at;
        Ok(delta)
    }

    /// Applies records from the metadata history, which has no state hashes. On error, the image must be discarded.
    pub(crate) fn apply_without_hash(
        &mut self,
        at: MetadataIndex,
        records: &[MetadataRecord],
    ) -> Result<(), MetadataError> {
        self.applied = at;
        records.iter().try_for_each(|record| self.apply_at(at, record))
    }

    /// Applies one record.
    ///
    /// # Panics
    /// If the record is invalid for this image.
    pub fn apply(&mut self, at: MetadataIndex, record: &MetadataRecord) {
        if let Err(error) = self.apply_at(at, record) {
            panic!("{error}");
        }
    }

    /// Like `try_apply`, but adds the log index to the error.
    pub(super) fn apply_at(&mut self, at: MetadataIndex, record: &MetadataRecord) -> Result<(), MetadataError> {
        self.try_apply(record).map_err(|reason| MetadataError::InvalidRecord { at, reason })
    }

    /// Validates and applies one record. On error, the partly updated image must be discarded.
    pub(super) fn try_apply(&mut self, record: &MetadataRecord) -> Result<(), Violation> {
        let is_supported = record.required_level() <= Some(self.cluster.feature_level);
        require(is_supported, "the record requires a higher feature level than the cluster has")?;
        match record {
            MetadataRecord::ClusterCreated { cluster } => {
                require(self.cluster.id.is_none(), "the cluster already exists")?;
                self.change_cluster(|it| it.id = Some(*cluster));
                Ok(())
            }
            MetadataRecord::FeatureLevelSet { level } => {
                require(level.is_known(), "this release does not support the feature level")?;
                self.change_cluster(|it| it.feature_level = *level);
                Ok(())
            }
            MetadataRecord::FeatureSet { feature, level } => self.set_feature(feature, *level),
            MetadataRecord::ControllerActivated { node, epoch, activation } => {
                self.activate(ActiveController { node: *node, epoch: *epoch, activation: *activation })
            }
            MetadataRecord::NodeIdAllocated { node, directory } => self.allocate_node_id(*node, *directory),
            MetadataRecord::NodeRegistered { node, epoch, at, registration } => {
                self.register(*node, *epoch, *at, registration)
            }
            MetadataRecord::NodeFenced { node, epoch } => self.transition_node(*node, *epoch, NodeState::Fenced),
            MetadataRecord::NodeUnfenced { node, epoch } => self.transition_node(*node, *epoch, NodeState::Active),
            MetadataRecord::NodeShuttingDown { node, epoch } => {
                self.transition_node(*node, *epoch, NodeState::ShuttingDown)
            }
            MetadataRecord::NodeDraining { node, draining } => self.change_node(*node, |it| it.draining = *draining),
            MetadataRecord::NodeReadmission { node, is_awaited } => self.set_readmission(*node, *is_awaited),
            MetadataRecord::NodeLogDirs { node, epoch, full, failed } => self.set_log_dirs(*node, *epoch, full, failed),
            MetadataRecord::NodeDiskSize { node, bytes } => self.change_node(*node, |it| it.disk_bytes = Some(*bytes)),
            MetadataRecord::NodeCordoned { node, is_cordoned } => {
                self.change_node(*node, |it| it.is_cordoned = *is_cordoned)
            }
            MetadataRecord::NodeSchemaRegistry { node, is_enabled } => {
                self.change_node(*node, |it| it.has_schema_registry = *is_enabled)
            }
            MetadataRecord::NodeStrays { node, strays } => self.change_node(*node, |it| it.strays = Arc::clone(strays)),
            MetadataRecord::NodeSavedStarts { node, saved_starts } => self.add_saved_starts(*node, saved_starts),
            MetadataRecord::NodeLogReports { node, log_reports } => {
                self.change_node(*node, |it| it.log_reports = Arc::clone(log_reports))
            }
            MetadataRecord::TopicTombstones { topics } => {
                topics.iter().try_for_each(|topic| self.add_tombstone(*topic))
            }
            MetadataRecord::PastNamesSet { names } => {
                self.past_names.0 = names.iter().cloned().collect();
                Ok(())
            }
            MetadataRecord::NodeRemoved { node } => self.remove_node(*node),
            MetadataRecord::TopicCreated { topic, name } => self.create_topic(*topic, name),
            MetadataRecord::ForeignEpochsSet { topic, epochs } => self.set_foreign_epochs(*topic, epochs),
            MetadataRecord::TopicDeleted { topic } => self.delete_topic(*topic),
            MetadataRecord::TopicSoftDeleted { topic, deletion } => self.soft_delete_topic(*topic, deletion.clone()),
            MetadataRecord::TopicRestored { topic, changes } => self.restore_topic(*topic, changes),
            MetadataRecord::TopicPurged { topic } => self.purge_topic(*topic),
            MetadataRecord::DeletedTopicRenamed { topic, name } => self.rename_deleted_topic(*topic, name),
            MetadataRecord::DeletedCopiesDropped { topic, node, partitions } => {
                self.drop_deleted_copies(*topic, *node, partitions)
            }
            MetadataRecord::PartitionsCreated { topic, first, partitions } => {
                self.create_partitions(*topic, *first, partitions)
            }
            MetadataRecord::PartitionsChanged { topic, changes } => self.change_partitions(*topic, changes),
            MetadataRecord::PartitionsReassigned { topic, partitions } => self.reassign_partitions(*topic, partitions),
            MetadataRecord::ConfigSet { scope, key, value } => self.set_config(scope, key, Some(value.as_str())),
            MetadataRecord::ConfigUnset { scope, key } => self.set_config(scope, key, None),
            MetadataRecord::OwnerSet { scope, owner } => self.set_owner(scope, owner),
            MetadataRecord::ProducerIdsAllocated { next, .. } => {
                require(*next > self.cluster.next_producer_id, "the producer ids are already allocated")?;
                self.change_cluster(|it| it.next_producer_id = *next);
                Ok(())
            }
            MetadataRecord::SchemaIdsSkipped { token } => {
                self.change_cluster(|it| it.schema_id_skip = Some(*token));
                Ok(())
            }
            MetadataRecord::AclCreated { acl } => self.create_acl(acl),
            MetadataRecord::AclDeleted { acl } => self.delete_acl(acl),
            MetadataRecord::CredentialChanged { user, mechanism, credential } => {
                self.set_credential(user, *mechanism, credential.as_ref())
            }
            MetadataRecord::QuotaChanged { entity, kind, value } => self.set_quota(entity, *kind, *value),
            MetadataRecord::SecurityStageSet { stage } => self.set_security_stage(*stage),
            MetadataRecord::Mirror(record) => self.apply_mirror_record(record),
            MetadataRecord::Remote(record) => self.apply_remote_record(record),
        }
    }

    fn set_feature(&mut self, name: &str, level: i16) -> Result<(), Violation> {
        let feature = Feature::named(name).ok_or("unknown feature")?;
        require(feature.supports(level), "unsupported feature level")?;
        self.change_cluster(|it| it.features.set(feature, level));
        Ok(())
    }

    fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        self.hash.toggle(self.cluster.digest());
        change(&mut self.cluster);
        self.hash.toggle(self.cluster.digest());
    }

    fn activate(&mut self, now: ActiveController) -> Result<(), Violation> {
        let is_newest = self.cluster.controller.is_none_or(|it| it.epoch < now.epoch && it.activation < now.activation);
        require(is_newest, "a newer controller is already active")?;
        self.change_cluster(|it| it.controller = Some(now));
        Ok(())
    }

    fn allocate_node_id(&mut self, node: NodeId, directory: DirectoryId) -> Result<(), Violation> {
        require(node.0 >= 0, "the node id is negative")?;
        if let Some(before) = self.nodes.allocate_id(node, directory) {
            self.hash.toggle(node_id_digest(node, before));
        }
        self.hash.toggle(node_id_digest(node, directory));
        Ok(())
    }

    fn register(
        &mut self,
        id: NodeId,
        epoch: BrokerEpoch,
        registered_at: WallMillis,
        registration: &Registration,
    ) -> Result<(), Violation> {
        require(self.nodes.directory_of(id).is_some(), "the node id was never allocated")?;
        let before = self.nodes.last_registration(id);
        require(before.is_none_or(|it| it.epoch < epoch), "the node has a newer registration")?;
        require(before.is_none_or(Node::is_fenced), "the previous registration is not fenced")?;
        let draining = before.is_some_and(|it| it.draining);
        let disk_bytes = before.and_then(|it| it.disk_bytes);
        let is_outdated = registration.boot == BootKind::Outdated;
        let disk_lost_in = if is_outdated { Some(epoch) } else { before.and_then(|it| it.disk_lost_in) };
        let registration = registration.clone();
        let state = NodeState::Fenced;
        let strays = before.map(|it| Arc::clone(&it.strays)).unwrap_or_default();
        self.put_node(Node {
            id,
            epoch,
            registered_at,
            registration,
            state,
            draining,
            awaits_readmission: before.is_some_and(|it| it.awaits_readmission),
            full_log_dirs: Vec::new(),
            failed_log_dirs: Vec::new(),
            disk_bytes,
            disk_lost_in,
            is_cordoned: before.is_some_and(|it| it.is_cordoned),
            has_schema_registry: before.is_some_and(|it| it.has_schema_registry),
            strays,
            log_reports: Arc::default(),
            saved_starts: Arc::default(),
        });
        self.remove_remote_reader(id);
        Ok(())
    }

    fn transition_node(&mut self, id: NodeId, epoch: BrokerEpoch, state: NodeState) -> Result<(), Violation> {
        let node = self.nodes.get(id).ok_or("the node is not registered")?;
        require(node.epoch == epoch, "the broker epoch does not match")?;
        let is_valid = match state {
            NodeState::Fenced => node.state != NodeState::Fenced,
            NodeState::Active => node.state == NodeState::Fenced,
            NodeState::ShuttingDown => node.state == NodeState::Active,
        };
        require(is_valid, "invalid node state transition")?;
        self.change_node(id, |it| it.state = state)
    }

    fn set_readmission(&mut self, id: NodeId, is_awaited: bool) -> Result<(), Violation> {
        self.change_node(id, |it| {
            it.awaits_readmission = is_awaited;
            it.draining = is_awaited;
        })
    }

    fn set_log_dirs(
        &mut self,
        id: NodeId,
        epoch: BrokerEpoch,
        full: &[String],
        failed: &[String],
    ) -> Result<(), Violation> {
        let node = self.nodes.get(id).ok_or("the node is not registered")?;
        require(node.epoch == epoch, "the broker epoch does not match")?;
        self.change_node(id, |it| (it.full_log_dirs, it.failed_log_dirs) = (full.to_vec(), failed.to_vec()))
    }

    /// Adds to a node's saved starts, which arrive in parts. An empty part clears them.
    fn add_saved_starts(&mut self, id: NodeId, added: &SavedStarts) -> Result<(), Violation> {
        self.change_node(id, |node| {
            if added.is_empty() {
                node.saved_starts = Arc::default();
            } else {
                Arc::make_mut(&mut node.saved_starts).extend(added);
            }
        })
    }

    fn change_node(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) -> Result<(), Violation> {
        let mut node = self.nodes.get(id).ok_or("the node is not registered")?.clone();
        change(&mut node);
        self.put_node(node);
        Ok(())
    }

    fn put_node(&mut self, node: Node) {
        self.hash.toggle(node.digest());
        if let Some(before) = self.nodes.put(node) {
            self.hash.toggle(before.digest());
        }
    }

    fn remove_node(&mut self, id: NodeId) -> Result<(), Violation> {
        let node = self.nodes.remove(id).ok_or("the node is not registered")?;
        require(node.is_fenced(), "cannot remove an unfenced node")?;
        self.hash.toggle(node.digest());
        self.remove_configs(&ConfigScope::Node(id));
        self.remove_remote_reader(id);
        Ok(())
    }

    fn create_topic(&mut self, id: TopicId, name: &str) -> Result<(), Violation> {
        require(self.topics.get(id).is_none() && self.restorable.get(id).is_none(), "the topic id is already in use")?;
        require(self.topics.find_colliding(name).is_none(), "the topic name is already in use")?;
        let topic = Topic::new(id, name);
        self.hash.toggle(topic.digest());
        self.owners.add(&ConfigScope::Topic(id), size::topic(&topic));
        self.topics.insert(topic);
        Ok(())
    }

    fn set_foreign_epochs(&mut self, id: TopicId, epochs: &ForeignEpochs) -> Result<(), Violation> {
        let topic = self.topics.get_mut(id).ok_or("no such topic")?;
        let is_skipped = topic.partitions().all(|(_, partition)| partition.state.leader_epoch >= epochs.end());
        require(is_skipped, "a partition has not skipped the foreign epochs")?;
        self.hash.toggle(topic.digest());
        topic.foreign_epochs = epochs.clone();
        self.hash.toggle(topic.digest());
        Ok(())
    }

    fn delete_topic(&mut self, id: TopicId) -> Result<(), Violation> {
        let has_setting = self.configs.value(&ConfigScope::Topic(id), REMOTE_STORAGE_ENABLE).is_some();
        self.remove_topic(id)?;
        self.purge_remote_logs(id, has_setting);
        self.remove_owner(&ConfigScope::Topic(id));
        self.unlink_topic(id);
        self.add_tombstone(id)
    }

    fn remove_topic(&mut self, id: TopicId) -> Result<Arc<Topic>, Violation> {
        let topic = self.topics.remove(id).ok_or("no such topic")?;
        self.past_names.push(id, &topic.name, topic.own_epochs());
        self.owners.subtract(&ConfigScope::Topic(id), size::topic(&topic));
        self.owners.subtract_partitions(&ConfigScope::Topic(id), topic.partition_count());
        self.hash.toggle(topic.digest());
        for (index, partition) in topic.partitions() {
            self.hash.toggle(partition_digest(id, index, partition));
        }
        self.remove_configs(&ConfigScope::Topic(id));
        Ok(topic)
    }

    fn soft_delete_topic(&mut self, id: TopicId, deletion: Deletion) -> Result<(), Violation> {
        let entries = self.configs.entries(&ConfigScope::Topic(id));
        let configs = Arc::new(entries.map(|(key, value)| (key.to_owned(), value.to_owned())).collect());
        let topic = self.remove_topic(id)?;
        self.put_restorable(RestorableTopic { topic, configs, deletion, dropped: Arc::default() });
        Ok(())
    }

    fn put_restorable(&mut self, deleted: RestorableTopic) {
        deleted.toggle(&mut self.hash);
        self.owners.add(&ConfigScope::Topic(deleted.topic.id), size::restorable(&deleted));
        self.owners.add_partitions(&ConfigScope::Topic(deleted.topic.id), deleted.topic.partition_count());
        self.restorable.0.insert(deleted.topic.id, deleted);
    }

    fn take_restorable(&mut self, id: TopicId) -> Result<RestorableTopic, Violation> {
        let deleted = self.restorable.0.remove(&id).ok_or("no such deleted topic")?;
        deleted.toggle(&mut self.hash);
        self.owners.subtract(&ConfigScope::Topic(id), size::restorable(&deleted));
        self.owners.subtract_partitions(&ConfigScope::Topic(id), deleted.topic.partition_count());
        Ok(deleted)
    }

    fn restore_topic(&mut self, id: TopicId, changes: &[PartitionChange]) -> Result<(), Violation> {
        let RestorableTopic { topic, configs, .. } = self.take_restorable(id)?;
        require(changes.len() == topic.partition_count(), "a restore must set the state of every partition")?;
        let mut partitions = Vec::with_capacity(changes.len());
        for ((index, old), PartitionChange { partition, state }) in topic.partitions().zip(changes) {
            require(index == *partition, "a restore must list the partitions in order")?;
            require(state.partition_epoch == old.state.partition_epoch.next(), "unexpected partition epoch")?;
            require(state.leader_epoch > old.state.leader_epoch, "unexpected leader epoch")?;
            require(state.leader.is_none(), "a partition cannot be restored with a leader")?;
            partitions.push(Partition { replicas: Arc::clone(&old.replicas), state: *state });
        }
        self.create_topic(id, &topic.name)?;
        self.set_foreign_epochs(id, &topic.foreign_epochs)?;
        self.create_partitions(id, PartitionIndex(0), &partitions)?;
        let namesakes: Vec<TopicId> = self.restorable.named(&topic.name).map(|it| it.topic.id).collect();
        for namesake in namesakes {
            let mut deleted = self.take_restorable(namesake)?;
            deleted.deletion.predates_restore = true;
            self.put_restorable(deleted);
        }
        configs.iter().try_for_each(|(key, value)| self.set_config(&ConfigScope::Topic(id), key, Some(value)))
    }

    fn rename_deleted_topic(&mut self, id: TopicId, name: &str) -> Result<(), Violation> {
        let mut deleted = self.take_restorable(id)?;
        Arc::make_mut(&mut deleted.topic).name = name.into();
        self.put_restorable(deleted);
        Ok(())
    }

    fn drop_deleted_copies(&mut self, id: TopicId, node: NodeId, indexes: &[PartitionIndex]) -> Result<(), Violation> {
        let mut deleted = self.take_restorable(id)?;
        Arc::make_mut(&mut deleted.dropped).extend(indexes.iter().map(|index| (node, *index)));
        self.put_restorable(deleted);
        Ok(())
    }

    fn purge_topic(&mut self, id: TopicId) -> Result<(), Violation> {
        let deleted = self.take_restorable(id)?;
        self.purge_remote_logs(id, deleted.configs.contains_key(REMOTE_STORAGE_ENABLE));
        self.remove_owner(&ConfigScope::Topic(id));
        self.unlink_topic(id);
        self.add_tombstone(id)
    }

    fn add_tombstone(&mut self, id: TopicId) -> Result<(), Violation> {
        require(self.topics.get(id).is_none(), "cannot add a tombstone for an existing topic")?;
        require(self.restorable.get(id).is_none(), "cannot add a tombstone for a topic that can be restored")?;
        if !self.topics.was_deleted(id) {
            let evicted = self.topics.add_tombstone(id);
            evicted.into_iter().chain([id]).for_each(|id| self.hash.toggle(tombstone_digest(id)));
        }
        Ok(())
    }

    fn create_partitions(
        &mut self,
        id: TopicId,
        first: PartitionIndex,
        partitions: &[Partition],
    ) -> Result<(), Violation> {
        let topic = self.topics.get(id).ok_or("no such topic")?;
        require(topic.partition_count() == first.0 as usize, "partition indexes are not contiguous")?;
        for (offset, partition) in partitions.iter().enumerate() {
            validate_partition(partition)?;
            self.hash.toggle(partition_digest(id, PartitionIndex(first.0 + offset as i32), partition));
        }
        self.owners.add(&ConfigScope::Topic(id), size::partitions(partitions.len()));
        self.owners.add_partitions(&ConfigScope::Topic(id), partitions.len());
        self.topics.add_partitions(id, partitions);
        Ok(())
    }

    fn change_partitions(&mut self, id: TopicId, changes: &[PartitionChange]) -> Result<(), Violation> {
        let topic = self.topics.get_mut(id).ok_or("no such topic")?;
        for PartitionChange { partition: index, state } in changes {
            let partition = topic.partition_mut(*index).ok_or("no such partition")?;
            let now = Partition { replicas: Arc::clone(&partition.replicas), state: *state };
            validate_change(partition, &now)?;
            self.hash.toggle(partition_digest(id, *index, partition));
            self.hash.toggle(partition_digest(id, *index, &now));
            *partition = now;
        }
        Ok(())
    }

    fn reassign_partitions(
        &mut self,
        id: TopicId,
        partitions: &[(PartitionIndex, Partition)],
    ) -> Result<(), Violation> {
        for (index, now) in partitions {
            let topic = self.topics.get_mut(id).ok_or("no such topic")?;
            let partition = topic.partition_mut(*index).ok_or("no such partition")?;
            validate_change(partition, now)?;
            self.hash.toggle(partition_digest(id, *index, partition));
            self.hash.toggle(partition_digest(id, *index, now));
            let before = std::mem::replace(partition, now.clone());
            self.topics.update_hosts(id, *index, &before.replicas, &now.replicas);
        }
        Ok(())
    }

    fn set_config(&mut self, scope: &ConfigScope, key: &str, value: Option<&str>) -> Result<(), Violation> {
        let exists = match scope {
            ConfigScope::Cluster | ConfigScope::Group(_) => true,
            ConfigScope::Node(node) => self.nodes.directory_of(*node).is_some(),
            ConfigScope::Topic(topic) => self.topics.get(*topic).is_some(),
        };
        require(exists, "the config change targets an unknown resource")?;
        let before = self.configs.replace(scope.clone(), key, value);
        self.owners.add(scope, value.map_or(0, |value| size::config(scope, key, value)));
        self.owners.subtract(scope, before.as_deref().map_or(0, |value| size::config(scope, key, value)));
        for value in [before.as_deref(), value].into_iter().flatten() {
            self.hash.toggle(configs::digest(scope, key, value));
        }

        // A group exists in the metadata only while it has settings.
        if matches!(scope, ConfigScope::Group(_)) && self.configs.entries(scope).next().is_none() {
            self.remove_owner(scope);
        }
        Ok(())
    }

    fn set_owner(&mut self, scope: &ConfigScope, owner: &Owner) -> Result<(), Violation> {
        let bytes = self.size_of(scope).ok_or("the change of owner targets an unknown resource")?;
        self.replace_owner(scope, bytes, owner);
        Ok(())
    }

    /// Forgets the owner of a topic or a group that is gone.
    fn remove_owner(&mut self, scope: &ConfigScope) {
        self.replace_owner(scope, 0, &Owner::CLUSTER);
    }

    fn replace_owner(&mut self, scope: &ConfigScope, bytes: usize, owner: &Owner) {
        let partitions = size::partition_count(self, scope);
        self.owners.subtract_partitions(scope, partitions);
        let before = self.owners.replace(scope, bytes, owner);
        self.owners.add_partitions(scope, partitions);
        for owner in [&before, owner].into_iter().filter(|owner| !owner.is_cluster()) {
            self.hash.toggle(owners::digest(scope, owner));
        }
    }

    fn create_acl(&mut self, acl: &Acl) -> Result<(), Violation> {
        self.hash.toggle(acl.digest());
        self.owners.add(&ConfigScope::Cluster, size::acl(acl));
        require(Arc::make_mut(&mut self.acls).insert(acl.clone()), "the ACL already exists")
    }

    fn delete_acl(&mut self, acl: &Acl) -> Result<(), Violation> {
        self.hash.toggle(acl.digest());
        require(Arc::make_mut(&mut self.acls).remove(acl), "no such ACL")?;
        self.owners.subtract(&ConfigScope::Cluster, size::acl(acl));
        Ok(())
    }

    fn set_credential(
        &mut self,
        user: &str,
        mechanism: ScramMechanism,
        credential: Option<&ScramCredential>,
    ) -> Result<(), Violation> {
        let before = Arc::make_mut(&mut self.users).replace(user, mechanism, credential.cloned());
        self.owners.add(&ConfigScope::Cluster, credential.map_or(0, |credential| size::credential(user, credential)));
        self.owners.subtract(
            &ConfigScope::Cluster,
            before.as_ref().map_or(0, |credential| size::credential(user, credential)),
        );
        for credential in [before.as_ref(), credential].into_iter().flatten() {
            self.hash.toggle(credential.digest(user, mechanism));
        }
        require(before.is_some() || credential.is_some(), "no such credential")
    }

    fn set_quota(&mut self, entity: &QuotaEntity, kind: QuotaKind, value: Option<QuotaValue>) -> Result<(), Violation> {
        require(value.is_none_or(|value| value.0.is_finite() && value.0 > 0.0), "the quota is not a positive number")?;
        let before = Arc::make_mut(&mut self.quotas).replace(entity, kind, value);
        self.owners.add(&ConfigScope::Cluster, value.map_or(0, |_| size::quota(entity)));
        self.owners.subtract(&ConfigScope::Cluster, before.map_or(0, |_| size::quota(entity)));
        for value in [before, value].into_iter().flatten() {
            self.hash.toggle(entity.digest(kind, value));
        }
        require(before.is_some() || value.is_some(), "no such quota")
    }

    fn set_security_stage(&mut self, stage: SecurityStage) -> Result<(), Violation> {
        require(stage > self.cluster.security_stage, "the security stage did not increase")?;
        self.change_cluster(|it| it.security_stage = stage);
        Ok(())
    }

    fn remove_configs(&mut self, scope: &ConfigScope) {
        for (key, value) in self.configs.remove(scope).iter() {
            self.owners.subtract(scope, size::config(scope, key, value));
            self.hash.toggle(configs::digest(scope, key, value));
        }
    }
}

/// Validates the new state of a partition against its previous state.
fn validate_change(before: &Partition, now: &Partition) -> Result<(), Violation> {
    let old = &before.state;
    let new = &now.state;
    require(new.partition_epoch == old.partition_epoch.next(), "the partition epoch did not increase by one")?;
    let keeps_epoch = new.leader == old.leader && !now.lacks_replica_of(before);
    let epoch = if keeps_epoch { old.leader_epoch } else { old.leader_epoch.next() };
    // A replica that was rebuilt comes back online in a new epoch.
    let is_rebuilt = new.offline.len() < old.offline.len() && new.leader_epoch == old.leader_epoch.next();
    require(new.leader_epoch == epoch || is_rebuilt, "unexpected leader epoch")?;
    validate_partition(now)
}

/// Validates the invariants that hold for every partition.
fn validate_partition(partition: &Partition) -> Result<(), Violation> {
    let Partition { replicas, state } = partition;
    require((1..=super::partitions::MAX_REPLICAS).contains(&replicas.len()), "the number of replicas is out of range")?;
    let all = partition.all();
    require(state.isr.is_subset_of(all) && state.elr.is_subset_of(all), "an ISR or ELR member is not a replica")?;
    require(state.isr.and(state.elr).is_empty(), "a replica is both in the ISR and in the ELR")?;
    let moving = state.adding.is_subset_of(all) && state.removing.is_subset_of(all) && state.adding != all;
    require(moving, "invalid set of adding or removing replicas")?;
    require(state.adding.and(state.removing).is_empty(), "a replica is being both added and removed")?;
    require(state.throttle.is_none() || partition.is_reassigning(), "a throttle has outlived its reassignment")?;
    require(state.offline.is_subset_of(all), "the offline set contains a node that is not a replica")?;
    require(state.offline.and(state.isr).is_empty(), "an offline replica is in the ISR")?;
    require(state.impaired.is_subset_of(all.without(state.offline)), "invalid set of impaired replicas")?;
    require(state.leader.is_none() || !state.awaits_recovery, "a partition that awaits a recovery has a leader")?;
    let leader_in_isr = state.leader.is_none_or(|leader| !partition.only(leader).and(state.isr).is_empty());
    require(leader_in_isr, "the leader is not in the ISR")
}

pub(super) fn require(condition: bool, violation: Violation) -> Result<(), Violation> {
    if condition { Ok(()) } else { Err(violation) }
}
