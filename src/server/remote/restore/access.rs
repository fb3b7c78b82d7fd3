//! Decides which ACLs a restore adds, so that no client gets access that the source did not give. Performs no I/O.

use super::plan::{Action, Plan, skip_hint};
use super::report::{list_first, not_restored};
use crate::base::counts::count_of;
use crate::base::error::HintedError;
use crate::base::quote::excerpt;
use crate::grpc::admin::NotRestored;
use crate::metadata::Image;
use crate::metadata::acls::{Acl, Effect, Operation, ResourceType, WILDCARD_PRINCIPAL};
use crate::metadata::security::ANONYMOUS_USER;
use crate::server::remote::backup::contents::{Catalog, Protection};

#[derive(Default)]
pub(super) struct AccessPlan {
    /// The ACLs to create, in order.
    pub acls: Vec<Acl>,
    /// The number of ACLs in the backup that this cluster will still lack.
    pub omitted: u64,
    pub missing: Option<NotRestored>,
    pub warning: Option<String>,
}

/// Fails if this cluster would let more people read the records than the source did. Without this rule, anyone who
/// reaches an open cluster could also use its credentials to read a locked one from a shared store.
pub(super) fn check_protection(source: Protection, here: Protection) -> Result<(), HintedError> {
    let lock_hint = "restore into a cluster that was started with dohle.secure=true";
    let (difference, hint) = if source.requires_login && !here.requires_login {
        ("required a login on its admin port", lock_hint)
    } else if source.enforces_acls && !here.enforces_acls {
        ("enforced ACLs", lock_hint)
    } else if source.enforces_acls && !source.allows_if_no_acl && here.allows_if_no_acl {
        ("denied access to resources without ACLs", "restart the brokers with allow.everyone.if.no.acl.found=false")
    } else {
        return Ok(());
    };
    Err(HintedError::new(format!("the source {difference}, but this cluster does not")).with_hint(hint))
}

/// Fails if a topic would appear without an ACL that restricted it at the source.
pub(super) fn plan_access(
    catalog: &Catalog,
    plan: &Plan,
    image: &Image,
    here: Protection,
) -> Result<AccessPlan, HintedError> {
    let mut acls: Vec<Acl> = catalog.acls.iter().filter(|acl| !image.acls().contains(acl)).cloned().collect();
    let mut access = AccessPlan::default();

    // A repeated restore must not bring back what an operator has removed here since.
    if plan.is_resumed {
        check_new_topics(catalog, plan, &acls, here)?;
        let reason = "a repeated restore adds none";
        access.omitted = acls.len() as u64;
        access.missing = (!acls.is_empty()).then(|| not_restored(count_of(access.omitted, "ACL"), reason));
        return Ok(access);
    }

    let is_allow = |acl: &Acl| acl.effect != Effect::Deny;
    let grants = acls.iter().filter(|acl| is_allow(acl)).count();
    if here.checks_acls && !catalog.protection.checks_acls && grants > 0 {
        let reason = "the source ignored its ACLs, so anyone may have created them; run `dohle acl grant`";
        access.omitted = grants as u64;
        access.missing = Some(not_restored(count_of(access.omitted, "ALLOW ACL"), reason));
        acls.retain(|acl| !is_allow(acl));
    }

    let notable: Vec<&Acl> = acls.iter().filter(|acl| is_allow(acl) && is_notable(acl, image)).collect();
    access.warning = list_first(&notable).map(|list| {
        format!("these ACLs apply to everyone, to an existing user here, or to the cluster's administration: {list}")
    });

    // An ALLOW must not be stored without the DENY that restricts it.
    acls.sort_by_key(is_allow);
    Ok(AccessPlan { acls, ..access })
}

/// Fails if one of the `absent` ACLs restricts a topic that the restore would create.
fn check_new_topics(catalog: &Catalog, plan: &Plan, absent: &[Acl], here: Protection) -> Result<(), HintedError> {
    // If a topic without ACLs is open to everyone, even an ALLOW restricts it.
    let restricts = |acl: &&Acl| acl.effect == Effect::Deny || here.allows_if_no_acl;
    let restrictions: Vec<&Acl> =
        absent.iter().filter(|acl| acl.resource_type == ResourceType::Topic).filter(restricts).collect();
    for id in plan.list_new_tiered().into_iter().chain(plan.list(Action::CreateEmpty)) {
        let name = &catalog.topics[&id].name;
        if let Some(acl) = restrictions.iter().find(|acl| acl.covers(name)) {
            let acl = acl.to_string();
            let error = HintedError::new(format!("cannot restore topic {name} without the ACL {}", excerpt(&acl)));
            return Err(error.with_hint("a repeated restore adds no ACLs, so create it").with_hint(skip_hint(name)));
        }
    }
    Ok(())
}

/// Returns whether an ALLOW takes effect without a new user, or lets its holder grant further access.
fn is_notable(acl: &Acl, image: &Image) -> bool {
    let user = acl.principal.strip_prefix("User:").unwrap_or_default();
    let is_public = &*acl.principal == WILDCARD_PRINCIPAL || user == ANONYMOUS_USER;
    let administers =
        acl.resource_type == ResourceType::Cluster && matches!(acl.operation, Operation::All | Operation::Alter);
    is_public || administers || image.users().contains(user)
}
