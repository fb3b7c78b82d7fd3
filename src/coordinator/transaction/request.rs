//! Defines the transaction coordinator's [`TxnRequest`] type and builds its error responses.

use super::env::Response;
use crate::wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use crate::wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
};
use crate::wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use crate::wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::wire::{ErrorCode, Text};

/// A request to the transaction coordinator, with its API version.
#[derive(Clone, Debug)]
pub enum TxnRequest {
    InitProducerId(i16, InitProducerIdRequest),
    AddPartitions(i16, AddPartitionsToTxnTransaction),
    AddOffsets(i16, AddOffsetsToTxnRequest),
    EndTxn(i16, EndTxnRequest),
}

impl TxnRequest {
    /// Returns a copy of the transactional ID that does not keep the request's buffer alive.
    pub fn transactional_id(&self) -> Text {
        match self {
            Self::InitProducerId(_, request) => {
                request.transactional_id.as_ref().map(Text::detached).unwrap_or_default()
            }
            Self::AddPartitions(_, request) => request.transactional_id.detached(),
            Self::AddOffsets(_, request) => request.transactional_id.detached(),
            Self::EndTxn(_, request) => request.transactional_id.detached(),
        }
    }

    /// Builds an error response, with a code that the request's version supports.
    pub fn error_response(&self, code: ErrorCode) -> Response {
        let error_code = self.code_for_version(code);
        match self {
            Self::InitProducerId(..) => Response::InitProducerId(InitProducerIdResponse {
                error_code,
                producer_epoch: -1,
                ..Default::default()
            }),
            Self::AddPartitions(_, request) => Response::AddPartitions(build_result(request, |_, _| error_code)),
            Self::AddOffsets(..) => Response::AddOffsets(AddOffsetsToTxnResponse { error_code, ..Default::default() }),
            Self::EndTxn(..) => Response::EndTxn(EndTxnResponse { error_code, ..Default::default() }),
        }
    }

    /// Maps PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for old clients, which would treat it as unknown and not fatal.
    fn code_for_version(&self, code: ErrorCode) -> ErrorCode {
        let (version, min_version) = match self {
            Self::InitProducerId(version, _) => (*version, 4),
            Self::AddPartitions(version, _) | Self::AddOffsets(version, _) | Self::EndTxn(version, _) => (*version, 2),
        };
        if code == ErrorCode::ProducerFenced && version < min_version { ErrorCode::InvalidProducerEpoch } else { code }
    }
}

/// Builds an AddPartitionsToTxn result by calling `code_for` for each requested partition.
pub fn build_result(
    request: &AddPartitionsToTxnTransaction,
    code_for: impl Fn(&Text, i32) -> ErrorCode,
) -> AddPartitionsToTxnResult {
    let topics = request.topics.iter().map(|topic| {
        let partition = |index: &i32| AddPartitionsToTxnPartitionResult {
            partition_index: *index,
            partition_error_code: code_for(&topic.name, *index),
            ..Default::default()
        };
        AddPartitionsToTxnTopicResult {
            name: topic.name.clone(),
            results_by_partition: topic.partitions.iter().map(partition).collect(),
            ..Default::default()
        }
    });
    AddPartitionsToTxnResult {
        transactional_id: request.transactional_id.clone(),
        topic_results: topics.collect(),
        ..Default::default()
    }
}
