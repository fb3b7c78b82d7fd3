//! `dohle metadata backup|restore` and `dohle quorum recover`. Only the backup needs a running node.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use super::target::AdminClient;
use super::tree::TreeCommand;
use super::{join_ids, render};
use crate::base::World;
use crate::base::error::{HintedError, format_hint};
use crate::base::ids::NodeId;
use crate::base::limits::MAX_LOGGED_PARTITIONS;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::{Console, Exit, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::BackupRequest;
use crate::grpc::admin::metadata_client::MetadataClient;
use crate::host;
use crate::node::recovery::{Backup, PreparedRecovery, RecoveryError, RecoverySummary, RejectingTopics};

#[derive(Subcommand)]
pub(crate) enum MetadataCommand {
    #[command(flatten)]
    Tree(TreeCommand),
    #[command(flatten)]
    History(super::events::HistoryCommand),
    /// Back up the metadata of a running cluster to a file
    #[command(after_help = "\
The backup contains topics, replica assignments, configuration and nodes, but no records or group offsets.

Examples:
  dohle metadata backup /var/backups/dohle.metadata")]
    Backup {
        /// Path of the backup file to write
        file: PathBuf,
    },
    /// Restore a metadata backup to a stopped node and make that node the only voter
    #[command(after_help = "\
Use this when every controller has lost its metadata. Run it on exactly one node, as the user that runs the node.
See docs/recovery.md.

Examples:
  dohle metadata restore /var/backups/dohle.metadata --data-dir /var/lib/dohle")]
    Restore(RestoreArgs),
}

#[derive(Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `dohle metadata backup`
    file: PathBuf,
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Node id to use if the data directory no longer records one
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    node_id: Option<i32>,
    /// Start the node locked, because the cluster was locked after the backup was taken
    #[arg(long, conflicts_with = "not_locked")]
    locked: bool,
    /// Confirm that the cluster was not locked after the backup was taken
    #[arg(long)]
    not_locked: bool,
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Overwrite any metadata that is still in the data directory
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args)]
pub(crate) struct RecoverArgs {
    /// Data directory of the surviving controller, which must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Ids of other voters that still have their partition data and will be restarted
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    wait_for: Vec<i32>,
    /// Run the checks and show what would happen, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Perform the recovery instead of previewing what may be lost
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn backup(
    file: &Path,
    admin: &AdminClient,
    world: &World,
    output: Output,
) -> Result<String, CliError> {
    let chunks = admin.call_stream(MetadataClient::new(admin.channel()).backup(BackupRequest {})).await?;
    let bytes: Vec<u8> = chunks.into_iter().flat_map(|chunk| chunk.data).collect();
    let failed = |error| file_error("write the backup", file, &error);
    let Backup { cluster, metadata } = Backup::decode(&bytes).map_err(failed)?;
    let path = host::absolute(file);
    let index = metadata.image.applied();
    // Overwrite only an older backup of the same cluster. Otherwise, if a new cluster were bootstrapped by accident, a
    // scheduled job would replace the good backup.
    if let Some(existing) = world.disk.read(&path).map_err(failed)?.filter(|existing| !existing.is_empty()) {
        let is_older = |old: Backup| old.cluster.has_same_origin(cluster) && old.metadata.image.applied() <= index;
        if !Backup::decode(&existing).is_ok_and(is_older) {
            let problem = format!("{} exists and is not an older backup of this cluster", file.display());
            return Err(CliError::refused(problem).with_hint("choose another file, or delete this one"));
        }
    }
    // A backup contains the users' credentials.
    world.disk.replace_private(&path, &bytes).map_err(failed)?;
    let topics = metadata.image.topics().iter().count();
    let report = json!({
        "cluster_id": cluster.id.to_string(), "metadata_index": index.0, "topics": topics, "bytes": bytes.len(),
    });
    let path = file.display();
    let size = bytes.len();
    let text = format!("wrote {path}: metadata index {index}, topic count {topics}, {size} bytes\n");
    Ok(render(&report, output, |_| text))
}

pub(super) async fn restore(
    RestoreArgs { file, data_dir, node_id, locked, not_locked, dry_run, yes }: &RestoreArgs,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let failed = |error| file_error("read", file, &error);
    let bytes = world.disk.read(file).map_err(failed)?;
    let bytes = bytes.ok_or_else(|| CliError::not_found(format!("{} does not exist", file.display())))?;
    let backup = Backup::decode(&bytes).map_err(failed)?;
    let mut recovery =
        PreparedRecovery::from_backup(world, &host::absolute(data_dir), &backup, node_id.map(NodeId)).await?;
    if recovery.is_stage_unknown && !locked && !not_locked {
        let message = "the backup is of a cluster that was not locked, so the node could start with open ports";
        let hint = "add --locked if the cluster has been locked since, or else --not-locked";
        return Err(CliError::refused(message).with_hint(hint));
    }
    recovery.starts_locked = *locked;
    let unconfirmed =
        HintedError::new("the data directory still has metadata, which is probably newer than the backup")
            .with_hint("run `dohle quorum recover` to keep it, or add --yes to replace it");
    finish(
        &recovery,
        (recovery.summary.replaces_metadata && !yes).then_some(unconfirmed),
        *dry_run,
        world,
        output,
        console,
    )
}

pub(super) async fn recover(
    RecoverArgs { data_dir, wait_for, dry_run, yes }: &RecoverArgs,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let wait_for: Vec<_> = wait_for.iter().copied().map(NodeId).collect();
    let recovery = PreparedRecovery::from_survivor(world, &host::absolute(data_dir), &wait_for).await?;
    let unconfirmed = HintedError::new("the recovery was not confirmed, so nothing was changed")
        .with_hint("add --yes if the lost voters cannot be started with their data");
    finish(&recovery, (!yes).then_some(unconfirmed), *dry_run, world, output, console)
}

/// Prints a summary of the prepared metadata recovery and applies it. Fails instead if `unconfirmed` holds an error.
fn finish(
    recovery: &PreparedRecovery,
    unconfirmed: Option<HintedError>,
    dry_run: bool,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    console.print(&render(&recovery.summary, output, format_summary));
    if dry_run {
        if output == Output::Table {
            console.print(&format!("\nNode {} would become the only voter.\n", recovery.summary.node_id));
        }
        return Ok(());
    }
    if let Some(error) = unconfirmed {
        return Err(CliError::refused(error));
    }
    recovery.commit(world)?;
    if output == Output::Table {
        let node = recovery.summary.node_id;
        console.print(&format!(
            "\nNode {node} is now the only voter. Start it first, then start or restart the other nodes.\n\
             Afterwards, check `dohle cluster status` and `dohle stray list`, and take a new backup.\n"
        ));
    }
    Ok(())
}

fn format_summary(summary: &RecoverySummary) -> String {
    let nodes = |nodes: &[i32]| if nodes.is_empty() { "none".to_owned() } else { join_ids(nodes) };
    let time = summary.metadata_time_ms.map_or_else(|| "unknown".to_owned(), format_utc);
    let mut table = TextTable::default();
    table.push(["cluster id".into(), summary.cluster_id.clone()]);
    table.push(["new sole voter".into(), summary.node_id.to_string()]);
    table.push(["metadata index".into(), summary.metadata_index.to_string()]);
    table.push(["metadata time".into(), time]);
    table.push(["topics".into(), summary.topics.to_string()]);
    table.push(["abandoned node ids".into(), nodes(&summary.lost_nodes)]);
    table.push(["awaited broker ids".into(), nodes(&summary.awaited_brokers)]);
    let mut text = table.render();
    text += "\nMetadata changes after this point will be lost, including topic settings such as retention.\n";
    let resuming = "These partitions will resume without their lost replicas and may be missing recent records";
    for (partitions, consequence) in [
        (&summary.partitions_losing_replicas, resuming),
        (&summary.partitions_offline, "These partitions will stay offline because no surviving replica was in sync"),
    ] {
        if !partitions.is_empty() {
            let count = partitions.len();
            let listed = partitions.len().min(MAX_LOGGED_PARTITIONS);
            let more = if listed < count { ", … (use -o json to list all)" } else { "" };
            let names = &partitions[..listed];
            let _ = writeln!(text, "{consequence} ({count}):\n  {}{more}", names.join(", "));
        }
    }
    if let Some(RejectingTopics { count, names, remedy }) = &summary.topics_rejecting_writes {
        let listed = &names[..names.len().min(MAX_LOGGED_PARTITIONS)];
        let more = if listed.len() < *count { ", … (use -o json to list more)" } else { "" };
        let consequence = "These topics will reject writes because fewer replicas than min.insync.replicas are left";
        let hint = format_hint(remedy);
        let _ = writeln!(text, "{consequence} ({count}):\n  {}{more}{hint}", listed.join(", "));
    }
    if !summary.paused_mirrors.is_empty() {
        let consequence = "These mirrors will stop for good, because a promotion may be among the lost changes";
        let hint = format_hint(
            "promote each with --force --accept-loss, or delete it with --delete-topics and create it again",
        );
        let _ = writeln!(text, "{consequence}:\n  {}{hint}", summary.paused_mirrors.join(", "));
    }
    text
}

/// Describes a failure to read or write a backup. The `io::Error` for another data format carries a hint.
fn file_error(action: &str, file: &Path, error: &io::Error) -> CliError {
    let cause = HintedError::from_io(error);
    CliError::failed(cause.with_context(format!("failed to {action} {}", file.display())))
}

impl From<RecoveryError> for CliError {
    fn from(error: RecoveryError) -> Self {
        let exit = match error {
            RecoveryError::NoMetadata(_) => Exit::NotFound,
            RecoveryError::UnknownNode(_) | RecoveryError::NotAVoter(_) => Exit::Usage,
            RecoveryError::NodeIsRunning(_) | RecoveryError::OtherCluster { .. } | RecoveryError::QuorumIsAlive(_) => {
                Exit::Unsafe
            }
            RecoveryError::Io { .. }
            | RecoveryError::Format(_)
            | RecoveryError::Identity(_)
            | RecoveryError::ClockTooLate => Exit::Failed,
        };
        Self::new(exit, error)
    }
}
