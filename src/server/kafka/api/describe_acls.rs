//! DescribeAcls (29), versions 1-3. Lists the ACLs that match a filter, grouped by resource pattern.
//!
//! Errors: SECURITY_DISABLED without an authorizer; INVALID_REQUEST for an unknown code in the filter.

use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::delete_acls::DeleteAclsFilter;
use crate::kafka_wire::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use crate::metadata::acls::{Acl, Operation};
use crate::server::kafka::auth::{Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::security::parse_filter;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) fn handle(context: &RequestContext, request: DescribeAclsRequest) -> DescribeAclsResponse {
    match describe(context, request) {
        Ok(resources) => DescribeAclsResponse { resources, ..Default::default() },
        Err(ApiError { code, message }) => {
            DescribeAclsResponse { error_code: code, error_message: Some(message), ..Default::default() }
        }
    }
}

fn describe(context: &RequestContext, request: DescribeAclsRequest) -> Result<Vec<DescribeAclsResource>, ApiError> {
    let authorized = context.authorize_one(Resource::Cluster)?;
    if !context.listener_context().security.authorizer.is_enabled() {
        return Err(ApiError::new(ErrorCode::SecurityDisabled, "No Authorizer is configured on the broker"));
    }
    let filter = parse_filter(&DeleteAclsFilter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
        ..Default::default()
    })?;
    let acls = context.acls(&authorized);
    let matching: Vec<&Acl> = acls.matching(&filter).collect();
    let same_pattern =
        |a: &&Acl, b: &&Acl| a.resource_type == b.resource_type && a.pattern_type == b.pattern_type && a.name == b.name;
    Ok(matching.chunk_by(same_pattern).map(to_resource).collect())
}

/// Converts ACLs that have the same resource pattern.
fn to_resource(acls: &[&Acl]) -> DescribeAclsResource {
    let descriptions = acls.iter().map(|acl| AclDescription {
        principal: acl.principal.as_ref().into(),
        host: acl.host.as_ref().into(),
        operation: acl.operation.code(),
        permission_type: acl.effect.code(),
        ..Default::default()
    });
    DescribeAclsResource {
        resource_type: acls[0].resource_type.code(),
        resource_name: acls[0].name.as_ref().into(),
        pattern_type: acls[0].pattern_type.code(),
        acls: descriptions.collect(),
        ..Default::default()
    }
}
