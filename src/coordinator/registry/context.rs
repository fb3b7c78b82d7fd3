//! What the handlers of one request share: permissions, the search for versions, and the budget.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde::de::DeserializeOwned;

use super::messages::SchemaReference;
use super::outcome::{Response, code, fail};
use super::records::Content;
use super::request::{LATEST, Request};
use super::state::{Registry, Version};
use crate::base::ledger::Owner;
use crate::base::quote::shorten;
use crate::schema::limits::MAX_SCHEMA_REFERENCES;
use crate::schema::{Budget, Dependency, Schema, SchemaError};

/// Maximum length of the JSON parser's error, which repeats the whole of an unexpected value.
const MAX_BODY_ERROR_BYTES: usize = 1024;

/// The cost of looking up one reference or one property, in steps of the budget.
pub(super) const LOOKUP_STEPS: usize = 8;

/// An action that a request needs permission for. `subject` is `None` for the global configuration and mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Permission<'a> {
    pub action: Action,
    pub subject: Option<&'a str>,
    pub purpose: Purpose,
}

/// The reason for a permission check, which decides whether a denial is worth reporting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The request fails without the permission.
    Require,
    /// A list leaves the subject out without the permission.
    Filter,
    /// The request needs the permission on any one of several subjects. If all are denied, it requires the first.
    Search,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads schemas, configuration or mode.
    Read,
    Register,
    Delete,
    /// Changes configuration or mode.
    Configure,
    /// Chooses an id, which all subjects share. `subject` is always `None`.
    Import,
}

/// One request, and the state in which it is handled.
pub(super) struct Context<'a> {
    pub registry: &'a Registry,
    pub request: &'a Request,
    pub now_ms: i64,
    /// The owner of what the request adds.
    pub caller: &'a Owner,
    pub budget: RefCell<Budget>,
    is_allowed: &'a dyn Fn(Permission<'_>) -> bool,
}

impl<'a> Context<'a> {
    pub fn new(
        registry: &'a Registry,
        request: &'a Request,
        now_ms: i64,
        caller: &'a Owner,
        budget: Budget,
        is_allowed: &'a dyn Fn(Permission<'_>) -> bool,
    ) -> Self {
        Self { registry, request, now_ms, caller, budget: RefCell::new(budget), is_allowed }
    }

    pub fn may_read(&self, subject: &str) -> bool {
        (self.is_allowed)(Permission { action: Action::Read, subject: Some(subject), purpose: Purpose::Filter })
    }

    /// Like `may_read`, for one of several subjects of which any will do.
    pub fn may_read_through(&self, subject: &str) -> bool {
        (self.is_allowed)(Permission { action: Action::Read, subject: Some(subject), purpose: Purpose::Search })
    }

    pub fn authorize(&self, action: Action, subject: Option<&str>) -> Result<(), Response> {
        if (self.is_allowed)(Permission { action, subject, purpose: Purpose::Require }) {
            return Ok(());
        }
        let resource = subject.map_or_else(|| "the registry".to_owned(), |name| format!("Subject: {name}"));
        fail(code::FORBIDDEN, format!("User is denied operation {action:?} on {resource}"))
    }

    /// Returns the subject in the path, if the caller may perform `action` on it.
    pub fn subject(&self, action: Action) -> Result<&'a str, Response> {
        let subject = self.request.subject.as_deref().unwrap_or_default();
        self.authorize(action, Some(subject)).map(|()| subject)
    }

    pub fn body<T: DeserializeOwned>(&self) -> Result<T, Response> {
        serde_json::from_slice(&self.request.body).or_else(|error| {
            let code = if error.is_data() || self.request.body.is_empty() { 422 } else { code::BAD_REQUEST };
            fail(code, format!("The request body is invalid: {}", shorten(&error.to_string(), MAX_BODY_ERROR_BYTES)))
        })
    }

    /// Returns the versions of a subject in ascending order, and fails if there are none.
    pub fn versions(
        &self,
        subject: &str,
        include_deleted: bool,
    ) -> Result<impl DoubleEndedIterator<Item = &'a Version> + use<'a>, Response> {
        let versions = || self.registry.versions(subject).filter(move |it| include_deleted || !it.is_deleted);
        match versions().next_back() {
            Some(_) => Ok(versions()),
            None => fail(code::SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found.")),
        }
    }

    /// Returns the version in the path.
    pub fn version(&self, subject: &str, include_deleted: bool) -> Result<&'a Version, Response> {
        let mut versions = self.versions(subject, include_deleted)?;
        let number = self.request.version.unwrap_or(LATEST);
        let version = if number == LATEST { versions.next_back() } else { self.registry.version(subject, number) };
        version.filter(|it| include_deleted || !it.is_deleted).ok_or_else(|| version_not_found(number))
    }

    /// Parses a schema with its references.
    ///
    /// # Errors
    /// The inner error means that the schema is invalid. The outer one means that the request cannot continue.
    pub fn parse(&self, content: &Content) -> Result<Result<Schema, SchemaError>, Response> {
        let mut resolution = Resolution::default();
        if let Err(error) = self.resolve(&content.references, &mut resolution)? {
            return Ok(Err(error));
        }
        let mut budget = self.budget.borrow_mut();
        let schema = Schema::parse(content.schema_type, &content.text, &resolution.dependencies, &mut budget);
        // A search skips invalid versions. It must not skip one that it could not afford, which may be the match.
        budget.check_request().map_err(too_much_work)?;

        // No request can parse a schema that exceeds the limit of one operation, so it is invalid like one whose text
        // is too long. A search still finds it by its exact text. Missing another spelling can only add a version.
        Ok(budget.check().map_err(|error| SchemaError(format!("it is too large to parse: {error}"))).and(schema))
    }

    pub fn parse_version(&self, version: &Version) -> Result<Schema, Response> {
        self.parse(&version.content)?.or_else(|error| {
            fail(code::INVALID_SCHEMA, format!("The stored schema with id {} is invalid: {error}", version.id))
        })
    }

    /// Lists dependencies depth first. Each name is visited once, which bounds the work and the recursion. As in
    /// Confluent's registry, the first reference with a name decides which version the name means.
    fn resolve<'b>(
        &'b self,
        references: &'b [SchemaReference],
        resolution: &mut Resolution<'b>,
    ) -> Result<Result<(), SchemaError>, Response> {
        self.spend(references.len() * LOOKUP_STEPS)?;
        for SchemaReference { name, subject, version } in references {
            let invalid = |reason: &str| Ok(Err(SchemaError(format!("the reference '{name}' {reason}"))));
            if !resolution.names.insert(name) {
                continue;
            }
            if resolution.names.len() > MAX_SCHEMA_REFERENCES {
                return invalid(&format!("exceeds the limit of {MAX_SCHEMA_REFERENCES} references"));
            }
            self.authorize(Action::Read, Some(subject))?;
            let Some(target) = self.registry.version(subject, *version) else {
                return invalid(&format!("names version {version} of subject '{subject}', which does not exist"));
            };
            if let Err(error) = self.resolve(&target.content.references, resolution)? {
                return Ok(Err(error));
            }
            resolution.dependencies.push(Dependency { name, text: &target.content.text });
        }
        Ok(Ok(()))
    }

    /// Charges for an operation that is neither a parse nor a comparison.
    pub fn spend(&self, steps: usize) -> Result<(), Response> {
        let mut budget = self.budget.borrow_mut();
        budget.start_operation();
        budget.spend(steps).map_err(too_much_work)
    }
}

/// The progress of [`Context::resolve`].
#[derive(Default)]
struct Resolution<'a> {
    names: BTreeSet<&'a str>,
    dependencies: Vec<Dependency<'a>>,
}

pub(super) fn version_not_found(number: i32) -> Response {
    Response::error(code::VERSION_NOT_FOUND, &format!("Version {number} not found."))
}

pub(super) fn too_much_work(error: SchemaError) -> Response {
    let hint = "Use a smaller schema, or delete old versions of the subject.";
    Response::error(code::INVALID_SCHEMA, &format!("The schemas are too large to compare or parse: {error}. {hint}"))
}
