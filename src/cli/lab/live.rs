//! The interactive mode of `dohle lab`: redraws the live view and executes the commands that the user types.
//!
//! Slow operations, such as moving partitions, run in the background so that the view keeps updating.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::interval;

use super::LabError;
use super::faults::{inject_fault, restart};
use super::load::{Load, REPLICAS};
use super::processes::LabNodes;
use super::report::FaultReport;
use super::view::{self, LiveView};
use crate::base::ids::NodeId;
use crate::cli::Console;
use crate::cli::admin::{CliError, Operator};
use crate::client::KafkaCluster;
use crate::host;

/// How often the live view is redrawn on a terminal. Without a terminal, it is printed every `PRINT_INTERVAL`.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
const PRINT_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between checks for nodes that have exited.
const SUPERVISE_INTERVAL: Duration = Duration::from_millis(50);

/// Shows the live view and executes typed commands until the user quits.
pub(super) async fn run_interactive(
    nodes: &mut LabNodes,
    cluster: &KafkaCluster,
    load: &Load,
    console: &mut Console,
) -> Result<(), LabError> {
    let is_terminal = host::is_interactive();
    let mut lines = open_input(is_terminal)?;
    let mut view = LiveView::default();
    let mut message = String::new();
    let mut redraws = interval(if is_terminal { REDRAW_INTERVAL } else { PRINT_INTERVAL });
    let mut checks = interval(SUPERVISE_INTERVAL);
    let mut session = LiveSession { nodes, cluster, load, changes: FuturesUnordered::new() };
    loop {
        tokio::select! {
            biased;
            Some(Ok(batch)) = lines.recv() => {
                view.on_typed();
                match String::from_utf8_lossy(&batch.concat()).trim() {
                    "q" => return Ok(()),
                    line => message = session.execute(line).await?,
                }
            }
            Some(result) = session.changes.next() => message = session.on_change_done(result).await?,
            _ = checks.tick() => match session.nodes.supervise()? {
                Some(node) => message = format!("node {node} was stopped from outside the lab and has been restarted"),
                None => continue,
            },
            _ = redraws.tick() => {}
        }
        let page = view::render_page(session.nodes, load, &message);
        console.print(&if is_terminal { view.draw(&page) } else { page });
    }
}

/// Returns a channel of the lines that the user types. The channel is closed if there is no terminal.
fn open_input(is_terminal: bool) -> Result<mpsc::Receiver<std::io::Result<Vec<Vec<u8>>>>, LabError> {
    if is_terminal {
        return host::stdin_line_batches(1).map_err(|cause| LabError::Io { action: "read from the terminal", cause });
    }
    Ok(mpsc::channel(1).1)
}

/// A command typed into the live view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LiveCommand {
    Add,
    /// Kills a running node, or restarts a killed one.
    Toggle(NodeId),
    Remove(NodeId),
    Wipe(NodeId),
    /// Restarts a killed node at a new address.
    Move(NodeId),
}

impl LiveCommand {
    fn parse(line: &str) -> Option<Self> {
        let node = |digits: &str| {
            let is_number = digits.bytes().all(|digit| digit.is_ascii_digit());
            digits.parse().ok().filter(|_| is_number).map(NodeId)
        };
        match line.split_at_checked(1)? {
            ("+", "") => Some(Self::Add),
            ("-", digits) => node(digits).map(Self::Remove),
            ("w", digits) => node(digits).map(Self::Wipe),
            ("m", digits) => node(digits).map(Self::Move),
            _ => node(line).map(Self::Toggle),
        }
    }

    fn node(self) -> Option<NodeId> {
        match self {
            Self::Add => None,
            Self::Toggle(node) | Self::Remove(node) | Self::Wipe(node) | Self::Move(node) => Some(node),
        }
    }
}

/// A slow membership operation that runs in the background while the view keeps updating.
#[derive(Clone, Copy)]
enum NodeChange {
    /// Waits for the node to join, then rebalances the partitions over all nodes.
    Join,
    /// Moves the node's partition leaderships, replicas and quorum voter role to other nodes.
    Drain,
    /// Removes the stopped node from the cluster metadata.
    Remove,
}

type ChangeOutcome = (NodeChange, NodeId, Result<(), CliError>);

struct LiveSession<'a> {
    nodes: &'a mut LabNodes,
    cluster: &'a KafkaCluster,
    load: &'a Load,
    changes: FuturesUnordered<LocalBoxFuture<'static, ChangeOutcome>>,
}

impl LiveSession<'_> {
    /// Executes a typed command, or starts it in the background if it is slow. Returns the status message to show.
    async fn execute(&mut self, line: &str) -> Result<String, LabError> {
        let Some(command) = LiveCommand::parse(line) else { return Ok(format!("unknown command {line:?}")) };
        if let Some(unknown) = command.node().filter(|node| !self.nodes.ids().contains(node)) {
            return Ok(format!("node {unknown} does not exist"));
        }
        Ok(match command {
            LiveCommand::Add => {
                let node = self.nodes.next_id();
                self.nodes.add(node).await?;
                self.start_change(NodeChange::Join, node);
                format!("node {node} is joining; partitions will be rebalanced onto it")
            }
            LiveCommand::Remove(_) if self.nodes.ids().len() <= REPLICAS as usize => {
                format!("cannot remove a node: each partition needs {REPLICAS} replicas; type + to add a node")
            }
            LiveCommand::Remove(_) if !self.changes.is_empty() => {
                "another node is still joining or leaving; try again when it has finished".to_owned()
            }
            LiveCommand::Remove(node) => {
                self.start_change(NodeChange::Drain, node);
                format!("draining node {node}: moving its leaders and replicas to other nodes")
            }
            LiveCommand::Toggle(node) if self.nodes.is_running(node) => {
                inject_fault(node, FaultReport::Killed, self.cluster, self.nodes, self.load).await?;
                format!(
                    "killed node {node}; type {node} to restart it, m{node} to move it, or w{node} to wipe its disk"
                )
            }
            LiveCommand::Wipe(node) | LiveCommand::Move(node) if self.nodes.is_running(node) => {
                format!("node {node} is still running; type {node} to kill it first")
            }
            LiveCommand::Wipe(node) => {
                self.nodes.wipe(node).await?;
                format!("wiped the disk of node {node}; type {node} to restart it")
            }
            LiveCommand::Toggle(node) => {
                restart(node, self.nodes, self.load)?;
                format!("restarted node {node}")
            }
            LiveCommand::Move(node) => {
                self.nodes.relocate(node).await?;
                restart(node, self.nodes, self.load)?;
                format!("restarted node {node} at a new address")
            }
        })
    }

    fn start_change(&self, change: NodeChange, node: NodeId) {
        self.changes.push(Box::pin(run_change(change, node, self.nodes.operator_avoiding(node))));
    }

    async fn on_change_done(&mut self, (change, node, result): ChangeOutcome) -> Result<String, LabError> {
        if let Err(failure) = result {
            return Ok(failure.message);
        }
        Ok(match change {
            NodeChange::Join => "finished rebalancing partitions across all nodes".to_owned(),
            NodeChange::Drain => {
                self.nodes.stop(node).await?;
                self.start_change(NodeChange::Remove, node);
                format!("drained and stopped node {node}")
            }
            NodeChange::Remove => {
                self.nodes.remove(node).await?;
                format!("removed node {node} from the cluster")
            }
        })
    }
}

async fn run_change(change: NodeChange, node: NodeId, operator: Operator) -> ChangeOutcome {
    let result = match change {
        NodeChange::Join => operator.add_node(node).await,
        NodeChange::Drain => operator.evacuate(node).await,
        NodeChange::Remove => operator.unregister(node).await,
    };
    (change, node, result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_commands_and_rejects_invalid_input() {
        let parse = LiveCommand::parse;
        assert_eq!(parse("+"), Some(LiveCommand::Add));
        assert_eq!(parse("2"), Some(LiveCommand::Toggle(NodeId(2))));
        assert_eq!(parse("12"), Some(LiveCommand::Toggle(NodeId(12))));
        assert_eq!(parse("-2"), Some(LiveCommand::Remove(NodeId(2))));
        assert_eq!(parse("w2"), Some(LiveCommand::Wipe(NodeId(2))));
        assert_eq!(parse("m2"), Some(LiveCommand::Move(NodeId(2))));
        for invalid in ["", "x", "-", "--2", "+2", "w", "2w", "ä"] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
    }
}
