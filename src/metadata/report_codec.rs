//! Encodes and decodes the broker reports of `reports`, in metadata records and in requests to the controller.

use std::collections::BTreeMap;

use super::codec::{self, MalformedRecord};
use super::reports::{LogEnds, StrayTopic, Strays};
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, PartitionIndex, TopicId, Uuid};
use crate::rpc::metadata as proto;

pub fn encode_strays(strays: &Strays) -> Vec<proto::TopicLogs> {
    let encode = |(id, topic): (&TopicId, &StrayTopic)| proto::TopicLogs {
        topic_id: codec::id(id.0),
        name: topic.name.clone(),
        bytes: topic.bytes,
        logs: topic.partitions.iter().map(|(index, end)| encode_log(*index, LeaderEpoch(0), *end)).collect(),
    };
    strays.iter().map(encode).collect()
}

pub fn decode_strays(topics: Vec<proto::TopicLogs>) -> Result<Strays, MalformedRecord> {
    let decode = |topic: proto::TopicLogs| {
        let partitions = topic.logs.iter().map(decode_log).collect();
        Ok((topic_id(&topic)?, StrayTopic { name: topic.name, bytes: topic.bytes, partitions }))
    };
    topics.into_iter().map(decode).collect()
}

pub fn encode_log_ends(log_ends: &LogEnds) -> Vec<proto::TopicLogs> {
    let mut topics: BTreeMap<TopicId, Vec<proto::PartitionLog>> = BTreeMap::new();
    for ((id, index), (leader_epoch, end)) in log_ends {
        topics.entry(*id).or_default().push(encode_log(*index, *leader_epoch, *end));
    }
    let encode = |(id, logs): (TopicId, _)| proto::TopicLogs { topic_id: codec::id(id.0), logs, ..Default::default() };
    topics.into_iter().map(encode).collect()
}

pub fn decode_log_ends(topics: &[proto::TopicLogs]) -> Result<LogEnds, MalformedRecord> {
    let mut log_ends = LogEnds::new();
    for topic in topics {
        let id = topic_id(topic)?;
        for log in &topic.logs {
            let (index, end) = decode_log(log);
            log_ends.insert((id, index), (LeaderEpoch(log.leader_epoch), end));
        }
    }
    Ok(log_ends)
}

fn encode_log(index: PartitionIndex, leader_epoch: LeaderEpoch, end: LogEnd) -> proto::PartitionLog {
    proto::PartitionLog {
        partition: index.0,
        leader_epoch: leader_epoch.0,
        last_epoch: end.epoch.0,
        end_offset: end.offset.0,
    }
}

fn decode_log(log: &proto::PartitionLog) -> (PartitionIndex, LogEnd) {
    (PartitionIndex(log.partition), LogEnd { epoch: LeaderEpoch(log.last_epoch), offset: Offset(log.end_offset) })
}

fn topic_id(topic: &proto::TopicLogs) -> Result<TopicId, MalformedRecord> {
    topic.topic_id.as_ref().try_into().map(Uuid).map(TopicId).map_err(|_| MalformedRecord::InvalidId("topic_id"))
}
