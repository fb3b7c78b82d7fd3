//! DeleteAcls (31), versions 1-3. Deletes the ACLs that match any of the filters, and lists them for each filter.
//!
//! Errors (per filter): SECURITY_DISABLED without an authorizer; INVALID_REQUEST for an unknown code or too many
//! matches; REQUEST_TIMED_OUT if no controller is active.

use std::rc::Rc;

use crate::controller::{Command, DeleteAcls, Reply};
use crate::kafka_wire::messages::delete_acls::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};
use crate::metadata::acls::{Acl, Operation};
use crate::server::kafka::auth::Permission;
use crate::server::kafka::limits::ALTER_CONFIGS_TIMEOUT;
use crate::server::kafka::request::api_error::{ApiError, merge_results};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::security::parse_filter;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: DeleteAclsRequest) -> DeleteAclsResponse {
    let filter_results = match context.authorize_acl_change() {
        Ok(authorized) => {
            let filters: Vec<_> = request.filters.iter().map(parse_filter).collect();
            let command = Command::DeleteAcls(DeleteAcls { filters: filters.iter().flatten().cloned().collect() });
            let deleted = context.submit(&command, authorized, ALTER_CONFIGS_TIMEOUT).await.map(|reply| match reply {
                Reply::DeletedAcls(deleted) => deleted,
                other => unreachable!("unexpected response to DeleteAcls: {other:?}"),
            });
            let outcomes = merge_results(filters, deleted).map(|outcome| outcome?.map_err(|it| ApiError::from(&it)));
            outcomes.map(to_result).collect()
        }
        Err(error) => vec![to_result(Err(error)); request.filters.len()],
    };
    DeleteAclsResponse { filter_results, ..Default::default() }
}

fn to_result(outcome: Result<Vec<Acl>, ApiError>) -> DeleteAclsFilterResult {
    match outcome {
        Ok(acls) => DeleteAclsFilterResult { matching_acls: acls.iter().map(to_match).collect(), ..Default::default() },
        Err(ApiError { code, message }) => {
            DeleteAclsFilterResult { error_code: code, error_message: Some(message), ..Default::default() }
        }
    }
}

fn to_match(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        resource_type: acl.resource_type.code(),
        resource_name: acl.name.as_ref().into(),
        pattern_type: acl.pattern_type.code(),
        principal: acl.principal.as_ref().into(),
        host: acl.host.as_ref().into(),
        operation: acl.operation.code(),
        permission_type: acl.effect.code(),
        ..Default::default()
    }
}
