//! The requests that contain a schema: registration, import, lookup and the compatibility check.

use serde_json::json;

use super::context::{Action, Context, too_much_work, version_not_found};
use super::messages::{CompatibilityMessage, SchemaMessage, SchemaReference};
use super::outcome::{Outcome, RegistryEvent, Response, code, fail};
use super::records::{Content, schema_record};
use super::request::{LATEST, parse_subject};
use super::state::Version;
use crate::schema::limits::{MAX_INCOMPATIBILITIES, MAX_SCHEMA_REFERENCES};
use crate::schema::{Schema, SchemaType};

/// Maximum size of a new version's `metadata`, and of its `ruleSet`. Both are parsed whenever the version is read.
pub(super) const MAX_SCHEMA_METADATA_BYTES: usize = 64 * 1024;

/// Highest schema id or version that can be imported. New ones continue after the highest, so they need room.
const MAX_IMPORTED_NUMBER: i32 = 2_000_000_000;

/// The valid schema in a request.
struct Candidate {
    schema: Schema,
    /// What the registry would store.
    content: Content,
    /// The text as the client sent it.
    original_text: String,
    is_normalized: bool,
    id: Option<i32>,
    version: Option<i32>,
}

impl<'a> Context<'a> {
    pub(super) fn look_up(&self) -> Result<Response, Response> {
        let subject = self.subject(Action::Read)?;
        let versions: Vec<_> = self.versions(subject, self.request.includes_deleted)?.rev().collect();
        match self.find_equivalent(&self.candidate(subject)?, &versions)? {
            Some(version) => Ok(Response::json(&self.format(version)?)),
            None => fail(code::SCHEMA_NOT_FOUND, "Schema not found"),
        }
    }

    pub(super) fn check_compatibility(&self) -> Result<Response, Response> {
        let subject = self.subject(Action::Read)?;
        let versions = match self.request.version {
            None => self.registry.live_versions(subject).rev().collect(),
            Some(LATEST) => self.registry.live_versions(subject).next_back().into_iter().collect(),
            Some(number) => vec![self.version(subject, false).map_err(|_| version_not_found(number))?],
        };
        let reasons = self.incompatibilities(subject, &self.candidate(subject)?.schema, &versions)?;
        let is_compatible = reasons.is_empty();
        let messages = self.request.flag("verbose").then_some(reasons);
        Ok(Response::json(&CompatibilityMessage { is_compatible, messages }))
    }

    pub(super) fn register(&self) -> Result<Outcome, Response> {
        let subject = self.subject(Action::Register)?;
        let mut candidate = self.candidate(subject)?;
        if candidate.id.is_some() {
            self.authorize(Action::Import, None)?;
        }
        let live: Vec<_> = self.registry.live_versions(subject).rev().collect();
        let mut matching = live.clone();
        matching.retain(|it| candidate.id.is_none_or(|id| id == it.id));
        matching.retain(|it| candidate.version.is_none_or(|number| number == it.number));
        if let Some(existing) = self.find_equivalent(&candidate, &matching)? {
            return Ok(Response::json(&json!({ "id": existing.id })).into());
        }
        self.check_writable(Some(subject))?;
        for (name, text) in [("metadata", &candidate.content.metadata), ("ruleSet", &candidate.content.rule_set)] {
            if text.as_ref().is_some_and(|it| it.len() > MAX_SCHEMA_METADATA_BYTES) {
                let message = format!("The field '{name}' exceeds the limit of {MAX_SCHEMA_METADATA_BYTES} bytes.");
                return fail(code::SCHEMA_TOO_LARGE, message);
            }
        }
        let next_number = self.registry.versions(subject).next_back().map_or(Some(1), |it| it.number.checked_add(1));
        let Some(number) = candidate.version.or(next_number) else {
            return fail(code::NOT_PERMITTED, format!("Subject {subject} has no unused version numbers"));
        };
        let message = match (candidate.id, self.mode(Some(subject)) == "IMPORT") {
            (Some(id), true) => self.import(subject, candidate, id, number)?,
            (Some(_), false) => return fail(code::NOT_PERMITTED, format!("Subject {subject} is not in import mode")),
            (None, true) => return fail(code::NOT_PERMITTED, format!("Subject {subject} is not in read-write mode")),
            (None, false) if Some(number) != next_number => {
                return fail(code::INVALID_SCHEMA, "Version is not one more than previous version");
            }
            (None, false) => {
                // A new version keeps the metadata and the rules of the previous one, unless it has its own.
                if let Some(latest) = live.first() {
                    let content = &mut candidate.content;
                    content.metadata = content.metadata.take().or_else(|| latest.content.metadata.clone());
                    content.rule_set = content.rule_set.take().or_else(|| latest.content.rule_set.clone());
                }
                self.admit(subject, &candidate, &live)?
            }
        };
        let id = message.id.unwrap_or_default();
        let message = SchemaMessage { subject: Some(subject.to_owned()), version: Some(number), ..message };
        let record = schema_record(message, self.caller, false, self.now_ms);
        self.check_size(&record, true)?;
        let event = RegistryEvent::Registered { subject: subject.to_owned(), version: number, id };
        Ok(Outcome { response: Response::json(&json!({ "id": id })), records: vec![record], event: Some(event) })
    }

    /// Checks that a schema may become the subject's next version, and returns it with its id.
    fn admit(&self, subject: &str, candidate: &Candidate, live: &[&Version]) -> Result<SchemaMessage, Response> {
        for SchemaReference { name, subject, version } in &candidate.content.references {
            if self.registry.version(subject, *version).is_none_or(|it| it.is_deleted) {
                return invalid_schema(format!("the reference '{name}' names a version that is deleted"));
            }
        }
        let reasons = self.incompatibilities(subject, &candidate.schema, live)?;
        if !reasons.is_empty() {
            let summary = "Schema being registered is incompatible with an earlier schema";
            let message = format!("{summary} for subject \"{subject}\", details: [{}]", reasons.join("; "));
            return fail(code::INCOMPATIBLE_SCHEMA, message);
        }
        let as_sent = Content { text: candidate.original_text.clone(), ..candidate.content.clone() };
        let existing = self.registry.find_content(&candidate.content);
        if let Some(existing) = existing.or_else(|| self.registry.find_content(&as_sent)) {
            return Ok(existing.message());
        }
        match self.registry.highest_id().checked_add(1) {
            Some(id) => self.with_id(&candidate.content, id),
            None => fail(code::NOT_PERMITTED, "The registry has no unused schema ids"),
        }
    }

    /// Checks that a schema may have the id and the version number that the client chose, and returns it with its id.
    fn import(&self, subject: &str, candidate: Candidate, id: i32, number: i32) -> Result<SchemaMessage, Response> {
        if id.max(number) > MAX_IMPORTED_NUMBER {
            return fail(
                code::NOT_PERMITTED,
                format!("An imported id or version must not exceed {MAX_IMPORTED_NUMBER}"),
            );
        }
        if self.registry.version(subject, number).is_some_and(|it| it.id != id) {
            return fail(code::NOT_PERMITTED, format!("Version {number} of subject {subject} has another id"));
        }
        if let Some(existing) = self.registry.versions_with_id(id).next() {
            if !self.registry.is_ambiguous(id) && self.find_equivalent(&candidate, &[existing])?.is_some() {
                return Ok(existing.message());
            }
        } else {
            let reservation = self.registry.reservation(id);
            let as_sent = Content { text: candidate.original_text, ..candidate.content.clone() };
            let fits =
                |content: &Content| reservation.as_ref().is_none_or(|it| it.fingerprint == Some(content.fingerprint()));
            if let Some(content) = [candidate.content, as_sent].into_iter().find(fits) {
                return self.with_id(&content, id);
            }
        }
        fail(code::NOT_PERMITTED, format!("Overwrite new schema with id {id} is not permitted."))
    }

    /// Returns a new schema with its id. Printing can make a text exceed the limits, so the text is parsed again.
    fn with_id(&self, content: &Content, id: i32) -> Result<SchemaMessage, Response> {
        self.parse(content)?.or_else(invalid_schema)?;
        Ok(SchemaMessage { id: Some(id), ..content.message() })
    }

    /// Parses the schema in the body.
    fn candidate(&self, subject: &str) -> Result<Candidate, Response> {
        let mut message: SchemaMessage = self.body()?;
        if message.schema.trim().is_empty() {
            return fail(code::INVALID_SCHEMA, "Empty schema");
        }
        if message.references.len() > MAX_SCHEMA_REFERENCES {
            return invalid_schema(format!("the schema has more than {MAX_SCHEMA_REFERENCES} references"));
        }
        for reference in &mut message.references {
            reference.subject = parse_subject(&reference.subject)?.to_owned();
            self.authorize(Action::Read, Some(&reference.subject))?;
            if reference.version == LATEST {
                let latest = self.registry.live_versions(&reference.subject).next_back();
                reference.version = latest.map_or(LATEST, |it| it.number);
            }
        }
        let is_normalized = self.should_normalize(subject);
        if is_normalized {
            message.references.sort();
            message.references.dedup();
        }
        let id = message.id.filter(|&id| id > 0);
        let version = message.version.filter(|&number| number > 0);
        let mut content = Content::new(message);
        let schema = self.parse(&content)?.or_else(invalid_schema)?;
        let original_text = std::mem::replace(&mut content.text, schema.print(is_normalized));
        Ok(Candidate { schema, content, original_text, is_normalized, id, version })
    }

    /// Returns the first of `versions` that has the candidate's schema. A candidate without metadata or rules matches
    /// a version that has them, because that version may have inherited them.
    fn find_equivalent(
        &self,
        candidate: &Candidate,
        versions: &[&'a Version],
    ) -> Result<Option<&'a Version>, Response> {
        let new = &candidate.content;
        let has_same_references = |old: &Content| {
            let mut references = old.references.clone();
            if candidate.is_normalized {
                references.sort();
                references.dedup();
            }
            references == new.references
        };
        let mut similar = versions.to_vec();
        similar.retain(|Version { content: old, .. }| {
            old.schema_type == new.schema_type
                && (new.metadata.is_none() || old.metadata == new.metadata)
                && (new.rule_set.is_none() || old.rule_set == new.rule_set)
                && has_same_references(old)
        });
        similar.sort_by_key(|it| (it.content.metadata != new.metadata, it.content.rule_set != new.rule_set));
        if let Some(version) =
            similar.iter().find(|it| [&new.text, &candidate.original_text].contains(&&it.content.text))
        {
            return Ok(Some(version));
        }
        // Another registry may have printed the text differently. Karapace even sorts the keys of a JSON schema.
        let normalize = candidate.is_normalized || new.schema_type == SchemaType::Json;
        let text = candidate.schema.print(normalize);
        for version in similar {
            if self.parse(&version.content)?.is_ok_and(|old| old.print(normalize) == text) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// Compares a schema with the first of `versions`, or with all of them if the subject's level is transitive.
    /// Returns the reasons for the first version that is incompatible.
    fn incompatibilities(&self, subject: &str, new: &Schema, versions: &[&Version]) -> Result<Vec<String>, Response> {
        let level = self.level(subject)?;
        let (direction, count) = match level.strip_suffix("_TRANSITIVE") {
            Some(direction) => (direction, versions.len()),
            None => (level, usize::from(level != "NONE")),
        };
        let mut reasons = Vec::new();
        for version in versions.iter().take(count) {
            let old = self.parse_version(version)?;
            let old_name = format!("version {}", version.number);
            let new = (new, "the new schema");
            let old = (&old, &*old_name);
            for (name, reader, writer) in [("BACKWARD", new, old), ("FORWARD", old, new)] {
                if direction == name || direction == "FULL" {
                    let found = reader.0.check_reads(writer.0, &mut self.budget.borrow_mut()).map_err(too_much_work)?;
                    let roles = format!("{level}: the reader is {}, and the writer is {}", reader.1, writer.1);
                    reasons.extend(found.iter().map(|reason| format!("{reason} ({roles})")));
                }
            }
            if !reasons.is_empty() {
                break;
            }
        }
        reasons.truncate(MAX_INCOMPATIBILITIES);
        Ok(reasons)
    }
}

fn invalid_schema<T>(reason: impl std::fmt::Display) -> Result<T, Response> {
    fail(code::INVALID_SCHEMA, format!("Invalid schema: {reason}"))
}
