//! DescribeUserScramCredentials (50), version 0. Dohle has no SCRAM credentials, so the list of all users is empty.
//!
//! Errors (per user): RESOURCE_NOT_FOUND for any requested user, or DUPLICATE_RESOURCE if the user is listed twice.

use std::collections::BTreeMap;

use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::wire::messages::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
};
use crate::wire::{ErrorCode, Text};

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) fn handle(
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    if let Err(ApiError { code: error_code, message }) = context.authorize_one(Resource::Cluster) {
        return DescribeUserScramCredentialsResponse { error_code, error_message: Some(message), ..Default::default() };
    }
    let mut counts: BTreeMap<Text, usize> = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        *counts.entry(user.name).or_default() += 1;
    }
    let results = counts.into_iter().map(|(user, count)| {
        let (error_code, reason) = match count {
            1 => (ErrorCode::ResourceNotFound, "Attempt to describe a user credential that does not exist"),
            _ => (
                ErrorCode::DuplicateResource,
                "Cannot describe SCRAM credentials for the same user twice in a single request",
            ),
        };
        let error_message = Some(format!("{reason}: {user}").into());
        DescribeUserScramCredentialsResult { user, error_code, error_message, ..Default::default() }
    });
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}
