//! Checks that metadata updates reach every broker. A broker that could reach an up-to-date controller for the last
//! five seconds must have applied all metadata that was committed five seconds ago.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::MetadataIndex;

use super::faults::FaultInjector;
use super::node::{NAMES, NodeHandle, NodeHost};

/// The time that a broker may take to find an up-to-date controller.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);
/// How far a controller's metadata may lag behind the newest metadata and still count as up to date.
const MAX_CONTROLLER_LAG: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct PropagationChecker {
    /// The recent history of the highest metadata index in the cluster, as (time first seen, index).
    known: VecDeque<(Duration, MetadataIndex)>,
    /// Tracks since when each broker has been able to reach each up-to-date controller. The key is (broker host,
    /// controller host). The value also has both hosts' process start counts, so that a restart resets the time.
    sources: BTreeMap<(usize, usize), (u64, u64, Duration)>,
}

impl PropagationChecker {
    /// Returns a violation for each broker whose metadata is stale although it can reach an up-to-date controller.
    pub fn check(
        &mut self,
        hosts: &[NodeHost],
        newest: MetadataIndex,
        faults: &FaultInjector,
        now: Duration,
    ) -> Vec<String> {
        if self.known.back().is_none_or(|(_, last)| *last < newest) {
            self.known.push_back((now, newest));
        }
        while self.known.get(1).is_some_and(|(since, _)| *since + PROPAGATION_TIMEOUT <= now) {
            self.known.pop_front();
        }
        let (due, recent) = (self.known_for(PROPAGATION_TIMEOUT, now), self.known_for(MAX_CONTROLLER_LAG, now));
        let nodes: Vec<Option<Arc<NodeHandle>>> = hosts.iter().map(healthy_node).collect();
        let mut violations = Vec::new();
        for (host, broker) in nodes.iter().enumerate() {
            let mut reachable = None;
            for (other, source) in nodes.iter().enumerate().filter(|(other, _)| *other != host) {
                let is_source = |source: &&Arc<NodeHandle>| {
                    let controller = source.controller.get();
                    controller.is_ok_and(|it| it.image().applied() >= recent)
                        && faults.is_link_healthy(NAMES[host], NAMES[other])
                };
                let Some((broker, source)) = broker.as_ref().zip(source.as_ref().filter(is_source)) else {
                    self.sources.remove(&(host, other));
                    continue;
                };
                let since = self.sources.entry((host, other)).or_insert((broker.incarnation, source.incarnation, now));
                if (since.0, since.1) != (broker.incarnation, source.incarnation) {
                    *since = (broker.incarnation, source.incarnation, now);
                }
                if since.2 + PROPAGATION_TIMEOUT <= now {
                    reachable = Some(other);
                }
            }
            let applied = broker.as_ref().map(|broker| broker.broker.image().applied());
            if let (Some(other), Some(applied)) = (reachable, applied.filter(|applied| *applied < due)) {
                self.sources.retain(|(node, _), _| *node != host); // report this only once
                let (name, other) = (NAMES[host], NAMES[other]);
                violations.push(format!(
                    "{name} has stale metadata at index {applied}, though {other} has had {due} \
                     for {PROPAGATION_TIMEOUT:?}"
                ));
            }
        }
        violations
    }

    /// Returns the highest metadata index that some node has had for at least `age`.
    fn known_for(&self, age: Duration, now: Duration) -> MetadataIndex {
        let known = self.known.iter().rev().find(|(since, _)| *since + age <= now);
        known.map_or(MetadataIndex::default(), |(_, index)| *index)
    }
}

/// Returns the host's node if it is running, is not paused and has no disk fault.
fn healthy_node(host: &NodeHost) -> Option<Arc<NodeHandle>> {
    let process = host.process();
    process.node.clone().filter(|_| !process.may_fail && !host.machine.gate.is_closed())
}
