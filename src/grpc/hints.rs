//! Carries an error's hints in the message of a gRPC status, which has no other field for text.
//!
//! The format is part of the admin API: the web console and other clients split the message in the same way.

use std::fmt::Display;

use crate::base::error::{HINT_SEPARATOR, HintedError};

/// Builds the message of a status from what failed and the hints on what to do next.
pub(crate) fn join_hints(message: impl Display, hints: impl IntoIterator<Item = impl Display>) -> String {
    let mut text = message.to_string();
    for hint in hints {
        text += &format!("{HINT_SEPARATOR}{hint}");
    }
    text
}

/// Splits the message of a status into what failed and its hints.
///
/// A displayed [`HintedError`] has the same format. This function therefore also restores an error from the log of a
/// child process. Use it only for text from another process: within a process, hints stay in their field.
pub(crate) fn split_hints(text: &str) -> HintedError {
    let mut parts = text.split(HINT_SEPARATOR).map(str::to_owned);
    let message = parts.next().unwrap_or_default();
    HintedError { message, hints: parts.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_survive_a_status_and_a_displayed_error() {
        let error = HintedError::new("bad\nworse").with_hint("a").with_hint("b");
        let text = join_hints(&error.message, &error.hints);
        assert_eq!(text, "bad\nworse\nhint: a\nhint: b");
        assert_eq!(split_hints(&text), error);
        assert_eq!(split_hints(&error.to_string()), error);
        assert_eq!(split_hints("bad"), HintedError::new("bad"));
    }
}
