//! DescribeLogDirs (35), versions 1-5. Lists this broker's log directories and the sizes of their partitions.
//!
//! Both leader and follower replicas are listed, and a null topic list means all partitions. A replica that is moving
//! is also listed under its target, as a future replica. The logs of strays and of deleted topics are not listed.
//!
//! Nor is an offline replica. Kafka fails its whole directory, but here the directory stays in use, so a tagged field
//! reports to a mirror that the list is incomplete.
//!
//! Errors (per directory): KAFKA_STORAGE_ERROR if the directory has failed or its disk is unresponsive.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use crate::broker::{Broker, LogDirReport, LogMove};
use crate::kafka_wire::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::partition::Partition;
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) async fn handle(context: Rc<RequestContext>, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let broker = match context.authorize_one(Resource::Cluster) {
        Ok(authorized) => context.broker(&authorized).clone(),
        // Only v3+ responses include the error code. Older clients just get an empty result.
        Err(error) => return DescribeLogDirsResponse { error_code: error.code, ..Default::default() },
    };

    // A replica may go offline, or return, while the directories are described.
    let has_offline = |broker: &Broker| broker.sample_offline_replicas(0).0 > 0;
    let had_offline_replicas = has_offline(&broker);
    let reporter = broker.clone();
    let dirs = context.listener_context().cold_reads.call(move || reporter.log_dirs()).await;
    let has_offline_replicas = had_offline_replicas || has_offline(&broker);

    let filter = request.topics.as_deref().map(partition_set);
    let results = dirs.iter().map(|dir| describe(dir, filter.as_ref())).collect();
    DescribeLogDirsResponse { results, has_offline_replicas, ..Default::default() }
}

fn describe(dir: &LogDirReport, filter: Option<&BTreeSet<(&str, i32)>>) -> DescribeLogDirsResult {
    let is_requested =
        |partition: &Partition| filter.is_none_or(|filter| filter.contains(&(&partition.name, partition.index.0)));
    let mut topics: BTreeMap<&str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for partition in dir.partitions.iter().filter(|partition| is_requested(partition)) {
        topics.entry(&*partition.name).or_default().push(describe_partition(partition));
    }
    for it in dir.incoming.iter().filter(|it| is_requested(&it.partition)) {
        topics.entry(&*it.partition.name).or_default().push(describe_future(it));
    }
    let topics = topics.into_iter().map(|(name, partitions)| DescribeLogDirsTopic {
        name: Text::from(name),
        partitions,
        ..Default::default()
    });
    let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    DescribeLogDirsResult {
        error_code: if dir.space.is_some() { ErrorCode::None } else { ErrorCode::KafkaStorageError },
        log_dir: dir.path.to_string_lossy().into_owned().into(),
        topics: topics.collect(),
        total_bytes: dir.space.map_or(-1, |space| bytes(space.total)),
        usable_bytes: dir.space.map_or(-1, |space| bytes(space.free)),
        is_cordoned: dir.is_cordoned,
        ..Default::default()
    }
}

fn partition_set(topics: &[DescribableLogDirTopic]) -> BTreeSet<(&str, i32)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.as_str(), *index))).collect()
}

fn describe_future(it: &LogMove) -> DescribeLogDirsPartition {
    DescribeLogDirsPartition {
        partition_index: it.partition.index.0,
        partition_size: i64::try_from(it.copied_bytes).unwrap_or(i64::MAX),
        offset_lag: (it.partition.log_ends().end.0 - it.copied_offset.0).max(0),
        is_future_key: true,
        ..Default::default()
    }
}

fn describe_partition(partition: &Arc<Partition>) -> DescribeLogDirsPartition {
    let [high_watermark, ..] = partition.checkpoint();
    DescribeLogDirsPartition {
        partition_index: partition.index.0,
        partition_size: i64::try_from(partition.size()).unwrap_or(i64::MAX),
        offset_lag: (high_watermark.0 - partition.log_ends().end.0).max(0),
        ..Default::default()
    }
}
