//! The active controller's periodic maintenance tasks, which submit the same commands as an operator would.
//!
//! They run on Raft's thread, so a check that visits every partition runs on a worker.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::decision_loop::internal_origin;
use super::internal_topics::{InternalTopicExpander, REASSIGNMENT_BATCH_SIZE};
use crate::base::World;
use crate::base::executor::{Task, Worker};
use crate::base::ids::NodeId;
use crate::config::{KeyName, ResolvedConfig, key};
use crate::controller::{
    AlterReassignments, Command, ElectLeaders, ElectionKind, Reassignment, find_imbalanced, list_expired_topics, plan,
};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::metadata::limits::PURGE_CHECK_INTERVAL;
use crate::metadata::record::RecordOrigin;
use crate::metadata::topics::Topic;
use crate::quorum::controller::Controller;

/// The most replica lists that one step of an automatic rebalance reorders, which limits the size of its log entry.
const MAX_REORDERS_PER_STEP: usize = 2_000;

/// Pause between the steps of a preferred leader election.
const REBALANCE_PAUSE: Duration = Duration::from_secs(1);

/// Spawns the maintenance tasks. They stay idle while this controller is a standby. Drop the handles to stop them.
pub(crate) fn spawn_maintenance(world: &World, controller: &Controller, settings: &ResolvedConfig) -> Vec<Task> {
    let spawn = |name, task| world.executor.spawn_essential(name, task);
    let internal_topics = InternalTopicExpander { controller: controller.clone(), settings: settings.clone() };
    let worker = world.executor.worker("balance-check");
    let partition_balancer = run_partition_balancer(controller.clone(), settings.clone(), Arc::clone(&worker));
    let mut tasks = vec![
        spawn("controller.internal_topics", Box::pin(internal_topics.run())),
        spawn("controller.auto_rebalance", Box::pin(partition_balancer)),
        spawn("controller.topic_expiry", Box::pin(purge_expired_topics(world.clone(), controller.clone()))),
    ];
    if let Some(interval) = leader_balance_interval(settings) {
        let rebalancer = LeaderBalancer { world: world.clone(), controller: controller.clone(), worker };
        tasks.push(spawn("controller.rebalancer", Box::pin(rebalancer.run(interval))));
    }
    tasks
}

/// Purges the deleted topics whose grace period is over, while this controller is active. Never returns.
async fn purge_expired_topics(world: World, controller: Controller) {
    loop {
        sleep(PURGE_CHECK_INTERVAL).await;
        let now = world.clock.now();
        let expired = list_expired_topics(&controller.image(), now).len();
        if expired == 0 || !controller.leader_term().is_leader {
            continue;
        }
        let origin = RecordOrigin { reason: "the grace period ended".to_owned(), ..internal_origin("PurgeTopics") };
        match controller.submit(Command::PurgeExpiredTopics, origin).await {
            Ok(_) => {
                info!(event = "topics.expired", topics = expired, "purged deleted topics after their grace period")
            }
            Err(error) => warn!(event = "topics.expiry_failed", %error, "failed to purge deleted topics, retrying"),
        }
    }
}

const LEADER_BALANCE_INTERVAL: KeyName<i64> = key!("leader.imbalance.check.interval.seconds");

/// Periodically moves partition leadership back to the preferred replicas, while this controller is active.
///
/// Otherwise, one node would lead every partition after a few restarts. Kafka checks every 300 s. The default here is
/// shorter, because a check is cheap and `controller::find_imbalanced` selects only partitions that may move.
struct LeaderBalancer {
    pub world: World,
    pub controller: Controller,
    pub worker: Arc<dyn Worker>,
}

/// Returns the interval between leader balance checks, or `None` if automatic balancing is disabled.
fn leader_balance_interval(settings: &ResolvedConfig) -> Option<Duration> {
    let seconds = u64::try_from(settings.number(LEADER_BALANCE_INTERVAL))
        .expect("the leader balance interval should have been validated to be at least 1");
    settings.boolean(key!("auto.leader.rebalance.enable")).then_some(Duration::from_secs(seconds))
}

impl LeaderBalancer {
    pub async fn run(self, interval: Duration) {
        loop {
            sleep(interval).await;
            while self.controller.leader_term().is_leader && self.rebalance().await {
                sleep(REBALANCE_PAUSE).await;
            }
        }
    }

    /// Elects preferred leaders for a limited number of partitions. Returns `false` on error or if there is no work.
    async fn rebalance(&self) -> bool {
        let image = self.controller.image();
        let now = self.world.clock.now();
        let partitions = self.worker.compute(move || find_imbalanced(&image, now)).await;
        if partitions.is_empty() {
            return false;
        }
        info!(event = "leaders.rebalanced", partitions = partitions.len(), "started electing preferred leaders");
        let request = ElectLeaders { kind: ElectionKind::Preferred, partitions: Some(partitions) };
        let command = Command::ElectLeaders(request);
        let origin = internal_origin("RebalanceLeaders");
        // If the command fails, the next check selects the same partitions.
        if let Err(error) = self.controller.submit(command, origin).await {
            warn!(event = "leaders.rebalance_failed", %error, "failed to elect preferred leaders");
            return false;
        }
        true
    }
}

const ENABLE: KeyName<bool> = key!("dohle.auto.rebalance.enable");

/// Rebalances partitions whenever the set of brokers changes. Never returns.
///
/// This does the same as `dohle rebalance apply`, and then idles until the set of brokers differs from the one that
/// this controller last balanced. It pauses while a broker is down, because its return would upset the balance.
async fn run_partition_balancer(controller: Controller, settings: ResolvedConfig, worker: Arc<dyn Worker>) {
    let mut balanced_brokers: Vec<NodeId> = Vec::new();
    loop {
        sleep(REBALANCE_PAUSE).await;
        let image = controller.image();

        // A broker can be drained and return before the others are balanced, or while another controller is active.
        if !image.nodes().assignable().map(|node| node.id).eq(balanced_brokers.iter().copied()) {
            balanced_brokers.clear();
        }
        if controller.leader_term().is_leader
            && is_enabled(&image, &settings)
            && !is_shrinking(&image)
            && let Some(brokers) = eligible_brokers(&image).filter(|brokers| *brokers != balanced_brokers)
            && start_moves(&controller, &*worker, &image).await
        {
            balanced_brokers = brokers;
        }
    }
}

fn is_enabled(image: &Image, settings: &ResolvedConfig) -> bool {
    let set = image.configs().value(&ConfigScope::Cluster, ENABLE.name());
    set.map_or_else(|| settings.boolean(ENABLE), |value| value.trim().eq_ignore_ascii_case("true"))
}

/// Returns whether a retired node still has replicas. A rebalance would replace the moves that are emptying it.
fn is_shrinking(image: &Image) -> bool {
    let mut retired = image.nodes().iter().filter(|node| node.awaits_readmission);
    retired.any(|node| image.topics().hosted_by(node.id).next().is_some())
}

/// Returns all brokers that may get new replicas. Returns `None` if any of them is fenced or shutting down.
fn eligible_brokers(image: &Image) -> Option<Vec<NodeId>> {
    let brokers = image.nodes().assignable();
    brokers.map(|node| node.is_active().then_some(node.id)).collect()
}

/// Starts reassignments, up to the concurrency limit. Returns `true` if the cluster is already balanced.
async fn start_moves(controller: &Controller, worker: &dyn Worker, image: &Arc<Image>) -> bool {
    let image = Arc::clone(image);
    let (partitions, moving, left) = worker.compute(move || select_moves(&image)).await;
    if !partitions.is_empty() {
        info!(event = "partitions.rebalanced", moving, left, "started moving partitions to balance the brokers");
        let command = Command::AlterReassignments(AlterReassignments {
            partitions,
            keeps_replication_factor: true,
            throttle: None,
        });
        // If the command fails, the next check plans the same moves.
        if let Err(error) = controller.submit(command, internal_origin("AutoRebalance")).await {
            warn!(event = "partitions.rebalance_failed", %error, "failed to start rebalancing partitions");
        }
    }
    left + moving == 0
}

/// Returns the reassignments to start, the number that are running, and the number that have not started yet.
fn select_moves(image: &Image) -> (Vec<Reassignment>, usize, usize) {
    let moving = image.topics().iter().flat_map(Topic::partitions).filter(|(_, it)| it.is_reassigning()).count();
    let is_stuck = |it: &Reassignment| {
        let partition = image.topics().named(&it.topic).and_then(|topic| topic.partition(it.partition));
        partition.is_some_and(|partition| partition.is_reassigning())
    };
    // Replanning an ongoing reassignment does not count against the limit, because `moving` already includes it.
    let (mut partitions, new): (Vec<_>, Vec<_>) = plan(image, &Default::default()).into_iter().partition(is_stuck);
    let left = new.len();

    // The moves that only reorder replicas come last. They copy nothing, and must start together.
    let free = REASSIGNMENT_BATCH_SIZE.saturating_sub(moving);
    let copies = new.iter().filter(|it| adds_replica(image, it)).count();
    let count = if copies > free { free } else { copies + MAX_REORDERS_PER_STEP };
    partitions.extend(new.into_iter().take(count));
    (partitions, moving, left)
}

fn adds_replica(image: &Image, planned: &Reassignment) -> bool {
    let partition = image.topics().named(&planned.topic).and_then(|topic| topic.partition(planned.partition));
    partition.is_some_and(|partition| planned.replicas.iter().flatten().any(|node| partition.position(*node).is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{RawSetting, load};

    #[test]
    fn interval_is_short_unless_configured_or_disabled() {
        let with = |set: &[&str]| {
            let given: Vec<_> =
                set.iter().map(|setting| RawSetting::from_set_arg(setting).expect("key=value")).collect();
            leader_balance_interval(&load(None, [], &given).0)
        };
        assert_eq!(with(&[]), Some(Duration::from_secs(5)));
        assert_eq!(with(&["leader.imbalance.check.interval.seconds=300"]), Some(Duration::from_secs(300)));
        assert_eq!(with(&["auto.leader.rebalance.enable=false"]), None);
    }
}
