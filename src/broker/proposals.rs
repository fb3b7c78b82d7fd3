//! Carries what leaders propose of their ISRs to the controller (Kafka's `AlterPartitionManager`).
//!
//! Invariant: every proposal's outcome is reported.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::warn;

use super::Broker;
use super::link::{SubmitError, itself};
use crate::base::limits::COMMAND_PATIENCE_MS;
use crate::controller::{AlterPartition, AlterPartitions, AlteredPartition, Command, IsrMember, Refusal, Reply};
use crate::metadata::partitions::Recovery;
use crate::partition::Partition;
use crate::replica::isr::{Outcome, Proposal};

/// Sends the proposals that have gathered as one command, and reports what became of each.
pub(super) async fn propose(broker: Broker, proposals: Vec<(Arc<Partition>, Proposal)>) {
    let Some(epoch) = broker.epoch() else {
        proposals.iter().for_each(|(partition, proposal)| partition.on_proposal_outcome(proposal, Outcome::Refused));
        return;
    };
    let command = Command::AlterPartitions(AlterPartitions {
        leader: broker.node(),
        epoch,
        partitions: proposals.iter().map(|(partition, proposal)| wish(partition, proposal)).collect(),
    });
    let patience = Duration::from_millis(COMMAND_PATIENCE_MS);
    let altered = match submit(&broker, &command, patience).await {
        Ok(Reply::AlteredPartitions(altered)) => altered,
        Ok(other) => unreachable!("AlterPartitions is not answered by {other:?}"),
        Err(error) => {
            warn!(event = "isr.unanswered", %error, "changes of in-sync replicas were not answered");
            let outcome = if let SubmitError::Refused(_) = error { Outcome::Refused } else { Outcome::Unknown };
            for (partition, proposal) in &proposals {
                partition.on_proposal_outcome(proposal, outcome.clone());
            }
            return;
        }
    };
    let accepted = proposals.iter().zip(&altered).filter(|(_, altered)| altered.outcome.is_ok());
    tell_of_shrinks(accepted.map(|(proposal, _)| proposal));
    for ((partition, proposal), altered) in proposals.iter().zip(altered) {
        partition.on_proposal_outcome(proposal, outcome_of(altered));
    }
}

/// One line for each follower, with the first of its partitions: a slow one may lose thousands at once.
fn tell_of_shrinks<'p>(accepted: impl Iterator<Item = &'p (Arc<Partition>, Proposal)>) {
    let mut lost = BTreeMap::new();
    for (partition, proposal) in accepted {
        proposal.lagging.iter().for_each(|follower| lost.entry(follower).or_insert((partition, 0)).1 += 1);
    }
    for (follower, (first, partitions)) in lost {
        warn!(event = "isr.shrunk", %follower, topic = %first.name, partition = %first.index, partitions,
            "Shrinking ISR of so many partitions, this one among them: the follower has not caught up within \
             replica.lag.time.max.ms, or within less if its disk is full");
    }
}

/// Has a command decided, and waits until this broker acts on the metadata that the answer is of: by then its leaders
/// know the settings that the controller went by.
async fn submit(broker: &Broker, command: &Command, patience: Duration) -> Result<Reply, SubmitError> {
    let (reply, index) = broker.0.link.submit(command, &itself("AlterPartition"), patience).await?;
    match timeout(patience, broker.image_at(index)).await {
        Ok(()) => Ok(reply),
        Err(_) => Err(SubmitError::Unknown("this broker has not read the metadata of the answer in time".to_owned())),
    }
}

fn wish(partition: &Partition, proposal: &Proposal) -> AlterPartition {
    AlterPartition {
        topic: partition.topic,
        partition: partition.index,
        leader_epoch: proposal.leader_epoch,
        partition_epoch: proposal.partition_epoch,
        isr: proposal.isr.iter().map(|(node, epoch)| IsrMember { node: *node, epoch: *epoch }).collect(),
        recovery: Recovery::Recovered,
        flushed: proposal.flushed,
    }
}

fn outcome_of(altered: AlteredPartition) -> Outcome {
    match altered.outcome {
        Ok(partition) => {
            Outcome::Accepted { partition_epoch: partition.state.partition_epoch, isr: partition.isr().collect() }
        }
        Err(refused) => match refused.refusal {
            Refusal::IneligibleReplica | Refusal::NotController => Outcome::Refused,
            _ => Outcome::Outdated,
        },
    }
}
