//! Creates topics, and waits for brokers and partition leaders to become available.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{ClientError, KafkaCluster, TopicView, backoff};
use crate::kafka_wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use crate::kafka_wire::{ErrorCode, Text};

/// The specification of a topic to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicSpec {
    pub name: Text,
    pub partitions: i32,
    pub replication_factor: i16,
    pub configs: BTreeMap<&'static str, String>,
}

impl KafkaCluster {
    /// Waits until at least `count` brokers are up.
    pub async fn wait_for_brokers(&self, count: usize, timeout: Duration) -> Result<(), ClientError> {
        let check = || async {
            self.refresh(&[]).await?;
            (self.brokers().len() >= count).then_some(()).ok_or(ClientError::TooFewBrokers { count })
        };
        self.retry_until(Instant::now() + timeout, check).await
    }

    /// Creates a topic unless it exists already, and waits until all its partitions have leaders.
    pub async fn create_topic(&self, topic: &TopicSpec, timeout: Duration) -> Result<TopicView, ClientError> {
        let deadline = Instant::now() + timeout;
        self.retry_until(deadline, || self.try_create_topic(topic, deadline)).await?;
        self.wait_for_leaders(&topic.name, topic.partitions, deadline).await
    }

    async fn try_create_topic(&self, topic: &TopicSpec, deadline: Instant) -> Result<(), ClientError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let config = |(name, value): (&&'static str, &String)| CreatableTopicConfig {
            name: Text::from_static(name),
            value: Some(Text::from(value.as_str())),
            ..Default::default()
        };
        let creatable = CreatableTopic {
            name: topic.name.clone(),
            num_partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            configs: topic.configs.iter().map(config).collect(),
            ..Default::default()
        };
        let timeout_ms = i32::try_from(remaining.as_millis()).unwrap_or(i32::MAX);
        let request = CreateTopicsRequest { topics: vec![creatable], timeout_ms, ..Default::default() };
        let response = self.call(&request, remaining).await?;
        let Some(result) = response.topics.first() else { return Err(ClientError::NoResponse) };
        match result.error_code {
            ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
            code => Err(ClientError::rejected(&topic.name, code, result.error_message.as_deref())),
        }
    }

    /// Waits until every partition of a topic has a leader.
    async fn wait_for_leaders(
        &self,
        name: &Text,
        partitions: i32,
        deadline: Instant,
    ) -> Result<TopicView, ClientError> {
        let check = || async {
            self.refresh(std::slice::from_ref(name)).await?;
            let has_leaders = |topic: &TopicView| {
                topic.partitions.len() as i32 >= partitions && topic.partitions.values().all(|it| it.leader.is_some())
            };
            self.topic(name).filter(has_leaders).ok_or_else(|| ClientError::NoLeader(name.to_string()))
        };
        self.retry_until(deadline, check).await
    }

    /// Retries `attempt` with backoff until it succeeds, fails with a non-retriable error, or `deadline` passes.
    pub(super) async fn retry_until<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        deadline: Instant,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, ClientError> {
        let mut failures = 0;
        loop {
            let error = match attempt().await {
                Err(error) if error.is_retriable() => error,
                result => return result,
            };
            failures += 1;
            if Instant::now() + backoff(failures) >= deadline {
                return Err(ClientError::Expired { last: Box::new(error) });
            }
            sleep(backoff(failures)).await;
        }
    }
}
