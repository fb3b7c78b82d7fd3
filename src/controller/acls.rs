//! Handles CreateAcls and DeleteAcls. Each ACL or filter of a request succeeds or fails on its own.
//!
//! Both commands are safe to resend: it is not an error to create an ACL that exists, or to match none with a filter.

use super::draft::Draft;
use super::mirror_guards::check_acl_deletion;
use super::security::{check_capacity, check_length, check_request};
use super::{Rejection, RejectionCode};
use crate::metadata::MetadataRecord;
use crate::metadata::acls::{Acl, AclFilter, CLUSTER_NAME, ResourceType};
use crate::metadata::limits::MAX_SECURITY_CHANGES;

/// Maximum number of ACLs in a cluster. Every node keeps all of them in memory, at about 200 bytes each.
pub(super) const MAX_ACLS: usize = 100_000;

/// Maximum number of times that one request may compare an ACL with a filter. The controller is blocked meanwhile.
pub(super) const MAX_ACL_COMPARISONS: usize = 5_000_000;

/// A request to create ACLs. The reply is `Reply::Outcomes`, with one entry for each ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateAcls {
    pub acls: Vec<Acl>,
}

/// A request to delete the ACLs that match any filter. The reply is `Reply::DeletedAcls`, with one entry per filter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeleteAcls {
    pub filters: Vec<AclFilter>,
}

pub(super) fn create(draft: &mut Draft<'_>, request: &CreateAcls) -> Result<Vec<Result<(), Rejection>>, Rejection> {
    check_request(request.acls.len())?;
    let outcomes = request.acls.iter().map(|acl| create_one(draft, acl)).collect();
    // The limit rejects the whole request. Otherwise an ALLOW could be stored without the DENY that restricts it.
    check_capacity("ACLs", draft.image().acls().len(), MAX_ACLS)?;
    Ok(outcomes)
}

pub(super) fn create_one(draft: &mut Draft<'_>, acl: &Acl) -> Result<(), Rejection> {
    let invalid = RejectionCode::InvalidRequest;
    for (what, value) in [("resource name", &acl.name), ("principal", &acl.principal), ("host", &acl.host)] {
        check_length(invalid, what, &**value)?;
    }
    if acl.resource_type == ResourceType::Cluster && &*acl.name != CLUSTER_NAME {
        return Err(invalid.because(format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")));
    }
    if acl.name.is_empty() {
        return Err(invalid.because("Invalid empty resource name"));
    }
    if !acl.principal.contains(':') {
        return Err(invalid.because(format!(
            "Could not parse principal from `{}` (no colon is present separating the principal type from the \
             principal name)",
            acl.principal.escape_debug()
        )));
    }
    if !draft.image().acls().contains(acl) {
        draft.record(MetadataRecord::AclCreated { acl: acl.clone() });
    }
    Ok(())
}

/// Deletes ACLs. As in Kafka, an ACL that matches several filters is listed for each of them.
pub(super) fn delete(
    draft: &mut Draft<'_>,
    request: &DeleteAcls,
) -> Result<Vec<Result<Vec<Acl>, Rejection>>, Rejection> {
    check_request(request.filters.len())?;
    let before = draft.image().acls().clone();
    let mut comparisons = 0;
    let mut matches = 0;
    let mut results = Vec::new();
    for filter in &request.filters {
        let mut deleted = Vec::new();
        for acl in before.candidates(filter) {
            comparisons += 1;
            if filter.matches(acl) {
                matches += 1;
                deleted.push(acl.clone());
            }
            check_effort(comparisons, matches)?;
        }
        if let Err(rejection) = deleted.iter().try_for_each(|acl| check_acl_deletion(draft.image(), acl)) {
            results.push(Err(rejection));
            continue;
        }
        for acl in &deleted {
            if draft.image().acls().contains(acl) {
                draft.record(MetadataRecord::AclDeleted { acl: acl.clone() });
            }
        }
        results.push(Ok(deleted));
    }
    Ok(results)
}

/// Rejects a deletion whose reply would be too large, or that would keep the controller busy for too long.
fn check_effort(comparisons: usize, matches: usize) -> Result<(), Rejection> {
    let message = if matches > MAX_SECURITY_CHANGES {
        format!("Cannot remove more than {MAX_SECURITY_CHANGES} acls in a single delete operation.")
    } else if comparisons > MAX_ACL_COMPARISONS {
        "The request has too many filters for this number of ACLs. Send fewer filters at a time.".to_owned()
    } else {
        return Ok(());
    };
    Err(RejectionCode::InvalidRequest.because(message))
}
