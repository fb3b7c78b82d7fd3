//! Runs the leader elections that an operator requests, and reports what an unclean one may lose.

use std::collections::BTreeSet;

use tonic::{Request, Response, Status};

use super::election_wait::Located;
use super::handle::NodeHandle;
use super::topics::{find_topic, origin, unexpected_reply};
use crate::base::ids::{LogEnd, LogState, NodeId, PartitionIndex};
use crate::controller::{Command, ElectLeaders, ElectionKind, PartitionOutcome, RejectionCode, Reply, awaited_brokers};
use crate::grpc::admin::{ElectReply, ElectRequest, Election};
use crate::grpc::limits::MAX_ELECTIONS_PER_REQUEST;
use crate::metadata::Image;
use crate::metadata::remote::RemoteLog;
use crate::server::audit::Outcome;
use crate::server::http_auth::Caller;

pub(super) async fn elect(node: &NodeHandle, request: Request<ElectRequest>) -> Result<Response<ElectReply>, Status> {
    let origin = origin(&request, "Partitions/Elect");
    let caller = Caller::of(&request)?;
    let ElectRequest { partitions, unclean, validate_only } = request.into_inner();
    if partitions.len() > MAX_ELECTIONS_PER_REQUEST {
        let message = format!("one request can elect leaders for at most {MAX_ELECTIONS_PER_REQUEST} partitions");
        return Err(Status::invalid_argument(message));
    }
    let before = node.image()?;
    for partition in &partitions {
        find_topic(&before, &caller, &partition.topic)?;
    }

    let kind = if unclean { ElectionKind::Unclean } else { ElectionKind::Preferred };
    let partitions = Some(partitions.into_iter().map(|it| (it.topic, PartitionIndex(it.partition))).collect());
    let command = Command::ElectLeaders(ElectLeaders { kind, partitions });
    let reply = node.submit_or_validate(command, &origin, validate_only).await?;
    let Reply::PartitionOutcomes(outcomes) = reply else { return Err(unexpected_reply()) };

    for it in &outcomes {
        let outcome = if it.outcome.is_ok() { Outcome::Ok } else { Outcome::Failed };
        caller.results.set_partition(&it.topic, it.partition.0, outcome);
    }

    let after = node.image()?;
    let elections = outcomes.into_iter().map(|outcome| to_election(outcome, kind, &before, &after)).collect();
    Ok(Response::new(ElectReply { elections }))
}

fn to_election(it: PartitionOutcome, kind: ElectionKind, before: &Image, after: &Image) -> Election {
    let leader = locate(after, &it).and_then(|(_, _, partition)| partition.state.leader);
    let is_elected = it.outcome.is_ok();
    let is_unclean = is_elected && kind == ElectionKind::Unclean;
    let risk = locate(before, &it).filter(|_| is_unclean).map(|located| describe_risk(before, located));
    let rejection = it.outcome.err().filter(|rejection| rejection.code != RejectionCode::ElectionNotNeeded);
    Election {
        topic: it.topic,
        partition: it.partition.0,
        is_elected,
        leader: leader.map(|node| node.0),
        error: rejection.map(|rejection| rejection.to_string()),
        risk,
    }
}

fn locate<'a>(image: &'a Image, outcome: &PartitionOutcome) -> Option<Located<'a>> {
    let topic = image.topics().named(&outcome.topic)?;
    Some((topic, outcome.partition, topic.partition(outcome.partition)?))
}

/// Describes the records that an unclean election gives up, from the logs that the running replicas have reported.
fn describe_risk(image: &Image, (topic, index, partition): Located<'_>) -> String {
    let usable_report = |id: NodeId| {
        let node = image.nodes().get(id).filter(|node| node.is_active())?;
        let report = node.log_reports.get(&(topic.id, index))?;
        let is_current = report.leader_epoch == partition.state.leader_epoch;
        let is_readable = report.state != LogState::Unreadable && !partition.is_in(id, partition.state.offline);
        (is_current && is_readable).then_some(*report)
    };
    let replicas = || partition.replicas.iter().copied();
    let best = replicas().filter_map(|node| usable_report(node)?.end).max();
    let mut risk = describe_loss(best, image.remote().live_log(topic.id, index));

    let mut absent: BTreeSet<NodeId> = replicas().filter(|node| usable_report(*node).is_none()).collect();
    if partition.state.awaits_recovery {
        // The recovered assignment may be out of date, so any broker that has not reported can have a replica.
        absent.extend(awaited_brokers(image));
    }
    let absent: Vec<String> = absent.iter().map(NodeId::to_string).collect();
    if !absent.is_empty() {
        risk += &format!("; node(s) {} may still have them", absent.join(","));
        if partition.state.awaits_recovery {
            risk += ", and any records that only they have deleted become readable again";
        }
    }
    risk
}

/// Names the first offset that may be lost. Operators reset groups to it, so too low an offset would repeat records.
fn describe_loss(best: Option<LogEnd>, remote: Option<RemoteLog>) -> String {
    // T6: a leader whose log does not continue the remote records restarts it at their end.
    if let Some(segments) = remote.filter(RemoteLog::has_records).and_then(|remote| remote.segments)
        && best.is_none_or(|end| end.offset < segments.end || end.epoch < segments.last_epoch)
    {
        return format!("any records from offset {} on, where those in the remote store end", segments.end.0);
    }
    match best {
        Some(end) => format!("any records from offset {} on, where the best available log ends", end.offset.0),
        None => "all records, because no running replica has a log".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{LeaderEpoch, Offset};
    use crate::metadata::remote::RemoteSegments;

    #[test]
    fn an_unclean_election_does_not_lose_the_remote_records() {
        let log = |epoch, offset| Some(LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) });
        let segments = Some(RemoteSegments { end: Offset(100), last_epoch: LeaderEpoch(3), ..Default::default() });
        let remote = |start| Some(RemoteLog { start: Offset(start), segments, ..Default::default() });
        for (case, best, remote, expected) in [
            ("no log", None, remote(0), "offset 100 on"),
            ("a shorter log", log(3, 40), remote(0), "offset 100 on"),
            ("a longer log that has diverged", log(2, 120), remote(0), "offset 100 on"),
            ("a log that continues the store", log(3, 120), remote(0), "offset 120 on"),
            ("only deleted remote records", None, remote(100), "all records"),
            ("no tiering", log(3, 40), None, "offset 40 on"),
        ] {
            let loss = describe_loss(best, remote);
            assert!(loss.contains(expected), "{case}: {loss}");
        }
    }
}
