//! `dohle debug bundle`: writes one archive with what is needed to investigate a problem.
//!
//! The command is most needed when the cluster is broken, so it continues after a failure. What it could not collect
//! is listed in the archive's manifest, with the reason.

mod archive;
mod collect;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use futures_util::future::join;
use futures_util::stream::{self, StreamExt};
use serde_json::json;

use self::archive::{Archive, BundleFile, Manifest};
use self::collect::{HEALTH_FILE, read_file, read_history, read_node};
use super::cluster::format_status;
use super::events::{Moment, parse_moment};
use super::target::{AdminClient, render, to_json};
use super::usage::format_bytes;
use crate::base::World;
use crate::cli_core::calendar::format_utc;
use crate::cli_core::console::{Console, Exit, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{ClusterStatus, ClusterStatusRequest};
use crate::host;

/// The number of nodes that are read at the same time. It is half of the requests that the relaying node accepts.
const MAX_PARALLEL_NODES: usize = 16;

#[derive(Subcommand)]
pub(crate) enum DebugCommand {
    /// Write an archive with the status, findings, settings, metrics, history and recent logs of all nodes
    #[command(after_help = "\
The archive contains no passwords, keys or records. It does contain addresses, and the names of topics, groups and
users. The command needs no active controller, and reads all nodes through the one that it connects to. On a locked
cluster, it needs a super user. If something could not be collected, it still writes the archive, and exits with
status 6.

Examples:
  dohle debug bundle                           # Write dohle-bundle-TIME.tar.gz to the current directory
  dohle debug bundle outage.tar.gz --since 7d  # Choose the file, and include a week of metadata history
  dohle debug bundle --admin node-3:9094       # Collect the log of a node that does not finish starting")]
    Bundle(BundleArgs),
}

#[derive(Args)]
pub(crate) struct BundleArgs {
    /// File to write; it must not exist [default: dohle-bundle-TIME.tar.gz]
    file: Option<PathBuf>,
    /// Start the metadata history a duration ago, or at a UTC time, such as 2024-03-01T12:30:00
    #[arg(long, value_name = "TIME", value_parser = parse_moment, default_value = "1d")]
    since: Moment,
}

pub(super) async fn run(
    command: DebugCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<(), CliError> {
    let DebugCommand::Bundle(args) = command;
    let now_ms = world.clock.now().0;
    let name = name_bundle(now_ms);
    let path = args.file.unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    if host::is_name_taken(&path) {
        return Err(write_error(&path, &io::Error::from(io::ErrorKind::AlreadyExists)));
    }
    host::check_creatable(&path).map_err(|error| write_error(&path, &error))?;

    // A caller without the permission should get that error, and not an archive that lists it for every file.
    Box::pin(read_file(admin, None, HEALTH_FILE)).await?;

    // With JSON output, standard error is reserved for the error's object.
    let mut report_progress = |line: &str| {
        if output == Output::Table {
            console.eprintln(line);
        }
    };
    let mut archive = Archive::new(name, now_ms);
    let since_ms = args.since.resolve(world).unwrap_or(now_ms);
    Box::pin(collect_all(admin, since_ms, &mut archive, &mut report_progress)).await;

    let (bytes, manifest) = archive.finish();
    host::write_new_private_file(&path, &bytes).map_err(|error| write_error(&path, &error))?;
    let file = path.display().to_string();
    let text = format!("wrote {file} ({})\n", format_bytes(bytes.len() as f64));
    let report = json!({ "file": file, "bytes": bytes.len(), "manifest": manifest });
    console.print_report(&render(&report, output, |_| text));
    check_complete(&manifest)
}

/// Returns a name such as `dohle-bundle-20240301T123000Z`. It has no colon, because `tar` takes that for a host name.
fn name_bundle(time_ms: i64) -> String {
    let time = format_utc(time_ms);
    let whole_seconds = time.split('.').next().unwrap_or_default();
    format!("dohle-bundle-{}Z", whole_seconds.replace(['-', ':'], ""))
}

async fn collect_all(admin: &AdminClient, since_ms: i64, archive: &mut Archive, report_progress: &mut dyn FnMut(&str)) {
    report_progress("reading the cluster's status");
    let status = admin.call(admin.cluster_client().status(ClusterStatusRequest {})).await;
    let nodes: Vec<Option<i32>> = match status {
        Ok(status) => {
            describe_status(&status).into_iter().for_each(|file| archive.add_file(file));
            list_nodes(&status).into_iter().map(Some).collect()
        }
        // Without the status, the only known node is the one that the command is connected to.
        Err(error) => {
            archive.add_file(BundleFile::missing("status.json", error));
            vec![None]
        }
    };

    report_progress("reading the metadata history, and the logs, settings and metrics of each node");
    let total = nodes.len();
    let read_nodes = async {
        let reads = stream::iter(nodes).map(|node_id| Box::pin(read_node(admin, node_id)));
        let mut reads = reads.buffer_unordered(MAX_PARALLEL_NODES);
        let mut finished = 0;
        while let Some(node) = reads.next().await {
            finished += 1;
            let result = node.problem.as_deref().map_or_else(|| "done".to_owned(), printable);
            report_progress(&format!("[{finished}/{total}] {}: {result}", name_node(node.node_id)));
            archive.add_node(node);
        }
    };
    let read_settings = Box::pin(read_file(admin, None, "dynamic-settings.jsonl"));
    let read_shared = join(read_settings, Box::pin(read_history(admin, since_ms)));
    let ((), (settings, history)) = join(read_nodes, read_shared).await;
    archive.add_file(settings.unwrap_or_else(|error| BundleFile::missing("dynamic-settings.jsonl", error)));
    archive.add_file(history);
}

fn describe_status(status: &ClusterStatus) -> [BundleFile; 3] {
    [
        BundleFile::complete("status.txt", format_status(status)),
        BundleFile::complete("status.json", to_json(status, serde_json::to_string_pretty) + "\n"),
        BundleFile::complete("findings.json", to_json(&status.findings, serde_json::to_string_pretty) + "\n"),
    ]
}

/// Returns the ids of all nodes. A controller without the broker role is known only as a voter or a learner.
fn list_nodes(status: &ClusterStatus) -> BTreeSet<i32> {
    let controllers = status.quorum.iter().flat_map(|quorum| quorum.voters.iter().chain(&quorum.learners));
    let brokers = status.nodes.iter().map(|node| node.node_id);
    brokers.chain(controllers.map(|controller| controller.node_id)).collect()
}

fn name_node(node_id: Option<i32>) -> String {
    node_id.map_or_else(|| "the contacted node".to_owned(), |id| format!("node {id}"))
}

/// Fails with a list of what the bundle lacks, if it lacks anything.
fn check_complete(manifest: &Manifest) -> Result<(), CliError> {
    if manifest.is_complete {
        return Ok(());
    }
    let mut message = "the bundle is incomplete:".to_owned();
    let nodes = manifest.nodes.iter().map(|node| (name_node(node.node_id), &node.problem));
    let files = manifest.files.iter().map(|file| (file.path.clone(), &file.problem));
    for (subject, problem) in nodes.chain(files) {
        if let Some(problem) = problem {
            message.push_str(&format!("\n  {subject}: {}", printable(problem)));
        }
    }
    let error = CliError::new(Exit::Inconclusive, message);
    if manifest.nodes.iter().any(|node| node.problem.is_some()) {
        return Err(error.with_hint("if a missing node is running, run `dohle debug bundle` on its machine too"));
    }
    Err(error.with_hint("run `dohle debug bundle --admin HOST:PORT` with the address of another node too"))
}

fn write_error(path: &Path, error: &io::Error) -> CliError {
    let hint = "choose another file with `dohle debug bundle FILE`";
    let error = match error.kind() {
        io::ErrorKind::AlreadyExists => CliError::refused(format!("{} already exists", path.display())),
        _ => CliError::failed(format!("failed to write {}: {error}", path.display())),
    };
    error.with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_is_named_after_its_time_in_utc() {
        assert_eq!(name_bundle(1_709_296_200_123), "dohle-bundle-20240301T123000Z");
    }
}
