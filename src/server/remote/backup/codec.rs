//! Encodes and decodes a backup.
//!
//! The object is a magic number, the data format, the CRC of the rest, and the entries of `proto/store_backup.proto`,
//! each after its length.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use prost::Message;

use super::contents::{
    BackedUpList, BackedUpLog, BackedUpTopic, Backup, Catalog, Cleanup, EarlierList, Offsets, Protection, Settings,
    is_backed_up,
};
use crate::base::clock::WallMillis;
use crate::base::data_format::DATA_FORMAT;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterId, MetadataIndex, Offset, PartitionIndex, TopicId, Uuid};
use crate::coordinator::LogRecord;
use crate::grpc::metadata as proto;
use crate::kafka_wire::Text;
use crate::metadata::configs::ConfigScope;
use crate::metadata::mirror_codec::encode_id;
use crate::metadata::remote::{Checksum, UploadId};
use crate::metadata::security_codec::{
    decode_acl, decode_entity, decode_quota, encode_acl, encode_entity, encode_quota,
};
use crate::metadata::topics::{INTERNAL_TOPICS, check_name};
use crate::remote::PartitionKey;
use proto::backed_up_setting::Owner;
use proto::store_backup_entry::Entry;

const MAGIC: &[u8; 4] = b"DBK1";
const HEADER_BYTES: usize = 12;

/// The largest backup, where each entry counts `ENTRY_BYTES` more than its encoding, as it does in memory. It has room
/// for a full schema registry and the largest reading of offsets.
pub(crate) const MAX_BACKUP_BYTES: usize = 1 << 30;
const ENTRY_BYTES: usize = 256;

/// The most partitions of one topic. A restore builds a list of that length.
const MAX_PARTITIONS: u32 = 1_000_000;

/// Fails if `decode` would refuse the result for its size.
pub(crate) fn encode(backup: &Backup) -> Result<Bytes, HintedError> {
    let mut object = vec![0; HEADER_BYTES];
    let mut entries = 0;
    let mut add = |entry: Entry| {
        entries += 1;
        object.extend(proto::StoreBackupEntry { entry: Some(entry) }.encode_length_delimited_to_vec());
    };
    let Protection { requires_login, checks_acls, enforces_acls, allows_if_no_acl } = backup.catalog.protection;
    add(Entry::Cluster(proto::BackedUpCluster {
        cluster_id: encode_id(backup.cluster.0),
        written_ms: backup.written_at.0,
        users: backup.catalog.users,
        mirrors: backup.catalog.mirrors,
        requires_login,
        checks_acls,
        enforces_acls,
        allows_if_no_acl,
        inherited_before: backup.catalog.inherited_before,
    }));
    encode_catalog(&backup.catalog, &mut add);
    for record in backup.schemas.iter() {
        add(Entry::SchemaRecord(proto::BackedUpSchemaRecord { key: record.key.clone(), value: record.value.clone() }));
    }
    if let Some(offsets) = &backup.offsets {
        encode_offsets(offsets, &mut add);
    }
    check_size(object.len(), entries)?;

    let (mut header, body) = object.split_at_mut(HEADER_BYTES);
    header.put_slice(MAGIC);
    header.put_u32(DATA_FORMAT);
    header.put_u32(crc32c::crc32c(body));
    Ok(object.into())
}

fn check_size(bytes: usize, entries: usize) -> Result<(), HintedError> {
    if bytes + entries * ENTRY_BYTES > MAX_BACKUP_BYTES {
        return Err(HintedError::new(format!("the backup would take more than {MAX_BACKUP_BYTES} bytes of memory")));
    }
    Ok(())
}

fn encode_catalog(catalog: &Catalog, add: &mut dyn FnMut(Entry)) {
    encode_settings(None, &catalog.cluster_settings, add);
    for (group, settings) in &catalog.group_settings {
        encode_settings(Some(&Owner::Group(group.clone())), settings, add);
    }
    for (id, topic) in &catalog.topics {
        let (retention_ms, retention_bytes) = topic.cleanup.retention.unwrap_or_default();
        add(Entry::Topic(proto::BackedUpTopic {
            topic_id: encode_id(id.0),
            name: topic.name.clone(),
            partitions: topic.partitions,
            is_compacted: topic.cleanup.is_compacted,
            has_retention: topic.cleanup.retention.is_some(),
            retention_ms,
            retention_bytes,
        }));
        encode_settings(Some(&Owner::TopicId(encode_id(id.0))), &topic.settings, add);
        for (index, log) in &topic.logs {
            add(Entry::Log(encode_log((*id, *index), log)));
            for list in &log.earlier {
                add(Entry::EarlierList(encode_earlier_list((*id, *index), list)));
            }
        }
    }
    for acl in &catalog.acls {
        add(Entry::Acl(encode_acl(acl)));
    }
    for (entity, kind, value) in &catalog.quotas {
        let change = Some(encode_quota(*kind, Some(*value)));
        add(Entry::Quota(proto::QuotaChanged { entity: Some(encode_entity(entity)), change }));
    }
}

fn encode_settings(owner: Option<&Owner>, settings: &Settings, add: &mut dyn FnMut(Entry)) {
    for (key, value) in settings {
        add(Entry::Setting(proto::BackedUpSetting { owner: owner.cloned(), key: key.clone(), value: value.clone() }));
    }
}

fn encode_log((topic, index): PartitionKey, log: &BackedUpLog) -> proto::BackedUpLog {
    let bounds = proto::BackedUpLog {
        topic_id: encode_id(topic.0),
        partition: index.0,
        start: log.start.0,
        end: log.end.0,
        ..Default::default()
    };
    let Some(list) = log.list else { return bounds };
    proto::BackedUpLog {
        upload_index: list.version.index.0,
        upload_nonce: list.version.nonce,
        list_size: list.checksum.size,
        list_crc: list.checksum.crc,
        bytes: list.bytes,
        newest_timestamp_ms: list.newest_timestamp.0,
        ..bounds
    }
}

fn encode_earlier_list((topic, index): PartitionKey, list: &EarlierList) -> proto::BackedUpEarlierList {
    proto::BackedUpEarlierList {
        topic_id: encode_id(topic.0),
        partition: index.0,
        upload_index: list.version.index.0,
        upload_nonce: list.version.nonce,
        list_size: list.checksum.size,
        list_crc: list.checksum.crc,
        until: list.until.0,
    }
}

fn encode_offsets(offsets: &Offsets, add: &mut dyn FnMut(Entry)) {
    let encode = |(topic, index): PartitionKey, offset: Offset, metadata: &str| proto::BackedUpOffset {
        topic_id: encode_id(topic.0),
        partition: index.0,
        offset: offset.0,
        metadata: metadata.to_owned(),
    };
    add(Entry::OffsetsReadMs(offsets.read_at.0));
    for (key, end) in &offsets.ends {
        add(Entry::End(encode(*key, *end, "")));
    }
    for (key, start) in &offsets.starts {
        add(Entry::Start(encode(*key, *start, "")));
    }
    for topic in &offsets.unawaited {
        add(Entry::UnawaitedTopic(encode_id(topic.0)));
    }
    for (group, committed) in &offsets.groups {
        add(Entry::Group(group.to_string()));
        for (key, (offset, metadata)) in committed {
            add(Entry::Committed(encode(*key, *offset, metadata.as_str())));
        }
    }
}

pub(crate) fn decode(mut object: Bytes) -> Result<Backup, HintedError> {
    if object.len() < HEADER_BYTES || !object.starts_with(MAGIC) {
        return Err(HintedError::new("it is not a backup"));
    }
    let size = object.len();
    object.advance(MAGIC.len());
    let format = object.get_u32();
    let crc = object.get_u32();
    if format != DATA_FORMAT {
        let message = format!("it is in data format {format}, but this build of Dohle reads only format {DATA_FORMAT}");
        return Err(HintedError::new(message));
    }
    if object.is_empty() || crc != crc32c::crc32c(&object) {
        return Err(HintedError::new("it does not match its CRC"));
    }

    let mut decoder = Decoder::default();
    let mut entries = 0;
    while !object.is_empty() {
        entries += 1;
        check_size(size, entries)?;
        let entry = proto::StoreBackupEntry::decode_length_delimited(&mut object).map_err(malformed)?;
        decoder.add(entry.entry.ok_or("it has an entry of an unknown kind")?)?;
    }
    let Decoder { backup, schemas, offsets, .. } = decoder;
    Ok(Backup { schemas: Arc::new(schemas), offsets: offsets.map(Arc::new), ..backup })
}

/// A backup that is being decoded.
#[derive(Default)]
struct Decoder {
    backup: Backup,
    schemas: Vec<LogRecord>,
    offsets: Option<Offsets>,
    /// The group to which the next committed offsets belong.
    group: Text,
}

impl Decoder {
    fn add(&mut self, entry: Entry) -> Result<(), HintedError> {
        let catalog = &mut self.backup.catalog;
        match entry {
            Entry::Cluster(it) => {
                catalog.users = it.users;
                catalog.mirrors = it.mirrors;
                catalog.inherited_before = it.inherited_before;
                let proto::BackedUpCluster { requires_login, checks_acls, enforces_acls, allows_if_no_acl, .. } = it;
                catalog.protection = Protection { requires_login, checks_acls, enforces_acls, allows_if_no_acl };
                self.backup.cluster = ClusterId(decode_id(&it.cluster_id)?);
                self.backup.written_at = WallMillis(it.written_ms);
            }
            Entry::Topic(it) => {
                let id = TopicId(decode_id(&it.topic_id)?);
                catalog.topics.insert(id, decode_topic(it)?);
            }
            Entry::Log(it) => {
                let topic = find_topic(catalog, &it.topic_id)?;
                let exists = u32::try_from(it.partition).is_ok_and(|index| index < topic.partitions);
                if !exists || !(0..=it.end).contains(&it.start) {
                    return Err(HintedError::new("it has an invalid log"));
                }
                topic.logs.insert(PartitionIndex(it.partition), decode_log(&it));
            }
            Entry::EarlierList(it) => {
                let log = find_topic(catalog, &it.topic_id)?.logs.get_mut(&PartitionIndex(it.partition));
                let log = log.ok_or("it has a segment list without its log")?;
                log.earlier.push(EarlierList {
                    version: UploadId { index: MetadataIndex(it.upload_index), nonce: it.upload_nonce },
                    checksum: Checksum { size: it.list_size, crc: it.list_crc },
                    until: Offset(it.until),
                });
            }
            Entry::Setting(it) => add_setting(catalog, it)?,
            Entry::Acl(it) => catalog.acls.push(decode_acl(it).map_err(malformed)?),
            Entry::Quota(it) => {
                let (kind, value) = decode_quota(it.change.unwrap_or_default()).map_err(malformed)?;
                let value = value.ok_or("it has a quota without a value")?;
                catalog.quotas.push((decode_entity(it.entity).map_err(malformed)?, kind, value));
            }
            Entry::SchemaRecord(it) => self.schemas.push(LogRecord { key: it.key, value: it.value }),
            Entry::OffsetsReadMs(ms) => self.offsets = Some(Offsets { read_at: WallMillis(ms), ..Offsets::default() }),
            Entry::End(it) => {
                self.offsets_mut()?.ends.insert(decode_key(&it)?, Offset(it.offset));
            }
            Entry::Start(it) => {
                self.offsets_mut()?.starts.insert(decode_key(&it)?, Offset(it.offset));
            }
            Entry::UnawaitedTopic(id) => {
                self.offsets_mut()?.unawaited.insert(TopicId(decode_id(&id)?));
            }
            Entry::Group(id) => self.group = Text::from(id),
            Entry::Committed(it) => {
                let key = decode_key(&it)?;
                let group = self.group.clone();
                let committed = self.offsets_mut()?.groups.entry(group).or_default();
                committed.insert(key, (Offset(it.offset), Text::from(it.metadata)));
            }
        }
        Ok(())
    }

    fn offsets_mut(&mut self) -> Result<&mut Offsets, HintedError> {
        self.offsets.as_mut().ok_or_else(|| HintedError::new("it has offsets without their time"))
    }
}

/// Drops a setting that no backup may have, so that a forged one cannot change the quorum, for example.
fn add_setting(catalog: &mut Catalog, setting: proto::BackedUpSetting) -> Result<(), HintedError> {
    let (scope, settings) = match setting.owner {
        None => (ConfigScope::Cluster, &mut catalog.cluster_settings),
        Some(Owner::TopicId(id)) => {
            (ConfigScope::Topic(TopicId(decode_id(&id)?)), &mut find_topic(catalog, &id)?.settings)
        }
        Some(Owner::Group(group)) => {
            (ConfigScope::Group(group.as_str().into()), catalog.group_settings.entry(group).or_default())
        }
    };
    if is_backed_up(&scope, &setting.key) {
        settings.insert(setting.key, setting.value);
    }
    Ok(())
}

fn decode_topic(topic: proto::BackedUpTopic) -> Result<BackedUpTopic, HintedError> {
    let is_internal = INTERNAL_TOPICS.contains(&topic.name.as_str());
    if is_internal || check_name(&topic.name).is_err() || !(1..=MAX_PARTITIONS).contains(&topic.partitions) {
        return Err(HintedError::new("it has an invalid topic"));
    }
    let retention = topic.has_retention.then_some((topic.retention_ms, topic.retention_bytes));
    let cleanup = Cleanup { is_compacted: topic.is_compacted, retention };
    Ok(BackedUpTopic { name: topic.name, partitions: topic.partitions, cleanup, ..BackedUpTopic::default() })
}

fn decode_log(log: &proto::BackedUpLog) -> BackedUpLog {
    let list = BackedUpList {
        version: UploadId { index: MetadataIndex(log.upload_index), nonce: log.upload_nonce },
        checksum: Checksum { size: log.list_size, crc: log.list_crc },
        bytes: log.bytes,
        newest_timestamp: WallMillis(log.newest_timestamp_ms),
    };
    let list = (log.end > log.start).then_some(list);
    BackedUpLog { start: Offset(log.start), end: Offset(log.end), list, earlier: Vec::new() }
}

fn find_topic<'a>(catalog: &'a mut Catalog, id: &[u8]) -> Result<&'a mut BackedUpTopic, HintedError> {
    catalog.topics.get_mut(&TopicId(decode_id(id)?)).ok_or_else(|| HintedError::new("it names a topic that it lacks"))
}

fn decode_key(offset: &proto::BackedUpOffset) -> Result<PartitionKey, HintedError> {
    Ok((TopicId(decode_id(&offset.topic_id)?), PartitionIndex(offset.partition)))
}

fn decode_id(bytes: &[u8]) -> Result<Uuid, HintedError> {
    bytes.try_into().map(Uuid).map_err(|_| HintedError::new("it has an invalid id"))
}

fn malformed(error: impl std::error::Error) -> HintedError {
    HintedError::new(format!("it has a malformed entry: {error}"))
}
