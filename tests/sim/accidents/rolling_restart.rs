//! A rolling restart that is paced only by `/readyz?caught-up`, as in Kubernetes.

use std::cell::Cell;
use std::time::Duration;

use dohle::base::World;
use dohle::metadata::Image;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::test_cluster::{Outcome, TestCluster, VOTERS, partitions};
use super::{PARTITIONS, TOPIC, start_and_fill, wait_for_voters};
use crate::hosts::{NAMES, node_at};

const MIN_ISR: u8 = 2;
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Restarts each node as soon as the previous one reports that it has caught up. One of them loses its disk. No ISR may
/// fall below its minimum, and the other nodes must accept writes while each node is down.
pub(super) fn nodes_restart_as_soon_as_the_previous_one_has_caught_up(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.min_insync_replicas = MIN_ISR;
    start_and_fill(cluster, 3)?;
    wait_for_voters(cluster)?;

    // Another node must stop after the wiped one, so that the quorum depends on its new vote.
    let wiped = cluster.random_below(VOTERS - 1);
    for index in 0..cluster.size {
        let node = node_at(index);
        let image = cluster.image();
        if partitions(&image).any(|it| it.isr().filter(|member| *member != node).count() < usize::from(MIN_ISR)) {
            return Err(format!("node {node} was about to stop, although an ISR needed it"));
        }
        cluster.hosts.kill(index);
        cluster.wait_for("the stopped node is fenced", |image| !image.nodes().is_active(node))?;
        cluster.write_exactly(600, TOPIC, PARTITIONS)?;
        if index == wiped {
            cluster.hosts.all[index].machine.disk.wipe();
        }
        cluster.start(index);
        wait_until_caught_up(cluster, index)?;
    }
    cluster.wait_until_healthy()
}

/// Probes a node until it has caught up. Fails if any node sees an ISR below its minimum in the meantime.
fn wait_until_caught_up(cluster: &mut TestCluster<'_>, index: usize) -> Outcome {
    let world = cluster.new_world();
    let has_passed = cluster.hosts.spawn(async move {
        while timeout(PROBE_TIMEOUT, probe(&world, NAMES[index])).await != Ok(Some(true)) {
            sleep(PROBE_INTERVAL).await;
        }
    });
    let is_violated = Cell::new(false);
    cluster.hosts.wait_until("the restarted node has caught up", |all| {
        is_violated.set(all.iter().any(|host| has_small_isr(&host.image())));
        is_violated.get() || has_passed.borrow().is_some()
    })?;
    if is_violated.get() {
        return Err(format!("an ISR fell below its minimum during the restart of node {}", node_at(index)));
    }
    Ok(())
}

fn has_small_isr(image: &Image) -> bool {
    partitions(image).any(|partition| partition.isr().count() < usize::from(MIN_ISR))
}

/// Returns whether the probe succeeds, or `None` after a network error.
async fn probe(world: &World, host: &str) -> Option<bool> {
    let address = format!("{host}:9094");
    let mut stream = world.network.connect(&address).await.ok()?;
    let request = format!("GET /readyz?caught-up HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.ok()?;
    Some(status == *b"HTTP/1.1 200")
}
