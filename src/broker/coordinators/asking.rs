//! How API handlers reach a core: a request is judged at once, or as soon as the shard is loaded.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use super::cores::Core;
use super::shard::{Phase, Shard, State};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::limits::{COORDINATOR_COMMIT_MS_MAX, COORDINATOR_LOAD_MS_MAX};
use crate::base::time::Millis;
use crate::coordinator::{Reply, RequestId};
use crate::partition::PartitionError;
use crate::wire::ErrorCode;

/// What a request does once the shard is loaded.
type Act<C> = Box<dyn FnOnce(&Shard<C>, &mut State<C>, LeaderEpoch) + Send>;

/// A request that waits for the shard to be loaded. It ends without an answer if it is not, in time.
pub(super) struct Waiting<C: Core> {
    act: Act<C>,
    /// The leader epoch in which the request arrived.
    epoch: LeaderEpoch,
    is_late_at: Millis,
}

impl<C: Core> Waiting<C> {
    /// Runs the request, unless it has timed out or the leadership has changed since it arrived. In that case the
    /// client may have repeated it at another coordinator and moved on.
    pub(super) fn run(self, shard: &Shard<C>, state: &mut State<C>, epoch: LeaderEpoch) {
        if epoch == self.epoch && shard.context.now() < self.is_late_at && shard.partition.leads_in(epoch) {
            (self.act)(shard, state, epoch);
        }
    }
}

/// What a request was told: at once, or when the shard is loaded.
enum Asked<T> {
    Told(T),
    Queued(oneshot::Receiver<T>),
    Refused(ErrorCode),
}

impl<C: Core> Shard<C> {
    /// Has the core answer a request. It does so before this returns, unless it is being loaded; the answer comes when
    /// what it tells is committed.
    pub fn ask<T, F>(self: &Arc<Self>, act: F) -> impl Future<Output = Result<T, ErrorCode>> + use<C, T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut C, &mut C::Env<'_>) -> Reply<T> + Send + 'static,
    {
        let asked = self.act(move |shard, state, epoch| {
            let Reply { response, after } = shard.step(state, epoch, act);
            shard.told(response, epoch, after)
        });
        let shard = Arc::clone(self);
        async move { shard.judged(asked).await?.committed().await }
    }

    /// Like `ask`, for a request that the core may answer much later.
    pub fn ask_and_wait<F>(self: &Arc<Self>, act: F) -> impl Future<Output = Result<C::Response, ErrorCode>> + use<C, F>
    where
        F: FnOnce(&mut C, &mut C::Env<'_>, RequestId) + Send + 'static,
    {
        let asked = self.act(move |shard, state, epoch| {
            let (asker, answered) = oneshot::channel();
            let request = state.next_request();
            state.parked.insert(request, asker);
            shard.step(state, epoch, |core, env| act(core, env, request));
            answered
        });
        let shard = Arc::clone(self);
        async move {
            // Whoever waits when the leadership is lost has to look for the next coordinator.
            let told = shard.judged(asked).await?.await.map_err(|_| ErrorCode::NotCoordinator)?;
            told.committed().await
        }
    }

    fn act<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Self, &mut State<C>, LeaderEpoch) -> T + Send + 'static,
    ) -> Asked<T> {
        // Checked before taking the lock, which a standby holds for long while it replays.
        let Some(epoch) = self.current_epoch() else { return Asked::Refused(ErrorCode::NotCoordinator) };
        let mut state = self.lock();
        if state.phase == Phase::Active(epoch) {
            return Asked::Told(act(self, &mut state, epoch));
        }
        let (teller, told) = oneshot::channel();
        let now = self.context.now();
        let act = Box::new(move |shard: &Self, state: &mut State<C>, epoch| {
            drop(teller.send(act(shard, state, epoch))); // a client that has gone needs no answer
        });
        let expired = state.queued.partition_point(|waiting| waiting.is_late_at <= now);
        state.queued.drain(..expired);
        state.queued.push(Waiting { act, epoch, is_late_at: now.plus(COORDINATOR_LOAD_MS_MAX) });
        Asked::Queued(told)
    }

    /// Waits for the shard to be loaded, if need be. When that takes too long, clients are told that it is loading only
    /// if it is so: some of them (kafkajs) begin anew then.
    async fn judged<T>(&self, asked: Asked<T>) -> Result<T, ErrorCode> {
        let told = match asked {
            Asked::Told(told) => return Ok(told),
            Asked::Refused(code) => return Err(code),
            Asked::Queued(told) => timeout(Duration::from_millis(COORDINATOR_LOAD_MS_MAX), told).await,
        };
        if let Ok(Ok(told)) = told {
            return Ok(told);
        }
        match self.lock().phase {
            Phase::Loading(_) => Err(ErrorCode::CoordinatorLoadInProgress),
            _ => Err(ErrorCode::NotCoordinator),
        }
    }

    /// For requests that must not wait: says why they cannot be judged at once, if so.
    pub fn check_active(&self) -> Result<(), ErrorCode> {
        let active = Phase::Active(self.current_epoch().ok_or(ErrorCode::NotCoordinator)?);
        if self.lock().phase == active { Ok(()) } else { Err(ErrorCode::CoordinatorLoadInProgress) }
    }

    /// Returns the leader epoch if this broker leads the partition and is not cut off from the cluster.
    fn current_epoch(&self) -> Option<LeaderEpoch> {
        self.partition.led_epoch().filter(|epoch| self.partition.leads_in(*epoch))
    }

    /// An answer that waits for the log to be committed up to and with `after`, which was written in this epoch.
    pub(super) fn told<T>(&self, response: T, epoch: LeaderEpoch, after: Option<Offset>) -> Told<T> {
        Told { response, committed: after.and_then(|last| self.partition.when_committed(epoch, last)) }
    }
}

/// An answer, and what it waits for.
pub(super) struct Told<T> {
    response: T,
    committed: Option<oneshot::Receiver<Result<(), PartitionError>>>,
}

impl<T> Told<T> {
    async fn committed(self) -> Result<T, ErrorCode> {
        let Some(committed) = self.committed else { return Ok(self.response) };
        match timeout(Duration::from_millis(COORDINATOR_COMMIT_MS_MAX), committed).await {
            Ok(Ok(Ok(()))) => Ok(self.response),
            Ok(_) => Err(ErrorCode::NotCoordinator),
            Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
        }
    }
}
