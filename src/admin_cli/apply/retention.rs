//! Finds out whether a change of settings makes a topic lose records.

use super::declaration::Settings;
use crate::config::table;

/// The topic keys that decide which records are kept, each with the cluster key from which it inherits its value.
pub(super) const RETENTION_KEYS: [(&str, &str); 4] = [
    ("cleanup.policy", "log.cleanup.policy"),
    ("retention.ms", "log.retention.ms"),
    ("retention.bytes", "log.retention.bytes"),
    ("min.compaction.lag.ms", "log.cleaner.min.compaction.lag.ms"),
];

/// The limits that are in effect for a topic. `i64::MAX` stands for no limit.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    ms: i64,
    bytes: i64,
    /// The age at which compaction may delete a record.
    compaction_lag_ms: i64,
}

impl Retention {
    /// Combines the levels at which a value can be set. Like `topic`, `startup` has the names of topic keys.
    pub(super) fn resolve(topic: &Settings, cluster: &Settings, startup: &Settings) -> Self {
        let [policy, ms, bytes, lag] = RETENTION_KEYS.map(|(key, cluster_key)| {
            let set = topic.get(key).or(cluster.get(cluster_key)).or(startup.get(key)).cloned();
            set.or_else(|| table::topic_key(key).map(|key| key.default().to_string())).unwrap_or_default()
        });
        let is_limited = policy.contains("delete");
        let to_limit = |text: &str| text.parse::<i64>().ok().filter(|it| is_limited && *it >= 0).unwrap_or(i64::MAX);
        let compaction_lag_ms: i64 = if policy.contains("compact") { lag.parse().unwrap_or(0) } else { i64::MAX };
        Self { ms: to_limit(&ms), bytes: to_limit(&bytes), compaction_lag_ms }
    }

    /// Describes the records that these limits keep, and that `after` does not.
    pub(super) fn list_losses(self, after: Self) -> Vec<String> {
        let mut losses = Vec::new();
        if after.ms < self.ms {
            losses.push(format!("records older than {} will be deleted", humanize("retention.ms", after.ms, "ms")));
        }
        if after.bytes < self.bytes {
            let size = humanize("retention.bytes", after.bytes, "bytes");
            losses.push(format!("the oldest records of each partition above {size} will be deleted"));
        }
        if after.compaction_lag_ms < self.compaction_lag_ms {
            let delay = match after.compaction_lag_ms {
                0 => String::new(),
                lag_ms => format!(" after {}", humanize("min.compaction.lag.ms", lag_ms, "ms")),
            };
            losses.push(format!("all but the last record of each key will be deleted{delay}"));
        }
        losses
    }

    /// Returns whether these limits, which apply on the way from `start` to `end`, delete records that both keep.
    pub(super) fn is_stricter_than_both(self, start: Self, end: Self) -> bool {
        self.ms < start.ms.min(end.ms)
            || self.bytes < start.bytes.min(end.bytes)
            || self.compaction_lag_ms < start.compaction_lag_ms.min(end.compaction_lag_ms)
    }
}

/// Formats the value of a topic's or the cluster's setting in a larger unit, such as "7 days", if it has one.
pub(super) fn format_in_unit(name: &str, text: &str) -> Option<String> {
    let key = table::topic_key(name).or_else(|| table::server_key(name))?;
    key.humanize(&key.parse_stored(text)?)
}

fn humanize(name: &str, number: i64, unit: &str) -> String {
    // `format_in_unit` calls the largest 32-bit number "no limit", which it is not for these keys.
    let larger = format_in_unit(name, &number.to_string()).filter(|_| number != i64::from(i32::MAX));
    larger.unwrap_or_else(|| format!("{number} {unit}"))
}
