//! Sends requests to coordinators and partition leaders, and retries them as Kafka's clients do.

use std::collections::BTreeMap;
use std::time::Duration;

use dohle::base::ids::{NodeId, Offset, PartitionIndex};
use dohle::client::{BrokerConnection, ClientError, KafkaCluster as Client, TopicPartition};
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use dohle::kafka_wire::{ErrorCode, Request, Text};
use tokio::time::{Instant, sleep};

use crate::cluster::members::check_code;

/// The timeouts for a single response, and for a request including all its retries.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_BACKOFF: Duration = Duration::from_millis(40);

/// The last OffsetFetch version that takes a single group.
const OFFSET_FETCH_VERSION: i16 = 7;

/// The coordinator types (`key_type`) of a FindCoordinator request.
pub const GROUP_KEY_TYPE: i8 = 0;
pub const TXN_KEY_TYPE: i8 = 1;

/// The destination of a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Target {
    GroupCoordinator(Text),
    TransactionCoordinator(Text),
    Leader(TopicPartition),
}

/// The error of a request that failed after any retries.
#[derive(Debug)]
pub struct RequestError {
    pub error: ClientError,
    /// Whether the request was sent only once and was rejected, so that it certainly had no effect.
    pub is_rejected: bool,
}

impl From<RequestError> for ClientError {
    fn from(failure: RequestError) -> Self {
        failure.error
    }
}

/// Sends requests one at a time, with a dedicated connection for each destination.
pub struct Requester<'a> {
    client: &'a Client,
    connections: BTreeMap<Target, BrokerConnection>,
}

impl<'a> Requester<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self { client, connections: BTreeMap::new() }
    }

    /// Sends a request with a version of at most `max_version`, and retries retriable errors until the timeout. `code`
    /// extracts the error code from a response.
    pub async fn send_with_retry<R: Request>(
        &mut self,
        target: &Target,
        max_version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> ErrorCode,
    ) -> Result<R::Response, RequestError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut is_first = true;
        loop {
            let result = self.send_once(target, max_version, request).await;
            let error = match result.and_then(|response| check_code(target.name(), code(&response)).map(|()| response))
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            if !error.is_retriable() || Instant::now() >= deadline {
                let is_rejected = is_first && error.code().is_some_and(|code| !code.is_retriable());
                return Err(RequestError { error, is_rejected });
            }
            is_first = false;
            self.connections.remove(target);
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Sends a request once.
    pub async fn send_once<R: Request>(
        &mut self,
        target: &Target,
        max_version: i16,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let connection = match self.connections.get(target).filter(|connection| connection.is_open()) {
            Some(connection) => connection.clone(),
            None => self.connect(target).await?,
        };
        connection.send_up_to(max_version, request, Instant::now() + RESPONSE_TIMEOUT)?.recv().await
    }

    /// Fetches a group's committed offset for a partition, after any pending transactional commit has ended.
    pub async fn fetch_offset(
        &mut self,
        group: &Text,
        topic: &'static str,
        index: PartitionIndex,
    ) -> Result<Offset, ClientError> {
        let topic = OffsetFetchRequestTopic {
            name: Text::from_static(topic),
            partition_indexes: vec![index.0],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: group.clone(),
            topics: Some(vec![topic]),
            require_stable: true,
            ..Default::default()
        };
        let code = |response: &<OffsetFetchRequest as Request>::Response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(partitions.map(|partition| partition.error_code).chain([response.error_code]))
        };
        let coordinator = Target::GroupCoordinator(group.clone());
        let response = self.send_with_retry(&coordinator, OFFSET_FETCH_VERSION, &request, code).await?;
        let partition = response.topics.first().and_then(|topic| topic.partitions.first());
        // An offset of -1 means that nothing is committed, so start from 0.
        partition.map(|partition| Offset(partition.committed_offset.max(0))).ok_or(ClientError::NoResponse)
    }

    async fn connect(&mut self, target: &Target) -> Result<BrokerConnection, ClientError> {
        let topic = if let Target::Leader(partition) = target { Some(partition.topic.clone()) } else { None };
        self.client.refresh(topic.as_slice()).await?;
        let node = match target {
            Target::GroupCoordinator(group) => find_coordinator(self.client, GROUP_KEY_TYPE, group).await?,
            Target::TransactionCoordinator(id) => find_coordinator(self.client, TXN_KEY_TYPE, id).await?,
            Target::Leader(partition) => match self.client.leader(partition) {
                Some(leader) => leader.node,
                None => return Err(ClientError::NoLeader(partition.to_string())),
            },
        };
        let connection = self.client.dial(node).await?;
        self.connections.insert(target.clone(), connection.clone());
        Ok(connection)
    }
}

/// Returns the node that coordinates a group or a transactional id.
pub async fn find_coordinator(client: &Client, key_type: i8, key: &Text) -> Result<NodeId, ClientError> {
    let request = FindCoordinatorRequest { key_type, coordinator_keys: vec![key.clone()], ..Default::default() };
    let response = client.call(&request, RESPONSE_TIMEOUT).await?;
    let found = response.coordinators.first().ok_or(ClientError::NoResponse)?;
    check_code("FindCoordinator", found.error_code)?;
    Ok(NodeId(found.node_id))
}

pub fn first_error(mut codes: impl Iterator<Item = ErrorCode>) -> ErrorCode {
    codes.find(|code| code.is_error()).unwrap_or(ErrorCode::None)
}

impl Target {
    fn name(&self) -> &str {
        match self {
            Self::GroupCoordinator(key) | Self::TransactionCoordinator(key) => key,
            Self::Leader(partition) => &partition.topic,
        }
    }
}
