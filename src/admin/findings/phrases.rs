//! Formats the numbers and lists in the sentences of findings and explanations.

use crate::base::counts::{format_count, plural_ending};
use crate::base::ids::NodeId;

/// Formats ids with their noun, as in "nodes 2, 3".
pub(crate) fn list_nodes(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

/// Formats a number with a noun, as in "1,200 records".
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", format_count(number), plural_ending(number))
}

/// Formats a number of partitions as the subject of a sentence, as in "3 partitions are".
pub(super) fn partitions_are(number: u64) -> String {
    format!("{} {}", count(number, "partition"), if number == 1 { "is" } else { "are" })
}

pub(super) fn format_size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, bits)| bytes >> *bits > 0) {
        Some((unit, bits)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats a period in the largest unit of which it has at least two.
pub(super) fn format_period(seconds: u64) -> String {
    let units: [(&str, u64); 3] = [("day", 86_400), ("hour", 3_600), ("minute", 60)];
    let (unit, length) = units.into_iter().find(|(_, length)| seconds >= 2 * length).unwrap_or(("second", 1));
    count(seconds / length, unit)
}
