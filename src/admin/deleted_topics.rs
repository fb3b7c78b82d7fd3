//! The `DeletedTopics` service, which lists, restores and purges deleted topics during their grace period.
//!
//! Commands name topics by id, so that a retry cannot affect a later topic with the same name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tonic::{Request, Response, Status};
use tracing::info;

use super::election_wait::{self, ElectionWait, Located, reported_state};
use super::groups::search_groups;
use super::handle::NodeHandle;
use super::rejections::refuse_restore;
use super::relay::Relay;
use super::restore_access::check_access;
use super::topic_readers::ensure_unread;
use super::topics::origin;
use crate::base::ids::{LogState, NodeId, PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::config::key;
use crate::controller::{
    Command, RestoreCondition, Verdict, WaitReason, evaluate_leaderless, is_promoted_by_restore, restored,
};
use crate::grpc::admin as proto;
use crate::grpc::admin::deleted_topics_server::DeletedTopics;
use crate::grpc::sentences::name_partitions;
use crate::grpc::{join_hints, node_unavailable};
use crate::metadata::Image;
use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::deleted::RestorableTopic;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::{Topic, check_name};
use crate::server::http_auth::Caller;

/// How long a topic restore waits for partition leaders. The caller must get its result within `ADMIN_REQUEST_TIMEOUT`.
const RESTORE_STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// How many deleted topics with one name an error offers to choose from.
const MAX_OFFERED_TOPICS: usize = 5;

pub(super) struct DeletedTopicsService {
    pub node: NodeHandle,
    pub relay: Arc<Relay>,
}

impl DeletedTopics for DeletedTopicsService {
    async fn list(
        &self,
        request: Request<proto::ListDeletedTopicsRequest>,
    ) -> Result<Response<proto::RestorableTopics>, Status> {
        let caller = Caller::of(&request)?;
        let image = self.node.image()?;
        let mut deleted = image.restorable().oldest_first();
        deleted.retain(|it| caller.may(&image, Operation::Describe, ResourceType::Topic, &it.topic.name));
        let topics = deleted.into_iter().map(|it| to_message(&image, it)).collect();
        Ok(Response::new(proto::RestorableTopics { topics }))
    }

    async fn restore(
        &self,
        request: Request<proto::RestoreTopicRequest>,
    ) -> Result<Response<proto::RestoredTopic>, Status> {
        let caller = Caller::of(&request)?;
        let origin = origin(&request, "DeletedTopics/Restore");
        let (metadata, extensions, request) = request.into_parts();
        let operations = [Operation::Create, Operation::Delete];
        let found = self.select_deleted(&caller, &request.name, request.topic_id.as_deref(), &operations).await?;
        let new_name = request.new_name.as_deref().filter(|new_name| *new_name != request.name);
        let name = new_name.unwrap_or(request.name.as_str());
        let image = self.node.image()?;
        if let Some(new_name) = new_name {
            check_name(new_name).map_err(|_| invalid_name(new_name))?;
            let is_open_by_default = self.node.broker()?.settings().boolean(key!("allow.everyone.if.no.acl.found"));
            check_access(&image, &caller, &request, new_name, is_open_by_default)?;
        }
        let [deleted] = found.as_slice() else { return Err(ambiguous_name(&request, &found)) };

        // The controller accepts only the losses that the response lists.
        let summary = to_message(&image, deleted);
        let is_promotion = is_promoted_by_restore(&image, deleted.topic.id, name);
        if (is_promotion || !summary.lost_partitions.is_empty()) && !request.accept_loss {
            return Err(unaccepted_loss(&request, &summary, is_promotion));
        }
        let accepted_losses = summary.lost_partitions.iter().copied().map(PartitionIndex).collect();

        let topic = deleted.topic.id;
        let holder = image.topics().named(name).map(|holder| holder.id);
        let replaced = holder.filter(|_| request.replace);
        if replaced.is_some() && request.topic_id.is_none() {
            check_replaces_newer(deleted, new_name)?;
        }

        let condition = if request.force {
            None
        } else {
            let search = Request::from_parts(metadata, extensions, name.to_owned());
            Some(Box::pin(self.check_no_positions(&image, &caller, &request, &deleted.topic, search)).await?)
        };

        let command = Command::RestoreTopic {
            topic,
            name: new_name.map(str::to_owned),
            replaced,
            accepted_losses,
            may_promote: is_promotion,
            condition,
        };
        if let Err(status) = self.node.submit_or_validate(command, &origin, request.validate_only).await {
            // The controller's message would name a colliding topic, which the caller may not be allowed to see.
            return Err(match status.code() {
                tonic::Code::AlreadyExists => name_in_use(deleted, name, true),
                tonic::Code::InvalidArgument => name_in_use(deleted, name, false),
                _ => status,
            });
        }

        let waiting = if request.validate_only {
            predict_waiting(&*self.node.image()?, deleted)
        } else {
            let principal = &origin.principal;
            info!(event = "admin.topic_restored", topic = %name, topic_id = %topic, %principal, "restored a topic");
            self.wait_for_leaders(deleted).await?
        };
        let dropped: BTreeSet<i32> = deleted.dropped.iter().map(|(node, _)| node.0).collect();
        Ok(Response::new(proto::RestoredTopic {
            topic: Some(summary),
            waiting,
            name: name.to_owned(),
            replaced_topic_id: replaced.map(|id| id.to_string()),
            nodes_with_dropped_copies: dropped.into_iter().collect(),
        }))
    }

    async fn purge(
        &self,
        request: Request<proto::SelectDeletedTopics>,
    ) -> Result<Response<proto::RestorableTopics>, Status> {
        let caller = Caller::of(&request)?;
        let proto::SelectDeletedTopics { name, topic_id, .. } = request.get_ref();
        let found = self.select_deleted(&caller, name, topic_id.as_deref(), &[Operation::Delete]).await?;
        let image = self.node.image()?;
        let topics = found.iter().map(|it| to_message(&image, it)).collect();
        let command = Command::PurgeTopics { topics: found.iter().map(|it| it.topic.id).collect() };
        let origin = origin(&request, "DeletedTopics/Purge");
        self.node.submit_or_validate(command, &origin, request.get_ref().validate_only).await?;
        Ok(Response::new(proto::RestorableTopics { topics }))
    }
}

impl DeletedTopicsService {
    /// Returns the deleted topics that match a request, oldest first. Fails if there are none, or unless the caller may
    /// perform each of `operations` on the topic name or on the cluster.
    async fn select_deleted(
        &self,
        caller: &Caller,
        name: &str,
        topic_id: Option<&str>,
        operations: &[Operation],
    ) -> Result<Vec<RestorableTopic>, Status> {
        let image = self.node.image()?;
        for operation in operations.iter().filter(|operation| !caller.may_on_cluster(&image, **operation)) {
            caller.require(&image, *operation, ResourceType::Topic, name)?;
        }
        let id = topic_id.map(str::parse::<TopicId>).transpose();
        let id = id.map_err(|_| {
            Status::invalid_argument(join_hints("invalid topic id", ["run `dohle topic list --deleted`"]))
        })?;
        // Stale metadata could lack the newest deletion.
        if !self.node.broker()?.sync_metadata().await {
            return Err(node_unavailable("this node cannot reach the active controller"));
        }
        let image = self.node.image()?;
        let mut found = image.restorable().oldest_first();
        found.retain(|it| *it.topic.name == *name && id.is_none_or(|id| id == it.topic.id));
        if found.is_empty() {
            let may_describe = caller.may(&image, Operation::Describe, ResourceType::Topic, name);
            let problem = match image.topics().named(name).filter(|it| may_describe && id.is_none_or(|id| id == it.id))
            {
                Some(_) => format!("topic {name} exists and is not deleted"),
                None => format!("no matching deleted topic {} is still kept", excerpt(name)),
            };
            return Err(Status::not_found(join_hints(problem, ["run `dohle topic list --deleted`"])));
        }
        Ok(found.into_iter().cloned().collect())
    }

    /// Fails if a consumer may have a position in another topic, and would take it into the `deleted` one. These are
    /// all the checks that `--force` skips. `search` has the name to restore under, and the caller's credentials.
    ///
    /// Returns the condition that the controller must confirm. Unless this is a dry run, the partitions of the topic to
    /// replace are then reserved.
    async fn check_no_positions(
        &self,
        image: &Image,
        caller: &Caller,
        request: &proto::RestoreTopicRequest,
        deleted: &Topic,
        search: Request<String>,
    ) -> Result<RestoreCondition, Status> {
        let name = search.get_ref().clone();
        let holder = image.topics().named(&name).map(|holder| holder.id);

        // The consumers of another topic with this name may not have noticed that it is gone, even if it was purged.
        let follows_another = image.past_names().may_follow_another(deleted.id, &name);
        let takes_over = if holder.is_some() { request.replace } else { follows_another };
        if !takes_over {
            return Ok(RestoreCondition::NoOtherHolder);
        }

        check_epochs_differ(image, deleted, &name)?;
        let groups = self.relay.run_session(search, search_groups).await?;
        let Some(replaced) = holder.filter(|_| !follows_another) else {
            return Err(unknown_readers(request, deleted.id, &name, groups));
        };
        if let Some(problem) = groups {
            return Err(refuse_restore(problem));
        }
        let node = self.node.clone();
        let reserve = !request.validate_only;
        self.relay.run_relayed(&caller.principal, move || ensure_unread(node, replaced, reserve)).await
    }

    /// Waits briefly until all partitions of a restored topic have leaders. Returns those that still have none.
    async fn wait_for_leaders(&self, deleted: &RestorableTopic) -> Result<Vec<proto::WaitingPartition>, Status> {
        let id = deleted.topic.id;
        let mut images = self.node.broker()?.images();
        let is_led = |image: &Image| {
            image.topics().get(id).is_some_and(|topic| topic.partitions().all(|(_, it)| it.state.leader.is_some()))
        };
        drop(timeout(RESTORE_STEP_TIMEOUT, images.wait_for(|image| is_led(image))).await);
        let image = self.node.image()?;
        let Some(topic) = image.topics().get(id) else {
            return Err(Status::unknown("the topic was restored, but this node does not list it"));
        };
        let leaderless = topic.partitions().filter(|(_, it)| it.state.leader.is_none());
        let describe = |(index, partition)| {
            let located = (topic, index, partition);
            to_waiting(&image, located, election_wait::explain(&image, located))
        };
        Ok(leaderless.map(describe).collect())
    }
}

fn invalid_name(name: &str) -> Status {
    let hint = "use at most 249 ASCII letters, digits, dots, underscores and hyphens";
    Status::invalid_argument(join_hints(format!("{} is not a valid topic name", excerpt(name)), [hint]))
}

/// Returns the options that a suggested command must repeat from the request, each with a leading space.
fn format_options(request: &proto::RestoreTopicRequest) -> String {
    let mut options = request.new_name.as_ref().map(|new_name| format!(" --as {new_name}")).unwrap_or_default();
    if request.replace {
        options += " --replace";
    }
    if request.accept_loss {
        options += " --accept-loss";
    }
    options
}

/// Returns the error that lists everything which `--accept-loss` would accept.
fn unaccepted_loss(request: &proto::RestoreTopicRequest, topic: &proto::RestorableTopic, is_promotion: bool) -> Status {
    let proto::RestorableTopic { name, topic_id, lost_partitions, .. } = topic;
    let mut problems = Vec::new();
    if !lost_partitions.is_empty() {
        problems.push(format!("has lost the last complete copy of {}", name_partitions(lost_partitions)));
    }
    if is_promotion {
        let problem = "is a copy that cannot return to its mirror, so restoring it promotes it. Any group offsets that \
                       were copied for it may stand for output that this cluster no longer has";
        problems.push(problem.to_owned());
    }
    let message = format!("topic {name} {}", problems.join(", and it "));
    let restored = if lost_partitions.is_empty() { "it anyway" } else { "the rest of the topic" };
    let accept = format!(
        "to restore {restored}, run `dohle topic restore {name} --id {topic_id}{} --accept-loss`",
        format_options(request)
    );
    let reset = is_promotion.then(|| "then move its groups back with `dohle group reset`".to_owned());
    Status::failed_precondition(join_hints(message, [accept].into_iter().chain(reset)))
}

/// Returns the error for a name that another deleted topic may have had. `groups` is the result of `search_groups`.
///
/// No broker knows who has read a deleted topic. Such a consumer need not fetch from a topic that has the name now
/// either, because that may lack its partition. If its position has no leader epoch, it would silently skip records.
fn unknown_readers(request: &proto::RestoreTopicRequest, topic: TopicId, name: &str, groups: Option<String>) -> Status {
    let message = format!(
        "another deleted topic may have had the name {name}, and its consumers could skip records of the restored one"
    );
    let stop = format!(
        "stop every consumer of {name}, including those that assign their own partitions, which cannot be found"
    );
    let force =
        format!("then run `dohle topic restore {} --id {topic}{} --force`", request.name, format_options(request));
    let rename = "or restore under an unused name with --as".to_owned();
    Status::failed_precondition(join_hints(message, groups.into_iter().chain([stop, force, rename])))
}

/// Returns the error that makes the caller choose. The newest topic is often one that a producer created by accident.
fn ambiguous_name(request: &proto::RestoreTopicRequest, oldest_first: &[RestorableTopic]) -> Status {
    let name = &request.name;
    let options = format_options(request);
    let offer = |it: &RestorableTopic| {
        format!(
            "for the one that was deleted at {} (partitions {}), run `dohle topic restore {name} --id {}{options}`",
            it.deletion.deleted_at.to_rfc3339(),
            it.topic.partition_count(),
            it.topic.id
        )
    };
    let mut hints: Vec<String> = oldest_first.iter().take(MAX_OFFERED_TOPICS).map(offer).collect();
    if oldest_first.len() > MAX_OFFERED_TOPICS {
        hints.push("to see the newer ones, run `dohle topic list --deleted`".to_owned());
    }
    let message = format!("{} deleted topics had the name {name}, so choose one with --id", oldest_first.len());
    Status::failed_precondition(join_hints(message, hints))
}

/// Fails unless the topic that has the name was created after `deleted` lost it. Any other replacement needs an id, so
/// that a repeated command cannot undo its own restore.
fn check_replaces_newer(deleted: &RestorableTopic, new_name: Option<&str>) -> Result<(), Status> {
    let name = &deleted.topic.name;
    let message = match new_name {
        // The metadata does not record which of two topics with different names is the older one.
        Some(new_name) => format!("topic {new_name} may be older than {name}, so replacing it needs --id"),
        None if deleted.deletion.predates_restore => {
            format!("topic {name} has already been restored, so replacing it needs --id")
        }
        None => return Ok(()),
    };
    let renaming = new_name.map(|new_name| format!(" --as {new_name}")).unwrap_or_default();
    let hint = format!(
        "to replace it with the topic that was deleted at {}, run `dohle topic restore {name} --id {}{renaming} \
         --replace`",
        deleted.deletion.deleted_at.to_rfc3339(),
        deleted.topic.id
    );
    Err(Status::failed_precondition(join_hints(message, [hint])))
}

/// Fails if a position in the topic that has `name`, or had it last, could pass for one in the deleted topic. That is
/// the case if they have used the same leader epochs, usually while they had different names.
fn check_epochs_differ(image: &Image, deleted: &Topic, name: &str) -> Result<(), Status> {
    let other = match image.topics().named(name) {
        Some(holder) => Some(holder.own_epochs()),
        None => image.past_names().holders_since(deleted.id, name).first().map(|past| past.epochs.clone()),
    };
    if other.is_none_or(|other| !other.overlaps(&deleted.own_epochs())) {
        return Ok(());
    }
    let message = format!(
        "another topic called {name} has used the same leader epochs, so its consumers would skip or repeat records \
         of the restored one without noticing"
    );
    let hints = ["stop all consumers of that name, and add --force", "or restore under an unused name with --as"];
    Err(Status::failed_precondition(join_hints(message, hints)))
}

/// Returns the error for a name that another topic has or, unless `is_exact`, collides with.
fn name_in_use(deleted: &RestorableTopic, name: &str, is_exact: bool) -> Status {
    let old_name = &deleted.topic.name;
    let restore = format!("dohle topic restore {old_name} --id {}", deleted.topic.id);
    let rename = format!("to keep both topics, run `{restore} --as NAME`");
    if !is_exact {
        let message = format!("the name {name} collides with another topic's, which differs only in '.' and '_'");
        return Status::already_exists(join_hints(message, [rename]));
    }
    let renaming = if name == &**old_name { String::new() } else { format!(" --as {name}") };
    let replace = format!(
        "to take the name from that topic, run `{restore}{renaming} --replace`; this deletes it with its records, \
         which can be restored until its own grace period ends"
    );
    Status::already_exists(join_hints(format!("the name {name} is in use by another topic"), [replace, rename]))
}

/// Returns the partitions of a deleted topic that could not get a leader from the nodes that are active now.
fn predict_waiting(image: &Image, deleted: &RestorableTopic) -> Vec<proto::WaitingPartition> {
    let predict = |(index, partition): (PartitionIndex, &Partition)| {
        let partition = Partition { state: restored(deleted, index, partition), ..partition.clone() };
        let topic: &Topic = &deleted.topic;
        let verdict = match evaluate_leaderless(image, topic.id, index, &partition) {
            // No broker reports a log before the restore, so the prediction assumes that the logs are intact.
            Verdict::Wait { reason: WaitReason::Reports, awaited: running } => {
                let has_complete_log = !partition.state.awaits_recovery && !running.and(partition.state.elr).is_empty();
                let absent = partition.all().without(running);
                if has_complete_log || absent.is_empty() {
                    return None;
                }
                Verdict::Wait { reason: WaitReason::AbsentReplicas, awaited: absent }
            }
            verdict => verdict,
        };
        let located = (topic, index, &partition);
        Some(to_waiting(image, located, election_wait::explain_verdict(image, located, verdict)))
    };
    deleted.topic.partitions().filter_map(predict).collect()
}

fn to_waiting(image: &Image, located: Located<'_>, wait: ElectionWait) -> proto::WaitingPartition {
    let (_, index, partition) = located;
    let lacks_files = |node: &&NodeId| {
        matches!(reported_state(image, located, **node), Some(LogState::Missing | LogState::Truncated))
    };
    proto::WaitingPartition {
        partition: index.0,
        awaited_nodes: wait.nodes.iter().filter(|node| !lacks_files(node)).map(|node| node.0).collect(),
        nodes_without_files: partition.replicas.iter().filter(lacks_files).map(|node| node.0).collect(),
        reason: wait.description,
        hint: wait.remedy,
    }
}

fn to_message(image: &Image, deleted: &RestorableTopic) -> proto::RestorableTopic {
    proto::RestorableTopic {
        name: deleted.topic.name.to_string(),
        topic_id: deleted.topic.id.to_string(),
        partitions: deleted.topic.partition_count() as u32,
        deleted_ms: deleted.deletion.deleted_at.0,
        restorable_until_ms: deleted.deletion.expires_at.0,
        lost_partitions: deleted.lost_partitions(image.nodes()).iter().map(|index| index.0).collect(),
    }
}
