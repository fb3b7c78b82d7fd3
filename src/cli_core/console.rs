//! The output streams, output formats, exit codes and plain-text tables that all commands share.

use std::io::{self, Write};

use clap::ValueEnum;

use super::colour::{self, Colours};
use crate::base::error::HintedError;
use crate::config::report;

/// The warning that `server` and `bench` print if they were compiled at opt-level 0.
pub(crate) const UNOPTIMISED_WARNING: &str = "this is an unoptimised build, several times slower than a release build; \
     run `deploy/install.sh` to build a release";

/// The format selected with `--output`.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
pub(crate) enum Output {
    Table,
    Json,
}

/// The process exit code of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    Success = 0,
    Failed = 1,
    Usage = 2,
    CannotConnect = 3,
    NotFound = 4,
    Unsafe = 5,
    Inconclusive = 6,
    /// `dohle apply --dry-run` found that the cluster differs from the file.
    Drift = 7,
}

/// The stdout and stderr of a command.
pub(crate) struct Console {
    pub(crate) out: Box<dyn Write>,
    pub(crate) err: Box<dyn Write>,
    pub(crate) colours: Colours,
}

impl Console {
    /// Writes `text` to stdout. Ignores errors, such as the broken pipe in `dohle config list | head`.
    pub(crate) fn print(&mut self, text: &str) {
        drop(self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()));
    }

    /// Writes a command's result to stdout. On a terminal, its tables are coloured.
    pub(crate) fn print_report(&mut self, text: &str) {
        self.print(&self.paint_report(text));
    }

    /// Colours the tables in `text` if stdout gets colour.
    pub(crate) fn paint_report(&self, text: &str) -> String {
        if self.colours.out { colour::paint_tables(text) } else { text.to_owned() }
    }

    /// Writes one line of streaming output to stdout. Fails if the reader has closed the pipe.
    pub(crate) fn println(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{text}")?;
        self.out.flush()
    }

    /// Writes a command's error to stderr, as text or JSON.
    pub(crate) fn print_error(&mut self, error: impl Into<HintedError>, output: Output) {
        let error: HintedError = error.into();
        let hint = (!error.hints.is_empty()).then(|| error.hints.join("\n"));
        self.eprintln(&match output {
            Output::Table => format!("error: {error}"),
            Output::Json => serde_json::json!({ "error": error.message, "hint": hint }).to_string(),
        });
    }

    pub(crate) fn eprintln(&mut self, text: &str) {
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
pub(crate) fn printable(text: &str) -> String {
    let escape = |c: char| if matches!(c, '\'' | '"' | '\\') { c.to_string() } else { c.escape_debug().to_string() };
    text.chars().map(escape).collect()
}

/// A table of text cells with an optional header row.
#[derive(Default)]
pub(crate) struct TextTable {
    rows: Vec<Vec<String>>,
}

impl TextTable {
    pub(crate) fn new<const N: usize>(header: [&str; N]) -> Self {
        Self { rows: vec![header.map(str::to_owned).to_vec()] }
    }

    /// Appends a row. Empty cells are shown as `-`, so that scripts can split lines on whitespace.
    pub(crate) fn push<const N: usize>(&mut self, cells: [String; N]) {
        self.push_cells(cells);
    }

    /// Like `push`, for tables whose columns depend on the command's flags.
    pub(crate) fn push_cells(&mut self, cells: impl IntoIterator<Item = String>) {
        let or_dash = |cell: String| if cell.is_empty() { "-".to_owned() } else { cell };
        self.rows.push(cells.into_iter().map(or_dash).collect());
    }

    /// Formats the table, ending every line with a newline.
    pub(crate) fn render(&self) -> String {
        self.render_aligned(&mut Vec::new())
    }

    /// Like `render`, but with columns of at least the given `widths`, which grow to fit this table's cells.
    pub(crate) fn render_aligned(&self, widths: &mut Vec<usize>) -> String {
        for row in &self.rows {
            widths.resize(widths.len().max(row.len()), 0);
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
        let line = |row: &Vec<String>| {
            let cells = row.iter().zip(widths.iter()).map(|(cell, width)| format!("{cell:<width$}"));
            format!("{}\n", cells.collect::<Vec<_>>().join("  ").trim_end())
        };
        self.rows.iter().map(line).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    #[derive(Clone, Default)]
    struct SharedBuffer(Rc<RefCell<Vec<u8>>>);

    impl Write for SharedBuffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.borrow_mut().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns the text that `print` writes to stdout and stderr.
    pub(crate) fn capture(print: impl FnOnce(&mut Console)) -> String {
        let buffer = SharedBuffer::default();
        let out = Box::new(buffer.clone());
        let err = Box::new(buffer.clone());
        print(&mut Console { out, err, colours: Colours::default() });
        String::from_utf8(buffer.0.take()).unwrap()
    }

    #[test]
    fn a_json_error_has_its_hint_in_a_separate_field() {
        let print = |error: HintedError, output| capture(|console| console.print_error(error, output));
        let hinted = HintedError::new("bad").with_hint("a").with_hint("b");
        assert_eq!(print(hinted.clone(), Output::Table), "error: bad\nhint: a\nhint: b\n");
        assert_eq!(print(hinted, Output::Json).trim(), r#"{"error":"bad","hint":"a\nb"}"#);
        assert_eq!(print(HintedError::new("bad"), Output::Json).trim(), r#"{"error":"bad","hint":null}"#);
        assert_eq!(print(HintedError::new("bad"), Output::Table), "error: bad\n");
    }

    #[test]
    fn pads_columns_to_the_widest_cell_without_trailing_spaces() {
        let mut table = TextTable::new(["NAME", "RACK", "X"]);
        table.push(["größer".into(), String::new(), "1".into()]);
        table.push(["b".into(), "cellar".into(), String::new()]);
        assert_eq!(table.render(), "NAME    RACK    X\ngrößer  -       1\nb       cellar  -\n");
        assert_eq!(TextTable::default().render(), "");
    }
}
