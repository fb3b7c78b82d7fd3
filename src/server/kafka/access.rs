//! What a client may see and change, in the words of Kafka's authorizer: an operation on a resource.
//!
//! Each handler declares in `NEEDS` which operation its API does on which kind of resource; `dispatch.rs` does not
//! compile without it. The handler has the request judge by that (`RequestContext::authorize`), or by other [`Needs`]
//! where it does several things. It finds topics only through a [`View`], which judges by itself, and can submit a
//! change or reach the broker only with an [`Authorized`].
//!
//! The compiler thus sees that a handler has asked, but not for what, and a view shows nodes and settings to all. That
//! each handler asks for the right thing, and hides what it must, is tested in `tests/it/kafka_api/access.rs`.
//!
//! There is no authorizer yet: every client may do everything, and a node does not start with a listener or setting
//! that promises otherwise. Unlike in Kafka, a request about a group is refused as a whole for one topic, and a topic
//! that a member's pattern matches but that it may not see is left out of its answer, not of the group's assignment.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::declined::Declined;
use crate::base::ids::{MetadataIndex, TopicId, Uuid};
use crate::metadata::Image;
use crate::metadata::cluster::Cluster;
use crate::metadata::configs::Configs;
use crate::metadata::nodes::Nodes;
use crate::metadata::topics::Topic;
use crate::partition::PartitionError;
use crate::wire::{ErrorCode, Text};

/// What can be done to a resource; the numbers are Kafka's.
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

/// The kinds of resources that operations are allowed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResourceType {
    Topic,
    Group,
    TransactionalId,
    Cluster,
}

/// Decides what clients may do.
pub trait Authorizer: Send + Sync + 'static {
    /// Whether a client may do something to a resource. Its address is all that is known of it yet.
    fn allows(&self, client: SocketAddr, operation: Operation, resource: Resource<'_>) -> bool;
}

/// What there is instead of an authorizer.
pub struct AllowAll;

/// What one client may do.
pub struct Access {
    authorizer: Arc<dyn Authorizer>,
    client: SocketAddr,
}

/// What an API does, and to what.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Needs {
    /// Every client may ask. Once there is authentication, these are the APIs that are served before it.
    Nothing,
    To(Operation, ResourceType),
}

/// A topic as a request names it.
#[derive(Clone, Copy)]
pub enum Named<'a> {
    Name(&'a Text),
    Id(Uuid),
}

/// A resource that a request names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource<'a> {
    Topic(&'a str),
    /// A topic that is named by its id, of which this broker may not have heard yet.
    TopicId(TopicId),
    Group(&'a str),
    TransactionalId(&'a str),
    Cluster,
}

/// Proof that a request was judged: what the client may not touch has been declined. Only this file makes one.
pub struct Authorized(());

/// Metadata as one client may see it: only topics to which it may do what its request does.
pub struct View {
    image: Arc<Image>,
    pub(super) access: Rc<Access>,
    needs: Needs,
}

impl Authorizer for AllowAll {
    fn allows(&self, _: SocketAddr, _: Operation, _: Resource<'_>) -> bool {
        true
    }
}

impl Needs {
    pub const fn topic(operation: Operation) -> Self {
        Self::To(operation, ResourceType::Topic)
    }

    pub const fn group(operation: Operation) -> Self {
        Self::To(operation, ResourceType::Group)
    }

    pub const fn cluster(operation: Operation) -> Self {
        Self::To(operation, ResourceType::Cluster)
    }
}

impl Access {
    pub fn new(authorizer: Arc<dyn Authorizer>, client: SocketAddr) -> Self {
        Self { authorizer, client }
    }

    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer.allows(self.client, operation, resource)
    }

    /// Keeps what the client may touch, and declines the rest.
    pub fn authorize<T>(
        &self,
        needs: Needs,
        wanted: Vec<Result<T, Declined>>,
        resource: impl Fn(&T) -> Resource<'_>,
    ) -> (Vec<Result<T, Declined>>, Authorized) {
        let judge = |wanted: Result<T, Declined>| {
            let wanted = wanted?;
            self.authorize_one(needs, resource(&wanted))?;
            Ok(wanted)
        };
        (wanted.into_iter().map(judge).collect(), Authorized(()))
    }

    /// Like `authorize`, for a request that is about one resource.
    pub fn authorize_one(&self, needs: Needs, resource: Resource<'_>) -> Result<Authorized, Declined> {
        if self.meets(needs, resource) { Ok(Authorized(())) } else { Err(resource.declined()) }
    }

    fn meets(&self, needs: Needs, resource: Resource<'_>) -> bool {
        match needs {
            Needs::Nothing => false, // such an API does nothing to any resource
            Needs::To(operation, _) => self.allows(operation, resource),
        }
    }
}

impl<'a> Resource<'a> {
    /// A topic of a message that names it in one of these ways, by its version.
    pub fn topic(name: &'a str, id: Uuid) -> Self {
        if name.is_empty() { Self::TopicId(TopicId(id)) } else { Self::Topic(name) }
    }

    /// The error for a resource that the client has no access to.
    fn declined(self) -> Declined {
        let code = match self {
            Self::Topic(_) | Self::TopicId(_) => ErrorCode::TopicAuthorizationFailed,
            Self::Group(_) => ErrorCode::GroupAuthorizationFailed,
            Self::TransactionalId(_) => ErrorCode::TransactionalIdAuthorizationFailed,
            Self::Cluster => ErrorCode::ClusterAuthorizationFailed,
        };
        Declined::new(code, code.message())
    }
}

impl View {
    pub fn new(image: Arc<Image>, access: Rc<Access>, needs: Needs) -> Self {
        Self { image, access, needs }
    }

    /// The topic of this name or id. An unknown name and an unknown id have different error codes. Whoever has no
    /// access hears the same of a name, whether there is such a topic or not; ids are no secret.
    pub fn topic(&self, named: Named<'_>) -> Result<&Topic, PartitionError> {
        match named {
            Named::Name(name) if !self.shows(name) => Err(PartitionError::TopicUnauthorized),
            Named::Name(name) => self.image.topics().named(name).ok_or(PartitionError::UnknownTopicOrPartition),
            Named::Id(id) => {
                let topic = self.image.topics().get(TopicId(id)).ok_or(PartitionError::UnknownTopicId)?;
                if self.shows(&topic.name) { Ok(topic) } else { Err(PartitionError::TopicUnauthorized) }
            }
        }
    }

    pub fn topic_named(&self, name: &Text) -> Option<&Topic> {
        self.topic(Named::Name(name)).ok()
    }

    pub fn topic_of(&self, id: TopicId) -> Option<&Topic> {
        self.topic(Named::Id(id.0)).ok()
    }

    /// All topics, by name.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.image.topics().iter_by_name().filter(|topic| self.shows(&topic.name))
    }

    /// Whether the client may see a topic. An API that is about the cluster shows all or none.
    fn shows(&self, topic: &str) -> bool {
        let is_about_cluster = matches!(self.needs, Needs::To(_, ResourceType::Cluster));
        self.access.meets(self.needs, if is_about_cluster { Resource::Cluster } else { Resource::Topic(topic) })
    }

    pub fn nodes(&self) -> &Nodes {
        self.image.nodes()
    }

    pub fn cluster(&self) -> &Cluster {
        self.image.cluster()
    }

    pub fn configs(&self) -> &Configs {
        self.image.configs()
    }

    pub fn applied(&self) -> MetadataIndex {
        self.image.applied()
    }
}
