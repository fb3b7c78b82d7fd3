//! Explains the cluster, a node, a topic and a setting.
//!
//! What is wrong with a resource is decided in `admin/findings/`. This file selects those findings, and adds plain
//! statements and what the history shows.

use super::inputs::{INFO, Inputs, WARNING, by, describe_boot, verb_before};
use super::timeline::{Cause, Event, Watch};
use crate::admin::convert;
use crate::admin::findings::{self, Id, Resource, Severity, count};
use crate::admin::limits::MAX_EXPLAINED_CAUSES;
use crate::base::ids::NodeId;
use crate::grpc::admin::{Evidence, Finding};
use crate::metadata::nodes::Node;
use crate::metadata::topics::Topic;

pub(super) fn is_about_lost_quorum(finding: &findings::Finding) -> bool {
    matches!(finding.id, Id::NoController | Id::MajorityWiped)
}

/// Reports that no controller is active, if that is so. Every caller must learn that the explanation may be outdated,
/// but only those who may describe the cluster learn why.
pub(super) fn explain_lost_quorum(inputs: &Inputs) -> Option<Finding> {
    let finding = inputs.findings.iter().find(|finding| is_about_lost_quorum(finding))?;
    Some(if inputs.sees_cluster { finding.to_message() } else { findings::describe_outdated_state().to_message() })
}

/// Returns the selected findings, except for a lost quorum. Adds since when and why a node that they blame is down.
fn select_findings(inputs: &Inputs, is_selected: impl Fn(&findings::Finding) -> bool) -> Vec<Finding> {
    let selected = inputs.findings.iter().filter(|finding| !is_about_lost_quorum(finding) && is_selected(finding));
    let add_history = |mut finding: Finding| {
        if let [id] = finding.node_ids[..]
            && inputs.sees_cluster
            && !inputs.image.nodes().is_active(NodeId(id))
            && let Some(event) = inputs.events(&Watch::NodeState(NodeId(id))).first()
        {
            finding.evidence.push(Evidence { name: "history".to_owned(), value: inputs.describe_node(NodeId(id)) });
            return finding.with_event(Some(event));
        }
        finding
    };
    findings::to_messages(&selected.cloned().collect::<Vec<_>>()).into_iter().map(add_history).collect()
}

/// Returns whether the findings are at most advice.
fn is_healthy(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.severity == INFO || finding.severity == Severity::Advice.name())
}

pub(super) fn explain_cluster(inputs: &Inputs) -> Vec<Finding> {
    let image = &*inputs.image;
    let quorum = &inputs.quorum;
    let mut findings = Vec::new();
    if let Some(leader) = quorum.leader {
        let is_applied = image.cluster().controller.is_some_and(|it| it.node.0 == leader);
        let since = if is_applied { inputs.since(&Watch::Controller) } else { String::new() };
        let voters = count(quorum.voters.len() as u64, "voter");
        let spare = quorum.failure_tolerance;
        let sentence = format!(
            "Node {leader} {} the active controller{since}. The quorum has {voters}, and can lose {spare}.",
            verb_before(&since)
        );
        let event = inputs.events(&Watch::Controller).first().filter(|_| is_applied);
        findings.push(inputs.finding(INFO, "controller", sentence).with_nodes(&[NodeId(leader)]).with_event(event));
    }
    let draining = image.nodes().iter().filter_map(|node| explain_draining(inputs, node));
    findings.extend(draining.take(MAX_EXPLAINED_CAUSES));
    findings.extend(select_findings(inputs, |_| true));
    if quorum.leader.is_some() && is_healthy(&findings) {
        let partitions: usize = image.topics().iter().map(Topic::partition_count).sum();
        let total = count(partitions as u64, "partition");
        let sentence = format!("The cluster is healthy: it has {total}, and all brokers are active and in sync.");
        findings.push(inputs.finding(INFO, "healthy", sentence));
    }
    findings
}

fn explain_state(inputs: &Inputs, id: NodeId) -> Finding {
    let sentence = inputs.describe_node(id).replacen("node", "Node", 1) + ".";
    inputs
        .finding(INFO, "node_state", sentence)
        .with_nodes(&[id])
        .with_event(inputs.events(&Watch::NodeState(id)).first())
}

fn explain_draining(inputs: &Inputs, node: &Node) -> Option<Finding> {
    if !node.draining {
        return None;
    }
    let id = node.id;
    let watch = Watch::Draining(id);
    let command = if node.awaits_readmission { "readmit" } else { "undrain" };
    let hint = format!("to end this, run `dohle node {command} {id}`");
    let event = inputs.events(&watch).first();
    let who = event.map(by).filter(|by| !by.is_empty()).map(|by| format!(", as requested{by}"));
    let since = inputs.since(&watch);
    let sentence = format!("Node {id} {} draining{since}{}.", verb_before(&since), who.unwrap_or_default());
    Some(inputs.finding(INFO, "draining", sentence).with_nodes(&[id]).with_event(event).with_hint(hint))
}

/// Returns no findings if the cluster does not know the node.
pub(super) fn explain_node(inputs: &Inputs, id: NodeId) -> Vec<Finding> {
    let image = &*inputs.image;
    let quorum = &inputs.quorum;
    let mut findings = Vec::new();
    if image.nodes().last_registration(id).is_some() {
        findings.push(explain_state(inputs, id));
    } else if image.nodes().is_allocated_only(id) {
        findings.push(inputs.finding(INFO, "not_a_broker", format!("Node {id} has never registered as a broker.")));
    }
    let voters = quorum.voters.iter().map(|it| (it, "a voter"));
    for (member, role) in
        voters.chain(quorum.learners.iter().map(|it| (it, "a learner"))).filter(|(it, _)| it.node_id == id.0)
    {
        let role = if quorum.leader == Some(id.0) { "the active controller" } else { role };
        let problem = member.problem.as_ref().map(|problem| format!(", but {problem}")).unwrap_or_default();
        findings.push(inputs.finding(INFO, "quorum_role", format!("It is {role} of the quorum{problem}.")));
    }
    if findings.is_empty() {
        return findings;
    }
    for (age, event) in inputs.events(&Watch::Registration(id)).iter().enumerate() {
        let Cause::Registered(_, boot) = event.cause else { continue };
        let start = if age == 0 { "It last" } else { "Before that, it" };
        let sentence = format!("{start} started at {}{}.", event.time.to_rfc3339(), describe_boot(boot));
        findings.push(inputs.finding(INFO, "started", sentence).with_event(Some(event)));
    }
    if let Some(node) = image.nodes().get(id) {
        let totals = convert::node(image, node);
        let sentence = format!("It has {}, and leads {}.", count(totals.replicas, "replica"), totals.leaders);
        findings.push(inputs.finding(INFO, "replicas", sentence));
        findings.extend(explain_draining(inputs, node));
    }
    findings.extend(select_findings(inputs, |finding| finding.nodes.contains(&id)));
    if quorum.leader.is_some() && (image.nodes().is_active(id) || image.nodes().last_registration(id).is_none()) {
        findings.push(explain_stop(inputs, id));
    }
    findings
}

fn explain_stop(inputs: &Inputs, id: NodeId) -> Finding {
    let impact = convert::stop_impact(&inputs.image, id, &inputs.quorum);
    let reason = if inputs.quorum.is_reconfiguring {
        "the set of voters is changing".to_owned()
    } else if !impact.keeps_quorum {
        "the remaining controllers would not form a majority".to_owned()
    } else if impact.offline > 0 {
        format!("{} would have no leader", count(impact.offline, "partition"))
    } else if impact.under_min_isr > 0 {
        format!("{} would reject writes with acks=all", count(impact.under_min_isr, "partition"))
    } else {
        return inputs.finding(INFO, "can_stop", "It can be stopped safely.".to_owned());
    };
    inputs.finding(INFO, "cannot_stop", format!("It cannot be stopped safely, because {reason}."))
}

/// Lists the earlier creations, deletions and restores of topics with the watched name, newest first.
fn explain_past(inputs: &Inputs, watch: &Watch) -> Vec<Finding> {
    let explain = |event: &Event| {
        let verb = match event.cause {
            Cause::Deleted => "deleted",
            Cause::Restored => "restored",
            _ => "created",
        };
        let sentence = format!("Before that, it was {verb} at {}{}.", event.time.to_rfc3339(), by(event));
        inputs.finding(INFO, &format!("earlier_{verb}"), sentence).with_event(Some(event))
    };
    inputs.events(watch).iter().skip(1).map(explain).collect()
}

/// Lists the deleted topics that had this name and can be restored, oldest first.
fn explain_namesakes(inputs: &Inputs, name: &str) -> Vec<Finding> {
    let mut kept = inputs.image.restorable().oldest_first();
    kept.retain(|it| &*it.topic.name == name);
    let mut findings = Vec::new();
    for deleted in kept.into_iter().take(MAX_EXPLAINED_CAUSES) {
        let sentence = format!(
            "The topic with this name that was deleted at {} (partitions {}) can be restored until {}.",
            deleted.deletion.deleted_at.to_rfc3339(),
            deleted.topic.partition_count(),
            deleted.deletion.expires_at.to_rfc3339()
        );
        let restore = format!("dohle topic restore {name} --id {}", deleted.topic.id);
        let hint = match inputs.image.topics().named(name) {
            Some(_) => {
                format!("run `{restore} --replace`, which deletes the current topic, or keep both with --as NAME")
            }
            None => format!("run `{restore}`"),
        };
        findings.push(inputs.finding(INFO, "restorable", sentence).with_hint(hint));
    }
    findings
}

/// Returns no findings if the topic does not exist, and neither the metadata nor the history shows its deletion.
pub(super) fn explain_topic(inputs: &Inputs, name: &str) -> Vec<Finding> {
    let watch = Watch::Topic(name.to_owned());
    let event = inputs.events(&watch).first();
    let when = event.map(|event| format!(" at {}{}", event.time.to_rfc3339(), by(event)));
    let Some(topic) = inputs.image.topics().named(name) else {
        let kept = inputs.image.restorable().named(name);
        let deletion = kept.map(|it| &it.deletion).max_by_key(|it| it.sequence);
        let when = when.or_else(|| deletion.map(|it| format!(" at {}", it.deleted_at.to_rfc3339())));
        let Some(when) = when else { return Vec::new() };
        let deleted = inputs.finding(WARNING, "deleted", format!("{name} was deleted{when}.")).with_event(event);
        let restore = match deletion {
            Some(_) if inputs.image.restorable().named(name).nth(1).is_some() => explain_namesakes(inputs, name),
            Some(it) => {
                let is_earlier = event.is_some_and(|event| it.sequence < event.index.0);
                let which = if is_earlier { "An earlier topic with this name" } else { "It" };
                let sentence = format!("{which} can be restored until {}.", it.expires_at.to_rfc3339());
                let hint = format!("run `dohle topic restore {name}`");
                vec![inputs.finding(INFO, "restorable", sentence).with_hint(hint)]
            }
            None => vec![inputs.finding(INFO, "not_restorable", "It cannot be restored.".to_owned())],
        };
        return [vec![deleted], restore, explain_past(inputs, &watch)].concat();
    };
    let verb = if event.is_some_and(|event| event.cause == Cause::Restored) { "restored" } else { "created" };
    let sentence = match when {
        Some(when) => format!("{name} was {verb}{when}."),
        None if inputs.since(&watch).is_empty() => format!("{name} exists."),
        None => format!("{name} has existed{}.", inputs.since(&watch)),
    };
    let mut findings = vec![inputs.finding(INFO, verb, sentence).with_event(event)];
    findings.extend(explain_past(inputs, &watch));
    findings.extend(explain_namesakes(inputs, name));
    for event in inputs.events(&Watch::TopicSettings(topic.id)) {
        let Cause::Configured(changes) = &event.cause else { continue };
        let sentence = format!("Its settings were changed at {}{}: {changes}.", event.time.to_rfc3339(), by(event));
        findings.push(inputs.finding(INFO, "settings_changed", sentence).with_event(Some(event)));
    }
    let resource = Resource::Topic(name.to_owned());
    let problems = select_findings(inputs, |finding| finding.resource == resource);
    if !problems.iter().any(|finding| finding.blocks_wait) {
        findings.push(inputs.finding(INFO, "healthy", "All partitions have a leader and are in sync.".to_owned()));
    }
    findings.extend(problems);
    findings.extend(explain_capped_min_isr(inputs, topic));
    findings
}

fn explain_capped_min_isr(inputs: &Inputs, topic: &Topic) -> Option<Finding> {
    let factor = topic.partitions().map(|(_, it)| it.original_replicas().count()).min().unwrap_or_default();
    // Only a configured value can be capped, because the default follows the replication factor.
    let configured = inputs.image.configs().min_insync_replicas(topic.id);
    let min_isr = configured.filter(|min_isr| inputs.sees_settings && *min_isr > factor)?;
    let sentence = format!("min.insync.replicas is {min_isr}, but it is capped at the replication factor, {factor}.");
    let hint = format!("run `dohle config explain min.insync.replicas --topic {}`", topic.name);
    Some(inputs.finding(INFO, "min_isr_capped", sentence).with_hint(hint))
}

/// Reports who set a dynamic setting, and when.
pub(super) fn explain_setting(inputs: &Inputs, watch: &Watch) -> Finding {
    let event = inputs.events(watch).first();
    let timeline = &inputs.timeline;
    let limit = timeline.limit.as_deref().unwrap_or("the metadata history does not show the change");
    let sentence = match (event, timeline.horizon) {
        (Some(event), _) => format!("at {}{}", event.time.to_rfc3339(), by(event)),
        (None, Some(time)) if !timeline.outdated.contains(watch) => format!("before {}: {limit}", time.to_rfc3339()),
        _ => format!("at an unknown time: {limit}"),
    };
    inputs.finding(INFO, "setting_changed", sentence).with_event(event)
}
