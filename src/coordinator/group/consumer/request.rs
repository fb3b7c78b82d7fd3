//! What a heartbeat must look like, whatever the group.

use super::member::LEFT_STATIC;
use super::refused::Refused;
use crate::coordinator::group::ConsumerSettings;
use crate::coordinator::pattern::compile;
use crate::wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::wire::{ErrorCode, Text};

/// From this version on, members choose their ids themselves.
const MEMBER_IDS_OF_CLIENTS: i16 = 1;

/// The epochs that say something else than how far a member is.
pub const JOIN: i32 = 0;
pub const LEAVE: i32 = -1;

pub fn check(
    version: i16,
    request: &ConsumerGroupHeartbeatRequest,
    settings: &ConsumerSettings,
) -> Result<(), Refused> {
    let epoch = request.member_epoch;
    if version >= MEMBER_IDS_OF_CLIENTS || epoch > JOIN || epoch == LEAVE {
        check_text(Some(&request.member_id), "MemberId")?;
    }
    check_text(Some(&request.group_id), "GroupId")?;
    check_text(request.instance_id.as_ref(), "InstanceId")?;
    check_text(request.rack_id.as_ref(), "RackId")?;
    match epoch {
        JOIN => check_join(request)?,
        LEFT_STATIC if request.instance_id.is_none() => return Err(invalid("InstanceId can't be null.")),
        ..LEFT_STATIC => return Err(invalid("MemberEpoch is invalid.")),
        _ => {}
    }
    check_assignor(request.server_assignor.as_ref(), &settings.assignors)?;
    check_pattern(request.subscribed_topic_regex.as_ref().filter(|_| epoch >= JOIN))
}

fn check_join(request: &ConsumerGroupHeartbeatRequest) -> Result<(), Refused> {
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

fn check_text(text: Option<&Text>, name: &str) -> Result<(), Refused> {
    match text {
        Some(text) if text.trim().is_empty() => Err(invalid(format!("{name} can't be empty."))),
        _ => Ok(()),
    }
}

fn check_assignor(name: Option<&Text>, supported: &[String]) -> Result<(), Refused> {
    match name {
        Some(name) if !supported.iter().any(|it| name == it.as_str()) => {
            let supported = supported.join(", ");
            let message = format!("ServerAssignor {name} is not supported. Supported assignors: {supported}.");
            Err(Refused::new(ErrorCode::UnsupportedAssignor, message))
        }
        _ => Ok(()),
    }
}

fn check_pattern(pattern: Option<&Text>) -> Result<(), Refused> {
    let checked = pattern.map_or(Ok(()), |pattern| compile(pattern).map(drop));
    checked.map_err(|error| {
        let pattern = pattern.map(Text::as_str).unwrap_or_default();
        let message = format!("SubscribedTopicRegex `{pattern}` is not a valid regular expression: {error}.");
        Refused::new(ErrorCode::InvalidRegularExpression, message)
    })
}

fn invalid(message: impl Into<String>) -> Refused {
    Refused::new(ErrorCode::InvalidRequest, message)
}
