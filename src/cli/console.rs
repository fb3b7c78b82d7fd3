//! Where a command writes, in which form, and how it can end.

use std::io::{self, Write};

use clap::ValueEnum;

use crate::config::report;
use std::fmt::Display;

/// The warning that `server` and `bench` print if they were compiled at opt-level 0.
pub(super) const UNOPTIMISED_WARNING: &str =
    "this binary is not optimised and is several times slower than a release; build one with `deploy/install.sh`";

/// How an answer is written.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(super) enum Output {
    Table,
    Json,
}

/// How a command ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Exit {
    Done = 0,
    Failed = 1,
    Usage = 2,
    CannotConnect = 3,
    NotFound = 4,
    Unsafe = 5,
    Unknown = 6,
}

/// Where a command writes.
pub(super) struct Console {
    pub(super) out: Box<dyn Write>,
    pub(super) err: Box<dyn Write>,
}

impl Console {
    /// Writes an answer. A reader that has gone away (`dohle config list | head`) has read enough.
    pub(super) fn answer(&mut self, text: &str) {
        drop(self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()));
    }

    /// Writes a part of a long answer; an error when the reader has gone away.
    pub(super) fn line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{text}")?;
        self.out.flush()
    }

    /// Says why a command has failed, in the form in which its answer was asked for.
    pub(super) fn fail(&mut self, command: &str, why: &impl Display, output: Output) {
        match output {
            Output::Table => self.complain(&format!("{command}: {why}")),
            Output::Json => self.complain(&serde_json::json!({ "error": why.to_string() }).to_string()),
        }
    }

    pub(super) fn complain(&mut self, text: &str) {
        drop(writeln!(self.err, "{text}"));
    }
}

impl From<Output> for report::Format {
    fn from(output: Output) -> Self {
        match output {
            Output::Table => Self::Text,
            Output::Json => Self::Json,
        }
    }
}
