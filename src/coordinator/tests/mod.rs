//! Tests of [`partition_for`], and code shared by the tests of the group and transaction coordinators.

pub mod fixtures;
mod share_steps;

use super::partition_for;
use crate::base::ids::PartitionIndex;

#[test]
fn partition_matches_the_java_hash_of_the_id() {
    // The expected values come from Java. "polygenelubricants" hashes to `i32::MIN`, which has no absolute value.
    let expected = [
        ("", 0),
        ("a", 47),
        ("console-consumer-1", 24),
        ("polygenelubricants", 0),
        ("gr\u{fc}n", 49),
        ("\u{1f980}", 2),
    ];
    for (group, partition) in expected {
        assert_eq!(partition_for(group, 50), PartitionIndex(partition), "{group}");
    }
}
