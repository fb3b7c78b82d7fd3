//! Decides whether a broker of the source lists all of its groups for the mirror's user. Performs no I/O.
//!
//! ListGroups omits the groups that the user may not describe, and reports no error for them. Its list is therefore
//! known to be complete only if the user may describe the cluster. DescribeCluster reports that permission, which a
//! source without an authorizer gives to every user.

use crate::kafka_wire::messages::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use crate::metadata::acls::Operation;

/// The reason for the groups of a source that lacks the request, as some other implementations of Kafka's protocol do.
pub(crate) const UNVERIFIABLE: &str = "the source lacks DescribeCluster, so it may hide groups; once the offsets that \
    you need are copied, copy no groups with `--exclude-groups '.*'`";

pub(crate) fn build_request() -> DescribeClusterRequest {
    DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() }
}

/// Returns whether the response to [`build_request`] proves that its broker lists every group.
pub(crate) fn is_complete(response: &DescribeClusterResponse) -> bool {
    let describe_bit: i32 = 1 << Operation::Describe.code();
    (response.cluster_authorized_operations & describe_bit) != 0
}
