//! Defines the transaction states, with the names and numeric IDs that Kafka uses for them.

use crate::record::TxnOutcome;

/// The state of a transactional ID's current or most recent transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TxnState {
    /// The producer has not started a transaction yet.
    Empty,
    Ongoing,
    /// The outcome is decided, and the markers are being written.
    Prepare(TxnOutcome),
    Complete(TxnOutcome),
}

/// Kafka's transaction states, indexed by their ID in the log. Kafka uses the last two only in memory, while it deletes
/// a transactional ID or fences a producer. Dohle does each of those in one step.
const STATES: [(&str, Option<TxnState>); 8] = [
    ("Empty", Some(TxnState::Empty)),
    ("Ongoing", Some(TxnState::Ongoing)),
    ("PrepareCommit", Some(TxnState::Prepare(TxnOutcome::Commit))),
    ("PrepareAbort", Some(TxnState::Prepare(TxnOutcome::Abort))),
    ("CompleteCommit", Some(TxnState::Complete(TxnOutcome::Commit))),
    ("CompleteAbort", Some(TxnState::Complete(TxnOutcome::Abort))),
    ("Dead", None),
    ("PrepareEpochFence", None),
];

impl TxnState {
    /// Returns the state that has this ID in the log.
    pub fn from_id(id: i8) -> Option<Self> {
        STATES.get(usize::try_from(id).ok()?)?.1
    }

    pub fn id(self) -> i8 {
        self.index() as i8
    }

    pub fn name(self) -> &'static str {
        STATES[self.index()].0
    }

    /// Returns whether Kafka has a transaction state with this name.
    pub fn is_valid_name(name: &str) -> bool {
        STATES.iter().any(|(known, _)| *known == name)
    }

    fn index(self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Ongoing => 1,
            Self::Prepare(TxnOutcome::Commit) => 2,
            Self::Prepare(TxnOutcome::Abort) => 3,
            Self::Complete(TxnOutcome::Commit) => 4,
            Self::Complete(TxnOutcome::Abort) => 5,
        }
    }
}
