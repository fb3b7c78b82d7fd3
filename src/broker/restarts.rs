//! Performs the steps that make a replica's log continue the remote log (T6, `partition/tiering/restart.rs`).
//!
//! A replica has at most one restart, which requests its next step after each attempt. A change of the metadata thus
//! needs no cancellation: a step that is out of date does nothing, and the next one follows from the new state.
//!
//! The store is read on its own reactor, and the partition is locked only on a worker of its disk.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Broker;
use super::controller_client::link::broker_origin;
use super::coordinators::ChangedTopics;
use super::store_waits::StoreWait;
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::controller::{Command, RemoteAction, RemoteCommand, RemoteLogChange};
use crate::metadata::remote::RemoteLog;
use crate::metadata::saved_start::SavedStart;
use crate::partition::{
    Partition, PartitionError, RecoveredList, RestartStep, RestartWork, StartState, find_missed_deletion,
    find_recovered_list, find_start_of_reused_log,
};
use crate::remote::{RemoteAccess, RemoteError};

/// The range of the pause before a step is repeated. It stays short, because the partition may be unavailable.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(2);

const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a replica that waits for its turn to search the store checks that the search is still needed.
const SEARCH_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The reason why a step must be repeated.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Local(#[from] PartitionError),
    #[error("{0}")]
    Unconfirmed(HintedError),
    #[error("this broker's configuration has no dohle.remote.url")]
    NoStore,
    #[error("the broker is stopping")]
    Stopping,
    #[error("the store has a segment list of leader epoch {0}, which the metadata has not reached")]
    LaterEpoch(LeaderEpoch),
    #[error("the controller has not recorded the segment list: {0}")]
    NotCommitted(String),
    #[error("the partition's disk has not saved its start; check that disk with `dohle node disks`")]
    NotSaved,
}

impl Broker {
    /// Returns the replicas that cannot lead or follow until they have read the store. Takes no partition lock.
    pub fn store_waits(&self) -> Vec<StoreWait> {
        self.0.store_waits.list()
    }

    /// Executes a `PartitionEffect::Restart`.
    pub(super) async fn restart_replica(self, partition: Arc<Partition>) {
        let since = self.world().clock.now();
        let mut restart = Restart { broker: self, partition, since, loaded: None, error: None };
        restart.run().await;
        restart.finish().await;
    }
}

struct Restart {
    broker: Broker,
    partition: Arc<Partition>,
    since: WallMillis,
    /// The state that an earlier step has loaded. It stays valid, because remote records never change.
    loaded: Option<Arc<StartState>>,
    /// The error of the last attempt.
    error: Option<String>,
}

impl Restart {
    async fn run(&mut self) {
        let mut pause = MIN_PAUSE;
        let mut previous = None;
        while let Some(work) = self.on_worker(|_, partition| partition.next_restart_work()).await {
            // A step can have no effect without failing, for example if the controller has ignored it.
            if previous.replace(work) == Some(work) {
                sleep(pause).await;
                pause = MAX_PAUSE.min(pause * 2);
            }

            self.publish(work);
            let error = Box::pin(self.perform(work)).await.err().map(|error| error.to_string());
            if error.is_some() && self.error.is_none() {
                warn!(
                    event = "remote.restart_delayed",
                    topic = %self.partition.name,
                    partition = %self.partition.index,
                    is_leader = work.leader_epoch.is_some(),
                    error,
                    "a replica cannot lead or follow until its log continues the records in the remote store"
                );
            }
            self.error = error;
            self.publish(work);
        }
    }

    async fn finish(self) {
        self.broker.0.store_waits.remove(self.partition.topic, self.partition.index);
        let is_leader = self.on_worker(confirm_leader).await;
        if is_leader {
            self.broker.publish(None, &ChangedTopics::default());
        }
        if self.error.is_none() {
            info!(
                event = "remote.restart_finished",
                topic = %self.partition.name,
                partition = %self.partition.index,
                is_leader,
                "a replica has stopped waiting for the remote store"
            );
        }
    }

    fn publish(&self, work: RestartWork) {
        let task = match work.step {
            RestartStep::Adopt => "looking for a newer segment list",
            RestartStep::Reset(_) => "restarting its log",
            RestartStep::Restore(_) => "loading the state of its producers",
        };
        self.broker.0.store_waits.set(StoreWait {
            topic_id: self.partition.topic,
            topic: Arc::clone(&self.partition.name),
            index: self.partition.index,
            is_leader: work.leader_epoch.is_some(),
            since: self.since,
            task,
            error: self.error.clone(),
        });
    }

    async fn perform(&mut self, work: RestartWork) -> Result<(), StepError> {
        // This needs no store, so a damaged replica makes way for another one even during an outage.
        self.on_worker(move |_, partition| partition.confirm_restart(work)).await.map_err(StepError::Unconfirmed)?;

        match (work.step, work.leader_epoch) {
            (RestartStep::Restore(at), _) => {
                let start = self.load(work.remote, at).await?;
                Ok(self.on_worker(move |_, partition| partition.restore_start(&start)).await?)
            }
            (RestartStep::Reset(at), Some(epoch)) => {
                // This may be the last log of the partition, so it is kept until the store has shown that it works.
                if work.needs_store {
                    self.load(work.remote, work.remote.end()).await?;
                }
                Ok(self.on_worker(move |broker, partition| broker.reset_log(partition, at, epoch)).await?)
            }
            (RestartStep::Adopt, Some(epoch)) => self.adopt(work.remote, epoch).await,
            (RestartStep::Reset(_) | RestartStep::Adopt, None) => {
                unreachable!("a follower should only have to restore its state")
            }
        }
    }

    async fn load(&mut self, remote: RemoteLog, at: Offset) -> Result<Arc<StartState>, StepError> {
        if let Some(start) = self.loaded.as_ref().filter(|start| start.at == at) {
            return Ok(Arc::clone(start));
        }
        let access = self.access()?;
        let key = (self.partition.topic, self.partition.index);
        let moment = self.broker.0.context.moment();
        let load = async move { StartState::load(&access, key, remote, at, moment).await };
        let start = Arc::new(self.read_store(load).await?);
        self.loaded = Some(Arc::clone(&start));
        Ok(start)
    }

    /// Commits the segment list that the recovered metadata has lost, drops one that was deleted since, or confirms it.
    async fn adopt(&self, remote: RemoteLog, leader_epoch: LeaderEpoch) -> Result<(), StepError> {
        // The saved start goes first. It needs no store, so it also holds if an operator gives the store up. The step
        // then runs again.
        let action = match self.on_worker(|_, partition| find_missed_deletion(partition)).await {
            Some(start) => Some(RemoteAction::AdvanceStart(start)),
            None if remote.skips_store() => {
                let start = self.on_worker(|_, partition| find_start_of_reused_log(partition)).await;
                Some(start.map_or(RemoteAction::Confirm { has_ignored_list: false }, RemoteAction::GiveUp))
            }
            None => self.decide_from_store(remote, leader_epoch).await?,
        };
        let Some(action) = action else { return Ok(()) };

        // Once the recovery has ended, the broker that has reported the start may forget it.
        let ends_recovery = !matches!(action, RemoteAction::AdvanceStart(_));
        if ends_recovery && remote.recovery.is_some_and(|recovery| recovery.saved_start != SavedStart::NONE) {
            let written = self.broker.request_checkpoint(&self.partition).written();
            timeout(COMMIT_TIMEOUT, written).await.map_err(|_| StepError::NotSaved)?;
        }

        let topic = self.partition.topic;
        let index = self.partition.index;
        let changes = vec![RemoteLogChange { topic, index, leader_epoch, action }];
        let command = Command::Remote(RemoteCommand::ChangeRemoteLogs { node: self.broker.node(), changes });
        let origin = broker_origin("AdoptRemoteLog");
        let submitted = self.broker.submit(&command, &origin, COMMIT_TIMEOUT).await;
        submitted.map_err(|error| StepError::NotCommitted(error.to_string()))?;

        let recorded = self.broker.image().remote().log(topic, index);
        if recorded == Some(remote) {
            return Err(StepError::NotCommitted("it has ignored the request".to_owned()));
        }
        if let RemoteAction::GiveUp(start) = action {
            warn!(
                event = "remote.list_dropped",
                topic = %self.partition.name,
                partition = %index,
                %start,
                "gave up the recovered metadata's remote records, because they are gone or their offsets were reused"
            );
        } else if let RemoteAction::Commit { version, .. } = action {
            info!(
                event = "remote.list_adopted",
                topic = %self.partition.name,
                partition = %index,
                %version,
                "adopted a segment list from the remote store that the recovered metadata did not have"
            );
        }
        Ok(())
    }

    /// Returns the change that follows from a search, or `None` if the metadata has changed in the meantime.
    async fn decide_from_store(
        &self,
        remote: RemoteLog,
        leader_epoch: LeaderEpoch,
    ) -> Result<Option<RemoteAction>, StepError> {
        let Some(found) = self.search(remote, leader_epoch).await? else { return Ok(None) };
        let previous = remote.version;
        Ok(match found {
            RecoveredList::Newer { version, segments, start } => {
                Some(RemoteAction::Commit { previous, version, start, segments: Some(segments) })
            }
            RecoveredList::GivenUp { start } => Some(RemoteAction::GiveUp(start)),
            RecoveredList::Unchanged => Some(RemoteAction::Confirm { has_ignored_list: false }),
            RecoveredList::Ignored => Some(RemoteAction::Confirm { has_ignored_list: true }),
            RecoveredList::LaterEpoch(epoch) => return Err(StepError::LaterEpoch(epoch)),
        })
    }

    /// Compares `remote` with the store. Returns `None` if the metadata has replaced it in the meantime, because a turn
    /// can take hours to come while many replicas wait for a store that does not respond.
    async fn search(&self, remote: RemoteLog, leader_epoch: LeaderEpoch) -> Result<Option<RecoveredList>, StepError> {
        let access = self.access()?;
        let partition = Arc::clone(&self.partition);
        let find = async move { find_recovered_list(&access, &partition, leader_epoch).await };
        let mut search = Box::pin(self.read_store(find));
        loop {
            if let Ok(found) = timeout(SEARCH_CHECK_INTERVAL, &mut search).await {
                return found.map(Some);
            }
            if self.broker.image().remote().live_log(self.partition.topic, self.partition.index) != Some(remote) {
                return Ok(None);
            }
        }
    }

    fn access(&self) -> Result<Arc<RemoteAccess>, StepError> {
        self.broker.0.context.remote().cloned().ok_or(StepError::NoStore)
    }

    async fn read_store<T: Send + 'static>(
        &self,
        read: impl Future<Output = Result<T, RemoteError>> + Send + 'static,
    ) -> Result<T, StepError> {
        let access = self.access()?;
        let _turn = self.broker.0.store_waits.readers.acquire().await.map_err(|_| StepError::Stopping)?;
        Ok(access.run(read).await.ok_or(StepError::Stopping)??)
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Broker, &Arc<Partition>) -> T + Send + 'static,
    ) -> T {
        let broker = self.broker.clone();
        let partition = Arc::clone(&self.partition);
        self.broker.run_on_flusher(&self.partition, move || job(&broker, &partition)).await
    }
}

/// Returns whether the replica leads. If so, its log has every committed record, even if a reset has just emptied it.
fn confirm_leader(broker: &Broker, partition: &Arc<Partition>) -> bool {
    let is_leader = partition.epoch_if_leader().is_some();
    if is_leader {
        broker.storage().log_dirs.mark_intact(partition);
    }
    is_leader
}
