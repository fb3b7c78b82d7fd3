//! Summarizes the changes of one entry in a single line.

use crate::base::limits::{MAX_SUMMARY_ITEM_CHARS, MAX_SUMMARY_ITEMS};
use crate::rpc::admin::event::Kind;
use crate::rpc::admin::{NodeChanged, NodeState};
use crate::rpc::sentences::describe;

/// The changes to partitions are counted, and the first few other changes are spelled out.
#[derive(Default)]
pub(super) struct Summary {
    /// The number of selected changes.
    pub count: u64,
    pub isr_expansions: u64,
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
            self.first = sentence(kind);
        }
        self.count += 1;
        match kind {
            Kind::LeaderChanged(it) if it.after.is_none() => self.leader_losses += 1,
            Kind::LeaderChanged(it) if it.before != it.after => self.leader_moves += 1,
            Kind::IsrChanged(it) if it.before.iter().all(|node| it.after.contains(node)) => self.isr_expansions += 1,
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
            self.items.push(sentence(kind));
        }
    }

    pub fn merge_expansions(&mut self, other: &Self) {
        self.count += other.count;
        self.isr_expansions += other.isr_expansions;
    }

    pub fn is_only_expansions(&self) -> bool {
        self.count == self.isr_expansions && self.items.is_empty()
    }

    pub fn render(&self, reason: &str) -> String {
        let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
        let counts = [
            (self.leader_moves, "leader moved", "leaders moved"),
            (self.leader_losses, "partition lost its leader", "partitions lost their leaders"),
            (self.isr_shrinks, "ISR shrank", "ISRs shrank"),
            (self.isr_expansions, "ISR expanded", "ISRs expanded"),
            (self.reassignments, "assignment changed", "assignments changed"),
            (self.others, "other change", "other changes"),
        ];
        let counts = counts.into_iter().filter(|(count, ..)| *count > 0);
        let counts = counts.map(|(count, one, many)| format!("{count} {}", if count == 1 { one } else { many }));
        let (items, counts) = (self.items.join("; "), counts.collect::<Vec<_>>().join(", "));
        match (items.is_empty(), counts.is_empty()) {
            (true, _) if self.count == 1 => format!("{}{reason}", self.first),
            (false, false) => format!("{items}{reason}: {counts}"),
            _ => format!("{items}{counts}{reason}"),
        }
    }
}

fn sentence(kind: &Kind) -> String {
    match kind {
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
