//! Creates the topics of `dohle.create.topics`, which is also known as `KAFKA_CREATE_TOPICS`.
//!
//! Every broker of a cluster may have the same list, because the controller creates each name only once. A broker
//! forgets a topic as soon as it exists, so a topic that is deleted later returns only at the broker's next start.

use tracing::{info, warn};

use crate::broker::limits::COMMAND_TIMEOUT;
use crate::broker::{Broker, SubmitError};
use crate::config::key;
use crate::config::startup_topics::{self, StartupTopic};
use crate::controller::{Command, CreateTopics, NewTopic, RejectionCode, Reply};
use crate::metadata::Image;
use crate::metadata::configs::CLEANUP_POLICY;
use crate::metadata::record::RecordOrigin;

/// The listed topics that have not existed since the broker started.
pub(super) struct PendingTopics {
    topics: Vec<StartupTopic>,
    has_logged_wait: bool,
}

impl PendingTopics {
    pub(super) fn new(broker: &Broker) -> Self {
        // The list was validated when the configuration was loaded.
        let topics = startup_topics::parse(broker.settings().text(key!("dohle.create.topics"))).unwrap_or_default();
        Self { topics, has_logged_wait: false }
    }

    /// Creates the topics for which `image` has enough brokers. The others wait for a call with a later image.
    pub(super) async fn create_missing(&mut self, broker: &Broker, image: &Image) {
        self.topics.retain(|topic| image.topics().named(&topic.name).is_none());
        if self.topics.is_empty() {
            return;
        }

        let brokers = image.nodes().assignable().filter(|node| node.is_active()).count();
        let fits = |topic: &StartupTopic| usize::from(topic.replicas.unsigned_abs()) <= brokers;
        while let Some(position) = self.topics.iter().position(fits) {
            let topic = &self.topics[position];
            match create(broker, topic).await {
                Ok(()) => info!(event = "startup_topic.created", topic = %topic.name, "created a listed topic"),
                // Another broker was faster.
                Err(SubmitError::Rejected(rejection)) if rejection.code == RejectionCode::TopicAlreadyExists => {}
                // A broker has left since `image`, so a later image follows.
                Err(SubmitError::Rejected(rejection)) if rejection.code == RejectionCode::InvalidReplicationFactor => {
                    return;
                }
                Err(SubmitError::Rejected(error)) => {
                    warn!(event = "startup_topic.refused", topic = %topic.name, %error, "failed to create a topic");
                }
                // The controller is unreachable. A new controller changes the image, which leads to another attempt.
                Err(SubmitError::Unknown(_) | SubmitError::NotReady(_)) => return,
            }
            self.topics.remove(position);
        }

        if let Some(topic) = self.topics.first().filter(|_| !self.has_logged_wait) {
            warn!(
                event = "startup_topic.postponed",
                topic = %topic.name,
                replicas = topic.replicas,
                brokers,
                "postponed the creation of a listed topic until enough brokers are up"
            );
            self.has_logged_wait = true;
        }
    }
}

async fn create(broker: &Broker, topic: &StartupTopic) -> Result<(), SubmitError> {
    let new = NewTopic {
        name: topic.name.clone(),
        partitions: topic.partitions,
        replication_factor: topic.replicas,
        assignments: Vec::new(),
        configs: topic.cleanup_policy.iter().map(|policy| (CLEANUP_POLICY.to_owned(), policy.clone())).collect(),
    };
    let origin = RecordOrigin {
        principal: "broker".to_owned(),
        api: "CreateTopics".to_owned(),
        reason: "the node's configuration lists the topic".to_owned(),
        ..RecordOrigin::default()
    };
    let command = Command::CreateTopics(CreateTopics { topics: vec![new] });
    match broker.submit(&command, &origin, COMMAND_TIMEOUT).await? {
        Reply::CreatedTopics(created) => {
            created.into_iter().try_for_each(|topic| topic.outcome.map(drop)).map_err(SubmitError::Rejected)
        }
        other => unreachable!("unexpected reply to CreateTopics: {other:?}"),
    }
}
