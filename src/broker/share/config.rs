//! Resolves the settings that govern the delivery of a share group's records.

use crate::config::{GroupKeyName, KeyName, OffsetReset, ResolvedConfig, key};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::partition::Isolation;
use crate::replica::share::DeliveryLimits;

/// A group's own settings, or else those of the broker.
#[derive(Clone, Copy)]
pub(super) struct ShareConfig {
    pub lock_ms: u64,
    pub limits: DeliveryLimits,
    pub isolation: Isolation,
    pub may_renew: bool,
    pub offset_reset: OffsetReset,
}

impl ShareConfig {
    pub fn resolve(group: &str, image: &Image, settings: &ResolvedConfig) -> Self {
        let scope = ConfigScope::Group(group.into());
        let value = |name: &str| image.configs().value(&scope, name).map(str::trim);
        let text = |key: GroupKeyName<String>| value(key.name());
        let is_on = |key: GroupKeyName<bool>| value(key.name()).is_none_or(|it| it.eq_ignore_ascii_case("true"));
        let number = |key: GroupKeyName<i64>, default: KeyName<i64>| {
            value(key.name()).and_then(|it| it.parse().ok()).unwrap_or_else(|| settings.number(default))
        };
        let deliveries = number(key!("share.delivery.count.limit"), key!("group.share.delivery.count.limit"));
        let is_committed =
            text(key!("share.isolation.level")).is_some_and(|it| it.eq_ignore_ascii_case("read_committed"));
        Self {
            lock_ms: number(key!("share.record.lock.duration.ms"), key!("group.share.record.lock.duration.ms"))
                .unsigned_abs(),
            limits: DeliveryLimits {
                max_deliveries: deliveries.clamp(2, 25) as i16,
                max_locks: number(
                    key!("share.partition.max.record.locks"),
                    key!("group.share.partition.max.record.locks"),
                ),
            },
            isolation: if is_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted },
            may_renew: is_on(key!("share.renew.acknowledge.enable")),
            // Earlier releases accepted malformed durations. Starting at the earliest record skips nothing.
            offset_reset: text(key!("share.auto.offset.reset"))
                .map_or(OffsetReset::Latest, |it| OffsetReset::parse(it).unwrap_or(OffsetReset::Earliest)),
        }
    }
}
