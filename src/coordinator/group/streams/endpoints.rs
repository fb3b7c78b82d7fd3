//! Lists which endpoint has which partitions, so that members can send an interactive query to the right one.
//!
//! A response carries the list only if the request names another epoch than the list's. The epochs are not stored.
//! Each coordinator starts at a random one, so that a client never mistakes a new list for the one that it has.

use std::collections::{BTreeMap, BTreeSet};

use super::state::StreamsState;
use super::task::{AssignedTask, Role, group_by_subtopology};
use super::topology::{Layout, Topology, inputs};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::Env;
use crate::coordinator::group::records::RETRY_BACKOFF_MS;
use crate::kafka_wire::Text;
use crate::kafka_wire::budget::entry_bytes;
use crate::kafka_wire::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, StreamsGroupHeartbeatResponse, TopicPartition,
};

/// Maximum size of the list, which every member receives. A larger one would repeat thousands of topics for hundreds of
/// endpoints. It is replaced with an empty list, so queries then find no endpoint instead of a wrong one.
const MAX_LIST_BYTES: usize = 4 * 1024 * 1024;

/// Throttles rebuilding, which each member causes during a rebalance: a list is kept for 1 ms per this many bytes.
const BYTES_BUILT_PER_MS: usize = 10_000;

/// The epoch of every empty list.
const EMPTY_EPOCH: i32 = 0;

#[derive(Default)]
pub(super) struct Endpoints {
    list: Option<EndpointList>,
    is_current: bool,
    next_build: Millis,
    /// The size of the last list that did not fit, and the time until which a build requires room for that size.
    refused: Option<(usize, Millis)>,
    /// The epoch of the last list that had entries.
    last_epoch: Option<i32>,
}

struct EndpointList {
    epoch: i32,
    entries: Vec<EndpointToPartitions>,
    /// The principal whose heartbeat built the list.
    owner: Owner,
    bytes: usize,
}

impl Endpoints {
    pub fn invalidate(&mut self) {
        self.is_current = false;
    }

    /// Returns the principal that pays for the list, and the list's size.
    pub fn charge(&self) -> Option<(&Owner, usize)> {
        self.list.as_ref().map(|list| (&list.owner, list.bytes))
    }

    /// Rebuilds the list if it is out of date. If the sender has no room for the new one, the list is empty until a
    /// sender has, so that queries find no endpoint instead of a wrong one.
    pub fn refresh(&mut self, env: &mut Env<'_>, state: &StreamsState, topology: &Topology, layout: &Layout) {
        if self.is_current || env.now < self.next_build {
            return;
        }
        if let Some((bytes, until)) = self.refused
            && env.now < until
            && env.totals.groups.admit_growth(&env.owner, bytes).is_err()
        {
            return;
        }
        let mut builder = ListBuilder { topology, layout, bytes: 0 };
        let entries = builder.build(state).unwrap_or_default();

        let bytes = if entries.is_empty() { 0 } else { builder.bytes };
        let released = self.charge().map_or(0, |(owner, bytes)| env.own_bytes(owner, bytes));
        if env.totals.groups.admit_growth(&env.owner, bytes.saturating_sub(released)).is_err() {
            self.refused = Some((bytes, env.now.plus(RETRY_BACKOFF_MS)));
            let owner = env.owner.clone();
            self.list = Some(EndpointList { epoch: EMPTY_EPOCH, entries: Vec::new(), owner, bytes: 0 });
            return;
        }
        self.refused = None;
        self.next_build = env.now.plus((builder.bytes / BYTES_BUILT_PER_MS) as u64);
        let epoch = if entries.is_empty() { EMPTY_EPOCH } else { self.next_epoch(env) };
        self.list = Some(EndpointList { epoch, entries, owner: env.owner.clone(), bytes });
        self.is_current = true;
    }

    /// Completes the response to a member that has the list of `known_epoch`. Outdated entries are never sent.
    pub fn add_to(&self, response: &mut StreamsGroupHeartbeatResponse, known_epoch: i32) {
        let valid = self.list.as_ref().filter(|list| self.is_current || list.entries.is_empty());
        let newer = valid.filter(|list| list.epoch != known_epoch);
        response.endpoint_information_epoch = newer.map_or(known_epoch, |list| list.epoch);
        response.partitions_by_user_endpoint = newer.map(|list| list.entries.clone());
    }

    /// Returns a positive epoch that differs from the last one.
    fn next_epoch(&mut self, env: &mut Env<'_>) -> i32 {
        let last = self.last_epoch.unwrap_or_else(|| {
            let [first, second, third, fourth, ..] = (env.new_id)().0;
            i32::from_be_bytes([first, second, third, fourth])
        });
        *self.last_epoch.insert(last.rem_euclid(i32::MAX) + 1)
    }
}

struct ListBuilder<'a> {
    topology: &'a Topology,
    layout: &'a Layout,
    /// An upper bound on the size of what has been built.
    bytes: usize,
}

impl ListBuilder<'_> {
    /// Returns the list, or `None` as soon as it exceeds `MAX_LIST_BYTES`.
    fn build(&mut self, state: &StreamsState) -> Option<Vec<EndpointToPartitions>> {
        // The threads of a process have the same endpoint, and a client keeps only one entry for each.
        let mut by_endpoint: BTreeMap<(&Text, u16), BTreeSet<&AssignedTask>> = BTreeMap::new();
        for member in state.members.values() {
            if let Some(endpoint) = &member.info.user_endpoint {
                by_endpoint.entry((&endpoint.host, endpoint.port)).or_default().extend(member.current.assigned.keys());
            }
        }
        let mut entries = Vec::new();
        for ((host, port), tasks) in by_endpoint {
            self.spend(size_of::<EndpointToPartitions>() + host.len())?;
            entries.push(EndpointToPartitions {
                user_endpoint: Endpoint { host: host.clone(), port, ..Endpoint::default() },
                active_partitions: self.list_partitions(&tasks, Role::Active)?,
                standby_partitions: self.list_partitions(&tasks, Role::Standby)?,
                ..EndpointToPartitions::default()
            });
        }
        Some(entries)
    }

    fn list_partitions(&mut self, tasks: &BTreeSet<&AssignedTask>, role: Role) -> Option<Vec<TopicPartition>> {
        let topology = self.topology;
        let mut topics = Vec::new();
        for (id, task_numbers) in group_by_subtopology(tasks.iter().copied(), role) {
            let Some(index) = topology.position(&id) else { continue };
            for topic in inputs(&topology.value.subtopologies[index]) {
                self.spend(entry_bytes::<TopicPartition>(topic.len()) + task_numbers.len() * size_of::<i32>())?;

                // An input can have fewer partitions than its subtopology has tasks.
                let count = self.layout.partition_counts.get(topic).copied().unwrap_or(0);
                let partitions: Vec<i32> = task_numbers.iter().copied().filter(|it| (*it as usize) < count).collect();
                if !partitions.is_empty() {
                    topics.push(TopicPartition { topic: topic.clone(), partitions, ..TopicPartition::default() });
                }
            }
        }
        Some(topics)
    }

    fn spend(&mut self, bytes: usize) -> Option<()> {
        self.bytes += bytes;
        (self.bytes <= MAX_LIST_BYTES).then_some(())
    }
}
