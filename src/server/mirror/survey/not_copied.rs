//! The entries of the list of what a mirror does not copy.

use crate::base::quote::{excerpt, shorten};

/// The longest name or reason. Both can quote the source.
const MAX_TEXT_BYTES: usize = 500;

/// The reason for a topic whose name belongs to a topic that the mirror did not create.
pub(crate) const NAME_IN_USE: &str = "this cluster has another topic of that name; delete it, or exclude the name";

/// The reason for the ACLs of a source that responds with SECURITY_DISABLED.
pub(crate) const NO_AUTHORIZER: &str = "the source has no authorizer, so the ACLs here stay as they are";

/// Something at the source that a mirror does not copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NotCopied {
    /// For example `topic orders`.
    pub name: String,
    pub reason: String,
    /// Whether records or a restriction of access are missing here, as for a whole topic or a DENY ACL.
    pub is_serious: bool,
}

impl NotCopied {
    pub(crate) fn note(name: &str, reason: &str) -> Self {
        Self { name: make_printable(name), reason: make_printable(reason), is_serious: false }
    }

    pub(crate) fn serious(name: &str, reason: &str) -> Self {
        Self { is_serious: true, ..Self::note(name, reason) }
    }

    pub(crate) fn topic(name: &str, reason: &str) -> Self {
        Self::serious(&format!("topic {}", excerpt(name)), reason)
    }
}

/// Shortens a text, and replaces the control characters with which the source could command a terminal.
pub(crate) fn make_printable(text: &str) -> String {
    shorten(text, MAX_TEXT_BYTES).replace(char::is_control, " ")
}
