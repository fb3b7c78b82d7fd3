//! Summarizes the changes of one entry in a single line.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::counts::count_of;
use crate::grpc::admin::event::Kind;
use crate::grpc::sentences::{describe, name_nodes, replica_conditions};

/// The changes that a summary spells out, and the length of each, so that it stays one line.
const MAX_SUMMARY_ITEMS: usize = 3;
const MAX_SUMMARY_ITEM_CHARS: usize = 200;

/// The changes to partitions are counted, and the first few other changes are spelled out.
#[derive(Default)]
pub(super) struct Summary {
    /// The number of selected changes.
    pub count: u64,
    /// Whether the command is a node's registration, which also fences the node's previous process.
    pub is_registration: bool,
    isr_expansions: u64,
    /// The nodes that the expansions added.
    joined: BTreeSet<i32>,
    isr_shrinks: u64,
    leader_moves: u64,
    leader_losses: u64,
    unclean_elections: u64,
    epoch_bumps: u64,
    started_moves: u64,
    cancelled_moves: u64,
    reassignments: u64,
    /// The number of replicas, and their nodes, for each phrase such as "went offline".
    conditions: BTreeMap<&'static str, (u64, BTreeSet<i32>)>,
    others: u64,
    items: Vec<String>,
    first: String,
}

impl Summary {
    pub fn add(&mut self, kind: &Kind) {
        if self.count == 0 {
            self.first = sentence(kind, self.is_registration);
        }
        self.count += 1;
        match kind {
            Kind::LeaderChanged(it) if it.is_unclean => {
                // The first one is spelled out, so that the line names a partition that may have lost records.
                if self.unclean_elections == 0 {
                    self.add_cause(kind);
                }
                self.unclean_elections += 1;
            }
            Kind::LeaderChanged(it) if it.after.is_none() => self.leader_losses += 1,
            Kind::LeaderChanged(it) if it.before != it.after => self.leader_moves += 1,
            // A reassignment that only reorders the ISR is counted by its own change.
            Kind::IsrChanged(it)
                if it.before.len() == it.after.len() && it.before.iter().all(|n| it.after.contains(n)) => {}
            Kind::IsrChanged(it) if it.before.iter().all(|node| it.after.contains(node)) => {
                self.isr_expansions += 1;
                self.joined.extend(it.after.iter().filter(|node| !it.before.contains(node)).copied());
            }
            Kind::IsrChanged(_) => self.isr_shrinks += 1,
            Kind::ReplicasChanged(it) if it.is_cancelled => self.cancelled_moves += 1,
            Kind::ReplicasChanged(it) if !it.adding.is_empty() || !it.removing.is_empty() => self.started_moves += 1,
            Kind::ReplicasChanged(_) => self.reassignments += 1,
            Kind::LeaderChanged(_) => self.epoch_bumps += 1,
            Kind::PropertyChanged(it) if !replica_conditions(it).is_empty() => {
                for (phrase, nodes) in replica_conditions(it) {
                    let (count, all_nodes) = self.conditions.entry(phrase).or_default();
                    *count += nodes.len() as u64;
                    all_nodes.extend(nodes);
                }
            }
            _ if self.items.len() == MAX_SUMMARY_ITEMS => self.others += 1,
            _ => self.add_cause(kind),
        }
    }

    /// Mentions a change without counting it, such as the fenced node that explains the selected topic's new leaders.
    pub fn add_cause(&mut self, kind: &Kind) {
        if self.items.len() < MAX_SUMMARY_ITEMS {
            self.items.push(sentence(kind, self.is_registration));
        }
    }

    pub fn merge_expansions(&mut self, other: &Self) {
        self.count += other.count;
        self.isr_expansions += other.isr_expansions;
        self.joined.extend(other.joined.iter().copied());
    }

    pub fn is_only_expansions(&self) -> bool {
        self.count == self.isr_expansions && self.items.is_empty()
    }

    pub fn render(&self, reason: &str) -> String {
        let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let joined = format!(" to include {}", name_nodes(&Vec::from_iter(self.joined.iter().copied())));
        let expanded = [format!("ISR expanded{joined}"), format!("ISRs expanded{joined}")];
        let counts = [
            (self.unclean_elections, "unclean election", "unclean elections"),
            (self.started_moves, "partition began to move", "partitions began to move"),
            (self.cancelled_moves, "move was cancelled", "moves were cancelled"),
            (self.leader_moves, "leader moved", "leaders moved"),
            (self.leader_losses, "partition lost its leader", "partitions lost their leaders"),
            (self.isr_shrinks, "ISR shrank", "ISRs shrank"),
            (self.isr_expansions, expanded[0].as_str(), expanded[1].as_str()),
            (self.reassignments, "assignment changed", "assignments changed"),
            (self.epoch_bumps, "leader epoch rose", "leader epochs rose"),
            (self.others, "other change", "other changes"),
        ];
        let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
        let counts = counts.map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }));
        let conditions = self.conditions.iter().map(|(phrase, (count, nodes))| {
            let nodes = Vec::from_iter(nodes.iter().copied());
            format!("{} on {} {phrase}", count_of(*count, "replica"), name_nodes(&nodes))
        });
        let items = self.items.join("; ");
        let counts = conditions.chain(counts).collect::<Vec<_>>().join(", ");
        match (items.is_empty(), counts.is_empty()) {
            (true, _) if self.count == 1 => format!("{}{reason}", self.first),
            (false, false) => format!("{items}{reason}: {counts}"),
            _ => format!("{items}{counts}{reason}"),
        }
    }
}

fn sentence(kind: &Kind, is_registration: bool) -> String {
    match kind {
        Kind::NodeChanged(change) if is_registration => format!("node {} registered", change.node_id),
        _ => describe(kind).chars().take(MAX_SUMMARY_ITEM_CHARS).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::{LeaderChanged, PropertyChanged, ReplicasChanged};

    fn summarize(count: i32, change: impl Fn(i32) -> Kind) -> String {
        let mut summary = Summary::default();
        (0..count).for_each(|partition| summary.add(&change(partition)));
        summary.render("")
    }

    #[test]
    fn offline_replicas_are_counted_for_their_node() {
        let offline = |partition| {
            Kind::PropertyChanged(PropertyChanged {
                topic: Some("orders".into()),
                partition: Some(partition),
                name: "offline_replicas".into(),
                before: "[]".into(),
                after: "[3]".into(),
                ..Default::default()
            })
        };
        assert_eq!(summarize(6, offline), "6 replicas on node 3 went offline");
        assert_eq!(summarize(1, offline), "the replica of orders-0 on node 3 went offline");
    }

    #[test]
    fn the_start_and_the_cancellation_of_moves_are_named() {
        let change =
            |partition| ReplicasChanged { topic: "orders".into(), partition, after: vec![1], ..Default::default() };
        let started = |partition| Kind::ReplicasChanged(ReplicasChanged { adding: vec![2], ..change(partition) });
        let cancelled = |partition| Kind::ReplicasChanged(ReplicasChanged { is_cancelled: true, ..change(partition) });
        assert_eq!(summarize(6, started), "6 partitions began to move");
        assert_eq!(summarize(6, cancelled), "6 moves were cancelled");
        assert_eq!(summarize(1, cancelled), "the move of orders-0 was cancelled, so it stays on node 1");
    }

    #[test]
    fn an_unclean_election_is_never_counted_as_a_moved_leader() {
        let elected = |partition| {
            let topic = "orders".to_owned();
            Kind::LeaderChanged(LeaderChanged {
                topic,
                partition,
                after: Some(2),
                is_unclean: true,
                ..Default::default()
            })
        };
        let line = summarize(5, elected);
        assert!(line.starts_with("an unclean election") && line.ends_with(": 5 unclean elections"), "{line}");
    }
}
