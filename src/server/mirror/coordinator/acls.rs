//! Copies the changes of a source's ACLs. As in `sync.rs`, two of its brokers must report each change.
//!
//! This is independent of the topics, so neither their number nor a failure to read them delays a revocation.

use std::collections::BTreeSet;

use tracing::info;

use super::sync::{Comparison, check_cluster_id};
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::controller::{AclChange, MAX_ACL_CHANGES, find_acl_changes};
use crate::server::mirror::survey::acls::SourceAcls;
use crate::server::mirror::survey::catalog::{dial_any, read_acls, read_identity};
use crate::server::mirror::survey::not_copied::{NO_AUTHORIZER, NotCopied};

/// The result of comparing the ACLs.
#[derive(Default)]
pub(super) struct AclOutcome {
    /// Whether some changes have yet to be confirmed or stored. Another comparison resolves that.
    pub is_outdated: bool,
    /// The ACLs that cannot be copied exactly.
    pub remarks: Vec<NotCopied>,
}

/// The report of one broker of the source.
struct AclReading {
    /// The brokers that can confirm the report, in the order in which to try them.
    witnesses: Vec<NodeId>,
    /// This is `None` if the source has no authorizer.
    acls: Option<SourceAcls>,
}

impl Comparison<'_> {
    /// Reads the source's ACLs, makes the changes, and returns what remains.
    pub(super) async fn follow_acls(&self) -> Result<AclOutcome, HintedError> {
        if !self.mirror.spec.copies_acls {
            return Ok(AclOutcome::default());
        }
        let first = self.query_acls(&self.first_candidates().await?).await?;
        let remarks = match &first.acls {
            Some(acls) => acls.not_copied.clone(),
            None => vec![NotCopied::note("ACLs", NO_AUTHORIZER)],
        };
        if self.list_changes(&first).is_empty() && !self.always_confirms {
            return Ok(AclOutcome { is_outdated: false, remarks });
        }

        let second = self.query_acls(&first.witnesses).await?;
        let confirmed = confirm(&self.list_changes(&first), &self.list_changes(&second));
        for changes in confirmed.chunks(MAX_ACL_CHANGES) {
            // The later changes may grant what the one that has failed would restrict.
            if let Some((name, rejection)) = self.submit(Vec::new(), changes.to_vec()).await?.first() {
                return Err(HintedError::new(format!("{name}: {}", rejection.message)));
            }
            let count = changes.len();
            info!(event = "mirror.acls_updated", mirror = %self.mirror.name, count, "updated the copied ACLs");
        }
        let is_outdated = !self.list_changes(&first).is_empty() || !self.list_changes(&second).is_empty();
        Ok(AclOutcome { is_outdated, remarks })
    }

    async fn query_acls(&self, candidates: &[NodeId]) -> Result<AclReading, HintedError> {
        let (broker, connection) = dial_any(self.source, candidates).await?;
        let identity = read_identity(&connection).await?;
        check_cluster_id(self.mirror, &identity.cluster_id)?;
        let witnesses = self.second_candidates(broker, &identity.brokers);
        Ok(AclReading { witnesses, acls: read_acls(&connection).await? })
    }

    fn list_changes(&self, reading: &AclReading) -> Vec<AclChange> {
        let Some(acls) = &reading.acls else { return Vec::new() };
        find_acl_changes(&self.broker.image(), self.mirror.id, &acls.copied)
    }
}

/// Returns the changes that both brokers call for, in their order. A disagreement never delays another restriction, but
/// all grants wait while only one of the brokers knows some restriction.
fn confirm(first: &[AclChange], second: &[AclChange]) -> Vec<AclChange> {
    let first_set: BTreeSet<&AclChange> = first.iter().collect();
    let second_set: BTreeSet<&AclChange> = second.iter().collect();
    let may_grant = !first_set.symmetric_difference(&second_set).any(|change| change.restricts());
    let agreed = first.iter().filter(|change| second_set.contains(change));
    agreed.filter(|change| may_grant || change.restricts()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::acls::{Acl, Effect, Operation, PatternType, ResourceType};

    /// Parses words such as `-a`, which revokes a grant on the topic `a`, and `+b`, which makes one.
    fn parse(text: &str) -> Vec<AclChange> {
        let to_change = |word: &str| AclChange {
            acl: Acl {
                resource_type: ResourceType::Topic,
                pattern_type: PatternType::Literal,
                name: word[1..].into(),
                principal: "User:ada".into(),
                host: "*".into(),
                operation: Operation::Read,
                effect: Effect::Allow,
            },
            is_present: word.starts_with('+'),
        };
        text.split_whitespace().map(to_change).collect()
    }

    #[test]
    fn a_disagreement_delays_only_itself_and_the_grants() {
        for (first, second, expected) in [
            ("-a +b", "-a +b", "-a +b"),
            ("-a +b", "", ""),
            ("-a +b +c", "-a +b +d", "-a +b"),
            ("-a -c +b", "-a +b", "-a"),
            ("-a +b", "-a -c +b", "-a"),
        ] {
            assert_eq!(confirm(&parse(first), &parse(second)), parse(expected), "{first} and {second}");
        }
    }
}
