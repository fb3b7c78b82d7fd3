//! Implements `ShardStateMachine` for the transaction coordinator, and queues the transactions that need markers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::versions::VersionReport;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex};
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::broker::controller_client::producer_ids::ProducerIds;
use crate::broker::coordinators::{
    ChangedTopics, InternalTopic, ShardStateMachine, StepContext, TRANSACTION_STATE, log_rejections,
};
use crate::config::{KeyName, ResolvedConfig, key};
use crate::coordinator::totals::Totals;
use crate::coordinator::transaction::{Env, MarkerRequest, TransactionSettings, TxnCoordinatorShard, TxnResponse};
use crate::kafka_wire::DecodeError;

const PRODUCER_EXPIRATION: KeyName<i64> = key!("producer.id.expiration.ms");

/// The resources that all transaction coordinators of a broker share.
pub struct TransactionContext {
    pub settings: TransactionSettings,
    pub totals: Arc<Totals>,
    pub producer_ids: Arc<ProducerIds>,
    pub completions: Arc<CompletionQueue>,
    pub versions: VersionReport,
}

impl ShardStateMachine for TxnCoordinatorShard {
    const TOPIC: &'static InternalTopic = &TRANSACTION_STATE;
    /// A commit waits for flushes, and each retry of a new producer's InitProducerId writes another record. With a
    /// timeout below the time of two slow flushes, no attempt might ever succeed.
    const RESPONSE_COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
    type Context = TransactionContext;
    type Env<'a> = Env<'a>;
    type Response = TxnResponse;
    type ReplayError = DecodeError;

    fn step<T>(&mut self, step: StepContext<'_, Self>, action: impl FnOnce(&mut Self, &mut Env<'_>) -> T) -> T {
        let mut settings = step.context.settings.clone();
        if let Some(ms) = step.image.configs().node_value(step.broker.me, PRODUCER_EXPIRATION.name()) {
            settings.producer_expiration_ms = ms;
        }

        let mut markers = Vec::new();
        let mut events = Vec::new();
        let next_producer_id = step.image.cluster().next_producer_id;
        let mut env = Env {
            now: step.moment.now,
            wall: step.moment.wall,
            image: step.image,
            settings: &settings,
            totals: &step.context.totals,
            owner: Owner::CLUSTER,
            log: step.log,
            coordinator_epoch: step.epoch.0,
            new_producer_id: &mut || {
                step.context.producer_ids.discard_skipped(next_producer_id);
                step.context.producer_ids.take_or_refill()
            },
            replies: step.responses,
            markers: &mut markers,
            events: &mut events,
        };
        let outcome = action(self, &mut env);
        log_rejections(&step.context.totals, step.moment.now);
        for event in events {
            step.context.versions.record(event, step.moment.now);
        }
        if markers.is_empty() {
            return outcome;
        }
        let completion = |markers| TxnCompletion { partition: step.partition, epoch: step.epoch, markers };
        step.context.completions.push(markers.into_iter().map(completion));
        outcome
    }

    fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        self.replay(at, key, value)
    }

    fn activate(&mut self, env: &mut Env<'_>) {
        self.activate(env);
    }

    fn is_activating(&self) -> bool {
        self.is_activating()
    }

    fn next_deadline(&self) -> Option<Millis> {
        self.next_deadline()
    }

    fn tick(&mut self, env: &mut Env<'_>) {
        self.tick(env);
    }

    fn on_topics_changed(&mut self, env: &mut Env<'_>, _topics: &ChangedTopics) {
        self.update_all_deferred(env);
    }
}

pub(crate) fn transaction_settings(node: &ResolvedConfig) -> TransactionSettings {
    TransactionSettings {
        max_timeout_ms: i32::try_from(node.number(key!("transaction.max.timeout.ms"))).unwrap_or(i32::MAX),
        id_expiration_ms: node.number(key!("transactional.id.expiration.ms")),
        producer_expiration_ms: node.number(PRODUCER_EXPIRATION),
        id_expiration_check_ms: node
            .number(key!("transaction.remove.expired.transaction.cleanup.interval.ms"))
            .unsigned_abs(),
    }
}

/// Transactions that are waiting for `completion.rs` to write their markers.
#[derive(Default)]
pub struct CompletionQueue {
    queued: Mutex<Vec<TxnCompletion>>,
    /// Notified when transactions are queued.
    pub pushed: Notify,
}

/// A transaction whose markers must be written, and the coordinator that decided its outcome.
pub struct TxnCompletion {
    /// The coordinator's partition of `__transaction_state`.
    pub partition: PartitionIndex,
    /// The coordinator's leader epoch.
    pub epoch: LeaderEpoch,
    pub markers: MarkerRequest,
}

impl CompletionQueue {
    pub fn push(&self, completions: impl Iterator<Item = TxnCompletion>) {
        let mut queued = self.queued.lock();
        queued.extend(completions);
        self.pushed.notify_one();
    }

    /// Removes and returns all queued transactions.
    pub fn take(&self) -> Vec<TxnCompletion> {
        std::mem::take(&mut *self.queued.lock())
    }
}
