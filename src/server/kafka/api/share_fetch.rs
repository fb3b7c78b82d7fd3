//! ShareFetch (78), versions 1-2. Applies a share consumer's acknowledgements, and then locks records for it.
//!
//! The response is delayed until a record can be locked, a partition has an error, or `max_wait_ms` has passed.
//! A failure of remote storage does not end the wait. `min_bytes` and `batch_size` are ignored. Session epoch 0 opens a
//! session, and -1 closes it.
//!
//! Errors:
//! - SHARE_SESSION_NOT_FOUND, also for the session of another principal. INVALID_SHARE_SESSION_EPOCH.
//! - SHARE_SESSION_LIMIT_REACHED, after `max_wait_ms`, because clients retry without a backoff.
//! - GROUP_AUTHORIZATION_FAILED, also if an ACL denies the client WRITE on the group's dead-letter topic.
//! - INVALID_REQUEST, and UNSUPPORTED_VERSION if share groups are disabled.
//! - For a partition: NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_ID, TOPIC_AUTHORIZATION_FAILED and storage errors.
//!   KAFKA_STORAGE_ERROR also means that the group's state is unavailable. Clients retry it, unlike coordinator errors.
//!   `share_acknowledge.rs` lists the errors of acknowledgements.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};

use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::time_slice::TimeSlice;
use crate::broker::limits::SHARE_WRITE_TIMEOUT;
use crate::broker::{Acquisition, ShareSession};
use crate::coordinator::share::PartitionKey;
use crate::coordinator::share_window::Demand;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::share_fetch::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchRequest, ShareFetchResponse, ShareFetchableTopicResponse,
};
use crate::partition::PartitionError;
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::{Endpoint, RequestContext};
use crate::server::kafka::request::partitions::{self, LeaderHints};
use crate::server::kafka::share::{CLOSE_EPOCH, OPEN_EPOCH, READ_TOPIC};

/// Maximum number of partitions in one share session that do not exist, or that its client may not read. Without it, a
/// client that may read no topic could use up `MAX_SHARE_PARTITIONS`.
const MAX_UNREADABLE_SHARE_PARTITIONS: usize = 50;

/// The acquire mode in which `max_records` is a strict limit.
const RECORD_LIMIT_MODE: i8 = 1;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

type Outcomes = Vec<(PartitionKey, Result<Acquisition, PartitionError>)>;

pub(crate) async fn handle(context: Rc<RequestContext>, request: ShareFetchRequest) -> ShareFetchResponse {
    let deadline = Instant::now() + Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let (session, keys) = match open(&context, &request) {
        Ok(opened) => opened,
        Err(error_code) => {
            if error_code == ErrorCode::ShareSessionLimitReached {
                sleep_until(deadline).await;
            }
            return ShareFetchResponse { error_code, ..Default::default() };
        }
    };
    let acknowledgements = request.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter().filter(|partition| !partition.acknowledgement_batches.is_empty());
        partitions.map(|it| ((topic.topic_id, it.partition_index), it.acknowledgement_batches.as_slice()))
    });
    let acknowledged = context.acknowledge(&session, acknowledgements, request.is_renew_ack);
    let mut outcomes = Vec::new();
    if request.share_session_epoch == CLOSE_EPOCH {
        session.close();
    } else if request.max_records > 0 && request.max_bytes > 0 && !context.client.throttle.throttle_fetch() {
        outcomes = wait_for_records(&context, &session, &keys, &request, deadline).await;
    }

    let listed = keys.iter().copied().filter(|_| request.share_session_epoch == OPEN_EPOCH);
    let mut entries: BTreeMap<PartitionKey, PartitionData> =
        listed.map(|key| (key, PartitionData::default())).collect();
    let mut errors = Vec::new();
    let deadline = Instant::now() + SHARE_WRITE_TIMEOUT;
    for (key, result) in acknowledged.wait(deadline).await {
        entries.entry(key).or_default().acknowledge_error_code =
            result.as_ref().err().map_or(ErrorCode::None, PartitionError::code);
        errors.extend(result.err().map(|error| (key, error)));
    }
    let mut acquired = Vec::new();
    for (key, outcome) in outcomes {
        match outcome {
            Ok(Acquisition { records, ranges, confirmation }) => {
                acquired.push((key, records, ranges, confirmation.wait(deadline).await.is_ok()));
            }
            Err(error) => {
                entries.entry(key).or_default().error_code = error.code();
                errors.push((key, error));
            }
        }
    }
    // This must follow the last wait, during which a lock may have ended.
    for (key, records, ranges, is_confirmed) in acquired {
        if session.deliver(key, &ranges, is_confirmed) {
            context.client.throttle.charge_fetch(records.len());
            let entry = entries.entry(key).or_default();
            (entry.records, entry.acquired_records) = (records.into(), ranges);
        }
    }
    if session.is_state_unavailable() {
        for key in keys {
            let entry = entries.entry(key).or_default();
            if !entry.error_code.is_error() && entry.acquired_records.is_empty() {
                entry.error_code = ErrorCode::KafkaStorageError;
            }
        }
    }
    ShareFetchResponse {
        acquisition_lock_timeout_ms: session.lock_duration_ms(),
        ..to_response(&context, entries, errors)
    }
}

/// Opens or continues the session, and returns it with its partitions.
fn open(context: &RequestContext, request: &ShareFetchRequest) -> Result<(ShareSession, Vec<PartitionKey>), ErrorCode> {
    let partitions = || request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, it)));
    let fetches = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] != [0; 4];
    let acknowledges = partitions().any(|(_, partition)| !partition.acknowledgement_batches.is_empty());
    let group = request.group_id.as_ref();
    let member = request.member_id.as_ref();
    let epoch = request.share_session_epoch;
    let is_valid = !(request.is_renew_ack && fetches || epoch == OPEN_EPOCH && acknowledges);
    let session = context.share_session(group, member, epoch, (!is_valid).then_some(ErrorCode::InvalidRequest))?;
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten = forgotten.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index)));
    let added = || partitions().map(|(topic, it)| (topic, it.partition_index));
    let view = context.view_with(READ_TOPIC);
    let is_unreadable = |(topic, index): &PartitionKey| {
        !view.topic(TopicRef::Id(*topic)).is_ok_and(|topic| topic.partition(PartitionIndex(*index)).is_some())
    };
    let unreadable: Vec<_> = added().filter(is_unreadable).collect();
    if unreadable.len() <= MAX_UNREADABLE_SHARE_PARTITIONS {
        let keys = session.update_partitions(added(), forgotten).inspect_err(|_| session.close())?;
        if unreadable.is_empty()
            || keys.iter().copied().filter(is_unreadable).count() <= MAX_UNREADABLE_SHARE_PARTITIONS
        {
            return Ok((session, keys));
        }
    }
    session.close(); // the response still reports the error of each unreadable partition
    Ok((session, unreadable))
}

async fn wait_for_records(
    context: &RequestContext,
    session: &ShareSession,
    keys: &[PartitionKey],
    request: &ShareFetchRequest,
    deadline: Instant,
) -> Outcomes {
    loop {
        let outcomes = acquire(context, session, keys, request).await;
        if ends_wait(&outcomes) || keys.is_empty() || deadline <= Instant::now() {
            return outcomes;
        }
        tokio::select! {
            biased;
            () = session.changed() => consume_budget().await,
            () = sleep_until(deadline) => return outcomes,
        }
        // The client chooses how long it waits, and may have lost its access since. Its next request gets the error.
        if request.group_id.as_ref().is_none_or(|group| context.authorize_share_member(group).is_err()) {
            return outcomes;
        }
    }
}

/// Returns whether to respond at once. A failure of remote storage can last for days, and clients would repeat their
/// request without a pause, so it is reported only with other results or at the deadline.
fn ends_wait(outcomes: &[(PartitionKey, Result<Acquisition, PartitionError>)]) -> bool {
    outcomes.iter().any(|(_, outcome)| !matches!(outcome, Err(PartitionError::RemoteUnavailable)))
}

/// Reads the partitions in turn until the request's limits are reached.
async fn acquire(
    context: &RequestContext,
    session: &ShareSession,
    keys: &[PartitionKey],
    request: &ShareFetchRequest,
) -> Outcomes {
    let listener = context.listener_context();
    let max_bytes = (request.max_bytes.unsigned_abs() as usize)
        .min(listener.max_fetch_bytes)
        .min(context.client.throttle.max_fetch_bytes())
        .min(context.client.memory.response_bytes_left());
    let mut demand =
        Demand { records: request.max_records.into(), is_strict: request.share_acquire_mode == RECORD_LIMIT_MODE };
    let view = context.view_with(READ_TOPIC);
    let mut outcomes = Vec::new();
    let mut bytes = 0;
    // Each read may have to open a file.
    let mut slice = TimeSlice::default();
    for key in keys {
        let size = (max_bytes.saturating_sub(bytes), bytes == 0);
        let outcome = match view.topic(TopicRef::Id(key.0)).and_then(|it| partitions::partition(context, it, key.1)) {
            Ok(replica) => slice.run(session.acquire(&replica, demand, size)).await,
            Err(error) => Err(error),
        };
        if let Ok(Some(Acquisition { records, ranges, .. })) = &outcome {
            // The records may come from the log's cache or from a worker, and are held until their locks are confirmed.
            listener.world().executor.adopt_bytes(records.len() as i64);
            bytes += records.len();
            demand.records -= ranges.iter().map(|range| range.last_offset + 1 - range.first_offset).sum::<i64>();
        }
        outcomes.extend(outcome.transpose().map(|outcome| (*key, outcome)));
        if demand.records <= 0 || bytes > max_bytes {
            break;
        }
    }
    outcomes
}

/// Groups the entries by topic, and adds the current leaders of the partitions that have moved.
fn to_response(
    context: &RequestContext,
    mut entries: BTreeMap<PartitionKey, PartitionData>,
    errors: Vec<(PartitionKey, PartitionError)>,
) -> ShareFetchResponse {
    let view = context.view_with(READ_TOPIC);
    let mut hints = LeaderHints::new(context, &view);
    for (key, error) in errors {
        let (leader_id, leader_epoch) =
            hints.leader(TopicId(key.0), PartitionIndex(key.1), &error).map_or((-1, -1), |(id, epoch)| (id.0, epoch.0));
        entries.entry(key).or_default().current_leader =
            LeaderIdAndEpoch { leader_id, leader_epoch, ..Default::default() };
    }
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for ((topic, partition_index), entry) in entries {
        topics.entry(topic).or_default().push(PartitionData { partition_index, ..entry });
    }
    let responses = topics.into_iter().map(|(topic_id, partitions)| ShareFetchableTopicResponse {
        topic_id,
        partitions,
        ..Default::default()
    });
    let endpoints = hints.into_endpoints().into_iter().map(|Endpoint { node, host, port, rack }| NodeEndpoint {
        node_id: node.0,
        host,
        port,
        rack,
        ..Default::default()
    });
    ShareFetchResponse { responses: responses.collect(), node_endpoints: endpoints.collect(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_remote_storage_alone_does_not_end_the_wait() {
        let failure = |error| ((TopicId::default().0, 0), Err(error));
        assert!(!ends_wait(&[]));
        assert!(!ends_wait(&[failure(PartitionError::RemoteUnavailable)]));
        assert!(ends_wait(&[failure(PartitionError::RemoteUnavailable), failure(PartitionError::UnknownTopicId)]));
    }
}
