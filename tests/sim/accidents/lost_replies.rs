//! Simulates the loss of the controller's reply to a client's command.

use std::time::Duration;

use dohle::broker::ControllerLink;
use dohle::controller::{Command, CreateTopics, NewTopic, Reply};
use dohle::metadata::record::RecordOrigin;

use super::test_cluster::{Outcome, TIMEOUT, TestCluster, VOTERS};
use super::{start_and_fill, wait_for_voters};
use crate::hosts::NAMES;

/// The active controller dies while it commits a new topic, and its successor may complete the commit. No other client
/// uses the name, so the creation must succeed.
pub fn controller_dies_before_it_replies(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, 3)?;
    // A write to the Raft log takes a second, so the controller dies during the first write or just after it.
    for delay_ms in [500, 1_500] {
        wait_for_voters(cluster)?;
        cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(500));
        let active = cluster.image().cluster().controller.ok_or("no controller is active")?.node;
        let victim = active.0 as usize - 1;

        let name = format!("unique-{delay_ms}");
        let topic = NewTopic { name: name.clone(), partitions: 1, replication_factor: 2, ..NewTopic::default() };
        let command = Command::CreateTopics(CreateTopics { topics: vec![topic] });
        let origin = RecordOrigin { address: "192.0.2.1".to_owned(), ..RecordOrigin::default() };
        let identity = cluster.hosts.all[victim].identity().ok_or("the active controller is not running")?;
        let addresses = NAMES[..VOTERS].iter().map(|host| format!("{host}:9093")).collect();
        let applied = cluster.image().applied();
        let world = cluster.new_world();
        let result = cluster.hosts.spawn(async move {
            let link = ControllerLink::new(world, identity, addresses);
            Box::pin(link.submit_after(applied, &command, &origin, TIMEOUT / 2)).await
        });

        cluster.hosts.advance(Duration::from_millis(delay_ms))?;
        cluster.hosts.kill(victim);
        cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(0));
        cluster.hosts.wait_until("the creation ends", |_| result.borrow().is_some())?;
        match result.take() {
            Some(Ok((Reply::CreatedTopics(created), _))) if created.iter().all(|topic| topic.outcome.is_ok()) => {
                cluster.wait_for("the created topic exists", |image| image.topics().named(&name).is_some())?;
            }
            other => return Err(format!("the creation of the new topic {name} returned {other:?}")),
        }

        cluster.wait_for("the dead node is fenced", |image| !image.nodes().is_active(active))?;
        cluster.start(victim);
        cluster.wait_until_healthy()?;
    }
    Ok(())
}
