//! Has the cluster's own topics get the replicas that they are to have, as brokers come.
//!
//! They are made when they are first needed, which may be before the second broker is there. Without this, the groups
//! of a cluster that began with one node would be lost with that node for ever.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::active::own_origin;
use super::controller::Controller;
use crate::base::limits::{REASSIGNED_AT_ONCE, REBALANCE_MS};
use crate::config::Resolved;
use crate::config::internal_topics::{CONSUMER_OFFSETS, InternalTopic, TRANSACTION_STATE};
use crate::controller::{AlterConfigs, AlterReassignments, Command, ConfigOperation, ConfigTarget, replicate};
use crate::metadata::Image;
use crate::metadata::configs::MIN_INSYNC_REPLICAS;
use crate::metadata::topics::Topic;

pub(super) struct InternalTopics {
    pub controller: Controller,
    pub settings: Resolved,
}

impl InternalTopics {
    pub async fn run(self) {
        loop {
            sleep(Duration::from_millis(REBALANCE_MS)).await;
            if self.controller.leader_term().is_ours {
                self.look_after(&CONSUMER_OFFSETS).await;
                self.look_after(&TRANSACTION_STATE).await;
            }
        }
    }

    async fn look_after(&self, internal: &InternalTopic) {
        let command = next_step(&self.controller.image(), internal, &self.settings);
        let Some(command) = command else { return };
        info!(event = "internal_topic.grows", topic = internal.name, "it gets what it is configured to have");
        // Whatever keeps it from being decided, the next look finds the same.
        if let Err(error) = self.controller.submit(command, own_origin("GrowInternalTopic")).await {
            warn!(event = "internal_topic.not_grown", topic = internal.name, %error, "it stays as it is for now");
        }
    }
}

/// What the topic needs next: more replicas for some partitions, or, once all have them, more of them in sync.
fn next_step(image: &Image, internal: &InternalTopic, settings: &Resolved) -> Option<Command> {
    let topic = image.topics().named(internal.name)?;
    if topic.partitions().any(|(_, partition)| partition.is_reassigned()) {
        return None;
    }
    let configured = usize::try_from(settings.number(internal.replicas)).unwrap_or(1);
    let mut partitions = replicate(image, topic.id, configured);
    if partitions.is_empty() {
        return min_isr(image, internal, topic, settings);
    }
    partitions.truncate(REASSIGNED_AT_ONCE);
    Some(Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor: false }))
}

fn min_isr(image: &Image, internal: &InternalTopic, topic: &Topic, settings: &Resolved) -> Option<Command> {
    let replicas = topic.partitions().map(|(_, partition)| partition.replicas.len()).min()?;
    let wanted = internal.min_isr_with(replicas, settings)?;
    // Whoever has lowered it in an outage is left alone until that is over.
    if topic.partitions().any(|(_, partition)| partition.is_under_replicated()) {
        return None;
    }
    if image.configs().min_insync_replicas(topic.id) >= wanted {
        return None;
    }
    let operations = vec![(MIN_INSYNC_REPLICAS.to_owned(), ConfigOperation::Set(wanted.to_string()))];
    let target = ConfigTarget::Topic(topic.name.to_string());
    Some(Command::AlterConfigs(AlterConfigs::of(target, operations)))
}
