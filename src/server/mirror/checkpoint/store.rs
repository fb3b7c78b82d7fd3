//! Handles `CopyOffsets` on the broker that coordinates the groups.
//!
//! A share group's start offsets have another coordinator, and are stored like an operator's reset. The version of
//! their state is read before the group's coordinator checks the request. A reset that arrives late therefore fails if
//! a member or a later request has changed that state. Otherwise it is harmless even after a promotion.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::messages::{decode_request, encode_response};
use crate::base::clock::WallMillis;
use crate::base::ids::LeaderEpoch;
use crate::base::ledger::Owner;
use crate::broker::Broker;
use crate::coordinator::Reply;
use crate::coordinator::group::{CopyOutcome, CopyResponse, GroupCoordinatorShard, GroupCopy, OffsetCopy};
use crate::coordinator::share::{PartitionKey, StartPosition, StateVersion, StoredState};
use crate::grpc::peer::{CopyOffsetsReply, CopyOffsetsRequest};
use crate::kafka_wire::ErrorCode;

/// The state that a share group has here, and its version.
type Summary = (Vec<(PartitionKey, StoredState)>, StateVersion);

/// Stores offsets for a mirror's coordinator, and waits until they are committed.
pub(crate) async fn store_offsets(broker: &Broker, request: CopyOffsetsRequest) -> CopyOffsetsReply {
    encode_response(&Box::pin(store(broker, request)).await.unwrap_or_default())
}

/// Returns `None` if the request is malformed, or a coordinator or the controller is unavailable.
async fn store(broker: &Broker, request: CopyOffsetsRequest) -> Option<CopyResponse> {
    let began_at = WallMillis(request.complete_reading_ms);
    let request = decode_request(request)?;
    if began_at.0 != 0 {
        let mirror = request.mirror;
        for shard in broker.coordinators().led_shards::<GroupCoordinatorShard>() {
            let recorded = shard.submit(move |groups, env| {
                groups.note_complete_reading(env, mirror, began_at);
                Reply::now(())
            });
            let _ = recorded.await; // a coordinator that misses the reading only keeps its offsets for longer
        }
        return Some(CopyResponse::default());
    }
    let shard = broker.coordinators().shard::<GroupCoordinatorShard>(&request.groups.first()?.id).ok()?;

    let mut share_groups: Vec<(usize, GroupCopy)> = Vec::new();
    for (position, group) in request.groups.iter().enumerate() {
        if group.is_share_group {
            share_groups.push((position, group.clone()));
        }
    }

    // M6: a start offset is not written if the summary already has it. A former leader could report one that its
    // successor has lost, and the sender would then clear the mirror's mark. Holding a group needs no controller.
    let is_reached = |copy: &OffsetCopy| copy.offset != OffsetCopy::UNREACHED;
    let has_reached_start = share_groups.iter().any(|(_, group)| group.offsets.iter().any(is_reached));

    // The shared sync has a short timeout, so with a slow controller no checkpoint would ever complete.
    if has_reached_start && !Box::pin(broker.sync_metadata()).await {
        return None;
    }

    let owner = Owner::CLUSTER;
    let mut queries = Vec::new();
    for (_, group) in &share_groups {
        queries.push(broker.share_groups().summarize_state(&group.id, &owner));
    }
    let summaries = join_all(queries).await;

    let mut response = shard.submit(move |groups, env| groups.copy_offsets(env, &request)).await.ok()?;
    let Some(mut outcomes) = response.outcomes.take() else { return Some(response) };

    let mut positions = Vec::new();
    let mut resets = Vec::new();
    for ((position, group), summary) in share_groups.iter().zip(summaries) {
        if outcomes[*position] == CopyOutcome::Stored {
            positions.push(*position);
            resets.push(reset_share_group(broker, group, summary));
        }
    }
    for (position, outcome) in positions.into_iter().zip(join_all(resets).await) {
        let Some(outcome) = outcome else { return Some(response) };
        outcomes[position] = outcome;
    }
    response.outcomes = Some(outcomes);
    Some(response)
}

/// Stores the start offsets of a share group without members. Returns `None` if that must be tried again.
async fn reset_share_group(broker: &Broker, group: &GroupCopy, summary: Option<Summary>) -> Option<CopyOutcome> {
    let (states, version) = summary?;
    let (starts, outcome) = choose_starts(group, states);
    if starts.is_empty() {
        return Some(outcome);
    }
    let codes = broker.share_groups().copy_state(&group.id, starts, version).await?;
    match codes.into_iter().find(|code| code.is_error()) {
        None => Some(outcome),
        Some(ErrorCode::PolicyViolation) => Some(CopyOutcome::NoRoom),
        Some(_) => None,
    }
}

/// Returns the start offsets of a share group that must change, and the outcome if they do.
pub(super) fn choose_starts(
    group: &GroupCopy,
    states: Vec<(PartitionKey, StoredState)>,
) -> (Vec<(PartitionKey, StartPosition)>, CopyOutcome) {
    let states: BTreeMap<PartitionKey, StoredState> = states.into_iter().collect();
    let mut starts = Vec::new();
    let mut outcome = CopyOutcome::Stored;
    for copy in &group.offsets {
        let key = (copy.topic.0, copy.index.0);
        let state = states.get(&key);

        // A reset clears the leader epoch, and a leader sets it before it delivers any record.
        let was_consumed = state.is_some_and(|state| state.leader_epoch >= 0);
        if copy.offset == OffsetCopy::UNREACHED {
            if was_consumed {
                outcome = CopyOutcome::Ahead;
            }
        } else if was_consumed || state.is_none_or(|state| state.start_offset != copy.offset.0) {
            starts.push((key, StartPosition { offset: copy.offset, epoch: LeaderEpoch(-1) }));
        }
    }
    (starts, outcome)
}
