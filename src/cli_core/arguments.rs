//! Parsers for arguments that several commands accept, and the text for arguments that do not parse.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::base::error::{HintedError, format_hint};

/// Splits a `KEY=VALUE` argument, and removes the spaces around the key.
pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), HintedError> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => Ok((key.trim().to_owned(), value.to_owned())),
        _ => Err(HintedError::new("expected KEY=VALUE, such as retention.ms=7d")),
    }
}

/// Returns the flag that `error` rejects as unknown, if that is the error.
pub(crate) fn unknown_flag(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::String(argument)) = error.get(ContextKind::InvalidArg) else { return None };
    let is_flag = argument.starts_with('-') && argument.parse::<f64>().is_err();
    (error.kind() == ErrorKind::UnknownArgument && is_flag).then(|| argument.clone())
}

/// Formats an error in the arguments of `command`. Instead of a pointer to the help, an unknown flag gets the most
/// similar flag or the list of all flags.
pub(crate) fn format_usage_error(mut error: clap::Error, command: &Command) -> String {
    let mut hint = String::new();
    if unknown_flag(&error).is_some() {
        // Clap would explain how to pass the flag as a value, which is hardly ever what the user wants.
        error.remove(ContextKind::Suggested);
        let flags = command.get_arguments().filter(|it| !it.is_hide_set()).filter_map(|it| it.get_long());
        let flags: Vec<String> = flags.filter(|name| *name != "help").map(|name| format!("--{name}")).collect();
        if error.get(ContextKind::SuggestedArg).is_none() && !flags.is_empty() {
            hint = format_hint(&format!("the flags are {}", flags.join(", ")));
        }
    }
    let text = error.to_string();
    let problem = text.rsplit_once("\nFor more information, try").map_or(text.as_str(), |(problem, _)| problem);
    format!("{}{hint}", problem.trim())
}
