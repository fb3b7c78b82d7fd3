//! Matches subscription patterns against all topics, outside the coordinator's lock.
//!
//! Compiling one long pattern takes many milliseconds, during which the lock would stall every group of the shard.
//! Before a heartbeat, the coordinator therefore hands out a [`PatternScan`] if one is needed. The caller runs it on a
//! worker, and passes the [`PatternMatches`] back with the heartbeat.

use std::collections::BTreeSet;

use super::ConsumerGroup;
use super::validation::JOIN_EPOCH;
use crate::base::error::HintedError;
use crate::coordinator::group::{ClientInfo, Env, PatternMatches};
use crate::coordinator::pattern::compile;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::metadata::Image;

/// The patterns that a heartbeat needs, and the metadata to match them against.
pub(crate) struct PatternScan {
    patterns: BTreeSet<Text>,
    image: Box<Image>,
}

impl PatternScan {
    /// Returns the scan that must precede `request`, if any. `group` is `None` if the consumer group does not exist.
    pub(crate) fn plan(
        group: Option<&ConsumerGroup>,
        env: &Env<'_>,
        client: ClientInfo<'_>,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Option<Self> {
        if request.member_epoch < JOIN_EPOCH {
            return None;
        }
        let requested = request.subscribed_topic_regex.as_ref().filter(|pattern| !pattern.is_empty());
        let group = group.filter(|group| requested.is_some() || group.will_refresh(env, client, &request.member_id));
        let subscriptions = group.into_iter().flat_map(|group| group.state.index.subscriptions().keys());
        let patterns: BTreeSet<Text> =
            subscriptions.filter_map(|it| it.pattern.as_ref()).chain(requested).cloned().collect();
        (!patterns.is_empty()).then(|| Self { patterns, image: Box::new(env.image.clone()) })
    }

    /// Compiles and matches the patterns. This can be slow, so it must not run on a reactor.
    pub(crate) fn run(self) -> PatternMatches {
        let find_topics = |pattern: &Text| -> Result<Vec<Text>, HintedError> {
            let regex = compile(pattern)?;
            let topics = self.image.topics().iter_by_name().filter(|topic| regex.is_match(topic.name.as_bytes()));
            Ok(topics.map(|topic| Text::from(&*topic.name)).collect())
        };
        let by_pattern = self.patterns.iter().map(|pattern| (pattern.clone(), find_topics(pattern))).collect();
        PatternMatches { version: self.image.applied(), by_pattern }
    }
}
