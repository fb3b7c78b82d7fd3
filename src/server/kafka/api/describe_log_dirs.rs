//! DescribeLogDirs (35), versions 1-5. The asked broker's log dirs, and the sizes of the partitions in them.
//!
//! A request without topics means all partitions. A broker reports its own replicas, whether it leads them or not.
//!
//! Answers per directory: KAFKA_STORAGE_ERROR to one that failed or does not answer.
//! Absent on purpose: replicas on the way to another directory (nothing moves them), cordoned directories.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use crate::broker::DirReport;
use crate::partition::Partition;
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use crate::wire::{ErrorCode, Text};

pub const NEEDS: Needs = Needs::cluster(Operation::Describe);

pub async fn answer(context: Rc<RequestContext>, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let broker = match context.authorize_one(Resource::Cluster) {
        Ok(authorized) => context.broker(&authorized).clone(),
        // From version 3 on it says why nothing comes.
        Err(declined) => return DescribeLogDirsResponse { error_code: declined.code, ..Default::default() },
    };
    let dirs = context.listener_context().cold_reads.call(move || broker.log_dirs()).await;
    let wanted = request.topics.as_deref().map(partition_set);
    let results = dirs.iter().map(|dir| describe(dir, wanted.as_ref())).collect();
    DescribeLogDirsResponse { results, ..Default::default() }
}

fn describe(dir: &DirReport, wanted: Option<&BTreeSet<(&str, i32)>>) -> DescribeLogDirsResult {
    let is_wanted =
        |partition: &Partition| wanted.is_none_or(|wanted| wanted.contains(&(&partition.name, partition.index.0)));
    let mut topics: BTreeMap<&str, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    for partition in dir.partitions.iter().filter(|partition| is_wanted(partition)) {
        topics.entry(&*partition.name).or_default().push(size(partition));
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
        ..Default::default()
    }
}

fn partition_set(topics: &[DescribableLogDirTopic]) -> BTreeSet<(&str, i32)> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.as_str(), *index))).collect()
}

fn size(partition: &Arc<Partition>) -> DescribeLogDirsPartition {
    let [high_watermark, ..] = partition.checkpoint();
    DescribeLogDirsPartition {
        partition_index: partition.index.0,
        partition_size: i64::try_from(partition.size()).unwrap_or(i64::MAX),
        offset_lag: (high_watermark.0 - partition.log_ends().end.0).max(0),
        ..Default::default()
    }
}
