//! The output streams, output formats and exit codes that all commands share.

use std::io::{self, Write};

use clap::ValueEnum;

use crate::config::report;
use std::fmt::Display;

/// The warning that `server` and `bench` print if they were compiled at opt-level 0.
pub(super) const UNOPTIMISED_WARNING: &str = "this is an unoptimised build, several times slower than a release build; \
     run `deploy/install.sh` to build a release";

/// The format selected with `--output`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(super) enum Output {
    Table,
    Json,
}

/// The process exit code of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Exit {
    Success = 0,
    Failed = 1,
    Usage = 2,
    CannotConnect = 3,
    NotFound = 4,
    Unsafe = 5,
    Inconclusive = 6,
}

/// The stdout and stderr of a command.
pub(super) struct Console {
    pub(super) out: Box<dyn Write>,
    pub(super) err: Box<dyn Write>,
}

impl Console {
    /// Writes `text` to stdout. Ignores errors, such as the broken pipe in `dohle config list | head`.
    pub(super) fn print(&mut self, text: &str) {
        drop(self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()));
    }

    /// Writes one line of streaming output to stdout. Fails if the reader has closed the pipe.
    pub(super) fn println(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{text}")?;
        self.out.flush()
    }

    /// Writes a command's error to stderr, as text or JSON depending on `output`.
    pub(super) fn print_error(&mut self, error: &impl Display, output: Output) {
        match output {
            Output::Table => self.eprintln(&format!("error: {error}")),
            Output::Json => self.eprintln(&serde_json::json!({ "error": error.to_string() }).to_string()),
        }
    }

    pub(super) fn eprintln(&mut self, text: &str) {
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
