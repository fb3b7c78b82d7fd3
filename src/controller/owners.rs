//! Chooses who pays for the topics and the group settings that a command has changed.
//!
//! A principal that creates one of them, or makes it larger, becomes its owner and pays for all of it. A command
//! therefore never adds to another principal's use. If the previous owner paid instead, a user with a permission on one
//! of the cluster's topics could fill the metadata in the cluster's name.
//!
//! An operator's change leaves the owner as it is, and internal topics always belong to the cluster.

use std::collections::BTreeSet;

use super::draft::Draft;
use crate::base::ledger::Owner;
use crate::metadata::configs::ConfigScope;
use crate::metadata::{Image, MetadataRecord};

/// Records the owners of what the draft has changed since `before`.
pub(super) fn assign(draft: &mut Draft<'_>, before: &Image) {
    let changed: BTreeSet<ConfigScope> = draft.records().iter().filter_map(resized_scope).collect();
    for scope in changed {
        let after = draft.image();
        let Some(size) = after.size_of(&scope) else { continue };
        let has_grown = size > before.size_of(&scope).unwrap_or(0);
        let owner = if is_internal(after, &scope) {
            Owner::CLUSTER
        } else if has_grown && !draft.env.caller.is_cluster() {
            draft.env.caller.clone()
        } else {
            // A group loses its owner if a command removes its last setting before it adds another.
            before.owners().of(&scope)
        };
        if owner != after.owners().of(&scope) {
            draft.record(MetadataRecord::OwnerSet { scope, owner });
        }
    }
}

/// Returns the resource whose size a record may change without deleting it.
fn resized_scope(record: &MetadataRecord) -> Option<ConfigScope> {
    match record {
        MetadataRecord::TopicCreated { topic, .. } | MetadataRecord::PartitionsCreated { topic, .. } => {
            Some(ConfigScope::Topic(*topic))
        }
        MetadataRecord::DeletedTopicRenamed { topic, .. } => Some(ConfigScope::Topic(*topic)),
        MetadataRecord::ConfigSet { scope, .. } | MetadataRecord::ConfigUnset { scope, .. } => Some(scope.clone()),
        _ => None,
    }
}

fn is_internal(image: &Image, scope: &ConfigScope) -> bool {
    let ConfigScope::Topic(id) = scope else { return false };
    image.topics().get(*id).is_some_and(|topic| image.is_internal_topic(&topic.name))
}
