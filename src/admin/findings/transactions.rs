//! The finding about a transaction that hangs with an unknown outcome. It does not depend on any group, because the
//! partition refuses the producer even if no consumer reads it.

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::state::ClusterState;
use crate::base::ids::PartitionIndex;
use crate::grpc::controller::HangingTransaction;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    for (node, report) in state.reports() {
        for transaction in &report.hanging_transactions {
            let Some(topic) = state.image.topics().named(&transaction.topic) else { continue };

            // A report can be older than the image, so a former leader may still list the transaction.
            let partition = topic.partition(PartitionIndex(transaction.partition));
            let is_from_leader = partition.is_some_and(|partition| partition.state.leader == Some(node));
            if is_from_leader && state.focus.is_none_or(|id| id == topic.id) {
                findings.push(describe(transaction));
            }
        }
    }
}

fn describe(transaction: &HangingTransaction) -> Finding {
    let HangingTransaction { topic, partition, producer_id, first_offset } = transaction;
    let sentence = format!(
        "Producer {producer_id} has left a transaction open in {topic}-{partition} whose outcome is unknown. The \
         partition refuses that producer's batches, and read_committed consumers cannot read past the transaction."
    );
    let finding = Finding::new(Id::TransactionHanging, Resource::Topic(topic.clone()), sentence)
        .with_evidence("partition", format!("{topic}-{partition}"))
        .with_evidence("offset", first_offset);
    advise_ending(finding, transaction)
}

/// Adds the steps that end the transaction. Its producer may have committed it, so the command only shows its records.
pub(super) fn advise_ending(finding: Finding, transaction: &HangingTransaction) -> Finding {
    let HangingTransaction { topic, partition, producer_id, first_offset } = transaction;
    let hint = format!(
        "check whether the application has committed these records. Then run `dohle transaction commit` or \
         `dohle transaction abort` with `--producer-id {producer_id} --topic={topic}`. See docs/troubleshoot.md"
    );
    let partition = partition.to_string();
    let offset = first_offset.to_string();
    let consume = ["topic", "consume", "--partition", partition.as_str(), "--offset", offset.as_str(), "--limit", "10"];
    finding.with_evidence("producer_id", producer_id).with_named_command(&consume, &[topic.as_str()]).with_hint(hint)
}
