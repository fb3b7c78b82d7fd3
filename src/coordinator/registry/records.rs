//! The records of `_schemas`, in the JSON format that Confluent's registry and Karapace also use.

use aws_lc_rs::digest::{self, SHA256, SHA256_OUTPUT_LEN};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::messages::{SchemaMessage, SchemaReference};
use super::outcome::to_json;
use crate::base::ledger::Owner;
use crate::coordinator::LogRecord;
use crate::schema::SchemaType;

/// The start of the subject of a [`Reservation`]'s key. The id follows.
pub(super) const RESERVATION_PREFIX: &str = "__dohle_reserved_id_";

/// The start of the subject of a record that skips ids. The token of the order follows, and the value is a
/// [`Reservation`] of the last skipped id.
pub(super) const SKIP_PREFIX: &str = "__dohle_skipped_ids_";

/// The field of a record's value that names who pays for it. Other registries ignore fields that they do not know.
pub(super) const OWNER_FIELD: &str = "dohleOwner";

/// The [`OWNER_FIELD`] of a value. It is absent if the owner is the cluster.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct OwnerField {
    #[serde(rename = "dohleOwner", skip_serializing_if = "String::is_empty")]
    owner: String,
}

/// Returns the owner that a record's value names. What another registry has written belongs to the cluster.
pub(super) fn decode_owner(value: &[u8]) -> Result<Owner, serde_json::Error> {
    serde_json::from_slice(value).map(|field: OwnerField| Owner::new(&field.owner))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum KeyType {
    Schema,
    Config,
    Mode,
    /// Soft-deletes the subject's versions up to the one in the value.
    DeleteSubject,
    /// Permanently deletes the soft-deleted versions of one subject or of all. Only Confluent's registry writes it.
    ClearSubject,
    Noop,
    /// `CONTEXT`, `ASSOC` and other records of features that this registry does not have.
    #[serde(other)]
    Other,
}

/// The meaning of a record's key. Registries differ in how they spell it, and compaction compares the bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Key {
    pub keytype: KeyType,
    pub subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
}

impl Key {
    pub fn new(keytype: KeyType, subject: Option<&str>) -> Self {
        Self { keytype, subject: subject.map(str::to_owned), version: None }
    }

    pub fn schema(subject: &str, version: i32) -> Self {
        Self { version: Some(version), ..Self::new(KeyType::Schema, Some(subject)) }
    }

    /// Returns the key in Confluent's spelling.
    pub fn encode(&self) -> Bytes {
        #[derive(Serialize)]
        struct WithMagic<'a> {
            #[serde(flatten)]
            key: &'a Key,
            magic: u8,
        }
        to_json(&WithMagic { key: self, magic: (self.keytype == KeyType::Schema).into() })
    }

    pub fn record(&self, value: &impl Serialize) -> LogRecord {
        LogRecord { key: self.encode(), value: Some(to_json(value)) }
    }

    /// Returns a record that adds something to the state, for which `owner` pays.
    pub fn owned_record(&self, value: &impl Serialize, owner: &Owner) -> LogRecord {
        #[derive(Serialize)]
        struct WithOwner<T> {
            #[serde(flatten)]
            value: T,
            #[serde(flatten)]
            owner: OwnerField,
        }
        self.record(&WithOwner { value, owner: OwnerField { owner: owner.as_str().to_owned() } })
    }
}

/// Returns a `NOOP` record. Once it is committed, the broker that appended it was still the leader.
pub fn noop_record() -> LogRecord {
    LogRecord { key: Bytes::from_static(br#"{"keytype":"NOOP","magic":0}"#), value: None }
}

/// Returns the record of the version that `message` describes.
pub(super) fn schema_record(message: SchemaMessage, owner: &Owner, is_deleted: bool, now_ms: i64) -> LogRecord {
    #[derive(Serialize)]
    struct WithTimestamp {
        #[serde(flatten)]
        message: SchemaMessage,
        ts: i64,
    }
    let key = Key { keytype: KeyType::Schema, subject: message.subject.clone(), version: message.version };
    let message = SchemaMessage { deleted: Some(is_deleted), ..message };
    key.owned_record(&WithTimestamp { message, ts: now_ms }, owner)
}

/// Finds the id in the value of a schema record that cannot be decoded.
pub(super) fn find_id(value: &[u8]) -> Option<i32> {
    if let Ok(Reservation { id, .. }) = serde_json::from_slice(value) {
        return Some(id);
    }
    let text = String::from_utf8_lossy(value);
    let rest = text.split_once(r#""id""#)?.1.trim_start_matches([':', ' ', '"']);
    rest.split(|character: char| !character.is_ascii_digit()).next()?.parse().ok()
}

/// The value of a `DELETE_SUBJECT` record.
#[derive(Serialize, Deserialize)]
pub(super) struct SubjectDeletion {
    pub subject: String,
    pub version: i32,
}

/// The value of a record that keeps an id in the log after its schema is gone. Its key is a `NOOP` key, which other
/// registries skip.
#[derive(Serialize, Deserialize)]
pub(super) struct Reservation {
    pub id: i32,
    /// The [`Content::fingerprint`] of the schema that had the id, if it is known.
    #[serde(rename = "sha256")]
    pub fingerprint: Option<Fingerprint>,
}

impl Reservation {
    pub fn record(&self, owner: &Owner) -> LogRecord {
        Key::new(KeyType::Noop, Some(&format!("{RESERVATION_PREFIX}{}", self.id))).owned_record(self, owner)
    }
}

/// The SHA-256 hash of a [`Content`], which records store in Base64.
///
/// The hash must resist collisions, because clients choose the content. A client that found a collision could import
/// another schema under a reserved id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Fingerprint([u8; SHA256_OUTPUT_LEN]);

impl Fingerprint {
    pub const MIN: Self = Self([0; SHA256_OUTPUT_LEN]);
    pub const MAX: Self = Self([u8::MAX; SHA256_OUTPUT_LEN]);
}

impl From<Fingerprint> for String {
    fn from(fingerprint: Fingerprint) -> Self {
        STANDARD.encode(fingerprint.0)
    }
}

impl TryFrom<String> for Fingerprint {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = STANDARD.decode(text).map_err(|_| "the fingerprint is not valid Base64")?;
        let hash = <[u8; SHA256_OUTPUT_LEN]>::try_from(bytes).map_err(|_| "the fingerprint has the wrong length")?;
        Ok(Self(hash))
    }
}

/// Everything that an id refers to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Content {
    pub schema_type: SchemaType,
    pub text: String,
    pub references: Vec<SchemaReference>,
    /// Compact JSON text, which takes much less memory than a parsed value.
    pub metadata: Option<String>,
    pub rule_set: Option<String>,
}

impl Content {
    pub fn new(mut message: SchemaMessage) -> Self {
        let print = |mut value: Value| {
            value.sort_all_objects();
            value.to_string()
        };
        message.schema.shrink_to_fit();
        Self {
            schema_type: message.schema_type,
            text: message.schema,
            references: message.references,
            metadata: message.metadata.map(print),
            rule_set: message.rule_set.map(print),
        }
    }

    pub fn message(&self) -> SchemaMessage {
        let parse = |text: &Option<String>| serde_json::from_str(text.as_ref()?).ok();
        SchemaMessage {
            schema_type: self.schema_type,
            references: self.references.clone(),
            metadata: parse(&self.metadata),
            rule_set: parse(&self.rule_set),
            schema: self.text.clone(),
            ..SchemaMessage::default()
        }
    }

    /// Returns the size of the parts other than the references.
    pub fn bytes(&self) -> usize {
        self.text.len() + [&self.metadata, &self.rule_set].into_iter().flatten().map(String::len).sum::<usize>()
    }

    /// Returns the hash of all parts. Reservations store it, so it must never change.
    pub fn fingerprint(&self) -> Fingerprint {
        // The header is a complete JSON array, so no part of it can be mistaken for the start of the text.
        let header = to_json(&(self.schema_type, &self.references, &self.metadata, &self.rule_set));
        let mut context = digest::Context::new(&SHA256);
        context.update(&header);
        context.update(self.text.as_bytes());

        let mut hash = [0; SHA256_OUTPUT_LEN];
        hash.copy_from_slice(context.finish().as_ref());
        Fingerprint(hash)
    }
}
