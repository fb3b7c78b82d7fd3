//! Converts the keys and values that start with a schema id to JSON, for `Records/Consume`.
//!
//! Each reader has its own cache, which it fills with its caller's permissions. Data that cannot be decoded is not an
//! error, because any binary data may start with a zero byte. The caller then shows the bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::registry_client::RegistryClient;
use crate::base::executor::Worker;
use crate::coordinator::registry::SchemaMessage;
use crate::grpc::admin::{DecodedData, SchemaDependency};
use crate::record::split_schema_id;
use crate::schema::limits::MAX_RESOLVED_SCHEMA_BYTES;
use crate::schema::{Dependency, Schema, SchemaError};
use crate::server::registry::catch_panic;

/// How long a reader of the admin API caches schemas and failed lookups. It then notices new schemas and changed ACLs.
const READER_SCHEMA_LIFETIME: Duration = Duration::from_secs(10);

/// The number of cached schemas, and the size of their texts, at which a reader empties its cache. They bound its
/// memory, since each record of a topic can have another schema.
const MAX_READER_SCHEMAS: usize = 256;
const MAX_READER_SCHEMA_BYTES: usize = MAX_RESOLVED_SCHEMA_BYTES;

/// Maximum number of failed lookups per `READER_SCHEMA_LIFETIME`. Binary data can have another "id" in every record.
const MAX_READER_UNKNOWN_SCHEMAS: usize = 32;

/// Decodes either the keys or the values of one reader, so that binary keys cannot use up the lookups for values.
pub(super) struct RecordDecoder {
    client: RegistryClient,
    cache: SchemaCache,
}

#[derive(Default)]
struct SchemaCache {
    /// The schemas by id. An id maps to `None` if its schema is unknown, invalid or hidden from the caller.
    schemas: BTreeMap<i32, Option<Arc<Schema>>>,
    text_bytes: usize,
    failed_lookups: usize,
    /// Set after the first lookup.
    expires_at: Option<Instant>,
}

impl RecordDecoder {
    pub fn new(client: RegistryClient) -> Self {
        Self { client, cache: SchemaCache::default() }
    }

    pub async fn decode(&mut self, data: Option<&Bytes>) -> Option<DecodedData> {
        let (schema_id, payload) = split_schema_id(data?)?;
        let schema = self.find(schema_id).await?;
        let payload = data?.slice_ref(payload);
        let json = call_catching_panic(&self.client.worker, move || schema.decode(&payload)).await.ok()?;
        Some(DecodedData { schema_id, json })
    }

    async fn find(&mut self, id: i32) -> Option<Arc<Schema>> {
        if self.cache.expires_at.is_some_and(|time| time <= Instant::now()) {
            self.cache = SchemaCache::default();
        }
        if self.cache.schemas.contains_key(&id) || self.cache.failed_lookups >= MAX_READER_UNKNOWN_SCHEMAS {
            return self.cache.schemas.get(&id)?.clone();
        }
        let result = Box::pin(load(&self.client, id)).await;
        let cache = &mut self.cache;
        if cache.text_bytes > MAX_READER_SCHEMA_BYTES || cache.schemas.len() >= MAX_READER_SCHEMAS {
            (cache.schemas, cache.text_bytes) = (BTreeMap::new(), 0);
        }
        cache.expires_at.get_or_insert_with(|| Instant::now() + READER_SCHEMA_LIFETIME);
        match &result {
            Ok((_, text_bytes)) => cache.text_bytes += text_bytes,
            // The registry is off or has no leader, so other lookups would fail too, and each might take seconds.
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::Unavailable) => {
                cache.failed_lookups = MAX_READER_UNKNOWN_SCHEMAS;
                cache.expires_at = Some(Instant::now() + READER_SCHEMA_LIFETIME);
            }
            Err(_) => cache.failed_lookups += 1,
        }
        cache.schemas.entry(id).or_insert(result.ok().map(|(schema, _)| schema)).clone()
    }
}

/// Fetches and parses a schema. Also returns the size of its text, including that of its references.
async fn load(client: &RegistryClient, id: i32) -> Result<(Arc<Schema>, usize), Status> {
    let message: SchemaMessage = client.get(&format!("/schemas/ids/{id}")).await?;
    let dependencies = client.resolve(&message).await?;
    let text_bytes = message.schema.len() + dependencies.iter().map(|it| it.text.len()).sum::<usize>();
    let parse = move || {
        let list: Vec<_> =
            dependencies.iter().map(|SchemaDependency { name, text }| Dependency { name, text }).collect();
        Schema::parse(message.schema_type, &message.schema, &list).map(Arc::new)
    };
    let schema = call_catching_panic(&client.worker, parse).await.map_err(|error| Status::invalid_argument(error.0))?;
    Ok((schema, text_bytes))
}

/// Runs `job` on the worker, and turns a panic into an error, so that a schema or a record cannot stop the node.
async fn call_catching_panic<T: Send + 'static>(
    worker: &Arc<dyn Worker>,
    job: impl FnOnce() -> Result<T, SchemaError> + Send + 'static,
) -> Result<T, SchemaError> {
    let result = worker.call(move || catch_panic(async { job() }).now_or_never()?.ok()).await;
    result.ok_or_else(|| SchemaError("the decoder panicked".to_owned()))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::executor::{BoxFuture, Job};

    struct InlineWorker;

    impl Worker for InlineWorker {
        fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
            Box::pin(async { job() })
        }
    }

    #[test]
    fn a_panic_in_a_decoder_does_not_reach_the_worker() {
        let worker: Arc<dyn Worker> = Arc::new(InlineWorker);
        let call = |job: fn() -> Result<i32, SchemaError>| call_catching_panic(&worker, job).now_or_never().unwrap();
        assert!(call(|| panic!("a bug in a decoder")).is_err());
        assert_eq!(call(|| Ok(1)), Ok(1));
    }
}
