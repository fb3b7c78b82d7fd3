//! `dohle quorum status|add|remove|replace`.

use std::time::Duration;

use clap::Subcommand;
use tokio::time::sleep;

use super::moves::Progress;
use super::recovery::RecoverArguments;
use super::target::{Failure, Node};
use super::{listed, or_none, shown};
use crate::cli::table::Table;
use crate::cli::{Console, Exit, Output};
use crate::rpc::admin::quorum_client::QuorumClient;
use crate::rpc::admin::{ChangeQuorumRequest, QuorumStatus, QuorumStatusRequest};

#[derive(Subcommand)]
pub(in crate::cli) enum QuorumCommand {
    /// Who leads the quorum, in which term, and who votes
    #[command(after_help = "Any node can be asked; the active controller knows.

Examples:
  dohle quorum status
  dohle quorum status -o json | jq .can_lose    how many more controllers may fail?")]
    Status,
    /// Has a node vote, also beyond `dohle.quorum.voters`
    #[command(after_help = "A node with the controller role takes a free place by itself. This is for one more than \
that, or to take `remove` back.

Examples:
  dohle quorum add 4")]
    Add { node: i32 },
    /// Has a node vote no longer: another one takes its place, if there is one with the controller role
    #[command(
        after_help = "Leadership is handed over first. What would leave too few controllers to decide anything is \
refused.

Examples:
  dohle quorum remove 1"
    )]
    Remove { node: i32 },
    /// Has one node vote instead of another, in one step
    #[command(after_help = "Examples:
  dohle quorum replace 1 4    node 4 comes, node 1 goes")]
    Replace { old: i32, new: i32 },
    /// Make a stopped controller the only voter, after the majority was lost for good
    #[command(after_help = "Run this on one survivor only, as the user that runs the node. See docs/recovery.md.

Examples:
  dohle quorum recover --data-dir /var/lib/dohle          show what may be lost
  dohle quorum recover --data-dir /var/lib/dohle --yes")]
    Recover(RecoverArguments),
}

/// Between two looks at who votes.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn run(
    command: QuorumCommand,
    node: &Node,
    output: Output,
    console: &mut Console,
) -> Result<String, Failure> {
    let change = match command {
        QuorumCommand::Status => {
            let status = node.answer(QuorumClient::new(node.channel()).status(QuorumStatusRequest {})).await?;
            let text = shown(&status, output, text);
            return check_leader(&status).inspect_err(|_| console.answer(&text)).map(|()| text);
        }
        QuorumCommand::Add { node } => ChangeQuorumRequest { add: vec![node], remove: Vec::new() },
        QuorumCommand::Remove { node } => ChangeQuorumRequest { add: Vec::new(), remove: vec![node] },
        QuorumCommand::Replace { old, new } => ChangeQuorumRequest { add: vec![new], remove: vec![old] },
        QuorumCommand::Recover(_) => unreachable!("the caller runs this command without connecting to a node"),
    };
    let status = self::change(node, &change, &mut Progress::new(console, output)).await?;
    Ok(shown(&status, output, text))
}

/// Fails if the quorum has no leader, and names the nodes that are unreachable.
pub(super) fn check_leader(status: &QuorumStatus) -> Result<(), Failure> {
    if status.leader.is_some() {
        return Ok(());
    }
    let unreachable = if status.unreachable.is_empty() { "none".to_owned() } else { listed(&status.unreachable) };
    let message = format!(
        "no controller is active, so this data may be stale. Unreachable nodes: {unreachable}. Start a majority of the \
         voters, or see docs/recovery.md if they are lost for good"
    );
    Err(Failure { exit: Exit::Failed, message })
}

/// Says who is to vote, and waits until it is so.
pub(super) async fn change(
    node: &Node,
    change: &ChangeQuorumRequest,
    progress: &mut Progress<'_>,
) -> Result<QuorumStatus, Failure> {
    node.answer(QuorumClient::new(node.channel()).change(change.clone())).await?;
    settled(node, change, progress).await
}

/// Waits until the quorum has a leader, which knows who votes, and is as a change wants it.
pub(super) async fn settled(
    node: &Node,
    change: &ChangeQuorumRequest,
    progress: &mut Progress<'_>,
) -> Result<QuorumStatus, Failure> {
    loop {
        let status = node.answer(QuorumClient::new(node.channel()).status(QuorumStatusRequest {})).await?;
        let Some(missing) = missing(change, &status) else { return Ok(status) };
        progress.tell(&missing);
        sleep(LOOK_PAUSE).await;
    }
}

/// What is not yet as it should be.
fn missing(change: &ChangeQuorumRequest, status: &QuorumStatus) -> Option<String> {
    if status.leader.is_none() {
        return Some("the controllers elect a leader".to_owned());
    }
    let votes = |node: &&i32| status.voters.iter().any(|voter| voter.node_id == **node);
    let learns = |node: &i32| status.learners.iter().any(|learner| learner.node_id == *node);
    if let Some(node) = change.add.iter().find(|node| !votes(node)) {
        let doing = if learns(node) { "gets the metadata log" } else { "is about to join the controllers" };
        return Some(format!("node {node} {doing}"));
    }
    let leaving = change.remove.iter().find(votes)?;
    Some(format!("node {leaving} still votes: for a few seconds, another node may come to take its place"))
}

pub(super) fn text(status: &QuorumStatus) -> String {
    let mut facts = Table::default();
    facts.row(["leader".into(), or_none(status.leader)]);
    facts.row(["term".into(), status.term.to_string()]);
    facts.row(["applied".into(), status.applied.to_string()]);
    facts.row(["can lose".into(), can_lose(status)]);
    let mut voters = Table::headed(["NODE", "ROLE", "PEER", "DIRECTORY", "PROBLEM"]);
    for voter in &status.voters {
        let role = match voter.problem {
            Some(_) => "absent",
            None if status.leader == Some(voter.node_id) => "leader",
            None if status.leader.is_none() => "candidate",
            None => "follower",
        };
        let (peer, directory) = (voter.peer_address.clone(), voter.directory_id.clone());
        voters.row([
            voter.node_id.to_string(),
            role.into(),
            peer,
            directory,
            voter.problem.clone().unwrap_or_default(),
        ]);
    }
    for learner in &status.learners {
        let (peer, directory) = (learner.peer_address.clone(), learner.directory_id.clone());
        let problem = learner.problem.clone().unwrap_or_default();
        voters.row([learner.node_id.to_string(), "learner".into(), peer, directory, problem]);
    }
    format!("{}\n{}", facts.text(), voters.text())
}

/// How much of it may fail, in words.
pub(super) fn can_lose(status: &QuorumStatus) -> String {
    match (status.leader, status.can_lose) {
        (None, _) => "no controller is active: a majority of them is missing".to_owned(),
        (Some(_), 0) => "none: when the next controller fails, nothing can be changed or elected".to_owned(),
        (Some(_), 1) => "1 controller".to_owned(),
        (Some(_), some) => format!("{some} controllers"),
    }
}
