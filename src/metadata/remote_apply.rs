//! Applies the records of tiered storage to an image, and updates that part of it when a topic or a node goes away.

use std::sync::Arc;

use super::Image;
use super::apply::{Violation, require};
use super::hash::{Digest, DigestKind};
use super::remote::{RemoteLog, RemoteRecord, RemoteState, RemoteStore};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};

/// How many purged topics can wait for the deletion of their objects (1.6 MB in a snapshot). Users could otherwise grow
/// the list without end while the store is down. The objects of further topics stay, and are reported as unknown.
const MAX_PURGED_TOPICS: usize = 100_000;

impl Image {
    pub(super) fn apply_remote_record(&mut self, record: &RemoteRecord) -> Result<(), Violation> {
        match record {
            RemoteRecord::StoreSet(store) => {
                let is_same_directory = self.remote.store().is_none_or(|it| it.directory == store.directory);
                require(is_same_directory, "the cluster already has another directory in the store")?;
                self.put_remote_store(Arc::clone(store));
            }
            RemoteRecord::LogsChanged { topic, logs } => {
                let deleted = self.restorable.get(*topic).map(|it| &*it.topic);
                let count = self.topics.get(*topic).or(deleted).ok_or("no such topic")?.partition_count();
                for (index, log) in logs {
                    require(usize::try_from(index.0).is_ok_and(|index| index < count), "no such partition")?;
                    require(log.is_none_or(|log| log.is_valid()), "the remote log is inconsistent")?;
                    self.put_remote_log(*topic, *index, *log);
                }
            }
            RemoteRecord::TopicsPurged { topics } => {
                for topic in topics {
                    let is_gone = self.topics.get(*topic).is_none() && self.restorable.get(*topic).is_none();
                    require(is_gone, "cannot delete the objects of a topic that exists or can be restored")?;
                    self.add_purged_topic(*topic);
                }
            }
            RemoteRecord::TopicsForgotten { topics } => {
                for topic in topics {
                    require(self.remote_mut().purged.remove(topic).is_some(), "no such purged topic")?;
                    self.hash.toggle(purge_digest(*topic));
                }
            }
        }
        Ok(())
    }

    /// Drops the remote logs of a topic that is gone for good, and orders the deletion of its objects (T9).
    ///
    /// `has_setting` is whether the topic had any value for `remote.storage.enable`. Such a topic may have objects
    /// without a remote log, from an upload that was never committed.
    pub(super) fn purge_remote_logs(&mut self, topic: TopicId, has_setting: bool) {
        let indexes: Vec<PartitionIndex> = self.remote.logs_of(topic).map(|(index, _)| index).collect();
        if self.remote.store().is_some() && (has_setting || !indexes.is_empty()) {
            self.add_purged_topic(topic);
        }
        for index in indexes {
            self.put_remote_log(topic, index, None);
        }
    }

    /// Forgets that a node has seen the marker. Its next process may have another URL, or lack a mount (T7).
    pub(super) fn remove_remote_reader(&mut self, node: NodeId) {
        let Some(store) = self.remote.store().filter(|store| store.readers.contains(&node)) else { return };
        let mut store = store.clone();
        store.readers.remove(&node);
        self.put_remote_store(Arc::new(store));
    }

    fn put_remote_store(&mut self, store: Arc<RemoteStore>) {
        self.hash.toggle(store.digest());
        if let Some(before) = self.remote_mut().store.replace(store) {
            self.hash.toggle(before.digest());
        }
    }

    fn put_remote_log(&mut self, topic: TopicId, index: PartitionIndex, log: Option<RemoteLog>) {
        let logs = &mut self.remote_mut().logs;
        let before = match log {
            Some(log) => logs.insert((topic, index), log),
            None => logs.remove(&(topic, index)),
        };
        for log in [before, log].into_iter().flatten() {
            self.hash.toggle(log.digest(topic, index));
        }
    }

    fn add_purged_topic(&mut self, topic: TopicId) {
        if self.remote.0.purged.len() < MAX_PURGED_TOPICS && !self.remote.is_purged(topic) {
            self.remote_mut().purged.insert(topic);
            self.hash.toggle(purge_digest(topic));
        }
    }

    fn remote_mut(&mut self) -> &mut RemoteState {
        Arc::make_mut(&mut self.remote.0)
    }
}

fn purge_digest(topic: TopicId) -> Digest {
    Digest::new(DigestKind::RemotePurge).bytes(&topic.0.0)
}
