//! What the handlers for ACLs, users and quotas share: access to that metadata, and submitting changes to it.

use std::sync::Arc;

use super::api_error::{ApiError, merge_results};
use super::context::RequestContext;
use crate::controller::{Command, Reply};
use crate::kafka_wire::messages::delete_acls::DeleteAclsFilter;
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::{AclFilter, Acls, Effect, Operation, PatternFilter, ResourceType};
use crate::metadata::limits::MAX_SECURITY_NAME_BYTES;
use crate::metadata::quotas::Quotas;
use crate::metadata::users::Users;
use crate::server::kafka::auth::{Authorized, Resource};
use crate::server::kafka::limits::ALTER_CONFIGS_TIMEOUT;

/// The code with which a filter matches every resource type, operation or permission type.
const ANY: i8 = 1;

impl RequestContext {
    pub(crate) fn acls(&self, authorized: &Authorized) -> Arc<Acls> {
        Arc::clone(self.broker(authorized).image().acls())
    }

    pub(crate) fn users(&self, authorized: &Authorized) -> Arc<Users> {
        Arc::clone(self.broker(authorized).image().users())
    }

    pub(crate) fn quotas(&self, authorized: &Authorized) -> Arc<Quotas> {
        Arc::clone(self.broker(authorized).image().quotas())
    }

    /// Authorizes a change of ACLs. As in Kafka, this fails with SECURITY_DISABLED if ACLs would have no effect.
    pub(crate) fn authorize_acl_change(&self) -> Result<Authorized, ApiError> {
        let authorized = self.authorize_strictly(Resource::Cluster)?;
        if !self.listener_context().security.authorizer.is_enabled() {
            return Err(ApiError::new(ErrorCode::SecurityDisabled, "No Authorizer is configured."));
        }
        Ok(authorized)
    }

    /// Submits the valid `items` as one command that replies with `Reply::Outcomes`. Returns the result of every item.
    pub(crate) async fn submit_items<T: Clone>(
        &self,
        authorized: Result<Authorized, ApiError>,
        items: Vec<Result<T, ApiError>>,
        to_command: impl FnOnce(Vec<T>) -> Command,
    ) -> Vec<Result<(), ApiError>> {
        let authorized = match authorized {
            Ok(authorized) => authorized,
            Err(error) => return vec![Err(error); items.len()],
        };
        let command = to_command(items.iter().flatten().cloned().collect());
        let outcomes = self.submit(&command, authorized, ALTER_CONFIGS_TIMEOUT).await.map(|reply| match reply {
            Reply::Outcomes(outcomes) => outcomes,
            other => unreachable!("unexpected response to {}: {other:?}", self.header.api.name()),
        });
        merge_results(items, outcomes).map(|outcome| outcome?.map_err(|rejection| (&rejection).into())).collect()
    }
}

pub(crate) fn invalid_request(message: impl Into<Text>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Converts one of Kafka's codes in an ACL or a filter. `field` is Kafka's name for it.
pub(crate) fn parse_code<T>(code: i8, from_code: fn(i8) -> Option<T>, field: &str) -> Result<T, ApiError> {
    from_code(code).ok_or_else(|| invalid_request(format!("Invalid {field} {code}")))
}

pub(crate) fn parse_filter(filter: &DeleteAclsFilter) -> Result<AclFilter, ApiError> {
    fn parse<T>(code: i8, from_code: fn(i8) -> Option<T>, field: &str) -> Result<Option<T>, ApiError> {
        (code != ANY).then(|| parse_code(code, from_code, field)).transpose()
    }
    Ok(AclFilter {
        resource_type: parse(filter.resource_type_filter, ResourceType::from_code, "resourceType")?,
        pattern: parse_code(filter.pattern_type_filter, PatternFilter::from_code, "patternType")?,
        name: filter.resource_name_filter.as_deref().map(str::to_owned),
        principal: filter.principal_filter.as_deref().map(str::to_owned),
        host: filter.host_filter.as_deref().map(str::to_owned),
        operation: parse(filter.operation, Operation::from_code, "operation")?,
        effect: parse(filter.permission_type, Effect::from_code, "permissionType")?,
    })
}

/// Returns the start of a client's string, so that an error message that quotes it still fits in a response.
pub(crate) fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_SECURITY_NAME_BYTES)]
}
