//! The table of all findings. Alerts and scripts select findings by id, so an id never changes its name or meaning.

/// How urgent a finding is. The most severe sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Severity {
    /// Clients are failing, or records are at risk now.
    Critical,
    /// The cluster works, but tolerates fewer failures than it should, or will fail unless someone acts.
    Warning,
    /// Nothing is broken. Advice never changes an exit code or a node's readiness.
    Advice,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Advice => "advice",
        }
    }
}

impl Id {
    /// Returns whether `dohle status --wait` waits for the finding to end, which it does for failed nodes, disks and
    /// replicas. Rolling restarts use that command, so a forecast or a stuck client must not hold it up.
    pub fn blocks_wait(self) -> bool {
        matches!(
            self,
            Self::SeedMissing
                | Self::MajorityWiped
                | Self::NoController
                | Self::VoterUnavailable
                | Self::NodeDown
                | Self::NodeUnresponsive
                | Self::MetadataStalled
                | Self::MetadataBehind
                | Self::DiskFailed
                | Self::DiskStalled
                | Self::DiskFull
                | Self::NoLeader
                | Self::RemoteLeaderWaiting
                | Self::UnderMinIsr
                | Self::ReplicaImpaired
                | Self::ReplicaOffline
                | Self::UnderReplicated
        )
    }
}

macro_rules! findings {
    ($($variant:ident $name:literal $severity:ident,)*) => {
        /// The kind of a finding.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum Id {
            $($variant,)*
        }

        impl Id {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            pub fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => Severity::$severity,)*
                }
            }
        }
    };
}

// Findings of one severity are listed in this order, so a cause comes before its effects.
findings! {
    // The quorum.
    SeedMissing "seed_missing" Critical,
    MajorityWiped "majority_wiped" Critical,
    NoController "no_controller" Critical,
    VoterUnavailable "voter_unavailable" Warning,
    MetadataNearlyFull "metadata_nearly_full" Warning,

    // Nodes and their disks.
    NodeDown "node_down" Warning,
    NodeMissing "node_missing" Warning,
    NodeUnresponsive "node_unresponsive" Warning,
    MetadataStalled "metadata_stalled" Critical,
    MetadataBehind "metadata_behind" Warning,
    DiskFailed "disk_failed" Critical,
    DiskStalled "disk_stalled" Critical,
    DiskFull "disk_full" Critical,
    DiskNearlyFull "disk_nearly_full" Warning,
    CertificateExpired "certificate_expired" Critical,
    CertificateExpiring "certificate_expiring" Warning,
    StrayReplicas "stray_replicas" Warning,

    // Tiered storage.
    RemoteStoreForeign "remote_store_foreign" Critical,
    RemoteStoreContested "remote_store_contested" Warning,
    RemoteObjectsKept "remote_objects_kept" Warning,
    RemoteStoreFailing "remote_store_failing" Warning,
    RemoteMarkerMissing "remote_marker_missing" Warning,
    RemoteObjectDamaged "remote_object_damaged" Critical,
    RemoteLeaderWaiting "remote_leader_waiting" Critical,
    RemoteFollowerWaiting "remote_follower_waiting" Warning,
    RemoteUploadBlocked "remote_upload_blocked" Warning,
    RemoteUploadLagging "remote_upload_lagging" Warning,
    RemoteBackupOld "remote_backup_old" Warning,

    // Partitions and topics.
    NoLeader "no_leader" Critical,
    UnderMinIsr "under_min_isr" Critical,
    UncleanElection "unclean_election" Critical,
    ReplicaImpaired "replica_impaired" Critical,
    ReplicaOffline "replica_offline" Warning,
    UnderReplicated "under_replicated" Warning,
    TransactionHanging "transaction_hanging" Warning,
    MoveStuck "move_stuck" Warning,
    MoveRunning "move_running" Advice,
    OneReplica "one_replica" Advice,
    LeadersSkewed "leaders_skewed" Advice,
    NodeEmpty "node_empty" Advice,
    NodeAwaitingReadmission "node_awaiting_readmission" Advice,
    DisksSkewed "disks_skewed" Advice,

    // Groups.
    GroupBlocked "group_blocked" Warning,
    GroupStalled "group_stalled" Warning,
    GroupNotReady "group_not_ready" Warning,
    GroupRecordsLost "group_records_lost" Warning,
    GroupRecordsExpiring "group_records_expiring" Warning,
    GroupWaiting "group_waiting" Advice,
    GroupIdle "group_idle" Advice,

    // Mirrors.
    MirrorPaused "mirror_paused" Warning,
    MirrorFailing "mirror_failing" Warning,
    MirrorStopped "mirror_stopped" Warning,
    MirrorLostRecords "mirror_lost_records" Warning,
    MirrorLocalLoss "mirror_local_loss" Warning,
    MirrorIncomplete "mirror_incomplete" Warning,
    MirrorLagging "mirror_lagging" Warning,
    MirrorOffsetsOld "mirror_offsets_old" Warning,
    MirrorLateWrites "mirror_late_writes" Warning,
}
