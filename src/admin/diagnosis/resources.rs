//! Explains the cluster, a node, a topic and a setting.

use super::inputs::{CRITICAL, INFO, Inputs, WARNING, by, count, describe_boot, list_nodes, verb_before};
use super::partition::{Problem, explain_groups, group};
use super::timeline::{Cause, Event, Watch};
use crate::admin::convert;
use crate::admin::limits::MAX_EXPLAINED_CAUSES;
use crate::base::ids::NodeId;
use crate::grpc::admin::Finding;
use crate::metadata::nodes::Node;
use crate::metadata::topics::Topic;

/// Reports that no controller is active, if that is so.
pub(super) fn explain_lost_quorum(inputs: &Inputs) -> Option<Finding> {
    let nodes: Vec<NodeId> =
        inputs.quorum.unreachable.iter().filter(|_| inputs.sees_cluster).map(|id| NodeId(*id)).collect();
    let silent = if nodes.is_empty() { String::new() } else { format!(" It cannot reach {}.", list_nodes(&nodes)) };
    let sentence = format!("This node finds no active controller, so it reports the last known state.{silent}");
    let hint = "run `dohle quorum status`, and start a majority of the voters".to_owned();
    let finding = inputs.finding(CRITICAL, "no_controller", sentence).with_nodes(&nodes).with_hint(hint);
    inputs.quorum.leader.is_none().then_some(finding)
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
        for (id, problem) in quorum.voters.iter().filter_map(|it| Some((it.node_id, it.problem.as_ref()?))) {
            let sentence = format!("Voter {id} is unavailable: {problem}.");
            findings.push(inputs.finding(WARNING, "voter_unavailable", sentence).with_nodes(&[NodeId(id)]));
        }
    }
    let partitions = || image.topics().iter_by_name().flat_map(|it| it.partitions().map(move |(i, p)| (it, i, p)));
    let groups = group(image, partitions());
    findings.extend(explain_groups(inputs, &groups));
    for node in image.nodes().iter().filter(|node| node.is_broker() && !node.accepts_load()).take(MAX_EXPLAINED_CAUSES)
    {
        if !node.is_active() && !groups.iter().any(|(problem, _)| *problem == Problem::NodeDown(node.id)) {
            findings.push(explain_state(inputs, node.id).with_hint(format!("run `dohle explain node {}`", node.id)));
        }
        findings.extend(explain_load(inputs, node));
    }
    if quorum.leader.is_some() && findings.iter().all(|finding| finding.severity == INFO) {
        let total = count(partitions().count() as u64, "partition");
        let sentence = format!("The cluster is healthy: it has {total}, and all brokers are active and in sync.");
        findings.push(inputs.finding(INFO, "healthy", sentence));
    }
    findings
}

fn explain_state(inputs: &Inputs, id: NodeId) -> Finding {
    let severity = if inputs.image.nodes().is_active(id) { INFO } else { WARNING };
    let sentence = inputs.describe_node(id).replacen("node", "Node", 1) + ".";
    inputs
        .finding(severity, "node_state", sentence)
        .with_nodes(&[id])
        .with_event(inputs.events(&Watch::NodeState(id)).first())
}

/// Explains why a node avoids new load.
fn explain_load(inputs: &Inputs, node: &Node) -> Vec<Finding> {
    let id = node.id;
    let mut findings = Vec::new();
    if node.draining {
        let watch = Watch::Draining(id);
        let command = if node.awaits_readmission { "readmit" } else { "undrain" };
        let hint = format!("to end this, run `dohle node {command} {id}`");
        let event = inputs.events(&watch).first();
        let who = event.map(by).filter(|by| !by.is_empty()).map(|by| format!(", as requested{by}"));
        let since = inputs.since(&watch);
        let sentence = format!("Node {id} {} draining{since}{}.", verb_before(&since), who.unwrap_or_default());
        findings.push(inputs.finding(INFO, "draining", sentence).with_nodes(&[id]).with_event(event).with_hint(hint));
    }
    if node.is_full() {
        let sentence = format!("Node {id} is out of disk space in {}.", node.full_log_dirs.join(", "));
        let hint = "run `dohle topic list --sort size` to find the largest topics".to_owned();
        findings.push(inputs.finding(CRITICAL, "disk_full", sentence).with_nodes(&[id]).with_hint(hint));
    }
    findings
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
        findings.push(match &member.problem {
            Some(problem) => {
                inputs.finding(WARNING, "quorum_role", format!("It is {role} of the quorum, but {problem}."))
            }
            None => inputs.finding(INFO, "quorum_role", format!("It is {role} of the quorum.")),
        });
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
        findings.extend(explain_load(inputs, node));
    }
    let mut groups = group(image, image.topics().hosted_by(id));
    groups.retain(|(problem, _)| match problem {
        Problem::NoLeader(..) => true,
        Problem::NodeDown(node)
        | Problem::ReplicaOffline(node)
        | Problem::ReplicaImpaired(node)
        | Problem::Behind(node) => *node == id,
    });
    findings.extend(explain_groups(inputs, &groups));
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
    let groups = group(&inputs.image, topic.partitions().map(|(index, it)| (topic, index, it)));
    findings.extend(explain_groups(inputs, &groups));
    if groups.is_empty() {
        findings.push(inputs.finding(INFO, "healthy", "All partitions have a leader and are in sync.".to_owned()));
    }
    findings.extend(explain_risks(inputs, topic));
    findings
}

fn explain_risks(inputs: &Inputs, topic: &Topic) -> Vec<Finding> {
    let factor = topic.partitions().map(|(_, it)| it.original_replicas().count()).min().unwrap_or_default();
    let mut findings = Vec::new();
    if factor == 1 {
        let sentence = "It has a partition with one replica, so the loss of one disk can lose records.";
        findings.push(inputs.finding(WARNING, "one_replica", sentence.to_owned()));
    }
    // Only a configured value can be capped, because the default follows the replication factor.
    let configured = inputs.image.configs().min_insync_replicas(topic.id);
    if let Some(min_isr) = configured.filter(|min_isr| inputs.sees_settings && *min_isr > factor) {
        let sentence =
            format!("min.insync.replicas is {min_isr}, but it is capped at the replication factor, {factor}.");
        let hint = format!("run `dohle config explain min.insync.replicas --topic {}`", topic.name);
        findings.push(inputs.finding(WARNING, "min_isr_capped", sentence).with_hint(hint));
    }
    findings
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
