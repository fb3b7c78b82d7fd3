//! CreateAcls (30), versions 1-3. Creates ACLs. Creating one that exists is not an error.
//!
//! Errors (per ACL): SECURITY_DISABLED without an authorizer; INVALID_REQUEST, with a message; POLICY_VIOLATION if a
//! limit is reached; REQUEST_TIMED_OUT if no controller is active.

use std::rc::Rc;

use crate::controller::{Command, CreateAcls};
use crate::kafka_wire::messages::create_acls::{AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse};
use crate::metadata::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use crate::server::kafka::auth::Permission;
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::security::parse_code;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(context: Rc<RequestContext>, request: CreateAclsRequest) -> CreateAclsResponse {
    let acls = request.creations.iter().map(to_acl).collect();
    let to_command = |acls| Command::CreateAcls(CreateAcls { acls });
    let outcomes = context.submit_items(context.authorize_acl_change(), acls, to_command).await;
    let results = outcomes.into_iter().map(|outcome| {
        let (error_code, error_message) = error_fields(outcome);
        AclCreationResult { error_code, error_message, ..Default::default() }
    });
    CreateAclsResponse { results: results.collect(), ..Default::default() }
}

fn to_acl(creation: &AclCreation) -> Result<Acl, ApiError> {
    Ok(Acl {
        resource_type: parse_code(creation.resource_type, ResourceType::from_code, "resourceType")?,
        pattern_type: parse_code(creation.resource_pattern_type, PatternType::from_code, "patternType")?,
        name: creation.resource_name.as_str().into(),
        principal: creation.principal.as_str().into(),
        host: creation.host.as_str().into(),
        operation: parse_code(creation.operation, Operation::from_code, "operation")?,
        effect: parse_code(creation.permission_type, Effect::from_code, "permissionType")?,
    })
}
