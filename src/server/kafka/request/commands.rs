//! Ensures that a request which changes metadata is authorized with the current ACLs.
//!
//! Kafka forwards such a request and authorizes it on the controller. Dohle authorizes it on the broker, whose metadata
//! can lag. Two steps give the same result:
//!
//! 1. The broker catches up before it runs the handler, so a permission that was just granted is never missed.
//! 2. The command carries the version of the ACLs, and the controller rejects it if they have changed since. The broker
//!    then starts again at step 1, so a revoked permission is never used, even if step 1 timed out.
//!
//! Neither step is needed for a super user. Step 1 is also skipped while the node has no authorizer.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::api_error::ApiError;
use super::context::{AclCheck, RequestContext};
use crate::base::mutants::Mutant;
use crate::broker::SubmitError;
use crate::controller::{Command, RejectionCode, Reply};
use crate::kafka_wire::ErrorCode;
use crate::metadata::record::RecordOrigin;
use crate::server::kafka::auth::Authorized;
use crate::server::kafka::transport::disconnect::DisconnectReason;

/// How long a node keeps authorizing a request again because the ACLs change before the controller receives it.
const REAUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Upper bound on the timeout that a client may request for an operation that needs the active controller.
const MAX_COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// Converts the timeout in a client's request to the time that the request may wait. A negative timeout counts as zero.
pub(crate) fn client_timeout(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(MAX_COMMAND_TIMEOUT)
}

impl RequestContext {
    /// Runs a request handler that sends a metadata change to the controller, and runs it again if the ACLs changed in
    /// the meantime. Everything that the handler does before it sends the change must be safe to repeat.
    pub(crate) async fn run_with_current_acls<R: Clone, F: Future>(
        self: &Rc<Self>,
        request: R,
        handle: impl Fn(Rc<Self>, R) -> F,
    ) -> F::Output {
        let deadline = Instant::now() + REAUTHORIZATION_TIMEOUT;
        if self.listener_context().security.authorizer.is_enabled() && !self.is_super_user() {
            self.sync_metadata().await;
        }
        loop {
            self.record_acl_version();
            let response = handle(Rc::clone(self), request.clone()).await;
            if self.acl_check.get() != AclCheck::Stale || Instant::now() >= deadline || !self.sync_metadata().await {
                return response;
            }
        }
    }

    /// Records the current version of the ACLs, so that the controller can reject this request's metadata change if the
    /// ACLs change first. Call this before authorizing the request.
    pub(crate) fn record_acl_version(&self) {
        self.acl_check.set(AclCheck::Started(self.listener_context().raw_broker().image().acl_version()));
    }

    /// Submits a command to the active controller. If none is active, waits up to `timeout` for one.
    pub(crate) async fn submit(&self, command: &Command, _: Authorized, timeout: Duration) -> Result<Reply, ApiError> {
        // The request may have waited for the very metadata that ended its login.
        let revoked =
            |reason: DisconnectReason| ApiError::new(ErrorCode::ClusterAuthorizationFailed, reason.to_string());
        self.client.check_login().map_err(revoked)?;

        let broker = self.listener_context().raw_broker();
        let acl_version = match self.acl_check.get() {
            AclCheck::Started(version) => version,
            AclCheck::NotStarted | AclCheck::Stale => broker.image().acl_version(),
        };
        let principal = if Mutant::PrincipalNotForwarded.is_enabled() { "" } else { self.client.principal().as_str() };
        let origin = RecordOrigin {
            principal: principal.to_owned(),
            owner: self.listener_context().security.authorizer.owner(self.client.principal()),
            api: self.header.api.name().to_owned(),
            client_id: self.client_id().to_owned(),
            address: self.client.address.ip().to_canonical().to_string(),
            acl_version: (!self.is_super_user()).then_some(acl_version),
            ..RecordOrigin::default()
        };
        let reply = broker.submit(command, &origin, timeout).await;
        if matches!(&reply, Err(SubmitError::Rejected(rejection)) if rejection.code == RejectionCode::StaleAcls) {
            self.acl_check.set(AclCheck::Stale);
        }
        Ok(reply?)
    }

    fn is_super_user(&self) -> bool {
        self.listener_context().security.authorizer.is_super_user(self.client.principal())
    }
}
