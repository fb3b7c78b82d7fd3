//! The output streams, output formats, exit codes and plain-text tables that all commands share.

use std::fmt::Display;
use std::io::{self, Write};

use clap::ValueEnum;

use super::colour::{self, Colours};
use crate::config::report;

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
    /// Returns the hint for an error that has none of its own.
    pub(super) default_hint: fn() -> String,
    pub(super) colours: Colours,
}

impl Console {
    /// Writes `text` to stdout. Ignores errors, such as the broken pipe in `dohle config list | head`.
    pub(super) fn print(&mut self, text: &str) {
        drop(self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()));
    }

    /// Writes a command's result to stdout. On a terminal, its tables are coloured.
    pub(super) fn print_report(&mut self, text: &str) {
        if self.colours.out { self.print(&colour::paint_tables(text)) } else { self.print(text) }
    }

    /// Writes one line of streaming output to stdout. Fails if the reader has closed the pipe.
    pub(super) fn println(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{text}")?;
        self.out.flush()
    }

    /// Writes a command's error to stderr, as text or JSON. The text form always includes a hint on what to do next.
    pub(super) fn print_error(&mut self, error: &impl Display, output: Output) {
        match output {
            Output::Table if error.to_string().contains("\nhint: ") => self.eprintln(&format!("error: {error}")),
            Output::Table => self.eprintln(&format!("error: {error}\n{}", (self.default_hint)())),
            Output::Json => self.eprintln(&serde_json::json!({ "error": error.to_string() }).to_string()),
        }
    }

    pub(super) fn eprintln(&mut self, text: &str) {
        let painted = self.colours.err.then(|| colour::paint_labels(text));
        drop(writeln!(self.err, "{}", painted.as_deref().unwrap_or(text)));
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

/// Escapes the characters that a terminal would interpret or hide. Use it for names that clients have chosen.
pub(super) fn printable(text: &str) -> String {
    let escape = |c: char| if matches!(c, '\'' | '"' | '\\') { c.to_string() } else { c.escape_debug().to_string() };
    text.chars().map(escape).collect()
}

/// A table of text cells with an optional header row.
#[derive(Default)]
pub(super) struct TextTable {
    rows: Vec<Vec<String>>,
}

impl TextTable {
    pub(super) fn new<const N: usize>(header: [&str; N]) -> Self {
        Self { rows: vec![header.map(str::to_owned).to_vec()] }
    }

    /// Appends a row. Empty cells are shown as `-`, so that scripts can split lines on whitespace.
    pub(super) fn push<const N: usize>(&mut self, cells: [String; N]) {
        self.push_cells(cells);
    }

    /// Like `push`, for tables whose columns depend on the command's flags.
    pub(super) fn push_cells(&mut self, cells: impl IntoIterator<Item = String>) {
        let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        self.rows.push(cells.into_iter().map(or_dash).collect());
    }

    /// Formats the table, ending every line with a newline.
    pub(super) fn render(&self) -> String {
        let widths = self.widths();
        let line = |row: &Vec<String>| {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
            format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
        };
        self.rows.iter().map(line).collect()
    }

    fn widths(&self) -> Vec<usize> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        (0..columns).map(width).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pads_columns_to_the_widest_cell_without_trailing_spaces() {
        let mut table = TextTable::new(["NAME", "RACK", "X"]);
        table.push(["größer".into(), String::new(), "1".into()]);
        table.push(["b".into(), "cellar".into(), String::new()]);
        assert_eq!(table.render(), "NAME    RACK    X\ngrößer  -       1\nb       cellar  -\n");
        assert_eq!(TextTable::default().render(), "");
    }
}
