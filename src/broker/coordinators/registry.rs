//! Runs the schema registry as a coordinator on the single partition of `_schemas`.
//!
//! Parsing and comparing schemas is too slow for the shard's lock, so a request works on a snapshot:
//!
//! ```text
//!   snapshot ─► decide without the lock ─► append, if the state is unchanged ─► wait for the commit
//! ```
//!
//! While `_schemas` belongs to a mirror, the leader's shard is a standby too, and keeps replaying the copied records.

use std::sync::Arc;

use tracing::error;

use super::shard::{Shard, ShardPhase, ShardState};
use super::{Coordinators, InternalTopic, ShardStateMachine, StepContext};
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId};
use crate::base::ledger::{Owner, Usage};
use crate::base::time::Millis;
use crate::broker::Broker;
use crate::config::internal_topics::SCHEMAS;
use crate::coordinator::registry::{Counts, Registry, noop_record};
use crate::coordinator::{AppendError, CoordinatorLog, LogRecord};
use crate::metadata::Image;
use crate::partition::{Isolation, PartitionError};

/// The state of the active registry at one offset. It may include records that are not committed yet.
#[derive(Clone)]
pub(crate) struct RegistrySnapshot {
    pub registry: Registry,
    pub epoch: LeaderEpoch,
    /// The offset after the last record that `registry` includes.
    pub end: Offset,
}

/// A failure to append the records of a request.
pub(crate) enum RegistryAppendError {
    /// Nothing was appended.
    Rejected(AppendError),
    /// Only some of the records were appended.
    Incomplete,
}

/// The context of one call into the registry's state machine.
pub struct RegistryEnv<'a> {
    image: &'a Image,
    log: &'a mut dyn CoordinatorLog,
}

impl ShardStateMachine for Registry {
    const TOPIC: &'static InternalTopic = &SCHEMAS;
    /// Held while a `NOOP` record is being committed, so that the requests that wait meanwhile share the next one.
    type Context = tokio::sync::Mutex<()>;
    type Env<'a> = RegistryEnv<'a>;
    type Response = ();
    type ReplayError = serde_json::Error;

    fn is_enabled(image: &Image) -> bool {
        image.has_schema_registry()
    }

    fn snapshot(&self) -> Option<Self> {
        Some(self.clone())
    }

    fn step<T>(&mut self, step: StepContext<'_, Self>, action: impl FnOnce(&mut Self, &mut RegistryEnv<'_>) -> T) -> T {
        action(self, &mut RegistryEnv { image: step.image, log: step.log })
    }

    fn replay(&mut self, _at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), serde_json::Error> {
        self.replay(key, value)
    }

    /// Applies the record at once, as external registries do. A mirroring tool may have copied it in a transaction.
    fn replay_in_transaction(
        &mut self,
        _at: Offset,
        _producer: ProducerId,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), serde_json::Error> {
        self.replay(key, value)
    }

    fn activate(&mut self, env: &mut RegistryEnv<'_>) {
        if let Err(error) = check_schemas_topic(env.image) {
            error!(
                event = "registry.topic_unusable",
                error = error.message,
                "the schema registry cannot use its topic"
            );
        }
    }

    fn next_deadline(&self) -> Option<Millis> {
        None
    }

    fn tick(&mut self, _env: &mut RegistryEnv<'_>) {}
}

/// Fails if an existing `_schemas` has several partitions. The controller ensures that the topic is compacted.
pub(crate) fn check_schemas_topic(image: &Image) -> Result<(), HintedError> {
    match image.topics().named(SCHEMAS.name).map(|topic| topic.partition_count()) {
        Some(count) if count > 1 => Err(HintedError::new(format!(
            "topic _schemas has {count} partitions, but the schema registry needs exactly one; turn the registry off, \
             recreate the topic with one partition and the same records, and turn the registry on again"
        ))),
        _ => Ok(()),
    }
}

impl Coordinators<'_> {
    /// Returns the registry's shard, if the registry is enabled and this broker has a replica of `_schemas`.
    pub(crate) fn registry_shard(self) -> Option<Arc<Shard<Registry>>> {
        self.set.schemas.get(PartitionIndex(0))
    }
}

impl Broker {
    /// Lists how much of the schema registry each owner uses. It is empty unless this broker leads the registry, and it
    /// never waits for a replay.
    pub fn schema_usage(&self) -> Vec<Usage> {
        let shard = self.coordinators().registry_shard().filter(|shard| shard.is_leader());
        shard.and_then(|shard| shard.read_committed(Registry::usage)).unwrap_or_default()
    }
}

impl Shard<Registry> {
    /// Returns the numbers of subjects and schemas. Blocks while the shard replays, so call it on a worker.
    pub(crate) fn counts(&self) -> Counts {
        self.lock().machine.counts()
    }

    /// Fails while the registry is read-only, because its topic belongs to a mirror.
    pub(crate) fn check_writable(&self) -> Result<(), PartitionError> {
        self.partition.check_client_writes()
    }

    /// Returns the state of a mirrored registry, if this broker leads in `epoch` and has replayed every commit.
    pub(crate) fn copied_state(&self, epoch: LeaderEpoch) -> Option<Registry> {
        let (committed, current_epoch) = self.partition.latest_offset(Isolation::ReadUncommitted).ok()?;
        self.read_committed_to(committed, Registry::clone).filter(|_| current_epoch == epoch)
    }

    /// Returns the current state, or `None` unless this broker leads in `epoch`. Waits briefly for the log to load.
    pub(crate) async fn snapshot(&self, epoch: LeaderEpoch) -> Option<RegistrySnapshot> {
        let submission = self.run_or_queue(|_, state, epoch| take_snapshot(state, epoch));
        self.wait_for_result(submission).await.ok().filter(|snapshot| snapshot.epoch == epoch)
    }

    /// Appends and applies `records` unless the state has changed since `base`. Returns the new state.
    pub(crate) fn append(
        &self,
        base: &RegistrySnapshot,
        records: &[LogRecord],
    ) -> Result<RegistrySnapshot, RegistryAppendError> {
        let mut state = self.lock();
        if state.phase != ShardPhase::Active(base.epoch) || state.machine.revision() != base.registry.revision() {
            return Err(RegistryAppendError::Rejected(AppendError::NotCoordinator));
        }
        let start = state.replayed;
        let result = match self.append_batch(&mut state, base.epoch, records) {
            Err(AppendError::TooLarge) => {
                records.chunks(1).try_for_each(|record| self.append_batch(&mut state, base.epoch, record))
            }
            result => result,
        };
        match result {
            Ok(()) => Ok(take_snapshot(&state, base.epoch)),
            Err(error) if state.replayed == start => Err(RegistryAppendError::Rejected(error)),
            Err(_) => Err(RegistryAppendError::Incomplete),
        }
    }

    fn append_batch(
        &self,
        state: &mut ShardState<Registry>,
        epoch: LeaderEpoch,
        records: &[LogRecord],
    ) -> Result<(), AppendError> {
        self.step(state, epoch, |registry, env| {
            env.log.append(&Owner::CLUSTER, records.to_vec())?;
            for LogRecord { key, value } in records {
                registry.replay(key, value.as_deref()).unwrap_or_else(|error| self.log_skipped_record(&error));
            }
            Ok(())
        })
    }

    /// Waits until all records in `snapshot` are committed, and makes it available to local lookups. Returns false if
    /// this broker loses leadership first.
    pub(crate) async fn commit(&self, snapshot: &RegistrySnapshot) -> bool {
        let is_committed = self.wait_for_commit(snapshot.epoch, Some(snapshot.end.plus(-1))).await;
        if is_committed {
            self.publish_if_newer(snapshot.end, &snapshot.registry);
        }
        is_committed
    }

    /// Returns whether this broker was still the leader when it took `snapshot`.
    ///
    /// A leader can be replaced without knowing it, and its snapshot then lacks the new leader's changes. Such a leader
    /// cannot commit records. This therefore waits until a record that was appended after the snapshot is committed.
    /// If no such record exists yet, it appends a `NOOP` record for that purpose.
    pub(crate) async fn confirm_leadership(&self, snapshot: &RegistrySnapshot) -> bool {
        let _turn = self.shared.lock().await;
        let has_later_record = {
            let mut state = self.lock();
            state.phase == ShardPhase::Active(snapshot.epoch)
                && (state.replayed > snapshot.end
                    || self.append_batch(&mut state, snapshot.epoch, &[noop_record()]).is_ok())
        };
        has_later_record && self.wait_for_commit(snapshot.epoch, Some(snapshot.end)).await
    }
}

fn take_snapshot(state: &ShardState<Registry>, epoch: LeaderEpoch) -> RegistrySnapshot {
    RegistrySnapshot { registry: state.machine.clone(), epoch, end: state.replayed }
}
