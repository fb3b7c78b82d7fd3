//! Handles requests on the leader of `_schemas`.
//!
//! A response is sent only once all records that it depends on are committed. A response that denies a schema, subject
//! or version also needs proof that this broker still leads, because a newer leader may have acknowledged it. So does
//! a write that succeeds without a change, because a newer leader may have deleted the schema whose id it returns.
//!
//! A mirrored topic takes no record that could be such a proof, so the controller confirms this broker's metadata
//! instead. The same goes for a read while there is no topic. Only a write creates it, and only if no mirror selects
//! it. A local topic would keep the source's schemas out, and give the ids in copied records to other schemas.

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::limits::{MAX_REGISTRY_BUFFERED_BYTES, REGISTRY_REQUEST_OVERHEAD_BYTES};
use super::{access, catch_panic, codes, too_many_requests};
use crate::base::fair_queue::{FairQueue, Turn};
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex};
use crate::broker::{Broker, RegistryAppendError, RegistrySnapshot, Shard, SubmitError};
use crate::config::internal_topics::SCHEMAS;
use crate::controller::RejectionCode;
use crate::coordinator::name_matcher::NameMatcher;
use crate::coordinator::registry::{Outcome, Registry, RegistryEvent, Request, RequestKind, Response};
use crate::coordinator::{AppendError, LogRecord};
use crate::grpc::peer::RestRequest;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, PartitionWriter};
use crate::partition::PartitionError;
use crate::schema::Budget;
use crate::security::Principal;
use crate::server::http_auth::{Caller, Limiter};
use crate::server::lazy_reactor::LazyReactor;
use crate::server::security::NodeSecurity;

/// A request for the leader.
#[expect(clippy::large_enum_variant, reason = "an operation is created once and then borrowed")]
pub(super) enum Operation {
    /// A REST request, as it was received and after routing.
    Rest { rest: RestRequest, request: Request, caller: Caller },
    /// A check whether a live version of the subject has the id. The response has the status 200 or 404.
    HasId { subject: String, id: i32 },
    /// Records from a backup, which are appended only if the log still ends at `expected_end`. The body of a response
    /// with the status 200 is the new end.
    Restore { expected_end: Offset, records: Vec<LogRecord> },
}

impl Operation {
    fn kind(&self) -> RequestKind {
        match self {
            Self::Rest { request, .. } => request.kind(),
            Self::HasId { .. } => RequestKind::Read,
            Self::Restore { .. } => RequestKind::Write,
        }
    }
}

/// The reason why an attempt produced no response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Failure {
    /// The request has changed nothing, so it can be sent again.
    NotApplied,
    /// The request's records may or may not be committed.
    UnknownOutcome,
}

/// The part of the service that handles requests while this broker leads `_schemas`.
pub(super) struct Leader {
    pub broker: Broker,
    pub security: NodeSecurity,
    reactor: Arc<LazyReactor>,
    /// Reads and writes have separate workers, so that a slow registration does not delay reads.
    reader: LazyReactor,
    writer: LazyReactor,
    reads: Arc<FairQueue<Principal>>,
    /// A write has its turn from its snapshot until its append, so that the state cannot change in between.
    writes: Arc<FairQueue<Principal>>,
    /// The bytes of the requests in progress, which bound the workers' queues.
    pending: Limiter,
}

impl Leader {
    pub fn new(broker: Broker, security: NodeSecurity, reactor: Arc<LazyReactor>) -> Self {
        Self {
            reader: LazyReactor::background(broker.world(), "registry-read"),
            writer: LazyReactor::background(broker.world(), "registry-write"),
            reads: Arc::new(FairQueue::new(1)),
            writes: Arc::new(FairQueue::new(1)),
            pending: Limiter::new("bytes_of_requests", MAX_REGISTRY_BUFFERED_BYTES),
            broker,
            security,
            reactor,
        }
    }

    /// Handles a request if this broker leads in `epoch`. A request that was delayed on its way thus cannot take effect
    /// after its sender has retried it in a later epoch. There is no epoch if the sender knows no topic.
    pub async fn execute(&self, operation: &Operation, epoch: Option<LeaderEpoch>) -> Result<Response, Failure> {
        let Some(epoch) = epoch else { return Box::pin(self.execute_without_topic(operation)).await };
        let shard = self.broker.coordinators().registry_shard().ok_or(Failure::NotApplied)?;
        if shard.check_writable().is_err() {
            return Box::pin(self.execute_on_copy(&shard, epoch, operation)).await;
        }
        match operation {
            Operation::Rest { rest, request, caller } => {
                let Ok(_permit) = self.pending.try_acquire_many(&caller.principal, count_bytes(rest)) else {
                    return Ok(too_many_requests());
                };
                match request.kind() {
                    RequestKind::Write => self.write(&shard, epoch, request, caller).await,
                    _ => self.read(&shard, epoch, request, caller).await,
                }
            }
            Operation::HasId { subject, id } => {
                let snapshot = shard.snapshot(epoch).await.ok_or(Failure::NotApplied)?;
                let response = check_id(&snapshot.registry, subject, *id);
                confirm(&shard, &snapshot, RequestKind::Read, response).await
            }
            Operation::Restore { expected_end, records } => self.restore(&shard, epoch, *expected_end, records).await,
        }
    }

    /// Handles a read with an empty registry, and creates the topic for a write unless a mirror may still copy it.
    async fn execute_without_topic(&self, operation: &Operation) -> Result<Response, Failure> {
        // This broker may have missed the creation of the topic, or the creation or promotion of a mirror.
        if !self.broker.sync_metadata_together().await {
            return Err(Failure::NotApplied);
        }
        let image = self.broker.image();
        if image.topics().named(SCHEMAS.name).is_some() {
            return Err(Failure::NotApplied);
        }

        // An earlier topic may still have the schemas. The controller then rejects a new one, with a hint.
        let can_be_restored = image.restorable().named(SCHEMAS.name).next().is_some();
        if can_be_restored || image.find_internal_stray(SCHEMAS.name).is_some() {
            return self.create_topic().await;
        }
        if matches!(operation.kind(), RequestKind::Write) {
            let Some(mirror) = find_selecting_mirror(&image) else { return self.create_topic().await };

            // As on a copy, a request that is not authorized, is invalid or changes nothing gets its usual response.
            let Outcome { response, records, .. } = self.decide_read_only(&Registry::default(), operation).await;
            if records.is_empty() {
                return Ok(response);
            }
            let message = format!(
                "the registry is read-only, because mirror {0} selects the topic _schemas: make the change at the \
                 source, promote the mirror, or exclude the topic with `dohle mirror alter {0} --exclude-topics`",
                mirror.name
            );
            return Ok(Response::error(codes::NOT_PERMITTED, &message));
        }
        drop(image);
        Ok(self.decide_read_only(&Registry::default(), operation).await.response)
    }

    /// Handles a request while the topic belongs to a mirror. A write succeeds if it changes nothing, so a serializer
    /// can still register a schema that has been copied.
    async fn execute_on_copy(
        &self,
        shard: &Shard<Registry>,
        epoch: LeaderEpoch,
        operation: &Operation,
    ) -> Result<Response, Failure> {
        let registry = shard.copied_state(epoch).ok_or(Failure::NotApplied)?;
        let Outcome { response, records, .. } = self.decide_read_only(&registry, operation).await;
        if records.is_empty() && !needs_proof(operation.kind(), &response) {
            return Ok(response);
        }

        // This broker may have missed a promotion or an election.
        if !self.broker.sync_metadata_together().await || shard.copied_state(epoch).is_none() {
            return Err(Failure::NotApplied);
        }
        match shard.check_writable() {
            Err(_) if records.is_empty() => Ok(response),
            Err(error @ PartitionError::Mirrored { .. }) => {
                Ok(Response::error(codes::NOT_PERMITTED, &format!("cannot change the topic _schemas: {error}")))
            }
            // The promotion has begun, so a retry will find the registry active.
            _ => Err(Failure::NotApplied),
        }
    }

    /// Runs a request on a state to which its records will not be applied.
    async fn decide_read_only(&self, registry: &Registry, operation: &Operation) -> Outcome {
        let (rest, request, caller) = match operation {
            Operation::Rest { rest, request, caller } => (rest, request, caller),
            Operation::HasId { subject, id } => return check_id(registry, subject, *id).into(),
            Operation::Restore { .. } => {
                return Response::error(codes::NOT_PERMITTED, "the topic _schemas belongs to a mirror").into();
            }
        };
        let Ok(_permit) = self.pending.try_acquire_many(&caller.principal, count_bytes(rest)) else {
            return too_many_requests().into();
        };
        let queue = if matches!(request.kind(), RequestKind::Write) { &self.writes } else { &self.reads };
        let turn = Arc::new(queue.wait_for_turn(&caller.principal).await);
        self.decide(registry, request, caller, Some(turn)).await
    }

    /// Creates the topic, after which the request must be sent again. Responds only if an operator has to act first.
    async fn create_topic(&self) -> Result<Response, Failure> {
        if self.broker.image().has_schema_registry()
            && let Err(error) = self.broker.coordinators().ensure_internal_topic(&SCHEMAS).await
        {
            warn!(event = "registry.topic_creation_failed", %error, "failed to create the schema registry's topic");
            if let SubmitError::Rejected(rejection) = error
                && rejection.code == RejectionCode::PolicyViolation
            {
                return Ok(Response::error(codes::STORE_ERROR, &rejection.message));
            }
        }
        Err(Failure::NotApplied)
    }

    async fn read(
        &self,
        shard: &Shard<Registry>,
        epoch: LeaderEpoch,
        request: &Request,
        caller: &Caller,
    ) -> Result<Response, Failure> {
        let snapshot = shard.snapshot(epoch).await.ok_or(Failure::NotApplied)?;
        // Waiting first keeps large responses from accumulating while commits are stalled.
        if !shard.commit(&snapshot).await {
            return Err(Failure::NotApplied);
        }
        let is_quick = access::is_quick_lookup(&snapshot.registry, request, caller, &self.broker.image());
        let turn = match is_quick {
            true => None,
            false => Some(Arc::new(self.reads.wait_for_turn(&caller.principal).await)),
        };
        let outcome = self.decide(&snapshot.registry, request, caller, turn).await;
        confirm(shard, &snapshot, request.kind(), outcome.response).await
    }

    async fn write(
        &self,
        shard: &Arc<Shard<Registry>>,
        epoch: LeaderEpoch,
        request: &Request,
        caller: &Caller,
    ) -> Result<Response, Failure> {
        let turn = Arc::new(self.writes.wait_for_turn(&caller.principal).await);
        let snapshot = shard.snapshot(epoch).await.ok_or(Failure::NotApplied)?;
        let snapshot = self.skip_uncopied_ids(shard, snapshot).ok_or(Failure::NotApplied)?;
        let Outcome { response, records, event } =
            self.decide(&snapshot.registry, request, caller, Some(Arc::clone(&turn))).await;
        if records.is_empty() {
            drop(turn);
            return confirm(shard, &snapshot, request.kind(), response).await;
        }
        let snapshot = match shard.append(&snapshot, &records) {
            Ok(snapshot) => snapshot,
            Err(RegistryAppendError::Rejected(AppendError::TooLarge)) => {
                let message = "the schema's record exceeds max.message.bytes of the topic _schemas";
                return Ok(Response::error(codes::SCHEMA_TOO_LARGE, message));
            }
            Err(RegistryAppendError::Rejected(_)) => return Err(Failure::NotApplied),
            Err(RegistryAppendError::Incomplete) => return Err(Failure::UnknownOutcome),
        };
        drop(turn);
        // A separate task waits for the commit, so that the change is logged even if the client disconnects.
        let shard = Arc::clone(shard);
        let principal = caller.principal.clone();
        let (sender, committed) = oneshot::channel();
        let commit = move || async move {
            if shard.commit(&snapshot).await {
                event.into_iter().for_each(|event| log_event(event, &principal));
                let _ = sender.send(());
            }
        };
        self.reactor.spawn(commit).await;
        committed.await.map(|()| response).map_err(|_| Failure::UnknownOutcome)
    }

    /// Skips ids if a promotion has ordered that. Returns the new state, or `None` if the request must be retried.
    fn skip_uncopied_ids(&self, shard: &Shard<Registry>, snapshot: RegistrySnapshot) -> Option<RegistrySnapshot> {
        // The partition learns of a promotion before the broker publishes the image that has the order.
        let image = self.broker.image();
        let topic = image.topics().named(SCHEMAS.name)?;
        let index = PartitionIndex(0);
        let is_promoted = image.mirrors().writer(topic.id, index) == PartitionWriter::Clients;
        if !is_promoted || topic.partition(index)?.state.leader_epoch < snapshot.epoch {
            return None;
        }
        match image.cluster().schema_id_skip.and_then(|token| snapshot.registry.skip_record(token)) {
            Some(record) => shard.append(&snapshot, &[record]).ok(),
            None => Some(snapshot),
        }
    }

    /// Appends records from a backup. The sender has compared them with the log, so that must not have grown since.
    async fn restore(
        &self,
        shard: &Shard<Registry>,
        epoch: LeaderEpoch,
        expected_end: Offset,
        records: &[LogRecord],
    ) -> Result<Response, Failure> {
        let turn = self.writes.wait_for_turn(&Principal::anonymous()).await;
        let snapshot = shard.snapshot(epoch).await.ok_or(Failure::NotApplied)?;
        if snapshot.end != expected_end {
            return Ok(Response::error(codes::LOG_CHANGED, "the topic _schemas has just changed"));
        }
        let snapshot = match shard.append(&snapshot, records) {
            Ok(snapshot) => snapshot,
            Err(RegistryAppendError::Rejected(AppendError::TooLarge)) => {
                let message = "a record exceeds max.message.bytes of the topic _schemas";
                return Ok(Response::error(codes::SCHEMA_TOO_LARGE, message));
            }
            Err(RegistryAppendError::Rejected(_)) => return Err(Failure::NotApplied),
            Err(RegistryAppendError::Incomplete) => return Err(Failure::UnknownOutcome),
        };
        drop(turn);
        if !shard.commit(&snapshot).await {
            return Err(Failure::UnknownOutcome);
        }
        Ok(Response { status: 200, body: snapshot.end.to_string().into() })
    }

    /// Runs the state machine on a snapshot. A request without a turn must be cheap, because it gets no worker.
    async fn decide(
        &self,
        registry: &Registry,
        request: &Request,
        caller: &Caller,
        turn: Option<Arc<Turn>>,
    ) -> Outcome {
        let (worker, queue) = match request.kind() {
            RequestKind::Write => (&self.writer, &self.writes),
            _ => (&self.reader, &self.reads),
        };
        let image = self.broker.image();
        let now = self.broker.world().clock.now();
        let registry = registry.clone();
        let request = request.clone();
        let caller = caller.clone();
        let handle =
            move |caller: &Caller, budget: Budget| access::handle(&registry, &request, now.0, caller, &image, budget);
        let result = match turn {
            None => Ok(catch_panic(async move { handle(&caller, Budget::default()) }).await),
            Some(turn) => {
                let executor = Arc::clone(&self.broker.world().executor);
                let queue = Arc::clone(queue);
                let job = move || async move {
                    // A job that has started cannot be cancelled, so it keeps the turn even if its caller has gone.
                    let _turn = turn;
                    let started = executor.thread_cpu_time();
                    let clock = Arc::clone(&executor);
                    let mut budget = Budget::default();
                    budget.start_job(move || clock.thread_cpu_time());
                    let outcome = catch_panic(async { handle(&caller, budget) }).await;
                    queue.charge(&caller.principal, executor.thread_cpu_time().saturating_sub(started));
                    Ok(outcome)
                };
                worker.call(job).await
            }
        };
        let result = result.unwrap_or_else(|status| Err(Response::error(codes::UNAVAILABLE, status.message())));
        result.unwrap_or_else(|response| Outcome { response, records: Vec::new(), event: None })
    }
}

/// Returns a mirror that would copy `_schemas` if it found that topic at its source.
fn find_selecting_mirror(image: &Image) -> Option<&Mirror> {
    let mirrors = image.mirrors();
    let mut copying = mirrors.iter().filter(|mirror| !mirrors.was_promoted(mirror.id, SCHEMAS.name));
    copying.find(|mirror| NameMatcher::new(&mirror.spec.topics).is_ok_and(|matcher| matcher.matches(SCHEMAS.name)))
}

/// Holds back the response to a request that appended nothing, until it is safe to send.
async fn confirm(
    shard: &Shard<Registry>,
    snapshot: &RegistrySnapshot,
    kind: RequestKind,
    response: Response,
) -> Result<Response, Failure> {
    let needs_leadership = needs_proof(kind, &response);
    let is_safe = shard.commit(snapshot).await && (!needs_leadership || shard.confirm_leadership(snapshot).await);
    is_safe.then_some(response).ok_or(Failure::NotApplied)
}

/// Returns whether only the current leader may send this response to a request that appended nothing.
fn needs_proof(kind: RequestKind, response: &Response) -> bool {
    let is_acknowledgement = matches!(kind, RequestKind::Write) && response.status == 200;
    is_acknowledgement || is_not_found(response)
}

fn check_id(registry: &Registry, subject: &str, id: i32) -> Response {
    match registry.subject_has_id(subject, id) {
        true => Response { status: 200, body: Bytes::new() },
        false => Response::error(codes::ID_NOT_FOUND, "the subject has no version with this id"),
    }
}

/// Returns the memory that a request holds while it is in progress.
fn count_bytes(rest: &RestRequest) -> usize {
    REGISTRY_REQUEST_OVERHEAD_BYTES + rest.target.len() + rest.body.len()
}

/// Returns whether the response says that a subject (40401), version (40402) or schema (40403) does not exist.
fn is_not_found(response: &Response) -> bool {
    #[derive(Deserialize)]
    struct ErrorBody {
        error_code: u32,
    }
    let code = || serde_json::from_slice::<ErrorBody>(&response.body).map(|body| body.error_code);
    response.status == 404 && matches!(code(), Ok(40401..=40403))
}

fn log_event(event: RegistryEvent, principal: &Principal) {
    match event {
        RegistryEvent::Registered { subject, version, id } => {
            info!(event = "registry.schema_registered", subject, version, id, %principal, "registered a schema");
        }
        RegistryEvent::Deleted { subject, versions, is_permanent } => info!(
            event = "registry.versions_deleted",
            subject,
            ?versions,
            is_permanent,
            %principal,
            "deleted versions of a subject"
        ),
        RegistryEvent::Configured { subject, setting, value } => info!(
            event = "registry.setting_changed",
            subject,
            setting,
            value,
            %principal,
            "changed the configuration or mode of the schema registry"
        ),
    }
}
