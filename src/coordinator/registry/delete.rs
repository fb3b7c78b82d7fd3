//! Deletes subjects and versions. A soft deletion hides them but keeps their ids readable, and must come first.

use super::context::{Action, Context};
use super::outcome::{Outcome, RegistryEvent, Response, code, fail};
use super::records::{Key, KeyType, Reservation, SubjectDeletion, schema_record};
use super::request::LATEST;
use super::state::Version;
use crate::coordinator::LogRecord;

impl Context<'_> {
    pub(super) fn delete_subject(&self) -> Result<Outcome, Response> {
        let subject = self.subject(Action::Delete)?;
        let is_permanent = self.request.flag("permanent");
        let (deleted, live): (Vec<_>, Vec<_>) = self.versions(subject, true)?.partition(|it| it.is_deleted);
        if is_permanent && !live.is_empty() {
            let message = format!("Subject '{subject}' was not deleted first before being permanently deleted");
            return fail(code::SUBJECT_NOT_SOFT_DELETED, message);
        }
        if !is_permanent && live.is_empty() {
            let message = format!("Subject '{subject}' was soft deleted.Set permanent=true to delete permanently");
            return fail(code::SUBJECT_SOFT_DELETED, message);
        }
        // Compaction keeps only the subject's last record of this type, so it must cover the earlier deletions too.
        let version = deleted.iter().chain(&live).map(|it| it.number).max().unwrap_or_default();
        let deletion = SubjectDeletion { subject: subject.to_owned(), version };
        let versions = if is_permanent { deleted } else { live };
        let response = Response::json(&versions.iter().map(|it| it.number).collect::<Vec<_>>());
        self.delete(subject, &versions, Key::new(KeyType::DeleteSubject, Some(subject)).record(&deletion), response)
    }

    pub(super) fn delete_version(&self) -> Result<Outcome, Response> {
        let subject = self.subject(Action::Delete)?;
        let is_permanent = self.request.flag("permanent");
        let version = self.version(subject, is_permanent || self.request.version != Some(LATEST))?;
        let name = format!("Subject '{subject}' Version {}", version.number);
        if is_permanent && !version.is_deleted {
            let message = format!("{name} was not deleted first before being permanently deleted");
            return fail(code::VERSION_NOT_SOFT_DELETED, message);
        }
        if !is_permanent && version.is_deleted {
            let message = format!("{name} was soft deleted.Set permanent=true to delete permanently");
            return fail(code::VERSION_SOFT_DELETED, message);
        }
        let soft_deletion = schema_record(version.message(), &version.owner, true, self.now_ms);
        self.delete(subject, &[version], soft_deletion, Response::json(&version.number))
    }

    /// Deletes `versions` with the record `soft_deletion`, or with tombstones if the deletion is permanent.
    fn delete(
        &self,
        subject: &str,
        versions: &[&Version],
        soft_deletion: LogRecord,
        response: Response,
    ) -> Result<Outcome, Response> {
        self.check_writable(Some(subject))?;
        let is_permanent = self.request.flag("permanent");
        // The id of a soft-deleted referrer can still be read, so its references must continue to exist.
        let is_referenced = |version| self.registry.referrers(version).any(|it| is_permanent || !it.is_deleted);
        if let Some(version) = versions.iter().find(|version| is_referenced(version)) {
            let key = format!("{{magic=1,keytype=SCHEMA,subject={subject},version={}}}", version.number);
            return fail(code::REFERENCE_EXISTS, format!("One or more references exist to the schema {key}."));
        }
        let mut records = Vec::new();
        if is_permanent {
            for version in versions {
                let reservation = Reservation { id: version.id, fingerprint: Some(version.fingerprint) };
                records.push(reservation.record(&version.owner));
                records.extend(self.registry.tombstones(&Key::schema(subject, version.number)));
            }
        } else {
            records.push(soft_deletion);
            // A subject loses its settings together with its last version.
            if self.registry.live_versions(subject).nth(versions.len()).is_none() {
                let keys = [KeyType::Mode, KeyType::Config].map(|keytype| Key::new(keytype, Some(subject)));
                records.extend(keys.iter().flat_map(|key| self.registry.tombstones(key)));
            }
        }
        let versions = versions.iter().map(|it| it.number).collect();
        let event = RegistryEvent::Deleted { subject: subject.to_owned(), versions, is_permanent };
        Ok(Outcome { response, records, event: Some(event) })
    }
}
