//! Simulates the loss of the controller's reply to a client's command.

use std::time::Duration;

use dohle::client::{BrokerConnection, ClientError, ClientRuntime};
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use dohle::kafka_wire::{ErrorCode, Text};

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
        let survivor = format!("{}:9092", NAMES[(victim + 1) % VOTERS]);
        let runtime = ClientRuntime::from(&cluster.new_world());
        let result = cluster.hosts.spawn(Box::pin(create_once(runtime, survivor, Text::from(name.as_str()))));

        cluster.hosts.advance(Duration::from_millis(delay_ms))?;
        cluster.hosts.kill(victim);
        cluster.hosts.all[..VOTERS].iter().for_each(|host| host.machine.set_sync_latency(0));
        cluster.hosts.wait_until("the creation ends", |_| result.borrow().is_some())?;
        match result.take() {
            Some(Ok(codes)) if codes == [ErrorCode::None] => {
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

/// Sends a single request, so that any resend is the broker's. Returns the error codes of the response.
async fn create_once(runtime: ClientRuntime, address: String, name: Text) -> Result<Vec<ErrorCode>, ClientError> {
    let topic = CreatableTopic { name, num_partitions: 1, replication_factor: 2, ..Default::default() };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
    let connection = BrokerConnection::open(&runtime, &address, &Text::from_static("test"), TIMEOUT).await?;
    let response = connection.call(&request, TIMEOUT).await?;
    Ok(response.topics.iter().map(|topic| topic.error_code).collect())
}
