//! The contents of a file for `dohle apply`, in a form that can be compared with the cluster's state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::config::Value;
use crate::grpc::admin::{Acl, NewSchema};
use crate::metadata::acls::WILDCARD;
use crate::metadata::quotas::QuotaEntity;

/// Settings by key. Each value is in the form of [`format_value`], so that equal values have equal text.
pub(super) type Settings = BTreeMap<String, String>;

/// The quotas of one entity, by Kafka's names.
pub(super) type Limits = BTreeMap<String, f64>;

/// The version of a reference that names none. The registry takes it for the subject's latest version.
pub(super) const LATEST: i32 = -1;

/// The last line of a complete file. TOML has no end, so a file that was cut short is usually still valid.
pub(super) const END_MARKER: &str = "# end of file";

/// The keys of an `[[acls]]` table that list resources, each with the type of those resources.
pub(super) const RESOURCE_KEYS: [(&str, &str); 5] = [
    ("topics", "topic"),
    ("groups", "group"),
    ("transactional_ids", "transactional-id"),
    ("delegation_tokens", "delegation-token"),
    ("user_resources", "user"),
];

/// The contents of a valid file. It does not implement `Debug`, because it contains passwords.
#[derive(Default)]
pub(super) struct Declaration {
    pub settings: Settings,
    pub topics: BTreeMap<String, DeclaredTopic>,
    /// Each user's password, or `None` if the user keeps the current one.
    pub users: BTreeMap<String, Option<String>>,
    pub acls: BTreeSet<Rule>,
    pub quotas: BTreeMap<QuotaEntity, Limits>,
    /// The registry's default compatibility level.
    pub default_level: Option<String>,
    /// Each schema comes after the declared ones that it refers to.
    pub schemas: Vec<DeclaredSchema>,
    /// Values that are valid, but were probably not intended.
    pub warnings: Vec<String>,
    /// Whether the file ends with [`END_MARKER`].
    pub is_complete: bool,
}

/// A topic. What it leaves out gets the cluster's default at first, and is not compared later.
pub(super) struct DeclaredTopic {
    pub partitions: Option<i32>,
    pub replication_factor: Option<i32>,
    pub settings: Settings,
}

pub(super) struct DeclaredSchema {
    pub schema: NewSchema,
    /// The subject's compatibility level.
    pub level: Option<String>,
}

/// One ACL, in the admin API's spelling. The operation is last, so that the rules for one resource are neighbours.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub principal: String,
    pub is_deny: bool,
    pub host: String,
    pub resource_type: String,
    pub is_prefix: bool,
    pub name: String,
    pub operation: String,
}

impl Rule {
    pub(super) fn from_message(acl: Acl) -> Self {
        let Acl { resource_type, pattern_type, name, principal, host, operation, effect } = acl;
        let is_deny = effect == "deny";
        let is_prefix = pattern_type == "prefixed";
        Self { principal, is_deny, host, resource_type, is_prefix, name, operation }
    }

    pub(super) fn to_message(&self) -> Acl {
        let Self { principal, host, resource_type, name, operation, .. } = self.clone();
        let pattern_type = if self.is_prefix { "prefixed" } else { "literal" }.to_owned();
        Acl { resource_type, pattern_type, name, principal, host, operation, effect: self.effect().to_owned() }
    }

    pub(super) fn is_on_cluster(&self) -> bool {
        self.resource_type == "cluster"
    }

    fn effect(&self) -> &'static str {
        if self.is_deny { "deny" } else { "allow" }
    }
}

/// Formats the rule as in `allow User:alice to read topic orders`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, host, resource_type, name, operation, .. } = self;
        write!(f, "{} {principal} to {operation} ", self.effect())?;
        if self.is_on_cluster() {
            f.write_str("the cluster")?;
        } else if self.is_prefix {
            write!(f, "each {resource_type} with the prefix {name}")?;
        } else {
            write!(f, "{resource_type} {name}")?;
        }
        if host == WILDCARD { Ok(()) } else { write!(f, " from {host}") }
    }
}

/// Formats a setting's value. A list loses its duplicates, as it does when the controller stores it.
pub(super) fn format_value(value: Value) -> String {
    match value {
        Value::List(mut items) => {
            let mut seen = BTreeSet::new();
            items.retain(|item| seen.insert(item.to_ascii_lowercase()));
            items.join(",")
        }
        other => other.to_string(),
    }
}

/// Returns whether a key throttles replication. A reassignment sets and removes such keys while it runs, so they are
/// neither exported nor pruned.
pub(super) fn is_throttle(key: &str) -> bool {
    key.contains(".replication.throttled.")
}
