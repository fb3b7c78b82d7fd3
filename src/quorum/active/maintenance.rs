//! The active controller's periodic maintenance tasks, which submit the same commands as an operator would.

use super::internal_topics::InternalTopicExpander;
use super::leader_balancer;
use super::leader_balancer::LeaderBalancer;
use super::partition_balancer;
use crate::base::World;
use crate::base::executor::Task;
use crate::config::ResolvedConfig;
use crate::quorum::controller::Controller;

/// Spawns the maintenance tasks, which idle while another controller is active. Dropping them stops them.
pub fn spawn_maintenance(world: &World, controller: &Controller, settings: &ResolvedConfig) -> Vec<Task> {
    let spawn = |name, task| world.executor.spawn_essential(name, task);
    let internal_topics = InternalTopicExpander { controller: controller.clone(), settings: settings.clone() };
    let mut tasks = vec![
        spawn("controller.internal_topics", Box::pin(internal_topics.run())),
        spawn("controller.auto_rebalance", Box::pin(partition_balancer::run(controller.clone(), settings.clone()))),
    ];
    if let Some(interval) = leader_balancer::interval(settings) {
        let rebalancer = LeaderBalancer { world: world.clone(), controller: controller.clone() };
        tasks.push(spawn("controller.rebalancer", Box::pin(rebalancer.run(interval))));
    }
    tasks
}
