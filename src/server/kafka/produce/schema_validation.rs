//! Checks that the schema ids in produced batches are versions of the subjects `TOPIC-key` and `TOPIC-value`.
//!
//! `record/check.rs` collects a batch's ids. Each id is looked up in this broker's replica of the registry, then in a
//! cache, and finally at the registry's leader. Only the leader can say that an id is unknown, because a replica may
//! lag. The payload after the id is not validated.
//!
//! A lookup blocks all later requests on the connection, so a producer's batches stay in order. If the leader is
//! unavailable, the batch gets a retriable error, and `sequence_gaps.rs` keeps later batches from overtaking it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::base::ids::TopicId;
use crate::base::sync::Mutex;
use crate::partition::{Partition, PartitionError};
use crate::record::check::{RecordField, SchemaIds};
use crate::record::error::MAX_BATCH_SCHEMA_IDS;
use crate::record::{RecordError, RejectReason, RejectedRecord, SchemaViolation};
use crate::server::kafka::listener_context::ListenerContext;

/// Maximum number of schema ids that the registry's leader is queried for, per group of pipelined produce requests.
/// The remaining batches get a retriable error. It allows one batch to be validated completely.
const MAX_SCHEMA_ID_LOOKUPS: usize = MAX_BATCH_SCHEMA_IDS;

/// Maximum time that a group of produce requests waits for the registry's leader. The connection's later requests wait
/// too, so it is well below the clients' request timeouts.
const SCHEMA_ID_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of valid schema ids that a broker caches for validation on produce.
const MAX_CACHED_SCHEMA_IDS: usize = 10_000;

/// How long a valid schema id is cached. A broker can accept a deleted version's id for this long.
const SCHEMA_ID_CACHE_EXPIRY: Duration = Duration::from_secs(10);

/// A schema id, with the topic and field that identify its subject.
type SubjectId = (TopicId, RecordField, i32);

/// The ids that the registry's leader has confirmed, with their expiry times. Clones share the same entries.
#[derive(Clone, Default)]
pub(crate) struct SchemaIdCache(Arc<Mutex<BTreeMap<SubjectId, Instant>>>);

impl SchemaIdCache {
    fn contains(&self, id: SubjectId) -> bool {
        self.lock().get(&id).is_some_and(|expiry| Instant::now() < *expiry)
    }

    fn insert(&self, id: SubjectId) {
        let mut entries = self.lock();
        if entries.len() == MAX_CACHED_SCHEMA_IDS {
            entries.clear(); // entries expire within seconds anyway
        }
        entries.insert(id, Instant::now() + SCHEMA_ID_CACHE_EXPIRY);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SubjectId, Instant>> {
        self.0.lock()
    }
}

/// The validator of one group of produce requests. Its batches share a deadline and a limit on lookups. A group
/// gets a new validator after it has waited for memory, so that the wait does not use up the deadline.
pub(crate) struct SchemaValidator<'a> {
    listener: &'a ListenerContext,
    deadline: Instant,
    lookups_left: usize,
    /// The ids that the leader did not know. They are not cached, so a new schema can be used at once.
    unknown: BTreeSet<SubjectId>,
}

impl<'a> SchemaValidator<'a> {
    pub fn new(listener: &'a ListenerContext) -> Self {
        let deadline = Instant::now() + SCHEMA_ID_LOOKUP_TIMEOUT;
        Self { listener, deadline, lookups_left: MAX_SCHEMA_ID_LOOKUPS, unknown: BTreeSet::new() }
    }

    /// Validates the schema ids of one batch. The error lists the first record with each invalid id.
    pub async fn validate(&mut self, partition: &Partition, ids: SchemaIds) -> Result<(), PartitionError> {
        let is_enabled = self.listener.raw_broker().image().has_schema_registry();
        let mut rejected = Vec::new();
        for ((field, id), record) in ids {
            let violation = if !is_enabled {
                SchemaViolation::RegistryDisabled
            } else if self.has_id(partition, field, id).await? {
                continue;
            } else {
                SchemaViolation::UnknownId(id)
            };
            rejected.push(RejectedRecord { record, reason: RejectReason::Schema(field, violation) });
        }
        // Clients expect each record at most once, even if both its key and its value are invalid.
        rejected.sort_by_key(|it| it.record);
        rejected.dedup_by_key(|it| it.record);
        if rejected.is_empty() { Ok(()) } else { Err(RecordError::Rejected(rejected).into()) }
    }

    async fn has_id(&mut self, partition: &Partition, field: RecordField, id: i32) -> Result<bool, PartitionError> {
        let registry = &self.listener.schema_registry;
        let cache = &self.listener.schema_id_cache;
        let subject = format!("{}-{field}", partition.name);
        let key = (partition.topic, field, id);
        if registry.has_id_locally(&subject, id) || cache.contains(key) {
            return Ok(true);
        }
        if self.unknown.contains(&key) {
            return Ok(false);
        }
        if self.lookups_left == 0 {
            return Err(PartitionError::SchemaRegistryUnavailable);
        }
        self.lookups_left -= 1;
        let Ok(Ok(is_known)) = timeout_at(self.deadline, registry.has_id(&subject, id)).await else {
            self.lookups_left = 0;
            return Err(PartitionError::SchemaRegistryUnavailable);
        };
        if is_known {
            cache.insert(key);
        } else {
            self.unknown.insert(key);
        }
        Ok(is_known)
    }
}
