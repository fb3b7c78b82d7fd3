//! Passing on: a leader that stops has the next one append what clients still send to it.
//!
//! librdkafka waits 100 ms after any refusal, which is longer than it takes another leader to come. So a leader that
//! stops refuses nothing: from when it asks to be replaced it appends nothing more, but holds it
//! (`partition/park.rs`); what it had appended is committed meanwhile. Then it passes on what it holds, and what comes
//! late. The client's answer says where that was (KIP-951), so that it sends the next records there by itself.
//!
//! Invariants: what is passed on of a partition is appended in the order in which it came here; all of this is for a
//! moment, after which clients are refused as everywhere.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::Broker;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::limits::{PASSED_ON_GATHER_MS, PASSED_ON_PATIENCE_MS, PEER_MESSAGE_BYTES_MAX};
use crate::partition::{Append, NotLeaderReason, Partition, PartitionError, Produced};
use crate::record::Batch;
use crate::replica::leader::Acks;
use crate::rpc::replication as proto;
use crate::rpc::replication::replication_client::ReplicationClient;
use crate::wire::ErrorCode;

/// Has leaders append what waits for them, until nothing does.
///
/// Clients are answered together, when nothing is under way any more or some time has passed. librdkafka leaves a
/// partition's broker when an answer names another, and then takes back, for 100 ms, what it has not sent yet. With
/// five requests under way it sends no more; so answers that came one by one would find many such.
pub(super) async fn pass_on(broker: Broker) {
    let passing = &broker.0.passing;
    let (mut asked, mut answered) = (FuturesUnordered::new(), Vec::new());
    let mut settle_at = None;
    loop {
        asked.extend(passing.arrivals().into_iter().filter_map(|partition| ask_for(&broker, partition)));
        if asked.is_empty() {
            settle(&mut answered);
            if passing.ends() {
                return;
            }
            continue;
        }
        tokio::select! {
            biased;
            () = sleep_until(settle_at.unwrap_or_else(Instant::now)), if settle_at.is_some() => {
                settle(&mut answered);
                settle_at = None;
            }
            Some((partition, outcomes)) = asked.next() => {
                answered.extend(outcomes);
                settle_at.get_or_insert_with(|| Instant::now() + Duration::from_millis(PASSED_ON_GATHER_MS));
                asked.extend(ask_for(&broker, partition));
            }
            () = passing.more.notified() => {}
        }
    }
}

/// An append, and what became of it.
type Passed = (Append, Result<Produced, PartitionError>);

fn settle(answered: &mut Vec<Passed>) {
    answered.drain(..).for_each(|(append, outcome)| append.settle(outcome));
}

/// Has the leader append what waits in a partition, if anything does.
fn ask_for(
    broker: &Broker,
    partition: Arc<Partition>,
) -> Option<impl Future<Output = (Arc<Partition>, Vec<Passed>)> + use<'_>> {
    let (leader, appends) = partition.next_to_pass_on()?;
    Some(async move {
        let outcomes = ask(broker, &partition, leader, &appends).await.unwrap_or_default();
        // A leader that is not reached is as one that refuses: a client that tries again finds it, or the next one.
        let lost =
            || Err(PartitionError::NotLeader { leader: Some(leader), reason: NotLeaderReason::PassedOnUnanswered });
        let outcomes = outcomes.into_iter().map(|outcome| understood(outcome, leader));
        (partition, appends.into_iter().zip(outcomes.chain(std::iter::repeat_with(lost))).collect())
    })
}

async fn ask(
    broker: &Broker,
    partition: &Partition,
    leader: (NodeId, LeaderEpoch),
    appends: &[Append],
) -> Option<Vec<proto::PassedOutcome>> {
    let image = broker.image();
    let address = &image.nodes().get(leader.0)?.registration.peer_address;
    let request = proto::PassOnRequest {
        cluster_id: broker.cluster().0.0.to_vec().into(),
        topic_id: partition.topic.0.0.to_vec().into(),
        partition: partition.index.0,
        patience_ms: PASSED_ON_PATIENCE_MS,
        appends: appends.iter().map(written).collect(),
    };
    let call = |channel| async move {
        let mut client = ReplicationClient::new(channel).max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
        client.pass_on(request).await
    };
    let patience = Duration::from_millis(PASSED_ON_PATIENCE_MS.into());
    let reply = broker.0.peers.at(address, broker.world()).call(patience, call).await;
    reply.ok().map(|reply| reply.outcomes)
}

fn written(append: &Append) -> proto::PassedAppend {
    let mut records = BytesMut::new();
    append.batches().iter().flat_map(Batch::parts).for_each(|part| records.extend_from_slice(part));
    proto::PassedAppend { records: records.freeze(), is_committed: append.acks() == Acks::All }
}

fn understood(outcome: proto::PassedOutcome, by: (NodeId, LeaderEpoch)) -> Result<Produced, PartitionError> {
    match ErrorCode::from_number(i16::try_from(outcome.error_code).unwrap_or(-1)) {
        ErrorCode::None => Ok(Produced {
            base: Offset(outcome.base_offset),
            append_time: outcome.append_time.map(WallMillis),
            log_start: Offset(outcome.log_start),
            committed: None,
            by: Some(by),
        }),
        // It has not asked the coordinator of the transaction; for a client that tries again there, it does.
        ErrorCode::InvalidTxnState => {
            Err(PartitionError::NotLeader { leader: Some(by), reason: NotLeaderReason::PassedOnUnconfirmed })
        }
        ErrorCode::NotLeaderOrFollower => {
            debug!(event = "produce.passed_on_in_vain", to = %by.0, why = outcome.error_message, "it does not lead");
            Err(PartitionError::NotLeader { leader: Some(by), reason: NotLeaderReason::PassedOnInVain })
        }
        code => Err(PartitionError::ByLeader { code, why: outcome.error_message }),
    }
}
