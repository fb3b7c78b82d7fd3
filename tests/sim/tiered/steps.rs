//! The steps of which the scenarios consist.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::executor::LocalTaskFactory;
use dohle::base::ids::{Offset, PartitionIndex, TopicId};
use dohle::broker::Broker;
use dohle::client::{OffsetSpec, TopicPartition};
use dohle::controller::{AlterConfigs, Command, ConfigOperation, ConfigTarget, CreateTopics, NewTopic};
use dohle::kafka_wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use dohle::kafka_wire::{ErrorCode, Text};
use dohle::metadata::Image;
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::remote::{Ownership, RemoteLog};
use dohle::server::remote::{TakeOptions, take_store};
use tokio::sync::oneshot;

use super::Storage;
use super::checks::find_leader;
use crate::accidents::test_cluster::{Outcome, TIMEOUT, TestCluster};
use crate::cluster::transactions::{Requester, Target};
use crate::hosts::{Host, node_at};
use crate::world::remote_store::Condition;

/// The topic that every scenario has.
pub const ORDERS: &str = "orders";
pub const PARTITIONS: i32 = 2;
/// The partition on which the steps act that concern only one.
pub const FIRST: PartitionIndex = PartitionIndex(0);

/// The settings with which a record is uploaded soon, and then leaves the disks as early as possible.
const TOPIC_SETTINGS: [(&str, &str); 4] = [
    ("remote.storage.enable", "true"),
    ("dohle.remote.roll.ms", "300"),
    ("local.retention.bytes", "0"),
    ("file.delete.delay.ms", "100"),
];

/// How often an operator repeats a command that may fail because the store is flaky or a node lags.
const MAX_ATTEMPTS: usize = 10;

/// Starts the cluster, and gives `ORDERS` several remote segments and no local records. `replicas` are host indexes.
pub fn start_and_fill(cluster: &mut TestCluster<'_>, replicas: &[usize]) -> Outcome {
    cluster.start_all(0..cluster.size)?;
    cluster.wait_until_healthy()?;
    create_topic(cluster, ORDERS, PARTITIONS, replicas)?;
    for _ in 0..2 {
        cluster.write(ORDERS, PARTITIONS)?;
        cluster.hosts.advance(Duration::from_millis(500))?;
    }
    write_and_tier(cluster)
}

/// Creates a tiered topic. The partitions prefer the replicas as their leaders in turn.
pub fn create_topic(cluster: &mut TestCluster<'_>, name: &str, partitions: i32, replicas: &[usize]) -> Outcome {
    let assign = |index: i32| {
        let hosts = replicas.iter().cycle().skip(index as usize).take(replicas.len());
        (PartitionIndex(index), Vec::from_iter(hosts.map(|host| node_at(*host))))
    };
    let topic = NewTopic {
        name: name.to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: (0..partitions).map(assign).collect(),
        configs: TOPIC_SETTINGS.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
    };
    cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    cluster.wait_for(&format!("the tiered topic {name} exists"), |image| image.topics().named(name).is_some())?;
    cluster.wait_until_healthy()
}

pub fn topic_id(cluster: &TestCluster<'_>, name: &str) -> Outcome<TopicId> {
    Ok(cluster.image().topics().named(name).ok_or_else(|| format!("topic {name} does not exist"))?.id)
}

/// Returns the remote log of a partition, or an empty one if it has none.
pub fn remote_log(image: &Image, name: &str, index: PartitionIndex) -> RemoteLog {
    image.topics().named(name).and_then(|topic| image.remote().live_log(topic.id, index)).unwrap_or_default()
}

/// Returns the index of the host that leads the first partition of `ORDERS`.
pub fn leader_host(cluster: &TestCluster<'_>) -> Outcome<usize> {
    let image = cluster.image();
    let leader = image.topics().named(ORDERS).and_then(|topic| topic.partition(FIRST)?.state.leader);
    Ok(leader.ok_or("the first partition has no leader")?.0 as usize - 1)
}

/// Returns the offset after the last acknowledged record in the first partition of a topic.
pub fn written_end(cluster: &TestCluster<'_>, topic: &'static str) -> Offset {
    cluster.acknowledged[&(topic, FIRST)].last_key_value().map_or(Offset(0), |(offset, _)| offset.plus(1))
}

pub fn configure(cluster: &mut TestCluster<'_>, name: &str, settings: &[(&str, &str)]) -> Outcome {
    let scope = ConfigScope::Topic(topic_id(cluster, name)?);
    let set = |(key, value): &(&str, &str)| ((*key).to_owned(), ConfigOperation::Set((*value).to_owned()));
    let change = AlterConfigs::new(ConfigTarget::Topic(name.to_owned()), settings.iter().map(set).collect());
    cluster.submit(Command::AlterConfigs(change))?;
    cluster.wait_for(&format!("{name} has {settings:?}"), |image| {
        settings.iter().all(|(key, value)| image.configs().value(&scope, key) == Some(*value))
    })
}

/// Like `Hosts::wait_until`, but a timeout also reports the last error of `check`.
pub fn wait_until_ok(
    cluster: &mut TestCluster<'_>,
    description: &str,
    check: impl Fn(&[Arc<Host>]) -> Outcome,
) -> Outcome {
    let waited = cluster.hosts.wait_until(description, |all| check(all).is_ok());
    waited.map_err(|error| format!("{error}\n{}", check(&cluster.hosts.all).err().unwrap_or_default()))
}

pub fn write_and_tier(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.write(ORDERS, PARTITIONS)?;
    wait_until_tiered(cluster, ORDERS)
}

/// Waits until only the store has the records of a topic. Frozen nodes do not count.
pub fn wait_until_tiered(cluster: &mut TestCluster<'_>, name: &str) -> Outcome {
    wait_until_ok(cluster, &format!("only the store has the records of {name}"), |all| {
        let awake = all.iter().filter(|host| !host.machine.gate.is_closed());
        let brokers: Vec<Broker> = awake.filter_map(|host| host.broker()).collect();
        let image = brokers.iter().map(Broker::image).max_by_key(|image| image.applied()).unwrap_or_default();
        let topic = image.topics().named(name).ok_or("the topic does not exist")?;
        for (index, partition) in topic.partitions() {
            let leader = find_leader(&brokers, (topic.id, index), partition.state.leader_epoch);
            let leader = leader.ok_or_else(|| format!("no replica leads partition {index}: {:?}", partition.state))?;
            let end = leader.log_ends().end;
            for broker in &brokers {
                let Ok(replica) = broker.partition(topic.id, index) else { continue };
                let start = replica.replay_range(None).log_start;
                if start != end {
                    return Err(format!(
                        "partition {index} ends at {end}, and starts at {start} on node {}; {:?}\n{:?}\n{:?}",
                        broker.node(),
                        leader.tiering_status(),
                        leader.remote_log(),
                        image.remote().store()
                    ));
                }
            }
        }
        Ok(())
    })
}

pub fn wait_until_swept(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    wait_until_ok(cluster, "the garbage is gone", |_| storage.checker.borrow().check_no_garbage())
}

/// Deletes half of the records that the first partition of `ORDERS` has, with DeleteRecords.
pub fn delete_records(cluster: &mut TestCluster<'_>) -> Outcome {
    let old_start = cluster.starts.get(&(ORDERS, FIRST)).copied().unwrap_or_default();
    let start = Offset(old_start.0.midpoint(written_end(cluster, ORDERS).0));
    move_start(cluster, start)?;
    cluster.starts.insert((ORDERS, FIRST), start);
    cluster.acknowledged.entry((ORDERS, FIRST)).or_default().retain(|offset, _| *offset >= start);
    Ok(())
}

/// Sends DeleteRecords for the first partition of `ORDERS`. The test still remembers the deleted records.
pub fn move_start(cluster: &mut TestCluster<'_>, start: Offset) -> Outcome {
    cluster.run_client("delete records", async move |client| {
        let name = Text::from_static(ORDERS);
        let leader = Target::Leader(TopicPartition::new(&name, FIRST));
        let partition = DeleteRecordsPartition { partition_index: FIRST.0, offset: start.0, ..Default::default() };
        let topic = DeleteRecordsTopic { name, partitions: vec![partition], ..Default::default() };
        let request = DeleteRecordsRequest { topics: vec![topic], timeout_ms: 1_000, ..Default::default() };
        let code = |response: &DeleteRecordsResponse| response.topics[0].partitions[0].error_code;
        loop {
            match Requester::new(&client).send_with_retry(&leader, i16::MAX, &request, code).await {
                Ok(_) => return Ok(()),
                Err(failure) if failure.error.is_retriable() => {}
                Err(failure) => return Err(failure.error),
            }
        }
    })
}

/// Expects from now on that each partition starts after all records that have been acknowledged so far.
pub fn give_up_records(cluster: &mut TestCluster<'_>) {
    for (key, records) in &mut cluster.acknowledged {
        if let Some((last, _)) = std::mem::take(records).pop_last() {
            cluster.starts.insert(*key, last.plus(1));
        }
    }
}

/// Fetches from the first partition of `ORDERS`. Returns true once that gives records, and false once it gives
/// `KAFKA_STORAGE_ERROR`. An error that is not retriable, such as `OFFSET_OUT_OF_RANGE`, fails the scenario.
pub fn can_fetch(cluster: &mut TestCluster<'_>, offset: Offset) -> Outcome<bool> {
    let topic_id = topic_id(cluster, ORDERS)?.0;
    cluster.run_client(&format!("fetch from offset {offset}"), async move |client| {
        let leader = Target::Leader(TopicPartition::new(&Text::from_static(ORDERS), FIRST));
        let partition = FetchPartition { fetch_offset: offset.0, partition_max_bytes: 1_000, ..Default::default() };
        let topics = vec![FetchTopic { topic_id, partitions: vec![partition], ..Default::default() }];
        let request = FetchRequest { max_wait_ms: 250, min_bytes: 1, max_bytes: 1_000, topics, ..Default::default() };
        let code = |response: &FetchResponse| match response.responses[0].partitions[0].error_code {
            ErrorCode::KafkaStorageError => ErrorCode::None,
            code => code,
        };
        let mut requester = Requester::new(&client);
        loop {
            let response = requester.send_with_retry(&leader, i16::MAX, &request, code).await?;
            let data = &response.responses[0].partitions[0];
            let has_records = data.records.as_ref().is_some_and(|records| !records.bytes().is_empty());
            if has_records || data.error_code.is_error() {
                return Ok(has_records);
            }
        }
    })
}

/// Commits a group's offset in the first partition of `ORDERS`.
pub fn commit_offset(cluster: &mut TestCluster<'_>, group: &'static str, offset: Offset) -> Outcome {
    let topic_id = topic_id(cluster, ORDERS)?.0;
    cluster.run_client("commit an offset", async move |client| {
        let group_id = Text::from_static(group);
        let coordinator = Target::GroupCoordinator(group_id.clone());
        let partitions = vec![OffsetCommitRequestPartition { committed_offset: offset.0, ..Default::default() }];
        let name = Text::from_static(ORDERS);
        let topics = vec![OffsetCommitRequestTopic { name, topic_id, partitions, ..Default::default() }];
        let request = OffsetCommitRequest { group_id, generation_id_or_member_epoch: -1, topics, ..Default::default() };
        let code = |response: &OffsetCommitResponse| response.topics[0].partitions[0].error_code;
        Requester::new(&client).send_with_retry(&coordinator, i16::MAX, &request, code).await?;
        Ok(())
    })
}

/// Runs a command in the process of a host, as its admin port would, until it succeeds.
pub fn run_on_node<F: Future<Output = Outcome> + 'static>(
    cluster: &mut TestCluster<'_>,
    host: &Host,
    description: &str,
    command: impl Fn(Broker) -> F + Clone + Send + 'static,
) -> Outcome {
    let mut errors = Vec::new();
    for _ in 0..MAX_ATTEMPTS {
        let broker = host.broker().ok_or_else(|| format!("{} has stopped: {:?}", host.name(), host.exit_error()))?;
        let reactor = broker.world().executor.reactor("operator");
        let command = command.clone();
        let (sender, result) = oneshot::channel();
        let task: LocalTaskFactory = Box::new(move || {
            Box::pin(async move {
                let outcome = Box::pin(command(broker)).await;
                drop(sender.send(outcome));
            })
        });
        let attempt = async move {
            reactor.run(task).await;
            result.await.unwrap_or_else(|_| Err("the node has stopped".to_owned()))
        };
        match cluster.hosts.run(description, attempt)? {
            Ok(()) => return Ok(()),
            Err(error) => errors.push(error),
        }
        cluster.hosts.advance(Duration::from_millis(500))?;
    }
    Err(format!("failed to {description}: {errors:?}"))
}

pub fn has_ownership(image: &Image, ownership: Ownership) -> bool {
    image.remote().store().is_some_and(|store| store.ownership == ownership)
}

/// Runs `dohle remote claim --accept-loss`, because a failed upload can look like one of lost metadata.
pub fn claim_store(cluster: &mut TestCluster<'_>) -> Outcome {
    run_claim(cluster, true)
}

pub fn run_claim(cluster: &mut TestCluster<'_>, accepts_loss: bool) -> Outcome {
    let host = Arc::clone(&cluster.hosts.all[cluster.random_below(cluster.size)]);
    run_on_node(cluster, &host, "claim the store", move |broker: Broker| async move {
        let options = TakeOptions { accepts_loss, adopts_uploads: false };
        Box::pin(take_store(&broker, options)).await.map_err(|error| error.to_string())
    })?;
    cluster.wait_for("the cluster is the sole owner", |image| has_ownership(image, Ownership::Sole))
}

/// Ends a scenario. Every acknowledged record must be readable, lookups must find the start, and no garbage may remain.
pub fn finish(cluster: &mut TestCluster<'_>, storage: &Storage) -> Outcome {
    storage.store.set_condition(Condition::Healthy);
    cluster.verify()?;

    let start = cluster.starts.get(&(ORDERS, FIRST)).copied().unwrap_or_default();
    for spec in [OffsetSpec::Earliest, OffsetSpec::Timestamp(WallMillis(1))] {
        let found = cluster.run_client("look up an offset", async move |client| {
            let partitions = [TopicPartition::new(&Text::from_static(ORDERS), FIRST)];
            client.offsets(&partitions, spec, TIMEOUT).await
        })?;
        if found.values().next() != Some(&start) {
            return Err(format!("a lookup of {spec:?} returned {found:?}, but the partition starts at {start}"));
        }
    }
    wait_until_swept(cluster, storage)
}
