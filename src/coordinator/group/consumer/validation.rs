//! The checks of a ConsumerGroupHeartbeat request that do not depend on the group.

use super::member::STATIC_LEAVE_EPOCH;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::{ConsumerSettings, PatternMatches};
use crate::coordinator::pattern::compile;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::{ErrorCode, Text};

/// The first ConsumerGroupHeartbeat version in which clients generate their own member ids.
const CLIENT_MEMBER_ID_VERSION: i16 = 1;

/// The member epoch that a consumer sends in its heartbeat to join a group.
pub(crate) const JOIN_EPOCH: i32 = 0;
pub(crate) const LEAVE_EPOCH: i32 = -1;

pub(crate) fn check_heartbeat(
    version: i16,
    request: &ConsumerGroupHeartbeatRequest,
    settings: &ConsumerSettings,
    matches: Option<&PatternMatches>,
) -> Result<(), GroupError> {
    let epoch = request.member_epoch;
    if version >= CLIENT_MEMBER_ID_VERSION || epoch > JOIN_EPOCH || epoch == LEAVE_EPOCH {
        check_not_blank(Some(&request.member_id), "MemberId")?;
    }
    check_not_blank(Some(&request.group_id), "GroupId")?;
    check_not_blank(request.instance_id.as_ref(), "InstanceId")?;
    check_not_blank(request.rack_id.as_ref(), "RackId")?;
    match epoch {
        JOIN_EPOCH => check_join(request)?,
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => return Err(invalid("InstanceId can't be null.")),
        ..STATIC_LEAVE_EPOCH => return Err(invalid("MemberEpoch is invalid.")),
        _ => {}
    }
    check_assignor(request.server_assignor.as_ref(), &settings.assignors)?;
    check_pattern(request.subscribed_topic_regex.as_ref().filter(|_| epoch >= JOIN_EPOCH), matches)
}

fn check_join(request: &ConsumerGroupHeartbeatRequest) -> Result<(), GroupError> {
    if request.rebalance_timeout_ms == -1 {
        Err(invalid("RebalanceTimeoutMs must be provided in first request."))
    } else if request.topic_partitions.as_ref().is_none_or(|partitions| !partitions.is_empty()) {
        Err(invalid("TopicPartitions must be empty when (re-)joining."))
    } else if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() {
        Err(invalid("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining."))
    } else {
        Ok(())
    }
}

pub(crate) fn check_not_blank(text: Option<&Text>, name: &str) -> Result<(), GroupError> {
    match text {
        Some(text) if text.trim().is_empty() => Err(invalid(format!("{name} can't be empty."))),
        _ => Ok(()),
    }
}

fn check_assignor(name: Option<&Text>, supported: &[String]) -> Result<(), GroupError> {
    match name {
        Some(name) if !supported.iter().any(|it| name == it.as_str()) => {
            let supported = supported.join(", ");
            let message = format!("ServerAssignor {name} is not supported. Supported assignors: {supported}.");
            Err(GroupError::new(ErrorCode::UnsupportedAssignor, message))
        }
        _ => Ok(()),
    }
}

/// Checks that a pattern is valid. It is compiled here only if no scan has covered it.
fn check_pattern(pattern: Option<&Text>, matches: Option<&PatternMatches>) -> Result<(), GroupError> {
    let Some(pattern) = pattern.filter(|pattern| !pattern.is_empty()) else { return Ok(()) };
    let checked = match matches.and_then(|matches| matches.by_pattern.get(pattern)) {
        Some(Ok(_)) => Ok(()),
        Some(Err(error)) => Err(error.clone()),
        None => compile(pattern).map(drop),
    };
    checked.map_err(|error| {
        let message = format!("SubscribedTopicRegex `{pattern}` is not a valid regular expression: {error}.");
        GroupError::new(ErrorCode::InvalidRegularExpression, message)
    })
}

pub(crate) fn invalid(message: impl Into<String>) -> GroupError {
    GroupError::new(ErrorCode::InvalidRequest, message)
}
