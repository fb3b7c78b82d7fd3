//! Makes the cluster of the mixed suite the mirror of a second one, so that mirrored topics meet all of its faults and
//! operator actions. The source is a single node that never fails. The clients and checks are those of `mirror/`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dohle::broker::Broker;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;
use turmoil::Sim;

use super::node::{NAMES, NodeHost};
use super::{Cluster, Phase};
use crate::hosts::Host;
use crate::mirror::{self, Mirroring, Plan, STEP_INTERVAL, Site};
use crate::tiered;
use crate::world::rng::SharedRng;

const SOURCE_HOSTS: [&str; 1] = ["source"];
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct MixedMirror {
    pub mirroring: Rc<Mirroring>,
    source: Arc<Host>,
    /// The time from the start of the faults to the promotion.
    promotion_delay: Duration,
}

impl MixedMirror {
    /// Adds the source to the simulation.
    pub fn new(sim: &mut Sim<'_>, cluster: &Arc<Cluster>, rng: &SharedRng) -> Self {
        let trace = &cluster.trace;
        let mut flags = mirror::node_flags(&SOURCE_HOSTS, 0, "replicated");
        if cluster.workload.is_tiered {
            flags = format!("{flags} {}", tiered::node_flags());
        }
        let host = Host::add(sim, SOURCE_HOSTS[0], Some(flags), rng, trace);
        if let Some(store) = &cluster.store {
            host.machine.connect_store(store);
        }
        let source = Site::new("source", &SOURCE_HOSTS, Site::nodes_on(std::slice::from_ref(&host)), rng, trace);

        let shared = Arc::clone(cluster);
        let find_nodes = move || -> Vec<_> {
            let nodes = shared.hosts.iter().filter_map(NodeHost::node);
            nodes.map(|node| (node.identity, node.broker.clone())).collect()
        };
        let destination = Site::new("mirror", &NAMES, Box::new(find_nodes), rng, trace);

        // A restored backup would undo new partitions and a promotion, which the checks cannot follow. The source's
        // topics therefore stay as they are, and the promotion comes after the latest recovery.
        let plan = Plan::new(rng, rng.chance(50), false);
        let promotion_delay = Duration::from_millis(rng.between(17_000, 27_000));
        Self { mirroring: Rc::new(Mirroring::new(source, destination, plan, trace)), source: host, promotion_delay }
    }

    /// Returns the task of the operator and its clients. It lasts until the run ends.
    pub fn operate(&self, cluster: Arc<Cluster>, rng: SharedRng) -> LocalBoxFuture<'static, ()> {
        let mut tasks = vec![mirror::operate(Rc::clone(&self.mirroring), rng).boxed_local()];
        if cluster.workload.is_tiered {
            tasks.push(mirror::tier_topics(Rc::clone(&self.mirroring), cluster.plan.tiering.clone()).boxed_local());
        }
        let end = async move {
            while cluster.phase() != Phase::Done {
                sleep(POLL_INTERVAL).await;
            }
        };
        mirror::run_with_background(tasks, end.boxed_local()).boxed_local()
    }

    pub fn source_broker(&self) -> Option<Broker> {
        self.source.broker()
    }

    /// Passes the phase of the run on to the operator, and returns the violations. Call this after every step.
    pub fn check(&self, sim: &Sim<'_>, cluster: &Cluster) -> Vec<String> {
        if !sim.elapsed().as_millis().is_multiple_of(STEP_INTERVAL.as_millis()) {
            return Vec::new();
        }
        let is_calm = cluster.phase() > Phase::Faults;
        let is_late = cluster.phase() == Phase::Faults && sim.elapsed() >= cluster.phase_start() + self.promotion_delay;
        self.mirroring.is_calm.set(is_calm);
        self.mirroring.is_promotion_due.set(is_calm || is_late);

        let mut violations = self.mirroring.step(sim);
        violations.extend(self.source.exit_error().map(|error| format!("the mirror's source exited: {error}")));
        violations
    }

    /// Returns what the operator is waiting for, unless the final checks have run.
    pub fn convergence_blocker(&self) -> Option<String> {
        (!self.mirroring.is_done()).then(|| self.mirroring.describe())
    }
}

/// Waits until the mirror has created its topics, so that every backup has them, or until the run has failed.
pub async fn wait_for_topics(cluster: &Cluster) {
    let has_topics = |host: &NodeHost| host.node().is_some_and(|node| mirror::has_initial_topics(&node.broker.image()));
    while cluster.phase() == Phase::Bootstrap && !cluster.hosts.iter().all(has_topics) {
        sleep(POLL_INTERVAL).await;
    }
}
