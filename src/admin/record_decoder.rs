//! Converts the keys and values that start with a schema id to JSON, for `Records/Consume`.
//!
//! Each reader has its own cache, which it fills with its caller's permissions. Data that cannot be decoded is not an
//! error, because any binary data may start with a zero byte. The caller then shows the bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};
use tracing::info;

use super::registry_client::RegistryClient;
use crate::base::fair_workers::FairWorkers;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::coordinator::registry::SchemaMessage;
use crate::grpc::admin::{DecodedData, SchemaDependency};
use crate::grpc::join_hints;
use crate::record::split_schema_id;
use crate::schema::{Budget, Dependency, MAX_OPERATION_BYTES, Schema, SchemaError};
use crate::server::registry::catch_panic;

/// How long a reader of the admin API caches schemas and failed lookups. It then notices new schemas and changed ACLs.
/// A reader also gets a new budget for each such period, because a stream has no end at which one budget could stop.
const READER_SCHEMA_LIFETIME: Duration = Duration::from_secs(10);

/// The number of cached schemas, and their parsed size, beyond which a reader empties its cache. They bound its
/// memory, since each record of a topic can have another schema. The largest schema just fits.
const MAX_READER_SCHEMAS: usize = 512;
const MAX_READER_SCHEMA_BYTES: usize = MAX_OPERATION_BYTES;

/// Maximum number of failed lookups per `READER_SCHEMA_LIFETIME`. Binary data can have another "id" in every record.
const MAX_READER_UNKNOWN_SCHEMAS: usize = 32;

/// The pause before each lookup that a search makes beyond `MAX_READER_UNKNOWN_SCHEMAS`.
const SEARCH_LOOKUP_PAUSE: Duration = Duration::from_millis(2);

/// The part of a record that is decoded.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Key,
    Value,
}

/// Decodes the keys and the values of one reader.
pub(super) struct RecordDecoder {
    client: RegistryClient,
    cache: SchemaCache,
    /// A search looks up every id, because it would miss a match in a record that it has not decoded.
    is_search: bool,
    /// The last lookup that failed although its schema may exist and be readable.
    pub outage: Option<Status>,
}

#[derive(Default)]
struct SchemaCache {
    /// The schemas by id. An id maps to `None` if its schema is unknown, invalid or hidden from the caller.
    schemas: BTreeMap<i32, Option<Arc<Schema>>>,
    parsed_bytes: usize,
    /// The count for each [`Part`], so that binary keys cannot use up the lookups for values.
    failed_lookups: [usize; 2],
    is_registry_down: bool,
    /// Pays for parsing and decoding until the cache expires. The worker holds the lock during a job.
    budget: Arc<Mutex<Budget>>,
    /// Set after the first lookup.
    expires_at: Option<Instant>,
}

impl SchemaCache {
    fn insert(&mut self, id: i32, schema: Option<Arc<Schema>>) {
        let size = schema.as_deref().map_or(0, Schema::size);
        if self.parsed_bytes + size > MAX_READER_SCHEMA_BYTES || self.schemas.len() >= MAX_READER_SCHEMAS {
            self.schemas.clear();
            self.parsed_bytes = 0;
        }
        self.parsed_bytes += size;
        self.schemas.insert(id, schema);
    }
}

impl RecordDecoder {
    pub fn new(client: RegistryClient) -> Self {
        Self { client, cache: SchemaCache::default(), is_search: false, outage: None }
    }

    pub fn for_search(client: RegistryClient) -> Self {
        Self { is_search: true, ..Self::new(client) }
    }

    /// Returns the JSON of `data`, or `None` if it cannot be decoded.
    ///
    /// # Errors
    /// Fails if a job has used too much CPU time. The reader must then stop, because the data may well be valid.
    pub async fn decode(&mut self, part: Part, data: Option<&Bytes>) -> Result<Option<DecodedData>, Status> {
        let decoded = self.try_decode(part, data).await;
        self.cache.budget.lock().check_time().map_err(|error| {
            let message = format!("cannot decode a record: {error}");
            Status::resource_exhausted(join_hints(message, ["add --raw to read only the bytes"]))
        })?;
        Ok(decoded)
    }

    async fn try_decode(&mut self, part: Part, data: Option<&Bytes>) -> Option<DecodedData> {
        let (schema_id, payload) = split_schema_id(data?)?;
        let schema = self.find(part, schema_id).await?;
        let payload = data?.slice_ref(payload);
        self.wait_for_budget().await;

        let budget = Arc::clone(&self.cache.budget);
        let cpu_clock = self.client.cpu_clock();
        let decode = move || {
            let mut budget = budget.lock();
            budget.start_job(cpu_clock);
            schema.decode(&payload, &mut budget)
        };
        let json = call_catching_panic(&self.client.worker, &self.client.caller.owner(), decode).await.ok()?;
        Some(DecodedData { schema_id, json })
    }

    async fn find(&mut self, part: Part, id: i32) -> Option<Arc<Schema>> {
        if self.cache.expires_at.is_some_and(|time| time <= Instant::now()) {
            self.cache = SchemaCache::default();
        }
        let has_failed_often = self.cache.failed_lookups[part as usize] >= MAX_READER_UNKNOWN_SCHEMAS;
        let has_given_up = self.cache.is_registry_down || (has_failed_often && !self.is_search);
        if has_given_up || self.cache.schemas.contains_key(&id) {
            return self.cache.schemas.get(&id)?.clone();
        }
        if has_failed_often {
            sleep(SEARCH_LOOKUP_PAUSE).await;
        }
        self.wait_for_budget().await;

        let cache = &mut self.cache;
        let result = Box::pin(load(&self.client, id, Arc::clone(&cache.budget))).await;
        cache.expires_at.get_or_insert_with(|| Instant::now() + READER_SCHEMA_LIFETIME);
        // Running out of time is not a property of the schema, so it is not cached.
        cache.budget.lock().check_time().ok()?;
        match &result {
            Ok(_) => {}
            // The registry is off or has no leader, so other lookups would fail too, and each might take seconds.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::Unavailable) => {
                cache.is_registry_down = true;
                cache.expires_at = Some(Instant::now() + READER_SCHEMA_LIFETIME);
            }
            Err(_) => cache.failed_lookups[part as usize] += 1,
        }
        let schema = result.as_ref().ok().cloned();
        cache.insert(id, schema.clone());
        if let Err(status) = result
            && matches!(status.code(), Code::Unavailable | Code::ResourceExhausted)
        {
            self.outage = Some(status);
        }
        schema
    }

    /// Waits for the next period if this one's budget may be too small for another schema or record. Running out of
    /// budget would make a valid record look as if it had no schema.
    async fn wait_for_budget(&mut self) {
        let can_afford_schema = self.cache.budget.lock().can_afford_parse();
        let Some(expires_at) = self.cache.expires_at.filter(|_| !can_afford_schema) else { return };
        info!(
            event = "admin.decoding_paused",
            principal = %self.client.caller.principal,
            "paused a reader that has used up its budget for schemas and records"
        );
        self.cache = SchemaCache::default();
        sleep_until(expires_at).await;
    }
}

/// Fetches and parses a schema.
async fn load(client: &RegistryClient, id: i32, budget: Arc<Mutex<Budget>>) -> Result<Arc<Schema>, Status> {
    let message: SchemaMessage = client.get(&format!("/schemas/ids/{id}")).await?;
    let dependencies = client.resolve(&message).await?;
    let cpu_clock = client.cpu_clock();
    let parse = move || {
        let mut budget = budget.lock();
        budget.start_job(cpu_clock);
        parse_schema(&message, &dependencies, &mut budget).map(Arc::new)
    };
    let owner = client.caller.owner();
    call_catching_panic(&client.worker, &owner, parse).await.map_err(|error| Status::invalid_argument(error.0))
}

pub(super) fn parse_schema(
    message: &SchemaMessage,
    dependencies: &[SchemaDependency],
    budget: &mut Budget,
) -> Result<Schema, SchemaError> {
    let list: Vec<_> = dependencies.iter().map(|SchemaDependency { name, text }| Dependency { name, text }).collect();
    Schema::parse(message.schema_type, &message.schema, &list, budget)
}

/// Runs `job` on the worker, and turns a panic into an error, so that a schema or a record cannot stop the node.
pub(super) async fn call_catching_panic<T: Send + 'static>(
    worker: &FairWorkers,
    owner: &Owner,
    job: impl FnOnce() -> Result<T, SchemaError> + Send + 'static,
) -> Result<T, SchemaError> {
    let result = worker.compute(owner, move || catch_panic(async { job() }).now_or_never()?.ok()).await;
    result.ok_or_else(|| SchemaError("the conversion panicked".to_owned()))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::executor::{BoxFuture, Job, Worker};

    struct InlineWorker;

    impl Worker for InlineWorker {
        fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
            Box::pin(async { job() })
        }
    }

    #[test]
    fn a_panic_in_a_decoder_does_not_reach_the_worker() {
        let worker: Arc<dyn Worker> = Arc::new(InlineWorker);
        let worker = FairWorkers::new(vec![worker]);
        let owner = Owner::new("User:eve");
        let call =
            |job: fn() -> Result<i32, SchemaError>| call_catching_panic(&worker, &owner, job).now_or_never().unwrap();
        assert!(call(|| panic!("a bug in a decoder")).is_err());
        assert_eq!(call(|| Ok(1)), Ok(1));
    }
}
