//! Sends requests to the schema registry on behalf of an admin caller, and resolves the references of schemas.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::{Code, Status};

use super::handle::NodeHandle;
use crate::base::executor::Executor;
use crate::base::fair_workers::FairWorkers;
use crate::coordinator::registry::{ErrorMessage, SchemaMessage, encode_path_segment};
use crate::grpc::admin::SchemaDependency;
use crate::grpc::join_hints;
use crate::schema::limits::{MAX_RESOLVED_SCHEMA_BYTES, MAX_SCHEMA_REFERENCES};
use crate::server::http_auth::Caller;
use crate::server::registry::SchemaRegistry;

/// The schema registry, as one caller may use it.
#[derive(Clone)]
pub(super) struct RegistryClient {
    registry: SchemaRegistry,
    pub caller: Caller,
    /// The threads that convert JSON, parse schemas and decode records. Principals take turns at them.
    pub worker: Arc<FairWorkers>,
    executor: Arc<dyn Executor>,
}

/// Creates the clients of the `Schemas` and `Records` services, which share their workers.
pub(super) struct RegistryClientFactory {
    node: NodeHandle,
    /// The workers start with the first request that needs them.
    worker: OnceLock<Arc<FairWorkers>>,
}

impl RegistryClientFactory {
    pub fn new(node: NodeHandle) -> Self {
        Self { node, worker: OnceLock::new() }
    }

    pub fn client(&self, caller: Caller) -> Result<RegistryClient, Status> {
        let state = self.node.state()?;
        let start_worker = || Arc::new(FairWorkers::with_pauses(&state.world.executor, "admin-schemas"));
        let worker = Arc::clone(self.worker.get_or_init(start_worker));
        let executor = Arc::clone(&state.world.executor);
        Ok(RegistryClient { registry: state.services.schema_registry.clone(), caller, worker, executor })
    }
}

impl RegistryClient {
    /// Returns a function that reads the CPU time of the thread that calls it.
    pub fn cpu_clock(&self) -> impl Fn() -> Duration + Send + Sync + use<> {
        let executor = Arc::clone(&self.executor);
        move || executor.thread_cpu_time()
    }

    pub async fn get<T: DeserializeOwned + Send + 'static>(&self, target: &str) -> Result<T, Status> {
        self.call(Method::GET, target, None).await
    }

    /// Sends a REST request, and parses its response.
    pub async fn call<T: DeserializeOwned + Send + 'static>(
        &self,
        method: Method,
        target: &str,
        body: Option<Value>,
    ) -> Result<T, Status> {
        let owner = self.caller.owner();
        let body = match body {
            Some(body) => self.worker.call(&owner, move || body.to_string()).await,
            None => String::new(),
        };
        let response = Box::pin(self.registry.call(method.as_str(), target, body.into(), &self.caller)).await;
        let parse = move || {
            let invalid = |error| Status::internal(format!("the schema registry sent an invalid response: {error}"));
            match response.status {
                200 => serde_json::from_slice(&response.body).map_err(invalid),
                status => Err(to_status(&method, status, serde_json::from_slice(&response.body).map_err(invalid)?)),
            }
        };
        self.worker.call(&owner, parse).await
    }

    /// Fetches all schemas that `schema` references, directly or not. Each is listed after those that it needs.
    pub async fn resolve(&self, schema: &SchemaMessage) -> Result<Vec<SchemaDependency>, Status> {
        let mut resolved = Vec::new();
        let mut names = BTreeSet::new();
        let mut bytes = 0;
        // The path from `schema` to the current dependency, with the references that each has left to visit.
        let mut stack = vec![(None, schema.references.clone().into_iter())];
        while let Some((_, references)) = stack.last_mut() {
            let Some(reference) = references.find(|reference| names.insert(reference.name.clone())) else {
                resolved.extend(stack.pop().and_then(|(dependency, _)| dependency));
                continue;
            };
            let path = version_path(&reference.subject, Some(reference.version))?;
            let found: SchemaMessage = self.get(&format!("{path}?deleted=true")).await?;
            bytes += found.schema.len();
            if names.len() > MAX_SCHEMA_REFERENCES || bytes > MAX_RESOLVED_SCHEMA_BYTES {
                return Err(Status::resource_exhausted("the schema's references are too many or too large"));
            }
            let dependency = SchemaDependency { name: reference.name, text: found.schema };
            stack.push((Some(dependency), found.references.into_iter()));
        }
        Ok(resolved)
    }
}

pub(super) fn subject_path(subject: &str) -> Result<String, Status> {
    if subject.is_empty() {
        return Err(Status::invalid_argument("the subject must not be empty"));
    }
    Ok(format!("/subjects/{}", encode_path_segment(subject)))
}

/// Returns the path of a subject's version, or of its latest one.
pub(super) fn version_path(subject: &str, version: Option<i32>) -> Result<String, Status> {
    let version = version.map_or_else(|| "latest".to_owned(), |version| version.to_string());
    Ok(format!("{}/versions/{version}", subject_path(subject)?))
}

/// Converts an error of the REST API, whose codes are those of Confluent's registry.
fn to_status(method: &Method, http_status: u16, ErrorMessage { error_code, message }: ErrorMessage) -> Status {
    let (code, hint) = match (error_code, http_status) {
        (50301, _) => {
            let hint = "start the brokers with `--schema-registry-listen :8081`";
            return Status::unimplemented(join_hints("the schema registry is not enabled", [hint]));
        }
        (40404 | 40406, _) => (Code::NotFound, Some("add --permanent to erase it")),
        (40405 | 40407, _) => (Code::FailedPrecondition, Some("delete it without --permanent first")),
        (42205, _) => (Code::FailedPrecondition, None),
        (42206, _) => (Code::FailedPrecondition, Some("first delete the schemas that refer to it")),
        (_, 409) => (
            Code::FailedPrecondition,
            Some("change the schema, or run `dohle schema config SUBJECT --compatibility LEVEL`"),
        ),
        (_, 403) => (
            Code::PermissionDenied,
            Some("the subjects T-key and T-value use the ACLs of the topic T; run `dohle acl missing`"),
        ),
        (_, 404) => (Code::NotFound, None),
        (_, 429) => (Code::ResourceExhausted, None),
        (_, 400..500) => (Code::InvalidArgument, None),
        _ if method == Method::GET => (Code::Unavailable, None),
        _ => (Code::Unknown, Some("a change may have been made; check with `dohle schema list`")),
    };
    Status::new(code, join_hints(message, hint))
}
