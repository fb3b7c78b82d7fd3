//! Bounds the total size of the metadata, which every node keeps in memory and loads when it starts.
//!
//! The bound refuses only commands that make the metadata larger. It never refuses what an operator needs in order to
//! keep the cluster available, to recover data, to stop a user, or to make room.

use super::configs::ELECTION_KEYS;
use super::{Command, ConfigOperation, Rejection, RejectionCode};
use crate::metadata::Image;
use crate::metadata::acls::Effect;
use crate::metadata::configs::{ConfigScope, METADATA_MAX_BYTES, QUORUM_MEMBER, QUORUM_VOTERS, TOPIC_DELETE_GRACE};

/// The settings that can be changed while the metadata is full, in addition to those that affect elections.
const ESSENTIAL_KEYS: [&str; 4] = [METADATA_MAX_BYTES, QUORUM_MEMBER, QUORUM_VOTERS, TOPIC_DELETE_GRACE];

/// Every value of an essential setting fits in this length, unless it is padded.
const MAX_ESSENTIAL_VALUE_BYTES: usize = 32;

/// Returns the bound that is in effect: the cluster's `dohle.metadata.max.bytes`, or else the node's `default`.
pub(crate) fn max_metadata_bytes(image: &Image, default: usize) -> usize {
    let configured = image.configs().value(&ConfigScope::Cluster, METADATA_MAX_BYTES);
    configured.and_then(|it| it.trim().parse().ok()).unwrap_or(default)
}

/// Rejects a command that changes the metadata from `before` to `after`, if it grows the metadata beyond the bound.
pub(super) fn check_growth(command: &Command, before: &Image, after: &Image, default: usize) -> Result<(), Rejection> {
    let size = after.size();
    if size <= before.size() {
        return Ok(());
    }
    let limit = max_metadata_bytes(after, default);
    if size <= limit || is_essential(command, before) {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "The cluster's metadata would grow to {size} bytes, but the limit is {limit}. Delete unused topics and erase \
         them with `dohle topic purge`, remove unused settings, or raise the limit with `dohle config set \
         {METADATA_MAX_BYTES}=BYTES`."
    )))
}

/// Returns whether a command may grow the metadata beyond the bound. Only an administrator can repeat such a command
/// without end, and the numbers of ACLs, users and quotas have limits of their own.
fn is_essential(command: &Command, image: &Image) -> bool {
    match command {
        Command::DryRun(command) => is_essential(command, image),
        // Groups, transactions and the schema registry do not work without their topics.
        Command::CreateTopics(request) => request.topics.iter().all(|topic| image.is_internal_topic(&topic.name)),
        Command::CreatePartitions(_) => false,
        Command::AlterConfigs(request) => {
            let mut operations = request.resources.iter().flat_map(|resource| &resource.operations);
            operations.all(|(key, operation)| is_essential_setting(key, operation))
        }
        // A DENY and a new password both revoke access.
        Command::CreateAcls(request) => request.acls.iter().any(|acl| acl.effect == Effect::Deny),
        Command::AlterUsers(request) => request.users.iter().any(|user| image.users().contains(&user.name)),
        // There is no wildcard arm, so that every new command must declare whether the bound applies to it.
        Command::AlterQuotas(_)
        | Command::SetSecurityStage(_)
        | Command::DeleteAcls(_)
        | Command::DeleteTopics(_)
        | Command::RestoreTopic { .. }
        | Command::PurgeTopics { .. }
        | Command::PurgeExpiredTopics
        | Command::AdoptStrays(_)
        | Command::PurgeStrays { .. }
        | Command::ElectLeaders(_)
        | Command::AlterPartitions(_)
        | Command::AlterReassignments(_)
        | Command::UpdateFeatures(_)
        | Command::CreateCluster(_)
        | Command::Activate { .. }
        | Command::AllocateNodeId { .. }
        | Command::ReserveNodeId { .. }
        | Command::Register(_)
        | Command::Unfence(_)
        | Command::Fence(_)
        | Command::ShutDown { .. }
        | Command::Drain { .. }
        | Command::Remove { .. }
        | Command::ReportHealth(_)
        | Command::ReportLogDirs(_)
        | Command::ReportDiskSize { .. }
        | Command::ReportSchemaRegistry { .. }
        | Command::ReportLogs { .. }
        | Command::ReportStrays { .. }
        | Command::AllocateProducerIds { .. } => true,
    }
}

fn is_essential_setting(key: &str, operation: &ConfigOperation) -> bool {
    match operation {
        ConfigOperation::Set(value) => {
            let is_listed = ELECTION_KEYS.contains(&key) || ESSENTIAL_KEYS.contains(&key);
            is_listed && value.len() <= MAX_ESSENTIAL_VALUE_BYTES
        }
        ConfigOperation::Delete => true,
        ConfigOperation::Append(_) | ConfigOperation::Subtract(_) => false,
    }
}
