//! The `GET` requests for schemas, subjects and versions. Lists contain only what the caller may read.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::{Value, json};

use super::context::{Action, Context, LOOKUP_STEPS};
use super::messages::SchemaMessage;
use super::outcome::{Response, code, fail, to_json};
use super::request::{Route, strip_context};
use super::state::Version;
use crate::base::quote::excerpt;
use crate::schema::{JSON_BYTES_PER_STEP, SchemaType};

/// Maximum size of a list that the registry returns. Clients read longer lists with `offset` and `limit`.
pub(super) const MAX_REGISTRY_LIST_BYTES: usize = 16 * 1024 * 1024;

/// Maximum number of versions whose permissions a lookup by id checks without a worker. Other users' requests wait
/// while it does.
pub(super) const MAX_QUICK_LOOKUP_VERSIONS: usize = 256;

impl<'a> Context<'a> {
    pub(super) fn get_schema(&self) -> Result<Response, Response> {
        #[derive(Serialize)]
        struct WithMaxId {
            #[serde(flatten)]
            message: SchemaMessage,
            #[serde(rename = "maxId", skip_serializing_if = "Option::is_none")]
            max_id: Option<i32>,
        }
        let version = self.find_schema()?;
        let message = SchemaMessage { subject: None, version: None, id: None, deleted: None, ..self.format(version)? };
        if self.request.wants_text {
            return Ok(Response::text(&message.schema));
        }
        let max_id = self.request.flag("fetchMaxId").then(|| self.registry.highest_id());
        Ok(Response::json(&WithMaxId { message, max_id }))
    }

    /// Returns a version that the caller may read and that has the id or the GUID in the path.
    fn find_schema(&self) -> Result<&'a Version, Response> {
        let name = || match self.request.route {
            Route::GetSchemaByGuid => self.request.guid.clone(),
            _ => self.request.id.to_string(),
        };
        let Some(first) = self.select_schema() else {
            return fail(code::SCHEMA_NOT_FOUND, format!("Schema {} not found", excerpt(&name())));
        };
        match self.lookup_candidates(first).find(|version| self.grants_lookup(version)) {
            Some(version) => Ok(version),
            None if self.authorize(Action::Read, Some(&first.subject)).is_ok() => Ok(first),
            None => fail(code::FORBIDDEN, format!("User is denied operation Read on Schema: {}", name())),
        }
    }

    /// Returns whether `find_schema` ends within `MAX_QUICK_LOOKUP_VERSIONS` versions.
    pub(super) fn is_quick_lookup(&self) -> bool {
        let Some(first) = self.select_schema() else { return true };
        let mut candidates = self.lookup_candidates(first);
        let is_granted = candidates.by_ref().take(MAX_QUICK_LOOKUP_VERSIONS).any(|version| self.grants_lookup(version));
        is_granted || candidates.next().is_none()
    }

    /// Returns the version whose schema the id or the GUID in the path means, whether or not the caller may read it.
    ///
    /// If another registry gave the id to several schemas, the `subject` parameter selects one. Otherwise the first
    /// subject by name does, because compaction can change the order of the records.
    fn select_schema(&self) -> Option<&'a Version> {
        let registry = self.registry;
        let request = self.request;
        if request.route == Route::GetSchemaByGuid {
            return registry.versions_with_guid(&request.guid).next();
        }
        let in_subject = request.subject().and_then(|it| registry.subject_versions_with_id(it, request.id).next());
        in_subject.or_else(|| registry.versions_with_id(request.id).next())
    }

    /// Returns `first`, and then all versions that have its schema.
    fn lookup_candidates(&self, first: &'a Version) -> impl Iterator<Item = &'a Version> + use<'a> {
        std::iter::once(first).chain(self.registry.versions_sharing_schema(first))
    }

    /// Returns whether a candidate lets the caller read its schema.
    fn grants_lookup(&self, version: &Version) -> bool {
        let request = self.request;
        let is_named = request.route != Route::GetSchemaByGuid || version.guid.as_deref() == Some(&*request.guid);
        is_named && self.may_read_through(&version.subject)
    }

    /// Returns a version's message, with the schema in the format that the request names.
    pub(super) fn format(&self, version: &Version) -> Result<SchemaMessage, Response> {
        let mut message = version.message();
        if self.request.wants_serialized() && message.schema_type == SchemaType::Protobuf {
            message.schema = self.parse_version(version)?.serialized().unwrap_or(message.schema);
        }
        Ok(message)
    }

    pub(super) fn get_version(&self) -> Result<Response, Response> {
        let message = self.format(self.version(self.subject(Action::Read)?, self.request.includes_deleted)?)?;
        Ok(if self.request.wants_text { Response::text(&message.schema) } else { Response::json(&message) })
    }

    /// Returns the latest version whose metadata has the properties in the `key` and `value` parameters.
    pub(super) fn find_by_metadata(&self) -> Result<Response, Response> {
        let properties: Vec<_> = self.request.parameters("key").zip(self.request.parameters("value")).collect();
        for version in self.versions(self.subject(Action::Read)?, self.request.includes_deleted)?.rev() {
            let text = version.content.metadata.as_deref().unwrap_or("null");
            self.spend(properties.len() * LOOKUP_STEPS + text.len() / JSON_BYTES_PER_STEP)?;
            let metadata: Value = text.parse().unwrap_or_default();
            if properties.iter().all(|&(key, value)| metadata["properties"][key] == value) {
                return Ok(Response::json(&self.format(version)?));
            }
        }
        fail(code::SCHEMA_NOT_FOUND, "Schema not found")
    }

    pub(super) fn list_schemas(&self) -> Result<Response, Response> {
        let include_deleted = self.request.includes_deleted;
        let is_latest_only = self.request.flag("latestOnly");
        let versions = self.readable_subjects()?.flat_map(|subject| {
            let mut versions = self.registry.versions(subject).filter(move |it| include_deleted || !it.is_deleted);
            let latest = versions.next_back();
            versions.take_while(move |_| !is_latest_only).chain(latest)
        });
        self.list(versions, Version::message)
    }

    pub(super) fn list_subjects(&self) -> Result<Response, Response> {
        let is_deleted = |subject| self.registry.live_versions(subject).next_back().is_none();
        self.list(self.readable_subjects()?.filter(|&subject| self.is_listed(is_deleted(subject))), |subject| subject)
    }

    pub(super) fn list_versions(&self) -> Result<Response, Response> {
        let versions = self.versions(self.subject(Action::Read)?, self.is_listed(true))?;
        self.list(versions.filter(|it| self.is_listed(it.is_deleted)), |version| version.number)
    }

    /// Lists the subjects or the versions that have an id.
    pub(super) fn list_uses(&self) -> Result<Response, Response> {
        self.find_schema()?;
        let versions = self.registry.versions_with_id(self.request.id);
        let versions = versions.filter(|it| self.is_listed(it.is_deleted) && self.may_read(&it.subject));
        if self.request.route == Route::ListIdVersions {
            return self.list(versions, |it| json!({ "subject": *it.subject, "version": it.number }));
        }
        self.list(versions.map(|it| &*it.subject).collect::<BTreeSet<_>>(), |subject| subject)
    }

    pub(super) fn list_referrers(&self) -> Result<Response, Response> {
        let referrers = self.registry.referrers(self.version(self.subject(Action::Read)?, true)?);
        let referrers = referrers.filter(|it| self.is_listed(it.is_deleted) && self.may_read(&it.subject));
        self.list(referrers.map(|it| it.id).collect::<BTreeSet<_>>(), |id| id)
    }

    fn readable_subjects(&self) -> Result<impl Iterator<Item = &'a str>, Response> {
        let prefix = strip_context(self.request.parameter("subjectPrefix").unwrap_or_default())?;
        Ok(self.registry.subjects(prefix).filter(|subject| self.may_read(subject)))
    }

    fn is_listed(&self, is_deleted: bool) -> bool {
        if self.request.is_deleted_only { is_deleted } else { !is_deleted || self.request.includes_deleted }
    }

    /// Returns the page of `items` that the `offset` and `limit` parameters select. A negative limit means none.
    fn list<T, M: Serialize>(
        &self,
        items: impl IntoIterator<Item = T>,
        to_message: impl Fn(T) -> M,
    ) -> Result<Response, Response> {
        let number = |name| match self.request.parameter(name).map(str::parse::<i64>).transpose() {
            Ok(number) => Ok(number.and_then(|it| usize::try_from(it).ok())),
            Err(_) => fail(code::BAD_REQUEST, format!("The parameter '{name}' must be a number.")),
        };
        let mut body = b"[".to_vec();
        for item in items.into_iter().skip(number("offset")?.unwrap_or(0)).take(number("limit")?.unwrap_or(usize::MAX))
        {
            if body.len() > 1 {
                body.push(b',');
            }
            body.extend_from_slice(&to_json(&to_message(item)));
            if body.len() >= MAX_REGISTRY_LIST_BYTES {
                let hint = "Read it in pages with the parameters 'offset' and 'limit'.";
                return fail(code::NOT_PERMITTED, format!("The list exceeds {MAX_REGISTRY_LIST_BYTES} bytes. {hint}"));
            }
        }
        body.push(b']');
        Ok(Response { status: 200, body: body.into() })
    }
}
