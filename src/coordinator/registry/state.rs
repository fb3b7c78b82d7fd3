//! The registry's state, and how the records of `_schemas` change it.

use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::de::Error as _;
use serde_json::{Map, Value};

use super::messages::SchemaMessage;
use super::records::{Content, Key, KeyType, RESERVATION_PREFIX, Reservation, SubjectDeletion, find_id};
use crate::coordinator::LogRecord;
use crate::schema::SchemaType;

/// Maximum total size of the registry's schemas, names and reserved ids. Every replica holds them in memory.
pub(super) const MAX_REGISTRY_BYTES: usize = 256 * 1024 * 1024;

/// Maximum number of versions, configurations and modes in the registry, including soft-deleted versions.
pub(super) const MAX_REGISTRY_ENTRIES: usize = 200_000;

/// Maximum number of keys for which one request adds the tombstones that another registry left out.
const MAX_REPAIRED_SCHEMA_KEYS: usize = 1000;

/// The approximate memory of a small entry in one of the maps.
const ENTRY_BYTES: usize = 64;

/// The fields of a configuration or a mode, including those that this registry does not know.
pub(super) type Setting = Map<String, Value>;

/// A subject and a version number.
type VersionKey = (Arc<str>, i32);

/// All subjects, schemas and settings. Cloning is O(1), so a worker can use a snapshot without a lock.
///
/// The maps are flat, because an inner map for each subject would allocate a whole tree node.
#[derive(Clone, Default)]
#[cfg_attr(test, derive(PartialEq, Debug))]
pub struct Registry {
    versions: OrdMap<VersionKey, Arc<Version>>,
    /// The number of versions of each subject, including soft-deleted ones.
    subjects: OrdMap<Arc<str>, usize>,
    /// Each schema and its number of versions, by id and fingerprint. An id has several entries only if another
    /// registry gave it to several schemas.
    contents: OrdMap<(i32, u64), (Arc<Content>, usize)>,
    ids_by_fingerprint: OrdSet<(u64, i32)>,
    versions_by_id: OrdSet<(i32, VersionKey)>,
    versions_by_guid: OrdSet<(Arc<str>, VersionKey)>,
    /// Pairs of a version and a version that references it.
    references: OrdSet<(VersionKey, VersionKey)>,
    settings: OrdMap<Key, Arc<Setting>>,
    /// The ids of permanently deleted or unreadable versions, with their fingerprints if those are known.
    reserved_ids: OrdMap<i32, Option<u64>>,
    highest_id: i32,
    /// The highest id that has a [`Reservation`] in the log.
    highest_recorded_id: i32,
    /// The spellings in which the log holds a value for a key, oldest first. Most keys have only our own spelling, and
    /// no entry.
    spellings: OrdMap<Key, Vec<Bytes>>,
    /// Deleted keys for which a spelling has no tombstone, so that compaction could restore their values.
    incomplete_deletions: OrdSet<Key>,
    stored_bytes: usize,
    pub(super) revision: u64,
}

/// One version of a subject.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Version {
    pub subject: Arc<str>,
    pub number: i32,
    pub id: i32,
    /// Only schemas that Confluent's registry wrote have a GUID.
    pub guid: Option<Arc<str>>,
    pub content: Arc<Content>,
    pub fingerprint: u64,
    pub is_deleted: bool,
}

impl Version {
    pub fn message(&self) -> SchemaMessage {
        SchemaMessage {
            subject: Some(self.subject.to_string()),
            version: Some(self.number),
            id: Some(self.id),
            guid: self.guid.as_deref().map(str::to_owned),
            deleted: self.is_deleted.then_some(true),
            ..self.content.message()
        }
    }

    fn key(&self) -> VersionKey {
        (self.subject.clone(), self.number)
    }

    fn referenced_keys(&self) -> impl Iterator<Item = VersionKey> {
        self.content.references.iter().map(|reference| (reference.subject.as_str().into(), reference.version))
    }

    /// Returns the memory that the version needs in addition to its shared content.
    fn bytes(&self) -> usize {
        let references = self.content.references.iter().map(|it| ENTRY_BYTES + it.name.len() + it.subject.len());
        self.subject.len() + references.sum::<usize>()
    }
}

/// The size of the registry, for metrics. It includes what is soft-deleted.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counts {
    pub subjects: usize,
    pub versions: usize,
    pub schemas: usize,
}

impl Registry {
    /// Counts the records that changed the state. `NOOP` records do not count.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the numbers for metrics, in constant time.
    pub fn counts(&self) -> Counts {
        Counts { subjects: self.subjects.len(), versions: self.versions.len(), schemas: self.contents.len() }
    }

    /// Returns the type of the schema with this id, if any subject (also a soft-deleted one) has it. It is cheap.
    pub fn schema_type(&self, id: i32) -> Option<SchemaType> {
        self.versions_with_id(id).next().map(|version| version.content.schema_type)
    }

    /// Returns whether a version of `subject` that is not deleted has this id. It is cheap.
    pub fn subject_has_id(&self, subject: &str, id: i32) -> bool {
        self.subject_versions_with_id(subject, id).any(|version| !version.is_deleted)
    }

    /// Returns the subjects whose names start with `prefix`.
    pub(super) fn subjects(&self, prefix: &str) -> impl Iterator<Item = &str> {
        let names = self.subjects.range(Arc::<str>::from(prefix)..).map(|(name, _)| &**name);
        names.take_while(move |name| name.starts_with(prefix))
    }

    /// Returns the versions of a subject in ascending order, including soft-deleted ones.
    pub(super) fn versions<'a>(&'a self, subject: &str) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        let subject = Arc::<str>::from(subject);
        self.versions.range((subject.clone(), i32::MIN)..=(subject, i32::MAX)).map(|(_, version)| &**version)
    }

    pub(super) fn live_versions<'a>(&'a self, subject: &str) -> impl DoubleEndedIterator<Item = &'a Version> + use<'a> {
        self.versions(subject).filter(|version| !version.is_deleted)
    }

    pub(super) fn version(&self, subject: &str, number: i32) -> Option<&Version> {
        self.versions.get(&(subject.into(), number)).map(|version| &**version)
    }

    /// Returns the versions that have an id, ordered by subject and number.
    pub(super) fn versions_with_id(&self, id: i32) -> impl Iterator<Item = &Version> {
        self.find_versions(&self.versions_by_id, id, "")
    }

    pub(super) fn subject_versions_with_id(&self, subject: &str, id: i32) -> impl Iterator<Item = &Version> {
        self.find_versions(&self.versions_by_id, id, subject).take_while(move |version| *version.subject == *subject)
    }

    pub(super) fn versions_with_guid(&self, guid: &str) -> impl Iterator<Item = &Version> {
        self.find_versions(&self.versions_by_guid, guid.into(), "")
    }

    /// Returns the versions that reference `version` directly, including soft-deleted ones.
    pub(super) fn referrers(&self, version: &Version) -> impl Iterator<Item = &Version> {
        self.find_versions(&self.references, version.key(), "")
    }

    fn find_versions<'a, T: Ord + Clone>(
        &'a self,
        index: &'a OrdSet<(T, VersionKey)>,
        value: T,
        first_subject: &str,
    ) -> impl Iterator<Item = &'a Version> + use<'a, T> {
        let entries = index.range((value.clone(), (Arc::from(first_subject), i32::MIN))..);
        entries.take_while(move |entry| entry.0 == value).filter_map(|(_, key)| self.versions.get(key).map(|it| &**it))
    }

    /// Returns a version that has exactly this content, and whose id no other schema has.
    pub(super) fn find_content(&self, content: &Content) -> Option<&Version> {
        let fingerprint = content.fingerprint();
        let ids = self.ids_by_fingerprint.range((fingerprint, i32::MIN)..=(fingerprint, i32::MAX));
        let mut versions = ids.filter_map(|&(_, id)| self.versions_with_id(id).next());
        versions.find(|version| *version.content == *content && !self.is_ambiguous(version.id))
    }

    /// Returns whether another registry gave this id to several schemas.
    pub(super) fn is_ambiguous(&self, id: i32) -> bool {
        self.contents.range((id, 0)..=(id, u64::MAX)).nth(1).is_some()
    }

    pub(super) fn highest_id(&self) -> i32 {
        self.highest_id
    }

    pub(super) fn reservation(&self, id: i32) -> Option<Reservation> {
        self.reserved_ids.get(&id).map(|&fingerprint| Reservation { id, fingerprint })
    }

    pub(super) fn setting(&self, keytype: KeyType, subject: Option<&str>) -> Option<&Setting> {
        self.settings.get(&Key::new(keytype, subject)).map(|setting| &**setting)
    }

    /// Returns whether one more entry of this size stays within the limits.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.versions.len() + self.settings.len() < MAX_REGISTRY_ENTRIES
            && self.stored_bytes + self.reserved_ids.len() * ENTRY_BYTES + bytes <= MAX_REGISTRY_BYTES
    }

    /// Returns the tombstones that delete a key, one for each of its spellings.
    pub(super) fn tombstones(&self, key: &Key) -> Vec<LogRecord> {
        self.spellings_of(key).into_iter().map(|key| LogRecord { key, value: None }).collect()
    }

    /// Returns the records that keep compaction from changing the state that another registry left: a reservation of
    /// the highest id if its schema is gone, and missing tombstones.
    pub(super) fn repair_records(&self) -> Vec<LogRecord> {
        let reservation = self.reservation(self.highest_id).filter(|it| it.id > self.highest_recorded_id);
        let keys = self.incomplete_deletions.iter().take(MAX_REPAIRED_SCHEMA_KEYS);
        reservation.iter().map(Reservation::record).chain(keys.flat_map(|key| self.tombstones(key))).collect()
    }

    /// Applies one record of `_schemas`. The leader also calls it for each record that it has appended.
    ///
    /// # Errors
    /// Fails if the record cannot be decoded. It then only reserves the id that the record seems to contain.
    pub fn replay(&mut self, spelling: &[u8], value: Option<&[u8]>) -> Result<(), serde_json::Error> {
        let key: Key = serde_json::from_slice(spelling)?;
        let subject = key.subject.as_deref();
        // Every other context has its own ids, which must not replace those of the default context.
        if subject.is_some_and(|name| name.starts_with(":.")) {
            return Ok(());
        }
        match (key.keytype, value) {
            (KeyType::Schema, Some(value)) => {
                let version = decode_version(&key, value).inspect_err(|_| {
                    find_id(value).into_iter().for_each(|id| self.reserve(id, None));
                })?;
                self.add_spelling(&key, spelling);
                self.insert_version(version);
            }
            (KeyType::Config | KeyType::Mode, Some(value)) => {
                let mut setting: Setting = serde_json::from_slice(value)?;
                setting.retain(|name, value| !value.is_null() && !matches!(&**name, "subject" | "offset" | "ts"));
                self.add_spelling(&key, spelling);
                self.settings.insert(key, Arc::new(setting));
            }
            (KeyType::Schema | KeyType::Config | KeyType::Mode, None) => self.delete(&key, Some(spelling)),
            (KeyType::DeleteSubject, Some(value)) => {
                let SubjectDeletion { subject, version } = serde_json::from_slice(value)?;
                for old in self.clone().live_versions(&subject).take_while(|it| it.number <= version) {
                    self.versions.insert(old.key(), Arc::new(Version { is_deleted: true, ..old.clone() }));
                }
            }
            (KeyType::ClearSubject, Some(_)) => {
                let before = self.clone();
                let subjects = subject.map_or_else(|| before.subjects("").collect(), |name| vec![name]);
                for old in subjects.into_iter().flat_map(|name| before.versions(name)).filter(|it| it.is_deleted) {
                    self.delete(&Key::schema(&old.subject, old.number), None);
                }
            }
            (KeyType::Noop, Some(value)) if subject.is_some_and(|name| name.starts_with(RESERVATION_PREFIX)) => {
                let Reservation { id, fingerprint } = serde_json::from_slice(value)?;
                self.reserve(id, fingerprint);
                self.highest_recorded_id = self.highest_recorded_id.max(id);
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.revision += 1;
        Ok(())
    }

    fn reserve(&mut self, id: i32, fingerprint: Option<u64>) {
        let known = self.reserved_ids.entry(id).or_default();
        *known = fingerprint.or(*known);
        self.highest_id = self.highest_id.max(id);
    }

    fn spellings_of(&self, key: &Key) -> Vec<Bytes> {
        let exists = || self.settings.contains_key(key) || self.version_of(key).is_some();
        self.spellings.get(key).cloned().unwrap_or_else(|| exists().then(|| key.encode()).into_iter().collect())
    }

    fn version_of(&self, key: &Key) -> Option<&Version> {
        self.version(key.subject.as_ref()?, key.version.filter(|_| key.keytype == KeyType::Schema)?)
    }

    fn add_spelling(&mut self, key: &Key, spelling: &[u8]) {
        let mut spellings = self.spellings_of(key);
        spellings.retain(|it| it != spelling);
        spellings.push(Bytes::copy_from_slice(spelling));
        self.set_spellings(key, spellings, true);
    }

    fn set_spellings(&mut self, key: &Key, spellings: Vec<Bytes>, exists: bool) {
        if exists || spellings.is_empty() {
            self.incomplete_deletions.remove(key);
        } else {
            self.incomplete_deletions.insert(key.clone());
        }
        if spellings.is_empty() || exists && spellings == [key.encode()] {
            self.spellings.remove(key);
        } else {
            self.spellings.insert(key.clone(), spellings);
        }
    }

    /// Deletes a key, unless `tombstone` is only an older spelling. Compaction would then keep the newest value too.
    fn delete(&mut self, key: &Key, tombstone: Option<&[u8]>) {
        let mut spellings = self.spellings_of(key);
        let is_older = spellings.iter().rev().skip(1).any(|it| Some(&it[..]) == tombstone);
        spellings.retain(|it| Some(&it[..]) != tombstone);
        self.set_spellings(key, spellings, is_older && !self.incomplete_deletions.contains(key));
        if is_older {
            return;
        }
        self.settings.remove(key);
        if let Some(old) = self.version_of(key).map(Version::key).and_then(|key| self.remove_version(&key)) {
            self.reserve(old.id, Some(old.fingerprint));
        }
    }

    fn insert_version(&mut self, mut version: Version) {
        if let Some(old) = self.remove_version(&version.key()).filter(|old| old.id != version.id) {
            self.reserve(old.id, Some(old.fingerprint));
        }
        if let Some((name, _)) = self.subjects.get_key_value(&version.subject) {
            version.subject = name.clone();
        }
        *self.subjects.entry(version.subject.clone()).or_default() += 1;
        let (content, count) = self.contents.entry((version.id, version.fingerprint)).or_insert_with(|| {
            self.ids_by_fingerprint.insert((version.fingerprint, version.id));
            self.stored_bytes += version.content.bytes();
            (version.content.clone(), 0)
        });
        *count += 1;
        version.content = content.clone();
        self.stored_bytes += version.bytes();
        self.highest_id = self.highest_id.max(version.id);
        self.versions_by_id.insert((version.id, version.key()));
        self.versions_by_guid.extend(version.guid.clone().map(|guid| (guid, version.key())));
        self.references.extend(version.referenced_keys().map(|referenced| (referenced, version.key())));
        self.versions.insert(version.key(), Arc::new(version));
    }

    fn remove_version(&mut self, key: &VersionKey) -> Option<Arc<Version>> {
        let version = self.versions.remove(key)?;
        if let Some(count @ 2..) = self.subjects.remove(&version.subject) {
            self.subjects.insert(version.subject.clone(), count - 1);
        }
        if let Some((content, count @ 2..)) = self.contents.remove(&(version.id, version.fingerprint)) {
            self.contents.insert((version.id, version.fingerprint), (content, count - 1));
        } else {
            self.ids_by_fingerprint.remove(&(version.fingerprint, version.id));
            self.stored_bytes -= version.content.bytes();
        }
        self.stored_bytes -= version.bytes();
        self.versions_by_id.remove(&(version.id, key.clone()));
        if let Some(guid) = &version.guid {
            self.versions_by_guid.remove(&(guid.clone(), key.clone()));
        }
        for referenced in version.referenced_keys() {
            self.references.remove(&(referenced, key.clone()));
        }
        Some(version)
    }
}

fn decode_version(key: &Key, value: &[u8]) -> Result<Version, serde_json::Error> {
    let message: SchemaMessage = serde_json::from_slice(value)?;
    let incomplete = || serde_json::Error::custom("a schema record needs a subject, a version, an id and a schema");
    let subject = key.subject.as_deref().ok_or_else(incomplete)?;
    let number = key.version.ok_or_else(incomplete)?;
    let id = message.id.ok_or_else(incomplete)?;
    if message.schema.is_empty() {
        return Err(incomplete());
    }
    let guid = message.guid.as_deref().map(Arc::from);
    let is_deleted = message.deleted == Some(true);
    let content = Arc::new(Content::new(message));
    Ok(Version { subject: subject.into(), number, id, guid, fingerprint: content.fingerprint(), content, is_deleted })
}
