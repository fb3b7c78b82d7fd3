//! Encodes partitions in columns: one list per field instead of one message per partition.
//!
//! A partition takes about 10 bytes. Size matters because one failed broker can change 300,000 partitions, so columns
//! that contain only default values are omitted. Every other column has one entry per partition.
//!
//! ```text
//!            p0    p1    p2
//! isr       0b11  0b10  0b11
//! elr          (omitted)
//! leader      1     2     1
//! ```

use super::codec::MalformedRecord;
use super::partitions::{LeaderRecovery, MAX_REPLICAS, Partition, PartitionState, ReplicaSet};
use super::record::PartitionChange;
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, PartitionEpoch, PartitionIndex};
use crate::grpc::metadata as proto;
use bytes::Bytes;
use std::num::NonZeroU64;

const NO_NODE: i32 = -1;

pub(super) fn encode_created(
    topic_id: Bytes,
    first: PartitionIndex,
    partitions: &[Partition],
) -> proto::PartitionsCreated {
    let (replica_counts, replicas) = encode_replicas(partitions.iter());
    let states = Some(encode_states(partitions.iter().map(|partition| &partition.state)));
    proto::PartitionsCreated { topic_id, first_partition: first.0, replica_counts, replicas, states }
}

pub(super) fn decode_created(message: proto::PartitionsCreated) -> Result<Vec<Partition>, MalformedRecord> {
    decode_partitions(message.replica_counts, &message.replicas, message.states)
}

pub(super) fn encode_reassigned(
    topic_id: Bytes,
    reassigned: &[(PartitionIndex, Partition)],
) -> proto::PartitionsReassigned {
    let (replica_counts, replicas) = encode_replicas(reassigned.iter().map(|(_, partition)| partition));
    proto::PartitionsReassigned {
        topic_id,
        partitions: reassigned.iter().map(|(index, _)| index.0).collect(),
        replica_counts,
        replicas,
        states: Some(encode_states(reassigned.iter().map(|(_, partition)| &partition.state))),
    }
}

pub(super) fn decode_reassigned(
    message: proto::PartitionsReassigned,
) -> Result<Vec<(PartitionIndex, Partition)>, MalformedRecord> {
    let partitions = decode_partitions(message.replica_counts, &message.replicas, message.states)?;
    if partitions.len() != message.partitions.len() {
        return Err(MalformedRecord::Column("replica_counts"));
    }
    Ok(message.partitions.into_iter().map(PartitionIndex).zip(partitions).collect())
}

/// Returns the replica count of each partition, and all replica lists concatenated.
fn encode_replicas<'a>(partitions: impl Iterator<Item = &'a Partition> + Clone) -> (Vec<u32>, Vec<i32>) {
    let counts = partitions.clone().map(|partition| partition.replicas.len() as u32).collect();
    (counts, partitions.flat_map(|partition| partition.replicas.iter().map(|node| node.0)).collect())
}

fn decode_partitions(
    replica_counts: Vec<u32>,
    mut replicas: &[i32],
    states: Option<proto::PartitionStates>,
) -> Result<Vec<Partition>, MalformedRecord> {
    let mut states = decode_states(states, replica_counts.len())?.into_iter();
    let mut partitions = Vec::with_capacity(replica_counts.len());
    for count in replica_counts {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if !(1..=MAX_REPLICAS).contains(&count) {
            return Err(MalformedRecord::OutOfRange("replica_counts"));
        }
        let (own, rest) = replicas.split_at_checked(count).ok_or(MalformedRecord::Column("replicas"))?;
        replicas = rest;
        let state = states.next().ok_or(MalformedRecord::Column("states"))?;
        partitions.push(Partition { replicas: own.iter().map(|node| NodeId(*node)).collect(), state });
    }
    if replicas.is_empty() { Ok(partitions) } else { Err(MalformedRecord::Column("replicas")) }
}

pub(super) fn encode_changed(topic_id: Bytes, changes: &[PartitionChange]) -> proto::PartitionsChanged {
    proto::PartitionsChanged {
        topic_id,
        partitions: changes.iter().map(|change| change.partition.0).collect(),
        states: Some(encode_states(changes.iter().map(|change| &change.state))),
    }
}

pub(super) fn decode_changed(message: proto::PartitionsChanged) -> Result<Vec<PartitionChange>, MalformedRecord> {
    let states = decode_states(message.states, message.partitions.len())?;
    let changes = message.partitions.into_iter().zip(states);
    Ok(changes.map(|(index, state)| PartitionChange { partition: PartitionIndex(index), state }).collect())
}

fn encode_states<'a>(states: impl Iterator<Item = &'a PartitionState> + Clone) -> proto::PartitionStates {
    let node = |node: Option<NodeId>| node.map_or(NO_NODE, |node| node.0);
    proto::PartitionStates {
        isr: encode_column(states.clone().map(|it| it.isr.0), 0),
        elr: encode_column(states.clone().map(|it| it.elr.0), 0),
        offline: encode_column(states.clone().map(|it| it.offline.0), 0),
        leader: encode_column(states.clone().map(|it| node(it.leader)), NO_NODE),
        last_known_leader: encode_column(states.clone().map(|it| node(it.last_known_leader)), NO_NODE),
        leader_epoch: encode_column(states.clone().map(|it| it.leader_epoch.0 as u32), 0),
        partition_epoch: encode_column(states.clone().map(|it| it.partition_epoch.0 as u32), 0),
        recovering: encode_column(states.clone().map(|it| it.recovery == LeaderRecovery::Recovering), false),
        unclean_epoch: encode_column(states.clone().map(|it| it.unclean_epoch.map_or(0, |epoch| epoch.0 as u32)), 0),
        adopted_epoch: encode_column(states.clone().map(|it| LogEnd::to_fields(it.adopted_end).0), -1),
        adopted_end: encode_column(states.clone().map(|it| LogEnd::to_fields(it.adopted_end).1), -1),
        awaits_recovery: encode_column(states.clone().map(|it| it.awaits_recovery), false),
        impaired: encode_column(states.clone().map(|it| it.impaired.0), 0),
        flushed: encode_column(states.clone().map(|it| it.flushed.0), 0),
        adding: encode_column(states.clone().map(|it| it.adding.0), 0),
        throttle: encode_column(states.clone().map(|it| it.throttle.map_or(0, NonZeroU64::get)), 0),
        removing: encode_column(states.map(|it| it.removing.0), 0),
    }
}

fn decode_states(states: Option<proto::PartitionStates>, count: usize) -> Result<Vec<PartitionState>, MalformedRecord> {
    let it = states.ok_or(MalformedRecord::Missing("states"))?;
    let isr = decode_column(it.isr, 0, count, "states.isr")?;
    let elr = decode_column(it.elr, 0, count, "states.elr")?;
    let offline = decode_column(it.offline, 0, count, "states.offline")?;
    let leader = decode_column(it.leader, NO_NODE, count, "states.leader")?;
    let last_known_leader = decode_column(it.last_known_leader, NO_NODE, count, "states.last_known_leader")?;
    let leader_epoch = decode_column(it.leader_epoch, 0, count, "states.leader_epoch")?;
    let partition_epoch = decode_column(it.partition_epoch, 0, count, "states.partition_epoch")?;
    let recovering = decode_column(it.recovering, false, count, "states.recovering")?;
    let unclean_epoch = decode_column(it.unclean_epoch, 0, count, "states.unclean_epoch")?;
    let adopted_epoch = decode_column(it.adopted_epoch, -1, count, "states.adopted_epoch")?;
    let adopted_end = decode_column(it.adopted_end, -1, count, "states.adopted_end")?;
    let awaits_recovery = decode_column(it.awaits_recovery, false, count, "states.awaits_recovery")?;
    let impaired = decode_column(it.impaired, 0, count, "states.impaired")?;
    let flushed = decode_column(it.flushed, 0, count, "states.flushed")?;
    let adding = decode_column(it.adding, 0, count, "states.adding")?;
    let removing = decode_column(it.removing, 0, count, "states.removing")?;
    let throttle = decode_column(it.throttle, 0, count, "states.throttle")?;
    let node = |node: i32| (node != NO_NODE).then_some(NodeId(node));
    let state = |row: usize| {
        Ok(PartitionState {
            isr: ReplicaSet(isr[row]),
            elr: ReplicaSet(elr[row]),
            offline: ReplicaSet(offline[row]),
            impaired: ReplicaSet(impaired[row]),
            leader: node(leader[row]),
            last_known_leader: node(last_known_leader[row]),
            leader_epoch: LeaderEpoch(epoch(leader_epoch[row], "states.leader_epoch")?),
            partition_epoch: PartitionEpoch(epoch(partition_epoch[row], "states.partition_epoch")?),
            recovery: if recovering[row] { LeaderRecovery::Recovering } else { LeaderRecovery::Recovered },
            unclean_epoch: Some(LeaderEpoch(epoch(unclean_epoch[row], "states.unclean_epoch")?)).filter(|it| it.0 > 0),
            adopted_end: LogEnd::from_fields(adopted_epoch[row], adopted_end[row]),
            awaits_recovery: awaits_recovery[row],
            flushed: ReplicaSet(flushed[row]),
            adding: ReplicaSet(adding[row]),
            removing: ReplicaSet(removing[row]),
            throttle: NonZeroU64::new(throttle[row]),
        })
    };
    (0..count).map(state).collect()
}

fn epoch(value: u32, column: &'static str) -> Result<i32, MalformedRecord> {
    i32::try_from(value).map_err(|_| MalformedRecord::OutOfRange(column))
}

/// Collects `values` into a column. Returns an empty column if every value equals `default`.
fn encode_column<T: PartialEq + Copy>(values: impl Iterator<Item = T> + Clone, default: T) -> Vec<T> {
    if values.clone().all(|value| value == default) { Vec::new() } else { values.collect() }
}

/// Expands an empty column to `count` default values. Fails if a non-empty column does not have `count` values.
fn decode_column<T: Copy>(
    column: Vec<T>,
    default: T,
    count: usize,
    name: &'static str,
) -> Result<Vec<T>, MalformedRecord> {
    match column.len() {
        0 => Ok(vec![default; count]),
        length if length == count => Ok(column),
        _ => Err(MalformedRecord::Column(name)),
    }
}
