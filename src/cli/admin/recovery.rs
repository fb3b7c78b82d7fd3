//! `dohle metadata backup|restore` and `dohle quorum recover`. Only the backup needs a running node.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use super::calendar::utc;
use super::target::{Failure, Node};
use super::{listed, shown};
use crate::base::World;
use crate::base::ids::NodeId;
use crate::base::limits::PARTITIONS_NAMED_MAX;
use crate::cli::table::Table;
use crate::cli::{Console, Exit, Output};
use crate::host;
use crate::node::recovery::{Backup, Recovery, RecoveryError, Summary};
use crate::rpc::admin::BackupRequest;
use crate::rpc::admin::metadata_client::MetadataClient;

#[derive(Subcommand)]
pub(in crate::cli) enum MetadataCommand {
    /// Write the metadata of a running cluster to a file
    #[command(
        after_help = "The file holds topics, assignments, settings and nodes. It holds no records or group offsets.

Examples:
  dohle metadata backup /var/backups/dohle.metadata"
    )]
    Backup {
        /// The file to write
        file: PathBuf,
    },
    /// Make a stopped node the only voter, with the metadata of a backup
    #[command(
        after_help = "Use this when no controller has its metadata any more. Run it on one node only, as the user \
that runs the node.
See docs/recovery.md.

Examples:
  dohle metadata restore /var/backups/dohle.metadata --data-dir /var/lib/dohle"
    )]
    Restore(RestoreArguments),
}

#[derive(Args)]
pub(in crate::cli) struct RestoreArguments {
    /// A file that `dohle metadata backup` wrote
    file: PathBuf,
    /// The data directory of the stopped node
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The node's id, if the data directory no longer records it
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    node_id: Option<i32>,
    /// Confirm that the backup replaces metadata that is still in the data directory
    #[arg(long)]
    yes: bool,
}

#[derive(Args)]
pub(in crate::cli) struct RecoverArguments {
    /// The data directory of the stopped survivor
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Other voters that still have their records and will be started again
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    wait_for: Vec<i32>,
    /// Confirm the recovery. Without this flag, the command only shows what may be lost
    #[arg(long)]
    yes: bool,
}

pub(super) async fn backup(file: &Path, node: &Node, world: &World, output: Output) -> Result<String, Failure> {
    let chunks = node.list(MetadataClient::new(node.channel()).backup(BackupRequest {})).await?;
    let bytes: Vec<u8> = chunks.into_iter().flat_map(|chunk| chunk.data).collect();
    let failed = |error| failure(Exit::Failed, format!("failed to write the backup {}: {error}", file.display()));
    let Backup { cluster, metadata } = Backup::decode(&bytes).map_err(failed)?;
    let (path, index) = (host::absolute(file), metadata.image.applied());
    // A scheduled job must not replace a good backup with that of a cluster that was bootstrapped by accident.
    if let Some(existing) = world.disk.read(&path).map_err(failed)?.filter(|existing| !existing.is_empty()) {
        let is_older = |it: Backup| it.cluster.has_same_origin(cluster) && it.metadata.image.applied() <= index;
        if !Backup::decode(&existing).is_ok_and(is_older) {
            let problem = format!("{} exists and is not an older backup of this cluster", file.display());
            return Err(failure(Exit::Unsafe, format!("{problem}\nhint: choose another file, or delete this one")));
        }
    }
    world.disk.replace(&path, &bytes).map_err(failed)?;
    let topics = metadata.image.topics().iter().count();
    let report = json!({
        "cluster_id": cluster.id.to_string(), "metadata_index": index.0, "topics": topics, "bytes": bytes.len(),
    });
    let text =
        format!("wrote {}: metadata index {index}, topic count {topics}, {} bytes\n", file.display(), bytes.len());
    Ok(shown(&report, output, |_| text))
}

pub(super) async fn restore(
    RestoreArguments { file, data_dir, node_id, yes }: &RestoreArguments,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let failed = |error| failure(Exit::Failed, format!("failed to read {}: {error}", file.display()));
    let bytes = world.disk.read(file).map_err(failed)?;
    let bytes = bytes.ok_or_else(|| failure(Exit::NotFound, format!("{} does not exist", file.display())))?;
    let backup = Backup::decode(&bytes).map_err(failed)?;
    let recovery = Recovery::from_backup(world, &host::absolute(data_dir), &backup, node_id.map(NodeId)).await?;
    let unconfirmed = "the data directory still has metadata, which is probably newer than the backup\nhint: run \
                       `dohle quorum recover` to keep it, or add --yes to replace it";
    finish(&recovery, (recovery.summary.replaces_metadata && !yes).then_some(unconfirmed), world, output, console)
}

pub(super) async fn recover(
    RecoverArguments { data_dir, wait_for, yes }: &RecoverArguments,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let wait_for: Vec<_> = wait_for.iter().copied().map(NodeId).collect();
    let recovery = Recovery::from_survivor(world, &host::absolute(data_dir), &wait_for).await?;
    let unconfirmed = "the recovery was not confirmed, so nothing was changed\nhint: add --yes if the lost voters \
                       cannot be started again";
    finish(&recovery, (!yes).then_some(unconfirmed), world, output, console)
}

/// Prints the summary, and commits the recovery unless it is `unconfirmed`.
fn finish(
    recovery: &Recovery,
    unconfirmed: Option<&str>,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    console.answer(&shown(&recovery.summary, output, text));
    if let Some(message) = unconfirmed {
        return Err(failure(Exit::Unsafe, message.to_owned()));
    }
    recovery.commit(world)?;
    if output == Output::Table {
        let node = recovery.summary.node_id;
        console.answer(&format!(
            "\nNode {node} is now the only voter. Start it first, then start or restart the other nodes.\n\
             Afterwards, check `dohle cluster status` and `dohle stray list`, and take a new backup.\n"
        ));
    }
    Ok(())
}

fn text(summary: &Summary) -> String {
    let nodes = |nodes: &[i32]| if nodes.is_empty() { "none".to_owned() } else { listed(nodes) };
    let time = summary.metadata_time_ms.map_or_else(|| "unknown".to_owned(), utc);
    let mut table = Table::default();
    table.row(["cluster".into(), summary.cluster_id.clone()]);
    table.row(["new sole voter".into(), summary.node_id.to_string()]);
    table.row(["metadata index".into(), summary.metadata_index.to_string()]);
    table.row(["metadata time".into(), time]);
    table.row(["topics".into(), summary.topics.to_string()]);
    table.row(["gives up nodes".into(), nodes(&summary.lost_nodes)]);
    table.row(["waits for nodes".into(), nodes(&summary.awaited_brokers)]);
    let mut text = table.text();
    text += "\nLater changes to the metadata are lost, including topic settings such as retention.\n";
    for (partitions, consequence) in [
        (&summary.partitions_losing_replicas, "resume without their lost replicas, and may lack the latest records"),
        (&summary.partitions_offline, "stay offline, because no surviving replica was in sync"),
    ] {
        if !partitions.is_empty() {
            let (count, named) = (partitions.len(), partitions.len().min(PARTITIONS_NAMED_MAX));
            let more = if named < count { ", … (-o json lists all)" } else { "" };
            let _ =
                writeln!(text, "These partitions {consequence} ({count}):\n  {}{more}", partitions[..named].join(", "));
        }
    }
    text
}

fn failure(exit: Exit, message: String) -> Failure {
    Failure { exit, message }
}

impl From<RecoveryError> for Failure {
    fn from(error: RecoveryError) -> Self {
        let exit = match error {
            RecoveryError::NoMetadata(_) => Exit::NotFound,
            RecoveryError::UnknownNode(_) | RecoveryError::NotAVoter(_) => Exit::Usage,
            RecoveryError::NodeIsRunning(_) | RecoveryError::OtherCluster { .. } | RecoveryError::QuorumIsAlive(_) => {
                Exit::Unsafe
            }
            RecoveryError::Io { .. } | RecoveryError::Identity(_) | RecoveryError::ClockTooLate => Exit::Failed,
        };
        failure(exit, error.to_string())
    }
}
