//! Computes the `authorized_operations` fields of responses, which are bit sets of Kafka's operation codes.

use super::access::Operation::{
    self, Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite, Read, Write,
};
use super::access::{MetadataView, Resource};

/// The operations that apply to a topic.
const TOPIC: &[Operation] = &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];

/// The operations that apply to a group.
const GROUP: &[Operation] = &[Read, Delete, Describe, DescribeConfigs, AlterConfigs];

/// The operations that apply to a transactional id.
const TRANSACTIONAL_ID: &[Operation] = &[Write, Describe];

/// The operations that apply to the cluster.
const CLUSTER: &[Operation] = &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite];

/// The value returned when the client did not request its authorized operations.
pub const NOT_REQUESTED: i32 = i32::MIN;

impl MetadataView {
    /// Returns the bit set of operations that the client may perform on `resource`.
    pub fn authorized_operations(&self, resource: Resource<'_>) -> i32 {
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
