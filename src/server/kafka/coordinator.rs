//! Routes requests to the group and transaction coordinators.
//!
//! A request is submitted before its handler returns a future, because a connection polls only its first pending
//! response. Otherwise a pipelined request such as LeaveGroup or EndTxn would be lost if the connection closed.

use std::future::{Future, ready};
use std::sync::Arc;

use futures_util::TryFutureExt;
use futures_util::future::{Either, join_all};

use super::auth::{Operation, Permission, Resource, ResourceType};
use super::lock_time::{CallKind, LockTimer};
use super::request::context::RequestContext;
use super::shared_bytes::SharedBytes;
use crate::base::ids::{ProducerEpoch, ProducerId};
use crate::base::ledger::Owner;
use crate::broker::{HostedCoordinator, Shard};
use crate::coordinator::group::{Env, GroupCoordinatorShard, GroupResponse};
use crate::coordinator::transaction::{self, TxnCoordinatorShard};
use crate::coordinator::{Reply, RequestId};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::mirrors::Mirrors;

/// The number of groups or transactions of one request that may wait for their coordinators at once. It exceeds one
/// step (`base/steps.rs`), so that a short list is submitted before its handler returns.
pub(crate) const MAX_COORDINATOR_CALLS: usize = 256;

/// The error for a group or transaction that was skipped, because the earlier ones of its request waited for too long.
/// It means that nothing has changed, and that the client should try again at the same broker.
pub(crate) const SKIPPED: ErrorCode = ErrorCode::CoordinatorLoadInProgress;

impl RequestContext {
    /// Returns the owner that is charged for the state which this request leaves in a coordinator.
    pub(crate) fn state_owner(&self) -> Owner {
        self.listener_context().security.authorizer.owner(self.client.principal())
    }

    /// Returns the timer that charges the client for one call into a coordinator.
    pub(super) fn lock_timer(&self, group: Option<&str>) -> LockTimer {
        self.listener_context().lock_time.timer(self.client.owner(), CallKind::new(self.header.api, group))
    }

    /// Wraps `act`, so that the client is charged for the state that it creates, and for the time that this takes.
    pub(crate) fn charge_client<T, F>(
        &self,
        group: &str,
        act: F,
    ) -> impl FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<T> + Send + 'static + use<T, F>
    where
        T: 'static,
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<T> + Send + 'static,
    {
        let owner = self.state_owner();
        let timer = self.lock_timer(Some(group));
        move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>| {
            env.owner = owner;
            timer.measure(|| act(groups, env))
        }
    }

    /// Runs `act` on the group's coordinator. The future resolves once the result is committed.
    pub(crate) fn call_group<T, F>(&self, group: &str, act: F) -> impl Future<Output = Result<T, ErrorCode>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<T> + Send + 'static,
    {
        ready(self.group_coordinator(group).map(|shard| shard.submit(self.charge_client(group, act)))).try_flatten()
    }

    /// Like `call_group`, for a request that is refused while a mirror holds the group.
    ///
    /// Applications start right after a promotion, which this broker may not know yet. A rejection is fatal to them, so
    /// it becomes a retriable error unless the controller confirms the metadata on which it rests.
    pub(crate) fn call_group_confirming<T, F>(
        &self,
        group: &str,
        is_rejection: fn(&T) -> bool,
        act: F,
    ) -> impl Future<Output = Result<T, ErrorCode>> + use<T, F>
    where
        T: Send + 'static,
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<T> + Send + 'static,
    {
        let call = self.call_group(group, move |groups, env| {
            let Reply { response, after } = act(groups, env);
            let mirrors = env.image.mirrors();
            let used = (!mirrors.is_empty() && is_rejection(&response)).then(|| mirrors.clone());
            Reply { response: (response, used), after }
        });
        let broker = self.listener_context().raw_broker().clone();
        call.and_then(move |(response, used): (T, Option<Mirrors>)| async move {
            let Some(used) = used else { return Ok(response) };
            let is_current = Box::pin(broker.sync_metadata_together()).await;
            let is_confirmed = is_current && broker.image().mirrors().is_same(&used);
            if is_confirmed { Ok(response) } else { Err(ErrorCode::CoordinatorLoadInProgress) }
        })
    }

    /// Like `call_group`, for a reply that holds data of the group. That data counts as memory of the request.
    ///
    /// One request can query many large groups, so each query waits while its principal is paused (`lock_time.rs`).
    /// Later requests may overtake it then, so `act` must change nothing that they could observe.
    pub(crate) fn query_group<T, F>(
        &self,
        group: &str,
        act: F,
    ) -> impl Future<Output = Result<T, ErrorCode>> + use<T, F>
    where
        T: SharedBytes + Send + 'static,
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>) -> Reply<T> + Send + 'static,
    {
        let executor = Arc::clone(&self.listener_context().world().executor);
        let query = self.charge_client(group, move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>| {
            let reply = act(groups, env);
            executor.adopt_bytes(reply.response.shared_bytes() as i64);
            reply
        });
        let kind = CallKind::new(self.header.api, Some(group));
        let submitted = self.group_coordinator(group).map(|shard| {
            let lock_time = &self.listener_context().lock_time;
            if lock_time.find_pause_end(self.client.owner(), kind).is_none() {
                return Either::Left(shard.submit(query));
            }
            let lock_time = Arc::clone(lock_time);
            let owner = self.client.owner().clone();
            Either::Right(Box::pin(async move {
                lock_time.wait(&owner, kind).await;
                shard.submit(query).await
            }))
        });
        ready(submitted).try_flatten()
    }

    /// Like `call_group`, but the coordinator may respond later, for example when a rebalance completes.
    pub(crate) fn call_group_deferred<F>(
        &self,
        group: &str,
        act: F,
    ) -> impl Future<Output = Result<GroupResponse, ErrorCode>> + use<F>
    where
        F: FnOnce(&mut GroupCoordinatorShard, &mut Env<'_>, RequestId) + Send + 'static,
    {
        let owner = self.state_owner();
        let timer = self.lock_timer(Some(group));
        let act = move |groups: &mut GroupCoordinatorShard, env: &mut Env<'_>, request: RequestId| {
            env.owner = owner;
            timer.measure(|| act(groups, env, request));
        };
        let memory = self.client.memory.clone();
        let charge = move |response: &GroupResponse| memory.charge_pending(response.shared_bytes());
        ready(self.group_coordinator(group).map(|shard| shard.submit_charged(act, charge))).try_flatten()
    }

    pub(crate) fn group_coordinator(&self, group: &str) -> Result<Arc<Shard<GroupCoordinatorShard>>, ErrorCode> {
        self.authorize_group(group)?;
        self.listener_context().raw_broker().coordinators().shard(group)
    }

    /// Checks the API's permission on a group, and the length of its id. A handler that also checks topics must call
    /// this first.
    pub(crate) fn authorize_group(&self, group: &str) -> Result<(), ErrorCode> {
        self.authorize_one(Resource::Group(group)).map_err(|error| error.code)?;
        self.check_group_id_length(group)
    }

    /// Returns whether the producer id is known to belong to the transactional id, or need not be checked.
    pub(crate) fn is_producer_confirmed(&self, transactional_id: &Text, producer: ProducerId) -> bool {
        let is_same = |(known, id): &(ProducerId, Text)| *known == producer && id == transactional_id;
        !self.access().is_enforced() || self.client.confirmed_producer.borrow().as_ref().is_some_and(is_same)
    }

    /// Checks with the coordinator that a producer id belongs to the transactional id that the client may use.
    ///
    /// A partition verifies only the first batch of a transaction. Without this check, a client could therefore write
    /// into the open transaction of another producer, whose id it can read from the log. Producer ids are never reused,
    /// so a connection needs only one check.
    pub(crate) async fn confirm_producer(
        &self,
        transactional_id: &Text,
        producer: ProducerId,
        epoch: ProducerEpoch,
    ) -> Result<(), ErrorCode> {
        if !self.is_producer_confirmed(transactional_id, producer) {
            let transactions = self.listener_context().raw_broker().transactions();
            transactions.verify_producer(self.client.owner(), transactional_id, producer, epoch).await?;
            self.client.confirmed_producer.replace(Some((producer, transactional_id.detached())));
        }
        Ok(())
    }

    /// Returns the client's address in Java's format, with a leading slash, as Kafka's tools display it.
    pub(crate) fn client_host(&self) -> String {
        format!("/{}", self.client.address.ip().to_canonical())
    }

    /// Runs `act` on the coordinator of a transactional id. The response may be delayed until the transaction ends.
    pub(crate) fn call_txn_coordinator<F>(
        &self,
        transactional_id: &str,
        act: F,
    ) -> impl Future<Output = Result<transaction::TxnResponse, ErrorCode>> + use<F>
    where
        F: FnOnce(&mut TxnCoordinatorShard, &mut transaction::Env<'_>, RequestId) + Send + 'static,
    {
        let owner = self.state_owner();
        let timer = self.lock_timer(None);
        let act = move |transactions: &mut TxnCoordinatorShard, env: &mut transaction::Env<'_>, request: RequestId| {
            env.owner = owner;
            timer.measure(|| act(transactions, env, request));
        };
        ready(self.txn_coordinator(transactional_id, TXN_WRITE).map(|shard| shard.submit_deferred(act))).try_flatten()
    }

    /// Records that the client is about to get a response, after which it may end its transaction.
    pub(crate) fn record_txn_response(&self) {
        self.client.txn_response_at.set(self.listener_context().raw_broker().now());
    }

    /// Returns the coordinator of a transactional id, after checking that the client has `permission` on that id.
    pub(crate) fn txn_coordinator(
        &self,
        transactional_id: &str,
        permission: Permission,
    ) -> Result<Arc<Shard<TxnCoordinatorShard>>, ErrorCode> {
        self.authorize_one_with(permission, Resource::TransactionalId(transactional_id)).map_err(|error| error.code)?;
        self.check_transactional_id_length(transactional_id)?;
        self.listener_context().raw_broker().coordinators().shard(transactional_id)
    }

    /// Runs `list` on every local coordinator of type `C`. Returns the visible items and the first error, if any.
    pub(crate) async fn list_coordinators<C: HostedCoordinator, T, F: Future<Output = Result<Vec<T>, ErrorCode>>>(
        &self,
        list: impl Fn(Arc<Shard<C>>) -> F,
        is_visible: impl Fn(&T) -> bool,
    ) -> (Vec<T>, ErrorCode) {
        let shards = self.listener_context().raw_broker().coordinators().led_shards::<C>();
        let listed = join_all(shards.into_iter().map(list)).await;
        let error = listed.iter().find_map(|it| it.as_ref().err().copied()).unwrap_or(ErrorCode::None);
        (listed.into_iter().flatten().flatten().filter(is_visible).collect(), error)
    }
}

/// Write permission on a transactional id. Transactional requests need this in addition to their usual permission.
pub(crate) const TXN_WRITE: Permission = Permission::Required(Operation::Write, ResourceType::TransactionalId);
