//! The commands that wait for the active controller, and the rules for which of them go first.
//!
//! 1. The cluster's own commands are decided at once, in the order of their arrival. They do not wait for a batch of
//!    users' commands that is being decided. If they change the metadata, that batch is discarded and decided again.
//! 2. A batch that is already decided is committed ahead of routine commands, which delays them by one entry.
//! 3. After [`MAX_DISCARDS`] discards in a row, routine commands wait for one batch. A steady stream of ISR changes
//!    would otherwise starve all users.
//! 4. A command that can move partition leaders overrides rules 2 and 3.
//! 5. Principals take turns, and a user's command is skipped if its caller has gone.

use std::collections::VecDeque;

use super::decision_loop::PendingCommand;
use super::turns::{Turn, TurnQueue};
use crate::controller::Priority;

/// How often in a row users' commands are decided in vain before routine commands wait for them.
const MAX_DISCARDS: u32 = 2;

/// The users' commands that take turns. Further callers wait in the order of their arrival.
const MAX_WAITING_USER_COMMANDS: usize = 16 * 1024;

pub(super) struct Backlog {
    /// The cluster's own commands.
    pub cluster: VecDeque<PendingCommand>,
    users: TurnQueue<PendingCommand>,
    /// The batches that were discarded since the last one that was committed.
    discards: u32,
}

impl Backlog {
    pub fn new() -> Self {
        Self { cluster: VecDeque::new(), users: TurnQueue::new(), discards: 0 }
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

    /// Returns whether there are commands of the cluster that must be decided now.
    pub fn is_cluster_due(&self) -> bool {
        let is_starving_users = self.discards >= MAX_DISCARDS;
        if is_starving_users { self.has_failover() } else { !self.cluster.is_empty() }
    }

    /// Returns copies of the next users' commands, without their responders. The commands themselves stay here, so that
    /// they can be answered at once if the term ends.
    pub fn next_batch(&mut self, max_commands: usize) -> (Vec<Turn>, VecDeque<PendingCommand>) {
        self.users.retain(PendingCommand::is_wanted);
        if self.users.is_empty() {
            self.discards = 0;
        }
        let next = self.users.iter().take(max_commands);
        next.map(|(turn, pending)| (turn, pending.without_responder())).unzip()
    }

    /// Records that a batch was decided on metadata that has changed since.
    pub fn discard_batch(&mut self) {
        self.discards = self.discards.saturating_add(1);
    }

    /// Removes a user's command whose batch is about to be committed.
    pub fn finish(&mut self, turn: Turn) -> PendingCommand {
        self.discards = 0;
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

    /// Returns a backlog with a user's command and a routine one, in which the former has been discarded too often.
    fn starving_backlog(user_command: PendingCommand) -> Backlog {
        let mut backlog = Backlog::new();
        backlog.push(user_command);
        backlog.push(pending(Command::AllocateProducerIds { node: NODE, epoch: EPOCH }));
        for _ in 0..MAX_DISCARDS {
            assert!(backlog.is_cluster_due());
            backlog.discard_batch();
        }
        backlog
    }

    #[test]
    fn routine_commands_wait_for_one_batch_of_a_starving_user() {
        let mut backlog = starving_backlog(pending(Command::Remove { node: NODE }));
        let (turns, _) = backlog.next_batch(1);
        assert!(!backlog.is_cluster_due());
        backlog.finish(turns[0]);
        assert!(backlog.is_cluster_due());
    }

    #[test]
    fn fencing_never_waits_for_a_user() {
        let mut backlog = starving_backlog(pending(Command::Remove { node: NODE }));
        backlog.push(pending(Command::Fence(Fence { node: NODE, epoch: EPOCH })));
        assert!(backlog.is_cluster_due());
    }

    #[test]
    fn a_command_whose_caller_has_gone_is_skipped_and_holds_nothing_back() {
        let (responder, response) = oneshot::channel();
        let command = PendingCommand { responder: Some(responder), ..pending(Command::Remove { node: NODE }) };
        let mut backlog = starving_backlog(command);
        drop(response);
        assert!(backlog.next_batch(1).0.is_empty());
        assert!(backlog.is_cluster_due());
    }
}
