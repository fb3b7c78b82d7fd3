//! Determines which topics a classic group is subscribed to, so that their offsets are retained.

use std::collections::BTreeSet;

use super::{ClassicGroup, ClassicState};
use crate::base::clock::WallMillis;
use crate::coordinator::group::offsets::TopicsInUse;
use crate::wire::consumer_protocol::{ConsumerSubscription, PROTOCOL_TYPE};

impl ClassicGroup {
    pub fn topics_in_use(&self) -> TopicsInUse {
        if self.members.is_empty() || !self.has_consumer_protocol() {
            return TopicsInUse::Only(BTreeSet::new());
        }
        let protocol = self.protocol.clone().unwrap_or_default();
        let subscribed = self.members.values().map(|member| ConsumerSubscription::decode(member.metadata(&protocol)));
        match subscribed.collect::<Result<Vec<_>, _>>() {
            Ok(members) => TopicsInUse::Only(members.into_iter().flat_map(|member| member.topics).collect()),
            Err(_) => TopicsInUse::All,
        }
    }

    pub fn has_consumer_protocol(&self) -> bool {
        self.protocol_type.as_ref().is_some_and(|name| name == PROTOCOL_TYPE)
    }

    /// Returns when the retention period starts for an offset committed at `committed`, or `None` if it cannot expire.
    /// The period starts when the group became empty (KIP-211), or at the commit for a standalone consumer or a stable
    /// group of consumers.
    pub fn retention_start(&self, committed: WallMillis) -> Option<WallMillis> {
        match self.state {
            _ if self.protocol_type.is_none() => Some(committed),
            ClassicState::Empty { since } => Some(since.unwrap_or(committed)),
            ClassicState::Stable if self.has_consumer_protocol() => Some(committed),
            _ => None,
        }
    }
}
