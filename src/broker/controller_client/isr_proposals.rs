//! Sends the ISR changes that partition leaders propose to the controller, like Kafka's `AlterPartitionManager`.
//!
//! The outcome of every proposal is reported back to its partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::warn;

use super::link::{SubmitError, broker_origin};
use crate::broker::Broker;
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::controller::{AlterPartition, AlterPartitions, AlteredPartition, Command, IsrMember, RejectionCode, Reply};
use crate::metadata::partitions::LeaderRecovery;
use crate::partition::Partition;
use crate::replication_rules::isr::{IsrProposal, ProposalOutcome};

/// Sends a batch of ISR proposals as one command, and reports each outcome to its partition.
pub(crate) async fn propose(broker: Broker, proposals: Vec<(Arc<Partition>, IsrProposal)>) {
    let Some(epoch) = broker.epoch() else {
        proposals
            .iter()
            .for_each(|(partition, proposal)| partition.on_proposal_outcome(proposal, ProposalOutcome::Rejected));
        return;
    };
    let command = Command::AlterPartitions(AlterPartitions {
        leader: broker.node(),
        epoch,
        partitions: proposals.iter().map(|(partition, proposal)| to_request(partition, proposal)).collect(),
    });
    let max_wait = COMMAND_TIMEOUT;
    let shrinks = proposals.iter().filter(|(_, proposal)| !proposal.lagging.is_empty()).count();
    let reason = match shrinks {
        0 => "the leader reported that its followers had caught up",
        _ if shrinks == proposals.len() => "a follower did not catch up with the leader in time",
        _ => "some followers fell behind the leader, and others caught up",
    };
    let altered = match submit(&broker, &command, reason, max_wait).await {
        Ok(Reply::AlteredPartitions(altered)) => altered,
        Ok(other) => unreachable!("unexpected reply to AlterPartitions: {other:?}"),
        Err(error) => {
            warn!(event = "isr.update_failed", %error, "failed to submit ISR changes to the controller");
            let outcome =
                if let SubmitError::Rejected(_) = error { ProposalOutcome::Rejected } else { ProposalOutcome::Unknown };
            for (partition, proposal) in &proposals {
                partition.on_proposal_outcome(proposal, outcome.clone());
            }
            return;
        }
    };
    let accepted = proposals.iter().zip(&altered).filter(|(_, altered)| altered.outcome.is_ok());
    log_isr_shrinks(accepted.map(|(proposal, _)| proposal));
    for ((partition, proposal), altered) in proposals.iter().zip(altered) {
        partition.on_proposal_outcome(proposal, outcome_of(altered));
    }
}

/// Logs one warning for each follower that was removed from ISRs, however many partitions are affected.
fn log_isr_shrinks<'p>(accepted: impl Iterator<Item = &'p (Arc<Partition>, IsrProposal)>) {
    let mut by_follower = BTreeMap::new();
    for (partition, proposal) in accepted {
        proposal.lagging.iter().for_each(|follower| by_follower.entry(follower).or_insert((partition, 0)).1 += 1);
    }
    for (follower, (first, partitions)) in by_follower {
        warn!(event = "isr.shrunk", %follower, topic = %first.name, partition = %first.index, partitions,
            "Shrinking ISR of one or more partitions: the follower did not catch up within replica.lag.time.max.ms, or \
             within a shorter time if its disk is full");
    }
}

/// Submits a command, then waits until this broker has applied the metadata log up to the index in the reply. Partition
/// leaders thus handle the reply with metadata at least as new as the controller used for the command.
async fn submit(broker: &Broker, command: &Command, reason: &str, max_wait: Duration) -> Result<Reply, SubmitError> {
    let mut origin = broker_origin("AlterPartition");
    reason.clone_into(&mut origin.reason);
    let (reply, index) = broker.controller().link.submit(command, &origin, max_wait).await?;
    match timeout(max_wait, broker.wait_for_index(index)).await {
        Ok(()) => Ok(reply),
        Err(_) => Err(SubmitError::Unknown(
            "timed out waiting for this broker's metadata to catch up with the controller".to_owned(),
        )),
    }
}

fn to_request(partition: &Partition, proposal: &IsrProposal) -> AlterPartition {
    AlterPartition {
        topic: partition.topic,
        partition: partition.index,
        leader_epoch: proposal.leader_epoch,
        partition_epoch: proposal.partition_epoch,
        isr: proposal.isr.iter().map(|(node, epoch)| IsrMember { node: *node, epoch: *epoch }).collect(),
        recovery: LeaderRecovery::Recovered,
        flushed: proposal.flushed,
    }
}

fn outcome_of(altered: AlteredPartition) -> ProposalOutcome {
    match altered.outcome {
        Ok(partition) => ProposalOutcome::Accepted {
            partition_epoch: partition.state.partition_epoch,
            isr: partition.isr().collect(),
        },
        Err(error) => match error.code {
            RejectionCode::IneligibleReplica | RejectionCode::NotController => ProposalOutcome::Rejected,
            _ => ProposalOutcome::Outdated,
        },
    }
}
