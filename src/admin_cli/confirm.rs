//! Confirmation prompts for destructive commands.
//!
//! A prompt appears only if standard input is a terminal, so that scripts never block on it.

use std::io;

use crate::cli_core::console::Console;
use crate::cli_core::error::CliError;
use crate::host;

/// Returns whether [`Console::confirm`] would prompt. A command checks this before it fetches details for the prompt.
pub(super) fn will_prompt(yes: bool) -> bool {
    !yes && host::is_stdin_terminal()
}

impl Console {
    /// Prompts with `question`, such as "Delete topic orders?", unless `yes` is set or stdin is not a terminal.
    ///
    /// # Errors
    ///
    /// Fails if the operator enters anything other than `y` or `yes`.
    pub(crate) fn confirm(&mut self, question: &str, yes: bool) -> Result<(), CliError> {
        if !will_prompt(yes) {
            return Ok(());
        }
        drop(write!(self.err, "{question} [y/N] ").and_then(|()| self.err.flush()));
        require_yes(host::read_stdin_line())
    }

    /// Like [`Self::confirm`], but a script must pass `--yes` too. Without it, the command fails with `warning`.
    pub(super) fn confirm_always(&mut self, warning: &str, yes: bool) -> Result<(), CliError> {
        if yes || host::is_stdin_terminal() {
            return self.confirm(&format!("warning: {warning}\nContinue?"), yes);
        }
        Err(CliError::refused(warning).with_hint("add --yes to confirm"))
    }
}

fn require_yes(answer: io::Result<String>) -> Result<(), CliError> {
    if answer.is_ok_and(|answer| matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")) {
        return Ok(());
    }
    let message = "the command was not confirmed, so nothing was changed";
    Err(CliError::failed(message).with_hint("answer y, or add --yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_explicit_yes_confirms() {
        for answer in ["y\n", "Y\n", " yes\r\n"] {
            assert_eq!(require_yes(Ok(answer.to_owned())), Ok(()), "{answer:?}");
        }
        for answer in ["", "\n", "n\n", "yesterday\n"] {
            assert!(require_yes(Ok(answer.to_owned())).is_err(), "{answer:?}");
        }
        assert!(require_yes(Err(io::ErrorKind::InvalidData.into())).is_err());
    }
}
