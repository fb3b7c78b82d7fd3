//! An event of the audit log, and the words that its fields may contain.

use std::fmt::Display;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::base::ledger::Owner;
use crate::base::quote::shorten;
use crate::config::{ValueType, table};
use crate::metadata::security::LOCAL_OPERATOR;
use crate::security::Principal;

/// The longest principal, and the longest resource or detail. A longer one loses its middle.
const MAX_PRINCIPAL_BYTES: usize = 512;
pub(super) const MAX_TEXT_BYTES: usize = 1_024;

/// The owner of all failed logins. An attacker chooses the name in one, so that user must not be charged for it.
const UNAUTHENTICATED: &str = "(unauthenticated)";

/// One line of the audit log.
#[derive(Clone, Debug, PartialEq, Default, Serialize, Deserialize)]
pub struct AuditEvent {
    /// A number that rises on each node, also across restarts.
    pub sequence: u64,
    /// A summary has the time of its latest event, so a reader can skip whatever has a time before its period.
    pub time_ms: i64,
    pub node: i32,
    /// Empty for the node itself, and for a failed login that named no existing user.
    pub principal: String,
    /// The client's IP address.
    pub address: String,
    /// `kafka`, `admin`, `registry` or `local`.
    pub port: String,
    /// `login`, `denial`, `change`, `read` or `audit`.
    pub category: String,
    pub action: String,
    pub resource: String,
    /// `ok`, `denied`, `failed` or `unknown`.
    pub result: String,
    pub detail: String,
    /// 1, or the number of events that a summary stands for.
    pub count: u64,
    /// The time of the earliest event, if this is a summary of several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_time_ms: Option<i64>,
}

/// The way in which a request reached the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Port {
    Kafka,
    Admin,
    Registry,
    /// The node itself, or a command that works on its data directory.
    Local,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Category {
    Login,
    Denial,
    Change,
    Read,
    /// An event about the log itself.
    Audit,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Ok,
    Denied,
    Failed,
    /// The request timed out or its caller left, so it may have taken effect.
    Unknown,
}

/// The origin of an event.
#[derive(Clone)]
pub(crate) struct Actor {
    pub principal: Option<Principal>,
    pub address: Option<IpAddr>,
    pub port: Port,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Admin => "admin",
            Self::Registry => "registry",
            Self::Local => "local",
        }
    }
}

impl Category {
    fn name(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Denial => "denial",
            Self::Change => "change",
            Self::Read => "read",
            Self::Audit => "audit",
        }
    }
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Denied => "denied",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

impl Actor {
    pub fn client(principal: &Principal, address: IpAddr, port: Port) -> Self {
        Self { principal: Some(principal.clone()), address: Some(address), port }
    }

    pub fn node() -> Self {
        Self { principal: None, address: None, port: Port::Local }
    }

    /// Returns the operator who runs a command on the data directory of a stopped node.
    pub fn offline_operator() -> Self {
        Self { principal: Some(Principal::user(LOCAL_OPERATOR)), ..Self::node() }
    }

    /// Builds an event. The log adds its time, node and sequence number.
    pub fn event(
        &self,
        category: Category,
        action: &str,
        resource: &str,
        outcome: Outcome,
        detail: &str,
    ) -> AuditEvent {
        AuditEvent {
            principal: sanitize(self.principal.as_ref().map_or("", Principal::as_str), MAX_PRINCIPAL_BYTES),
            address: self.address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
            port: self.port.name().to_owned(),
            category: category.name().to_owned(),
            action: action.to_owned(),
            resource: sanitize(resource, MAX_TEXT_BYTES),
            result: outcome.name().to_owned(),
            detail: sanitize(detail, MAX_TEXT_BYTES),
            count: 1,
            ..AuditEvent::default()
        }
    }

    /// Builds the event of a login. `detail` is the mechanism, and the reason for a failure.
    pub fn login(&self, outcome: Outcome, detail: &str) -> AuditEvent {
        self.event(Category::Login, "Login", "", outcome, detail)
    }
}

impl AuditEvent {
    /// Builds the event which reports that `count` events of `owner` are missing from the log.
    pub(super) fn gap(action: &str, owner: &Owner, count: u64, detail: &str) -> Self {
        let event = Actor::node().event(Category::Audit, action, "", Outcome::Failed, detail);
        Self { principal: owner.as_str().to_owned(), count, ..event }
    }

    /// Returns the time of the earliest event that this one stands for.
    pub(crate) fn earliest_time_ms(&self) -> i64 {
        self.first_time_ms.unwrap_or(self.time_ms)
    }

    /// Returns the owner that is charged for the event's space.
    pub(super) fn owner(&self) -> Owner {
        if self.category == Category::Audit.name() {
            Owner::CLUSTER
        } else if self.is_failed_login() {
            Owner::new(UNAUTHENTICATED)
        } else {
            Owner::new(&self.principal)
        }
    }

    pub(super) fn is_failed_login(&self) -> bool {
        self.category == Category::Login.name() && self.result != Outcome::Ok.name()
    }

    /// Returns whether a flood of such events may be replaced by a summary.
    pub(super) fn may_be_summarised(&self) -> bool {
        let is_about_access = [Category::Login.name(), Category::Denial.name()].contains(&self.category.as_str());
        let had_no_effect = [Outcome::Denied.name(), Outcome::Failed.name()].contains(&self.result.as_str());
        is_about_access || had_no_effect
    }

    /// Returns the approximate memory that the event occupies.
    pub(super) fn memory(&self) -> u64 {
        let Self { principal, address, port, category, action, resource, result, detail, .. } = self;
        let texts = [principal, address, port, category, action, resource, result, detail];
        (size_of::<Self>() + texts.iter().map(|text| text.capacity()).sum::<usize>()) as u64
    }

    /// Appends the event's line to `buffer`.
    pub(super) fn write_line(&self, buffer: &mut Vec<u8>) {
        serde_json::to_writer(&mut *buffer, self).expect("strings and integers should always be valid JSON");
        buffer.push(b'\n');
    }

    /// Parses a line with its line break. Returns `None` if a crash has torn it.
    pub(super) fn parse_line(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line.strip_suffix(b"\n")?).ok()
    }
}

/// Returns the owner of the changes and reads of `principal`.
pub(super) fn to_owner(principal: &Principal) -> Owner {
    Owner::new(&sanitize(principal.as_str(), MAX_PRINCIPAL_BYTES))
}

/// Bounds the length of a client's text, and escapes the characters with which it could control a terminal.
pub(super) fn sanitize(text: &str, max_bytes: usize) -> String {
    let text = shorten(text, max_bytes);
    if !text.contains(char::is_control) {
        return text.into_owned();
    }
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_debug());
        } else {
            escaped.push(character);
        }
    }
    shorten(&escaped, max_bytes).into_owned()
}

/// Formats a resource as Kafka's authorizer does, such as `TOPIC:orders`.
pub(crate) fn resource_name(kind: impl Display, name: &str) -> String {
    format!("{kind}:{}", shorten(name, MAX_TEXT_BYTES))
}

/// Formats the throttle of a move as a suffix of its detail. A rate of 0 sets no throttle.
pub(crate) fn describe_throttle(bytes_per_second: u64) -> String {
    if bytes_per_second == 0 { String::new() } else { format!(" (throttle {bytes_per_second} bytes per second)") }
}

/// Formats a new value of a setting. The value of an unknown key is hidden too, since it may be a misspelled password.
pub(crate) fn describe_setting(name: &str, value: &str) -> String {
    let key = table::topic_key(name).or_else(|| table::group_key(name)).or_else(|| table::server_key(name));
    let is_public = key.is_some_and(|key| key.kind != ValueType::Password);
    let value = if is_public { value } else { "[hidden]" };
    format!("{}={}", shorten(name, MAX_TEXT_BYTES), shorten(value, MAX_TEXT_BYTES))
}
