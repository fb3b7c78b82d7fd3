//! `GET /subject-summaries`, an extension of Confluent's API with which the admin API lists many subjects at once.

use serde::{Deserialize, Serialize};

use super::context::Context;
use super::outcome::Response;
use super::records::KeyType;
use crate::schema::SchemaType;

/// Number of subjects in one page of summaries. With the longest names, a page has about 4 MiB.
const SUBJECT_SUMMARIES_PER_PAGE: usize = 2_000;

/// A subject's latest version without its text, and the compatibility level that applies to the subject.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SummaryMessage {
    pub subject: String,
    pub version: i32,
    pub id: i32,
    pub schema_type: SchemaType,
    pub compatibility_level: String,
}

impl Context<'_> {
    /// Returns one page of the subjects that the caller may read. It starts after the name in the parameter `after`.
    pub(super) fn list_summaries(&self) -> Response {
        let after = self.request.parameter("after");
        let subjects = self.registry.subjects_from(after.unwrap_or_default());
        let subjects = subjects.filter(|&subject| Some(subject) > after && self.may_read(subject));
        let summaries = subjects.filter_map(|subject| {
            let latest = self.registry.live_versions(subject).next_back()?;
            Some(SummaryMessage {
                subject: subject.to_owned(),
                version: latest.number,
                id: latest.id,
                schema_type: latest.content.schema_type,
                compatibility_level: self.main_value(KeyType::Config, Some(subject)).to_owned(),
            })
        });
        Response::json(&summaries.take(SUBJECT_SUMMARIES_PER_PAGE).collect::<Vec<_>>())
    }
}
