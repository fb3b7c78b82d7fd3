//! Records the requests of the registry port that change a subject or a setting in the audit log.

use bytes::Bytes;

use crate::coordinator::registry::{Request, RequestKind};
use crate::grpc::peer::RestRequest;
use crate::metadata::acls::{CLUSTER_NAME, ResourceType};
use crate::server::audit::{Actor, Admission, AuditLog, Category, Outcome, Port, resource_name};
use crate::server::http_auth::Caller;

/// A running change. It is recorded when it is dropped, so a caller that disconnects is recorded too.
pub(super) struct PendingChange {
    log: AuditLog,
    actor: Actor,
    action: &'static str,
    resource: String,
    detail: String,
    /// The HTTP status of the response, once there is one.
    status: Option<u16>,
    _admission: Admission,
}

impl PendingChange {
    /// Waits until the log admits the request. Returns `None` at once if it cannot change anything.
    pub async fn begin(log: &AuditLog, rest: &RestRequest, caller: &Caller) -> Option<Self> {
        if rest.method == "GET" || !log.is_enabled() {
            return None;
        }
        let request = Request::parse(&rest.method, &rest.target, Bytes::new()).ok()?;
        if request.kind() != RequestKind::Write || request.is_dry_run() {
            return None;
        }
        let resource = match request.subject() {
            Some(subject) => resource_name("SUBJECT", subject),
            None => resource_name(ResourceType::Cluster, CLUSTER_NAME),
        };
        let action = request.name();
        let admission = log.admit(&caller.principal, rest.target.len() as u64).await;
        Some(Self {
            log: log.clone(),
            actor: Actor::client(&caller.principal, caller.address.ip(), Port::Registry),
            action,
            resource,
            detail: format!("{} {}", rest.method, rest.target),
            status: None,
            _admission: admission,
        })
    }

    pub fn finish(mut self, status: u16) {
        self.status = Some(status);
    }
}

impl Drop for PendingChange {
    fn drop(&mut self) {
        let outcome = match self.status {
            Some(200..300) => Outcome::Ok,
            Some(401 | 403) => Outcome::Denied,
            Some(400..500) => Outcome::Failed,
            // After a timeout or a failover, the record may still be committed.
            _ => Outcome::Unknown,
        };
        let detail = match self.status.filter(|_| outcome != Outcome::Ok) {
            Some(status) => format!("{}: HTTP {status}", self.detail),
            None => self.detail.clone(),
        };
        self.log.record(self.actor.event(Category::Change, self.action, &self.resource, outcome, &detail));
    }
}
