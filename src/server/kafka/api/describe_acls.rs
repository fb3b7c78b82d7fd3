//! DescribeAcls (29), versions 1-3. ACLs are not supported yet, so this always fails, as in Kafka without an
//! authorizer. The error is SECURITY_DISABLED, or CLUSTER_AUTHORIZATION_FAILED for an unauthorized client.

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use crate::wire::{ErrorCode, Text};

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) fn handle(context: &RequestContext, _: DescribeAclsRequest) -> DescribeAclsResponse {
    if let Err(ApiError { code, message }) = context.authorize_one(Resource::Cluster) {
        return DescribeAclsResponse { error_code: code, error_message: Some(message), ..Default::default() };
    }
    let error_message = Some(Text::from_static("No Authorizer is configured on the broker"));
    DescribeAclsResponse { error_code: ErrorCode::SecurityDisabled, error_message, ..Default::default() }
}
