//! Builds the group coordinator's settings from the node's configuration.

use crate::config::{Origin, ResolvedConfig};
use crate::coordinator::group::{ConsumerSettings, GroupSettings, MigrationPolicy};

const MINUTE_MS: i64 = 60_000;

pub(in crate::broker) fn group_settings(node: &ResolvedConfig) -> GroupSettings {
    let number = |name| node.number(name);
    let count = |name| usize::try_from(node.number(name)).unwrap_or(usize::MAX);
    let int = |name| i32::try_from(node.number(name)).unwrap_or(i32::MAX);
    GroupSettings {
        initial_rebalance_delay_ms: number("group.initial.rebalance.delay.ms").unsigned_abs(),
        min_session_timeout_ms: int("group.min.session.timeout.ms"),
        max_session_timeout_ms: int("group.max.session.timeout.ms"),
        max_size: count("group.max.size"),
        offsets_retention_ms: number("offsets.retention.minutes").saturating_mul(MINUTE_MS),
        offsets_retention_check_ms: number("offsets.retention.check.interval.ms").unsigned_abs(),
        offset_metadata_max_bytes: count("offset.metadata.max.bytes"),
        consumer: ConsumerSettings {
            session_timeout_ms: number("group.consumer.session.timeout.ms").unsigned_abs(),
            heartbeat_interval_ms: explicit_value(node, "group.consumer.heartbeat.interval.ms"),
            assignment_interval_ms: number("group.consumer.assignment.interval.ms").unsigned_abs(),
            max_size: count("group.consumer.max.size"),
            assignors: node.list("group.consumer.assignors").to_vec(),
            migration: parse_migration(node.text("group.consumer.migration.policy")),
            regex_refresh_interval_ms: number("group.consumer.regex.refresh.interval.ms").unsigned_abs(),
        },
    }
}

/// Returns a setting only if the operator set it explicitly, so that Dohle can use a better default than Kafka's.
fn explicit_value(node: &ResolvedConfig, name: &str) -> Option<u64> {
    (*node.origin(name) != Origin::Default).then(|| node.number(name).unsigned_abs())
}

fn parse_migration(policy: &str) -> MigrationPolicy {
    match policy.to_ascii_lowercase().as_str() {
        "upgrade" => MigrationPolicy::Upgrade,
        "downgrade" => MigrationPolicy::Downgrade,
        "disabled" => MigrationPolicy::Disabled,
        _ => MigrationPolicy::Bidirectional,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_initial_rebalance_delay_is_the_reported_one() {
        let node = ResolvedConfig::default();
        assert_eq!(node.number("group.initial.rebalance.delay.ms"), 3_000);
        assert_eq!(group_settings(&node).initial_rebalance_delay_ms, 3_000);
    }
}
