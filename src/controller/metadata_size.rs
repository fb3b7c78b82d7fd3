//! Bounds the total size of the metadata, which every node keeps in memory and loads when it starts.
//!
//! The bound refuses only commands that make the metadata larger. It never refuses what an operator needs in order to
//! keep the cluster available, to recover data, to stop a user, or to make room.
//!
//! Principals share the bound by the rule of `base/ledger.rs`. `owners.rs` decides who pays for what.
//!
//! A replica takes far more memory on its broker than its partition takes in the metadata, so the partitions that
//! tenants own have a second bound. A broker has at most one replica of each, however they are assigned.

use super::{Command, ConfigOperation, Env, Rejection, RejectionCode, RemoteCommand, deleted_topics};
use crate::base::ledger::{Ledger, LimitExceeded, Owner, Usage};
use crate::metadata::Image;
use crate::metadata::acls::Effect;
use crate::metadata::configs::{
    ConfigScope, ELECTION_KEYS, METADATA_MAX_BYTES, QUORUM_MEMBER, QUORUM_VOTERS, TENANT_MAX_PARTITIONS,
    TOPIC_DELETE_GRACE,
};
use crate::metadata::limits::MAX_ESSENTIAL_VALUE_BYTES;

/// The settings that can be changed while the metadata is full, in addition to those that affect elections.
const ESSENTIAL_KEYS: [&str; 5] =
    [METADATA_MAX_BYTES, QUORUM_MEMBER, QUORUM_VOTERS, TENANT_MAX_PARTITIONS, TOPIC_DELETE_GRACE];

/// Returns the bound that is in effect: the cluster's `dohle.metadata.max.bytes`, or else the node's `default`.
pub(crate) fn max_metadata_bytes(image: &Image, default: usize) -> usize {
    let configured = image.configs().value(&ConfigScope::Cluster, METADATA_MAX_BYTES);
    configured.and_then(|it| it.trim().parse().ok()).unwrap_or(default)
}

/// Lists how much of the metadata each owner uses, and how many restorable topics each has deleted. `default` is the
/// node's `dohle.metadata.max.bytes`.
pub fn metadata_usage(image: &Image, default: usize) -> Vec<Usage> {
    let limit = max_metadata_bytes(image, default);
    let mut usage = image.owners().ledger().usage(limit as u64);
    usage.extend(deleted_topics::usage(image));
    usage
}

/// Lists how many partitions each tenant owns. `default` is the node's `dohle.tenant.max.partitions`.
pub(crate) fn partition_usage(image: &Image, default: u64) -> Vec<Usage> {
    image.owners().partitions().usage(max_tenant_partitions(image, default))
}

fn max_tenant_partitions(image: &Image, default: u64) -> u64 {
    let configured = image.configs().value(&ConfigScope::Cluster, TENANT_MAX_PARTITIONS);
    configured.and_then(|it| it.trim().parse().ok()).unwrap_or(default)
}

/// Rejects a command that changes the metadata from `before` to `after`, if it grows the metadata beyond the bound or
/// the caller's use beyond its share.
pub(super) fn check_growth(command: &Command, before: &Image, after: &Image, env: &Env<'_>) -> Result<(), Rejection> {
    if is_essential(command, before) {
        return Ok(());
    }
    let limit = max_metadata_bytes(after, env.defaults.max_metadata_bytes);
    check_share(&env.caller, before.owners().ledger(), after.owners().ledger(), limit as u64).map_err(|error| {
        RejectionCode::PolicyViolation.because(format!(
            "The change does not fit in the cluster's metadata: {error}. Delete unused topics and erase them with \
             `dohle topic purge`, remove unused settings, or have {METADATA_MAX_BYTES} raised."
        ))
    })?;

    let max_partitions = max_tenant_partitions(after, env.defaults.max_tenant_partitions);
    let share = check_share(&env.caller, before.owners().partitions(), after.owners().partitions(), max_partitions);
    share.map_err(|error| {
        RejectionCode::PolicyViolation.because(format!(
            "The change needs too many partitions: {error}. Delete unused topics and erase them with `dohle topic \
             purge`, or have {TENANT_MAX_PARTITIONS} raised."
        ))
    })?;

    // What belongs to the cluster, such as an ACL, is bounded only by the total.
    let size = after.size();
    if size <= before.size() || size <= limit {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "The cluster's metadata would grow to {size} bytes, but the limit is {limit}. Delete unused topics and erase \
         them with `dohle topic purge`, remove unused settings, or raise the limit with `dohle config set \
         {METADATA_MAX_BYTES}=BYTES`."
    )))
}

fn check_share(caller: &Owner, before: &Ledger, after: &Ledger, limit: u64) -> Result<(), LimitExceeded> {
    let used_before = before.used_by(caller);
    let growth = after.used_by(caller).saturating_sub(used_before);
    if growth == 0 || caller.is_cluster() {
        return Ok(());
    }

    // The others' use is taken from `after`, so that a topic which the caller takes over does not count twice.
    let mut ledger = after.clone();
    ledger.subtract(caller, growth);
    ledger.check(caller, growth, limit)
}

/// Returns whether a command may grow the metadata beyond the bound. Only an administrator can repeat such a command
/// without end, and the numbers of ACLs, users and quotas have limits of their own.
fn is_essential(command: &Command, image: &Image) -> bool {
    match command {
        Command::DryRun(command) => is_essential(command, image),
        // Groups, transactions and the schema registry do not work without their topics.
        Command::CreateTopics(request) => request.topics.iter().all(|topic| image.is_internal_topic(&topic.name)),
        Command::CreatePartitions(_)
        | Command::CreateMirror { .. }
        | Command::Remote(RemoteCommand::RestoreRemoteTopic { .. }) => false,
        // This command applies the bound to each of its topics and ACLs.
        Command::SyncMirror { .. } => true,
        // A longer name makes the caller the topic's owner, which needs room for all of it.
        Command::RestoreTopic { name, .. } => name.is_none(),
        Command::AlterConfigs(request) => {
            let mut operations = request.resources.iter().flat_map(|resource| &resource.operations);
            operations.all(|(key, operation)| is_essential_setting(key, operation))
        }
        // A DENY and a new password both revoke access.
        Command::CreateAcls(request) => request.acls.iter().any(|acl| acl.effect == Effect::Deny),
        Command::AlterUsers(request) => request.users.iter().any(|user| image.users().contains(&user.name)),
        // There is no wildcard arm, so that every new command must declare whether the bound applies to it.
        Command::AlterQuotas(_)
        | Command::AlterMirror { .. }
        | Command::PauseMirror { .. }
        | Command::ResumeMirror { .. }
        | Command::DeleteMirror { .. }
        | Command::PromoteMirror { .. }
        | Command::DemoteTopics { .. }
        | Command::FollowSource { .. }
        | Command::ReportMirrorProgress { .. }
        | Command::MarkMirror { .. }
        | Command::ClearMirrorLoss { .. }
        | Command::Remote(
            RemoteCommand::ChangeRemoteLogs { .. }
            | RemoteCommand::CreateRemoteStore { .. }
            | RemoteCommand::RenewRemoteClaim { .. }
            | RemoteCommand::ReportRemoteClaim { .. }
            | RemoteCommand::ReportRemoteReader { .. }
            | RemoteCommand::VouchForBroker { .. }
            | RemoteCommand::ForgetRemoteTopics { .. }
            | RemoteCommand::TakeRemoteStore { .. }
            | RemoteCommand::SkipSchemaIds { .. },
        )
        | Command::SetSecurityStage(_)
        | Command::DeleteAcls(_)
        | Command::DeleteTopics(_)
        | Command::CancelReplacement { .. }
        | Command::DropDeletedCopies { .. }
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
        | Command::Retire { .. }
        | Command::Readmit { .. }
        | Command::ReportHealth(_)
        | Command::ReportLogDirs(_)
        | Command::ReportDiskSize { .. }
        | Command::ReportCordoned { .. }
        | Command::ReportSchemaRegistry { .. }
        | Command::ReportLogs { .. }
        | Command::ReportStrays { .. }
        | Command::ReportSavedStarts { .. }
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
