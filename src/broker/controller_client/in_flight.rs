//! Limits the bytes of the commands that one principal has in flight from this broker to the controller.
//!
//! Principals take turns at the controller, but their commands share the connection that leads there. Without a limit,
//! one principal could queue hundreds of megabytes on it, ahead of everyone else's commands.
//!
//! Each principal has its own permits and there is no total, as the rule in `base/turns.rs` requires. A command waits
//! before it is encoded, so waiting costs no further copy. The commands that a node issues by itself never wait.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::base::fair_queue::{FairQueue, Turn};
use crate::base::ledger::Owner;
use crate::controller::{Command, Priority, Rejection, RejectionCode};
use crate::metadata::record::RecordOrigin;

/// The limit for one principal. A larger command is sent alone.
const MAX_BYTES_IN_FLIGHT: usize = 1024 * 1024;

/// The least that a command counts for, because each call has a fixed cost. This lets 256 small commands overlap.
const MIN_COMMAND_BYTES: usize = 4 * 1024;

/// The clients' commands that a broker is sending, by owner and principal. The owner separates the local operator from
/// an anonymous tenant, and the principal separates the users that have no owner of their own. The flag gives
/// urgent commands a limit of their own.
pub(crate) struct InFlightCommands(FairQueue<(Owner, String, bool)>);

impl InFlightCommands {
    pub(super) fn new() -> Self {
        Self(FairQueue::without_total_limit(MAX_BYTES_IN_FLIGHT))
    }

    /// Waits until `command` may be sent. Returns the turn to hold until the reply arrives, if the command needs one,
    /// and what remains of `max_wait`.
    pub(crate) async fn admit(
        &self,
        command: &Command,
        origin: &RecordOrigin,
        max_wait: Duration,
    ) -> Result<(Option<Turn>, Duration), Rejection> {
        let is_from_client = command.priority() == Priority::User && !origin.address.is_empty();
        // The link never sends a command that has no time at all.
        if !is_from_client || max_wait.is_zero() {
            return Ok((None, max_wait));
        }

        let started = Instant::now();
        let sender = (origin.owner.clone(), origin.principal.clone(), is_urgent(command));
        let bytes = command.estimate_bytes() + origin.client_id.len();
        let turn = timeout(max_wait, self.0.wait_for_weighted_turn(&sender, bytes.max(MIN_COMMAND_BYTES))).await;
        let remaining = max_wait.saturating_sub(started.elapsed());
        match turn {
            Ok(turn) if !remaining.is_zero() => Ok((Some(turn), remaining)),
            // A timeout would mean that the command may still take effect.
            _ => Err(Rejection {
                code: RejectionCode::ThrottlingQuotaExceeded,
                message: "The request was not sent to the controller, because this user's earlier requests were still \
                          in progress."
                    .to_owned(),
            }),
        }
    }
}

/// Returns whether a command can revoke access or free space. It must not wait for its principal's other commands,
/// which keep their turns for as long as they are retried.
fn is_urgent(command: &Command) -> bool {
    matches!(
        command,
        Command::CreateAcls(_)
            | Command::DeleteAcls(_)
            | Command::AlterUsers(_)
            | Command::SetSecurityStage(_)
            | Command::DeleteTopics(_)
            | Command::DropDeletedCopies { .. }
            | Command::PurgeTopics { .. }
    )
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;
    use crate::controller::{CreateTopics, NewTopic};

    const MAX_WAIT: Duration = Duration::from_secs(10);

    /// The number of topics with which a command exceeds the limit.
    const MANY: usize = MAX_BYTES_IN_FLIGHT / 100;

    fn create(count: usize) -> Command {
        let topic = NewTopic { name: "x".repeat(200), ..Default::default() };
        Command::CreateTopics(CreateTopics { topics: vec![topic; count] })
    }

    fn client(principal: &str) -> RecordOrigin {
        RecordOrigin { principal: principal.to_owned(), address: "192.0.2.1".to_owned(), ..Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_command_goes_alone_and_holds_back_only_its_own_principal() {
        let commands = InFlightCommands::new();
        let eve = client("User:eve");
        let large = create(MANY);
        let first = commands.admit(&large, &eve, MAX_WAIT).await.unwrap();
        let mut second = Box::pin(commands.admit(&large, &eve, MAX_WAIT));
        assert!(second.as_mut().now_or_never().is_none());

        assert!(commands.admit(&large, &client("User:bob"), MAX_WAIT).await.unwrap().0.is_some());
        assert!(commands.admit(&large, &RecordOrigin::default(), MAX_WAIT).await.unwrap().0.is_none());
        assert!(commands.admit(&Command::PurgeExpiredTopics, &eve, MAX_WAIT).await.unwrap().0.is_none());
        let purge = Command::PurgeTopics { topics: Vec::new() };
        assert!(commands.admit(&purge, &eve, MAX_WAIT).await.unwrap().0.is_some());

        advance(MAX_WAIT / 2).await;
        drop(first);
        let (_turn, remaining) = second.await.unwrap();
        assert_eq!(remaining, MAX_WAIT / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn small_commands_overlap_and_one_that_finds_no_room_is_rejected() {
        let commands = InFlightCommands::new();
        let ada = client("User:ada");
        let small = create(1);
        let mut turns = Vec::new();
        for _ in 0..256 {
            turns.push(commands.admit(&small, &ada, MAX_WAIT).await.unwrap());
        }
        let rejection = commands.admit(&small, &ada, MAX_WAIT).await.err();
        assert_eq!(rejection.map(|rejection| rejection.code), Some(RejectionCode::ThrottlingQuotaExceeded));

        turns.clear();
        assert!(commands.admit(&small, &ada, MAX_WAIT).await.is_ok());
    }
}
