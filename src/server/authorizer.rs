//! The authorizer of a node, which its Kafka and admin ports share.
//!
//! `security/authorizer.rs` evaluates the ACLs. This module decides whether the result is enforced, and reports denials
//! (`denials.rs`). The mode follows from `authorizer.class.name` and from the node's security stage:
//!
//! | Stage | Without `authorizer.class.name` | With it |
//! |---|---|---|
//! | before `Audit` | off | enforced |
//! | `Audit`, `ClientTlsRequired` | audited: denials are reported, and the access is allowed | enforced |
//! | `Locked` | enforced | enforced |

mod denials;

use std::net::IpAddr;
use std::sync::{Arc, MutexGuard, OnceLock};

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use self::denials::Denials;
pub use self::denials::{Access, MissingAccess};
use super::audit::{Actor, AuditLog, Category, Outcome, Port, resource_name};
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::config::{ResolvedConfig, key};
use crate::metadata::Image;
use crate::metadata::acls::{Acl, Acls, CLUSTER_NAME, Effect, Operation, ResourceType};
use crate::metadata::security::{ADMIN_USER, LOCAL_OPERATOR, SecurityStage};
use crate::security::Principal;
use crate::security::authorizer::{Decision, Policy};
use crate::security::delegation::Authority;
use crate::telemetry::Exposition;

/// A node's authorizer. Clones share the same state.
#[derive(Clone)]
pub struct NodeAuthorizer(Arc<AuthorizerState>, Enforcement, AdminName, Port);

/// The meaning of the name `admin` to one handle to the authorizer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AdminName {
    /// It is the built-in administrator, who is a super user from security stage `Audit` on.
    BuiltIn,
    /// The handle's client has that name, but not the built-in credential.
    Ordinary,
}

/// How one handle to the authorizer departs from the node's mode. Relayed connections follow the admin port's rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Enforcement {
    /// The node's mode applies.
    Normal,
    /// ACLs are enforced even during an audit.
    Strict,
    /// Everything is allowed.
    Unrestricted,
}

struct AuthorizerState {
    /// Whether `authorizer.class.name` is set.
    is_configured: bool,
    /// The super users, and the default for resources without ACLs, as the node's settings define them.
    configured: Policy,
    /// The configured policy with the `admin` user added as a super user. It applies from security stage `Audit` on.
    secured: Policy,
    stage: watch::Receiver<SecurityStage>,
    denials: Mutex<Denials>,
    /// The log that records denials. Only the authorizers of tests have none.
    audit: OnceLock<AuditLog>,
}

/// Whether a node ignores ACLs, only reports violations of them, or enforces them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AuthorizerMode {
    /// ACLs are not evaluated.
    Off,
    /// The denial is reported, but the access is allowed.
    Audited,
    Enforced,
}

impl NodeAuthorizer {
    pub fn new(settings: &ResolvedConfig, stage: watch::Receiver<SecurityStage>, audit: AuditLog) -> Self {
        let is_configured = !settings.text(key!("authorizer.class.name")).is_empty();
        let authorizer = Self::with_policy(is_configured, Policy::new(settings), stage);
        authorizer.0.audit.get_or_init(|| audit);
        authorizer
    }

    pub(crate) fn with_policy(is_configured: bool, configured: Policy, stage: watch::Receiver<SecurityStage>) -> Self {
        let mut secured = configured.clone();
        secured.super_users.insert(Principal::user(ADMIN_USER).as_str().to_owned());
        let state = AuthorizerState {
            is_configured,
            configured,
            secured,
            stage,
            denials: Mutex::default(),
            audit: OnceLock::new(),
        };
        Self(Arc::new(state), Enforcement::Normal, AdminName::BuiltIn, Port::Kafka)
    }

    /// Returns a handle that shares this authorizer's state, but has the given `enforcement`.
    pub(crate) fn with_enforcement(&self, enforcement: Enforcement) -> Self {
        Self(Arc::clone(&self.0), enforcement, self.2, self.3)
    }

    /// Returns a handle whose denials the audit log attributes to `port`.
    pub(crate) fn on_port(self, port: Port) -> Self {
        Self(self.0, self.1, self.2, port)
    }

    /// Returns the handle with which to authorize a client. A client that is only called `admin` never becomes a super
    /// user through it, not even between a change of the security stage and the end of its session.
    pub(crate) fn for_client(&self, principal: &Principal, is_built_in_admin: bool) -> Self {
        let is_namesake = principal.name() == ADMIN_USER && !is_built_in_admin;
        Self(Arc::clone(&self.0), self.1, if is_namesake { AdminName::Ordinary } else { AdminName::BuiltIn }, self.3)
    }

    /// Returns whether the client of a handle from [`Self::for_client`] is the built-in administrator.
    pub(crate) fn is_built_in_admin(&self, principal: &Principal) -> bool {
        self.2 == AdminName::BuiltIn && principal.name() == ADMIN_USER
    }

    /// Returns the source of the permissions that the client of this handle has.
    pub(crate) fn authority(&self, principal: &Principal) -> Authority {
        match self.1 {
            Enforcement::Unrestricted if principal.name() == LOCAL_OPERATOR => Authority::Operator,
            Enforcement::Unrestricted => Authority::OpenPort,
            _ if self.is_built_in_admin(principal) => Authority::Operator,
            _ => Authority::Acls,
        }
    }

    /// Returns the owner to which the client of this handle is charged for its use of shared totals.
    ///
    /// On an open cluster, the anonymous principal stands for all clients, so there is nobody to leave room for.
    pub fn owner(&self, principal: &Principal) -> Owner {
        let is_open = *principal == Principal::anonymous() && !self.is_enforced();
        if is_open || self.1 == Enforcement::Unrestricted { Owner::CLUSTER } else { Owner::new(principal.as_str()) }
    }

    /// Returns the policy that the node's settings define, without the built-in administrator.
    pub(crate) fn configured_policy(&self) -> &Policy {
        &self.0.configured
    }

    /// Returns whether ACLs are evaluated, either to enforce them or only to report violations.
    pub fn is_enabled(&self) -> bool {
        self.mode(self.stage()) != AuthorizerMode::Off
    }

    /// Returns whether operations that the ACLs do not allow are rejected, and not merely reported or ignored.
    pub fn is_enforced(&self) -> bool {
        self.mode(self.stage()) == AuthorizerMode::Enforced
    }

    /// Returns whether the principal may do everything, whatever the ACLs say.
    pub(crate) fn is_super_user(&self, principal: &Principal) -> bool {
        self.1 == Enforcement::Unrestricted || self.policy(self.stage()).super_users.contains(principal.as_str())
    }

    /// Returns whether `principal` may perform `operation` on the resource. A denial is logged and counted. It is
    /// enforced even in audit mode, which applies only to Kafka clients.
    pub fn authorize_strictly(
        &self,
        image: &Image,
        principal: &Principal,
        address: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> bool {
        let is_allowed = self.explain(image, principal, address, operation, resource_type, name).is_allowed();
        if !is_allowed {
            self.report_denial(principal, address, operation, resource_type, name, true);
        }
        is_allowed
    }

    /// Returns the ACL or other reason that allows or denies `operation` on the resource, without logging a denial. The
    /// result is the same whether ACLs are enforced or only audited.
    pub fn explain(
        &self,
        image: &Image,
        principal: &Principal,
        address: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Decision {
        let stage = self.stage();
        match self.mode(stage) {
            AuthorizerMode::Off => Decision::NoAuthorizer,
            _ => self.policy(stage).decide(image.acls(), principal, address, operation, resource_type, name),
        }
    }

    /// Returns a sorted list of the operations that clients attempted on this node and the ACLs did not allow. Call
    /// [`Self::forget_granted`] first to omit those that the ACLs now allow.
    pub fn missing(&self) -> Vec<MissingAccess> {
        self.denials().missing()
    }

    /// Returns how many denials did not fit in the bounded list of denied operations. Removing an entry from the list
    /// resets this count.
    pub fn unlisted_denials(&self) -> u64 {
        self.denials().unlisted()
    }

    /// Removes the entries that the ACLs in `image` now allow from this node's list of denied operations.
    pub fn forget_granted(&self, image: &Image) {
        let policy = self.policy(self.stage());
        let granted = self.missing().into_iter().filter(|missing| is_granted(policy, image.acls(), missing));
        let granted: Vec<Access> = granted.map(|missing| missing.access).collect();
        self.denials().forget(&granted);
    }

    /// Removes the entries of `User:ANONYMOUS` from this node's list of denied operations.
    pub(crate) fn forget_anonymous(&self) {
        let accesses = self.missing().into_iter().map(|missing| missing.access);
        let anonymous: Vec<Access> = accesses.filter(|access| access.principal == Principal::anonymous()).collect();
        self.denials().forget(&anonymous);
    }

    /// Logs a warning for each setting that leaves the cluster open to everyone, or closed to its operators.
    pub(crate) fn warn_about_policy(&self, image: &Image) {
        let policy = self.policy(self.stage());
        if !self.is_enabled() {
            if !policy.super_users.is_empty() {
                warn!(
                    event = "authorizer.not_enabled",
                    "super.users is set, but every client has full access; set authorizer.class.name"
                );
            }
            return;
        }
        if policy.super_users.contains(Principal::anonymous().as_str()) {
            warn!(
                event = "authorizer.anonymous_super_user",
                "super.users contains User:ANONYMOUS, so every unauthenticated client has full access"
            );
        }
        if !has_administrator(policy, image.acls()) {
            warn!(
                event = "authorizer.no_administrator",
                "no super user or ACL allows ALTER on the cluster, so no client can manage ACLs; set super.users"
            );
        }
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        let counts = self.denials().counts();
        let mut denied = out.counter(
            "dohle_authorization_denials_total",
            "Accesses that the ACLs did not allow. `enforced` is false for those that an audit let through.",
        );
        for ((resource_type, operation, is_enforced), count) in counts {
            denied.sample(
                &[("resource_type", &resource_type), ("operation", &operation), ("enforced", &is_enforced)],
                count,
            );
        }
    }

    pub(crate) fn watch_stage(&self) -> watch::Receiver<SecurityStage> {
        self.0.stage.clone()
    }

    pub(crate) fn mode(&self, stage: SecurityStage) -> AuthorizerMode {
        let enforced_from = if self.1 == Enforcement::Strict { SecurityStage::Audit } else { SecurityStage::Locked };
        if self.1 == Enforcement::Unrestricted {
            AuthorizerMode::Off
        } else if self.0.is_configured || stage >= enforced_from {
            AuthorizerMode::Enforced
        } else if stage >= SecurityStage::Audit {
            AuthorizerMode::Audited
        } else {
            AuthorizerMode::Off
        }
    }

    pub(crate) fn policy(&self, stage: SecurityStage) -> &Policy {
        let has_admin = stage >= SecurityStage::Audit && self.2 == AdminName::BuiltIn;
        if has_admin { &self.0.secured } else { &self.0.configured }
    }

    /// Counts and audits a denial, lists it for `dohle acl missing`, and logs it if the rate limit allows.
    pub(crate) fn report_denial(
        &self,
        principal: &Principal,
        address: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
        is_enforced: bool,
    ) {
        let access = Access { principal: principal.clone(), resource_type, name: name.to_owned(), operation };
        let address = address.to_canonical();
        let suppressed = self.denials().record(&access, address, is_enforced, Instant::now());
        if let Some(suppressed) = suppressed {
            access.log_denial(address, is_enforced, suppressed);
        }
        if let Some(audit) = self.0.audit.get().filter(|audit| audit.is_enabled()) {
            let (outcome, detail) =
                if is_enforced { (Outcome::Denied, "") } else { (Outcome::Ok, "ACLs are not enforced yet") };
            let actor = Actor::client(principal, address, self.3);
            let resource = resource_name(resource_type, name);
            audit.record(actor.event(Category::Denial, operation.name(), &resource, outcome, detail));
        }
    }

    fn stage(&self) -> SecurityStage {
        *self.0.stage.borrow()
    }

    fn denials(&self) -> MutexGuard<'_, Denials> {
        self.0.denials.lock()
    }
}

/// Returns whether the ACLs now allow an access that was denied.
fn is_granted(policy: &Policy, acls: &Acls, MissingAccess { access, address, .. }: &MissingAccess) -> bool {
    let Access { principal, resource_type, name, operation } = access;
    policy.decide(acls, principal, *address, *operation, *resource_type, name).is_allowed()
        || (*operation == Operation::IdempotentWrite
            && policy.allows_any(acls, principal, *address, Operation::Write, ResourceType::Topic))
}

/// Returns whether some principal may alter the cluster, which is the permission to change ACLs.
fn has_administrator(policy: &Policy, acls: &Acls) -> bool {
    let covers_cluster = |acl: &&Acl| acl.resource_type == ResourceType::Cluster && acl.covers(CLUSTER_NAME);
    let allows_alter =
        |acl: &Acl| acl.effect == Effect::Allow && matches!(acl.operation, Operation::Alter | Operation::All);
    !policy.super_users.is_empty()
        || acls.iter().filter(covers_cluster).any(allows_alter)
        || (policy.allow_if_no_acl && acls.iter().find(covers_cluster).is_none())
}

#[cfg(test)]
mod tests;
