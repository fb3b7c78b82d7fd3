//! The commands that wait for the active controller, and the rules for which of them go first.
//!
//! 1. Routine commands wait briefly for the batch of users' commands that is being decided, and then share its entry.
//!    With slow disks, each further entry would cost one of them seconds.
//! 2. If the batch takes longer, they go first. If they change the metadata, the batch is discarded and decided again.
//!    Their wait for the next batch then doubles, and is at least twice the time that the discarded one took, so that
//!    a slow user's command is rarely decided more than twice.
//! 3. Routine commands that do not fit in the batch's entry get the next one.
//! 4. A command that can move partition leaders never waits for a batch, even for one that is already decided.
//! 5. Principals take turns, and a user's command is skipped if its caller has gone.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::decision_loop::PendingCommand;
use super::turns::{Turn, TurnQueue};
use crate::controller::Priority;

/// How long after the start of a batch routine commands wait for it, unless batches have been discarded. It exceeds
/// `MAX_ENTRY_DECISION_TIME`, so that any batch of cheap commands is in time.
const BATCH_WAIT: Duration = Duration::from_millis(80);

/// The wait stops doubling here, to prevent an overflow. No caller waits this long for its command.
const MAX_BATCH_WAIT: Duration = Duration::from_secs(3_600);

/// The users' commands that take turns. Further callers wait in the order of their arrival.
const MAX_WAITING_USER_COMMANDS: usize = 16 * 1024;

pub(super) struct Backlog {
    /// The cluster's own commands.
    pub cluster: VecDeque<PendingCommand>,
    users: TurnQueue<PendingCommand>,
    /// How long routine commands wait for the next batch.
    batch_wait: Duration,
}

impl Backlog {
    pub fn new() -> Self {
        Self { cluster: VecDeque::new(), users: TurnQueue::new(), batch_wait: BATCH_WAIT }
    }

    pub fn push(&mut self, pending: PendingCommand) {
        match pending.command.priority() {
            Priority::Failover | Priority::Routine => self.cluster.push_back(pending),
            Priority::User => self.users.push(pending.origin.principal.clone(), pending),
        }
    }

    pub fn has_room_for_users(&self) -> bool {
        self.users.len() < MAX_WAITING_USER_COMMANDS
    }

    pub fn has_user_commands(&self) -> bool {
        !self.users.is_empty()
    }

    pub fn has_failover(&self) -> bool {
        self.cluster.iter().any(|pending| pending.command.priority() == Priority::Failover)
    }

    pub fn batch_wait(&self) -> Duration {
        self.batch_wait
    }

    /// Returns whether there are commands of the cluster that must be decided now. `batch_deadline` is the time until
    /// which routine commands wait for a batch, if there is one that can still be committed.
    pub fn is_cluster_due(&self, batch_deadline: Option<Instant>) -> bool {
        let is_waiting = batch_deadline.is_some_and(|deadline| Instant::now() < deadline);
        if is_waiting { self.has_failover() } else { !self.cluster.is_empty() }
    }

    /// Returns copies of the next users' commands, without their responders. The commands themselves stay here, so that
    /// they can be rejected at once if the term ends.
    pub fn next_batch(&mut self, max_commands: usize) -> (Vec<Turn>, VecDeque<PendingCommand>) {
        self.users.retain(PendingCommand::is_wanted);
        if self.users.is_empty() {
            self.batch_wait = BATCH_WAIT;
        }
        let next = self.users.iter().take(max_commands);
        next.map(|(turn, pending)| (turn, pending.without_responder())).unzip()
    }

    /// Records that a batch, which took `decision_time`, was decided on metadata that has changed since.
    pub fn discard_batch(&mut self, decision_time: Duration) {
        self.batch_wait = MAX_BATCH_WAIT.min(self.batch_wait.max(decision_time) * 2);
    }

    /// Removes a user's command whose batch is about to be committed.
    pub fn finish(&mut self, turn: Turn) -> PendingCommand {
        self.batch_wait = BATCH_WAIT;
        self.users.finish(turn).expect("a command should stay in the backlog while it is being decided")
    }

    pub fn into_commands(self) -> impl Iterator<Item = PendingCommand> {
        self.cluster.into_iter().chain(self.users.into_items())
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::base::ids::{BrokerEpoch, NodeId};
    use crate::controller::{Command, Fence};

    const NODE: NodeId = NodeId(1);
    const EPOCH: BrokerEpoch = BrokerEpoch(1);

    fn pending(command: Command) -> PendingCommand {
        PendingCommand::internal(command, "Test")
    }

    /// Returns a backlog with a user's command and a routine one.
    fn mixed_backlog(user_command: PendingCommand) -> Backlog {
        let mut backlog = Backlog::new();
        backlog.push(user_command);
        backlog.push(pending(Command::AllocateProducerIds { node: NODE, epoch: EPOCH }));
        backlog
    }

    #[test]
    fn routine_commands_wait_for_a_batch_only_until_its_deadline() {
        let backlog = mixed_backlog(pending(Command::Remove { node: NODE, must_be_empty: false }));
        assert!(!backlog.is_cluster_due(Some(Instant::now() + MAX_BATCH_WAIT)));
        assert!(backlog.is_cluster_due(Some(Instant::now())));
        assert!(backlog.is_cluster_due(None));
    }

    #[test]
    fn the_wait_doubles_until_a_slow_command_finishes() {
        let mut backlog = mixed_backlog(pending(Command::Remove { node: NODE, must_be_empty: false }));
        backlog.discard_batch(Duration::ZERO);
        backlog.discard_batch(Duration::ZERO);
        let (turns, _) = backlog.next_batch(1);
        assert_eq!(backlog.batch_wait(), 4 * BATCH_WAIT);
        backlog.finish(turns[0]);
        assert_eq!(backlog.batch_wait(), BATCH_WAIT);
    }

    #[test]
    fn one_discard_makes_the_wait_long_enough_for_a_slow_command() {
        let mut backlog = mixed_backlog(pending(Command::Remove { node: NODE, must_be_empty: false }));
        backlog.discard_batch(10 * BATCH_WAIT);
        assert_eq!(backlog.batch_wait(), 20 * BATCH_WAIT);
    }

    #[test]
    fn fencing_never_waits_for_a_user() {
        let mut backlog = mixed_backlog(pending(Command::Remove { node: NODE, must_be_empty: false }));
        backlog.push(pending(Command::Fence(Fence { node: NODE, epoch: EPOCH })));
        assert!(backlog.is_cluster_due(Some(Instant::now() + MAX_BATCH_WAIT)));
    }

    #[test]
    fn a_command_whose_caller_has_gone_is_skipped_and_holds_nothing_back() {
        let (responder, response) = oneshot::channel();
        let command = PendingCommand {
            responder: Some(responder),
            ..pending(Command::Remove { node: NODE, must_be_empty: false })
        };
        let mut backlog = mixed_backlog(command);
        backlog.discard_batch(Duration::ZERO);
        drop(response);
        assert!(backlog.next_batch(1).0.is_empty());
        assert_eq!(backlog.batch_wait(), BATCH_WAIT);
    }
}
