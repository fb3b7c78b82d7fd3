//! AlterReplicaLogDirs (34), versions 1-2. Starts moving replicas between this broker's log directories.
//!
//! The response does not wait for the moves. DescribeLogDirs reports their progress.
//!
//! Errors (per partition):
//! - LOG_DIR_NOT_FOUND: the path is not in `log.dirs`.
//! - REPLICA_NOT_AVAILABLE: this broker has no replica of the partition.
//! - INVALID_REPLICA_ASSIGNMENT: the target is in `cordoned.log.dirs`.
//! - KAFKA_STORAGE_ERROR: the replica is offline, or the target has failed or lacks space.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::Path;
use std::rc::Rc;

use crate::base::ids::PartitionIndex;
use crate::broker::MoveError;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let broker = match context.authorize_one(Resource::Cluster) {
        Ok(authorized) => context.broker(&authorized).clone(),
        Err(error) => return respond(&request, |_, _, _| error.code),
    };
    let throttle = u64::try_from(request.throttle_rate).ok().and_then(NonZeroU64::new);
    let start = move |topic: &str, index, target: &Path| match broker.move_replica(topic, index, target, throttle) {
        Ok(()) => ErrorCode::None,
        Err(MoveError::UnknownDir) => ErrorCode::LogDirNotFound,
        Err(MoveError::NoReplica) => ErrorCode::ReplicaNotAvailable,
        Err(MoveError::Cordoned) => ErrorCode::InvalidReplicaAssignment,
        Err(MoveError::NoSpace { .. } | MoveError::Storage(_)) => ErrorCode::KafkaStorageError,
    };
    context.listener_context().cold_reads.call(move || respond(&request, start)).await
}

/// Builds the response from the result of `start` for each replica. The last target of a repeated replica wins.
fn respond(
    request: &AlterReplicaLogDirsRequest,
    start: impl Fn(&str, PartitionIndex, &Path) -> ErrorCode,
) -> AlterReplicaLogDirsResponse {
    let mut topics = BTreeMap::<_, BTreeMap<_, _>>::new();
    for dir in &request.dirs {
        for topic in &dir.topics {
            let targets = topic.partitions.iter().map(|index| (*index, Path::new(dir.path.as_str())));
            topics.entry(topic.name.as_str()).or_default().extend(targets);
        }
    }
    let results = topics.into_iter().map(|(topic, targets)| {
        let partitions = targets.into_iter().map(|(partition_index, target)| AlterReplicaLogDirPartitionResult {
            partition_index,
            error_code: start(topic, PartitionIndex(partition_index), target),
            ..Default::default()
        });
        let topic_name = topic.to_owned().into();
        AlterReplicaLogDirTopicResult { topic_name, partitions: partitions.collect(), ..Default::default() }
    });
    AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() }
}
