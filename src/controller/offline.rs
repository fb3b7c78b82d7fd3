//! Marks replicas as offline after a disk failure or log corruption.
//!
//! An offline replica is never the leader, and is in neither the ISR nor the ELR. It comes back online only when its
//! node registers again (`nodes.rs`), and must then catch up.

use std::collections::BTreeSet;

use super::Rejection;
use super::draft::Draft;
use super::elections::{ChangePlan, Election, update_hosted};
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId};

/// A node's report that it can no longer serve some of its replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeOffline {
    pub node: NodeId,
    pub epoch: BrokerEpoch,
    pub replicas: Vec<(TopicId, PartitionIndex)>,
}

/// Marks the reported replicas as offline. Ignores replicas that no longer exist or are already offline.
pub(super) fn take_offline(draft: &mut Draft<'_>, request: &TakeOffline) -> Result<(), Rejection> {
    let node = draft.node(request.node, request.epoch)?.id;
    let reported: BTreeSet<_> = request.replicas.iter().collect();
    update_hosted(draft, node, |topic, index, partition| {
        let replica = partition.only(node);
        let offline = partition.state.offline.with(replica);
        let isr = partition.state.isr.without(replica);
        let plan = || ChangePlan { isr, lost: replica, offline, ..ChangePlan::new(partition, Election::Keep) };
        reported.contains(&(topic, index)).then(plan)
    });
    Ok(())
}
