//! The identity of an authenticated client.

use std::fmt;
use std::sync::Arc;

use crate::metadata::security::ANONYMOUS_USER;

const USER_PREFIX: &str = "User:";

/// A client's identity in Kafka's `User:NAME` form, as it appears in ACLs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Principal(Arc<str>);

impl Principal {
    pub fn user(name: &str) -> Self {
        Self(format!("{USER_PREFIX}{name}").into())
    }

    /// Returns the principal of clients that have not authenticated.
    pub fn anonymous() -> Self {
        Self::user(ANONYMOUS_USER)
    }

    /// Returns the user name, without the `User:` prefix.
    pub fn name(&self) -> &str {
        &self.0[USER_PREFIX.len()..]
    }

    /// Returns the user name in a principal of the form `User:NAME`, or `None` if it has another form.
    pub(crate) fn name_of(principal: &str) -> Option<&str> {
        principal.strip_prefix(USER_PREFIX)
    }

    /// Returns the full `User:NAME` form.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Escapes control characters, because a client chooses its name and could otherwise forge log lines.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| if c.is_control() { c.escape_debug().fmt(f) } else { c.fmt(f) })
    }
}
