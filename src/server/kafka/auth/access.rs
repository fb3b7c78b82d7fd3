//! Checks the permissions of one connection against the broker's current ACLs.
//!
//! Decisions are cached. Each check first looks for a new metadata image or security stage, which costs two atomic
//! loads, so a revocation applies as soon as the broker has published it. Without an authorizer, a check is one branch.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use tokio::sync::watch;

use crate::coordinator::group::TopicFilter;
use crate::metadata::Image;
use crate::metadata::acls::{Acls, CLUSTER_NAME, Operation, ResourceType};
use crate::metadata::security::SecurityStage;
use crate::security::Principal;
use crate::security::authorizer::Decision;
use crate::server::authorizer::{AuthorizerMode, NodeAuthorizer};

/// Maximum size of one connection's cache of authorization decisions, which holds about 200 topics. A decision that is
/// not cached takes a few microseconds.
const MAX_DECISION_CACHE_BYTES: usize = 16 << 10;

/// The approximate memory that a cached authorization decision needs in addition to the resource's name.
const CACHE_ENTRY_BYTES: usize = 64;

/// A resource that a request names. ACLs refer to topics by name, so an id must be resolved with a `MetadataView`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

/// The permissions of one client connection.
pub struct ClientAccess {
    authorizer: NodeAuthorizer,
    principal: Principal,
    address: IpAddr,
    /// Whether ACLs are ignored, only audited or enforced, as of the last [`Self::refresh`].
    mode: Cell<AuthorizerMode>,
    cache: RefCell<DecisionCache>,
}

/// The cached authorization decisions of one connection. They are valid until the ACLs or the cluster's `SecurityStage`
/// change.
struct DecisionCache {
    stages: watch::Receiver<SecurityStage>,
    images: watch::Receiver<Arc<Image>>,
    stage: SecurityStage,
    acls: Arc<Acls>,
    by_name: BTreeMap<Box<str>, Decisions>,
    bytes: usize,
    can_write_any_topic: Option<bool>,
}

/// The cached authorization decisions for one resource name. Each pair of resource type and operation has one bit,
/// which is set in `known` once it is decided, and in `allowed` if it is permitted.
#[derive(Default)]
struct Decisions {
    known: u128,
    allowed: u128,
}

/// Identifies the ACLs and the `SecurityStage` under which a client was authorized. Values from different connections
/// can be compared.
pub(crate) struct AccessVersion(SecurityStage, Weak<Acls>);

impl PartialEq for AccessVersion {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0 && self.1.ptr_eq(&other.1)
    }
}

impl<'a> Resource<'a> {
    fn type_and_name(self) -> (ResourceType, &'a str) {
        match self {
            Self::Topic(name) => (ResourceType::Topic, name),
            Self::Group(name) => (ResourceType::Group, name),
            Self::TransactionalId(name) => (ResourceType::TransactionalId, name),
            Self::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
        }
    }
}

impl ClientAccess {
    pub fn new(
        authorizer: NodeAuthorizer,
        mut images: watch::Receiver<Arc<Image>>,
        principal: Principal,
        address: IpAddr,
    ) -> Self {
        let mut stages = authorizer.watch_stage();
        let stage = *stages.borrow_and_update();
        let acls = Arc::clone(images.borrow_and_update().acls());
        let cache = DecisionCache {
            stages,
            images,
            stage,
            acls,
            by_name: BTreeMap::new(),
            bytes: 0,
            can_write_any_topic: None,
        };
        Self { mode: Cell::new(authorizer.mode(stage)), authorizer, principal, address, cache: RefCell::new(cache) }
    }

    pub(crate) fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Applies any change of the cluster's `SecurityStage`, which may turn ACL checks on. Call this at the start of
    /// every request.
    pub(crate) fn refresh(&self) {
        let cache = &mut *self.cache.borrow_mut();
        if cache.stages.has_changed().unwrap_or(true) {
            let stage = *cache.stages.borrow_and_update();
            if stage != cache.stage {
                // The stage also decides who is a super user, so the cached decisions may no longer hold.
                cache.stage = stage;
                cache.clear();
                self.mode.set(self.authorizer.mode(stage));
            }
        }
    }

    /// Returns whether ACLs are evaluated. This is also true in audit mode, where denials are reported but not
    /// enforced.
    pub(crate) fn is_enabled(&self) -> bool {
        self.mode.get() != AuthorizerMode::Off
    }

    pub(crate) fn is_enforced(&self) -> bool {
        self.mode.get() == AuthorizerMode::Enforced
    }

    /// Returns whether the client may perform `operation` on `resource`. Reports any denial by the ACLs to the
    /// operator.
    pub(super) fn check(&self, operation: Operation, resource: Resource<'_>) -> bool {
        // Broker settings and quotas outlast an audit, so they are protected during it.
        let is_strict = || operation == Operation::AlterConfigs && resource == Resource::Cluster;
        !self.is_enabled() || self.check_and_report(operation, resource, is_strict())
    }

    /// Like [`Self::check`], but enforces a denial even in audit mode, where denials are normally only reported.
    pub(super) fn check_strictly(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.refresh();
        !self.is_enabled() || self.check_and_report(operation, resource, true)
    }

    /// Like [`Self::check`], but the client needs no grant. Only an explicit DENY makes the check fail.
    pub(crate) fn check_not_denied(&self, operation: Operation, resource: Resource<'_>) -> bool {
        if self.is_granted(operation, resource) {
            return true;
        }
        let (resource_type, name) = resource.type_and_name();
        let cache = self.current();
        let policy = self.authorizer.policy(cache.stage);
        let decision = policy.decide(&cache.acls, &self.principal, self.address, operation, resource_type, name);
        drop(cache);
        decision == Decision::NotGranted || self.check(operation, resource)
    }

    /// Like [`Self::check`], but does not report a denial to the operator. Use it to filter listings of resources that
    /// the client has not asked for by name.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        // A listing visits every resource once, so it would only flush the cache.
        !self.is_enabled() || self.decide(operation, resource, false) || !self.is_enforced()
    }

    /// Returns whether the ACLs grant the operation, even if they are not enforced yet. Does not log a denial. If
    /// either of two permissions is enough, test the first with this function and the second with `check`, so that only
    /// the second is reported as missing.
    pub(crate) fn is_granted(&self, operation: Operation, resource: Resource<'_>) -> bool {
        !self.is_enabled() || self.decide(operation, resource, true)
    }

    /// Returns whether the ACLs let the client write to at least one topic.
    pub(crate) fn can_write_any_topic(&self) -> bool {
        if !self.is_enabled() {
            return true;
        }
        let cache = &mut *self.current();
        let policy = self.authorizer.policy(cache.stage);
        let acls = &cache.acls;
        let evaluate = || policy.allows_any(acls, &self.principal, self.address, Operation::Write, ResourceType::Topic);
        *cache.can_write_any_topic.get_or_insert_with(evaluate)
    }

    /// Returns a value that changes whenever the client's permissions may have. `None` without an authorizer.
    pub(crate) fn version(&self) -> Option<AccessVersion> {
        let cache = self.is_enabled().then(|| self.current())?;
        Some(AccessVersion(cache.stage, Arc::downgrade(&cache.acls)))
    }

    /// Returns a filter that limits a subscription to the topics that this client may describe. Returns `None` if
    /// ACLs are not enforced.
    pub(crate) fn topic_filter(&self) -> Option<TopicFilter> {
        self.is_enforced().then(|| -> TopicFilter {
            // The filter outlives this request. It therefore uses the ACLs of the image that it is given, and not this
            // connection's cache.
            let authorizer = self.authorizer.clone();
            let principal = self.principal.clone();
            let address = self.address;
            Arc::new(move |image: &Image, topic: &str| {
                authorizer
                    .explain(image, &principal, address, Operation::Describe, ResourceType::Topic, topic)
                    .is_allowed()
            })
        })
    }

    fn check_and_report(&self, operation: Operation, resource: Resource<'_>, is_strict: bool) -> bool {
        if self.decide(operation, resource, true) {
            return true;
        }
        let is_enforced = is_strict || self.is_enforced();
        let (resource_type, name) = resource.type_and_name();
        self.authorizer.report_denial(&self.principal, self.address, operation, resource_type, name, is_enforced);
        !is_enforced
    }

    fn decide(&self, operation: Operation, resource: Resource<'_>, should_cache: bool) -> bool {
        let (resource_type, name) = resource.type_and_name();
        let bit = 1_u128 << (resource_type as u8 * 16 + operation as u8); // the codes are below 8 and below 16
        let mut cache = self.current();
        if let Some(decisions) = cache.by_name.get(name).filter(|decisions| decisions.known & bit != 0) {
            return decisions.allowed & bit != 0;
        }
        let policy = self.authorizer.policy(cache.stage);
        let decision = policy.decide(&cache.acls, &self.principal, self.address, operation, resource_type, name);
        if should_cache {
            cache.insert(name, bit, decision.is_allowed());
        }
        decision.is_allowed()
    }

    /// Returns the cached authorization decisions. Clears them first if the ACLs or the `SecurityStage` have changed.
    fn current(&self) -> RefMut<'_, DecisionCache> {
        self.refresh();
        let mut cache = self.cache.borrow_mut();
        if cache.images.has_changed().unwrap_or(true) {
            // Most new images share their ACLs with the previous one, and then the decisions stay valid. Comparing
            // pointers is safe, because the cache keeps the old ACLs alive and so their address cannot be reused.
            let acls = Arc::clone(cache.images.borrow_and_update().acls());
            if !Arc::ptr_eq(&acls, &cache.acls) {
                cache.acls = acls;
                cache.clear();
            }
        }
        cache
    }
}

impl DecisionCache {
    fn insert(&mut self, name: &str, bit: u128, is_allowed: bool) {
        let bytes = if self.by_name.contains_key(name) { 0 } else { name.len() + CACHE_ENTRY_BYTES };
        if bytes > MAX_DECISION_CACHE_BYTES {
            return;
        }
        if self.bytes + bytes > MAX_DECISION_CACHE_BYTES {
            self.clear();
        }
        self.bytes += bytes;
        let decisions = self.by_name.entry(name.into()).or_default();
        decisions.known |= bit;
        decisions.allowed |= if is_allowed { bit } else { 0 };
    }

    fn clear(&mut self) {
        self.by_name.clear();
        self.bytes = 0;
        self.can_write_any_topic = None;
    }
}

#[cfg(test)]
mod tests;
