//! Runs the leader elections that an operator requests, and reports what an unclean one may lose.

use tonic::{Request, Response, Status};

use super::election_wait::Located;
use super::handle::NodeHandle;
use super::topics::{find_topic, origin, unexpected_reply};
use crate::base::ids::{LogState, NodeId, PartitionIndex};
use crate::controller::{Command, ElectLeaders, ElectionKind, PartitionOutcome, RejectionCode, Reply};
use crate::grpc::admin::{ElectReply, ElectRequest, Election};
use crate::grpc::limits::MAX_ELECTIONS_PER_REQUEST;
use crate::metadata::Image;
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
    let mut risk = match best {
        Some(end) => format!("any records from offset {} on, where the best available log ends", end.offset.0),
        None => "all records, because no running replica has a log".to_owned(),
    };

    let absent: Vec<String> =
        replicas().filter(|node| usable_report(*node).is_none()).map(|node| node.to_string()).collect();
    if !absent.is_empty() {
        risk += &format!("; node(s) {} may still have them", absent.join(","));
    }
    risk
}
