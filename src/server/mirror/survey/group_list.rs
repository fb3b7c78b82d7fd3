//! Decides whether a broker of the source lists all of its groups for the mirror's user. Performs no I/O.
//!
//! ListGroups omits the groups that the user may not describe, and reports no error for them. Its list is therefore
//! known to be complete only if the user may describe the cluster. DescribeCluster reports that permission, which a
//! source without an authorizer gives to every user.

use crate::kafka_wire::messages::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use crate::metadata::acls::Operation;

pub(crate) fn build_request() -> DescribeClusterRequest {
    DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() }
}

/// Returns whether the response to [`build_request`] proves that its broker lists every group.
pub(crate) fn is_complete(response: &DescribeClusterResponse) -> bool {
    let describe_bit: i32 = 1 << Operation::Describe.code();
    (response.cluster_authorized_operations & describe_bit) != 0
}
