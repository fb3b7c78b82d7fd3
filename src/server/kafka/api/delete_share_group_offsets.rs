//! DeleteShareGroupOffsets (92), version 0. Deletes the delivery state of some topics from a share group that has no
//! members. If the group consumes such a topic again, it starts at `share.auto.offset.reset`.
//!
//! Errors:
//! - GROUP_ID_NOT_FOUND, and NON_EMPTY_GROUP, also while the topics have dead letters pending.
//! - NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, GROUP_AUTHORIZATION_FAILED, UNSUPPORTED_VERSION.
//! - For a topic: TOPIC_AUTHORIZATION_FAILED, and UNKNOWN_TOPIC_OR_PARTITION, also if the group has no state for it.

use std::rc::Rc;

use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic as ResponseTopic,
};
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::share::READ_TOPIC;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Delete);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    match delete(&context, request).await {
        Ok(responses) => DeleteShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(error_code) => DeleteShareGroupOffsetsResponse { error_code, ..Default::default() },
    }
}

async fn delete(
    context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<ResponseTopic>, ErrorCode> {
    let broker = context.broker(&context.authorize_share_group(&request.group_id)?);
    let version = context.require_empty_share_group(&request.group_id, false).await?;
    let view = context.view_with(READ_TOPIC);
    let ids: Vec<_> =
        request.topics.iter().map(|it| view.topic(TopicRef::Name(&it.topic_name)).map(|it| it.id.0)).collect();
    let deleted = broker
        .share_groups()
        .delete_state(&request.group_id, context.client.owner(), Some(ids.iter().flatten().copied().collect()), version)
        .await;
    let deleted = deleted.ok_or(ErrorCode::CoordinatorNotAvailable)??;
    let responses = request.topics.into_iter().zip(ids).map(|(topic, id)| {
        let mut response = ResponseTopic { topic_name: topic.topic_name, ..Default::default() };
        match id {
            Ok(id) if deleted.binary_search(&id).is_ok() => response.topic_id = id,
            Ok(_) => {
                response.error_code = ErrorCode::UnknownTopicOrPartition;
                response.error_message = Some("The group has no offsets for this topic.".into());
            }
            Err(error) => response.error_code = error.code(),
        }
        response
    });
    Ok(responses.collect())
}
