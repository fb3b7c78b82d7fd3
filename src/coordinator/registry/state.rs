//! The registry's state, and how the records of `_schemas` change it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use serde::de::Error as _;
use serde_json::{Map, Value};

use super::ledgers::Ledgers;
use super::messages::SchemaMessage;
use super::records::{
    Content, Fingerprint, Key, KeyType, OWNER_FIELD, RESERVATION_PREFIX, Reservation, SKIP_PREFIX, SubjectDeletion,
    decode_owner, find_id,
};
use crate::base::ledger::{Owner, Usage};
use crate::coordinator::LogRecord;
use crate::schema::SchemaType;

/// Maximum number of keys for which one request adds the tombstones that another registry left out.
const MAX_REPAIRED_SCHEMA_KEYS: usize = 1000;

/// The least number of ids that a skip leaves out. It is far more than the versions that a registry can hold.
const MIN_SKIPPED_IDS: i32 = 5_000_000;

/// The approximate memory of a small entry in one of the maps.
const ENTRY_BYTES: usize = 64;

/// The fields of a configuration or a mode, including those that this registry does not know.
pub(super) type Setting = Map<String, Value>;

/// A subject and a version number.
type VersionKey = (Arc<str>, i32);

/// The id and the fingerprint of a schema, and an owner of versions that have it.
type ContentOwnerKey = (i32, Fingerprint, Owner);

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
    contents: OrdMap<(i32, Fingerprint), (Arc<Content>, usize)>,
    /// The number of versions that each owner has of a schema, by id and fingerprint. Each of these owners pays for the
    /// schema once, so that none is charged for it when another deletes its versions.
    content_owners: OrdMap<ContentOwnerKey, usize>,
    versions_by_owner: OrdSet<(ContentOwnerKey, VersionKey)>,
    ids_by_fingerprint: OrdSet<(Fingerprint, i32)>,
    versions_by_id: OrdSet<(i32, VersionKey)>,
    /// The part of `versions_by_id` that is not soft-deleted. Produce requests use it on their own threads.
    live_versions_by_id: OrdSet<(i32, VersionKey)>,
    versions_by_guid: OrdSet<(Arc<str>, VersionKey)>,
    /// Pairs of a version and a version that references it.
    references: OrdSet<(VersionKey, VersionKey)>,
    settings: OrdMap<Key, (Arc<Setting>, Owner)>,
    /// The ids of permanently deleted or unreadable versions, with their fingerprints if those are known.
    reserved_ids: OrdMap<i32, Option<Fingerprint>>,
    /// The owner that pays for each reserved id. A reservation is never removed, so it must count against the owner of
    /// the deleted version, which could otherwise fill the registry by registering and deleting.
    reservation_owners: OrdMap<i32, Owner>,
    highest_id: i32,
    /// The highest id that has a [`Reservation`] in the log.
    highest_recorded_id: i32,
    /// The tokens for which ids have been skipped.
    skips: OrdSet<u64>,
    /// The spellings in which the log holds a value for a key, oldest first. Most keys have only our own spelling, and
    /// no entry.
    spellings: OrdMap<Key, Vec<Bytes>>,
    /// Deleted keys for which a spelling has no tombstone, so that compaction could restore their values.
    incomplete_deletions: OrdSet<Key>,
    pub(super) ledgers: Arc<Ledgers>,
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
    pub fingerprint: Fingerprint,
    pub is_deleted: bool,
    /// The principal that registered the version.
    pub owner: Owner,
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

    /// Returns the memory that the version needs in addition to its shared content. That includes the reservation that
    /// will replace it, so that a deletion never adds to a charge.
    fn bytes(&self) -> usize {
        let references = self.content.references.iter().map(|it| ENTRY_BYTES + it.name.len() + it.subject.len());
        reservation_bytes(&self.owner) + self.subject.len() + references.sum::<usize>()
    }

    fn content_owner_key(&self) -> ContentOwnerKey {
        (self.id, self.fingerprint, self.owner.clone())
    }
}

fn reservation_bytes(owner: &Owner) -> usize {
    ENTRY_BYTES + owner.as_str().len()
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

    /// Lists how much of the registry each owner uses.
    pub fn usage(&self) -> Vec<Usage> {
        self.ledgers.usage()
    }

    /// Returns the type of the schema with this id, if any subject (also a soft-deleted one) has it. It is cheap.
    pub fn schema_type(&self, id: i32) -> Option<SchemaType> {
        self.versions_with_id(id).next().map(|version| version.content.schema_type)
    }

    /// Returns whether a version of `subject` that is not deleted has this id. It is cheap.
    pub fn subject_has_id(&self, subject: &str, id: i32) -> bool {
        let next = self.find_versions(&self.live_versions_by_id, id, subject).next();
        next.is_some_and(|version| *version.subject == *subject)
    }

    /// Returns the subjects whose names start with `prefix`.
    pub(super) fn subjects(&self, prefix: &str) -> impl Iterator<Item = &str> {
        self.subjects_from(prefix).take_while(move |name| name.starts_with(prefix))
    }

    /// Returns the subjects whose names are equal to or greater than `first`, in order.
    pub(super) fn subjects_from(&self, first: &str) -> impl Iterator<Item = &str> {
        self.subjects.range(Arc::<str>::from(first)..).map(|(name, _)| &**name)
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

    /// Returns all versions that have the same id and schema as `version`. Their owners take turns, so a user who
    /// registers the schema under many subjects adds at most one version before each version of another user.
    pub(super) fn versions_sharing_schema<'a>(
        &'a self,
        version: &Version,
    ) -> impl Iterator<Item = &'a Version> + use<'a> {
        let schema = (version.id, version.fingerprint);
        let first: ContentOwnerKey = (version.id, version.fingerprint, Owner::CLUSTER);
        let owners = self.content_owners.range(first..).take_while(move |(key, _)| (key.0, key.1) == schema);

        // The first round visits the owners only as far as it is read, because most lookups end at once.
        let mut first_round =
            owners.map(move |(key, _)| self.find_versions(&self.versions_by_owner, key.clone(), "")).fuse();
        let mut later_rounds = VecDeque::new();
        std::iter::from_fn(move || {
            loop {
                let mut of_owner = first_round.next().or_else(|| later_rounds.pop_front())?;
                if let Some(next) = of_owner.next() {
                    later_rounds.push_back(of_owner);
                    return Some(next);
                }
            }
        })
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
        self.contents.range((id, Fingerprint::MIN)..=(id, Fingerprint::MAX)).nth(1).is_some()
    }

    pub(super) fn highest_id(&self) -> i32 {
        self.highest_id
    }

    pub(super) fn reservation(&self, id: i32) -> Option<Reservation> {
        self.reserved_ids.get(&id).map(|&fingerprint| Reservation { id, fingerprint })
    }

    pub(super) fn setting(&self, keytype: KeyType, subject: Option<&str>) -> Option<&Setting> {
        self.settings.get(&Key::new(keytype, subject)).map(|(setting, _)| &**setting)
    }

    pub(super) fn setting_owner(&self, key: &Key) -> Option<&Owner> {
        self.settings.get(key).map(|(_, owner)| owner)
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
        let record = reservation.map(|it| it.record(&Owner::CLUSTER));
        record.into_iter().chain(keys.flat_map(|key| self.tombstones(key))).collect()
    }

    /// Returns the record that skips ids for `token`, unless the log already has it.
    pub fn skip_record(&self, token: u64) -> Option<LogRecord> {
        if self.skips.contains(&token) {
            return None;
        }
        // A skip takes at most an eighth of the remaining ids. Its length is random, because the source, or another of
        // its standbys, may have skipped from the same id.
        let least = ((i32::MAX - self.highest_id) / 16).min(MIN_SKIPPED_IDS);
        let extra = token.checked_rem(least as u64).unwrap_or(0) as i32;
        let last = Reservation { id: self.highest_id + least + extra, fingerprint: None };
        Some(Key::new(KeyType::Noop, Some(&format!("{SKIP_PREFIX}{token}"))).record(&last))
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
                let owner = decode_owner(value)?;
                setting.retain(|name, value| {
                    !value.is_null() && !matches!(&**name, "subject" | "offset" | "ts" | OWNER_FIELD)
                });
                self.add_spelling(&key, spelling);
                self.remove_setting(&key);
                Arc::make_mut(&mut self.ledgers).entries.add(&owner, 1);
                self.settings.insert(key, (Arc::new(setting), owner));
            }
            (KeyType::Schema | KeyType::Config | KeyType::Mode, None) => self.delete(&key, Some(spelling)),
            (KeyType::DeleteSubject, Some(value)) => {
                let SubjectDeletion { subject, version } = serde_json::from_slice(value)?;
                for old in self.clone().live_versions(&subject).take_while(|it| it.number <= version) {
                    self.live_versions_by_id.remove(&(old.id, old.key()));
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
                let owner = decode_owner(value)?;
                self.reserve(id, fingerprint);
                self.charge_reservation(id, owner);
                self.highest_recorded_id = self.highest_recorded_id.max(id);
                return Ok(());
            }
            (KeyType::Noop, Some(value)) => {
                let token = subject.and_then(|name| name.strip_prefix(SKIP_PREFIX)?.parse::<u64>().ok());
                let Some(token) = token else { return Ok(()) };
                let Reservation { id, .. } = serde_json::from_slice(value)?;
                self.skips.insert(token);
                self.highest_id = self.highest_id.max(id);
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.revision += 1;
        Ok(())
    }

    fn reserve(&mut self, id: i32, fingerprint: Option<Fingerprint>) {
        let known = self.reserved_ids.entry(id).or_default();
        *known = fingerprint.or(*known);
        self.highest_id = self.highest_id.max(id);

        // Only the reservation's own record names an owner, because compaction removes the deleted version.
        if !self.reservation_owners.contains_key(&id) {
            self.charge_reservation(id, Owner::CLUSTER);
        }
    }

    /// Makes `owner` pay for a reserved id, in place of any earlier owner.
    fn charge_reservation(&mut self, id: i32, owner: Owner) {
        let ledger = &mut Arc::make_mut(&mut self.ledgers).bytes;
        ledger.add(&owner, reservation_bytes(&owner) as u64);
        if let Some(earlier) = self.reservation_owners.insert(id, owner) {
            ledger.subtract(&earlier, reservation_bytes(&earlier) as u64);
        }
    }

    fn charge_version(&mut self, version: &Version) {
        let count = self.content_owners.entry(version.content_owner_key()).or_default();
        let content_bytes = if *count == 0 { version.content.bytes() } else { 0 };
        *count += 1;
        let ledgers = Arc::make_mut(&mut self.ledgers);
        ledgers.bytes.add(&version.owner, (version.bytes() + content_bytes) as u64);
        ledgers.entries.add(&version.owner, 1);
    }

    fn release_version(&mut self, version: &Version) {
        let key = version.content_owner_key();
        let content_bytes = if let Some(count @ 2..) = self.content_owners.remove(&key) {
            self.content_owners.insert(key, count - 1);
            0
        } else {
            version.content.bytes()
        };
        let ledgers = Arc::make_mut(&mut self.ledgers);
        ledgers.bytes.subtract(&version.owner, (version.bytes() + content_bytes) as u64);
        ledgers.entries.subtract(&version.owner, 1);
    }

    fn remove_setting(&mut self, key: &Key) {
        if let Some((_, owner)) = self.settings.remove(key) {
            Arc::make_mut(&mut self.ledgers).entries.subtract(&owner, 1);
        }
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
        self.remove_setting(key);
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
            (version.content.clone(), 0)
        });
        *count += 1;
        version.content = content.clone();
        self.charge_version(&version);
        self.highest_id = self.highest_id.max(version.id);
        self.versions_by_id.insert((version.id, version.key()));
        if !version.is_deleted {
            self.live_versions_by_id.insert((version.id, version.key()));
        }
        self.versions_by_owner.insert((version.content_owner_key(), version.key()));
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
        }
        self.release_version(&version);
        self.versions_by_id.remove(&(version.id, key.clone()));
        self.live_versions_by_id.remove(&(version.id, key.clone()));
        self.versions_by_owner.remove(&(version.content_owner_key(), key.clone()));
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
    let fingerprint = content.fingerprint();
    let owner = decode_owner(value)?;
    Ok(Version { subject: subject.into(), number, id, guid, fingerprint, content, is_deleted, owner })
}
