//! Raises the replication factor of the internal topics to the configured value as brokers join.
//!
//! These topics are created on first use, possibly while there is only one broker. Without this task, losing that
//! broker would permanently lose all consumer groups.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::decision_loop::internal_origin;
use crate::config::ResolvedConfig;
use crate::config::internal_topics::InternalTopic;
use crate::controller::{AlterConfigs, AlterReassignments, Command, ConfigOperation, ConfigTarget, plan_replication};
use crate::metadata::Image;
use crate::metadata::configs::MIN_INSYNC_REPLICAS;
use crate::metadata::partitions::effective_min_isr;
use crate::metadata::topics::Topic;
use crate::quorum::controller::Controller;

/// How often the active controller checks for internal topics with too few replicas.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Number of partitions of an internal topic whose replication factor is raised at the same time.
pub(super) const REASSIGNMENT_BATCH_SIZE: usize = 50;

pub(crate) struct InternalTopicExpander {
    pub controller: Controller,
    pub settings: ResolvedConfig,
}

impl InternalTopicExpander {
    pub async fn run(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.controller.leader_term().is_leader {
                for topic in InternalTopic::ALL {
                    self.expand(topic).await;
                }
            }
        }
    }

    async fn expand(&self, internal: &InternalTopic) {
        let command = next_step(&self.controller.image(), internal, &self.settings);
        let Some(command) = command else { return };
        info!(
            event = "internal_topic.replicas_added",
            topic = internal.name,
            "started adding replicas to an internal topic to reach its configured replication factor"
        );
        // If the command fails, the next check retries it.
        if let Err(error) = self.controller.submit(command, internal_origin("GrowInternalTopic")).await {
            warn!(
                event = "internal_topic.add_replicas_failed",
                topic = internal.name,
                %error,
                "failed to add replicas to an internal topic"
            );
        }
    }
}

/// Returns the next command that grows an internal topic: first add replicas, then raise `min.insync.replicas`.
fn next_step(image: &Image, internal: &InternalTopic, settings: &ResolvedConfig) -> Option<Command> {
    let topic = image.topics().named(internal.name).filter(|it| image.is_internal_topic(&it.name))?;
    if topic.partitions().any(|(_, partition)| partition.is_reassigning()) {
        return None;
    }
    let configured = usize::try_from(settings.number(internal.replicas)).unwrap_or(1);
    let mut partitions = plan_replication(image, topic.id, configured);
    if partitions.is_empty() {
        return raise_min_isr(image, internal, topic, settings);
    }
    partitions.truncate(REASSIGNMENT_BATCH_SIZE);
    Some(Command::AlterReassignments(AlterReassignments {
        partitions,
        keeps_replication_factor: false,
        throttle: None,
    }))
}

fn raise_min_isr(image: &Image, internal: &InternalTopic, topic: &Topic, settings: &ResolvedConfig) -> Option<Command> {
    let replicas = topic.partitions().map(|(_, partition)| partition.replicas.len()).min()?;
    let wanted = internal.min_isr_with(replicas, settings)?;
    // An operator may have lowered `min.insync.replicas` for an outage, so wait until all replicas are in sync.
    if topic.partitions().any(|(_, partition)| partition.is_under_replicated()) {
        return None;
    }
    // The comparison includes the default, because setting a smaller value would lower the one in effect.
    if effective_min_isr(image.configs().min_insync_replicas(topic.id), replicas) >= wanted {
        return None;
    }
    let operations = vec![(MIN_INSYNC_REPLICAS.to_owned(), ConfigOperation::Set(wanted.to_string()))];
    let target = ConfigTarget::Topic(topic.name.to_string());
    Some(Command::AlterConfigs(AlterConfigs::new(target, operations)))
}
