//! Allocates blocks of producer ids to brokers. No id is ever allocated twice.

use super::Rejection;
use super::draft::Draft;
use crate::base::ids::{BrokerEpoch, NodeId, ProducerId};
use crate::metadata::MetadataRecord;

/// The number of ids in a block, as in Kafka. Ids that are unused when the broker stops are never reused.
const BLOCK_LEN: i64 = 1000;

/// A range of `len` producer ids, starting at `first`, that is reserved for one broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducerIdBlock {
    pub first: ProducerId,
    pub len: i64,
}

pub(super) fn allocate(draft: &mut Draft<'_>, node: NodeId, epoch: BrokerEpoch) -> Result<ProducerIdBlock, Rejection> {
    draft.node(node, epoch)?;
    let first = draft.image().cluster().next_producer_id;
    let next = ProducerId(first.0 + BLOCK_LEN);
    draft.record(MetadataRecord::ProducerIdsAllocated { node, epoch, next });
    Ok(ProducerIdBlock { first, len: BLOCK_LEN })
}
