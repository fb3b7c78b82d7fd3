//! Reproduces the tables and the row order of Kafka's tools.
//!
//! Those tools print many results in the iteration order of a Java `HashMap`. The adapters use the same order, so that
//! their output can be compared line by line.

use crate::cli_core::console::printable;
use crate::client::TopicPartition;

/// The initial capacity of a `HashMap` that was created without a size.
pub(super) const DEFAULT_CAPACITY: usize = 16;

/// Sorts `items` as a `HashMap` would iterate over them, if they were inserted in their current order.
pub(super) fn sort_like_hash_map<T>(items: &mut [T], initial_capacity: usize, hash: impl Fn(&T) -> u32) {
    // The table's size is a power of two, and doubles when the table is more than three quarters full.
    let buckets = initial_capacity.max((items.len() * 4).div_ceil(3)).next_power_of_two();
    items.sort_by_cached_key(|item| {
        let hash = hash(item);
        (hash ^ (hash >> 16)) as usize % buckets
    });
}

/// Returns Java's hash code of a string.
pub(super) fn string_hash(text: &str) -> u32 {
    text.encode_utf16().fold(0, |hash: u32, unit| hash.wrapping_mul(31).wrapping_add(u32::from(unit)))
}

/// Returns the hash code of the Java client's `TopicPartition`.
pub(super) fn partition_hash(partition: &TopicPartition) -> u32 {
    (partition.index.0 as u32).wrapping_add(31).wrapping_mul(31).wrapping_add(string_hash(&partition.topic))
}

/// Joins values with commas and no spaces.
pub(super) fn join(values: impl IntoIterator<Item = impl ToString>) -> String {
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(",")
}

/// Formats an optional table cell.
pub(super) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a table from the title and minimum width of each column. Every column but the last grows to fit its cells.
/// Columns whose titles are in `hidden` are left out.
pub(super) fn table<const N: usize>(columns: [(&str, usize); N], rows: &[[String; N]], hidden: &[&str]) -> String {
    let mut lines = vec![columns.map(|(title, _)| title.to_owned())];
    lines.extend(rows.iter().map(|row| row.each_ref().map(|cell| printable(cell))));
    let shown: Vec<usize> = (0..N).filter(|column| !hidden.contains(&columns[*column].0)).collect();
    let width = |column: &usize| {
        let cells = lines.iter().filter(|_| Some(column) != shown.last());
        cells.map(|line| line[*column].chars().count()).fold(columns[*column].1, usize::max)
    };
    let widths: Vec<usize> = shown.iter().map(width).collect();
    let format_line = |line: &[String; N]| {
        let pad = |(column, width): (&usize, &usize)| {
            let cell = &line[*column];
            format!("{cell}{}", " ".repeat(width.saturating_sub(cell.chars().count())))
        };
        shown.iter().zip(&widths).map(pad).collect::<Vec<_>>().join(" ") + "\n"
    };
    lines.iter().map(format_line).collect()
}
