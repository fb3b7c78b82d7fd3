//! Detects whether the standard streams are terminals, and whether the user wants colour on them.

use std::io::{self, IsTerminal};

/// Returns whether standard input is a terminal.
pub(crate) fn is_stdin_terminal() -> bool {
    io::stdin().is_terminal()
}

/// Returns whether standard output is a terminal on which the user wants colour.
pub(crate) fn stdout_has_colour() -> bool {
    io::stdout().is_terminal() && is_colour_wanted()
}

/// Returns whether standard error is a terminal on which the user wants colour.
pub(crate) fn stderr_has_colour() -> bool {
    io::stderr().is_terminal() && is_colour_wanted()
}

/// Applies the `NO_COLOR` convention, in which an empty value counts as unset.
fn is_colour_wanted() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|terminal| terminal != "dumb")
}
