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
//! There is no real authorizer yet: every client may do everything, and a node does not start with a listener or
//! setting that implies otherwise. Unlike in Kafka, one unauthorized topic fails an entire group request, and an
//! unauthorized topic that matches a member's pattern is omitted from the response but stays in the group's assignment.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use Operation::{
    Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
};

use super::request::api_error::ApiError;
use crate::base::ids::{MetadataIndex, TopicId, Uuid};
use crate::metadata::Image;
use crate::metadata::configs::Configs;
use crate::metadata::image::Cluster;
use crate::metadata::nodes::Nodes;
use crate::metadata::topics::Topic;
use crate::partition::PartitionError;
use crate::wire::{ErrorCode, Text};

/// An ACL operation. The discriminants are Kafka's codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

/// The type of resource that an operation applies to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResourceType {
    Topic,
    Group,
    TransactionalId,
    Cluster,
}

/// A policy that decides which operations clients may perform.
pub trait Authorizer: Send + Sync + 'static {
    /// Returns whether a client may perform `operation` on `resource`. Clients are identified only by address so far.
    fn allows(&self, client: SocketAddr, operation: Operation, resource: Resource<'_>) -> bool;
}

/// An authorizer that allows every operation.
pub struct AllowAll;

/// The authorizer together with the address of the client whose requests it checks.
pub struct ClientAccess {
    authorizer: Arc<dyn Authorizer>,
    client: SocketAddr,
}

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

/// A resource that a request names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource<'a> {
    Topic(&'a str),
    /// A topic identified by its id, which this broker may not know yet.
    TopicId(TopicId),
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

/// Proof that the authorization checks for a request have run. Only this module can create this value.
pub(crate) struct Authorized(());

/// A view of the cluster metadata that shows only the topics that the client may access in this request.
pub struct MetadataView {
    image: Arc<Image>,
    pub(crate) access: Rc<ClientAccess>,
    permission: Permission,
}

impl Authorizer for AllowAll {
    fn allows(&self, _: SocketAddr, _: Operation, _: Resource<'_>) -> bool {
        true
    }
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
}

impl ClientAccess {
    pub fn new(authorizer: Arc<dyn Authorizer>, client: SocketAddr) -> Self {
        Self { authorizer, client }
    }

    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.allows(self.client, operation, resource)
    }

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
        if self.has_permission(permission, resource) { Ok(Authorized(())) } else { Err(resource.denied_error()) }
    }

    fn has_permission(&self, permission: Permission, resource: Resource<'_>) -> bool {
        match permission {
            Permission::Public => false, // a public API must not access any resource
            Permission::Required(operation, _) => self.allows(operation, resource),
        }
    }
}

impl<'a> Resource<'a> {
    /// Creates a topic resource from a message that carries either a name or an id, depending on its version.
    pub fn topic(name: &'a str, id: Uuid) -> Self {
        if name.is_empty() { Self::TopicId(TopicId(id)) } else { Self::Topic(name) }
    }

    /// Returns the authorization error for this type of resource.
    fn denied_error(self) -> ApiError {
        let code = match self {
            Self::Topic(_) | Self::TopicId(_) => ErrorCode::TopicAuthorizationFailed,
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

    /// Looks up a topic by name or id. A lookup by name never reveals whether an unauthorized topic exists, but a
    /// lookup by id does, because ids are not secret. Unknown names and unknown ids have different error codes.
    pub fn topic(&self, topic_ref: TopicRef<'_>) -> Result<&Topic, PartitionError> {
        match topic_ref {
            TopicRef::Name(name) if !self.is_visible(name) => Err(PartitionError::TopicUnauthorized),
            TopicRef::Name(name) => self.image.topics().named(name).ok_or(PartitionError::UnknownTopicOrPartition),
            TopicRef::Id(id) => {
                let topic = self.image.topics().get(TopicId(id)).ok_or(PartitionError::UnknownTopicId)?;
                if self.is_visible(&topic.name) { Ok(topic) } else { Err(PartitionError::TopicUnauthorized) }
            }
        }
    }

    pub(crate) fn topic_by_name(&self, name: &Text) -> Option<&Topic> {
        self.topic(TopicRef::Name(name)).ok()
    }

    pub(crate) fn topic_by_id(&self, id: TopicId) -> Option<&Topic> {
        self.topic(TopicRef::Id(id.0)).ok()
    }

    /// Returns the topics that the client may see, sorted by name.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.image.topics().iter_by_name().filter(|topic| self.is_visible(&topic.name))
    }

    /// Returns whether the client may see a topic. For an API that needs a cluster permission, that permission decides.
    fn is_visible(&self, topic: &str) -> bool {
        let is_cluster_api = matches!(self.permission, Permission::Required(_, ResourceType::Cluster));
        self.access
            .has_permission(self.permission, if is_cluster_api { Resource::Cluster } else { Resource::Topic(topic) })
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

    pub(crate) fn applied(&self) -> MetadataIndex {
        self.image.applied()
    }

    /// Returns the bit set of operations that the client may perform on `resource`.
    pub(crate) fn authorized_operations(&self, resource: Resource<'_>) -> i32 {
        let possible = match resource {
            Resource::Topic(_) | Resource::TopicId(_) => TOPIC,
            Resource::Group(_) => GROUP,
            Resource::TransactionalId(_) => TRANSACTIONAL_ID,
            Resource::Cluster => CLUSTER,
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
