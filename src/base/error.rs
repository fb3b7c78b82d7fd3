//! The error type for failures that a person reads: what failed, and hints on what to do next.
//!
//! Code that must tell failures apart uses an enum instead. Such an enum displays only what failed. It returns its
//! hint from a `hint` method, and is converted to a [`HintedError`] before it is printed or logged.

use std::fmt::{self, Display};
use std::io;

/// The text before each hint, both on the terminal and in the message of a gRPC status.
pub(crate) const HINT_SEPARATOR: &str = "\nhint: ";

/// An error message with any number of hints. It displays each hint on a line of its own, after the message.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct HintedError {
    /// What failed.
    pub message: String,
    /// What the user can do about it, without the `hint:` label.
    pub hints: Vec<String>,
}

impl HintedError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), hints: Vec::new() }
    }

    /// Converts an `io::Error`. It has hints only if it was created with a `HintedError` as its payload.
    pub(crate) fn from_io(error: &io::Error) -> Self {
        let payload = error.get_ref().and_then(|payload| payload.downcast_ref::<Self>());
        payload.cloned().unwrap_or_else(|| Self::new(error.to_string()))
    }

    /// Adds a hint after the existing ones.
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hints.push(hint.into());
        self
    }

    /// Adds a hint only if the error has none, because the code that raised the error knows best what helps.
    pub(crate) fn or_hint(self, hint: impl Into<String>) -> Self {
        if self.hints.is_empty() { self.with_hint(hint) } else { self }
    }

    /// Puts `context` and a colon before the message, and keeps the hints.
    pub(crate) fn with_context(self, context: impl Display) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    /// Continues the last line of this error with the message of `next`, and adds the hints of `next`. In an error that
    /// lists several problems, each hint therefore stays directly after its problem.
    pub(crate) fn followed_by(mut self, next: Self) -> Self {
        let last_line = self.hints.last_mut().unwrap_or(&mut self.message);
        last_line.push_str(&next.message);
        self.hints.extend(next.hints);
        self
    }
}

impl Display for HintedError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)?;
        self.hints.iter().try_for_each(|hint| formatter.write_str(&format_hint(hint)))
    }
}

impl std::error::Error for HintedError {}

impl From<String> for HintedError {
    fn from(message: String) -> Self {
        Self::new(message)
    }
}

impl From<&str> for HintedError {
    fn from(message: &str) -> Self {
        Self::new(message)
    }
}

/// Formats a hint as a new line, which follows an error message or the text of a report.
pub(crate) fn format_hint(hint: &str) -> String {
    format!("{HINT_SEPARATOR}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_and_a_default_hint_keep_the_existing_hints() {
        let error = HintedError::new("bad").with_hint("a").with_context("failed").or_hint("b");
        assert_eq!(error.to_string(), "failed: bad\nhint: a");
        assert_eq!(HintedError::new("bad").or_hint("b").hints, ["b"]);
    }

    #[test]
    fn hints_survive_an_io_error() {
        let error = HintedError::new("bad").with_hint("a");
        assert_eq!(HintedError::from_io(&io::Error::other(error.clone())), error);
        assert_eq!(HintedError::from_io(&io::Error::other("bad")), HintedError::new("bad"));
    }

    #[test]
    fn each_hint_stays_after_its_problem() {
        let first = HintedError::new("one").followed_by(HintedError::new("; two").with_hint("a"));
        let all = first.followed_by(HintedError::new("; three").with_hint("b"));
        assert_eq!(all.to_string(), "one; two\nhint: a; three\nhint: b");
    }
}
