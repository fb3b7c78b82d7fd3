//! The sender of an admin request, which the authentication layer adds to the request's extensions.

use std::net::SocketAddr;

use tonic::{Request, Status};

use super::audit::ResourceResults;
use crate::base::ids::ClusterIdentity;
use crate::base::ledger::Owner;
use crate::base::quote::excerpt;
use crate::grpc::peer::{RelayAccess, RelayHeader};
use crate::metadata::Image;
use crate::metadata::acls::{CLUSTER_NAME, Operation, ResourceType};
use crate::metadata::security::{ANONYMOUS_USER, AclVersion, SecurityStage};
use crate::security::Principal;
use crate::server::audit::Port;
use crate::server::authorizer::NodeAuthorizer;
use crate::server::relay::check_access;
use crate::server::security::NodeSecurity;

/// The sender of an admin request.
#[derive(Clone)]
pub(crate) struct Caller {
    pub principal: Principal,
    pub address: SocketAddr,
    /// Whether the caller has this node's `admin.token`, which makes it a super user.
    pub is_local_operator: bool,
    /// Whether the request is for the registry's port or for `/metrics`, where an audit only reports ACL denials.
    pub(super) follows_client_stages: bool,
    /// The version of the ACLs against which the request was authorized, or `None` if ACLs do not apply to the caller.
    pub acl_version: Option<AclVersion>,
    /// The results that the audit log records for single resources of the request.
    pub results: ResourceResults,
    /// The authorizer that checks the caller's permissions. `None` if the caller may do everything, because it has this
    /// node's `admin.token` or the admin port requires no credentials.
    pub(super) authorizer: Option<NodeAuthorizer>,
}

impl Caller {
    /// Returns the sender of a request. Fails if the request has bypassed the authentication layer.
    pub(crate) fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().cloned();
        caller.ok_or_else(|| Status::unauthenticated("the request has not been authenticated"))
    }

    #[cfg(test)]
    pub(crate) fn local_operator() -> Self {
        let principal = Principal::anonymous();
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        Self {
            principal,
            address,
            is_local_operator: true,
            follows_client_stages: false,
            acl_version: None,
            results: ResourceResults::default(),
            authorizer: None,
        }
    }

    /// Returns the header that identifies the caller in the requests that this node relays to a broker.
    pub(crate) fn relay_header(&self, cluster: ClusterIdentity) -> RelayHeader {
        RelayHeader {
            cluster_id: cluster.encode(),
            user: self.principal.name().to_owned(),
            address: self.address.to_string(),
            access: self.relay_access().into(),
            is_built_in_admin: self.authorizer.as_ref().is_some_and(|it| it.is_built_in_admin(&self.principal)),
            takes_positions: false,
        }
    }

    /// Returns the caller for whom another node has relayed a request, or the reason to reject it.
    pub(crate) fn from_relay_header(
        header: &RelayHeader,
        security: &NodeSecurity,
        image: &Image,
    ) -> Result<Self, &'static str> {
        // A node that has not applied the audit yet takes its callers for those of an open port.
        let is_auditing = security.is_admin_locked() && security.admits_anonymous_clients(image.security_stage());
        let (access, principal) = match header.access() {
            RelayAccess::Open if is_auditing => (RelayAccess::Client, Principal::anonymous()),
            access => (access, Principal::user(&header.user)),
        };

        let stage = security.applied_stage().max(image.security_stage());
        if access != RelayAccess::Client {
            check_access(access, security.is_admin_locked(), security.authorizer.is_enabled())?;
        } else if principal == Principal::anonymous() && stage >= SecurityStage::ClientTlsRequired {
            return Err("the broker requires credentials, but the node that received the request does not");
        }

        let is_restricted = matches!(access, RelayAccess::Acls | RelayAccess::Login | RelayAccess::Client);
        if is_restricted && security.is_rolled_back(image) {
            return Err("the broker's metadata was rolled back, so it may lack ACLs");
        }
        let authorizer = is_restricted.then(|| security.authorizer.for_client(&principal, header.is_built_in_admin));
        Ok(Self {
            principal,
            address: header.address.parse().map_err(|_| "the caller's address is invalid")?,
            is_local_operator: access == RelayAccess::Token,
            follows_client_stages: access == RelayAccess::Client,
            acl_version: None,
            results: ResourceResults::default(),
            authorizer: authorizer.map(|authorizer| authorizer.on_port(Port::Registry)),
        })
    }

    /// Returns how a broker must treat the requests that this node relays for the caller.
    pub(crate) fn relay_access(&self) -> RelayAccess {
        match &self.authorizer {
            Some(authorizer) if self.follows_client_stages && !authorizer.is_enforced() => RelayAccess::Client,
            Some(authorizer) if authorizer.is_enabled() => RelayAccess::Acls,
            Some(_) => RelayAccess::Login,
            None if self.is_local_operator => RelayAccess::Token,
            None => RelayAccess::Open,
        }
    }

    /// Returns the owner to which the caller is charged for its use of shared totals.
    pub(crate) fn owner(&self) -> Owner {
        self.authorizer.as_ref().map_or(Owner::CLUSTER, |authorizer| authorizer.owner(&self.principal))
    }

    /// Returns whether a locked port has admitted the caller without a login.
    pub(super) fn is_anonymous_client(&self) -> bool {
        self.follows_client_stages && self.authorizer.is_some() && self.principal.name() == ANONYMOUS_USER
    }

    /// Returns whether the caller may perform `operation` even if no ACL allows it, because ACLs are only audited.
    pub(crate) fn is_only_audited(&self, operation: Operation, kind: ResourceType) -> bool {
        // Changes to the whole cluster outlast an audit, so they are protected during it, as on the Kafka port.
        let changes_cluster = kind == ResourceType::Cluster && operation != Operation::Describe;
        let is_enforced = self.authorizer.as_ref().is_some_and(NodeAuthorizer::is_enforced);
        self.follows_client_stages && !changes_cluster && !is_enforced
    }

    pub(crate) fn is_super_user(&self) -> bool {
        self.is_local_operator || self.authorizer.as_ref().is_some_and(|it| it.is_super_user(&self.principal))
    }

    pub(super) fn depends_on_acls(&self) -> bool {
        self.authorizer.as_ref().is_some_and(NodeAuthorizer::is_enabled) && !self.is_super_user()
    }

    /// Returns whether the caller has a permission, without logging a denial. Use it to filter results.
    pub(crate) fn may(&self, image: &Image, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.authorizer.as_ref().is_none_or(|authorizer| {
            authorizer.explain(image, &self.principal, self.address.ip(), operation, kind, name).is_allowed()
        })
    }

    pub(crate) fn may_on_cluster(&self, image: &Image, operation: Operation) -> bool {
        self.may(image, operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Fails with PERMISSION_DENIED, and logs the denial, unless the caller may perform `operation` on the resource.
    /// This applies even in audit mode, unless [`Self::is_only_audited`] is true.
    pub(crate) fn require(
        &self,
        image: &Image,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Result<(), Status> {
        let Self { principal, address, authorizer, .. } = self;
        let Some(authorizer) = authorizer else { return Ok(()) };
        if self.is_only_audited(operation, kind) {
            if !self.may(image, operation, kind, name) {
                authorizer.report_denial(principal, address.ip(), operation, kind, name, false);
            }
            return Ok(());
        }
        if authorizer.authorize_strictly(image, principal, address.ip(), operation, kind, name) {
            return Ok(());
        }
        let resource = match kind {
            ResourceType::Cluster => "the cluster".to_owned(),
            _ => format!("{} {}", format!("{kind:?}").to_lowercase(), excerpt(name)),
        };
        Err(Status::permission_denied(format!("{principal} lacks the {operation:?} permission on {resource}")))
    }

    pub(crate) fn require_on_cluster(&self, image: &Image, operation: Operation) -> Result<(), Status> {
        self.require(image, operation, ResourceType::Cluster, CLUSTER_NAME)
    }
}
