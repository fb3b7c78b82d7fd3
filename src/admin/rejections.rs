//! Converts the controller's rejections for the admin API.
//!
//! A rejection becomes the closest gRPC status, with Kafka's error name and the controller's message.

use tonic::Status;

use crate::controller::{Rejection, RejectionCode};
use crate::grpc::join_hints;

pub(super) fn to_status(rejection: &Rejection) -> Status {
    let message = rejection.to_string();
    match rejection.code {
        RejectionCode::UnknownTopicOrPartition
        | RejectionCode::UnknownTopicId
        | RejectionCode::BrokerIdNotRegistered => Status::not_found(message),
        // `http_auth` retries a request that fails with this code.
        RejectionCode::StaleAcls => {
            let message = "the controller rejected the change, because the ACLs changed after it was authorized";
            Status::aborted(join_hints(message, ["try again"]))
        }
        RejectionCode::UnsupportedVersion => {
            let hint = "upgrade all nodes, then run `dohle cluster upgrade finalize`";
            Status::failed_precondition(join_hints(message, [hint]))
        }
        RejectionCode::ThrottlingQuotaExceeded => Status::resource_exhausted(join_hints(message, ["try again"])),
        RejectionCode::ReplacedTopicChanged => refuse_restore(rejection.message.clone()),
        RejectionCode::TopicAlreadyExists => Status::already_exists(message),
        RejectionCode::InvalidTopic
        | RejectionCode::InvalidPartitions
        | RejectionCode::InvalidReplicationFactor
        | RejectionCode::InvalidReplicaAssignment
        | RejectionCode::InvalidConfig
        | RejectionCode::InvalidRequest => Status::invalid_argument(message),
        _ => Status::failed_precondition(message),
    }
}

/// Returns the error for a restore whose topic may have consumers.
pub(super) fn refuse_restore(message: String) -> Status {
    let hints = [
        "stop every consumer of the topic, including those that are paused or assign their own partitions",
        "then add --force; a consumer that still runs keeps its position, and can skip or repeat records of the \
         restored topic without an error",
        "or restore under an unused name with --as",
    ];
    Status::failed_precondition(join_hints(message, hints))
}
