//! Changes the ACLs of the source, and checks that the mirror follows them and keeps its own (I36).
//!
//! The clients are super users, so no ACL affects them. The security suite checks that ACLs are enforced. Each
//! comparison uses the metadata of both clusters, so a command that takes effect late cannot mislead it.

use std::collections::BTreeSet;
use std::time::Duration;

use dohle::controller::{Command, CreateAcls, DeleteAcls};
use dohle::metadata::acls::{Acl, AclFilter, Effect, Operation, PatternType, ResourceType, WILDCARD};
use futures_util::FutureExt;
use tokio::time::sleep;

use super::{INPUT, Mirroring, Site, run_with_background};
use crate::world::rng::SharedRng;

/// The flags that a node needs in addition, because a source without an authorizer does not list its ACLs.
pub const NODE_FLAGS: &str = "--set authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer \
                              --set super.users=User:ANONYMOUS";

fn acl_of(user: &str, effect: Effect) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: INPUT.into(),
        principal: format!("User:{user}").into(),
        host: WILDCARD.into(),
        operation: Operation::Read,
        effect,
    }
}

/// Returns the ACLs that only the mirror has.
fn local_acls() -> [Acl; 2] {
    [acl_of("local", Effect::Allow), acl_of("local-guest", Effect::Deny)]
}

/// Gives each cluster its first ACLs. Call this before the mirror exists.
pub async fn create_initial(mirroring: &Mirroring) {
    mirroring.announce("both clusters to create their ACLs");
    create(&mirroring.source, &acl_of("first", Effect::Allow)).await;
    for acl in local_acls() {
        create(&mirroring.mirror, &acl).await;
    }
}

/// Keeps changing the source's ACLs until the promotion is due, and waits until they have been copied.
pub async fn change_until_due(mirroring: &Mirroring, rng: &SharedRng) {
    let source = &mirroring.source;
    let due = mirroring.wait_for("the end of the changes to the ACLs", || mirroring.is_promotion_due.get());
    run_with_background(vec![keep_changing(source, rng).boxed_local()], due.boxed_local()).await;
    mirroring.wait_until_ok("the ACLs to be copied", || check_copied(mirroring)).await;

    // Nothing waits for this change, so the check of the planned promotion has to copy it.
    create(source, &acl_of("last", Effect::Allow)).await;
    delete(source, &acl_of("first", Effect::Allow)).await;
}

/// Creates ALLOW and DENY ACLs, and deletes each of them a few seconds later.
async fn keep_changing(site: &Site, rng: &SharedRng) {
    let numbered = |number: u64| {
        let effect = if number.is_multiple_of(3) { Effect::Deny } else { Effect::Allow };
        acl_of(&format!("user-{number}"), effect)
    };
    for number in 0..u64::MAX {
        create(site, &numbered(number + 3)).await;
        delete(site, &numbered(number)).await;
        sleep(Duration::from_millis(rng.between(300, 2_500))).await;
    }
}

/// Changes the ACLs of the new primary before the old one has read them. The grant that is revoked here was made on the
/// old primary, and must disappear there too.
pub async fn change_after_swap(mirroring: &Mirroring) {
    mirroring.announce("the new primary to change its ACLs");
    create(&mirroring.mirror, &acl_of("new-guest", Effect::Deny)).await;
    delete(&mirroring.mirror, &acl_of("last", Effect::Allow)).await;
}

/// Checks that the mirror has exactly the source's ACLs and its own.
pub fn check_copied(mirroring: &Mirroring) -> Result<(), String> {
    let mut expected = list(&mirroring.source);
    expected.extend(local_acls());
    compare(&mirroring.mirror, &expected)
}

/// Checks that the old primary has exactly the ACLs of the new one.
pub fn check_copied_back(mirroring: &Mirroring) -> Result<(), String> {
    compare(&mirroring.source, &list(&mirroring.mirror))
}

fn compare(site: &Site, expected: &BTreeSet<Acl>) -> Result<(), String> {
    let found = list(site);
    if let Some(acl) = expected.difference(&found).next() {
        return Err(format!("the {} lacks the ACL {acl}", site.name));
    }
    match found.difference(expected).next() {
        Some(acl) => Err(format!("the {} still has the ACL {acl}", site.name)),
        None => Ok(()),
    }
}

fn list(site: &Site) -> BTreeSet<Acl> {
    let image = site.image();
    image.acls().iter().cloned().collect()
}

async fn create(site: &Site, acl: &Acl) {
    let command = Command::CreateAcls(CreateAcls { acls: vec![acl.clone()] });
    site.reconcile(|image| (!image.acls().contains(acl)).then(|| command.clone())).await;
}

async fn delete(site: &Site, acl: &Acl) {
    let command = Command::DeleteAcls(DeleteAcls { filters: vec![AclFilter::from(acl)] });
    site.reconcile(|image| image.acls().contains(acl).then(|| command.clone())).await;
}
