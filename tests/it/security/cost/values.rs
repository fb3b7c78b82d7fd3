//! Valid values for the fields of a request, which are guessed from their names.
//!
//! They take a request past the first checks of its handler. A string with an unknown name gets the name of the
//! tenant's topic, which is also a valid name for a group or a user under the tenant's prefix.

use super::filler::{Filler, Padding};
use super::node::{GROUP, SUBJECT, TOPIC, TRANSACTIONAL_ID};
use crate::kafka_api::{APPEND, SET};

/// Returns the names of the enclosing field and of the field at `path`.
fn split(path: &str) -> (&str, &str) {
    let mut names = path.rsplit('.').map(|name| name.trim_end_matches("[]"));
    let field = names.next().unwrap();
    (names.next().unwrap_or(""), field)
}

pub fn is_setting_value(path: &str) -> bool {
    matches!(split(path), ("configs" | "topic_configs" | "set", "value"))
}

/// Returns whether an element in the list at `path` would conflict with the other fields of a valid request.
pub fn is_usually_empty(operation: &str, path: &str) -> bool {
    match split(path).1 {
        "assignments" => operation.starts_with("Create"),
        "topic_partitions" => operation == "ConsumerGroupHeartbeat",
        "acknowledgement_batches" => operation == "ShareFetch",
        "offsets" => operation == "Groups/Reset",
        "forgotten_topics_data" | "deletions" | "unset" | "references" | "remove" => true,
        "source_topic_regex" | "copartition_groups" | "state_changelog_topics" => true,
        "repartition_sink_topics" | "repartition_source_topics" => true,
        field => field.ends_with("_tasks"),
    }
}

pub fn text(filler: &Filler<'_>, path: &str) -> String {
    let operation = filler.operation;
    let is_list_setting = filler.fill.padding == Padding::Items;
    let member = filler.fixture.member.as_ref();
    let new_name = || format!("app-{}", filler.serial);
    let (parent, field) = split(path);
    let name = match (parent, field) {
        // These fields have few valid values, so the elements of a list share them.
        _ if is_setting_value(path) && is_list_setting => return capitalize("delete", filler.serial),
        _ if is_setting_value(path) => return (1_000_000_000 + filler.serial).to_string(),
        (_, "host" | "host_filter") => return "*".to_owned(),
        (_, "entity_type") => return "user".to_owned(),
        (_, "resource_type") => return "topic".to_owned(),
        (_, "pattern_type") => return "literal".to_owned(),
        (_, "operation") => return "read".to_owned(),
        ("key_schema" | "value_schema", "message") => return String::new(),
        (_, "effect") => return "allow".to_owned(),
        (_, "level") if operation == "Configs/SetLogLevel" => return "info".to_owned(),
        ("sha512", "stored_key" | "server_key") => return "k".repeat(64),
        (_, "stored_key" | "server_key" | "salted_password") => return "k".repeat(32),

        (_, "key" | "unset") if operation.contains("Quota") => "producer_byte_rate".to_owned(),
        ("", "key") if operation == "FindCoordinator" => GROUP.to_owned(),
        ("configs" | "topic_configs" | "set", _) | ("", "key") | (_, "configuration_keys" | "keys" | "unset") => {
            String::from(if is_list_setting { "cleanup.policy" } else { "retention.ms" })
        }
        (_, "principal" | "principal_filter") => format!("User:{}", new_name()),
        (_, "protocol_type") => "consumer".to_owned(),
        (_, "server_assignor") => "uniform".to_owned(),
        (_, "schema_type") => "AVRO".to_owned(),
        (_, "text") => r#""long""#.to_owned(),
        (_, "compatibility") => "BACKWARD".to_owned(),
        (_, "subject") => SUBJECT.to_owned(),
        (_, "member_id") => match member {
            Some(member) => member.id.clone(),
            None if operation.contains("Share") || operation.contains("Heartbeat") => "A".repeat(21) + "Q",
            None => String::new(),
        },
        _ if field.contains("transactional_id") => TRANSACTIONAL_ID.to_owned(),
        _ if field.starts_with("group") || field == "coordinator_keys" => match member {
            Some(member) => member.group.clone(),
            // A member that joined an existing group would wait for the other members.
            None if operation == "JoinGroup" || operation.ends_with("GroupHeartbeat") => new_name(),
            None if operation.contains("Share") => "app-share".to_owned(),
            None => GROUP.to_owned(),
        },
        (_, "name") if operation == "CreateTopics" || operation.ends_with("/Create") => new_name(),
        _ => TOPIC.to_owned(),
    };
    if filler.index == 0 { name } else { format!("{name}-{}", filler.index) }
}

/// Capitalizes the letters that the bits of `number` select, so that a list setting sees a new item each time.
fn capitalize(word: &str, number: usize) -> String {
    let convert =
        |(bit, letter): (usize, char)| if (number >> bit) & 1 == 1 { letter.to_ascii_uppercase() } else { letter };
    word.chars().enumerate().map(convert).collect()
}

/// Returns the number at `path`, or `None` if the field's default is valid.
pub fn number(filler: &Filler<'_>, path: &str) -> Option<i64> {
    let index = filler.index as i64;
    let is_transactional = filler.operation.contains("Txn");
    let number = match split(path) {
        _ if filler.is_blank => 0,
        ("offsets", "key") => index,
        (_, "partition" | "partitions" | "index" | "partition_index" | "partition_indexes") => index,
        (_, "node_id" | "broker_ids" | "replicas" | "add" | "remove") => 1 + index,
        (_, "num_partitions" | "replication_factor" | "replica_id" | "timestamp" | "acks") => -1,
        (_, "resource_type" | "resource_type_filter" | "resource_types" | "count" | "total") => 2,
        (_, "operation" | "permission_type") => 3,
        (_, "mechanism" | "acknowledge_types" | "version") => 1,
        (_, "until_offset" | "until_timestamp_ms") => i64::MAX,
        (_, "iterations") => 4096,
        (_, "max_records" | "batch_size" | "limit" | "duration_ms") => 100,
        (_, "max_bytes" | "partition_max_bytes") => 65_536,
        (_, "config_operation") if filler.fill.padding == Padding::Items => APPEND.into(),
        (_, "config_operation") => SET.into(),
        (_, "generation_id") => filler.fixture.member.as_ref()?.generation.into(),
        (_, field) if field.ends_with("producer_id") && is_transactional => filler.fixture.producer_id,
        (_, field) if field.ends_with("producer_epoch") && is_transactional => filler.fixture.producer_epoch.into(),
        (_, field) if field.ends_with("timeout_ms") => 30_000,
        _ => return None,
    };
    Some(number)
}

/// The value of every floating-point field. As a quota, it throttles no client.
pub const FLOAT: f64 = 1e9;
