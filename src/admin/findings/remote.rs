//! The findings about tiered storage. Their commands never claim the store, because only a person knows that no other
//! cluster needs it.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, Resource, with_free_text};
use super::ids::Id;
use super::phrases::{count, format_period, format_size, list_nodes};
use super::state::ClusterState;
use crate::base::ids::{NodeId, TopicId};
use crate::grpc::controller::{DamagedRemoteObject, DelayedPartitions, RemoteReport};
use crate::metadata::Image;
use crate::metadata::acls::{CLUSTER_NAME, ResourceType};
use crate::metadata::configs::ConfigScope;
use crate::metadata::remote::{Ownership, RemoteStore};
use crate::remote::TOPICS_PREFIX;

const MINUTE_MS: u64 = 60_000;

/// How long a failed request is reported. During an outage, a broker tries again within this time.
const FAILURE_REPORT_MS: u64 = MINUTE_MS;

/// How long a closed segment may wait for a known reason, such as an open transaction, and how long without one.
const MAX_BLOCKED_MS: u64 = 5 * MINUTE_MS;
const MAX_LAG_MS: u64 = 15 * MINUTE_MS;

/// The ages of the backup and of its group offsets that are reported, unless the settings make them normal.
const MAX_BACKUP_AGE_MS: u64 = 15 * MINUTE_MS;
const MAX_OFFSETS_AGE_MS: u64 = 60 * MINUTE_MS;

const STATUS: &[&str] = &["remote", "status"];

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    let store = state.image.remote().store();
    let is_foreign = store.is_some_and(|store| store.ownership == Ownership::Foreign);
    let mut causes: Vec<Finding> = Vec::new();
    causes.extend(find_failures(state));
    if store.is_some() && !is_foreign {
        // The winner of a conflict deletes the loser's claims, so a foreign directory always seems to lack them.
        causes.extend(find_missing_marker(state));
        causes.extend(find_missing_url(&state.image));
    }

    // A cause hides its effects. The findings of one topic do not include those causes, so there the effects remain.
    let explained: BTreeSet<NodeId> = causes.iter().flat_map(|cause| cause.nodes.iter().copied()).collect();
    let is_explained = |node: NodeId| state.focus.is_none() && (is_foreign || explained.contains(&node));
    findings.extend(causes);
    findings.extend(store.and_then(find_conflict));
    findings.extend(store.and_then(|store| find_kept_objects(state, store)));
    findings.extend(find_damage(state));
    findings.extend(find_waits(state));
    findings.extend(find_delayed_uploads(state, &is_explained));
    if let Some(store) = store.filter(|store| !is_explained(store.keeper) && state.quorum.leader.is_some()) {
        findings.extend(state.remote_report_of(store.keeper).and_then(|report| find_old_backup(state, report)));
    }
}

fn find_conflict(store: &RemoteStore) -> Option<Finding> {
    let (id, sentence, hint) = match store.ownership {
        Ownership::Sole => return None,
        Ownership::Contested => (
            Id::RemoteStoreContested,
            "A copy of this cluster has tried to use its directory in the remote store, so no objects are deleted.",
            "find the copy and stop it, then run `dohle remote claim`. See docs/tiered-storage.md",
        ),
        Ownership::Foreign => (
            Id::RemoteStoreForeign,
            "Another copy of this cluster may own its directory in the remote store. Nothing is uploaded, so the \
             disks fill up, and another cluster may delete the remote records.",
            "if you still need another copy of this cluster, stop this one. Otherwise, as after a move or a recovery, \
             run `dohle remote claim`, and then `dohle remote check`. See docs/tiered-storage.md",
        ),
    };
    let finding = Finding::new(id, Resource::Cluster, sentence.to_owned());
    Some(finding.with_evidence("directory", &store.directory).with_command(STATUS).with_hint(hint))
}

/// Reports inherited objects only once unused records are among them, because until then a claim would gain nothing.
fn find_kept_objects(state: &ClusterState, store: &RemoteStore) -> Option<Finding> {
    let kept_bytes = state.remote_report_of(store.keeper)?.kept_bytes;
    if kept_bytes == 0 || store.inherited_before.is_none() || store.ownership != Ownership::Sole {
        return None;
    }
    let sentence = format!(
        "The remote store keeps {} of unused records. All brokers were stopped or suspended at the same time, so \
         this cluster cannot rule out that it is a clone whose original still needs them.",
        format_size(kept_bytes)
    );
    let hint = "if this cluster is not a clone, or its original is no longer needed, run `dohle remote claim`. See \
                docs/tiered-storage.md";
    Some(Finding::new(Id::RemoteObjectsKept, Resource::Cluster, sentence).with_command(STATUS).with_hint(hint))
}

fn find_failures(state: &ClusterState) -> Option<Finding> {
    let recent = state.remote_reports().filter(|(_, report)| report.request_error_age_ms < FAILURE_REPORT_MS);
    let failing: Vec<(NodeId, &String)> =
        recent.filter_map(|(node, report)| Some((node, report.request_error.as_ref()?))).collect();
    let (_, error) = *failing.first()?;
    let nodes: Vec<NodeId> = failing.iter().map(|(node, _)| *node).collect();
    let sentence = format!(
        "Requests from {} to the remote store have failed in the last minute. While they fail, old records cannot be \
         read, and new ones stay on the disks.",
        list_nodes(&nodes)
    );
    let finding = Finding::new(Id::RemoteStoreFailing, Resource::Cluster, sentence)
        .with_evidence("error", error)
        .with_command(STATUS)
        .with_hint("check the store and the brokers' credentials. `dohle config check` tries them on one machine");
    Some(Finding { nodes, ..finding })
}

fn find_missing_marker(state: &ClusterState) -> Vec<Finding> {
    let describe = |(node, report): (NodeId, &RemoteReport)| {
        let hint = "make dohle.remote.url lead to the same bucket or mounted directory on every broker. If the objects \
                    under owner/ were deleted, run `dohle remote claim`";
        describe_blind_node(node, "does not find the cluster's marker and claim in the remote store")
            .with_evidence("url", &report.url)
            .with_hint(hint)
    };
    state.remote_reports().filter(|(_, report)| report.misses_marker).map(describe).collect()
}

fn find_missing_url(image: &Image) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in image.nodes().iter().filter(|node| node.is_broker() && !node.registration.has_remote_store) {
        if image.topics().hosted_by(node.id).any(|(topic, _, _)| image.is_tiered(topic.id)) {
            let finding = describe_blind_node(node.id, "has replicas of tiered topics, but no dohle.remote.url");
            findings.push(finding.with_hint("set dohle.remote.url as on the other brokers, and restart the node"));
        }
    }
    findings
}

fn describe_blind_node(node: NodeId, problem: &str) -> Finding {
    let sentence = format!("Node {node} {problem}. It uploads nothing, and its partitions keep their local segments.");
    Finding::new(Id::RemoteMarkerMissing, Resource::Node(node), sentence).with_command(STATUS)
}

/// Reports each topic with damaged objects. Those of a topic that is deleted, or no longer tiered, fail no reader.
fn find_damage(state: &ClusterState) -> Vec<Finding> {
    let mut by_topic: BTreeMap<TopicId, BTreeMap<&str, &DamagedRemoteObject>> = BTreeMap::new();
    for object in state.remote_reports().flat_map(|(_, report)| &report.damaged) {
        if let Some(id) = parse_topic_id(&object.key).filter(|id| state.focus.is_none_or(|focus| focus == *id)) {
            by_topic.entry(id).or_default().insert(&object.key, object);
        }
    }

    let mut findings = Vec::new();
    for (id, objects) in by_topic.iter().filter(|(id, _)| state.image.is_tiered(**id)) {
        let (Some(topic), Some(example)) = (state.image.topics().get(*id), objects.values().next()) else { continue };
        let sentence = format!(
            "Topic {} has at least {} in the remote store. Consumers stop there, and skip nothing.",
            topic.name,
            count(objects.len() as u64, "missing or corrupt object")
        );
        let hint = "put the objects back from an earlier version or a copy of the bucket. If they are lost, give up \
                    the records with `dohle topic trim`. See docs/tiered-storage.md";
        let finding = Finding::new(Id::RemoteObjectDamaged, Resource::Topic(topic.name.to_string()), sentence)
            .with_evidence("example", &example.error)
            .with_named_command(&["remote", "check", "--data"], &[&*topic.name])
            .with_hint(hint);
        findings.push(finding);
    }
    findings
}

fn parse_topic_id(key: &str) -> Option<TopicId> {
    let (id, _) = key.strip_prefix(TOPICS_PREFIX)?.split_once('/')?;
    id.parse().ok()
}

const WAITING_FOLLOWER_HINT: &str = "repair the node's access to the store, or the object that the reason names";
const WAITING_LEADER_HINT: &str = "follow the advice in the reason, or repair the node's access to the store. If the \
    store is lost for good, switch the topic's tiering off, which gives up its remote records. After a recovery of the \
    quorum, also create an empty store and run `dohle remote claim --accept-loss --adopt-uploads`. See \
    docs/store-claims.md";

fn find_waits(state: &ClusterState) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, report) in state.remote_reports() {
        let lists = [
            (Id::RemoteLeaderWaiting, &report.waiting_leaders, "lead", "Clients cannot use them until then."),
            (Id::RemoteFollowerWaiting, &report.waiting_followers, "copy", "It stays out of their ISRs until then."),
        ];
        for (id, list, verb, consequence) in lists {
            let hint = if id == Id::RemoteLeaderWaiting { WAITING_LEADER_HINT } else { WAITING_FOLLOWER_HINT };
            for delayed in list.iter().filter(|delayed| is_checked(state, delayed)) {
                let sentence = format!(
                    "Node {node} must read the remote store before it can {verb} {} of topic {}. {consequence}",
                    count(delayed.partitions, "partition"),
                    delayed.topic
                );
                let finding = new_topic_finding(id, node, delayed, sentence)
                    .with_evidence("waiting for", format_period(delayed.delay_ms / 1_000))
                    .with_hint(hint);
                findings.push(with_reason(Finding { count: Some(delayed.partitions), ..finding }, delayed));
            }
        }
    }
    findings
}

/// Reports the longest delay of each topic.
fn find_delayed_uploads(state: &ClusterState, is_explained: &dyn Fn(NodeId) -> bool) -> Vec<Finding> {
    let mut by_topic: BTreeMap<&str, (NodeId, &DelayedPartitions)> = BTreeMap::new();
    for (node, report) in state.remote_reports().filter(|(node, _)| !is_explained(*node)) {
        for delayed in report.uploads.iter().filter(|delayed| is_checked(state, delayed)) {
            let limit = if delayed.reason.is_some() { MAX_BLOCKED_MS } else { MAX_LAG_MS };
            let is_longest = by_topic.get(&*delayed.topic).is_none_or(|(_, other)| other.delay_ms < delayed.delay_ms);
            if delayed.delay_ms >= limit && is_longest {
                by_topic.insert(&delayed.topic, (node, delayed));
            }
        }
    }
    by_topic.into_values().map(|(node, delayed)| describe_delayed_upload(node, delayed)).collect()
}

fn describe_delayed_upload(node: NodeId, delayed: &DelayedPartitions) -> Finding {
    let (id, verb, hint) = if delayed.reason.is_some() {
        (Id::RemoteUploadBlocked, "are blocked", "remove the obstacle that `dohle remote status` names")
    } else {
        let hint = "this is normal just after tiering was switched on. Otherwise, check the speed of the store and \
                    remote.log.manager.copy.max.bytes.per.second";
        (Id::RemoteUploadLagging, "are behind", hint)
    };
    let sentence = format!(
        "The uploads of topic {} {verb}, and a closed segment has waited for {}. Its records stay on the disks, and a \
         restore would lack them.",
        delayed.topic,
        format_period(delayed.delay_ms / 1_000)
    );
    with_reason(new_topic_finding(id, node, delayed, sentence).with_hint(hint), delayed)
}

/// Returns whether the topic still exists, and is among those whose findings were requested.
fn is_checked(state: &ClusterState, delayed: &DelayedPartitions) -> bool {
    state.image.topics().named(&delayed.topic).is_some_and(|topic| state.focus.is_none_or(|id| id == topic.id))
}

fn new_topic_finding(id: Id, node: NodeId, delayed: &DelayedPartitions, sentence: String) -> Finding {
    let finding = Finding::new(id, Resource::Topic(delayed.topic.clone()), sentence)
        .with_evidence("partition", format!("{}-{}", delayed.topic, delayed.example))
        .with_command(STATUS);
    Finding { nodes: vec![node], ..finding }
}

/// Adds the reason for the callers who may describe the cluster, because an error can show the store's address.
fn with_reason(finding: Finding, delayed: &DelayedPartitions) -> Finding {
    let Some(reason) = &delayed.reason else { return finding };
    let redacted = Some(Box::new(finding.clone()));
    let mentions = vec![(ResourceType::Cluster, CLUSTER_NAME.to_owned())];
    Finding { mentions, redacted, ..finding.with_evidence("reason", reason) }
}

fn find_old_backup(state: &ClusterState, keeper: &RemoteReport) -> Option<Finding> {
    let rounds_ms = keeper.check_interval_ms.saturating_mul(5);
    let error = keeper.backup_error.as_ref().or(keeper.check_error.as_ref());
    let sentence = match keeper.backup_age_ms {
        Some(age_ms) if age_ms > MAX_BACKUP_AGE_MS.max(rounds_ms) => {
            let age = format_period(age_ms / 1_000);
            format!("The backup in the remote store is {age} old. Unused objects stay until there is a newer one.")
        }
        // A new keeper knows no age, so a failure that is older than it would otherwise never be reported.
        None if keeper.backup_error.is_some() => "The keeper cannot write a backup to the remote store.".to_owned(),
        _ => return find_old_offsets(&state.image, keeper, rounds_ms),
    };
    let finding = Finding::new(Id::RemoteBackupOld, Resource::Cluster, sentence).with_command(STATUS);
    Some(with_free_text(finding, "error", error.map_or("unknown", String::as_str)))
}

fn find_old_offsets(image: &Image, keeper: &RemoteReport, rounds_ms: u64) -> Option<Finding> {
    let obstacle = keeper.offsets_held_back_by.as_ref()?;
    let age_ms = keeper.offsets_age_ms.filter(|age_ms| *age_ms > MAX_OFFSETS_AGE_MS)?;

    // Offsets wait for the next upload of every partition, and stay in the backup while the next ones wait.
    let roll_of = |id: TopicId| image.configs().value(&ConfigScope::Topic(id), "dohle.remote.roll.ms");
    let tiered = image.topics().iter().filter(|topic| image.is_tiered(topic.id));
    let longest_roll_ms = tiered.filter_map(|topic| roll_of(topic.id)?.trim().parse::<u64>().ok()).max().unwrap_or(0);
    if age_ms <= longest_roll_ms.saturating_mul(3).saturating_add(rounds_ms) {
        return None;
    }
    let age = format_period(age_ms / 1_000);
    let sentence = format!("The group offsets in the remote store's backup are {age} old.");
    let finding = Finding::new(Id::RemoteBackupOld, Resource::Cluster, sentence).with_command(STATUS);
    Some(with_free_text(finding, "held back by", obstacle))
}
