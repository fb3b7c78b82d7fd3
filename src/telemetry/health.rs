//! Whether a node is ready: a list of conditions, each of which is met at some moment of its start.
//!
//! Invariants: a condition that is not met keeps the node from being ready, unless clients are served without it; once
//! met it may be lost again.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

/// Something a node must have before it can serve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Condition {
    /// The data directory is ours alone and can be written.
    DataDirectory,
    /// The node knows which cluster it belongs to.
    Cluster,
    /// A controller is active, and this node hears it.
    QuorumLeader,
    /// The node votes in the quorum, where it is one of those that should.
    Vote,
    /// The metadata here reaches up to the present leader term.
    Metadata,
    /// The cluster has let this node's broker in, where it has one.
    Broker,
    /// The node is up: every server it should have is open.
    Started,
}

impl Condition {
    const ALL: [Self; 7] = [
        Self::DataDirectory,
        Self::Cluster,
        Self::QuorumLeader,
        Self::Vote,
        Self::Metadata,
        Self::Broker,
        Self::Started,
    ];

    /// The condition as a probe shows it.
    pub fn name(self) -> &'static str {
        match self {
            Self::DataDirectory => "data directory locked",
            Self::Cluster => "cluster found",
            Self::QuorumLeader => "quorum has a leader",
            Self::Vote => "votes in the quorum",
            Self::Metadata => "metadata caught up",
            Self::Broker => "broker let in",
            Self::Started => "servers open",
        }
    }

    /// What is wrong with a node that serves clients although this condition is not met; none if it does not serve
    /// them.
    pub fn degradation(self) -> Option<&'static str> {
        let degradation = "its vote in the quorum was on a disk that was replaced: until it has got one again, the \
                           cluster can lose one controller fewer, which `dohle quorum status` counts";
        (self == Self::Vote).then_some(degradation)
    }
}

/// A node's conditions. Clones are the same conditions.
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

    pub fn is_met(&self, condition: Condition) -> bool {
        !self.unmet().contains(&condition)
    }

    /// What still keeps the node from being ready.
    pub fn missing(&self) -> Vec<Condition> {
        self.unmet().into_iter().filter(|condition| condition.degradation().is_none()).collect()
    }

    /// What is wrong with the node although it may be ready.
    pub fn degraded(&self) -> Vec<&'static str> {
        self.unmet().into_iter().filter_map(Condition::degradation).collect()
    }

    fn unmet(&self) -> Vec<Condition> {
        self.met.borrow().iter().filter(|(_, is_met)| !**is_met).map(|(condition, _)| *condition).collect()
    }

    /// Waits until the node is ready.
    pub async fn ready(&self) {
        let is_ready =
            |met: &BTreeMap<Condition, bool>| met.iter().all(|(it, is_met)| *is_met || it.degradation().is_some());
        let waited = self.met.subscribe().wait_for(is_ready).await.is_ok();
        assert!(waited, "the conditions are ours, and cannot be gone");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_when_nothing_is_missing_and_no_longer_when_something_is_lost() {
        let health = Health::default();
        assert_eq!(health.missing().len(), Condition::ALL.len() - 1);
        Condition::ALL.into_iter().for_each(|condition| health.set(condition, true));
        assert_eq!(health.missing(), []);
        health.clone().set(Condition::Started, false);
        assert_eq!(health.missing(), [Condition::Started]);
        assert!(health.degraded().is_empty());
    }

    #[tokio::test]
    async fn a_node_that_has_lost_its_vote_is_ready_and_says_what_is_wrong() {
        let health = Health::default();
        Condition::ALL.into_iter().for_each(|condition| health.set(condition, condition != Condition::Vote));
        health.ready().await;
        assert_eq!(health.missing(), []);
        assert_eq!(health.degraded().len(), 1);
    }
}
