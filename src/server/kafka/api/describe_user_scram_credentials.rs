//! DescribeUserScramCredentials (50), version 0. Lists the mechanisms and iteration counts of users, but no secrets. A
//! request that names no user lists all of them.
//!
//! Errors (per user): RESOURCE_NOT_FOUND, or DUPLICATE_RESOURCE if the user is listed twice.

use std::collections::BTreeMap;

use crate::base::quote::excerpt;
use crate::kafka_wire::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::Operation;
use crate::metadata::users::Users;
use crate::server::kafka::auth::{Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) fn handle(
    context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = match context.authorize_one(Resource::Cluster) {
        Ok(authorized) => context.users(&authorized),
        Err(ApiError { code: error_code, message }) => {
            // As in Kafka, each requested user gets a result with the error, but without the user's name.
            let denied = DescribeUserScramCredentialsResult { error_code, ..Default::default() };
            let error_message = Some(message);
            let results = vec![denied; request.users.map_or(0, |users| users.len())];
            return DescribeUserScramCredentialsResponse { error_code, error_message, results, ..Default::default() };
        }
    };
    let mut counts: BTreeMap<Text, usize> = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        *counts.entry(user.name).or_default() += 1;
    }
    if counts.is_empty() {
        counts.extend(users.names().map(|name| (name.into(), 1)));
    }
    let results = counts.into_iter().map(|(user, count)| describe(&users, user, count));
    DescribeUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

/// Describes a user that the request names `count` times.
fn describe(users: &Users, user: Text, count: usize) -> DescribeUserScramCredentialsResult {
    let (error_code, reason) = if count > 1 {
        (ErrorCode::DuplicateResource, "Cannot describe SCRAM credentials for the same user twice in a single request")
    } else if !users.contains(&user) {
        (ErrorCode::ResourceNotFound, "Attempt to describe a user credential that does not exist")
    } else {
        let infos = users.credentials(&user).map(|(mechanism, credential)| CredentialInfo {
            mechanism: mechanism.code(),
            iterations: credential.iterations.cast_signed(),
            ..Default::default()
        });
        return DescribeUserScramCredentialsResult { credential_infos: infos.collect(), user, ..Default::default() };
    };
    let error_message = Some(format!("{reason}: {}", excerpt(&user)).into());
    DescribeUserScramCredentialsResult { user, error_code, error_message, ..Default::default() }
}
