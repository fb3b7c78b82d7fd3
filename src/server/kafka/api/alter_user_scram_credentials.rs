//! AlterUserScramCredentials (51), version 0. Sets or deletes SCRAM credentials. As in Kafka, a request may change only
//! one credential of each user. The broker derives the stored keys, so a salted password never leaves it.
//!
//! Errors (per user): UNACCEPTABLE_CREDENTIAL, with a message; UNSUPPORTED_SASL_MECHANISM; DUPLICATE_RESOURCE;
//! RESOURCE_NOT_FOUND; POLICY_VIOLATION if a limit is reached; REQUEST_TIMED_OUT if no controller is active;
//! CLUSTER_AUTHORIZATION_FAILED, also if the admin port is locked and another user changes a super user.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::controller::{AlterUsers, Command, UserAlteration};
use crate::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
    ScramCredentialUpsertion,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::acls::Operation;
use crate::metadata::limits::MAX_SECURITY_CHANGES;
use crate::metadata::users::ScramMechanism;
use crate::security::scram;
use crate::server::kafka::auth::{Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

/// One requested change: a mechanism's code, and the new credential unless it is to be deleted.
type Change<'a> = (i8, Option<&'a ScramCredentialUpsertion>);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deletions = request.deletions.iter().map(|it| (&it.name, (it.mechanism, None)));
    let upsertions = request.upsertions.iter().map(|it| (&it.name, (it.mechanism, Some(it))));
    let mut changes: BTreeMap<&Text, Vec<Change<'_>>> = BTreeMap::new();
    for (user, change) in deletions.chain(upsertions) {
        changes.entry(user).or_default().push(change);
    }
    // Deriving keys takes time, so it is done only for an authorized request of a permitted size.
    let authorized = context.authorize_strictly(Resource::Cluster).and_then(|authorized| {
        let message = format!("A request may change at most {MAX_SECURITY_CHANGES} users.");
        let is_permitted = changes.len() <= MAX_SECURITY_CHANGES;
        is_permitted.then_some(authorized).ok_or_else(|| ApiError::new(ErrorCode::PolicyViolation, message))
    });
    let alterations = changes.iter().map(|(user, changes)| match &authorized {
        Ok(_) if !context.listener_context().security.may_alter_user(context.client.principal(), user) => {
            Err(ApiError::new(ErrorCode::ClusterAuthorizationFailed, "Only a super user may change a super user."))
        }
        Ok(_) => to_alteration(user, changes),
        Err(error) => Err(error.clone()),
    });
    let alterations = alterations.collect();
    let outcomes =
        context.submit_items(authorized, alterations, |users| Command::AlterUsers(AlterUsers { users })).await;
    let results = changes.into_keys().zip(outcomes).map(|(user, outcome)| {
        let (error_code, error_message) = error_fields(outcome);
        AlterUserScramCredentialsResult { user: user.clone(), error_code, error_message, ..Default::default() }
    });
    AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

fn to_alteration(user: &str, changes: &[Change<'_>]) -> Result<UserAlteration, ApiError> {
    let unacceptable = |message: &str| ApiError::new(ErrorCode::UnacceptableCredential, message);
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    let (code, upsertion) = changes[0];
    let unknown = || ApiError::new(ErrorCode::UnsupportedSaslMechanism, "Unknown SCRAM mechanism");
    let mechanism = ScramMechanism::from_code(code).ok_or_else(unknown)?;
    if changes.len() > 1 {
        let message = "A user credential cannot be altered twice in the same request";
        return Err(ApiError::new(ErrorCode::DuplicateResource, message));
    }
    if upsertion.is_some_and(|it| it.salted_password.is_empty()) {
        return Err(unacceptable("The salted password must not be empty"));
    }
    // A negative count becomes 0, which the controller rejects as too few iterations.
    let iterations = |it: &ScramCredentialUpsertion| u32::try_from(it.iterations).unwrap_or(0);
    let credential = upsertion.map(|it| scram::credential(mechanism, &it.salted_password, &it.salt, iterations(it)));
    Ok(UserAlteration { name: user.to_owned(), credentials: vec![(mechanism, credential)] })
}
