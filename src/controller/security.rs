//! The checks that the commands for ACLs, users and quotas share, and the check that a command is still authorized.

use super::{Rejection, RejectionCode};
use crate::metadata::Image;
use crate::metadata::limits::{MAX_SECURITY_CHANGES, MAX_SECURITY_NAME_BYTES};
use crate::metadata::security::AclVersion;

/// Rejects a client's command if the broker authorized it with ACLs that are no longer current.
///
/// A broker's metadata can lag, so it may permit a request that a committed change forbids. After this rejection, the
/// broker catches up and authorizes the request again.
pub(crate) fn check_acl_version(image: &Image, authorized_with: Option<AclVersion>) -> Result<(), Rejection> {
    if authorized_with.is_none_or(|version| version == image.acl_version()) {
        return Ok(());
    }
    Err(RejectionCode::StaleAcls.because("The ACLs changed while the request was being authorized. Try again."))
}

/// Rejects a whole request if it has too many items.
pub(super) fn check_request(items: usize) -> Result<(), Rejection> {
    if items <= MAX_SECURITY_CHANGES {
        return Ok(());
    }
    let message = format!("The request has {items} changes, but the limit is {MAX_SECURITY_CHANGES}.");
    Err(RejectionCode::PolicyViolation.because(message))
}

/// Rejects a value that is too long to store. Call this before quoting the value in another message.
pub(super) fn check_length(code: RejectionCode, what: &str, value: impl AsRef<[u8]>) -> Result<(), Rejection> {
    match value.as_ref().len() {
        0..=MAX_SECURITY_NAME_BYTES => Ok(()),
        len => Err(code.because(format!("The {what} has {len} bytes, but the limit is {MAX_SECURITY_NAME_BYTES}."))),
    }
}

/// Rejects a change that would leave the cluster with more than `limit` of `what`.
pub(super) fn check_capacity(what: &str, count: usize, limit: usize) -> Result<(), Rejection> {
    if count <= limit {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!("The cluster has reached its limit of {limit} {what}.")))
}
