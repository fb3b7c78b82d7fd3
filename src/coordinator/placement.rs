//! Maps a group ID or transactional ID to its partition of the coordinator's internal topic.

use crate::base::ids::PartitionIndex;

/// Returns the absolute value of Java's `hashCode` of the ID, modulo the partition count. This matches Kafka, so
/// offsets and transactions copied from a Kafka cluster are found in the same partitions.
pub fn partition_for(id: &str, partitions: usize) -> PartitionIndex {
    let hash = id.encode_utf16().fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    let positive = hash.checked_abs().unwrap_or(0);
    PartitionIndex(positive % i32::try_from(partitions.max(1)).unwrap_or(i32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
