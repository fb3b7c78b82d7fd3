//! Lists and describes transactions for admin clients (ListTransactions and DescribeTransactions).

use std::collections::BTreeSet;

use super::metadata::{TxnMetadata, TxnPartition, TxnState};
use super::shard::TxnCoordinatorShard;
use crate::base::clock::WallMillis;
use crate::base::ids::ProducerId;
use crate::base::ledger::Owner;
use crate::coordinator::Reply;
use crate::coordinator::steps::{Page, read_page};
use crate::kafka_wire::messages::describe_transactions::{self, TopicData};
use crate::kafka_wire::messages::list_transactions::{self, ListTransactionsRequest};
use crate::kafka_wire::{ErrorCode, Text};

/// The longest id of a transaction that a finding names. An id can have 32 KiB.
const MAX_NAMED_ID_BYTES: usize = 1_024;

/// A transaction that has been open for a while.
pub(crate) struct LongTransaction {
    pub id: Text,
    pub owner: Owner,
    pub producer: ProducerId,
    pub open_ms: u64,
    /// How long the transaction may be open, or `None` if it cannot time out.
    pub timeout_ms: Option<u64>,
    /// Whether the outcome is decided, so that only markers are missing.
    pub is_ending: bool,
}

/// The filters of a ListTransactions request, except its pattern, which is too slow to match under the lock.
pub struct TransactionFilter {
    states: BTreeSet<Text>,
    /// Whether the request has a state filter. This is true even if the filter names only unknown states.
    filters_by_state: bool,
    producer_ids: BTreeSet<i64>,
    longer_than_ms: Option<i64>,
    /// The requested state names that Kafka does not define, which are reported in the response.
    pub unknown_states: Vec<Text>,
}

impl TransactionFilter {
    /// Parses the filters of a request.
    pub fn new(request: &ListTransactionsRequest) -> Self {
        let (states, unknown_states): (Vec<_>, Vec<_>) =
            request.state_filters.iter().cloned().partition(|name| TxnState::is_valid_name(name));
        Self {
            states: states.into_iter().collect(),
            filters_by_state: !request.state_filters.is_empty(),
            producer_ids: request.producer_id_filters.iter().copied().collect(),
            longer_than_ms: Some(request.duration_filter).filter(|duration_ms| *duration_ms >= 0),
            unknown_states,
        }
    }

    /// Returns whether a transaction passes all filters. One without a start time passes the duration filter.
    fn matches(&self, txn: &TxnMetadata, now: WallMillis) -> bool {
        let duration_ms = now.0.saturating_sub(txn.started.map_or(-1, |at| at.0));
        (!self.filters_by_state || self.states.contains(txn.state.name()))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&txn.producer.id.0))
            && self.longer_than_ms.is_none_or(|longer_than_ms| duration_ms > longer_than_ms)
    }
}

impl TxnCoordinatorShard {
    /// Lists the transactions that match `filter`.
    pub fn list(
        &self,
        now: WallMillis,
        filter: &TransactionFilter,
        first: Option<&Text>,
    ) -> Page<list_transactions::TransactionState> {
        read_page(&self.by_id, first, |id, entry| {
            let txn = &entry.transaction;
            filter.matches(txn, now).then(|| list_transactions::TransactionState {
                transactional_id: id.clone(),
                producer_id: txn.producer.id.0,
                transaction_state: Text::from_static(txn.state.name()),
                ..Default::default()
            })
        })
    }

    /// Lists the transactions that have been open for at least `min_ms`.
    pub(crate) fn long_transactions(
        &self,
        now: WallMillis,
        min_ms: u64,
        first: Option<&Text>,
    ) -> Page<LongTransaction> {
        read_page(&self.by_id, first, |id, entry| {
            let txn = &entry.transaction;
            let is_ending = matches!(txn.state, TxnState::Prepare(_));
            let open_ms = now.0.saturating_sub(txn.started?.0).max(0) as u64;
            let is_long = (is_ending || txn.state == TxnState::Ongoing) && open_ms >= min_ms;
            let is_listed = is_long && id.as_bytes().len() <= MAX_NAMED_ID_BYTES;
            is_listed.then(|| LongTransaction {
                id: id.clone(),
                owner: txn.owner.clone(),
                producer: txn.producer.id,
                open_ms,
                timeout_ms: txn.timeout(),
                is_ending,
            })
        })
    }

    /// Returns the name of each transactional ID's current transaction state.
    pub(crate) fn states(&self, first: Option<&Text>) -> Page<&'static str> {
        read_page(&self.by_id, first, |_, entry| Some(entry.transaction.state.name()))
    }

    /// Returns how many markers wait for their partitions, for each transactional ID that has any.
    pub(crate) fn deferred_marker_counts(&self, first: Option<&Text>) -> Page<usize> {
        read_page(&self.by_id, first, |_, entry| Some(entry.transaction.deferred.len()).filter(|count| *count > 0))
    }

    #[cfg(test)]
    pub(crate) fn deferred_marker_count(&self) -> usize {
        self.by_id.values().map(|entry| entry.transaction.deferred.len()).sum()
    }

    /// Describes one transaction and its partitions.
    pub fn describe(&self, id: &Text) -> Reply<describe_transactions::TransactionState> {
        let response = match self.get(id) {
            Ok(txn) => describe_txn(id, txn),
            Err(_) => {
                let missing = ErrorCode::TransactionalIdNotFound;
                let error_code = if id.is_empty() { ErrorCode::InvalidRequest } else { missing };
                let transactional_id = id.clone();
                describe_transactions::TransactionState { error_code, transactional_id, ..Default::default() }
            }
        };
        Reply { response, after: self.written_at(id) }
    }
}

fn describe_txn(id: &Text, txn: &TxnMetadata) -> describe_transactions::TransactionState {
    let mut topics: Vec<TopicData> = Vec::new();
    for TxnPartition { topic, index, .. } in &txn.partitions {
        match topics.last_mut().filter(|last| last.topic == *topic) {
            Some(last) if last.partitions.last() == Some(&index.0) => {} // two topics have had this name
            Some(last) => last.partitions.push(index.0),
            None => topics.push(TopicData { topic: topic.clone(), partitions: vec![index.0], ..Default::default() }),
        }
    }
    describe_transactions::TransactionState {
        transactional_id: id.clone(),
        transaction_state: Text::from_static(txn.state.name()),
        transaction_timeout_ms: txn.timeout_ms,
        transaction_start_time_ms: txn.started.map_or(-1, |at| at.0),
        producer_id: txn.producer.id.0,
        producer_epoch: txn.producer.epoch.0,
        topics,
        ..Default::default()
    }
}
