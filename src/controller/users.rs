//! Handles AlterUsers, which changes SCRAM credentials, and SetSecurityStage, which creates the `admin` user.

use super::configs::check_stored_delegations;
use super::draft::Draft;
use super::security::{check_capacity, check_length, check_request};
use super::{Rejection, RejectionCode, mirrors};
use crate::metadata::MetadataRecord;
use crate::metadata::limits::SCRAM_ITERATIONS_RANGE;
use crate::metadata::security::{ADMIN_USER, ANONYMOUS_USER, LOCAL_OPERATOR, SecurityStage};
use crate::metadata::users::{ScramCredential, ScramMechanism};

/// Maximum number of SCRAM users in a cluster. Every node keeps all of them in memory, at about 200 bytes each.
const MAX_USERS: usize = 100_000;

/// A request to change SCRAM credentials. The reply is `Reply::Outcomes`, with one entry for each alteration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlterUsers {
    pub users: Vec<UserAlteration>,
}

/// The changes to one user, which are applied completely or not at all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UserAlteration {
    pub name: String,
    /// The new credential for each mechanism, or `None` to delete the credential.
    pub credentials: Vec<(ScramMechanism, Option<ScramCredential>)>,
}

/// A request to raise the security stage. It does nothing if the cluster is already at that stage or a later one. The
/// reply is `Reply::Done`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetSecurityStage {
    pub stage: SecurityStage,
    /// The credentials of the `admin` user. They are stored only when the stage first reaches `Audit` or a later one.
    pub admin_credentials: Vec<(ScramMechanism, ScramCredential)>,
}

pub(super) fn alter(draft: &mut Draft<'_>, request: &AlterUsers) -> Result<Vec<Result<(), Rejection>>, Rejection> {
    check_request(request.users.len())?;
    Ok(request.users.iter().map(|user| alter_one(draft, user)).collect())
}

fn alter_one(draft: &mut Draft<'_>, alteration: &UserAlteration) -> Result<(), Rejection> {
    let UserAlteration { name, credentials } = alteration;
    let users = draft.image().users();
    if name.is_empty() {
        return Err(RejectionCode::UnacceptableCredential.because("Username must not be empty"));
    }
    let is_reserved = name == LOCAL_OPERATOR || name == ANONYMOUS_USER;
    if is_reserved && credentials.iter().any(|(_, credential)| credential.is_some()) {
        return Err(RejectionCode::UnacceptableCredential.because("This user name is reserved"));
    }
    check_length(RejectionCode::UnacceptableCredential, "user name", name)?;
    for (index, (mechanism, credential)) in credentials.iter().enumerate() {
        if credentials[..index].iter().any(|(earlier, _)| earlier == mechanism) {
            let message = "A user credential cannot be altered twice in the same request";
            return Err(RejectionCode::DuplicateResource.because(message));
        }
        match credential {
            Some(credential) => validate(*mechanism, credential)?,
            None if users.credential(name, *mechanism).is_some() => {}
            None => {
                let message = "Attempt to delete a user credential that does not exist";
                return Err(RejectionCode::ResourceNotFound.because(message));
            }
        }
    }
    if !users.contains(name) {
        check_capacity("users", users.len() + 1, MAX_USERS)?;
    }
    for (mechanism, credential) in credentials {
        set_credential(draft, name, *mechanism, credential.as_ref());
    }
    Ok(())
}

fn validate(mechanism: ScramMechanism, credential: &ScramCredential) -> Result<(), Rejection> {
    let unacceptable = RejectionCode::UnacceptableCredential;
    if credential.iterations < *SCRAM_ITERATIONS_RANGE.start() {
        return Err(unacceptable.because("Too few iterations"));
    }
    if credential.iterations > *SCRAM_ITERATIONS_RANGE.end() {
        return Err(unacceptable.because("Too many iterations"));
    }
    if [&credential.stored_key, &credential.server_key].iter().any(|key| key.len() != mechanism.key_bytes()) {
        return Err(unacceptable.because(format!("The keys of {mechanism} must have {} bytes.", mechanism.key_bytes())));
    }
    check_length(unacceptable, "salt", &credential.salt)
}

fn set_credential(draft: &mut Draft<'_>, user: &str, mechanism: ScramMechanism, credential: Option<&ScramCredential>) {
    if draft.image().users().credential(user, mechanism) != credential {
        let user = user.to_owned();
        let credential = credential.cloned();
        draft.record(MetadataRecord::CredentialChanged { user, mechanism, credential });
    }
}

pub(super) fn set_stage(draft: &mut Draft<'_>, request: &SetSecurityStage) -> Result<(), Rejection> {
    let current = draft.image().security_stage();
    let stage = request.stage;
    if stage <= current {
        return Ok(());
    }
    if current < SecurityStage::Audit && stage >= SecurityStage::Audit {
        check_stored_delegations(draft)?;
        reset_admin(draft, &request.admin_credentials)?;
        // Anyone could have created a mirror, whose source could grant itself access after the ACLs have been checked.
        mirrors::pause_all(draft);
    }
    draft.record(MetadataRecord::SecurityStageSet { stage });
    Ok(())
}

/// Replaces all credentials of `admin`, which is about to become a super user. While the cluster was open, anyone could
/// have given it a password, so no earlier credential may remain.
fn reset_admin(draft: &mut Draft<'_>, credentials: &[(ScramMechanism, ScramCredential)]) -> Result<(), Rejection> {
    if credentials.is_empty() {
        return Err(RejectionCode::InvalidRequest.because("this security stage needs credentials for the admin user"));
    }
    for mechanism in ScramMechanism::VALUES {
        let credential = credentials.iter().find(|(found, _)| found == mechanism).map(|(_, credential)| credential);
        credential.map_or(Ok(()), |credential| validate(*mechanism, credential))?;
        set_credential(draft, ADMIN_USER, *mechanism, credential);
    }
    Ok(())
}
