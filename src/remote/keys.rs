//! The keys of a partition's objects, relative to the cluster's directory.

use crate::base::ids::{MetadataIndex, PartitionIndex, TopicId};
use crate::metadata::remote::UploadId;

pub type PartitionKey = (TopicId, PartitionIndex);

/// The directory that has a directory for each topic.
pub const TOPICS_PREFIX: &str = "topics/";

/// The role of an object among those of one upload.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ObjectKind {
    List,
    Summary,
    Snapshot,
    /// The data object with this number, counted from 0.
    Data(u32),
}

/// Returns the directory of a topic's partitions, with its final slash.
pub fn topic_prefix(topic: TopicId) -> String {
    format!("{TOPICS_PREFIX}{topic}/")
}

/// Returns the directory of a partition's objects, with its final slash.
pub fn partition_prefix((topic, index): PartitionKey) -> String {
    format!("{}{index}/", topic_prefix(topic))
}

pub fn object_key(key: PartitionKey, id: UploadId, kind: ObjectKind) -> String {
    partition_prefix(key) + &object_name(id, kind)
}

/// The numbers are padded, so that names sort by age. `kafka-dump-log` refuses a file unless its name ends with `.log`
/// and is a decimal number up to the first dot.
fn object_name(id: UploadId, kind: ObjectKind) -> String {
    match kind {
        ObjectKind::List => format!("{id}.list"),
        ObjectKind::Summary => format!("{id}.summary"),
        ObjectKind::Snapshot => format!("{id}.snapshot"),
        ObjectKind::Data(number) => format!("{id}.{number:05}.log"),
    }
}

/// Parses the part of a key after its partition's directory. Accepts only the exact text that [`object_key`] writes, so
/// that another program's file is never taken for garbage (T9).
pub fn parse_object_name(name: &str) -> Option<(UploadId, ObjectKind)> {
    let (index, rest) = name.split_once('.')?;
    let (nonce, suffix) = rest.split_once('.')?;
    let id = UploadId { index: MetadataIndex(index.parse().ok()?), nonce: u64::from_str_radix(nonce, 16).ok()? };
    let kind = match suffix {
        "list" => ObjectKind::List,
        "summary" => ObjectKind::Summary,
        "snapshot" => ObjectKind::Snapshot,
        _ => ObjectKind::Data(suffix.strip_suffix(".log")?.parse().ok()?),
    };
    (object_name(id, kind) == name).then_some((id, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: UploadId = UploadId { index: MetadataIndex(12), nonce: 0xab };

    #[test]
    fn only_exact_names_are_parsed() {
        for kind in [ObjectKind::List, ObjectKind::Summary, ObjectKind::Snapshot, ObjectKind::Data(7)] {
            let name = object_name(ID, kind);
            assert_eq!(parse_object_name(&name), Some((ID, kind)));
            for other in [format!("{name}.tmp"), format!("old/{name}"), name[1..].to_owned(), name.replace("ab", "AB")]
            {
                assert_eq!(parse_object_name(&other), None, "{other}");
            }
        }
    }

    #[test]
    fn the_name_of_a_data_object_suits_kafka_dump_log() {
        let name = object_name(ID, ObjectKind::Data(7));
        assert_eq!(name, "00000000000000000012.00000000000000ab.00007.log");
        assert_eq!(name.split('.').next().unwrap().parse::<i64>(), Ok(12));
    }
}
