//! What tools see of transactions.

use std::collections::BTreeSet;

use regex::bytes::Regex;

use super::lifecycle::Transaction;
use super::state::State;
use super::transactions::Transactions;
use crate::base::clock::WallMillis;
use crate::coordinator::Reply;
use crate::coordinator::pattern::compile;
use crate::wire::messages::describe_transactions::{self, TopicData};
use crate::wire::messages::list_transactions::{self, ListTransactionsRequest};
use crate::wire::{ErrorCode, Text};

/// Which transactions a ListTransactions request is about.
pub struct TransactionFilter {
    states: BTreeSet<Text>,
    /// Whether any state is meant, also one that was not known.
    has_states: bool,
    producer_ids: BTreeSet<i64>,
    longer_than_ms: Option<i64>,
    pattern: Option<Regex>,
    /// What was asked for as a state and is none: the answer says so.
    pub unknown_states: Vec<Text>,
}

impl TransactionFilter {
    /// Fails if the pattern is none.
    pub fn new(asked: &ListTransactionsRequest) -> Result<Self, ErrorCode> {
        let pattern = asked.transactional_id_pattern.as_ref().filter(|pattern| !pattern.is_empty());
        let pattern =
            pattern.map(|pattern| compile(pattern)).transpose().map_err(|_| ErrorCode::InvalidRegularExpression)?;
        let (states, unknown_states): (Vec<_>, Vec<_>) =
            asked.state_filters.iter().cloned().partition(|name| State::is_name(name));
        Ok(Self {
            states: states.into_iter().collect(),
            has_states: !asked.state_filters.is_empty(),
            producer_ids: asked.producer_id_filters.iter().copied().collect(),
            longer_than_ms: Some(asked.duration_filter).filter(|duration_ms| *duration_ms >= 0),
            pattern,
            unknown_states,
        })
    }

    /// What has never begun counts as very long, as it does for Kafka.
    fn lets_in(&self, id: &str, it: &Transaction, now: WallMillis) -> bool {
        let duration_ms = now.0.saturating_sub(it.started.map_or(-1, |at| at.0));
        (!self.has_states || self.states.contains(it.state.name()))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&it.producer.id.0))
            && self.longer_than_ms.is_none_or(|longer_than_ms| duration_ms > longer_than_ms)
            && self.pattern.as_ref().is_none_or(|pattern| pattern.is_match(id.as_bytes()))
    }
}

impl Transactions {
    /// The transactions that a filter lets in.
    pub fn list(&self, now: WallMillis, filter: &TransactionFilter) -> Vec<list_transactions::TransactionState> {
        let all = self.by_id.iter().map(|(id, entry)| (id, &entry.transaction));
        let wanted = all.filter(|(id, transaction)| filter.lets_in(id, transaction, now));
        let listed = wanted.map(|(id, it)| list_transactions::TransactionState {
            transactional_id: id.clone(),
            producer_id: it.producer.id.0,
            transaction_state: Text::from_static(it.state.name()),
            ..Default::default()
        });
        listed.collect()
    }

    /// The name of the state of each transactional id.
    pub fn states(&self) -> Vec<&'static str> {
        self.by_id.values().map(|entry| entry.transaction.state.name()).collect()
    }

    /// One transaction, with its partitions.
    pub fn describe(&self, id: &Text) -> Reply<describe_transactions::TransactionState> {
        let response = match self.known(id) {
            Ok(known) => described(id, known),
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

fn described(id: &Text, it: &Transaction) -> describe_transactions::TransactionState {
    let mut topics: Vec<TopicData> = Vec::new();
    for (topic, partition) in &it.partitions {
        match topics.last_mut().filter(|last| last.topic == *topic) {
            Some(last) => last.partitions.push(*partition),
            None => {
                topics.push(TopicData { topic: topic.clone(), partitions: vec![*partition], ..Default::default() });
            }
        }
    }
    describe_transactions::TransactionState {
        transactional_id: id.clone(),
        transaction_state: Text::from_static(it.state.name()),
        transaction_timeout_ms: it.timeout_ms,
        transaction_start_time_ms: it.started.map_or(-1, |at| at.0),
        producer_id: it.producer.id.0,
        producer_epoch: it.producer.epoch.0,
        topics,
        ..Default::default()
    }
}
