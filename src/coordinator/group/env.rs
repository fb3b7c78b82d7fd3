//! What the groups of a partition are given for one step, and what they give back besides their answer.

use super::memory::MemberBudget;
use crate::base::clock::WallMillis;
use crate::base::ids::Uuid;
use crate::base::time::Millis;
use crate::coordinator::{self, CoordinatorLog};
use crate::metadata::Image;
use crate::wire::messages::join_group::JoinGroupResponse;
use crate::wire::messages::sync_group::SyncGroupResponse;

/// The outside, for the time of one step.
pub struct Env<'a> {
    /// For deadlines.
    pub now: Millis,
    /// For timestamps that are written down.
    pub wall: WallMillis,
    pub image: &'a Image,
    pub settings: &'a GroupSettings,
    pub member_budget: &'a MemberBudget,
    pub log: &'a mut dyn CoordinatorLog,
    /// Makes random ids, for members.
    pub new_id: &'a mut dyn FnMut() -> Uuid,
    /// Answers to requests that have waited: of this step's request or of earlier ones.
    pub answers: &'a mut Vec<Answer>,
}

/// The answer to a request that has waited.
pub type Answer = coordinator::Answer<Response>;

#[derive(Clone, PartialEq, Debug)]
pub enum Response {
    JoinGroup(JoinGroupResponse),
    SyncGroup(SyncGroupResponse),
}

/// Who sends a request, as `kafka-consumer-groups --describe --members` shows it.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pub id: &'a str,
    /// Its address, with the slash that Java puts before it.
    pub host: &'a str,
}

/// The broker's settings that concern groups; Kafka's keys with the same names say what they mean.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupSettings {
    pub initial_rebalance_delay_ms: u64,
    pub min_session_timeout_ms: i32,
    pub max_session_timeout_ms: i32,
    pub max_size: usize,
    /// How long offsets are kept after the group is empty.
    pub offsets_retention_ms: i64,
    /// How often offsets are looked for that are no longer kept.
    pub offsets_retention_check_ms: u64,
    /// The longest metadata that a commit may carry.
    pub offset_metadata_max_bytes: usize,
    pub consumer: ConsumerSettings,
}

/// Settings of groups whose coordinator assigns (KIP-848). The first three can be set for each group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerSettings {
    pub session_timeout_ms: u64,
    /// Nothing if no operator has set it: it then follows the size of the group.
    pub heartbeat_interval_ms: Option<u64>,
    pub assignment_interval_ms: u64,
    pub max_size: usize,
    /// The first is the default.
    pub assignors: Vec<String>,
    pub migration: Migration,
    pub regex_refresh_interval_ms: u64,
}

/// Which way a group may change its protocol while it has members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Migration {
    Bidirectional,
    Upgrade,
    Downgrade,
    Disabled,
}
