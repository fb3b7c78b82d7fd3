//! Separates the commands that keep the cluster running from those whose cost a client chooses.

use super::{Command, RemoteCommand};

/// How urgently the active controller treats a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Priority {
    /// A node's command that can move partition leaders, so partitions may be unavailable until it is committed.
    Failover,
    /// Any other command that only nodes issue.
    Routine,
    /// A command that a client can issue, even if a node issued this one, or whose size the source of a mirror
    /// chooses. It may take long to decide.
    User,
}

impl Command {
    pub(crate) fn priority(&self) -> Priority {
        match self {
            Self::CreateCluster(_)
            | Self::Activate { .. }
            | Self::Register(_)
            | Self::Unfence(_)
            | Self::Fence(_)
            | Self::ShutDown { .. }
            | Self::ReportHealth(_)
            | Self::ReportLogDirs(_)
            | Self::ReportSavedStarts { .. }
            | Self::ReportLogs { .. } => Priority::Failover,

            Self::AllocateNodeId { .. }
            | Self::ReserveNodeId { .. }
            | Self::ReportDiskSize { .. }
            | Self::ReportCordoned { .. }
            | Self::ReportSchemaRegistry { .. }
            | Self::ReportStrays { .. }
            | Self::PurgeExpiredTopics
            | Self::AlterPartitions(_)
            | Self::ReportMirrorProgress { .. }
            | Self::MarkMirror { .. }
            | Self::ClearMirrorLoss { .. }
            | Self::Remote(
                RemoteCommand::ChangeRemoteLogs { .. }
                | RemoteCommand::CreateRemoteStore { .. }
                | RemoteCommand::RenewRemoteClaim { .. }
                | RemoteCommand::ReportRemoteClaim { .. }
                | RemoteCommand::ReportRemoteReader { .. }
                | RemoteCommand::VouchForBroker { .. }
                | RemoteCommand::ForgetRemoteTopics { .. },
            )
            | Self::AllocateProducerIds { .. } => Priority::Routine,

            Self::DryRun(_)
            | Self::Drain { .. }
            | Self::Remove { .. }
            | Self::Retire { .. }
            | Self::Readmit { .. }
            | Self::AdoptStrays(_)
            | Self::PurgeStrays { .. }
            | Self::CreateTopics(_)
            | Self::DeleteTopics(_)
            | Self::RestoreTopic { .. }
            | Self::CancelReplacement { .. }
            | Self::DropDeletedCopies { .. }
            | Self::PurgeTopics { .. }
            | Self::CreatePartitions(_)
            | Self::ElectLeaders(_)
            | Self::AlterReassignments(_)
            | Self::AlterConfigs(_)
            | Self::UpdateFeatures(_)
            | Self::CreateAcls(_)
            | Self::DeleteAcls(_)
            | Self::AlterUsers(_)
            | Self::AlterQuotas(_)
            | Self::SetSecurityStage(_)
            | Self::CreateMirror { .. }
            | Self::AlterMirror { .. }
            | Self::PauseMirror { .. }
            | Self::ResumeMirror { .. }
            | Self::DeleteMirror { .. }
            | Self::PromoteMirror { .. }
            | Self::DemoteTopics { .. }
            | Self::FollowSource { .. }
            | Self::Remote(
                RemoteCommand::TakeRemoteStore { .. }
                | RemoteCommand::RestoreRemoteTopic { .. }
                | RemoteCommand::SkipSchemaIds { .. },
            )
            | Self::SyncMirror { .. } => Priority::User,
        }
    }
}
