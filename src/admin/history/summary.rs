//! Summarizes the changes of one entry in a single line.

use std::collections::BTreeSet;

use crate::grpc::admin::event::Kind;
use crate::grpc::admin::{NodeChanged, NodeState};
use crate::grpc::sentences::describe;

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
    reassignments: u64,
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
            Kind::LeaderChanged(it) if it.after.is_none() => self.leader_losses += 1,
            Kind::LeaderChanged(it) if it.before != it.after => self.leader_moves += 1,
            Kind::IsrChanged(it) if it.before.iter().all(|node| it.after.contains(node)) => {
                self.isr_expansions += 1;
                self.joined.extend(it.after.iter().filter(|node| !it.before.contains(node)).copied());
            }
            Kind::IsrChanged(_) => self.isr_shrinks += 1,
            Kind::ReplicasChanged(_) => self.reassignments += 1,
            Kind::LeaderChanged(_) => self.others += 1,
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
        let joined = match self.joined.iter().map(i32::to_string).collect::<Vec<_>>().as_slice() {
            [] => String::new(),
            [node] => format!(" to include node {node}"),
            nodes => format!(" to include nodes {}", nodes.join(",")),
        };
        let expanded = [format!("ISR expanded{joined}"), format!("ISRs expanded{joined}")];
        let counts = [
            (self.leader_moves, "leader moved", "leaders moved"),
            (self.leader_losses, "partition lost its leader", "partitions lost their leaders"),
            (self.isr_shrinks, "ISR shrank", "ISRs shrank"),
            (self.isr_expansions, expanded[0].as_str(), expanded[1].as_str()),
            (self.reassignments, "assignment changed", "assignments changed"),
            (self.others, "other change", "other changes"),
        ];
        let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
        let counts = counts.map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }));
        let items = self.items.join("; ");
        let counts = counts.collect::<Vec<_>>().join(", ");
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
        Kind::NodeChanged(change) => format!("node {} {}", change.node_id, transition(change)),
        _ => describe(kind).chars().take(MAX_SUMMARY_ITEM_CHARS).collect(),
    }
}

fn transition(change: &NodeChanged) -> &'static str {
    match (change.before(), change.after()) {
        (_, NodeState::Unspecified) => "was removed",
        (_, NodeState::Active) => "became active",
        (_, NodeState::ShuttingDown) => "began to shut down",
        (NodeState::Active | NodeState::ShuttingDown, _) => "was fenced",
        _ => "registered",
    }
}
