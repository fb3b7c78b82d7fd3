//! Describes a streams group for admin clients, and reports its rebalances and what it is waiting for.

use super::group::StreamsGroup;
use super::state::StreamsMember;
use super::status::StreamsStatus;
use super::task::{AssignedTask, Role, group_by_subtopology};
use super::topology::{Layout, Topology, resolve};
use crate::coordinator::Reply;
use crate::coordinator::group::Env;
use crate::coordinator::group::diagnosis::Diagnosis;
use crate::coordinator::group::events::Cause;
use crate::coordinator::group::reconcile::assignment_state;
use crate::kafka_wire::Text;
use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge, entry_bytes};
use crate::kafka_wire::internal_topics::consumer_offsets::streams_group_topology::TopicInfo;
use crate::kafka_wire::messages::streams_group_describe::{self as described, DescribedGroup};

impl StreamsGroup {
    /// Returns Kafka's name for the group's state. It depends only on stored values, so it is right after a replay.
    pub fn state_name(&self) -> &'static str {
        let state = &self.state;
        let topology_epoch = state.topology.as_ref().map(|topology| topology.value.epoch);
        if !self.is_empty() && topology_epoch != Some(state.metadata.validated_epoch) {
            return "NotReady";
        }
        assignment_state(state.metadata.group, state.assignment, state.members.values().map(|member| &member.current))
    }

    /// Returns the problem of the group's topics that keeps its members from getting tasks.
    pub(crate) fn not_ready_status(&self) -> Option<StreamsStatus> {
        let (status, _) = self.layout.as_ref()?.not_ready.as_ref()?;
        (!self.is_empty()).then_some(*status)
    }

    /// Describes the group and its members, or returns an error if the description does not fit in `budget`.
    pub fn describe(&self, env: &Env<'_>, budget: &ResponseBudget) -> Reply<DescribedGroup> {
        let mut response = DescribedGroup { group_id: self.id.clone(), ..DescribedGroup::default() };
        if budget.reserve(self.description_bytes()).is_err() {
            response.error_code = ResponseTooLarge::CODE;
            response.error_message = Some(Text::from_static(ResponseTooLarge::MESSAGE));
            return Reply { response, after: self.written_at };
        }

        response.group_state = Text::from_static(self.state_name());
        response.group_epoch = self.epoch();
        response.assignment_epoch = self.state.assignment.epoch;
        response.members = self.state.members.iter().map(|(id, member)| describe_member(id, member)).collect();
        if let Some(topology) = &self.state.topology {
            // Only heartbeats refresh the group's own layout, and an empty group has none.
            response.topology = Some(match self.current_layout(env) {
                Some(layout) => describe_topology(topology, layout),
                None => describe_topology(topology, &resolve(topology, env.image, self.standby_replicas(env))),
            });
        }
        Reply { response, after: self.written_at }
    }

    /// Returns an upper bound on the size of the group's description.
    fn description_bytes(&self) -> usize {
        let mut bytes = entry_bytes::<DescribedGroup>(self.id.len());
        bytes += self.state.topology.as_ref().map_or(0, |topology| topology.size.bytes());
        for member in self.state.members.values() {
            bytes += entry_bytes::<described::Member>(member.bytes);
            bytes += assignment_bytes(member.current.assigned.keys());
            bytes += assignment_bytes(member.target.iter());
        }
        bytes
    }

    pub fn diagnose(&self) -> Diagnosis {
        let state = &self.state;
        let members = state.members.iter().map(|(id, member)| {
            let is_blocked = || member.target.iter().any(|task| !state.is_free(task, id, &member.info.process_id));
            let action = member.current.awaited_action(state.assignment.epoch, is_blocked);
            self.sessions.get(id).status(member.label(id), action)
        });
        let diagnosis = Diagnosis {
            protocol: "streams",
            state: self.state_name(),
            generation: self.epoch(),
            member_count: self.size(),
            rebalance: self.rebalance.current(),
            initial_delay_until: self.initial_delay_until,
            not_ready: self.layout.as_ref().and_then(|layout| layout.not_ready.clone()),
            ..Diagnosis::default()
        };
        diagnosis.with_members(members)
    }

    /// Reports the start of a rebalance, unless one is in progress or the group is empty.
    pub(super) fn report_rebalance_start(&mut self, env: &mut Env<'_>, cause: Cause) {
        if !self.is_empty() {
            let epoch = self.epoch();
            self.rebalance.start(env, &self.id, epoch, cause);
        }
    }

    /// Reports the end of the rebalance if the group has converged. Call this only after a write, because it may visit
    /// every member.
    pub(super) fn report_rebalance_end(&mut self, env: &mut Env<'_>) {
        if self.rebalance.is_running() {
            let epoch = self.epoch();
            let state = self.state_name();
            self.rebalance.end_if_converged(env, &self.id, epoch, state);
        }
    }
}

/// Describes a topology. Its internal topics show their actual partitions once the group is ready.
fn describe_topology(topology: &Topology, layout: &Layout) -> described::Topology {
    let sorted = |names: &[Text]| {
        let mut names = names.to_vec();
        names.sort();
        names
    };
    let subtopologies = topology.value.subtopologies.iter().map(|subtopology| described::Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: sorted(&subtopology.source_topics),
        repartition_sink_topics: sorted(&subtopology.repartition_sink_topics),
        state_changelog_topics: describe_topics(&subtopology.state_changelog_topics, layout),
        repartition_source_topics: describe_topics(&subtopology.repartition_source_topics, layout),
        ..Default::default()
    });
    let mut subtopologies: Vec<described::Subtopology> = subtopologies.collect();
    subtopologies.sort_by_cached_key(|subtopology| subtopology.subtopology_id.clone());
    described::Topology { epoch: topology.value.epoch, subtopologies: Some(subtopologies), ..Default::default() }
}

fn describe_topics(topics: &[TopicInfo], layout: &Layout) -> Vec<described::TopicInfo> {
    let topics = topics.iter().map(|topic| described::TopicInfo {
        name: topic.name.clone(),
        partitions: layout.partition_counts.get(&topic.name).map_or(topic.partitions, |count| *count as i32),
        replication_factor: topic.replication_factor,
        topic_configs: topic.topic_configs.iter().map(|setting| key_value(&setting.key, &setting.value)).collect(),
        ..Default::default()
    });
    let mut topics: Vec<described::TopicInfo> = topics.collect();
    topics.sort_by_cached_key(|topic| topic.name.clone());
    topics
}

fn key_value(key: &Text, value: &Text) -> described::KeyValue {
    described::KeyValue { key: key.clone(), value: value.clone(), ..Default::default() }
}

fn describe_member(id: &Text, member: &StreamsMember) -> described::Member {
    let info = &member.info;
    let user_endpoint = info.user_endpoint.as_ref().map(|endpoint| described::Endpoint {
        host: endpoint.host.clone(),
        port: endpoint.port,
        ..Default::default()
    });
    described::Member {
        member_id: id.clone(),
        member_epoch: member.current.epoch,
        instance_id: info.instance_id.clone(),
        rack_id: info.rack_id.clone(),
        client_id: info.client_id.clone(),
        client_host: info.client_host.clone(),
        topology_epoch: info.topology_epoch,
        process_id: info.process_id.clone(),
        user_endpoint,
        client_tags: info.client_tags.iter().map(|tag| key_value(&tag.key, &tag.value)).collect(),
        assignment: describe_assignment(member.current.assigned.keys()),
        target_assignment: describe_assignment(member.target.iter()),
        ..Default::default()
    }
}

fn describe_assignment<'a>(tasks: impl Iterator<Item = &'a AssignedTask> + Clone) -> described::Assignment {
    let list = |role: Role| -> Vec<described::TaskIds> {
        let groups = group_by_subtopology(tasks.clone(), role).into_iter();
        groups
            .map(|(subtopology_id, partitions)| described::TaskIds { subtopology_id, partitions, ..Default::default() })
            .collect()
    };
    described::Assignment { active_tasks: list(Role::Active), standby_tasks: list(Role::Standby), ..Default::default() }
}

/// Returns an upper bound on the size of the assignment that lists the sorted `tasks`.
fn assignment_bytes<'a>(tasks: impl Iterator<Item = &'a AssignedTask>) -> usize {
    let mut bytes = 0;
    let mut previous = None;
    for task in tasks {
        if previous.replace(&task.subtopology) != Some(&task.subtopology) {
            bytes += 2 * entry_bytes::<described::TaskIds>(task.subtopology.len()); // one entry for each role
        }
        bytes += size_of::<i32>();
    }
    bytes
}
