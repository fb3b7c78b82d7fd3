//! The controller state machine, which manages node membership, topics and partition leaders. It validates each command
//! against the metadata image and produces metadata records.
//!
//! ```text
//!   command ─► decide(&image, env) ─► records ──Raft──► every node's image
//!                                └──► reply, once the records are committed
//! ```
//!
//! The `quorum` module runs the state machine on the committed image plus the earlier records of the current batch, so
//! each decision sees the previous ones. This module does no I/O, and takes the time and a random seed from [`Env`].
//!
//! The controller upholds these replication rules:
//! - R7: no record is committed while the ISR is below the effective min ISR.
//! - R8, R10: a leader changes its ISR by compare-and-set on the leader and partition epochs. A member must join with
//!   its current broker epoch.
//! - R11: a change of leader bumps the leader epoch, but shrinking or expanding the ISR does not.
//! - R12: a fenced node leaves every ISR, and joins the ELR if the ISR falls below min ISR. The next leader is the
//!   first active replica in the ISR. Once the ISR is empty, the replicas report their logs, and `election_rule.rs`
//!   decides.
//!
//! Start reading with `draft.rs` and `elections.rs`. `liveness.rs` decides when to fence a node, and `codec.rs` encodes
//! the commands that brokers send. Authorization is handled in `server`, and configuration keys are defined in
//! `config`.

mod command_size;
mod draft;
mod metadata_size;
mod mutations;
mod owners;
mod priority;
mod rejection;

mod election_rule;
mod elections;
mod isr;

mod bootstrap;
mod nodes;

mod acls;
mod quotas;
mod schema_registry;
mod security;
mod users;

mod configs;
mod deleted_topics;
mod features;
mod leader_balance;
mod partitions;
mod placement;
mod planner;
mod reassignments;
mod strays;
mod topics;

mod mirror_guards;
mod mirror_losses;
mod mirror_sync;
mod mirrors;

mod remote;
mod remote_guards;
mod remote_recovery;
mod remote_store;

pub mod liveness;

pub mod codec;

#[cfg(test)]
mod tests;

pub use acls::{CreateAcls, DeleteAcls};
pub use bootstrap::{CreateCluster, first_producer_id};
pub use configs::{AlterConfigs, AlteredConfig, ConfigAlteration, ConfigOperation, ConfigTarget};
pub use deleted_topics::RestoreCondition;
pub(crate) use deleted_topics::{grace_period_end, list_expired_topics, restored};
pub use draft::{ConfigValues, ControllerLevel, Defaults, Env};
pub use election_rule::{Basis, Verdict, WaitReason};
pub use elections::{ElectLeaders, ElectionKind, evaluate_leaderless};
pub(crate) use elections::{awaited_brokers, find_imbalanced};
pub(crate) use features::supported_levels;
pub use features::{FeatureUpdate, UpdateFeatures};
pub use isr::{AlterPartition, AlterPartitions, AlteredPartition, IsrMember, ReplicaHealth, ReportHealth};
pub use metadata_size::metadata_usage;
pub(crate) use metadata_size::{max_metadata_bytes, partition_usage};
pub(crate) use mirror_guards::is_promoted_by_restore;
pub use mirror_sync::{AclChange, SourceTopic};
pub(crate) use mirror_sync::{MAX_ACL_CHANGES, find_acl_changes};
pub use mirrors::ProgressReport;
pub(crate) use nodes::describe_duplicate_id;
pub use nodes::{Fence, ProducerIdBlock, Register, ReportLogDirs, Unfence};
pub use partitions::{CreatePartitions, ExpandedTopic, NewPartitions};
pub(crate) use planner::{plan, plan_replication, plan_replication_factor, plan_with_sizes};
pub(crate) use priority::Priority;
pub use quotas::{AlterQuotas, QuotaAlteration};
pub use reassignments::{AlterReassignments, Reassignment};
pub use rejection::{PartitionOutcome, Rejection, RejectionCode};
pub use remote::{RemoteAction, RemoteLogChange};
pub(crate) use schema_registry::needs_id_skip;
pub(crate) use security::check_acl_version;
pub use strays::AdoptStrays;
pub use topics::{CreateTopics, CreatedTopic, DeleteTopics, DeletedTopic, NewTopic, TopicNameOrId, TopicSummary};
pub use users::{AlterUsers, SetSecurityStage, UserAlteration};

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, MirrorId, NodeId, PartitionIndex, TopicId};
use crate::metadata::acls::Acl;
use crate::metadata::mirrors::MirrorSpec;
use crate::metadata::nodes::{LogReports, Strays};
use crate::metadata::remote::{Claim, Ownership, RemoteLog};
use crate::metadata::saved_start::SavedStarts;
use crate::metadata::{Image, MetadataRecord};
use draft::Draft;

/// A request to the controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Decides another command and returns its reply, but produces no records.
    DryRun(Box<Self>),
    /// Bootstraps the cluster. This must be the first command.
    CreateCluster(CreateCluster),
    /// Records a new active controller. This is the first command that a newly elected controller submits.
    Activate {
        node: NodeId,
    },

    /// Assigns a node id to a data directory. Repeating the request returns the same id.
    AllocateNodeId {
        directory: DirectoryId,
    },
    /// Reserves a controller's preconfigured node id. This is needed because controller-only nodes never register.
    ReserveNodeId {
        node: NodeId,
        directory: DirectoryId,
    },
    Register(Register),
    Unfence(Unfence),
    Fence(Fence),
    /// Starts a controlled shutdown, which moves the node's leaderships to other replicas where possible.
    ShutDown {
        node: NodeId,
        epoch: BrokerEpoch,
    },
    Drain {
        node: NodeId,
        draining: bool,
    },
    Remove {
        node: NodeId,
        /// Whether to reject the removal if the cluster still needs any of the node's data.
        must_be_empty: bool,
    },
    /// Treats a node that may still run like a removed one: it gets no new replicas or vote until it is readmitted.
    Retire {
        node: NodeId,
    },
    /// Lets a retired node, or a removed node that has started again, take replicas and vote.
    Readmit {
        node: NodeId,
    },
    ReportHealth(ReportHealth),
    ReportLogDirs(ReportLogDirs),
    /// Reports the total size of the disks that hold a node's log directories.
    ReportDiskSize {
        node: NodeId,
        epoch: BrokerEpoch,
        bytes: u64,
    },
    /// Reports whether all of a broker's usable log directories are cordoned.
    ReportCordoned {
        node: NodeId,
        epoch: BrokerEpoch,
        is_cordoned: bool,
    },
    /// Reports whether a broker is configured to serve the schema registry.
    ReportSchemaRegistry {
        node: NodeId,
        epoch: BrokerEpoch,
        is_enabled: bool,
    },

    /// Stores the state of a node's logs for partitions that have no leader. Replaces the node's previous report.
    ReportLogs {
        node: NodeId,
        epoch: BrokerEpoch,
        log_reports: Arc<LogReports>,
    },
    /// Reports all logs on a node whose topic is not in the cluster metadata. Replaces the node's previous report.
    ReportStrays {
        node: NodeId,
        epoch: BrokerEpoch,
        strays: Arc<Strays>,
    },
    /// Reports starts that a node has saved and the metadata may lack. An empty report clears the earlier ones.
    ReportSavedStarts {
        node: NodeId,
        epoch: BrokerEpoch,
        saved_starts: Arc<SavedStarts>,
    },
    AdoptStrays(AdoptStrays),
    PurgeStrays {
        topic: TopicId,
    },
    CreateTopics(CreateTopics),
    DeleteTopics(DeleteTopics),
    /// Brings back a deleted topic that has not been purged.
    RestoreTopic {
        topic: TopicId,
        /// The name under which the topic is restored, or `None` for the name that it had.
        name: Option<String>,
        /// The topic that has that name. It is deleted in the same step, and can itself be restored.
        replaced: Option<TopicId>,
        /// The partitions that may be restored although they have lost their last complete copy.
        accepted_losses: Vec<PartitionIndex>,
        /// Whether a copy may be restored although it cannot return to its mirror.
        may_promote: bool,
        /// The assumption of the check for consumers, or `None` if that check was skipped.
        condition: Option<RestoreCondition>,
    },
    /// Makes every restore fail that would replace the topic on the condition that it is unread.
    CancelReplacement {
        topic: TopicId,
    },
    /// Lets a broker whose disk is low on space delete its own copies of some partitions of deleted topics.
    DropDeletedCopies {
        node: NodeId,
        topics: Vec<(TopicId, Vec<PartitionIndex>)>,
    },
    /// Ends the grace period of deleted topics, which allows brokers to delete their files.
    PurgeTopics {
        topics: Vec<TopicId>,
    },
    /// Purges the deleted topics whose grace period is over.
    PurgeExpiredTopics,
    CreatePartitions(CreatePartitions),
    AlterPartitions(AlterPartitions),
    ElectLeaders(ElectLeaders),
    AlterReassignments(AlterReassignments),

    AlterConfigs(AlterConfigs),
    UpdateFeatures(UpdateFeatures),
    AllocateProducerIds {
        node: NodeId,
        epoch: BrokerEpoch,
    },

    CreateAcls(CreateAcls),
    DeleteAcls(DeleteAcls),
    AlterUsers(AlterUsers),
    AlterQuotas(AlterQuotas),
    SetSecurityStage(SetSecurityStage),

    CreateMirror {
        name: String,
        source_cluster: String,
        spec: MirrorSpec,
        is_paused: bool,
    },
    AlterMirror {
        mirror: MirrorId,
        spec: MirrorSpec,
        /// The revision from which `spec` was derived.
        revision: u64,
    },
    PauseMirror {
        mirror: MirrorId,
    },
    /// Also clears the stops of the mirror's partitions. Their leaders find those again that still hold.
    ResumeMirror {
        mirror: MirrorId,
    },
    DeleteMirror {
        mirror: MirrorId,
        /// Whether to delete the unpromoted topics too. Otherwise there must be none.
        delete_topics: bool,
    },
    PromoteMirror {
        mirror: MirrorId,
        topics: Vec<TopicId>,
        /// Whether the mirror ends. `topics` must then list all of its topics that are still being copied.
        is_whole: bool,
        /// The revision that the mirror had before the promotion was checked, or `None` to force it.
        checked_revision: Option<u64>,
        /// Whether to go ahead although this cluster may have lost copied records.
        accepts_loss: bool,
    },
    /// Makes local topics read-only, so that they can become copies. Each is paired with its id at the source.
    DemoteTopics {
        mirror: MirrorId,
        topics: Vec<(TopicId, TopicId)>,
    },
    /// Starts to copy into demoted topics, once all of their partitions have reported their final ends.
    FollowSource {
        mirror: MirrorId,
        topics: Vec<TopicId>,
    },
    /// Creates or updates the copies of some of the source's topics.
    SyncMirror {
        mirror: MirrorId,
        topics: Vec<SourceTopic>,
        /// Those that take access away come first.
        acls: Vec<AclChange>,
    },
    ReportMirrorProgress {
        node: NodeId,
        partitions: Vec<ProgressReport>,
    },
    /// Reports that a checkpoint may have left a selected group without offsets, or that the missing topics have
    /// changed. A mark that names the same missing topics stays as it is.
    MarkMirror {
        mirror: MirrorId,
        missing_topics: Vec<String>,
    },
    /// Reports that a checkpoint from after the mirror's mark at `index` is stored. Any other mark stays.
    ClearMirrorLoss {
        mirror: MirrorId,
        index: MetadataIndex,
    },

    Remote(RemoteCommand),
}

/// A request that concerns tiered storage, or a restore from the store.
///
/// One that a broker sends by itself is ignored if it is outdated, so the sender goes by what appears in its image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RemoteCommand {
    /// Changes the remote logs of partitions that the node leads.
    ChangeRemoteLogs { node: NodeId, changes: Vec<RemoteLogChange> },
    /// Names the cluster's directory in the store, and makes the first claim. The first such command wins.
    CreateRemoteStore { node: NodeId, directory: String, token: u64 },
    /// Makes the claim that follows the verified claim `previous`. The node becomes the keeper.
    RenewRemoteClaim { node: NodeId, previous: Claim, token: u64 },
    /// Reports what a broker found in the store after it wrote the current claim.
    ReportRemoteClaim {
        claim: Claim,
        ownership: Ownership,
        /// The highest number of any claim in the store.
        newest: u64,
        /// Whether much more time has passed since the previous claim than the broker has been running (T8).
        has_stood_still: bool,
    },
    /// Reports whether a broker saw the cluster's directory while `claim` was the current claim.
    ReportRemoteReader { node: NodeId, claim: Claim, is_reader: bool },
    /// Passes the proof of continuity on to a registration that the known broker `node` has seen (T8).
    VouchForBroker { node: NodeId, epoch: BrokerEpoch, other: NodeId, other_epoch: BrokerEpoch },
    /// Reports that the objects of purged topics have been deleted.
    ForgetRemoteTopics { topics: Vec<TopicId> },
    /// Ends a conflict with another cluster, by making a claim whose number is above all that are in the store.
    TakeRemoteStore {
        node: NodeId,
        number: u64,
        token: u64,
        /// Whether the node has written a takeover with this number (T8).
        has_takeover: bool,
        /// Whether the operator has declared that the earlier segment lists are this cluster's (T6).
        adopts_uploads: bool,
    },
    /// Creates a topic from a backup, with its id and remote logs. Repeating the command changes nothing.
    RestoreRemoteTopic {
        name: String,
        id: TopicId,
        configs: BTreeMap<String, String>,
        partitions: Vec<Option<RemoteLog>>,
    },
    /// Orders the schema registry to skip the ids that a lost cluster may have assigned after its last backup.
    SkipSchemaIds { token: u64 },
}

impl Command {
    /// Wraps this command in a [`Command::DryRun`] if the caller only wants it validated.
    #[must_use]
    pub(crate) fn dry_run_if(self, validate_only: bool) -> Self {
        if validate_only { Self::DryRun(Box::new(self)) } else { self }
    }
}

/// The response to a [`Command`] that was not rejected as a whole.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The command succeeded and has no result.
    Done,
    NodeId(NodeId),
    Registered {
        epoch: BrokerEpoch,
    },
    /// Whether the node is now active. A node stays fenced until it has applied its own registration record.
    Unfenced(bool),
    /// The number of partitions that will go offline, because no other replica can take over from the node.
    ShuttingDown {
        still_leads: usize,
    },
    CreatedTopics(Vec<CreatedTopic>),
    DeletedTopics(Vec<DeletedTopic>),
    ExpandedTopics(Vec<ExpandedTopic>),
    AlteredPartitions(Vec<AlteredPartition>),
    /// The response to `ElectLeaders` and `AlterReassignments`.
    PartitionOutcomes(Vec<PartitionOutcome>),
    AlteredConfigs(Vec<AlteredConfig>),
    ProducerIds(ProducerIdBlock),
    /// The response to `CreateAcls`, `AlterUsers` and `AlterQuotas`: the result of each item, in request order.
    Outcomes(Vec<Result<(), Rejection>>),
    /// The ACLs that each filter deleted, in request order.
    DeletedAcls(Vec<Result<Vec<Acl>, Rejection>>),
    /// The source's topics and ACLs that `SyncMirror` could not copy in full, by name or description.
    MirrorSynced(Vec<(String, Rejection)>),
}

/// The result of a command: the records to write, and the reply to send once they are committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Decision {
    pub records: Vec<MetadataRecord>,
    pub reply: Result<Reply, Rejection>,
}

/// Validates a command and returns its metadata records and its reply. A rejected command produces no records.
pub(crate) fn decide(image: &Image, command: &Command, env: &Env<'_>) -> Decision {
    let mut draft = Draft::new(image, env);
    let reply = dispatch(&mut draft, command).and_then(|reply| {
        mirror_losses::mark(&mut draft, image);
        owners::assign(&mut draft, image);
        metadata_size::check_growth(command, image, draft.image(), env)?;
        Ok(reply)
    });
    match reply {
        Ok(reply) if matches!(command, Command::DryRun(_)) => Decision { records: Vec::new(), reply: Ok(reply) },
        Ok(reply) => Decision { records: draft.into_records(), reply: Ok(reply) },
        Err(error) => Decision { records: Vec::new(), reply: Err(error) },
    }
}

fn dispatch(draft: &mut Draft<'_>, command: &Command) -> Result<Reply, Rejection> {
    if let Command::CreateCluster(request) = command {
        return bootstrap::create_cluster(draft, request).map(|()| Reply::Done);
    }
    if draft.image().cluster().id.is_none() {
        return Err(RejectionCode::NotController.because("the cluster has not been bootstrapped"));
    }
    dispatch_after_bootstrap(draft, command)
}

fn dispatch_after_bootstrap(draft: &mut Draft<'_>, command: &Command) -> Result<Reply, Rejection> {
    match command {
        Command::CreateCluster(_) => unreachable!("`dispatch` handles CreateCluster"),
        Command::DryRun(command) => dispatch(draft, command),
        Command::Activate { node } => {
            bootstrap::activate(draft, *node);
            Ok(Reply::Done)
        }
        Command::AllocateNodeId { directory } => Ok(Reply::NodeId(nodes::allocate_id(draft, *directory))),
        Command::ReserveNodeId { node, directory } => {
            nodes::reserve_id(draft, *node, *directory);
            Ok(Reply::Done)
        }
        Command::Register(request) => nodes::register(draft, request).map(|epoch| Reply::Registered { epoch }),
        Command::Unfence(request) => nodes::unfence(draft, request).map(Reply::Unfenced),
        Command::Fence(request) => nodes::fence(draft, request).map(|()| Reply::Done),
        Command::ShutDown { node, epoch } => {
            nodes::shut_down(draft, *node, *epoch).map(|still_leads| Reply::ShuttingDown { still_leads })
        }
        Command::Drain { node, draining } => nodes::drain(draft, *node, *draining).map(|()| Reply::Done),
        Command::Remove { node, must_be_empty } => nodes::remove(draft, *node, *must_be_empty).map(|()| Reply::Done),
        Command::Retire { node } => nodes::retire(draft, *node).map(|()| Reply::Done),
        Command::Readmit { node } => nodes::readmit(draft, *node).map(|()| Reply::Done),
        Command::ReportHealth(request) => isr::report_health(draft, request).map(|()| Reply::Done),
        Command::ReportLogDirs(request) => nodes::report_log_dirs(draft, request).map(|()| Reply::Done),
        Command::ReportSchemaRegistry { node, epoch, is_enabled } => {
            schema_registry::report(draft, *node, *epoch, *is_enabled).map(|()| Reply::Done)
        }
        Command::ReportDiskSize { node, epoch, bytes } => {
            nodes::report_disk_size(draft, *node, *epoch, *bytes).map(|()| Reply::Done)
        }
        Command::ReportCordoned { node, epoch, is_cordoned } => {
            nodes::report_cordoned(draft, *node, *epoch, *is_cordoned).map(|()| Reply::Done)
        }
        Command::ReportLogs { node, epoch, log_reports } => {
            elections::report_logs(draft, *node, *epoch, log_reports).map(|()| Reply::Done)
        }
        Command::ReportStrays { node, epoch, strays } => {
            strays::report(draft, *node, *epoch, strays).map(|()| Reply::Done)
        }
        Command::ReportSavedStarts { node, epoch, saved_starts } => {
            remote_recovery::report_saved_starts(draft, *node, *epoch, saved_starts).map(|()| Reply::Done)
        }
        Command::AdoptStrays(request) => strays::adopt(draft, request).map(|()| Reply::Done),
        Command::PurgeStrays { topic } => strays::purge(draft, *topic).map(|()| Reply::Done),
        Command::CreateTopics(request) => topics::create(draft, request).map(Reply::CreatedTopics),
        Command::DeleteTopics(request) => Ok(Reply::DeletedTopics(topics::delete(draft, request))),
        Command::RestoreTopic { topic, name, replaced, accepted_losses, may_promote, condition } => {
            let name = name.as_deref();
            deleted_topics::restore(draft, *topic, name, *replaced, accepted_losses, *may_promote, *condition)?;
            Ok(Reply::Done)
        }
        Command::CancelReplacement { topic } => {
            deleted_topics::cancel_replacement(draft, *topic);
            Ok(Reply::Done)
        }
        Command::DropDeletedCopies { node, topics } => {
            deleted_topics::drop_copies(draft, *node, topics).map(|()| Reply::Done)
        }
        Command::PurgeTopics { topics } => deleted_topics::purge(draft, topics).map(|()| Reply::Done),
        Command::PurgeExpiredTopics => {
            deleted_topics::purge_expired(draft);
            Ok(Reply::Done)
        }
        Command::CreatePartitions(request) => partitions::create(draft, request).map(Reply::ExpandedTopics),
        Command::AlterPartitions(request) => isr::alter(draft, request).map(Reply::AlteredPartitions),
        Command::ElectLeaders(request) => Ok(Reply::PartitionOutcomes(elections::elect(draft, request))),
        Command::AlterReassignments(request) => Ok(Reply::PartitionOutcomes(reassignments::alter(draft, request))),
        Command::AlterConfigs(request) => Ok(Reply::AlteredConfigs(configs::alter(draft, request))),
        Command::UpdateFeatures(request) => features::update(draft, request).map(|()| Reply::Done),
        Command::AllocateProducerIds { node, epoch } => {
            nodes::allocate_producer_ids(draft, *node, *epoch).map(Reply::ProducerIds)
        }
        Command::CreateAcls(request) => acls::create(draft, request).map(Reply::Outcomes),
        Command::DeleteAcls(request) => acls::delete(draft, request).map(Reply::DeletedAcls),
        Command::AlterUsers(request) => users::alter(draft, request).map(Reply::Outcomes),
        Command::AlterQuotas(request) => quotas::alter(draft, request).map(Reply::Outcomes),
        Command::SetSecurityStage(request) => users::set_stage(draft, request).map(|()| Reply::Done),
        Command::CreateMirror { .. }
        | Command::AlterMirror { .. }
        | Command::PauseMirror { .. }
        | Command::ResumeMirror { .. }
        | Command::DeleteMirror { .. }
        | Command::PromoteMirror { .. }
        | Command::DemoteTopics { .. }
        | Command::FollowSource { .. }
        | Command::SyncMirror { .. }
        | Command::MarkMirror { .. }
        | Command::ClearMirrorLoss { .. }
        | Command::ReportMirrorProgress { .. } => dispatch_mirror(draft, command),
        Command::Remote(command) => dispatch_remote(draft, command).map(|()| Reply::Done),
    }
}

fn dispatch_mirror(draft: &mut Draft<'_>, command: &Command) -> Result<Reply, Rejection> {
    match command {
        Command::CreateMirror { name, source_cluster, spec, is_paused } => {
            mirrors::create(draft, name, source_cluster, spec, *is_paused).map(|()| Reply::Done)
        }
        Command::AlterMirror { mirror, spec, revision } => {
            mirrors::alter(draft, *mirror, spec, *revision).map(|()| Reply::Done)
        }
        Command::PauseMirror { mirror } => mirrors::pause(draft, *mirror).map(|()| Reply::Done),
        Command::ResumeMirror { mirror } => mirrors::resume(draft, *mirror).map(|()| Reply::Done),
        Command::DeleteMirror { mirror, delete_topics } => {
            mirrors::delete(draft, *mirror, *delete_topics).map(|()| Reply::Done)
        }
        Command::PromoteMirror { mirror, topics, is_whole, checked_revision, accepts_loss } => {
            mirrors::promote(draft, *mirror, topics, *is_whole, *checked_revision, *accepts_loss).map(|()| Reply::Done)
        }
        Command::DemoteTopics { mirror, topics } => mirrors::demote(draft, *mirror, topics).map(|()| Reply::Done),
        Command::FollowSource { mirror, topics } => mirrors::follow(draft, *mirror, topics).map(|()| Reply::Done),
        Command::SyncMirror { mirror, topics, acls } => {
            mirror_sync::sync(draft, *mirror, topics, acls).map(Reply::MirrorSynced)
        }
        Command::ReportMirrorProgress { node, partitions } => {
            mirrors::report_progress(draft, *node, partitions);
            Ok(Reply::Done)
        }
        Command::MarkMirror { mirror, missing_topics } => {
            mirror_losses::mark_on_request(draft, *mirror, missing_topics);
            Ok(Reply::Done)
        }
        Command::ClearMirrorLoss { mirror, index } => {
            mirror_losses::clear(draft, *mirror, *index);
            Ok(Reply::Done)
        }
        _ => unreachable!("the command should concern a mirror"),
    }
}

fn dispatch_remote(draft: &mut Draft<'_>, command: &RemoteCommand) -> Result<(), Rejection> {
    match command {
        RemoteCommand::ChangeRemoteLogs { node, changes } => remote::change_logs(draft, *node, changes),
        RemoteCommand::CreateRemoteStore { node, directory, token } => {
            remote_store::create(draft, *node, directory, *token)?
        }
        RemoteCommand::RenewRemoteClaim { node, previous, token } => {
            remote_store::renew_claim(draft, *node, *previous, *token)
        }
        RemoteCommand::ReportRemoteClaim { claim, ownership, newest, has_stood_still } => {
            remote_store::report_claim(draft, *claim, *ownership, *newest, *has_stood_still);
        }
        RemoteCommand::ReportRemoteReader { node, claim, is_reader } => {
            remote_store::report_reader(draft, *node, *claim, *is_reader);
        }
        RemoteCommand::VouchForBroker { node, epoch, other, other_epoch } => {
            remote_store::vouch(draft, (*node, *epoch), (*other, *other_epoch));
        }
        RemoteCommand::ForgetRemoteTopics { topics } => remote_store::forget_topics(draft, topics),
        RemoteCommand::TakeRemoteStore { node, number, token, has_takeover, adopts_uploads } => {
            remote_store::take(draft, *node, *number, *token, *has_takeover, *adopts_uploads);
        }
        RemoteCommand::RestoreRemoteTopic { name, id, configs, partitions } => {
            remote::restore_topic(draft, name, *id, configs, partitions)?;
        }
        RemoteCommand::SkipSchemaIds { token } => schema_registry::skip_ids_once(draft, *token),
    }
    Ok(())
}
