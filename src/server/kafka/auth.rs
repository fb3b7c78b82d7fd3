//! Authorizes requests.
//!
//! Each handler declares its API's operation and resource type in `NEEDS`; `dispatch.rs` does not compile without it.
//! The handler checks that permission with `RequestContext::authorize`, and further [`Permission`]s if its API performs
//! several operations. It can look up topics only through a [`MetadataView`], which checks access itself, and it needs
//! an [`Authorized`] token to submit a command or to access the broker.
//!
//! The compiler therefore proves that a handler made a check, but not that it made the right one. A `MetadataView` does
//! not hide nodes or settings. `tests/it/kafka_api/access.rs` tests what each handler checks and hides.
//!
//! Handlers check permissions in the same order as Kafka, because the order decides which error a client gets.
//! `docs/security/acls.md` lists the permissions of every API.

mod access;

use std::rc::Rc;
use std::sync::Arc;

use Operation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
};

pub(crate) use self::access::AccessVersion;
pub use self::access::{ClientAccess, Resource};
use super::request::api_error::ApiError;
use crate::base::ids::{MetadataIndex, TopicId, Uuid};
use crate::base::mutants::Mutant;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;
pub use crate::metadata::acls::{Operation, ResourceType};
use crate::metadata::configs::Configs;
use crate::metadata::image::Cluster;
use crate::metadata::nodes::Nodes;
use crate::metadata::topics::Topic;
use crate::partition::PartitionError;

/// The permission that an API requires: an operation on a type of resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// The API requires no permission.
    Public,
    Required(Operation, ResourceType),
}

/// A reference to a topic in a request, by name or by id.
#[derive(Clone, Copy)]
pub enum TopicRef<'a> {
    Name(&'a Text),
    Id(Uuid),
}

/// Proof that the authorization checks for a request have run. Only this module can create this value.
pub(crate) struct Authorized(());

/// A view of the cluster metadata that shows only the topics that the client may access in this request.
pub struct MetadataView {
    image: Arc<Image>,
    pub(crate) access: Rc<ClientAccess>,
    permission: Permission,
}

impl Permission {
    pub const fn topic(operation: Operation) -> Self {
        Self::Required(operation, ResourceType::Topic)
    }

    pub const fn group(operation: Operation) -> Self {
        Self::Required(operation, ResourceType::Group)
    }

    pub(crate) const fn cluster(operation: Operation) -> Self {
        Self::Required(operation, ResourceType::Cluster)
    }

    /// Returns the operation to check, or `None` for a public API, which must not access any resource.
    fn operation(self) -> Option<Operation> {
        match self {
            Self::Public => None,
            Self::Required(operation, _) => Some(operation),
        }
    }
}

impl ClientAccess {
    /// Replaces each item that the client may not access with an authorization error.
    pub(crate) fn authorize<T>(
        &self,
        permission: Permission,
        items: Vec<Result<T, ApiError>>,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<Result<T, ApiError>>, Authorized) {
        let check = |item: Result<T, ApiError>| {
            let item = item?;
            self.authorize_one(permission, resource(&item))?;
            Ok(item)
        };
        (items.into_iter().map(check).collect(), Authorized(()))
    }

    /// Authorizes a request for a single resource.
    pub(crate) fn authorize_one(&self, permission: Permission, resource: Resource<'_>) -> Result<Authorized, ApiError> {
        resource.authorize_if(permission.operation().is_some_and(|operation| self.check(operation, resource)))
    }

    /// Authorizes a request for a single resource. Enforces a denial even in audit mode, where denials are normally
    /// only reported.
    pub(crate) fn authorize_strictly(
        &self,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<Authorized, ApiError> {
        resource.authorize_if(permission.operation().is_some_and(|operation| self.check_strictly(operation, resource)))
    }

    /// Authorizes an idempotent producer, which needs IDEMPOTENT_WRITE on the cluster or WRITE on any topic (KIP-679).
    pub(crate) fn authorize_idempotent_write(&self) -> Result<Authorized, ApiError> {
        // Test the topics first, because `check` reports a denial. A producer that may write to a topic does not need
        // the cluster permission, which must then not be listed as missing.
        Resource::Cluster.authorize_if(self.can_write_any_topic() || self.check(IdempotentWrite, Resource::Cluster))
    }
}

impl Resource<'_> {
    fn authorize_if(self, is_allowed: bool) -> Result<Authorized, ApiError> {
        if is_allowed { Ok(Authorized(())) } else { Err(self.denied_error()) }
    }

    /// Returns the authorization error for this type of resource.
    fn denied_error(self) -> ApiError {
        let code = match self {
            Self::Topic(_) => ErrorCode::TopicAuthorizationFailed,
            Self::Group(_) => ErrorCode::GroupAuthorizationFailed,
            Self::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
            Self::Cluster => ErrorCode::ClusterAuthorizationFailed,
        };
        ApiError::new(code, code.message())
    }
}

impl MetadataView {
    pub fn new(image: Arc<Image>, access: Rc<ClientAccess>, permission: Permission) -> Self {
        Self { image, access, permission }
    }

    /// Looks up a topic that a request names. If the ACLs deny access to it, reports the denial to the operator.
    ///
    /// A lookup by name never reveals whether an unauthorized topic exists, but a
    /// lookup by id does, because ids are not secret. Unknown names and unknown ids have different error codes.
    pub fn topic(&self, topic_ref: TopicRef<'_>) -> Result<&Topic, PartitionError> {
        match topic_ref {
            TopicRef::Name(name) if !self.check(name) => Err(PartitionError::TopicUnauthorized),
            TopicRef::Name(name) => self.image.topics().named(name).ok_or(PartitionError::UnknownTopicOrPartition),
            TopicRef::Id(id) => {
                let topic = self.image.topics().get(TopicId(id)).ok_or(PartitionError::UnknownTopicId)?;
                let is_allowed = Mutant::TopicIdNotAuthorized.is_enabled() || self.check(&topic.name);
                if is_allowed { Ok(topic) } else { Err(PartitionError::TopicUnauthorized) }
            }
        }
    }

    /// Returns the topic if it exists and the client may see it. A denial by the ACLs is not reported to the operator.
    pub(crate) fn topic_by_name(&self, name: &Text) -> Option<&Topic> {
        self.image.topics().named(name).filter(|topic| self.is_visible(&topic.name))
    }

    /// Returns the topic with this id if it exists and the client may see it. A denial is not reported to the operator.
    pub(crate) fn topic_by_id(&self, id: TopicId) -> Option<&Topic> {
        self.image.topics().get(id).filter(|topic| self.is_visible(&topic.name))
    }

    /// Returns the topic that prevents creating one called `name`, if the client may see it.
    pub(crate) fn colliding_topic(&self, name: &str) -> Option<&Topic> {
        self.image.topics().find_colliding(name).filter(|topic| self.is_visible(&topic.name))
    }

    /// Returns the topics that the client may see, sorted by name.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.image.topics().iter_by_name().filter(|topic| self.is_visible(&topic.name))
    }

    fn is_visible(&self, topic: &str) -> bool {
        self.permission.operation().is_some_and(|operation| self.access.allows(operation, self.resource(topic)))
    }

    fn check(&self, topic: &str) -> bool {
        self.permission.operation().is_some_and(|operation| self.access.check(operation, self.resource(topic)))
    }

    /// Returns the resource whose ACLs decide access to a topic. This is the cluster if the request's API needs a
    /// cluster permission, and the topic itself otherwise.
    fn resource<'a>(&self, topic: &'a str) -> Resource<'a> {
        let is_cluster_api = matches!(self.permission, Permission::Required(_, ResourceType::Cluster));
        if is_cluster_api { Resource::Cluster } else { Resource::Topic(topic) }
    }

    pub(crate) fn is_internal_topic(&self, name: &str) -> bool {
        self.image.is_internal_topic(name)
    }

    pub(crate) fn internal_topic_configs(&self, name: &str) -> &'static [(&'static str, &'static str)] {
        self.image.internal_topic_configs(name)
    }

    pub(crate) fn nodes(&self) -> &Nodes {
        self.image.nodes()
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        self.image.cluster()
    }

    pub(crate) fn configs(&self) -> &Configs {
        self.image.configs()
    }

    pub(crate) fn has_mirrors(&self) -> bool {
        !self.image.mirrors().is_empty()
    }

    /// See [`Image::is_mirrored`]. The caller must have authorized the client for the topic.
    pub(crate) fn is_mirrored(&self, name: &str) -> bool {
        self.image.is_mirrored(name)
    }

    pub(crate) fn applied(&self) -> MetadataIndex {
        self.image.applied()
    }

    /// Returns the bit set of operations that the client may perform on `resource`.
    pub(crate) fn authorized_operations(&self, resource: Resource<'_>) -> i32 {
        let possible = match resource {
            Resource::Topic(_) => TOPIC,
            Resource::Group(_) => GROUP,
            Resource::TransactionalId(_) => TRANSACTIONAL_ID,
            Resource::Cluster if self.access.allows(Describe, resource) => CLUSTER,
            Resource::Cluster => &[],
        };
        let allowed = possible.iter().filter(|operation| self.access.allows(**operation, resource));
        allowed.fold(0, |bits, operation| bits | 1 << *operation as u8)
    }
}

/// The operations that apply to a topic.
const TOPIC: &[Operation] = &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];

/// The operations that apply to a group.
const GROUP: &[Operation] = &[Read, Delete, Describe, DescribeConfigs, AlterConfigs];

/// The operations that apply to a transactional id.
const TRANSACTIONAL_ID: &[Operation] = &[Write, Describe];

/// The operations that apply to the cluster.
const CLUSTER: &[Operation] = &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite];

/// The value of an `authorized_operations` response field if the client did not request it.
pub(crate) const NOT_REQUESTED: i32 = i32::MIN;
