//! The inputs, outputs and settings of the transaction coordinator's state machine.

use std::collections::BTreeMap;

use super::metadata::PartitionId;
use crate::base::clock::WallMillis;
use crate::base::ids::{LogEnd, Offset, ProducerId};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::totals::Totals;
use crate::coordinator::{self, CoordinatorLog};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::add_offsets_to_txn::AddOffsetsToTxnResponse;
use crate::kafka_wire::messages::add_partitions_to_txn::AddPartitionsToTxnResult;
use crate::kafka_wire::messages::end_txn::EndTxnResponse;
use crate::kafka_wire::messages::init_producer_id::InitProducerIdResponse;
use crate::metadata::Image;
use crate::record::TransactionMarker;

/// The context in which the transaction coordinator handles one request or timer: its inputs and outputs.
pub struct Env<'a> {
    /// The monotonic time, used for deadlines.
    pub now: Millis,
    /// The wall-clock time, used for timestamps in log records.
    pub wall: WallMillis,
    pub image: &'a Image,
    pub settings: &'a TransactionSettings,
    pub totals: &'a Totals,
    /// The principal that is charged for the data in the current request.
    pub owner: Owner,
    pub log: &'a mut dyn CoordinatorLog,
    /// The leader epoch of the coordinator's partition, which is included in transaction markers.
    pub coordinator_epoch: i32,
    /// The allocator of unused producer IDs. It returns `None` if the broker currently has none left.
    pub new_producer_id: &'a mut dyn FnMut() -> Option<ProducerId>,
    /// The responses that are ready to send, including responses to earlier requests.
    pub replies: &'a mut Vec<DelayedTxnReply>,
    /// The commit and abort markers that the caller must write to data partitions.
    pub markers: &'a mut Vec<MarkerRequest>,
    /// The events that the caller must count and log.
    pub events: &'a mut Vec<TxnEvent>,
}

/// An event that shows an operator which protocol a producer uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TxnEvent {
    /// A transaction began. Any version below 2 means the older protocol.
    Started { id: Text, version: i16 },
    /// A transaction could not begin or grow, because the cluster refuses the older protocol.
    Refused { id: Text, owner: Owner },
}

/// A possibly delayed response from the transaction coordinator.
pub type DelayedTxnReply = coordinator::DelayedReply<TxnResponse>;

#[derive(Clone, PartialEq, Debug)]
pub enum TxnResponse {
    InitProducerId(InitProducerIdResponse),
    /// The AddPartitionsToTxn result for one transaction. The caller converts it to the request's API version.
    AddPartitions(AddPartitionsToTxnResult),
    AddOffsets(AddOffsetsToTxnResponse),
    EndTxn(EndTxnResponse),
    /// The EndTxn request had no effect, because it may belong to an earlier transaction. The caller responds with a
    /// retriable error, and must accept no further EndTxn request on that connection.
    PossiblyLate,
}

/// A request to write a transaction marker to a set of partitions. The caller retries until each partition has the
/// marker or is absent from the metadata, or until this broker stops being the coordinator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MarkerRequest {
    pub transactional_id: Text,
    /// The owner of the transactional ID, in whose turns the markers are written.
    pub owner: Owner,
    pub marker: TransactionMarker,
    pub partitions: Vec<PartitionId>,
    /// Where those partitions have stored the producer's previous marker, if that is known.
    pub previous: BTreeMap<PartitionId, LogEnd>,
    /// Whether the coordinator's log may have lost records of this producer. The marker may then have been written long
    /// ago, and the producer may have begun other transactions since.
    pub follows_loss: bool,
    /// The coordinator log offset that must be committed before the marker is written.
    pub after: Option<Offset>,
}

/// The transaction coordinator's settings, each of which corresponds to a Kafka configuration key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransactionSettings {
    /// `transaction.max.timeout.ms`
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `transaction.remove.expired.transaction.cleanup.interval.ms`
    pub id_expiration_check_ms: u64,
    /// `producer.id.expiration.ms`
    pub producer_expiration_ms: i64,
}
