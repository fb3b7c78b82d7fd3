//! Resolves the settings that govern the delivery of a share group's records.

use super::policy::DeadLetterPolicy;
use crate::base::ids::NodeId;
use crate::config::{GroupKeyName, KeyName, OffsetReset, ResolvedConfig, key};
use crate::coordinator::share_window::DeliveryLimits;
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, DEAD_LETTER_COPIER, DEAD_LETTER_TOPIC, DEAD_LETTER_WRITER};
use crate::metadata::features::SHARE_VERSION;
use crate::partition::Isolation;
use crate::security::delegation::Delegation;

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
                has_dead_letters: dead_letter_topic(group, image).is_some(),
                room: i64::MAX,
            },
            isolation: if is_committed { Isolation::ReadCommitted } else { Isolation::ReadUncommitted },
            may_renew: is_on(key!("share.renew.acknowledge.enable")),
            // The value was validated when it was set. If it is malformed anyway, the earliest record skips nothing.
            offset_reset: text(key!("share.auto.offset.reset"))
                .map_or(OffsetReset::Latest, |it| OffsetReset::parse(it).unwrap_or(OffsetReset::Earliest)),
        }
    }
}

/// The settings of a group that has a dead-letter topic.
pub(super) struct DeadLetterConfig {
    pub topic: String,
    /// The client that chose the topic.
    pub writer: Delegation,
    /// If dead letters carry the keys and values of their records, the client that enabled this.
    pub copier: Option<Delegation>,
    /// The prefix that the topic's name must have.
    pub prefix: String,
    pub creates_topic: bool,
}

impl DeadLetterConfig {
    pub fn would_create_topic(&self, image: &Image) -> bool {
        self.creates_topic && self.topic.starts_with(&self.prefix) && image.topics().named(&self.topic).is_none()
    }

    /// Without a `policy`, which can verify the recorded clients, they are anonymous.
    pub fn resolve(
        group: &str,
        image: &Image,
        me: NodeId,
        settings: &ResolvedConfig,
        policy: Option<&dyn DeadLetterPolicy>,
    ) -> Option<Self> {
        let value = |scope: ConfigScope, name| image.configs().value(&scope, name).map(str::trim);
        let dynamic = |name| value(ConfigScope::Node(me), name).or_else(|| value(ConfigScope::Cluster, name));
        let is_true = |text: &str| text.eq_ignore_ascii_case("true");
        let copies: GroupKeyName<bool> = key!("errors.deadletterqueue.copy.record.enable");
        let prefix: KeyName<String> = key!("errors.deadletterqueue.topic.name.prefix");
        let creates: KeyName<bool> = key!("errors.deadletterqueue.auto.create.topics.enable");
        let of_group = |name| value(ConfigScope::Group(group.into()), name);
        let client = |name| match policy {
            Some(policy) => policy.decode(image, group, of_group(name)),
            None => Delegation::anonymous(image.security_stage()),
        };
        Some(Self {
            topic: dead_letter_topic(group, image)?.to_owned(),
            writer: client(DEAD_LETTER_WRITER),
            copier: of_group(copies.name()).is_some_and(is_true).then(|| client(DEAD_LETTER_COPIER)),
            prefix: dynamic(prefix.name()).unwrap_or_else(|| settings.text(prefix)).to_owned(),
            creates_topic: dynamic(creates.name()).map_or_else(|| settings.boolean(creates), is_true),
        })
    }
}

fn dead_letter_topic<'a>(group: &str, image: &'a Image) -> Option<&'a str> {
    let name = image.configs().value(&ConfigScope::Group(group.into()), DEAD_LETTER_TOPIC)?.trim();
    (!name.is_empty() && image.cluster().level_of(&SHARE_VERSION) >= 2).then_some(name)
}
