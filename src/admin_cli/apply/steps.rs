//! The plan of `dohle apply`: its steps, and how they are shown. Nothing in here contains a password.

use serde::Serialize;

use super::declaration::{Limits, Rule, Settings};
use crate::cli_core::console::printable;
use crate::grpc::admin::{CreateTopicRequest, NewSchema};
use crate::metadata::quotas::QuotaEntity;

#[derive(Default)]
pub(super) struct Plan {
    /// The changes, in the order in which they must be made.
    pub steps: Vec<Step>,
    /// The differences that cannot be applied. If there are any, no step is taken.
    pub conflicts: Vec<String>,
    /// The resources that `--prune` keeps, and other things that the user may not expect.
    pub notes: Vec<String>,
}

/// One request to the admin API.
#[derive(Serialize)]
pub(super) struct Step {
    /// `create`, `change` or `delete`.
    pub action: &'static str,
    /// `settings`, `topic`, `user`, `acls`, `quota`, `schema` or `compatibility`.
    pub kind: &'static str,
    /// The name of the resource, which is empty if the step has no single one.
    pub name: String,
    pub details: Vec<String>,
    pub warnings: Vec<String>,
    /// `planned`, `applied` or `failed`.
    pub status: &'static str,
    #[serde(skip)]
    pub change: Change,
}

pub(super) enum Change {
    SetLevel {
        subject: Option<String>,
        level: String,
    },
    RegisterSchema(Registration),
    /// Changes the settings of a topic, or else of the cluster.
    AlterSettings {
        topic: Option<String>,
        set: Settings,
        unset: Vec<String>,
    },
    CreateTopic(CreateTopicRequest),
    AddPartitions {
        topic: String,
        total: i32,
    },
    AlterQuota {
        entity: QuotaEntity,
        set: Limits,
        unset: Vec<String>,
    },
    CreateAcls(Vec<Rule>),
    CreateUser(String),
    SetPassword(String),
    DeleteUser(String),
    DeleteTopic {
        name: String,
        id: String,
    },
    DeleteSubject {
        name: String,
        /// Whether earlier steps delete subjects that refer to this one.
        awaits_referrers: bool,
    },
    DeleteAcls(Vec<Rule>),
}

/// A new version of a subject.
pub(super) struct Registration {
    pub schema: NewSchema,
    /// The compatibility level that the schema must satisfy.
    pub level: String,
    /// Whether an earlier step sets that level.
    pub awaits_level: bool,
    /// Whether earlier steps register schemas that this one refers to.
    pub awaits_references: bool,
}

impl Step {
    pub(super) fn new(action: &'static str, kind: &'static str, name: &str, change: Change) -> Self {
        let name = name.to_owned();
        Self { action, kind, name, details: Vec::new(), warnings: Vec::new(), status: "planned", change }
    }

    pub(super) fn with_details(mut self, details: Vec<String>) -> Self {
        self.details = details;
        self
    }

    pub(super) fn with_warning(mut self, warning: &str) -> Self {
        self.warnings.push(warning.to_owned());
        self
    }

    /// Returns a phrase such as "create topic orders".
    pub(super) fn title(&self) -> String {
        let action = self.action;
        let name = printable(&self.name);
        match self.kind {
            "settings" => format!("{action} the cluster's settings"),
            "acls" => format!("{action} ACLs"),
            "compatibility" if name.is_empty() => format!("{action} the default compatibility"),
            "compatibility" => format!("{action} the compatibility of {name}"),
            kind => format!("{action} {kind} {name}"),
        }
    }

    /// Returns whether the step makes topics keep fewer records. A change of settings has no other warnings.
    pub(super) fn lowers_retention(&self) -> bool {
        matches!(self.change, Change::AlterSettings { .. }) && !self.warnings.is_empty()
    }

    /// Returns whether the step removes something, which only `--prune` does.
    pub(super) fn is_removal(&self) -> bool {
        match &self.change {
            Change::AlterSettings { unset, .. } | Change::AlterQuota { unset, .. } => !unset.is_empty(),
            _ => self.action == "delete",
        }
    }
}

impl Plan {
    pub(super) fn format(&self) -> String {
        let mut text = String::new();
        for step in &self.steps {
            text += &format!("{}\n", step.title());
            text.extend(step.details.iter().map(|detail| format!("    {}\n", printable(detail))));
            text.extend(step.warnings.iter().map(|warning| format!("    warning: {}\n", printable(warning))));
        }
        text.extend(self.notes.iter().map(|note| format!("note: {}\n", printable(note))));
        text
    }
}
