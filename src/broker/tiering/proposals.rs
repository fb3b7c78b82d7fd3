//! Sends the changes of many remote logs to the controller in one command, and finds out what became of each (T2).
//!
//! The controller ignores a change that is outdated, and any change may be sent twice. After an unknown outcome, the
//! same change is therefore repeated, and no upload is. Only the metadata shows whether a change has taken effect.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{sleep, timeout};

use super::job::{JobContext, JobError};
use crate::base::error::HintedError;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::broker::controller_client::link::{SubmitError, broker_origin};
use crate::broker::limits::COMMAND_TIMEOUT;
use crate::controller::{Command, RemoteAction, RemoteCommand, RemoteLogChange};
use crate::metadata::remote::RemoteLog;

/// How long changes are collected for a command. This also limits the entries that a broker adds to the metadata log.
const BATCH_PAUSE: Duration = Duration::from_millis(50);

/// The most changes in one command, so that the controller decides each quickly.
const MAX_BATCH_CHANGES: usize = 1_000;

/// The pause before a change whose outcome is unknown is sent again.
const RESEND_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Verdict {
    /// The controller has made or ignored the change, and this broker's metadata shows which.
    Decided,
    Unknown,
    Rejected(HintedError),
}

#[derive(Default)]
pub(super) struct Proposals {
    /// A leader has at most one change and one commit in here.
    queue: Mutex<VecDeque<(RemoteLogChange, oneshot::Sender<Verdict>)>>,
    /// Held by the job that sends the next command for all others, so that no task is needed for that.
    sender: tokio::sync::Mutex<()>,
}

impl Proposals {
    /// Changes a partition's remote log, and waits until this broker's metadata shows that. Gives up only when the
    /// leadership ends, after which the controller ignores the change.
    pub async fn propose(&self, context: &JobContext, action: RemoteAction) -> Result<(), JobError> {
        let (topic, index) = context.key();
        let change = RemoteLogChange { topic, index, leader_epoch: context.job.leader_epoch, action };
        loop {
            context.check_leader()?;
            let verdict = self.send_in_batch(change, |changes| submit(&context.broker, changes)).await;
            if has_taken_effect(action, context.broker.image().remote().log(topic, index)) {
                return Ok(());
            }
            match verdict {
                Verdict::Decided => return Err(JobError::Outdated),
                Verdict::Rejected(error) => return Err(JobError::Other(error)),
                Verdict::Unknown => sleep(RESEND_PAUSE).await,
            }
        }
    }

    async fn send_in_batch<F: Future<Output = Verdict>>(
        &self,
        change: RemoteLogChange,
        send: impl Fn(Vec<RemoteLogChange>) -> F,
    ) -> Verdict {
        let (reply, mut verdict) = oneshot::channel();
        self.queue.lock().push_back((change, reply));
        loop {
            let _sender = self.sender.lock().await;
            match verdict.try_recv() {
                Ok(verdict) => return verdict,
                Err(TryRecvError::Closed) => return Verdict::Unknown,
                Err(TryRecvError::Empty) => {}
            }

            sleep(BATCH_PAUSE).await;
            let (changes, replies) = self.take_batch();
            let outcome = send(changes).await;
            for reply in replies {
                drop(reply.send(outcome.clone())); // the broker may be stopping
            }
        }
    }

    fn take_batch(&self) -> (Vec<RemoteLogChange>, Vec<oneshot::Sender<Verdict>>) {
        let mut queue = self.queue.lock();
        let count = queue.len().min(MAX_BATCH_CHANGES);
        queue.drain(..count).unzip()
    }
}

async fn submit(broker: &Broker, changes: Vec<RemoteLogChange>) -> Verdict {
    let command = Command::Remote(RemoteCommand::ChangeRemoteLogs { node: broker.node(), changes });
    let origin = broker_origin("ChangeRemoteLogs");
    let index = match Box::pin(broker.controller().link.submit(&command, &origin, COMMAND_TIMEOUT)).await {
        Ok((_, index)) => index,
        Err(SubmitError::Unknown(_) | SubmitError::NotReady(_)) => return Verdict::Unknown,
        Err(error) => return Verdict::Rejected(HintedError::new(format!("the controller refused a change: {error}"))),
    };
    match timeout(COMMAND_TIMEOUT, broker.wait_for_index(index)).await {
        Ok(()) => Verdict::Decided,
        Err(_) => Verdict::Unknown,
    }
}

fn has_taken_effect(action: RemoteAction, log: Option<RemoteLog>) -> bool {
    match action {
        RemoteAction::Commit { version, .. } | RemoteAction::Remove { version, .. } => {
            log.is_some_and(|log| log.version == Some(version))
        }
        RemoteAction::AdvanceStart(start) => log.is_some_and(|log| !log.is_removed && log.start >= start),
        RemoteAction::Confirm { .. } | RemoteAction::GiveUp(_) => log.is_none_or(|log| !log.is_recovered()),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::future::join_all;

    use super::*;
    use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, PartitionIndex, TopicId};
    use crate::metadata::remote::UploadId;

    #[tokio::test(start_paused = true)]
    async fn concurrent_changes_share_bounded_commands_and_each_gets_the_verdict_of_its_own() {
        let proposals = Proposals::default();
        let sizes = Mutex::new(Vec::new());
        let send = |changes: Vec<RemoteLogChange>| {
            sizes.lock().push(changes.len());
            ready(if changes[0].index == PartitionIndex(1_000) { Verdict::Unknown } else { Verdict::Decided })
        };
        let change = |index| RemoteLogChange {
            topic: TopicId::default(),
            index: PartitionIndex(index),
            leader_epoch: LeaderEpoch(0),
            action: RemoteAction::AdvanceStart(Offset(1)),
        };
        let verdicts = join_all((0..2_500).map(|index| proposals.send_in_batch(change(index), send))).await;

        let sizes = sizes.lock().clone();
        assert_eq!(sizes, [1_000, 1_000, 500]);
        let unknown: Vec<usize> = (0..2_500).filter(|index| verdicts[*index] == Verdict::Unknown).collect();
        assert_eq!(unknown, (1_000..2_000).collect::<Vec<usize>>());
    }

    #[test]
    fn only_the_metadata_shows_that_a_change_has_taken_effect() {
        let id = |nonce| UploadId { index: MetadataIndex(5), nonce };
        let log = RemoteLog { start: Offset(10), version: Some(id(1)), ..RemoteLog::default() };
        let removed = RemoteLog { is_removed: true, ..log };
        let commit = |version| RemoteAction::Commit { previous: None, version, start: Offset(0), segments: None };
        let cases = [
            (commit(id(1)), Some(log), true),
            (commit(id(2)), Some(log), false),
            (commit(id(1)), None, false),
            (RemoteAction::Remove { previous: None, version: id(1) }, Some(removed), true),
            (RemoteAction::Remove { previous: Some(id(1)), version: id(2) }, Some(log), false),
            (RemoteAction::AdvanceStart(Offset(10)), Some(log), true),
            (RemoteAction::AdvanceStart(Offset(11)), Some(log), false),
            (RemoteAction::AdvanceStart(Offset(10)), Some(removed), false),
        ];
        for (action, log, expected) in cases {
            assert_eq!(has_taken_effect(action, log), expected, "{action:?} on {log:?}");
        }
    }
}
