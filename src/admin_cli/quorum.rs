//! `dohle quorum status|add|remove|replace`.

use std::time::Duration;

use clap::Subcommand;
use tokio::time::sleep;

use super::dry_run::DryRun;
use super::rebalance::Progress;
use super::recovery::RecoverArgs;
use super::target::AdminClient;
use super::{id_or_none, join_ids, render};
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::quorum_client::QuorumClient;
use crate::grpc::admin::{ChangeQuorumRequest, QuorumStatus, QuorumStatusRequest};

#[derive(Subcommand)]
pub(crate) enum QuorumCommand {
    /// Show the quorum's leader, term, voters and learners
    #[command(after_help = "You can query any node. The request is forwarded to the active controller.

Examples:
  dohle quorum status
  dohle quorum status -o json | jq .failure_tolerance  # Print how many more voters can fail")]
    Status,
    /// Add a voter, even if that exceeds `dohle.quorum.voters`
    #[command(after_help = "\
Nodes with the controller role fill vacant voter slots automatically. Use this command to add a voter beyond the
configured number, or to undo `dohle quorum remove`.

Examples:
  dohle quorum add 4")]
    Add {
        /// Id of the node to add, which must have the controller role
        node: i32,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Remove a voter; another node with the controller role replaces it if one is available
    #[command(after_help = "\
If the voter is the leader, leadership is transferred first. The request is rejected if too few voters would remain
to form a majority.

Examples:
  dohle quorum remove 1")]
    Remove {
        /// Node id of the voter to remove
        node: i32,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Replace one voter with another in a single step
    #[command(after_help = "Examples:\n  dohle quorum replace 1 4  # Replace node 1 with node 4")]
    Replace {
        /// Node id of the voter to remove
        old: i32,
        /// Id of the node that replaces it, which must have the controller role
        new: i32,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt
        #[arg(short, long)]
        yes: bool,
    },
    /// Make a stopped controller the only voter after a permanent loss of quorum
    #[command(after_help = "\
Run this on exactly one surviving controller, as the user that runs the node. See docs/recovery.md.

Examples:
  dohle quorum recover --data-dir /var/lib/dohle        # Preview what may be lost
  dohle quorum recover --data-dir /var/lib/dohle --yes  # Perform the recovery")]
    Recover(RecoverArgs),
}

/// The interval between polls of the quorum status during a membership change.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(
    command: QuorumCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let (add, remove, dry_run) = match command {
        QuorumCommand::Status => {
            let status = admin.call(QuorumClient::new(admin.channel()).status(QuorumStatusRequest {})).await?;
            let text = render(&status, output, format_quorum);
            return check_leader(&status).inspect_err(|_| console.print(&text)).map(|()| text);
        }
        QuorumCommand::Add { node, dry_run } => (vec![node], Vec::new(), dry_run),
        QuorumCommand::Remove { node, dry_run, yes } => {
            console.confirm(&format!("Remove node {node} from the quorum?"), yes || dry_run.is_set())?;
            (Vec::new(), vec![node], dry_run)
        }
        QuorumCommand::Replace { old, new, dry_run, yes } => {
            console.confirm(&format!("Replace node {old} with node {new} in the quorum?"), yes || dry_run.is_set())?;
            (vec![new], vec![old], dry_run)
        }
        QuorumCommand::Recover(_) => {
            unreachable!("`quorum recover` should have been handled before connecting to a node")
        }
    };
    let change = ChangeQuorumRequest { add, remove, validate_only: dry_run.is_set() };
    let status = change_voters(admin, &change, &mut Progress::new(console, output)).await?;
    if change.validate_only {
        let added = change.add.iter().map(|node| format!("would add node {node} to the voters\n"));
        let removed = change.remove.iter().map(|node| format!("would remove node {node} from the voters\n"));
        return Ok(render(&status, output, |_| added.chain(removed).collect()));
    }
    Ok(render(&status, output, format_quorum))
}

/// Fails if the quorum has no leader. The error lists the unreachable nodes.
pub(super) fn check_leader(status: &QuorumStatus) -> Result<(), CliError> {
    if status.leader.is_some() {
        return Ok(());
    }
    if !status.wiped.is_empty() && 2 * status.wiped.len() >= status.voters.len() {
        let message =
            format!("no controller is active, and these voters have lost their data: {}", join_ids(&status.wiped));
        return Err(CliError::failed(message).with_hint("run `dohle explain cluster` for the steps of a recovery"));
    }
    let unreachable = if status.unreachable.is_empty() { "none".to_owned() } else { join_ids(&status.unreachable) };
    let message = format!("no controller is active, so this data may be stale (unreachable nodes: {unreachable})");
    Err(CliError::failed(message)
        .with_hint("start a majority of the voters, or see docs/recovery.md if they are permanently lost")
        .with_hint("run `dohle explain cluster` for the last known state"))
}

/// Requests a change of voters and, unless it is a dry run, waits until it has been applied.
pub(super) async fn change_voters(
    admin: &AdminClient,
    change: &ChangeQuorumRequest,
    progress: &mut Progress<'_>,
) -> Result<QuorumStatus, CliError> {
    let status = admin.call(QuorumClient::new(admin.channel()).change(change.clone())).await?;
    if change.validate_only { Ok(status) } else { wait_for_change(admin, change, progress).await }
}

/// Waits until the quorum has a leader and `change` has been applied to the set of voters.
pub(super) async fn wait_for_change(
    admin: &AdminClient,
    change: &ChangeQuorumRequest,
    progress: &mut Progress<'_>,
) -> Result<QuorumStatus, CliError> {
    loop {
        let status = admin.call(QuorumClient::new(admin.channel()).status(QuorumStatusRequest {})).await?;
        let Some(step) = pending_step(change, &status) else { return Ok(status) };
        progress.report(&step);
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a progress message for the part of `change` that is still pending, or `None` once it is complete.
fn pending_step(change: &ChangeQuorumRequest, status: &QuorumStatus) -> Option<String> {
    if status.leader.is_none() {
        return Some("waiting for the controllers to elect a leader".to_owned());
    }
    let is_voter = |node: &&i32| status.voters.iter().any(|voter| voter.node_id == **node);
    let is_learner = |node: &i32| status.learners.iter().any(|learner| learner.node_id == *node);
    if let Some(node) = change.add.iter().find(|node| !is_voter(node)) {
        let action = if is_learner(node) { "catch up on the metadata log" } else { "join the quorum" };
        return Some(format!("waiting for node {node} to {action}"));
    }
    let leaving = change.remove.iter().find(is_voter)?;
    Some(format!("waiting for node {leaving} to leave the quorum (a replacement has a few seconds to join first)"))
}

pub(super) fn format_quorum(status: &QuorumStatus) -> String {
    let mut info = TextTable::default();
    info.push(["leader".into(), id_or_none(status.leader)]);
    info.push(["term".into(), if status.term == 0 { "unknown".to_owned() } else { status.term.to_string() }]);
    info.push(["applied index".into(), status.applied_index.to_string()]);
    info.push(["failure tolerance".into(), format_tolerance(status)]);
    let mut voters = TextTable::new(["NODE", "ROLE", "PEER", "DIRECTORY-ID", "PROBLEM"]);
    for voter in &status.voters {
        let role = match voter.problem {
            Some(_) => "unavailable",
            None if status.leader == Some(voter.node_id) => "leader",
            None if status.leader.is_none() => "candidate",
            None => "follower",
        };
        let peer = voter.peer_address.clone();
        let dir_id = voter.directory_id.clone();
        voters.push([voter.node_id.to_string(), role.into(), peer, dir_id, voter.problem.clone().unwrap_or_default()]);
    }
    for learner in &status.learners {
        let peer = learner.peer_address.clone();
        let dir_id = learner.directory_id.clone();
        let problem = learner.problem.clone().unwrap_or_default();
        voters.push([learner.node_id.to_string(), "learner".into(), peer, dir_id, problem]);
    }
    format!("{}\n{}", info.render(), voters.render())
}

/// Describes how many more voters can fail before the quorum is lost.
pub(super) fn format_tolerance(status: &QuorumStatus) -> String {
    match (status.leader, status.failure_tolerance) {
        (None, _) => "none (no active controller; a majority of voters is unavailable)".to_owned(),
        (Some(_), 0) => "none (one more controller failure would lose the quorum)".to_owned(),
        (Some(_), 1) => "1 controller".to_owned(),
        (Some(_), count) => format!("{count} controllers"),
    }
}
