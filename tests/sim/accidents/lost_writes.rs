//! Scenarios in which a machine loses unsynced writes at a moment that random faults almost never choose.

use std::time::Duration;

use dohle::base::ids::PartitionIndex;
use dohle::metadata::Image;

use super::test_cluster::{Outcome, TestCluster, VOTERS, partitions};
use super::transactions::{PAYMENTS, Script, TIMEOUT_MS, read_commits, record};
use super::{PARTITIONS, TOPIC, fill_partition_on, topic_id};
use crate::cluster::transactions::{TxnProducer, VERSION_1};
use crate::hosts::{NAMES, node_at};

/// A new leader does not know which of its records are committed. A follower that has lost them must therefore copy
/// them all before it rejoins the ISR, although it has already reached the leader's high watermark.
pub fn follower_loses_records_during_a_failover(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.size = VOTERS + 3;
    cluster.min_insync_replicas = 2;
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;

    // Among brokers that have only just started, the controller elects the one that has registered first.
    let leader = VOTERS;
    let mut others = [VOTERS + 1, VOTERS + 2];
    let image = cluster.image();
    others.sort_by_key(|index| image.nodes().get(node_at(*index)).map(|node| node.epoch));
    let [successor, follower] = others;
    fill_partition_on(cluster, &[leader, successor, follower], "replicated")?;
    let short_log = cluster.copy(follower, &["log"]);

    // The successor acknowledges one more record, but never learns that it is committed. A second batch would carry the
    // new high watermark.
    for index in [leader, follower] {
        cluster.hosts.sim.set_link_latency(NAMES[index], NAMES[successor], Duration::from_millis(300));
    }
    cluster.write_exactly(1, TOPIC, 1)?;
    cluster.hosts.sim.hold(NAMES[leader], NAMES[successor]);
    cluster.hosts.kill(leader);
    let has_failed_over = |image: &Image| partitions(image).all(|it| it.state.leader == Some(node_at(successor)));
    cluster.wait_for("the successor leads", has_failed_over)?;

    let is_in_isr = |image: &Image| partitions(image).all(|it| it.is_in(node_at(follower), it.state.isr));
    cluster.hosts.kill(follower);
    cluster.wait_for("the follower has left the ISR", |image| !is_in_isr(image))?;
    cluster.restore(&short_log)?;
    cluster.start(follower);
    cluster.wait_for("the follower has rejoined the ISR", is_in_isr)?;

    // The follower is now the only replica from which the acknowledged records can be read.
    cluster.hosts.sim.hold(NAMES[follower], NAMES[successor]);
    cluster.hosts.kill(successor);
    cluster.wait_for("the successor is fenced", |image| !image.nodes().is_active(node_at(successor)))?;
    cluster.start(leader);
    cluster.write(TOPIC, 1)
}

/// The only machine loses power just after each abort of a producer that keeps its epoch, as librdkafka does. If the
/// partition and the coordinator both forgot the abort, the producer's next commit would expose the aborted record.
pub fn power_fails_after_an_abort(cluster: &mut TestCluster<'_>) -> Outcome {
    /// A power loss keeps a random part of the unsynced writes, so one round may lose nothing.
    const ROUNDS: usize = 6;

    cluster.size = 1;
    cluster.seeds = "n1:9093";
    cluster.start(0);
    cluster.wait_until_healthy()?;
    cluster.create_topic(TOPIC, PARTITIONS, 1)?;
    cluster.create_topic(PAYMENTS, 1, 1)?;
    let id = topic_id(&cluster.image(), PAYMENTS)?;

    let host = cluster.hosts.all[0].clone();
    let script = Script::start(cluster, async move |client, pause| {
        let mut producer = TxnProducer::init(client, "billing".into(), VERSION_1, TIMEOUT_MS).await?;
        for _ in 0..ROUNDS {
            producer.produce(PAYMENTS, PartitionIndex(0), &record("aborted")).await?;
            host.machine.disk.write_back();
            producer.end(false).await?;
            pause.wait().await;
            producer.produce(PAYMENTS, PartitionIndex(0), &record("committed")).await?;
            producer.end(true).await?;
        }
        read_commits(client, id, ROUNDS).await
    });

    for _ in 0..ROUNDS {
        script.run_until_paused(cluster)?;

        // The power fails either before or after the coordinator has completed the transaction.
        cluster.hosts.advance(Duration::from_millis(*cluster.rng.pick(&[0, 200])))?;
        cluster.hosts.kill(0);
        cluster.hosts.all[0].machine.disk.crash_machine();
        cluster.start(0);
        cluster.wait_until_healthy()?;
    }
    script.finish(cluster)
}
