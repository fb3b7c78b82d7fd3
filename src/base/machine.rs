//! The trait for replicated state machines, which turn requests into log records and apply those records.
//!
//! ```text
//! request ─► decide(&state) ─► records ─► durable log ─► apply(&mut state) ─► reply
//!                         └──► reply, held back until its records are in the log
//! ```
//!
//! The controller uses the Raft log, and a coordinator uses a partition of an internal topic. In both cases:
//! - Only `apply` changes the state, and every node applies the same records in the same order.
//! - Records describe results, including ids, epochs and random choices. A newer release therefore replays an old log
//!   to the same state, even if it would decide differently.
//! - `apply` cannot fail. An inconsistent record means a bug or a corrupt disk, and stops the node.
//! - The state is cheap to clone. A service that runs ahead of its log uses a clone, and discards it if the write
//!   fails.

/// A deterministic state machine that is replicated through a log.
pub trait Machine {
    type Request;
    /// The other inputs of a decision: time, randomness and limits. Passing them in keeps decisions deterministic.
    type Env<'a>;
    type Record;
    type Reply;
    /// A position in the log.
    type Position;

    fn decide(&self, request: &Self::Request, env: &Self::Env<'_>) -> Decision<Self::Record, Self::Reply>;

    /// Applies a record to the state.
    ///
    /// # Panics
    /// Panics if the record is inconsistent with the state. The message includes the position.
    fn apply(&mut self, position: Self::Position, record: &Self::Record);
}

/// The result of a request: the records to write, and the reply to send once they are written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision<Record, Reply> {
    pub records: Vec<Record>,
    pub reply: Reply,
}
