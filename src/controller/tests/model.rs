//! A model of what the replicas of a partition really store, and of what their brokers know about it.
//!
//! The model assumes the worst case for the controller: a leader commits a record after every command, as long as its
//! ISR is large enough. All logs are prefixes of one history, so a log's end says whether it is complete. Logs that
//! diverge are left to `broker/election_check.rs`.

use crate::base::ids::{LogEnd, LogState, NodeId, Offset};
use crate::controller::AlterPartition;
use crate::metadata::nodes::{BootKind, Node};
use crate::metadata::partitions::Partition;
use std::collections::BTreeMap;

pub(super) struct PartitionModel {
    /// The end of the committed records.
    committed: LogEnd,
    logs: BTreeMap<NodeId, LogModel>,
}

#[derive(Clone, Copy)]
pub(super) struct LogModel {
    pub state: LogState,
    /// The end of the log, or `None` if the log is gone and has not been replaced yet.
    pub end: Option<LogEnd>,
    /// Whether the committed records in the log survive a crash. Enabling `fsync` does not set this, because records
    /// that were committed earlier may still be unflushed.
    is_flushed: bool,
}

impl LogModel {
    const NEW: Self = Self { state: LogState::Intact, end: Some(LogEnd::EMPTY), is_flushed: true };
    const MISSING: Self = Self { state: LogState::Missing, end: None, is_flushed: false };

    fn lose_tail(&mut self) {
        self.end = self.end.map(|end| LogEnd { offset: Offset((end.offset.0 - 1).max(0)), ..end });
    }
}

impl PartitionModel {
    pub fn new(partition: &Partition) -> Self {
        let mut model = Self { committed: LogEnd::EMPTY, logs: BTreeMap::new() };
        model.assign(partition);
        model
    }

    pub fn log(&self, node: NodeId) -> LogModel {
        self.logs[&node]
    }

    /// Returns whether a replica has every committed record.
    pub fn is_complete(&self, node: NodeId) -> bool {
        self.log(node).end.unwrap_or(LogEnd::EMPTY) >= self.committed
    }

    /// Deletes the logs of removed replicas, and creates those of added ones.
    pub fn assign(&mut self, partition: &Partition) {
        self.logs.retain(|node, _| partition.position(*node).is_some());
        for node in partition.replicas.iter() {
            self.logs.entry(*node).or_insert(LogModel::NEW);
        }
    }

    pub fn wipe(&mut self, node: NodeId) {
        self.logs.insert(node, LogModel::MISSING);
    }

    /// Applies a node's restart to its log. `previous` and `current` are the registrations before and after it.
    pub fn restart(&mut self, partition: &Partition, previous: &Node, current: &Node) {
        let Some(log) = self.logs.get_mut(&current.id) else { return };
        let directories = &current.registration.directories;
        if !previous.registration.directories.iter().any(|directory| directories.contains(directory)) {
            *log = LogModel::MISSING;
            return;
        }

        // The broker trusts the metadata's `flushed` set, while the disk follows the model. A wrong entry in that set
        // therefore produces a log that is called intact and is not.
        let is_trusted = partition.is_in(current.id, partition.state.flushed);
        let (state, loses_tail) = match current.registration.boot {
            BootKind::Clean => (LogState::Intact, false),
            BootKind::Outdated => (LogState::Truncated, true),
            _ if is_trusted => (LogState::Intact, !log.is_flushed),
            // Only some process crashes lose records, so that elections compare complete and incomplete logs.
            BootKind::ProcessCrash => (LogState::MaybeTruncated, !log.is_flushed && current.epoch.0 % 2 == 0),
            BootKind::MachineCrash => (LogState::Truncated, !log.is_flushed),
        };
        log.state = log.state.min(state);
        if loses_tail {
            log.lose_tail();
        }
    }

    /// Applies what an accepted ISR change says about its members: the new ones have caught up, and all may be flushed.
    pub fn accept(&mut self, old: &Partition, proposal: &AlterPartition) {
        for member in &proposal.isr {
            // The change may have completed a reassignment that removes this member.
            let Some(log) = self.logs.get_mut(&member.node) else { continue };
            if !old.is_in(member.node, old.state.isr) {
                log.end = Some(self.committed);
                log.is_flushed = false;
            }
            log.is_flushed |= proposal.flushed;
        }
    }

    /// Gives up the committed records that a new leader lacks.
    pub fn adopt_history_of(&mut self, leader: NodeId) {
        let end = self.log(leader).end.unwrap_or(LogEnd::EMPTY);
        self.committed = self.committed.min(end);
        self.logs.values_mut().for_each(|log| log.is_flushed = false);
    }

    /// Lets the brokers act on the partition's new state, and commits a record if the ISR is large enough.
    pub fn replicate(&mut self, partition: &Partition, min_isr: usize, uses_fsync: bool) {
        let state = &partition.state;
        if state.leader.is_none() {
            return;
        }
        let commits = state.isr.len() >= min_isr;
        if commits {
            self.committed = LogEnd { epoch: state.leader_epoch, offset: self.committed.offset.plus(1) };
        }
        for (node, log) in &mut self.logs {
            // A missing log is replaced as soon as the partition has a leader.
            log.end = log.end.or(Some(LogEnd::EMPTY));
            if partition.is_in(*node, state.isr) {
                log.state = LogState::Intact;
                log.is_flushed &= uses_fsync;
                if commits {
                    log.end = Some(self.committed);
                }
            }
        }
    }
}
