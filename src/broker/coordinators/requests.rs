//! Passes requests from API handlers to a coordinator, and queues them while it is loading.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::shard::{Shard, ShardPhase, ShardState};
use super::state_machine::ShardStateMachine;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::broker::limits::{COORDINATOR_COMMIT_TIMEOUT, COORDINATOR_LOAD_TIMEOUT};
use crate::coordinator::steps::Page;
use crate::coordinator::{Reply, RequestId};
use crate::kafka_wire::ErrorCode;
use crate::partition::PartitionError;

/// The work that a queued request performs once its coordinator has loaded.
type Action<C> = Box<dyn FnOnce(&Shard<C>, &mut ShardState<C>, LeaderEpoch) + Send>;

/// Delivers a response that the state machine produces later. Dropping it fails the request with NOT_COORDINATOR.
pub(super) type Responder<T> = Box<dyn FnOnce(PendingResponse<T>) + Send>;

/// A request that waits for its coordinator to load. It is dropped without a response if loading takes too long.
pub(super) struct QueuedRequest<C: ShardStateMachine> {
    action: Action<C>,
    /// The leader epoch in which the request arrived.
    epoch: LeaderEpoch,
    deadline: Millis,
}

impl<C: ShardStateMachine> QueuedRequest<C> {
    /// Runs the request, unless it has timed out or the leadership has changed since it arrived. In those cases the
    /// client may already have retried it at another coordinator.
    pub(super) fn run(self, shard: &Shard<C>, state: &mut ShardState<C>, epoch: LeaderEpoch) {
        if epoch == self.epoch && shard.context.now() < self.deadline && shard.partition.is_leader_in(epoch) {
            (self.action)(shard, state, epoch);
        }
    }
}

/// The immediate result of submitting a request to a group or transaction coordinator.
pub(super) enum Submission<T> {
    Done(T),
    /// The result will come with the number of bytes that running the request has left allocated.
    Queued(oneshot::Receiver<(T, i64)>),
    Rejected(ErrorCode),
}

impl<C: ShardStateMachine> Shard<C> {
    /// Runs a request on the coordinator, or queues the request while the coordinator is loading. The future resolves
    /// once all records that the response depends on are committed.
    pub(crate) fn submit<T, F>(self: &Arc<Self>, action: F) -> impl Future<Output = Result<T, ErrorCode>> + use<C, T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut C, &mut C::Env<'_>) -> Reply<T> + Send + 'static,
    {
        let submission = self.run_or_queue(move |shard, state, epoch| {
            let Reply { response, after } = shard.step(state, epoch, action);
            shard.defer_response(response, epoch, after)
        });
        let shard = Arc::clone(self);
        async move {
            let pending = shard.wait_for_result(submission).await?;
            shard.wait_for_response(pending, COORDINATOR_COMMIT_TIMEOUT).await
        }
    }

    /// Reads a list one page at a time, so that other requests run in between. The result is not a snapshot, but it has
    /// each item once that exists for the whole time. It may include uncommitted state.
    pub(crate) async fn read_pages<T, K, F>(self: Arc<Self>, read: F) -> Result<Vec<T>, ErrorCode>
    where
        T: Send + 'static,
        K: Send + 'static,
        F: Fn(&mut C, &mut C::Env<'_>, Option<&K>) -> Page<T, K> + Send + Sync + 'static,
    {
        let read = Arc::new(read);
        let mut items = Vec::new();
        let mut first: Option<K> = None;
        loop {
            let read = Arc::clone(&read);
            let page = self.submit(move |machine, env| Reply::now(read(machine, env, first.as_ref()))).await?;
            items.extend(page.items);
            first = page.next;
            if first.is_none() {
                return Ok(items);
            }
            yield_now().await;
        }
    }

    /// Runs a request that the coordinator may answer long after `action` has returned.
    pub(crate) fn submit_deferred<F>(
        self: &Arc<Self>,
        action: F,
    ) -> impl Future<Output = Result<C::Response, ErrorCode>> + use<C, F>
    where
        F: FnOnce(&mut C, &mut C::Env<'_>, RequestId) + Send + 'static,
    {
        self.submit_charged(action, |_: &C::Response| Some(()))
    }

    /// Like `submit_deferred`, for a response that can be large. Another task produces it, possibly long before the
    /// future is polled, so that task calls `charge`. The charge is kept until the future ends. If there is none, the
    /// response is dropped at once, and the request fails with COORDINATOR_NOT_AVAILABLE.
    pub(crate) fn submit_charged<F, H, G>(
        self: &Arc<Self>,
        action: F,
        charge: H,
    ) -> impl Future<Output = Result<C::Response, ErrorCode>> + use<C, F, H, G>
    where
        F: FnOnce(&mut C, &mut C::Env<'_>, RequestId) + Send + 'static,
        H: FnOnce(&C::Response) -> Option<G> + Send + 'static,
        G: Send + 'static,
    {
        let submission = self.run_or_queue(move |shard, state, epoch| {
            let (sender, receiver) = oneshot::channel::<Option<(PendingResponse<C::Response>, G)>>();
            let respond = move |pending: PendingResponse<C::Response>| {
                let granted = charge(&pending.response);
                drop(sender.send(granted.map(|granted| (pending, granted)))); // the client may be gone
            };
            let request = state.next_request();
            state.deferred.insert(request, Box::new(respond));
            shard.step(state, epoch, |core, env| action(core, env, request));
            receiver
        });
        let shard = Arc::clone(self);
        async move {
            // The sender is dropped when leadership is lost, and the client must then find the new coordinator.
            let charged = shard.wait_for_result(submission).await?.await.map_err(|_| ErrorCode::NotCoordinator)?;
            let (pending, _charge) = charged.ok_or(ErrorCode::CoordinatorNotAvailable)?;
            shard.wait_for_response(pending, C::RESPONSE_COMMIT_TIMEOUT).await
        }
    }

    pub(super) fn run_or_queue<T: Send + 'static>(
        &self,
        action: impl FnOnce(&Self, &mut ShardState<C>, LeaderEpoch) -> T + Send + 'static,
    ) -> Submission<T> {
        // Check leadership before taking the lock, which a standby shard holds for a long time while it replays.
        let Some(epoch) = self.current_epoch() else { return Submission::Rejected(ErrorCode::NotCoordinator) };
        let mut state = self.lock();
        if state.phase == ShardPhase::Active(epoch) {
            return Submission::Done(action(self, &mut state, epoch));
        }
        let (sender, receiver) = oneshot::channel();
        let now = self.context.now();
        let action = Box::new(move |shard: &Self, state: &mut ShardState<C>, epoch| {
            let executor = &shard.context.world.executor;
            let before = executor.allocated_bytes();
            let result = action(shard, state, epoch);
            let bytes = executor.allocated_bytes() - before;
            drop(sender.send((result, bytes))); // the client may have disconnected
        });
        let expired = state.queued.partition_point(|queued| queued.deadline <= now);
        state.queued.drain(..expired);
        state.queued.push(QueuedRequest { action, epoch, deadline: now + COORDINATOR_LOAD_TIMEOUT });
        Submission::Queued(receiver)
    }

    /// Waits for a queued request's result. On timeout, returns COORDINATOR_LOAD_IN_PROGRESS only if the coordinator is
    /// really still loading, because that error makes some clients (kafkajs) start over.
    pub(super) async fn wait_for_result<T>(&self, submission: Submission<T>) -> Result<T, ErrorCode> {
        let result = match submission {
            Submission::Done(result) => return Ok(result),
            Submission::Rejected(code) => return Err(code),
            Submission::Queued(receiver) => timeout(COORDINATOR_LOAD_TIMEOUT, receiver).await,
        };
        if let Ok(Ok((result, bytes))) = result {
            // A worker has built the result, but the request holds it from now on, and must be charged for it.
            self.context.world.executor.adopt_bytes(bytes);
            return Ok(result);
        }
        match self.lock().phase {
            ShardPhase::Loading(_) => Err(ErrorCode::CoordinatorLoadInProgress),
            _ => Err(ErrorCode::NotCoordinator),
        }
    }

    /// Fails unless the coordinator can handle a request immediately. Used for requests that must not wait.
    pub(crate) fn check_active(&self) -> Result<(), ErrorCode> {
        let active = ShardPhase::Active(self.current_epoch().ok_or(ErrorCode::NotCoordinator)?);
        if self.lock().phase == active { Ok(()) } else { Err(ErrorCode::CoordinatorLoadInProgress) }
    }

    /// Returns the leader epoch if this broker leads the partition and is not cut off from the cluster.
    fn current_epoch(&self) -> Option<LeaderEpoch> {
        self.partition.epoch_if_leader().filter(|epoch| self.partition.is_leader_in(*epoch))
    }

    /// Holds `response` back until the record at offset `after`, written in leader epoch `epoch`, is committed.
    pub(super) fn defer_response<T>(
        &self,
        response: T,
        epoch: LeaderEpoch,
        after: Option<Offset>,
    ) -> PendingResponse<T> {
        PendingResponse { response, committed: after.and_then(|last| self.partition.commit_waiter(epoch, last)) }
    }

    /// Waits until the records that a response depends on are committed, and returns the response.
    async fn wait_for_response<T>(&self, pending: PendingResponse<T>, max_wait: Duration) -> Result<T, ErrorCode> {
        let Some(mut committed) = pending.committed else { return Ok(pending.response) };
        let mut waited = Duration::ZERO;
        loop {
            match timeout(COORDINATOR_COMMIT_TIMEOUT, &mut committed).await {
                Ok(Ok(Ok(()))) => return Ok(pending.response),
                Ok(_) => return Err(ErrorCode::NotCoordinator),
                Err(_) => waited += COORDINATOR_COMMIT_TIMEOUT,
            }

            // A coordinator that is cut off does not learn that it was replaced, so no change of role ends the wait.
            let is_cut_off = self.current_epoch().is_none() && !Mutant::IsolatedCoordinatorWaits.is_enabled();
            if is_cut_off || waited >= max_wait {
                return Err(ErrorCode::CoordinatorNotAvailable);
            }
        }
    }
}

/// A response that is held back until the records it depends on are committed.
pub(super) struct PendingResponse<T> {
    response: T,
    committed: Option<oneshot::Receiver<Result<(), PartitionError>>>,
}
