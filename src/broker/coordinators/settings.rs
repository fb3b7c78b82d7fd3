//! The settings of groups, from those that the node was started with.

use crate::config::{Origin, Resolved};
use crate::coordinator::group::{ConsumerSettings, GroupSettings, Migration};

const MINUTE_MS: i64 = 60_000;

pub(in crate::broker) fn group_settings(node: &Resolved) -> GroupSettings {
    let number = |name| node.number(name);
    let count = |name| usize::try_from(node.number(name)).unwrap_or(usize::MAX);
    let short = |name| i32::try_from(node.number(name)).unwrap_or(i32::MAX);
    GroupSettings {
        initial_rebalance_delay_ms: number("group.initial.rebalance.delay.ms").unsigned_abs(),
        min_session_timeout_ms: short("group.min.session.timeout.ms"),
        max_session_timeout_ms: short("group.max.session.timeout.ms"),
        max_size: count("group.max.size"),
        offsets_retention_ms: number("offsets.retention.minutes").saturating_mul(MINUTE_MS),
        offsets_retention_check_ms: number("offsets.retention.check.interval.ms").unsigned_abs(),
        offset_metadata_max_bytes: count("offset.metadata.max.bytes"),
        consumer: ConsumerSettings {
            session_timeout_ms: number("group.consumer.session.timeout.ms").unsigned_abs(),
            heartbeat_interval_ms: if_set(node, "group.consumer.heartbeat.interval.ms"),
            assignment_interval_ms: number("group.consumer.assignment.interval.ms").unsigned_abs(),
            max_size: count("group.consumer.max.size"),
            assignors: node.list("group.consumer.assignors").to_vec(),
            migration: migration(node.text("group.consumer.migration.policy")),
            regex_refresh_interval_ms: number("group.consumer.regex.refresh.interval.ms").unsigned_abs(),
        },
    }
}

/// Where we do better than Kafka's default, that counts only if an operator has set it.
fn if_set(node: &Resolved, name: &str) -> Option<u64> {
    (*node.origin(name) != Origin::Default).then(|| node.number(name).unsigned_abs())
}

fn migration(policy: &str) -> Migration {
    match policy.to_ascii_lowercase().as_str() {
        "upgrade" => Migration::Upgrade,
        "downgrade" => Migration::Downgrade,
        "disabled" => Migration::Disabled,
        _ => Migration::Bidirectional,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_initial_rebalance_delay_is_the_reported_one() {
        let node = Resolved::default();
        assert_eq!(node.number("group.initial.rebalance.delay.ms"), 3_000);
        assert_eq!(group_settings(&node).initial_rebalance_delay_ms, 3_000);
    }
}
