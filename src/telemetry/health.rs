//! Tracks a node's readiness as a set of conditions that are met during startup.
//!
//! An unmet condition makes the node unready, or only degraded if clients can still be served. A condition that was met
//! may become unmet again.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

/// A requirement for a node to be ready.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Condition {
    /// The data directory is locked and writable.
    DataDirectory,
    /// The node knows which cluster it belongs to.
    Cluster,
    /// The node is in contact with an active controller.
    QuorumLeader,
    /// The node has become a voter in the controller quorum, or does not need to vote.
    Vote,
    /// The local metadata has caught up to the current term of the Raft leader.
    Metadata,
    /// The node's broker is unfenced, if the node has the broker role.
    Broker,
    /// No log directory is stalled.
    Disks,
    /// The audit log is being written, or is turned off.
    AuditLog,
    /// All of the node's servers are listening.
    Started,
}

impl Condition {
    const ALL: [Self; 9] = [
        Self::DataDirectory,
        Self::Cluster,
        Self::QuorumLeader,
        Self::Vote,
        Self::Metadata,
        Self::Broker,
        Self::Disks,
        Self::AuditLog,
        Self::Started,
    ];

    /// Returns the name of the condition, as shown by the readiness probe.
    pub fn name(self) -> &'static str {
        match self {
            Self::DataDirectory => "data directory locked",
            Self::Cluster => "cluster found",
            Self::QuorumLeader => "quorum has a leader",
            Self::Vote => "votes in the quorum",
            Self::Metadata => "metadata caught up",
            Self::Broker => "broker unfenced",
            Self::Disks => "disks respond",
            Self::AuditLog => "audit log written",
            Self::Started => "servers open",
        }
    }

    /// Returns the clause that reports this condition as unmet.
    pub(crate) fn describe_unmet(self) -> &'static str {
        match self {
            Self::DataDirectory => "it has not locked its data directory yet",
            Self::Cluster => "it has not formed or joined a cluster yet",
            Self::QuorumLeader => "it is not in contact with an active controller",
            Self::Vote => "it has no vote in the quorum",
            Self::Metadata => "it has not caught up with the cluster's metadata",
            Self::Broker => "its broker is fenced",
            Self::Disks => "a log directory does not respond",
            Self::AuditLog => "it cannot write its audit log",
            Self::Started => "it is starting or stopping",
        }
    }

    /// Returns the warning to show while this condition is unmet, or `None` if it is required for readiness.
    pub(crate) fn degradation(self) -> Option<&'static str> {
        match self {
            Self::Vote => Some(
                "this node lost its quorum vote when its disk was replaced; until it votes again, the cluster \
                 tolerates one controller failure fewer (see `dohle quorum status`)",
            ),
            // The node must stay ready, because its other disks still serve clients.
            Self::Disks => Some(
                "a log directory does not respond; until it does, other nodes lead its partitions where possible (see \
                 `dohle explain cluster`)",
            ),
            Self::AuditLog => Some(
                "the audit log cannot be written; its events wait in memory, and are lost if that fills up or the \
                 node stops (see the log event audit.write_failed)",
            ),
            _ => None,
        }
    }
}

/// The state of a node's readiness conditions, shared between clones.
#[derive(Clone)]
pub struct Health {
    met: Arc<watch::Sender<BTreeMap<Condition, bool>>>,
}

impl Default for Health {
    fn default() -> Self {
        let unmet = Condition::ALL.map(|condition| (condition, condition.degradation().is_some()));
        Self { met: Arc::new(watch::Sender::new(unmet.into())) }
    }
}

impl Health {
    pub fn set(&self, condition: Condition, is_met: bool) {
        self.met.send_if_modified(|met| met.insert(condition, is_met) != Some(is_met));
    }

    pub(crate) fn is_met(&self, condition: Condition) -> bool {
        !self.unmet().contains(&condition)
    }

    /// Returns the unmet conditions that keep the node from being ready.
    pub fn missing(&self) -> Vec<Condition> {
        self.unmet().into_iter().filter(|condition| condition.degradation().is_none()).collect()
    }

    /// Returns the warnings for unmet conditions that do not affect readiness.
    pub(crate) fn degraded(&self) -> Vec<&'static str> {
        self.unmet().into_iter().filter_map(Condition::degradation).collect()
    }

    fn unmet(&self) -> Vec<Condition> {
        self.met.borrow().iter().filter(|(_, is_met)| !**is_met).map(|(condition, _)| *condition).collect()
    }

    /// Waits until the node is ready.
    pub(crate) async fn ready(&self) {
        let is_ready =
            |met: &BTreeMap<Condition, bool>| met.iter().all(|(it, is_met)| *is_met || it.degradation().is_some());
        let waited = self.met.subscribe().wait_for(is_ready).await.is_ok();
        assert!(waited, "`self` owns the sender");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_ready_only_while_conditions_are_met() {
        let health = Health::default();
        assert_eq!(health.missing().len(), Condition::ALL.len() - 3);
        Condition::ALL.into_iter().for_each(|condition| health.set(condition, true));
        assert_eq!(health.missing(), []);
        health.clone().set(Condition::Started, false);
        assert_eq!(health.missing(), [Condition::Started]);
        assert!(health.degraded().is_empty());
    }

    #[tokio::test]
    async fn node_without_its_vote_or_with_a_stalled_disk_is_ready_but_degraded() {
        for unmet in [Condition::Vote, Condition::Disks, Condition::AuditLog] {
            let health = Health::default();
            Condition::ALL.into_iter().for_each(|condition| health.set(condition, condition != unmet));
            health.ready().await;
            assert_eq!(health.missing(), []);
            assert_eq!(health.degraded().len(), 1);
        }
    }
}
