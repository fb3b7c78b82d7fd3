//! Errors, warnings and notes about the configuration, each with the origin of the setting.

use std::fmt;
use std::sync::Arc;

use serde::{Serialize, Serializer};

/// The source of a value. Later variants take precedence over earlier ones.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    Default,
    File { name: Arc<str>, line: usize },
    Variable(String),
    Flag(String),
}

/// The severity of a configuration problem.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The setting is not needed in Dohle. No action is required.
    Note,
    /// The node starts, but may not behave as intended.
    Warning,
    /// The node does not start.
    Error,
}

/// A diagnostic message about one setting.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Problem {
    pub level: Level,
    pub origin: Origin,
    pub text: String,
}

impl Origin {
    /// Returns whether two settings come from the same kind of source, such as a file, and so have equal precedence.
    pub(crate) fn has_same_precedence(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}

impl Problem {
    pub fn error(origin: Origin, text: impl Into<String>) -> Self {
        Self { level: Level::Error, origin, text: text.into() }
    }

    pub(crate) fn warning(origin: Origin, text: impl Into<String>) -> Self {
        Self { level: Level::Warning, origin, text: text.into() }
    }

    pub(crate) fn note(origin: Origin, text: impl Into<String>) -> Self {
        Self { level: Level::Note, origin, text: text.into() }
    }
}

/// Sorts problems by origin. Problems from the same file are sorted by line number.
pub(super) fn sort(problems: &mut [Problem]) {
    problems.sort_by(|a, b| a.origin.cmp(&b.origin));
}

pub fn has_errors(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| problem.level == Level::Error)
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { name, line } => write!(f, "{name}:{line}"),
            Self::Variable(name) | Self::Flag(name) => f.write_str(name),
        }
    }
}

/// Formats as `file:line: message`, so that editors can jump to the line. Errors have no level prefix.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Note => "note: ",
            Level::Warning => "warning: ",
            Level::Error => "",
        };
        write!(f, "{}: {level}{}", self.origin, self.text)
    }
}

impl Serialize for Origin {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
