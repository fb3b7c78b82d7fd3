//! The schema registry: its state, its records in `_schemas`, and Confluent's REST API.
//!
//! [`Request::parse`] routes a request, and [`Registry::handle`] returns the response and the records to append. The
//! state changes only in [`Registry::replay`], so the leader and its followers run the same code.
//!
//! An id never refers to two schemas. Before a version is deleted permanently, a record that survives compaction
//! reserves its id. New ids continue after the highest one, and a reserved id can be imported only with its old schema.
//! A similar record skips the ids that a mirror may not have copied.

mod context;
mod delete;
mod ledgers;
mod messages;
mod outcome;
mod read;
mod records;
mod register;
mod request;
mod settings;
mod state;
mod summaries;
#[cfg(test)]
mod tests;

pub use context::{Action, Permission, Purpose};
pub use messages::{CompatibilityMessage, ErrorMessage, SchemaMessage, SchemaReference, encode_path_segment};
pub use outcome::{Outcome, RegistryEvent, Response};
pub use records::noop_record;
pub use request::{Request, RequestKind};
pub use state::{Counts, Registry};
pub use summaries::SummaryMessage;

use crate::base::ledger::Owner;
use crate::schema::Budget;
use context::Context;
use records::KeyType;
use request::Route;

impl Registry {
    /// Handles a request without changing the state. `now_ms` is the wall clock, for the `ts` field of records.
    /// `caller` pays for what the request adds.
    pub fn handle(
        &self,
        request: &Request,
        now_ms: i64,
        caller: &Owner,
        budget: Budget,
        is_allowed: &dyn Fn(Permission<'_>) -> bool,
    ) -> Outcome {
        let context = Context::new(self, request, now_ms, caller, budget, is_allowed);
        let mut outcome = dispatch(&context).unwrap_or_else(Outcome::from);
        if request.is_dry_run {
            return outcome.response.into();
        }
        if !outcome.records.is_empty() {
            outcome.records.splice(..0, self.repair_records());
        }
        outcome
    }

    /// Returns whether `request` is a lookup by id that [`Self::handle`] finishes with little work, so that it needs no
    /// worker. That depends on how many subjects have the schema and are hidden from the caller.
    pub fn is_quick_lookup(&self, request: &Request, is_allowed: &dyn Fn(Permission<'_>) -> bool) -> bool {
        let is_lookup = request.kind() == RequestKind::ById { needs_worker: false };
        let caller = Owner::CLUSTER; // a lookup adds nothing that needs an owner
        is_lookup && Context::new(self, request, 0, &caller, Budget::default(), is_allowed).is_quick_lookup()
    }
}

fn dispatch(context: &Context<'_>) -> Result<Outcome, Response> {
    let response = match context.request.route {
        Route::Register => return context.register(),
        Route::DeleteSubject => return context.delete_subject(),
        Route::DeleteVersion => return context.delete_version(),
        Route::SetConfig => return context.set_config(),
        Route::SetMode => return context.set_mode(),
        Route::DeleteConfig => return context.delete_setting(KeyType::Config),
        Route::DeleteMode => return context.delete_setting(KeyType::Mode),
        Route::Constant(body) => Response::text(body),
        Route::GetSchema | Route::GetSchemaByGuid => context.get_schema()?,
        Route::ListSchemas => context.list_schemas()?,
        Route::ListIdSubjects | Route::ListIdVersions => context.list_uses()?,
        Route::ListSubjects => context.list_subjects()?,
        Route::ListSummaries => context.list_summaries(),
        Route::ListVersions => context.list_versions()?,
        Route::ListReferrers => context.list_referrers()?,
        Route::GetVersion => context.get_version()?,
        Route::FindByMetadata => context.find_by_metadata()?,
        Route::LookUp => context.look_up()?,
        Route::CheckCompatibility => context.check_compatibility()?,
        Route::GetConfig => context.get_setting(KeyType::Config)?,
        Route::GetMode => context.get_setting(KeyType::Mode)?,
    };
    Ok(response.into())
}
