//! Aborts a running admin request as soon as its sender loses the credentials or permission that it needs.
//!
//! The request body is guarded too. Otherwise a sender could start a request, wait until the port is locked or the
//! permission is revoked, and only then send the body. So is the handler, which can wait in a queue for seconds.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Frame, SizeHint};
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::sleep;
use tonic::Status;

use super::caller::Caller;
use super::credentials::Claim;
use super::gate::AdminGate;
use super::permissions::Access;
use crate::base::executor::BoxFuture;
use crate::base::ledger::Charge;
use crate::metadata::Image;
use crate::metadata::acls::Operation;

/// How often an open admin stream is authenticated again, which ends it once its token has expired. A change to the
/// metadata triggers a check immediately.
const ADMIN_STREAM_RECHECK: Duration = Duration::from_secs(1);

/// The state needed to authenticate and authorize an admin request again while it is running.
#[derive(Clone)]
pub(super) struct Recheck {
    gate: Arc<AdminGate>,
    claim: Arc<Claim>,
    access: Access,
    lock: watch::Receiver<bool>,
    images: Option<watch::Receiver<Arc<Image>>>,
    /// Whether the first check of the request found its sender to be subject to ACLs. `None` before that check.
    is_restricted: Option<bool>,
}

impl Recheck {
    pub fn new(gate: Arc<AdminGate>, claim: Claim, access: Access) -> Self {
        let lock = gate.security.watch_admin_lock();
        let images = gate.images().cloned();
        Self { gate, claim: Arc::new(claim), access, lock, images, is_restricted: None }
    }

    pub async fn admit(&mut self) -> Result<Caller, Status> {
        // Mark the changes as seen before the check, so that a change during the check triggers another one.
        self.ignore_past_changes();
        let caller = self.gate.admit(&self.claim, self.access).await?;

        if self.is_restricted.is_none() {
            self.gate.list_if_anonymous(&self.claim, self.access);
        }

        // An anonymous client is still welcome after the lock, so its request continues.
        if caller.is_anonymous_client() {
            self.is_restricted = Some(true);
        }

        // A handler that started on an open port has a `Caller` who may do everything. Valid credentials cannot
        // restrict that handler afterwards, so the request must start again.
        let is_restricted = caller.authorizer.is_some();
        if !*self.is_restricted.get_or_insert(is_restricted) && is_restricted {
            return Err(Status::unauthenticated("the admin port was locked during the request; send it again"));
        }
        Ok(caller)
    }

    /// Returns whether the request needs a permission to change the cluster, such as its users or ACLs.
    pub fn changes_cluster(&self) -> bool {
        matches!(self.access, Access::Cluster(Operation::Alter | Operation::AlterConfigs))
    }

    pub fn claim(&self) -> &Claim {
        &self.claim
    }

    /// Runs the handler of an admitted request. Cancels it, or withholds its result, if the caller loses access.
    ///
    /// A change of the cluster is exempt, because it may revoke its own caller's access and must still report success.
    /// Such a request is checked against the active controller's metadata just before it runs.
    pub async fn supervise<T>(&mut self, handler: impl Future<Output = T>) -> Result<T, Status> {
        if self.changes_cluster() {
            return Ok(handler.await);
        }
        let cancelled = |status: Status| {
            let message = format!("the request was cancelled, but may have taken effect: {}", status.message());
            Status::new(status.code(), message)
        };

        // The handler keeps running during a check, because it may hold a lock or a turn that others wait for.
        let output = tokio::select! {
            biased;
            status = self.clone().wait_for_revocation() => return Err(cancelled(status)),
            output = handler => output,
        };

        // The handler may have finished before the check that a change has triggered.
        if self.has_missed_changes() {
            self.admit().await.map_err(cancelled)?;
        }
        Ok(output)
    }

    async fn wait_for_revocation(mut self) -> Status {
        loop {
            let checked = async move { self.wait_for_change().await?.check().await };
            match checked.await {
                Ok(recheck) => self = recheck,
                Err(status) => return status,
            }
        }
    }

    fn has_missed_changes(&self) -> bool {
        let images = self.images.as_ref().filter(|_| self.is_restricted == Some(true));
        self.lock.has_changed().unwrap_or(true) || images.is_some_and(|images| images.has_changed().unwrap_or(true))
    }

    fn ignore_past_changes(&mut self) {
        self.lock.mark_unchanged();
        self.images.iter_mut().for_each(watch::Receiver::mark_unchanged);
    }

    pub fn guard_request(self, body: Body) -> Body {
        let step = Some(self.wait_for_change());
        Body::new(GuardedBody { body, is_response: false, is_checking: false, step, _call: None })
    }

    /// Wraps a response body so that it ends with an error if the caller loses access while it is being sent. The
    /// body holds `call` until it is dropped.
    pub fn guard_response(mut self, body: Body, call: Option<Charge>) -> Body {
        // A request that revokes its own caller's access must still report success.
        if self.changes_cluster() {
            self.ignore_past_changes();
        }
        let step = Some(self.wait_for_change());
        Body::new(GuardedBody { body, is_response: true, is_checking: false, step, _call: call })
    }

    fn wait_for_change(mut self) -> Step {
        let timer = sleep(ADMIN_STREAM_RECHECK);
        // Without `unconstrained`, tokio may report no change merely because the task has run for long enough.
        Box::pin(unconstrained(async move {
            // While the port is open, the metadata cannot change the outcome.
            let images = self.images.as_mut().filter(|_| self.is_restricted == Some(true));
            let image_change = async {
                let Some(images) = images else { return pending().await };
                images.changed().await
            };
            tokio::select! {
                biased;
                Ok(()) = self.lock.changed() => {}
                Ok(()) = image_change => {}
                () = timer => {}
            }
            Ok(self)
        }))
    }

    fn check(mut self) -> Step {
        Box::pin(async move {
            self.admit().await?;
            Ok(self)
        })
    }
}

type Step = BoxFuture<'static, Result<Recheck, Status>>;

/// An HTTP body that checks the caller's access again periodically, and whenever the security state changes. It yields
/// no data during a check, and ends with an error if the check fails.
struct GuardedBody {
    body: Body,
    is_response: bool,
    is_checking: bool,
    /// The running access check, or the wait for the next one. `None` once a check has failed.
    step: Option<Step>,
    /// A response's place in the limit on open calls.
    _call: Option<Charge>,
}

impl HttpBody for GuardedBody {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        // Poll the check before the body, so that no frame passes between a change and the check that it triggers.
        while let Some(step) = &mut self.step {
            match step.as_mut().poll(cx) {
                Poll::Pending if self.is_checking => return Poll::Pending,
                Poll::Pending => return Pin::new(&mut self.body).poll_frame(cx).map_err(Into::into),
                Poll::Ready(Ok(recheck)) => {
                    self.is_checking = !self.is_checking;
                    self.step = Some(if self.is_checking { recheck.check() } else { recheck.wait_for_change() });
                }
                Poll::Ready(Err(status)) => {
                    self.step = None;
                    // The headers of a response have already been sent, so its gRPC status must go into the trailers.
                    let mut trailers = HeaderMap::new();
                    let has_trailers = self.is_response && status.add_header(&mut trailers).is_ok();
                    return Poll::Ready(Some(if has_trailers {
                        Ok(Frame::trailers(trailers))
                    } else {
                        Err(status.into())
                    }));
                }
            }
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
