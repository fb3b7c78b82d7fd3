//! Scenarios in which a coordinator is cut off, and does not learn whether it has been replaced.

use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{ClientError, KafkaCluster};
use dohle::controller::{Command, CreateTopics, NewTopic};
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use dohle::kafka_wire::{ErrorCode, Text};

use super::test_cluster::{Outcome, TestCluster, VOTERS};
use super::transactions::{PAYMENTS, Script, TIMEOUT_MS, read_commits, record};
use super::{TOPIC, other_voters, start_and_fill, topic_id};
use crate::cluster::transactions::{
    GROUP_KEY_TYPE, Requester, TXN_KEY_TYPE, Target, TxnProducer, VERSION_1, find_coordinator,
};
use crate::hosts::{NAMES, node_at};

/// The node that is cut off. Clients get their metadata from the first node.
const COORDINATOR: usize = VOTERS - 1;

/// The coordinator's marker is delayed until its successor has completed the transaction, and the partition has lost
/// that transaction. The producer keeps its epoch, so the marker could commit its next transaction.
pub fn replaced_coordinator_sends_a_marker(cluster: &mut TestCluster<'_>) -> Outcome {
    // The leader joins last, so that it has no replica of the coordinator's log.
    let leader = VOTERS;
    let id = start_with_transactional_id(cluster)?;
    cluster.size += 1;
    cluster.start(leader);
    cluster.wait_until_healthy()?;

    let assignments = vec![(PartitionIndex(0), vec![node_at(leader)])];
    let name = PAYMENTS.to_owned();
    let topic = NewTopic { name, partitions: -1, replication_factor: -1, assignments, ..Default::default() };
    cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    cluster.wait_for("the topic exists", |image| image.topics().named(PAYMENTS).is_some())?;
    cluster.write(PAYMENTS, 1)?;
    let short_log = cluster.copy(leader, &["log"]);

    let topic = topic_id(&cluster.image(), PAYMENTS)?;
    let script = Script::start(cluster, async move |client, pause| {
        let mut producer = TxnProducer::init(client, id, VERSION_1, TIMEOUT_MS).await?;

        // The first transaction writes no batch. Otherwise the gap in the sequence numbers would show the leader that
        // it has lost something, and it would doubt the marker for that reason alone.
        producer.add_partition(PAYMENTS, PartitionIndex(0)).await?;
        pause.wait().await;
        producer.end(true).await?;
        pause.wait().await;

        producer.produce(PAYMENTS, PartitionIndex(0), &record("aborted")).await?;
        pause.wait().await;
        producer.end(false).await?;
        pause.wait().await;

        producer.produce(PAYMENTS, PartitionIndex(0), &record("committed")).await?;
        producer.end(true).await?;
        read_commits(client, topic, 1).await
    });

    // The coordinator decides to commit, but only its successor reaches the leader.
    script.run_until_paused(cluster)?;
    cluster.hosts.sim.hold(NAMES[COORDINATOR], NAMES[leader]);
    script.run_until_paused(cluster)?;
    cut_off_coordinator(cluster);
    cluster
        .hosts
        .wait_until("the coordinator is fenced", |all| !all[leader].image().nodes().is_active(node_at(COORDINATOR)))?;
    cluster.hosts.advance(Duration::from_secs(3))?;

    cluster.hosts.kill(leader);
    cluster.restore(&short_log)?;
    cluster.start(leader);
    cluster.hosts.advance(Duration::from_secs(3))?;

    // The next transaction is open while the former coordinator retries its marker.
    script.run_until_paused(cluster)?;
    cluster.hosts.sim.release(NAMES[COORDINATOR], NAMES[leader]);
    cluster.hosts.advance(Duration::from_secs(10))?;
    script.run_until_paused(cluster)?;
    script.finish(cluster)?;
    reconnect_coordinator(cluster)
}

/// A response may wait a long time for slow flushes. A coordinator that is cut off must not hold it back for that long,
/// because the client's transaction could time out at the successor.
pub fn coordinator_is_cut_off_during_a_request(cluster: &mut TestCluster<'_>) -> Outcome {
    const MAX_WAIT: Duration = Duration::from_secs(20);

    let transactional_id = Some(start_with_transactional_id(cluster)?);
    let client = cluster.client();
    cut_off_coordinator(cluster);
    let response = cluster.hosts.run("initialize a producer", async move {
        client.refresh(&[]).await?;
        let connection = client.dial(node_at(COORDINATOR)).await?;
        let request =
            InitProducerIdRequest { transactional_id, transaction_timeout_ms: TIMEOUT_MS, ..Default::default() };
        connection.call(&request, MAX_WAIT).await
    })?;
    match response.map(|response| response.error_code) {
        Ok(ErrorCode::CoordinatorNotAvailable | ErrorCode::NotCoordinator) => reconnect_coordinator(cluster),
        other => Err(format!("the coordinator that was cut off returned {other:?}")),
    }
}

/// The successor accepts an offset, and a client requests it from the former coordinator, whose lease has not expired.
/// An exactly-once application would process records twice if it got the earlier offset.
pub fn replaced_coordinator_gets_an_offset_fetch(cluster: &mut TestCluster<'_>) -> Outcome {
    let group = start_with_group(cluster, COORDINATOR)?;
    cut_off_coordinator(cluster);
    cluster.hosts.wait_until("the coordinator is fenced", |all| {
        other_voters(COORDINATOR).all(|index| !all[index].image().nodes().is_active(node_at(COORDINATOR)))
    })?;
    let client = cluster.client_of(0);
    let committed_group = group.clone();
    let commit = async move { commit_offset(&client, &committed_group, Offset(2)).await };
    cluster.hosts.run("commit an offset", commit)?.map_err(|error| format!("failed to commit an offset: {error}"))?;

    match fetch_offset_from(cluster, COORDINATOR, group)? {
        Ok(Offset(2)) => reconnect_coordinator(cluster), // the client has found the successor
        Err(error) if error.is_retriable() => reconnect_coordinator(cluster),
        other => Err(format!("the coordinator that was replaced returned {other:?} after offset 2 was committed")),
    }
}

/// Consumers must be able to start while the quorum is lost, if their coordinator can still commit.
pub fn offsets_are_fetched_without_a_controller(cluster: &mut TestCluster<'_>) -> Outcome {
    let broker = VOTERS;
    cluster.size += 1;
    cluster.extra_flags = "--set offsets.topic.replication.factor=1".to_owned();
    let group = start_with_group(cluster, broker)?;
    (0..VOTERS).for_each(|index| cluster.hosts.kill(index));

    let fetched = fetch_offset_from(cluster, broker, group.clone())?;
    if !matches!(fetched, Ok(Offset(1))) {
        return Err(format!("the coordinator returned {fetched:?} while there was no controller"));
    }

    // The record that served as the proof must not change what a replay finds.
    cluster.hosts.kill(broker);
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    match fetch_offset_from(cluster, broker, group)? {
        Ok(Offset(1)) => Ok(()),
        other => Err(format!("the coordinator returned {other:?} after its restart")),
    }
}

/// Starts the cluster, and returns a group that belongs to the node `coordinator` and has committed offset 1.
fn start_with_group(cluster: &mut TestCluster<'_>, coordinator: usize) -> Outcome<Text> {
    start_and_fill(cluster, 3)?;
    let group = cluster.run_client("find a group", async move |client| {
        for number in 0.. {
            let group = Text::from(format!("billing-{number}"));
            commit_offset(&client, &group, Offset(1)).await?;
            if find_coordinator(&client, GROUP_KEY_TYPE, &group).await? == node_at(coordinator) {
                return Ok(group);
            }
        }
        unreachable!("the numbers do not end")
    })?;
    cluster.wait_until_healthy()?;
    Ok(group)
}

/// Commits an offset for the first partition of the topic.
async fn commit_offset(client: &KafkaCluster, group: &Text, offset: Offset) -> Result<(), ClientError> {
    /// The last version that identifies topics by name.
    const VERSION: i16 = 9;

    let partitions = vec![OffsetCommitRequestPartition { committed_offset: offset.0, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: Text::from_static(TOPIC), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id: group.clone(), topics, ..Default::default() };
    let code = |response: &OffsetCommitResponse| response.topics[0].partitions[0].error_code;
    Requester::new(client).send_with_retry(&Target::GroupCoordinator(group.clone()), VERSION, &request, code).await?;
    Ok(())
}

/// Fetches the stable offset of the topic's first partition, with a client that gets its metadata from one node.
fn fetch_offset_from(cluster: &mut TestCluster<'_>, node: usize, group: Text) -> Outcome<Result<Offset, ClientError>> {
    let client = cluster.client_of(node);
    let fetch = async move { Requester::new(&client).fetch_offset(&group, TOPIC, PartitionIndex(0)).await };
    cluster.hosts.run("fetch an offset", fetch)
}

/// Starts the voters, and returns a transactional id that belongs to `COORDINATOR`.
fn start_with_transactional_id(cluster: &mut TestCluster<'_>) -> Outcome<Text> {
    start_and_fill(cluster, 3)?;
    let client = cluster.client();
    let found = cluster.hosts.run("find a transactional id", async move {
        for number in 0.. {
            let id = Text::from(format!("billing-{number}"));
            TxnProducer::init(&client, id.clone(), VERSION_1, TIMEOUT_MS).await?;
            if find_coordinator(&client, TXN_KEY_TYPE, &id).await? == node_at(COORDINATOR) {
                return Ok::<Text, ClientError>(id);
            }
        }
        unreachable!("the numbers do not end")
    })?;
    cluster.wait_until_healthy()?;
    found.map_err(|error| format!("failed to find a transactional id: {error}"))
}

fn cut_off_coordinator(cluster: &TestCluster<'_>) {
    other_voters(COORDINATOR).for_each(|index| cluster.hosts.sim.hold(NAMES[COORDINATOR], NAMES[index]));
}

fn reconnect_coordinator(cluster: &mut TestCluster<'_>) -> Outcome {
    other_voters(COORDINATOR).for_each(|index| cluster.hosts.sim.release(NAMES[COORDINATOR], NAMES[index]));
    cluster.wait_until_healthy()
}
