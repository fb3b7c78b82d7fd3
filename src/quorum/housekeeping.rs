//! What the active controller does without being asked. It gives itself commands, as an operator would.

use super::auto_rebalance;
use super::controller::Controller;
use super::internal_topics::InternalTopics;
use super::rebalancer::{self, Rebalancer};
use crate::base::World;
use crate::base::executor::Task;
use crate::config::Resolved;

/// Starts the tasks, which idle while another controller is active. Dropping them ends them.
pub fn housekeeping(world: &World, controller: &Controller, settings: &Resolved) -> Vec<Task> {
    let spawn = |name, task| world.executor.spawn_essential(name, task);
    let internal_topics = InternalTopics { controller: controller.clone(), settings: settings.clone() };
    let mut tasks = vec![
        spawn("controller.internal_topics", Box::pin(internal_topics.run())),
        spawn("controller.auto_rebalance", Box::pin(auto_rebalance::run(controller.clone(), settings.clone()))),
    ];
    if let Some(interval) = rebalancer::interval(settings) {
        let rebalancer = Rebalancer { world: world.clone(), controller: controller.clone() };
        tasks.push(spawn("controller.rebalancer", Box::pin(rebalancer.run(interval))));
    }
    tasks
}
