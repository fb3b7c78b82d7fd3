//! Prints long listings while their rows arrive, so that memory use does not depend on their length.
//!
//! Rows are printed in batches. A table's columns are as wide as the widest cell so far, so they can widen between
//! batches. JSON output is one array, which stays unterminated after an error so that a parser rejects it.

use std::future::Future;

use prost::Message;
use serde::Serialize;
use tonic::{Response, Status};

use super::target::{AdminClient, to_json};
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::Streaming;

/// Rows of a listing that a command holds before it prints them. A table of up to this many rows is fully aligned.
const PRINTED_ROWS_PER_BATCH: usize = 1_000;

/// Prints the messages of a streaming gRPC call. `to_table` formats one batch of them, with any header row.
pub(super) async fn print_stream<T: Message + Default + Serialize>(
    request: impl Future<Output = Result<Response<Streaming<T>>, Status>>,
    to_table: impl Fn(&[T]) -> TextTable,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let mut stream = admin.call(request).await?;
    let mut listing = Listing::new(to_table, output, console);
    while let Some(message) = admin.next_message(&mut stream).await? {
        listing.push(message);
    }
    listing.finish();
    admin.check_complete()
}

/// A table or JSON array that is being printed.
pub(super) struct Listing<'a, T, F> {
    to_table: F,
    output: Output,
    console: &'a mut Console,
    batch: Vec<T>,
    widths: Vec<usize>,
    has_printed: bool,
    /// A line break with the indentation of the JSON array.
    line_break: &'static str,
    /// The text that follows the JSON array.
    suffix: String,
}

impl<'a, T: Serialize, F: Fn(&[T]) -> TextTable> Listing<'a, T, F> {
    pub(super) fn new(to_table: F, output: Output, console: &'a mut Console) -> Self {
        let line_break = "\n";
        let suffix = "\n".to_owned();
        Self {
            to_table,
            output,
            console,
            batch: Vec::new(),
            widths: Vec::new(),
            has_printed: false,
            line_break,
            suffix,
        }
    }

    /// Prints the rows as part of `report`. A table follows the report. In JSON, the rows fill the report's first empty
    /// array, which must be a top-level field.
    pub(super) fn within(self, report: &str) -> Self {
        let (prefix, suffix) = report.split_once("[]").filter(|_| self.output == Output::Json).unwrap_or((report, ""));
        self.console.print_report(prefix);
        Self { line_break: "\n  ", suffix: suffix.to_owned(), ..self }
    }

    pub(super) fn push(&mut self, row: T) {
        // A full batch is printed only when another row follows, so `finish` gets no rows only in an empty listing.
        if self.batch.len() == PRINTED_ROWS_PER_BATCH {
            self.print_batch();
        }
        self.batch.push(row);
    }

    pub(super) fn finish(mut self) {
        let line_break = if self.batch.is_empty() { "" } else { self.line_break };
        self.print_batch();
        if self.output == Output::Json {
            self.console.print(&format!("{line_break}]{}", self.suffix));
        }
    }

    fn print_batch(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        let is_first = !std::mem::replace(&mut self.has_printed, true);
        let text = match self.output {
            Output::Table => {
                // Every batch is formatted with the header, because the header determines which column is coloured.
                let table = self.console.paint_report(&(self.to_table)(&batch).render_aligned(&mut self.widths));
                let header_lines = if is_first { 0 } else { (self.to_table)(&[]).render().lines().count() };
                table.split_inclusive('\n').skip(header_lines).collect()
            }
            Output::Json => {
                let array = to_json(&batch, serde_json::to_string_pretty);
                let rows = array[1..array.len() - 1].trim_end().replace('\n', self.line_break);
                format!("{}{rows}", if is_first { '[' } else { ',' })
            }
        };
        self.console.print(&text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin_cli::render;
    use crate::cli_core::console::tests::capture;

    fn to_table(rows: &[[String; 2]]) -> TextTable {
        let mut table = TextTable::new(["NAME", "STATE"]);
        for row in rows {
            table.push(row.clone());
        }
        table
    }

    #[test]
    fn batches_add_up_to_the_output_of_the_whole_listing() {
        for count in [0, 1, PRINTED_ROWS_PER_BATCH, 2 * PRINTED_ROWS_PER_BATCH + 1] {
            let name = |index: usize| if index == 0 { "the-widest-name".to_owned() } else { index.to_string() };
            let rows: Vec<_> = (0..count).map(|index| [name(index), "Stable".to_owned()]).collect();
            for (output, has_colour) in [(Output::Table, false), (Output::Table, true), (Output::Json, true)] {
                let streamed = capture(|console| {
                    console.colours.out = has_colour;
                    let mut listing = Listing::new(to_table, output, console);
                    for row in &rows {
                        listing.push(row.clone());
                    }
                    listing.finish();
                });
                let whole = capture(|console| {
                    console.colours.out = has_colour;
                    console.print_report(&render(&rows, output, |rows| to_table(rows).render()));
                });
                assert_eq!(streamed, whole, "{count} rows as {output:?}");
            }
            let report = |rows: &[[String; 2]]| format!("{:#}\n", serde_json::json!({ "a": 1, "rows": rows, "z": [] }));
            let nested = capture(|console| {
                let mut listing = Listing::new(to_table, Output::Json, console).within(&report(&[]));
                for row in &rows {
                    listing.push(row.clone());
                }
                listing.finish();
            });
            assert_eq!(nested, report(&rows), "{count} rows within a report");
        }
    }

    #[test]
    fn an_unfinished_listing_has_printed_its_full_batches_but_is_not_valid_json() {
        let text = capture(|console| {
            let mut listing = Listing::new(to_table, Output::Json, console);
            for index in 0..=PRINTED_ROWS_PER_BATCH {
                listing.push([index.to_string(), "Stable".to_owned()]);
            }
        });
        assert_eq!(text.matches("Stable").count(), PRINTED_ROWS_PER_BATCH);
        assert!(serde_json::from_str::<serde_json::Value>(&text).is_err());
    }
}
