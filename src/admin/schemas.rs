//! The `Schemas` service, which translates each call into requests of the schema registry's REST API.
//!
//! The requests carry the caller's identity, so the registry checks the ACLs.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::{Code, Request, Response, Status};

use super::held_lists::HeldLists;
use super::registry_client::{RegistryClient, RegistryClientFactory, subject_path, version_path};
use crate::coordinator::registry::{
    CompatibilityMessage, SchemaMessage, SchemaReference, SummaryMessage, encode_path_segment,
};
use crate::grpc::ResponseStream;
use crate::grpc::admin::schemas_server::Schemas;
use crate::grpc::admin::{
    self as proto, AlterCompatibilityRequest, CompatibilityLevel, DeleteSchemaRequest, DeletedSchema,
    DescribeCompatibilityRequest, DescribeSchemaRequest, ListSubjectsRequest, ListVersionsRequest, NewSchema,
    RegisteredSchema, SchemaCheck, SchemaVersion, SubjectSummary,
};
use crate::server::http_auth::Caller;

pub(super) struct SchemasService {
    pub registry: Arc<RegistryClientFactory>,
    pub lists: HeldLists,
}

impl Schemas for SchemasService {
    async fn list(
        &self,
        request: Request<ListSubjectsRequest>,
    ) -> Result<Response<ResponseStream<SubjectSummary>>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let (first, last) = fetch_subjects(&client, &self.lists, None).await?;
        // Further pages are fetched as the caller reads, so that a call does not hold all subjects in memory.
        let pages = stream::try_unfold((client, self.lists.clone(), last), |(client, lists, last)| async move {
            let Some(after) = last else { return Ok::<_, Status>(None) };
            let (page, last) = fetch_subjects(&client, &lists, Some(after)).await?;
            Ok(Some((page, (client, lists, last))))
        });
        Ok(Response::new(first.chain(pages.try_flatten()).boxed()))
    }

    async fn list_versions(
        &self,
        request: Request<ListVersionsRequest>,
    ) -> Result<Response<ResponseStream<SchemaVersion>>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let subject = request.into_inner().subject;
        let versions: Vec<i32> = client.get(&format!("{}/versions", subject_path(&subject)?)).await?;
        let results = stream::iter(versions).then(move |version| {
            let client = client.clone();
            let path = version_path(&subject, Some(version));
            async move { Ok(to_version(&client.get(&path?).await?)) }
        });
        // A version may be deleted while the caller reads the stream.
        let exists = |result: &Result<_, Status>| !matches!(result, Err(status) if status.code() == Code::NotFound);
        Ok(Response::new(results.filter(move |result| std::future::ready(exists(result))).boxed()))
    }

    async fn describe(&self, request: Request<DescribeSchemaRequest>) -> Result<Response<RegisteredSchema>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let DescribeSchemaRequest { subject, version, id, include_dependencies } = request.into_inner();
        let schema: SchemaMessage = match id {
            None => client.get(&version_path(&subject, version)?).await?,
            Some(id) if subject.is_empty() && version.is_none() => {
                let schema = client.get(&format!("/schemas/ids/{id}")).await?;
                let uses: Vec<SchemaMessage> = client.get(&format!("/schemas/ids/{id}/versions")).await?;
                let SchemaMessage { subject, version, .. } = uses.into_iter().next().unwrap_or_default();
                SchemaMessage { subject, version, id: Some(id), ..schema }
            }
            Some(_) => return Err(Status::invalid_argument("an id excludes a subject and a version")),
        };
        let dependencies = if include_dependencies { client.resolve(&schema).await? } else { Vec::new() };
        let summary = Some(to_version(&schema));
        let reference = |SchemaReference { name, subject, version }| proto::SchemaReference { name, subject, version };
        let references = schema.references.into_iter().map(reference).collect();
        Ok(Response::new(RegisteredSchema { summary, text: schema.schema, references, dependencies }))
    }

    async fn register(&self, request: Request<NewSchema>) -> Result<Response<SchemaVersion>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let schema = request.into_inner();
        let NewSchema { subject, schema_type, normalize, validate_only, .. } = &schema;
        let target = format!("{}{}/versions?normalize={normalize}", prefix(*validate_only), subject_path(subject)?);
        let registered: SchemaMessage = client.call(Method::POST, &target, Some(to_body(&schema))).await?;
        let id = registered.id.unwrap_or_default();
        // The response has only the id. The schema is registered even if the lookup of its version fails.
        let uses: Vec<SchemaMessage> = client.get(&format!("/schemas/ids/{id}/versions")).await.unwrap_or_default();
        let version = uses.iter().rfind(|it| it.subject.as_ref() == Some(subject)).and_then(|it| it.version);
        let subject = subject.clone();
        let schema_type = schema_type.clone();
        Ok(Response::new(SchemaVersion { subject, version: version.unwrap_or_default(), id, schema_type }))
    }

    async fn check(&self, request: Request<NewSchema>) -> Result<Response<SchemaCheck>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let schema = request.into_inner();
        let path = subject_path(&schema.subject)?;
        let target = format!("/compatibility{path}/versions?verbose=true&normalize={}", schema.normalize);
        let CompatibilityMessage { is_compatible, messages } =
            client.call(Method::POST, &target, Some(to_body(&schema))).await?;
        Ok(Response::new(SchemaCheck { is_compatible, reasons: messages.unwrap_or_default() }))
    }

    async fn delete(&self, request: Request<DeleteSchemaRequest>) -> Result<Response<DeletedSchema>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let DeleteSchemaRequest { subject, version, permanent, validate_only } = request.into_inner();
        let path = if version.is_some() { version_path(&subject, version)? } else { subject_path(&subject)? };
        let target = format!("{}{path}?permanent={permanent}", prefix(validate_only));
        let versions = match version {
            Some(_) => vec![client.call(Method::DELETE, &target, None).await?],
            None => client.call(Method::DELETE, &target, None).await?,
        };
        Ok(Response::new(DeletedSchema { subject, versions }))
    }

    async fn describe_compatibility(
        &self,
        request: Request<DescribeCompatibilityRequest>,
    ) -> Result<Response<CompatibilityLevel>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let subject = request.into_inner().subject;
        let compatibility = get_compatibility(&client, subject.as_deref()).await?;
        Ok(Response::new(CompatibilityLevel { subject, compatibility }))
    }

    async fn alter_compatibility(
        &self,
        request: Request<AlterCompatibilityRequest>,
    ) -> Result<Response<CompatibilityLevel>, Status> {
        let client = self.registry.client(Caller::of(&request)?)?;
        let AlterCompatibilityRequest { subject, compatibility, validate_only } = request.into_inner();
        let target = format!("{}{}", prefix(validate_only), config_path(subject.as_deref())?);
        client.call::<Value>(Method::PUT, &target, Some(json!({ "compatibility": compatibility }))).await?;
        Ok(Response::new(CompatibilityLevel { subject, compatibility }))
    }
}

async fn get_compatibility(client: &RegistryClient, subject: Option<&str>) -> Result<String, Status> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Config {
        compatibility_level: String,
    }
    let config: Config = client.get(&format!("{}?defaultToGlobal=true", config_path(subject)?)).await?;
    Ok(config.compatibility_level)
}

/// Returns the start of a path. A registry without dry runs would ignore a parameter, but rejects an unknown path.
fn prefix(validate_only: bool) -> &'static str {
    if validate_only { "/dry-run" } else { "" }
}

fn config_path(subject: Option<&str>) -> Result<String, Status> {
    match subject {
        None => Ok("/config".to_owned()),
        Some(subject) => subject_path(subject).map(|_| format!("/config/{}", encode_path_segment(subject))),
    }
}

fn to_version(schema: &SchemaMessage) -> SchemaVersion {
    SchemaVersion {
        subject: schema.subject.clone().unwrap_or_default(),
        version: schema.version.unwrap_or_default(),
        id: schema.id.unwrap_or_default(),
        schema_type: schema.schema_type.name().to_owned(),
    }
}

/// Fetches the subjects after `after`. Also returns the last one, which is `None` at the end of the list.
async fn fetch_subjects(
    client: &RegistryClient,
    lists: &HeldLists,
    after: Option<String>,
) -> Result<(ResponseStream<SubjectSummary>, Option<String>), Status> {
    let query = after.map(|subject| format!("?after={}", encode_path_segment(&subject))).unwrap_or_default();
    let page: Vec<SummaryMessage> = client.get(&format!("/subject-summaries{query}")).await?;
    let last = page.last().map(|summary| summary.subject.clone());
    let summaries: Vec<SubjectSummary> = page.into_iter().map(to_summary).collect();
    Ok((lists.stream(&client.caller.principal, summaries)?, last))
}

fn to_summary(
    SummaryMessage { subject, version, id, schema_type, compatibility_level }: SummaryMessage,
) -> SubjectSummary {
    let latest = SchemaVersion { subject, version, id, schema_type: schema_type.name().to_owned() };
    SubjectSummary { latest: Some(latest), compatibility: compatibility_level }
}

fn to_body(schema: &NewSchema) -> Value {
    json!({ "schemaType": schema.schema_type, "schema": schema.text, "references": schema.references })
}
