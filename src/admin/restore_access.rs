//! Checks who may restore a deleted topic under another name.
//!
//! ACLs refer to names, so a new name would change who can read the old records. The caller must therefore be able to
//! copy those records itself, and the new name must not have a reader that the old one lacks.

use std::collections::BTreeSet;

use tonic::Status;

use crate::grpc::admin::RestoreTopicRequest;
use crate::grpc::join_hints;
use crate::metadata::Image;
use crate::metadata::acls::{Acls, Effect, Operation, ResourceType, WILDCARD, WILDCARD_PRINCIPAL};
use crate::server::http_auth::Caller;

/// Fails unless the caller may restore the requested topic as `new_name`. `is_open_by_default` is the value of
/// `allow.everyone.if.no.acl.found`.
pub(super) fn check_access(
    image: &Image,
    caller: &Caller,
    request: &RestoreTopicRequest,
    new_name: &str,
    is_open_by_default: bool,
) -> Result<(), Status> {
    let old_name = request.name.as_str();
    caller.require(image, Operation::Read, ResourceType::Topic, old_name)?;
    caller.require(image, Operation::Write, ResourceType::Topic, new_name)?;
    let operations = [Some(Operation::Create), request.replace.then_some(Operation::Delete)];
    for operation in operations.into_iter().flatten().filter(|operation| !caller.may_on_cluster(image, *operation)) {
        caller.require(image, operation, ResourceType::Topic, new_name)?;
    }

    let before = Readers::of(image.acls(), old_name, is_open_by_default);
    let after = Readers::of(image.acls(), new_name, is_open_by_default);
    if after.is_within(&before) {
        return Ok(());
    }
    let message = format!("the ACLs of {new_name} may let users read the records who may not read {old_name}");
    let hint =
        format!("choose another name, or run `dohle acl list` and let the readers of {new_name} read {old_name}");
    Err(Status::failed_precondition(join_hints(message, [hint])))
}

/// The principal and the host of each of some ACLs.
type Clients<'a> = BTreeSet<(&'a str, &'a str)>;

/// The clients whom the ACLs allow and forbid to read one topic name.
struct Readers<'a> {
    allowed: Clients<'a>,
    denied: Clients<'a>,
}

impl<'a> Readers<'a> {
    fn of(acls: &'a Acls, name: &str, is_open_by_default: bool) -> Self {
        let mut readers = Self { allowed: Clients::new(), denied: Clients::new() };
        let mut is_covered = false;
        for acl in acls.iter().filter(|acl| acl.resource_type == ResourceType::Topic && acl.covers(name)) {
            is_covered = true;
            if matches!(acl.operation, Operation::Read | Operation::All) {
                let clients = if acl.effect == Effect::Deny { &mut readers.denied } else { &mut readers.allowed };
                clients.insert((&*acl.principal, &*acl.host));
            }
        }
        if is_open_by_default && !is_covered {
            readers.allowed.insert((WILDCARD_PRINCIPAL, WILDCARD));
        }
        readers
    }

    /// Returns whether each of these readers is certainly among `others` too.
    fn is_within(&self, others: &Readers<'_>) -> bool {
        let is_granted = self.allowed.iter().all(|client| includes(&others.allowed, *client));
        let is_still_denied = |client: &(&str, &str)| includes(&self.denied, *client) || !self.may_allow(client.0);
        is_granted && others.denied.iter().all(is_still_denied)
    }

    /// Returns whether an ALLOW applies to `principal`, which may be the wildcard, from any host.
    fn may_allow(&self, principal: &str) -> bool {
        let has_entry = |principal: &str| {
            let allowed: &Clients<'_> = &self.allowed;
            allowed.range((principal, "")..).next().is_some_and(|first| first.0 == principal)
        };
        let is_anybody = principal == WILDCARD_PRINCIPAL && !self.allowed.is_empty();
        is_anybody || has_entry(principal) || has_entry(WILDCARD_PRINCIPAL)
    }
}

/// Returns whether one of `clients` stands for all that this principal and host stand for.
fn includes<'a>(clients: &Clients<'a>, (principal, host): (&'a str, &'a str)) -> bool {
    let candidates =
        [(principal, host), (principal, WILDCARD), (WILDCARD_PRINCIPAL, host), (WILDCARD_PRINCIPAL, WILDCARD)];
    candidates.iter().any(|candidate| clients.contains(candidate))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::acls::{Acl, PatternType};

    /// Returns whether `old` may be restored as `new`, given ACLs for reading as their effect, topic and principal.
    fn may_rename(rules: &[(Effect, &str, &str)], is_open_by_default: bool) -> bool {
        let to_acl = |&(effect, name, principal): &(Effect, &str, &str)| Acl {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            name: name.into(),
            principal: principal.into(),
            host: WILDCARD.into(),
            operation: Operation::Read,
            effect,
        };
        let acls: Acls = rules.iter().map(to_acl).collect();
        Readers::of(&acls, "new", is_open_by_default).is_within(&Readers::of(&acls, "old", is_open_by_default))
    }

    #[test]
    fn a_new_name_must_not_add_a_reader() {
        use Effect::{Allow, Deny};
        assert!(may_rename(&[(Allow, "old", "User:ada")], false));
        assert!(!may_rename(&[(Allow, "old", "User:ada")], true), "everyone may read a name without ACLs");
        assert!(!may_rename(&[(Allow, "old", "User:ada"), (Allow, "new", "User:eve")], false));
        assert!(may_rename(&[(Allow, "old", "User:*"), (Allow, "new", "User:eve")], false));
        assert!(!may_rename(&[(Allow, "*", "User:*"), (Deny, "old", "User:eve")], false));
        assert!(may_rename(&[(Allow, "*", "User:*"), (Deny, "*", "User:eve")], false));
        assert!(may_rename(&[(Allow, "*", "User:ada"), (Deny, "old", "User:eve")], false));
    }
}
