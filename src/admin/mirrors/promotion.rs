//! Decides which topics a promotion covers, and whether a planned one may go ahead (M7).
//!
//! The mirror's coordinator compares both clusters, because it alone copies the group offsets. A forced promotion needs
//! only the metadata and the leaders here, so it works while the source is down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::admin::handle::NodeHandle;
use crate::admin::mirror_status::{Observation, decode_topic_id, describe_mark, list_topics, observe};
use crate::base::counts::count_of;
use crate::base::ids::TopicId;
use crate::base::quote::{excerpt, shorten};
use crate::base::time::to_millis;
use crate::config::internal_topics::SCHEMAS;
use crate::controller::{Command, needs_id_skip};
use crate::grpc::admin::{DemotedEnd, PromoteMirrorRequest};
use crate::grpc::join_hints;
use crate::grpc::limits::{MAX_PROMOTION_WAIT, PROMOTION_CHECK_MARGIN};
use crate::grpc::peer::{CheckPromotionReply, CheckPromotionRequest, CheckedEnd};
use crate::metadata::Image;
use crate::metadata::mirror_codec::encode_id;
use crate::metadata::mirrors::{Mirror, MirrorPhase};
use crate::server::mirror::{call_peer, find_coordinator};

/// How often a check looks for the coordinator or a leader while that is moving or starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The most obstacles that an error lists, and the length of each. The message of a status travels in a header.
const MAX_LISTED_OBSTACLES: usize = 10;
const MAX_OBSTACLE_BYTES: usize = 400;

const ACCEPT_LOSS_HINT: &str =
    "to promote now, add --accept-loss, and then move the groups back with `dohle group reset`";

const ID_SKIP_WARNING: &str = "copied records may have the ids of schemas that were not copied, so the built-in \
    registry skips millions of ids; an external registry would give those ids to other schemas";

/// A promotion that may go ahead.
pub(super) struct Promotion {
    /// `None` if an earlier request has started the promotion of all chosen topics.
    pub command: Option<Command>,
    /// The names of the chosen topics, including those whose promotion has started.
    pub topics: Vec<String>,
    pub warnings: Vec<String>,
}

/// The topics that a request names.
#[derive(Default)]
struct Selection {
    names: Vec<String>,
    /// Those that are not yet `Promoted`.
    unpromoted: Vec<TopicId>,
    /// Those whose promotion has not started.
    pending: Vec<TopicId>,
}

/// Returns the command for a promotion, or the reasons for which it is refused.
pub(super) async fn prepare(
    node: &NodeHandle,
    mut image: Arc<Image>,
    mirror: Mirror,
    request: &PromoteMirrorRequest,
) -> Result<Promotion, Status> {
    let is_whole = request.topics.is_empty();
    let mut selection = select(&image, &mirror, request)?;
    if selection.pending.is_empty() && (mirror.is_promoted || !is_whole) {
        return Ok(Promotion { command: None, topics: selection.names, warnings: Vec::new() });
    }

    let mut warnings = Vec::new();
    if !request.force {
        let topics = if is_whole { Vec::new() } else { selection.pending.clone() };
        let reply = Box::pin(query_coordinator(node, &mirror, &topics, request.timeout_ms)).await?;
        refuse_obstacles(&mirror, &reply.obstacles)?;

        // The mirror may have created topics and partitions while it caught up. The controller detects other changes.
        image = node.image()?;
        let known = selection.pending;
        selection = select(&image, &mirror, request)?;
        check_topics(&image, &known, &selection.pending, &reply.ends)?;
        check_ends(&image, &selection.pending, &reply.ends, &request.demoted_ends)?;
        warnings = reply.warnings;
    } else if !request.accept_loss {
        Box::pin(wait_for_leaders(node, &mirror, &selection.pending, request.timeout_ms)).await?;
    }

    // Without that consent, the controller refuses the promotion of a marked mirror.
    if let Some(loss) = image.mirrors().local_loss(mirror.id).filter(|_| request.accept_loss) {
        warnings.push(format!("{loss}, so move the groups back with `dohle group reset` before they start"));
    }
    warnings.extend(describe_losses(&image, &selection.pending));
    let uses_schemas = image.has_schema_registry() || image.topics().named(SCHEMAS.name).is_some();
    if uses_schemas && needs_id_skip(&image, &selection.pending, !request.force, is_whole) {
        warnings.push(ID_SKIP_WARNING.to_owned());
    }
    let checked_revision = (!request.force).then_some(request.revision.unwrap_or(mirror.revision));
    let command = Command::PromoteMirror {
        mirror: mirror.id,
        topics: selection.unpromoted,
        is_whole,
        checked_revision,
        accepts_loss: request.accept_loss,
    };
    Ok(Promotion { command: Some(command), topics: selection.names, warnings })
}

/// Fails unless the copies among `topics`, and the topics that store their offsets, have leaders that respond.
///
/// A loss marks the mirror only at the next election, which could follow the promotion. A leader that responds has all
/// committed records, so any loss without a mark happens after this check, as it could to any other topic.
async fn wait_for_leaders(
    node: &NodeHandle,
    mirror: &Mirror,
    topics: &[TopicId],
    timeout_ms: u64,
) -> Result<(), Status> {
    let state = node.state()?;
    let deadline = Instant::now() + Duration::from_millis(timeout_ms).min(MAX_PROMOTION_WAIT);
    loop {
        let image = node.image()?;
        let mut observations = Box::pin(observe(state, Arc::clone(&image), vec![mirror.clone()])).await;
        let observation = observations.remove(&mirror.id).unwrap_or_default();
        refuse_kept_mark(&image, mirror, &observation)?;
        let Some(partition) = find_silent_partition(&image, topics, &observation) else { return Ok(()) };
        if Instant::now() + RETRY_INTERVAL >= deadline {
            let message = format!(
                "mirror {} was not promoted, because partition {partition} has no leader that responds. It may have \
                 lost copied records, so an application could skip input",
                mirror.name
            );
            let hints = ["run `dohle status`, and try again when the partition has a leader", ACCEPT_LOSS_HINT];
            return Err(Status::failed_precondition(join_hints(message, hints)));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Fails if a group or a missing topic keeps the mark. The controller would refuse too, but could only advise waiting.
fn refuse_kept_mark(image: &Image, mirror: &Mirror, observation: &Observation) -> Result<(), Status> {
    let Some(loss) = describe_mark(image, mirror, observation.coordinator.as_ref()) else { return Ok(()) };
    if loss.kept_by.is_none() {
        return Ok(());
    }
    let name = &mirror.name;
    let message = format!("mirror {name} was not promoted, because {}", loss.describe_with_remedy());
    let waiting = format!("if the source works, do that, wait for `dohle mirror status {name} --wait`, and try again");
    Err(Status::failed_precondition(join_hints(message, [waiting.as_str(), ACCEPT_LOSS_HINT])))
}

/// Returns the name of a partition that stores copied records or offsets, and whose current leader has not reported.
fn find_silent_partition(image: &Image, topics: &[TopicId], observation: &Observation) -> Option<String> {
    let is_copy = |id: TopicId| image.mirrors().topic(id).is_some_and(|link| link.phase == MirrorPhase::Copying);
    let mut needed: Vec<_> =
        topics.iter().filter(|id| is_copy(**id)).filter_map(|id| image.topics().get(*id)).collect();
    if !needed.is_empty() {
        needed.extend(image.offset_topics());
    }
    for topic in needed {
        for (index, partition) in topic.partitions() {
            if !observation.leaders.contains_key(&(topic.id, index, partition.state.leader_epoch)) {
                return Some(format!("{}-{index}", topic.name));
            }
        }
    }
    None
}

/// Warns of records that neither cluster has. Refusing the promotion would not bring them back.
fn describe_losses(image: &Image, topics: &[TopicId]) -> Option<String> {
    let links = topics.iter().filter_map(|topic| image.mirrors().topic(*topic));
    let mut damaged = links.filter(|link| link.reported().any(|(_, progress)| progress.lost_at.is_some()));
    let first = &damaged.next()?.source_name;
    let topics = count_of(1 + damaged.count() as u64, "topic");
    Some(format!("the source deleted records before they were copied in {topics}, such as {first}"))
}

fn select(image: &Image, mirror: &Mirror, request: &PromoteMirrorRequest) -> Result<Selection, Status> {
    if request.force && !request.demoted_ends.is_empty() {
        return Err(Status::invalid_argument("a forced promotion cannot compare end offsets"));
    }
    let mut missing: BTreeSet<&str> = request.topics.iter().map(String::as_str).collect();
    let mut selection = Selection::default();
    for (topic, link) in list_topics(image, mirror) {
        if !missing.remove(&*topic.name) && !request.topics.is_empty() {
            continue;
        }
        if link.phase == MirrorPhase::Demoting && !request.force {
            let message = format!("topic {} is being demoted, so the other cluster may be writable", topic.name);
            let hint = "run `dohle mirror promote --reverse` there again; if it fails, it explains the way back";
            return Err(Status::failed_precondition(join_hints(message, [hint])));
        }
        selection.names.push(topic.name.to_string());
        if link.phase != MirrorPhase::Promoted {
            selection.unpromoted.push(topic.id);
        }
        if link.awaits_promotion() {
            selection.pending.push(topic.id);
        }
    }
    if let Some(name) = missing.first() {
        let message = format!("mirror {} has no topic {}", mirror.name, excerpt(name));
        return Err(Status::not_found(join_hints(message, [format!("run `dohle mirror status {}`", mirror.name)])));
    }
    if mirror.is_paused && !request.force && !selection.pending.is_empty() {
        let message = format!("mirror {} is paused, so it cannot catch up with its source", mirror.name);
        let hint = format!("run `dohle mirror resume {}`", mirror.name);
        return Err(Status::failed_precondition(join_hints(message, [hint])));
    }
    Ok(selection)
}

async fn query_coordinator(
    node: &NodeHandle,
    mirror: &Mirror,
    topics: &[TopicId],
    timeout_ms: u64,
) -> Result<CheckPromotionReply, Status> {
    let state = node.state()?;
    let deadline = Instant::now() + Duration::from_millis(timeout_ms).min(MAX_PROMOTION_WAIT);
    loop {
        let image = node.image()?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        let request = CheckPromotionRequest {
            cluster_id: state.services.cluster.encode(),
            mirror_id: encode_id(mirror.id.0),
            topic_ids: topics.iter().map(|topic| encode_id(topic.0)).collect(),
            timeout_ms: to_millis(remaining),
            revision: mirror.revision,
        };
        let mut problem = "its partition of __consumer_offsets has no leader".to_owned();
        if let Some((coordinator, _)) = find_coordinator(&image, mirror) {
            let limit = remaining + PROMOTION_CHECK_MARGIN;
            let reply = call_peer(&state.world, &image, coordinator, limit, |mut client| async move {
                client.check_promotion(request).await
            });
            match Box::pin(reply).await {
                Ok(reply) => return Ok(reply),
                Err(status) if status.code() == Code::Unavailable => status.message().clone_into(&mut problem),
                Err(status) => return Err(status),
            }
        }
        if Instant::now() + RETRY_INTERVAL >= deadline {
            let message = format!("nothing was promoted, because the mirror's coordinator is unavailable: {problem}");
            return Err(Status::unavailable(join_hints(message, ["run `dohle status`"])));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn refuse_obstacles(mirror: &Mirror, obstacles: &[String]) -> Result<(), Status> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let mut message = format!("mirror {} was not promoted, because that could lose records or offsets:", mirror.name);

    // A single further line is kept. It may be the coordinator's own count of the obstacles that it has left out.
    let listed = if obstacles.len() > MAX_LISTED_OBSTACLES + 1 { MAX_LISTED_OBSTACLES } else { obstacles.len() };
    for obstacle in &obstacles[..listed] {
        message += &format!("\n  {}", shorten(obstacle, MAX_OBSTACLE_BYTES));
    }
    if obstacles.len() > listed {
        message += &format!("\n  and {} more", obstacles.len() - listed);
    }
    let hint = format!("check `dohle mirror status {}`, and try again", mirror.name);
    Err(Status::failed_precondition(join_hints(message, [hint])))
}

/// Fails if a topic was created too late for the check, or was deleted here and may not have been copied again. One
/// that was `known` before needs no end, because the source may have deleted it.
fn check_topics(image: &Image, known: &[TopicId], pending: &[TopicId], checked: &[CheckedEnd]) -> Result<(), Status> {
    let mut covered: BTreeSet<TopicId> = known.iter().copied().collect();
    covered.extend(checked.iter().filter_map(|end| decode_topic_id(&end.topic_id)));
    let is_present = |topic: &TopicId| image.topics().get(*topic).is_some();
    if pending.iter().all(|topic| covered.contains(topic)) && covered.iter().all(is_present) {
        return Ok(());
    }
    let message = "nothing was promoted, because the mirror has just gained or lost a topic";
    Err(Status::failed_precondition(join_hints(message, ["try again"])))
}

/// Fails if the source's topics were demoted, unless the partitions to promote are exactly the demoted ones, and end
/// at the same offsets. Any other partition could be writable in both clusters.
fn check_ends(image: &Image, topics: &[TopicId], checked: &[CheckedEnd], demoted: &[DemotedEnd]) -> Result<(), Status> {
    if demoted.is_empty() {
        return Ok(());
    }
    let checked: BTreeMap<_, _> =
        checked.iter().map(|end| ((decode_topic_id(&end.topic_id), end.partition), end.offset)).collect();
    let mut demoted: BTreeMap<_, _> =
        demoted.iter().map(|end| ((end.source_topic_id.parse::<TopicId>().ok(), end.partition), end.offset)).collect();
    for id in topics {
        let (Some(topic), Some(link)) = (image.topics().get(*id), image.mirrors().topic(*id)) else { continue };
        for (index, _) in topic.partitions() {
            let problem = match demoted.remove(&(Some(link.source_id), index.0)) {
                Some(end) if checked.get(&(Some(*id), index.0)) == Some(&end) => continue,
                Some(end) => format!("was demoted at offset {end}, which is not the end of its copy"),
                None => "is not demoted at the source".to_owned(),
            };
            return Err(Status::failed_precondition(format!("partition {}-{index} {problem}", topic.name)));
        }
    }
    if !demoted.is_empty() {
        return Err(Status::failed_precondition("the source has demoted partitions that this mirror is not copying"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::mirror_status::LeaderReport;
    use crate::admin::mirror_status::tests::{Change, Fixture, ORDERS, SOURCE_ORDERS};
    use crate::base::clock::WallMillis;
    use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, PartitionIndex, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::partitions::{Partition, PartitionState};

    #[test]
    fn only_a_forced_promotion_takes_paused_or_demoting_topics() {
        let rows: [(Change, &str, bool, Result<usize, Code>); 8] = [
            (|_| {}, "orders", false, Ok(1)),
            (|_| {}, "other", true, Err(Code::NotFound)),
            (Fixture::pause, "orders", false, Err(Code::FailedPrecondition)),
            (Fixture::pause, "orders", true, Ok(1)),
            (|it| it.link(MirrorPhase::Demoting), "orders", false, Err(Code::FailedPrecondition)),
            (|it| it.link(MirrorPhase::Demoting), "orders", true, Ok(1)),
            (|it| it.link(MirrorPhase::Promoting), "orders", false, Ok(0)),
            (Fixture::promote, "orders", false, Ok(0)),
        ];
        for (row, (change, topic, force, expected)) in rows.into_iter().enumerate() {
            let mut fixture = Fixture::new();
            change(&mut fixture);
            let request = PromoteMirrorRequest { topics: vec![topic.to_owned()], force, ..Default::default() };
            let selection = select(&fixture.image, fixture.mirror(), &request);
            assert_eq!(selection.map(|it| it.pending.len()).map_err(|it| it.code()), expected, "row {row}");
        }
    }

    #[test]
    fn a_topic_that_appears_or_disappears_after_the_check_prevents_the_promotion() {
        let image = Fixture::new().image;
        let checked = [CheckedEnd { topic_id: encode_id(ORDERS.0), partition: 0, offset: 100 }];
        assert!(check_topics(&image, &[], &[ORDERS], &[]).is_err());
        assert!(check_topics(&image, &[], &[ORDERS], &checked).is_ok());
        assert!(check_topics(&image, &[ORDERS], &[ORDERS], &[]).is_ok());
        assert!(check_topics(&Image::default(), &[ORDERS], &[], &checked).is_err());
    }

    #[test]
    fn a_forced_promotion_needs_the_leader_of_each_copied_partition() {
        let mut fixture = Fixture::new();
        let find = |fixture: &Fixture| find_silent_partition(&fixture.image, &[ORDERS], &fixture.observation);
        assert_eq!(find(&fixture), None);
        fixture.observation.leaders.pop_last();
        assert_eq!(find(&fixture).as_deref(), Some("orders-1"));

        // The records and the offsets of a demoted topic are this cluster's own.
        fixture.link(MirrorPhase::Demoting);
        assert_eq!(find(&fixture), None);
    }

    #[test]
    fn a_forced_promotion_needs_the_leaders_that_store_the_copied_offsets() {
        for name in ["__consumer_offsets", "__share_group_state"] {
            let mut fixture = Fixture::new();
            let topic = TopicId(Uuid([4; 16]));
            let first = PartitionIndex(0);
            let partitions = vec![Partition { replicas: [NodeId(1)].into(), state: PartitionState::default() }];
            fixture.image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: name.to_owned() });
            fixture.image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first, partitions });
            let find = |fixture: &Fixture| find_silent_partition(&fixture.image, &[ORDERS], &fixture.observation);
            assert_eq!(find(&fixture), Some(format!("{name}-0")));

            fixture.link(MirrorPhase::Demoting);
            assert_eq!(find(&fixture), None, "no offsets of a demoted topic were copied");

            fixture.link(MirrorPhase::Copying);
            fixture.observation.leaders.insert((topic, first, LeaderEpoch(0)), LeaderReport::default());
            assert_eq!(find(&fixture), None);
        }
    }

    #[test]
    fn an_error_counts_all_obstacles_that_it_leaves_out() {
        let fixture = Fixture::new();
        let all = vec!["an obstacle".to_owned(); 25];
        let mut shortened = all[..MAX_LISTED_OBSTACLES].to_vec();
        shortened.push("and 15 more".to_owned());
        for obstacles in [all, shortened] {
            let error = refuse_obstacles(fixture.mirror(), &obstacles).unwrap_err();
            assert!(error.message().contains("and 15 more"), "{error}");
        }
    }

    #[test]
    fn a_promotion_warns_of_lost_records() {
        for lost_at in [None, Some(WallMillis(0))] {
            let mut fixture = Fixture::new();
            fixture.skip(lost_at);
            assert_eq!(describe_losses(&fixture.image, &[ORDERS]).is_some(), lost_at.is_some());
        }
    }

    #[test]
    fn a_reversal_needs_exactly_the_demoted_partitions_and_their_ends() {
        let image = Fixture::new().image;
        let checked = [0, 1].map(|partition| CheckedEnd { topic_id: encode_id(ORDERS.0), partition, offset: 100 });
        let is_accepted = |topic: TopicId, offsets: &[i64]| {
            let end = |(partition, offset): (i32, &i64)| DemotedEnd {
                source_topic_id: topic.to_string(),
                partition,
                offset: *offset,
            };
            let demoted: Vec<DemotedEnd> = (0..).zip(offsets).map(end).collect();
            check_ends(&image, &[ORDERS], &checked, &demoted).is_ok()
        };
        assert!(is_accepted(SOURCE_ORDERS, &[100, 100]));
        assert!(!is_accepted(SOURCE_ORDERS, &[100, 101]));
        assert!(!is_accepted(SOURCE_ORDERS, &[100]));
        assert!(!is_accepted(SOURCE_ORDERS, &[100, 100, 0]));
        assert!(!is_accepted(ORDERS, &[100, 100]));
    }
}
