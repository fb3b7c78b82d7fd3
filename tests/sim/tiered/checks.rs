//! Compares one cluster's metadata and replicas with the store, and checks these invariants:
//!
//! - A replica deletes a record only if it is in a committed remote segment, or below the start (I37).
//! - Remote segments are contiguous, and hold exactly the committed batches, with no open transaction (I38).
//! - A leader's log continues the remote log, so no offset below the remote end is assigned again (I39).
//! - No object changes. None is deleted while the metadata or the newest backup names it. Garbage goes away (I40).
//!
//! The clients check I41: a failing store never causes `OFFSET_OUT_OF_RANGE`, a skipped record or a wrong one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use dohle::base::ids::{LeaderEpoch, MetadataIndex, Offset, PartitionIndex, TopicId, Uuid};
use dohle::broker::Broker;
use dohle::grpc::metadata::StoreBackupEntry;
use dohle::grpc::metadata::store_backup_entry::Entry;
use dohle::metadata::Image;
use dohle::metadata::remote::{Checksum, RemoteLog, UploadId};
use dohle::partition::Partition;
use dohle::record::{Batch, BatchHeader};
use dohle::remote::{
    Bucket, ObjectKind, PartitionKey, SegmentList, object_key, parse_object_name, partition_prefix, topic_prefix,
};
use futures_util::FutureExt;
use prost::Message;

use crate::world::remote_store::{Destroyed, SimStore};

const REPLICA_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_READ_BYTES: usize = 1 << 20;
/// The size of a backup's magic number, data format and CRC.
const BACKUP_HEADER_BYTES: usize = 12;
/// A recovery of the metadata makes the index jump by more than this.
const RECOVERY_INDEX_JUMP: u64 = 100_000;

#[derive(Clone)]
pub struct StoreChecker {
    store: SimStore,
    /// The newest metadata that any node has been seen with.
    image: Arc<Image>,
    partitions: BTreeMap<PartitionKey, ObservedRemoteLog>,
    /// The time at which each topic was first seen to be purged.
    purges: BTreeMap<TopicId, Duration>,
    next_replica_check: Duration,
}

#[derive(Clone, Default)]
struct ObservedRemoteLog {
    /// The current version and the time at which it was first seen, or `None` while the log awaits an adoption.
    version: Option<(UploadId, Duration)>,
    earlier_versions: BTreeSet<UploadId>,
    /// The batches in the segments of the current version.
    batches: Vec<BatchHeader>,
    /// The highest end that was ever committed. A recovery can make the metadata forget it for a while.
    highest_end: Offset,
    /// The epoch of the leader whose log was compared last, and the offset up to which it matched.
    compared: Option<(LeaderEpoch, Offset)>,
}

impl StoreChecker {
    pub fn new(store: &SimStore) -> Self {
        Self {
            store: store.clone(),
            image: Arc::default(),
            partitions: BTreeMap::new(),
            purges: BTreeMap::new(),
            next_replica_check: Duration::ZERO,
        }
    }

    /// Returns the violations. Call this after every step of the store, with the running brokers of the cluster.
    pub fn check(&mut self, now: Duration, destroyed: &Destroyed, brokers: &[Broker]) -> Vec<String> {
        let mut violations: Vec<String> =
            destroyed.overwritten.iter().map(|key| format!("the object {key} was overwritten")).collect();
        let newest = brokers.iter().map(Broker::image).max_by_key(|image| image.applied());
        if let Some(image) = newest.filter(|image| image.applied() > self.image.applied()) {
            violations.extend(self.on_metadata(now, image, brokers));
        }
        if !destroyed.deleted.is_empty() {
            violations.extend(self.check_deleted(&destroyed.deleted).err());
        }
        if now >= self.next_replica_check {
            self.next_replica_check = now + REPLICA_CHECK_INTERVAL;
            let image = Arc::clone(&self.image);
            for (topic, index, log) in image.remote().logs().filter(|(.., log)| !log.is_removed && !log.is_recovered())
            {
                let key = (topic, index);
                let checked = self.check_local_starts(key, brokers).and_then(|()| self.check_leader(key, log, brokers));
                violations.extend(checked.err().map(|reason| format!("{}: {reason}; {log:?}", self.name(key))));
            }
        }
        violations
    }

    /// Returns the name of the cluster's directory, which is empty until the cluster has one.
    pub fn directory(&self) -> &str {
        self.image.remote().store().map_or("", |store| &*store.directory)
    }

    /// Returns the key in the store of something in the cluster's directory.
    pub fn full_key(&self, key: &str) -> String {
        format!("{}/{key}", self.directory())
    }

    /// Returns the segment list that a remote log names, if it has one.
    pub fn read_list(&self, key: PartitionKey, log: RemoteLog) -> Result<Option<SegmentList>, String> {
        let named = log.version.zip(log.segments);
        named.map(|(version, segments)| self.read_named_list(key, version, segments.list)).transpose()
    }

    fn read_named_list(&self, key: PartitionKey, version: UploadId, crc: Checksum) -> Result<SegmentList, String> {
        let bucket = Bucket::new(Arc::new(self.store.archive()), self.directory(), Arc::default());
        let list = bucket.read_list(key, version, crc).now_or_never().expect("the archive responds at once");
        list.map_err(|error| error.to_string())
    }

    /// Returns the whole keys of a segment list and of all objects that it names.
    fn list_keys(&self, key: PartitionKey, list: &SegmentList) -> BTreeSet<String> {
        let mut names = vec![(list.version, ObjectKind::List)];
        for segment in &list.segments {
            let data = (0..segment.data_objects).map(ObjectKind::Data);
            names.extend(data.chain([ObjectKind::Summary, ObjectKind::Snapshot]).map(|kind| (segment.id, kind)));
        }
        names.into_iter().map(|(id, kind)| self.full_key(&object_key(key, id, kind))).collect()
    }

    fn name(&self, (topic, index): PartitionKey) -> String {
        let name = self.image.topics().get(topic).map_or("a deleted topic", |topic| &*topic.name);
        format!("{name}-{index} ({topic})")
    }

    fn on_metadata(&mut self, now: Duration, image: Arc<Image>, brokers: &[Broker]) -> Vec<String> {
        if image.applied().0 - self.image.applied().0 > RECOVERY_INDEX_JUMP {
            self.purges.clear();
            self.partitions.values_mut().for_each(|observed| observed.version = None);
        }
        self.image = Arc::clone(&image);
        for topic in image.remote().purged_topics() {
            self.purges.entry(topic).or_insert(now);
        }

        let mut violations = Vec::new();
        for (topic, index, log) in image.remote().logs() {
            let key = (topic, index);
            let observed = self.partitions.entry(key).or_default();
            observed.highest_end = observed.highest_end.max(log.end());
            let Some(version) = log.version.filter(|_| !log.is_recovered()) else { continue };
            if observed.version.is_some_and(|(known, _)| known == version) {
                continue;
            }
            observed.version = Some((version, now));
            let is_new = observed.earlier_versions.insert(version);
            let checked = self.on_version(key, log, is_new, brokers);
            violations.extend(checked.err().map(|reason| format!("{}: {reason}; {log:?}", self.name(key))));
        }
        violations
    }

    /// Reads the batches of a version. One that is not new has come back with old metadata, and may have been deleted.
    fn on_version(
        &mut self,
        key: PartitionKey,
        log: RemoteLog,
        is_new: bool,
        brokers: &[Broker],
    ) -> Result<(), String> {
        let Some(list) = self.read_list(key, log)? else { return Ok(()) };
        let batches = self.read_batches(key, &list)?;
        self.partitions.entry(key).or_default().batches = batches;
        if !is_new {
            return Ok(());
        }

        let existing = self.store.objects(&self.full_key(&partition_prefix(key)));
        if let Some(missing) = self.list_keys(key, &list).into_iter().find(|name| !existing.contains_key(name)) {
            return Err(format!("a segment list was committed although {missing} does not exist"));
        }
        let first = list.segments[0];
        if first.base > log.start {
            return Err(format!("the remote segments begin at {}, after the start", first.base));
        }

        let Some(uploaded) = list.segments.last().filter(|segment| segment.id == list.version) else { return Ok(()) };
        self.store.count("remote segments");
        let Some(leader) = find_leader(brokers, key, list.leader_epoch) else { return Ok(()) };
        let high_watermark = leader.replay_range(None).high_watermark;
        if high_watermark < uploaded.end {
            return Err(format!(
                "a segment was uploaded up to {}, but the commit is at {high_watermark}",
                uploaded.end
            ));
        }
        let producers = leader.active_producers();
        match producers.iter().find(|row| (0..uploaded.end.0).contains(&row.current_txn_first_offset.0)) {
            Some(open) => Err(format!("a segment was uploaded up to {} with the open {open:?}", uploaded.end)),
            None => Ok(()),
        }
    }

    /// Parses the data objects. Reading the list has already shown that each segment begins where the last one ends.
    fn read_batches(&self, key: PartitionKey, list: &SegmentList) -> Result<Vec<BatchHeader>, String> {
        let mut headers: Vec<BatchHeader> = Vec::new();
        for segment in &list.segments {
            for number in 0..segment.data_objects {
                let name = self.full_key(&object_key(key, segment.id, ObjectKind::Data(number)));
                let mut bytes = self.store.written_bytes(&name).ok_or_else(|| format!("{name} was never written"))?;
                while !bytes.is_empty() {
                    let batch = Batch::split_from(&mut bytes).map_err(|error| format!("{name} is invalid: {error}"))?;
                    headers.push(*batch.header());
                }
            }
            let end = headers.last().map(BatchHeader::next_offset);
            if end != Some(segment.end) {
                return Err(format!("the batches of {segment:?} end at {end:?}"));
            }
        }
        Ok(headers)
    }

    fn check_local_starts(&self, key: PartitionKey, brokers: &[Broker]) -> Result<(), String> {
        let replicas: Vec<_> =
            brokers.iter().filter_map(|broker| Some((broker.node(), broker.partition(key.0, key.1).ok()?))).collect();

        // A replica gets new metadata a moment before its broker publishes it.
        let known_ends = replicas.iter().filter_map(|(_, replica)| replica.remote_log()).map(|log| log.end());
        let remote_end = known_ends.fold(self.partitions[&key].highest_end, Offset::max);
        for (node, replica) in &replicas {
            let local_start = replica.replay_range(None).log_start;
            if local_start > remote_end {
                return Err(format!("node {node} has deleted up to {local_start}, but the store ends at {remote_end}"));
            }
        }
        Ok(())
    }

    /// Compares the current leader's log with the remote segments. The local records outlast an upload by a round, so
    /// this sees every batch, and it compares those that a new leader still has again.
    fn check_leader(&mut self, key: PartitionKey, log: RemoteLog, brokers: &[Broker]) -> Result<(), String> {
        let assigned = self.image.topics().get(key.0).and_then(|topic| topic.partition(key.1));
        let Some(epoch) = assigned.map(|partition| partition.state.leader_epoch) else { return Ok(()) };
        let Some(leader) = find_leader(brokers, key, epoch) else { return Ok(()) };
        let range = leader.replay_range(None);
        if range.log_end < log.end() {
            return Err(format!("the leader in epoch {epoch} would assign offset {} again", range.log_end));
        }

        let observed = self.partitions.entry(key).or_default();
        let compared = observed.compared.filter(|(known, _)| *known == epoch).map_or(Offset(0), |(_, offset)| offset);
        let from = compared.max(range.log_start).max(log.start);
        let until = log.end();
        if from >= until {
            return Ok(());
        }
        let mut local = Vec::new();
        let mut next = from;
        while next < until {
            // A log whose disk has failed is about to lose its leadership.
            let Ok(chunk) = leader.read_for_replay(next, until, MAX_READ_BYTES) else { return Ok(()) };
            local.extend(chunk.batches.iter().map(|batch| *batch.header()));
            next = chunk.next;
        }
        observed.compared = Some((epoch, until));

        let remote: Vec<BatchHeader> = observed.batches.iter().filter(|it| it.next_offset() > from).copied().collect();
        match (0..local.len().max(remote.len())).find(|position| local.get(*position) != remote.get(*position)) {
            Some(position) => Err(format!(
                "from offset {from} on, the leader in epoch {epoch} has\n{:?}, and the store has\n{:?}",
                local.get(position),
                remote.get(position)
            )),
            None => Ok(()),
        }
    }

    fn check_deleted(&self, deleted: &[String]) -> Result<(), String> {
        let mut named = Vec::new();
        for (topic, index, log) in self.image.remote().logs().filter(|(.., log)| !log.is_recovered()) {
            if let Some((version, segments)) = log.version.zip(log.segments) {
                named.push(("the metadata", (topic, index), version, segments.list));
            }
        }
        for entry in self.read_newest_backup() {
            let (topic, partition, index, nonce, size, crc) = match entry {
                Entry::Log(it) if it.list_size > 0 => {
                    (it.topic_id, it.partition, it.upload_index, it.upload_nonce, it.list_size, it.list_crc)
                }
                Entry::EarlierList(it) => {
                    (it.topic_id, it.partition, it.upload_index, it.upload_nonce, it.list_size, it.list_crc)
                }
                _ => continue,
            };
            let topic = TopicId(Uuid(topic[..].try_into().expect("a topic id has 16 bytes")));
            let version = UploadId { index: MetadataIndex(index), nonce };
            named.push(("the newest backup", (topic, PartitionIndex(partition)), version, Checksum { size, crc }));
        }

        for (holder, key, version, checksum) in named {
            let prefix = self.full_key(&partition_prefix(key));
            if !deleted.iter().any(|name| name.starts_with(&prefix)) {
                continue;
            }
            let needed = self.list_keys(key, &self.read_named_list(key, version, checksum)?);
            if let Some(lost) = deleted.iter().find(|name| needed.contains(*name)) {
                return Err(format!(
                    "{holder} has version {version} of {}, which needs the deleted {lost}",
                    self.name(key)
                ));
            }
        }
        Ok(())
    }

    /// Returns the entries of the newest backup, or none if there is no backup yet.
    pub fn read_newest_backup(&self) -> Vec<Entry> {
        let newest = self.store.objects(&self.full_key("backups/")).pop_last();
        let Some(mut bytes) = newest.and_then(|(key, _)| self.store.written_bytes(&key)) else { return Vec::new() };
        bytes.advance(BACKUP_HEADER_BYTES);
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let decoded = StoreBackupEntry::decode_length_delimited(&mut bytes).expect("the backup should be valid");
            entries.extend(decoded.entry);
        }
        entries
    }

    /// Fails while the store has an object that the keeper must delete.
    ///
    /// An object that arrived after the version which made it garbage may have missed its sweep, and so may one that
    /// was lost for a while. Those remain until the next version.
    pub fn check_no_garbage(&self) -> Result<(), String> {
        let store = self.image.remote().store();
        self.find_garbage().map_err(|garbage| format!("{garbage}\nthe cluster has {store:?}"))
    }

    fn find_garbage(&self) -> Result<(), String> {
        let exempt = self.store.ever_damaged();
        let list_earlier = |prefix: &str, before: Duration| -> Vec<String> {
            let objects = self.store.objects(&self.full_key(prefix)).into_iter();
            objects.filter(|(key, time)| *time < before && !exempt.contains(key)).map(|(key, _)| key).collect()
        };

        if let Some(topic) = self.image.remote().purged_topics().next() {
            return Err(format!("the keeper has not finished the purge of topic {topic}"));
        }
        for (topic, purged_at) in &self.purges {
            if let Some(key) = list_earlier(&topic_prefix(*topic), *purged_at).pop() {
                return Err(format!("{key} has outlasted the purge of its topic"));
            }
        }

        for (topic, index, log) in self.image.remote().logs().filter(|(.., log)| !log.is_recovered()) {
            let key = (topic, index);
            let has_deleted_segment = log.segments.is_some_and(|segments| segments.first_end <= log.start);
            if has_deleted_segment && self.image.topics().get(topic).is_some() {
                return Err(format!("{} still lists a segment below its start: {log:?}", self.name(key)));
            }
            let Some((version, committed_at)) = self.partitions[&key].version else { continue };
            let kept = self.read_list(key, log)?.map(|list| self.list_keys(key, &list)).unwrap_or_default();
            for name in list_earlier(&partition_prefix(key), committed_at) {
                let id = name.rsplit('/').next().and_then(parse_object_name).map(|(id, _)| id);
                if id < Some(version) && !kept.contains(&name) {
                    return Err(format!("version {version} of {} has left the garbage {name}", self.name(key)));
                }
            }
        }
        Ok(())
    }
}

/// Returns the replica that leads a partition in `epoch`, if it is running.
pub fn find_leader(brokers: &[Broker], (topic, index): PartitionKey, epoch: LeaderEpoch) -> Option<Arc<Partition>> {
    let mut replicas = brokers.iter().filter_map(|broker| broker.partition(topic, index).ok());
    replicas.find(|replica| replica.epoch_if_leader() == Some(epoch))
}

/// Returns whether a logged error reports an object that the simulation has damaged.
pub fn reports_damage(store: &SimStore, message: &str) -> bool {
    let is_named = |key: &String| key.split_once('/').is_some_and(|(_, relative)| message.contains(relative));
    message.contains("remote.object_damaged") && store.ever_damaged().iter().any(is_named)
}
