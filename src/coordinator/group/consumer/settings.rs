//! Resolves a consumer group's settings. A group config overrides the broker's default.

use super::ConsumerGroup;
use super::member::ConsumerMember;
use crate::coordinator::group::Env;

/// The target heartbeat rate of a whole group, used when no heartbeat interval is configured.
const HEARTBEATS_PER_SECOND: u64 = 250;
/// The shortest automatic heartbeat interval. Short intervals speed up rebalances, which wait for heartbeats.
const MIN_HEARTBEAT_INTERVAL_MS: u64 = 200;
/// The longest automatic heartbeat interval, equal to Kafka's default.
const MAX_HEARTBEAT_INTERVAL_MS: u64 = 5_000;

impl ConsumerGroup {
    /// Returns a member's session timeout. Classic members specify their own.
    pub(super) fn session_timeout_ms(&self, env: &Env<'_>, member: &ConsumerMember) -> u64 {
        if let Some(classic) = &member.info.classic {
            return classic.session_timeout_ms.max(0) as u64;
        }
        self.config(env, "consumer.session.timeout.ms").unwrap_or(env.settings.consumer.session_timeout_ms)
    }

    pub(super) fn assignment_interval_ms(&self, env: &Env<'_>) -> u64 {
        self.config(env, "consumer.assignment.interval.ms").unwrap_or(env.settings.consumer.assignment_interval_ms)
    }

    pub(super) fn heartbeat_interval_ms(&self, env: &Env<'_>) -> u64 {
        let configured =
            self.config(env, "consumer.heartbeat.interval.ms").or(env.settings.consumer.heartbeat_interval_ms);
        configured.unwrap_or_else(|| {
            let interval_ms = self.state.members.len() as u64 * 1_000 / HEARTBEATS_PER_SECOND;
            interval_ms.clamp(MIN_HEARTBEAT_INTERVAL_MS, MAX_HEARTBEAT_INTERVAL_MS)
        })
    }

    fn config(&self, env: &Env<'_>, key: &str) -> Option<u64> {
        env.image.configs().value(&self.scope, key)?.trim().parse().ok()
    }
}
