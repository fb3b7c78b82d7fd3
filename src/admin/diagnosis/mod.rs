//! Explains the state of the cluster, a node, a topic, a partition or a setting.
//!
//! This file gathers the `Inputs`: the state of the cluster with its findings, the leader's view of its followers, and
//! the relevant changes in the metadata history. The sources are queried at the same time, each with a time limit. Pure
//! functions in `resources.rs` and `partition.rs` then turn the inputs into an explanation.

mod inputs;
mod partition;
mod resources;
mod timeline;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::convert;
use super::findings::{self, ClusterState, Surveyor};
use super::handle::NodeHandle;
use super::history::replay::{History, Reader, Segment, Step};
use super::relay::Relay;
use crate::admin::limits::MAX_EXPLAINED_CAUSES;
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::grpc::admin::{ChangeOrigin, Explanation, Finding};
use crate::grpc::join_hints;
use crate::grpc::limits::{EXPLAIN_HISTORY_TIMEOUT, LOG_STATS_TIMEOUT};
use crate::grpc::peer::leader_logs_client::LeaderLogsClient;
use crate::grpc::peer::{FollowersReply, FollowersRequest};
use crate::grpc::words;
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::configs::ConfigScope;
use crate::metadata::record::RecordOrigin;
use crate::peer_transport::{Lane, Peer};
use crate::server::http_auth::{Caller, Limiter};
use inputs::{INFO, Inputs};
use resources::is_about_lost_quorum;
use timeline::{Timeline, Watch};

/// How long an explanation searches the metadata history, or waits for a partition's leader. Nodes may be frozen, so a
/// partial result must arrive within seconds.
const EXPLAIN_SEARCH_TIME: Duration = Duration::from_secs(3);

/// The time after the request at which the search ends, even if it started late. It is below `EXPLAIN_HISTORY_TIMEOUT`,
/// so that the request still gets the partial result.
const EXPLAIN_SEARCH_DEADLINE: Duration = Duration::from_millis(4_500);

/// How far back an explanation looks for restarts and changes of settings. Older ones seldom explain the present state.
const EXPLAIN_RECENT_PERIOD: Duration = Duration::from_secs(24 * 60 * 60);

/// The resource to explain. The caller's permission for it has been checked.
pub(super) enum Subject {
    Cluster,
    Node(NodeId),
    Topic(String),
    Partition(String, PartitionIndex),
    Setting(ConfigScope, String),
}

impl Subject {
    fn name(&self) -> String {
        match self {
            Self::Cluster => "cluster".to_owned(),
            Self::Node(id) => format!("node {id}"),
            Self::Topic(name) => format!("topic {name}"),
            Self::Partition(name, index) => format!("partition {name}-{index}"),
            Self::Setting(_, key) => format!("setting {key}"),
        }
    }

    /// Returns the topic that the explanation is confined to.
    fn topic(&self, image: &Image) -> Option<TopicId> {
        let (Self::Topic(name) | Self::Partition(name, _)) = self else { return None };
        image.topics().named(name).map(|topic| topic.id)
    }

    /// Lists the values whose history the explanation needs.
    fn watches(&self, inputs: &Inputs) -> Vec<Watch> {
        let nodes = inputs.image.nodes();
        let topics = inputs.image.topics();
        let down = nodes.iter().filter(|node| inputs.sees_cluster && !node.is_active()).take(MAX_EXPLAINED_CAUSES);
        let down = down.map(|node| Watch::NodeState(node.id));
        let draining = nodes.iter().filter(|node| node.draining).map(|node| Watch::Draining(node.id));
        match self {
            Self::Cluster => down.chain(draining.take(MAX_EXPLAINED_CAUSES)).chain([Watch::Controller]).collect(),
            Self::Node(id) if nodes.last_registration(*id).is_none() => Vec::new(),
            Self::Node(id) => {
                let own = draining.filter(|watch| *watch == Watch::Draining(*id));
                own.chain([Watch::NodeState(*id), Watch::Registration(*id)]).collect()
            }
            Self::Topic(name) => {
                let settings =
                    topics.named(name).filter(|_| inputs.sees_settings).map(|it| Watch::TopicSettings(it.id));
                down.chain(settings).chain([Watch::Topic(name.clone())]).collect()
            }
            Self::Partition(name, index) => {
                let found = topics.named(name).and_then(|topic| Some((topic.id, topic.partition(*index)?)));
                let Some((id, partition)) = found else { return Vec::new() };
                let missing = partition.members(partition.all().without(partition.state.isr));
                missing.map(|node| Watch::OutOfSync(id, *index, node)).chain([Watch::Leader(id, *index)]).collect()
            }
            Self::Setting(scope, key) => vec![Watch::Setting(scope.clone(), key.clone())],
        }
    }

    fn explain(&self, inputs: &Inputs) -> Result<Vec<Finding>, Status> {
        let limit = inputs.timeline.limit.as_ref();
        let mut findings = match self {
            Self::Cluster => resources::explain_cluster(inputs),
            Self::Node(id) => resources::explain_node(inputs, *id),
            Self::Topic(name) => resources::explain_topic(inputs, name),
            Self::Partition(name, index) => {
                let found = inputs.image.topics().named(name).and_then(|it| Some((it, *index, it.partition(*index)?)));
                found.map(|located| partition::explain(inputs, located)).unwrap_or_default()
            }
            Self::Setting(scope, key) => {
                return Ok(vec![resources::explain_setting(inputs, &Watch::Setting(scope.clone(), key.clone()))]);
            }
        };
        if findings.is_empty() && !matches!(self, Self::Cluster) {
            let history = limit.filter(|_| matches!(self, Self::Topic(_)));
            let history = history.map(|limit| format!("; no deletion was found, but {limit}")).unwrap_or_default();
            let hint = match self {
                Self::Partition(name, _) => Some(format!("run `dohle topic describe {name}`")),
                _ => None,
            };
            let message = format!("{} does not exist{history}", excerpt(&inputs.subject));
            return Err(Status::not_found(join_hints(message, hint)));
        }
        findings.splice(0..0, resources::explain_lost_quorum(inputs));
        let note = limit.map(|limit| format!("Some times and causes are unknown, because {limit}."));
        findings.extend(note.map(|sentence| inputs.finding(INFO, "history_incomplete", sentence)));
        Ok(findings)
    }
}

/// Gathers the inputs of explanations.
pub(super) struct Diagnoser {
    pub node: NodeHandle,
    pub relay: Arc<Relay>,
    pub history: History,
    pub explanations: Limiter,
    pub surveyor: Surveyor,
}

impl Diagnoser {
    pub async fn diagnose(&self, caller: Caller, subject: Subject) -> Result<Explanation, Status> {
        // The reason why a node has not started names other nodes, so it is only for those who describe the cluster.
        if matches!(subject, Subject::Cluster) {
            self.surveyor.require_started().await?;
        }
        let state = self.node.state()?;
        let image = self.node.image()?;
        let permit = self.explanations.try_acquire(&caller.principal)?;
        let may_read = |name: &str| caller.may(&image, Operation::DescribeConfigs, ResourceType::Topic, name);
        let mut inputs = Inputs {
            now: state.world.clock.now(),
            subject: subject.name(),
            sees_cluster: caller.may_on_cluster(&image, Operation::Describe),
            sees_settings: matches!(&subject, Subject::Topic(name) if may_read(name)),
            image: Arc::clone(&image),
            ..Inputs::default()
        };
        let search = Search { watches: subject.watches(&inputs), image: Arc::clone(&image), caller: caller.clone() };
        let (timeline, cluster, followers) = futures_util::future::join3(
            Box::pin(self.search_history(search, inputs.now)),
            Box::pin(self.surveyor.gather()),
            Box::pin(self.ask_leader(&caller, &image, &subject)),
        )
        .await;
        // The findings must be those of the image whose history was searched.
        let focus = subject.topic(&image);
        let mut cluster = ClusterState { image, focus, ..cluster? };
        (inputs.timeline, inputs.quorum, inputs.followers) = (timeline, cluster.quorum.clone(), followers);
        let surveyor = self.surveyor.clone();
        // Visiting every partition of a large cluster must not delay the other callers, who share this thread.
        let explain = move || {
            let _permit = permit; // A cancelled request counts until the worker has finished it.

            // A rebalance plan is costly, and of no use to a tenant, who cannot apply it.
            let found =
                if inputs.sees_cluster { surveyor.diagnose(&mut cluster) } else { findings::diagnose(&cluster) };
            for finding in found {
                if is_about_lost_quorum(&finding) {
                    inputs.findings.push(finding);
                } else {
                    inputs.findings.extend(findings::to_visible(finding, &caller, &cluster.image));
                }
            }
            subject.explain(&inputs)
        };
        let findings = state.worker.call(explain).await?;
        Ok(Explanation { findings })
    }

    async fn ask_leader(&self, caller: &Caller, image: &Image, subject: &Subject) -> Option<FollowersReply> {
        let Subject::Partition(name, index) = subject else { return None };
        let state = self.node.state().ok()?;
        let topic = image.topics().named(name)?;
        let leader = image.nodes().get(topic.partition(*index)?.state.leader?)?;
        let cluster_id = state.services.cluster.id.0.0.to_vec().into();
        let topic_id = topic.id.0.0.to_vec().into();
        let request = FollowersRequest { cluster_id, topic_id, partition: index.0 };
        let peer = Peer::new(&state.world, leader.registration.peer_address.as_str(), Lane::CatchUp);
        let ask = move || async move {
            let call = |channel| async move { LeaderLogsClient::new(channel).followers(request).await };
            Ok(peer.call(LOG_STATS_TIMEOUT, call).await.ok())
        };
        timeout(EXPLAIN_SEARCH_TIME, self.relay.run_relayed(&caller.principal, ask)).await.ok()?.ok()?
    }

    async fn search_history(&self, search: Search, now: WallMillis) -> Timeline {
        if search.watches.is_empty() {
            return Timeline::default();
        }
        let principal = search.caller.principal.clone();
        let latest = Instant::now() + EXPLAIN_SEARCH_DEADLINE;
        let sees_cluster = search.caller.may_on_cluster(&search.image, Operation::Describe);
        let query = move |reader: Reader| async move {
            // The search time starts here, because frozen controllers delay the choice of a reader.
            Ok(search.run(reader, now, latest.min(Instant::now() + EXPLAIN_SEARCH_TIME)).await)
        };
        let result = timeout(EXPLAIN_HISTORY_TIMEOUT, self.history.run(&principal, query)).await;
        let limit = match result {
            Ok(Ok(timeline)) => return timeline,
            Ok(Err(status)) if sees_cluster => {
                format!("the metadata history is unavailable ({})", status.message().lines().next().unwrap_or_default())
            }
            Ok(Err(_)) => "the metadata history is unavailable".to_owned(),
            Err(_) => "no controller sent the metadata history in time".to_owned(),
        };
        Timeline { limit: Some(limit), ..Timeline::default() }
    }
}

/// A backward search of the metadata history for the changes that led to `image`.
struct Search {
    watches: Vec<Watch>,
    image: Arc<Image>,
    caller: Caller,
}

impl Search {
    async fn run(&self, reader: Reader, now: WallMillis, deadline: Instant) -> Timeline {
        let mut segments = reader.segments().to_vec();
        segments.retain(|segment| segment.index <= self.image.applied());
        let mut timeline = Timeline::default();
        let mut limit = "the metadata history is newer than this node's metadata".to_owned();
        let has_all =
            |it: &Timeline| self.watches.iter().all(|watch| !watch.needs_event() || it.events.contains_key(watch));
        let mut newer: Option<&Segment> = None;
        for segment in segments.iter().rev() {
            // A partly replayed segment is discarded, because its unread part may have later changes.
            let Ok(Ok(Some((found, last)))) = timeout_at(deadline, self.replay(&reader, segment, deadline)).await
            else {
                let limit = Some("the search of the metadata history failed or ran out of time".to_owned());
                return Timeline { limit, ..timeline };
            };
            if let Some(newer) = newer.replace(segment).filter(|newer| !newer.follows(last.applied())) {
                limit = format!("the metadata history has a gap before {}", newer.start.to_rfc3339());
                break;
            }
            if timeline.horizon.is_none() {
                let outdated = self.watches.iter().filter(|watch| watch.differs([&*last, &*self.image]));
                timeline.outdated = outdated.cloned().collect();
            }
            timeline.extend_back(found, segment.start);
            let edge = if segment.is_gap { "has a gap before" } else { "starts at" };
            limit = format!("the metadata history {edge} {}", segment.start.to_rfc3339());
            let is_recent = now.0 - segment.start.0 < EXPLAIN_RECENT_PERIOD.as_millis() as i64;
            let needs_more = self.watches.iter().any(Watch::is_list) && is_recent;
            if segment.is_gap || has_all(&timeline) && !needs_more {
                break;
            }
        }
        if !timeline.outdated.is_empty() {
            limit = "the metadata history lacks the latest changes".to_owned();
        }
        timeline.limit = (!has_all(&timeline)).then_some(limit);
        timeline
    }

    /// Returns what the caller may know about an origin. The cluster's own origins need `Describe` on the cluster.
    fn visible_origin(&self, origin: &RecordOrigin) -> ChangeOrigin {
        let mut visible = convert::visible_origin(origin, &self.caller, &self.image);
        if !self.caller.may_on_cluster(&self.image, Operation::Describe) && words::origin(&visible).is_none() {
            visible = ChangeOrigin::default();
        }
        visible
    }

    /// Returns a segment's changes and its last image, or `None` if the deadline passes first.
    async fn replay(
        &self,
        reader: &Reader,
        segment: &Segment,
        deadline: Instant,
    ) -> Result<Option<(Timeline, Arc<Image>)>, Status> {
        let mut replay = reader.replay_segment(segment);
        let mut found = Timeline::default();
        let mut last = None;
        while let Some(step) = replay.next().await? {
            match step {
                _ if Instant::now() >= deadline => return Ok(None),
                Step::Snapshot { image, .. } => last = Some(image),
                Step::Change(change) if change.index > self.image.applied() => break,
                Step::Change(change) => {
                    found.record(&self.watches, &change, || self.visible_origin(&change.origin));
                    last = Some(change.after);
                }
            }
        }
        Ok(last.map(|last| (found, last)))
    }
}
