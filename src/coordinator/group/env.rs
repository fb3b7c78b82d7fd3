//! The inputs, outputs and settings of the group coordinator's state machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::events::GroupEvent;
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{MetadataIndex, NodeId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::config::{KeyName, key};
use crate::coordinator::totals::Totals;
use crate::coordinator::{self, CoordinatorLog};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::join_group::JoinGroupResponse;
use crate::kafka_wire::messages::sync_group::SyncGroupResponse;
use crate::metadata::Image;

/// The context in which the group coordinator handles one request or timer: its inputs and outputs.
pub struct Env<'a> {
    /// The monotonic time, used for deadlines.
    pub now: Millis,
    /// The wall-clock time, used for timestamps in log records.
    pub wall: WallMillis,
    pub image: &'a Image,
    pub settings: &'a GroupSettings,
    pub totals: &'a Totals,
    /// The principal that is charged for the data in the current request.
    pub owner: Owner,
    pub log: &'a mut dyn CoordinatorLog,
    /// The generator of random member IDs.
    pub new_id: &'a mut dyn FnMut() -> Uuid,
    /// The JoinGroup and SyncGroup responses that are ready to send, including responses to earlier requests.
    pub replies: &'a mut Vec<DelayedGroupReply>,
    /// The joins, leaves, evictions and rebalance steps that have occurred, for the caller to log.
    pub events: &'a mut Vec<GroupEvent>,
}

/// A delayed response to a JoinGroup or SyncGroup request.
pub type DelayedGroupReply = coordinator::DelayedReply<GroupResponse>;

#[derive(Clone, PartialEq, Debug)]
pub enum GroupResponse {
    JoinGroup(JoinGroupResponse),
    SyncGroup(SyncGroupResponse),
}

/// The client that sent a request, as shown by `kafka-consumer-groups --describe --members`.
#[derive(Clone, Copy)]
pub struct ClientInfo<'a> {
    pub id: &'a str,
    /// The client's address, with a leading slash as in Java.
    pub host: &'a str,
    /// The topics that the client may describe, which limit what a consumer group assigns. `None` allows all topics.
    pub topic_filter: Option<&'a TopicFilter>,
    /// The result of the scan that preceded this request. Without it, the group's patterns keep their current topics.
    pub matches: Option<&'a PatternMatches>,
}

/// The result of matching subscription patterns against the topics that one member may describe.
pub struct PatternMatches {
    /// The version of the metadata that was scanned.
    pub(super) version: MetadataIndex,
    /// That member's permissions. `None` allows all topics.
    pub(super) topic_filter: Option<TopicFilter>,
    /// The topics that match each pattern, or the reason why the pattern is invalid.
    pub(super) by_pattern: BTreeMap<Text, Result<Vec<Text>, HintedError>>,
}

/// A function that returns whether the ACLs in an image let a client describe the topic with this name.
pub type TopicFilter = Arc<dyn Fn(&Image, &str) -> bool + Send + Sync>;

/// The group coordinator's settings. Each field has the meaning of the Kafka configuration key it is named after.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupSettings {
    /// The broker that was started with these settings. Its dynamic configuration overrides some of them.
    pub node: NodeId,
    pub initial_rebalance_delay_ms: u64,
    pub min_session_timeout_ms: i32,
    pub max_session_timeout_ms: i32,
    pub max_size: usize,
    /// The time for which offsets are retained after their group becomes empty.
    pub offsets_retention_ms: i64,
    /// The interval between checks for expired offsets.
    pub offsets_retention_check_ms: u64,
    /// The maximum length of the metadata of a committed offset.
    pub offset_metadata_max_bytes: usize,
    pub consumer: ConsumerSettings,
    pub share: ShareSettings,
    pub streams: StreamsSettings,
}

impl GroupSettings {
    /// Returns the current interval for a consumer group that does not override it.
    pub(crate) fn consumer_assignment_interval_ms(&self, image: &Image) -> u64 {
        let dynamic = self.dynamic_value(image, key!("group.consumer.assignment.interval.ms"));
        dynamic.unwrap_or(self.consumer.assignment_interval_ms)
    }

    /// Returns the current interval for a streams group that does not override it.
    pub(crate) fn streams_assignment_interval_ms(&self, image: &Image) -> u64 {
        let dynamic = self.dynamic_value(image, key!("group.streams.assignment.interval.ms"));
        dynamic.unwrap_or(self.streams.assignment_interval_ms)
    }

    fn dynamic_value(&self, image: &Image, key: KeyName<i64>) -> Option<u64> {
        image.configs().node_value(self.node, key.name())
    }
}

/// Settings of streams groups (KIP-1071). All but `max_size` can be overridden for an individual group.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StreamsSettings {
    pub session_timeout_ms: u64,
    /// The configured heartbeat interval. If `None`, the interval depends on the size of the group.
    pub heartbeat_interval_ms: Option<u64>,
    pub assignment_interval_ms: u64,
    pub initial_rebalance_delay_ms: u64,
    pub max_size: usize,
    /// The number of standbys of each task that has state.
    pub standby_replicas: usize,
}

/// Settings of share groups (KIP-932). The first two can be overridden for an individual group.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ShareSettings {
    pub session_timeout_ms: u64,
    /// The configured heartbeat interval. If `None`, the interval depends on the size of the group.
    pub heartbeat_interval_ms: Option<u64>,
    pub max_size: usize,
}

/// Settings of consumer groups (KIP-848). Some of them can be overridden for an individual group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerSettings {
    pub session_timeout_ms: u64,
    /// The configured heartbeat interval. If `None`, the interval depends on the size of the group.
    pub heartbeat_interval_ms: Option<u64>,
    pub assignment_interval_ms: u64,
    pub max_size: usize,
    /// The enabled server-side assignors. The first is the default.
    pub assignors: Vec<String>,
    pub migration: MigrationPolicy,
    pub regex_refresh_interval_ms: u64,
}

/// The directions in which a non-empty group may migrate between the classic and consumer protocols.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MigrationPolicy {
    Bidirectional,
    Upgrade,
    Downgrade,
    Disabled,
}
