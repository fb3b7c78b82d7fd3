//! Maps the registry's permissions to Kafka's ACLs.
//!
//! The subjects `T-key` and `T-value` belong to the topic resource `T`, and any other subject to the topic resource of
//! the same name.
//!
//! | Action | On a subject | Without a subject |
//! |---|---|---|
//! | read | `Describe` | any caller |
//! | register | `Write` | |
//! | delete | `Delete` | |
//! | change the configuration or mode | `AlterConfigs` | `AlterConfigs` on the cluster |
//! | choose an id | | `Alter` on the cluster |

use crate::coordinator::registry::{Action, Outcome, Permission, Purpose, Registry, Request};
use crate::metadata::Image;
use crate::metadata::acls::{CLUSTER_NAME, Operation, ResourceType};
use crate::schema::Budget;
use crate::server::http_auth::Caller;

/// Handles a request with the permissions of `caller`. A denial is logged only if it fails the request, or would
/// do so after an audit, because listings check every subject.
pub(super) fn handle(
    registry: &Registry,
    request: &Request,
    now_ms: i64,
    caller: &Caller,
    image: &Image,
    budget: Budget,
) -> Outcome {
    let is_allowed = |permission: Permission<'_>| {
        let Some((operation, kind, name)) = required_access(permission) else { return true };
        match permission.purpose {
            Purpose::Require => caller.require(image, operation, kind, name).is_ok(),
            Purpose::Filter => caller.is_only_audited(operation, kind) || caller.may(image, operation, kind, name),
            // An audit must search for a real grant, or it would report an unneeded rule as missing.
            Purpose::Search => caller.may(image, operation, kind, name),
        }
    };
    registry.handle(request, now_ms, &caller.owner(), budget, &is_allowed)
}

/// Returns whether `request` is a lookup by id that is cheap enough for the registry's thread.
pub(super) fn is_quick_lookup(registry: &Registry, request: &Request, caller: &Caller, image: &Image) -> bool {
    let is_allowed = |permission: Permission<'_>| {
        required_access(permission).is_none_or(|(operation, kind, name)| caller.may(image, operation, kind, name))
    };
    registry.is_quick_lookup(request, &is_allowed)
}

/// Returns the operation and the resource that the ACLs must allow, or `None` if every caller has the permission.
fn required_access(Permission { action, subject, .. }: Permission<'_>) -> Option<(Operation, ResourceType, &str)> {
    let operation = match action {
        Action::Read => Operation::Describe,
        Action::Register => Operation::Write,
        Action::Delete => Operation::Delete,
        Action::Configure => Operation::AlterConfigs,
        Action::Import => Operation::Alter,
    };
    let Some(subject) = subject else {
        return (action != Action::Read).then_some((operation, ResourceType::Cluster, CLUSTER_NAME));
    };
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key")).unwrap_or(subject);
    Some((operation, ResourceType::Topic, topic))
}
