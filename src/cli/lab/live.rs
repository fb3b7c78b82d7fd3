//! The lab as a person plays it: the view is drawn again and again, and what is typed is done.
//!
//! What the cluster takes its time for, such as moving partitions, goes on while the view is drawn.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::interval;

use super::LabError;
use super::blows::{revive, strike};
use super::load::{Load, REPLICAS};
use super::processes::Nodes;
use super::report::Blow;
use super::view::{self, View};
use crate::base::ids::NodeId;
use crate::cli::Console;
use crate::cli::admin::{Failure, Operator};
use crate::client::Cluster;
use crate::host;

/// Between two pages of the view, and between two lines where no terminal shows it.
const DRAW_PAUSE: Duration = Duration::from_millis(250);
const LINE_PAUSE: Duration = Duration::from_secs(5);

/// Between two looks at whether a node has stopped.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Shows the lab and does what is typed, until that is to end it.
pub(super) async fn play(
    nodes: &mut Nodes,
    cluster: &Cluster,
    load: &Load,
    console: &mut Console,
) -> Result<(), LabError> {
    let is_watched = host::is_watched();
    let mut lines = typed(is_watched)?;
    let mut view = View::default();
    let mut message = String::new();
    let mut pages = interval(if is_watched { DRAW_PAUSE } else { LINE_PAUSE });
    let mut looks = interval(LOOK_PAUSE);
    let mut player = Player { nodes, cluster, load, changes: FuturesUnordered::new() };
    loop {
        tokio::select! {
            biased;
            Some(line) = lines.recv() => {
                view.on_typed();
                match line.trim() {
                    "q" => return Ok(()),
                    line => message = player.press(line).await?,
                }
            }
            Some(done) = player.changes.next() => message = player.on_done(done).await?,
            _ = looks.tick() => match player.nodes.supervise()? {
                Some(node) => message = format!("node {node} was asked to stop, and was started again"),
                None => continue,
            },
            _ = pages.tick() => {}
        }
        let page = view::page(player.nodes, load, &message);
        console.answer(&if is_watched { view.draw(&page) } else { page });
    }
}

/// What a person types; nothing, where there is none.
fn typed(is_watched: bool) -> Result<mpsc::Receiver<String>, LabError> {
    if is_watched {
        return host::typed_lines().map_err(|cause| LabError::Outside { what: "read the keyboard", cause });
    }
    Ok(mpsc::channel(1).1)
}

/// What a line asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Wish {
    Add,
    /// Kills a node, or starts it again.
    Toggle(NodeId),
    Remove(NodeId),
    Wipe(NodeId),
    /// Starts a node again at another address.
    Move(NodeId),
}

impl Wish {
    fn read(line: &str) -> Option<Self> {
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

/// What is done for a node while the view is drawn.
#[derive(Clone, Copy)]
enum NodeChange {
    /// It joins, and every node gets its share of the partitions.
    Join,
    /// Others lead and hold what is on it, and vote instead of it.
    Relieve,
    /// It has stopped for good.
    Forget,
}

type Done = (NodeChange, NodeId, Result<(), Failure>);

struct Player<'a> {
    nodes: &'a mut Nodes,
    cluster: &'a Cluster,
    load: &'a Load,
    changes: FuturesUnordered<LocalBoxFuture<'static, Done>>,
}

impl Player<'_> {
    /// Does what a line asks for, as far as that can be done at once; says what it was.
    async fn press(&mut self, line: &str) -> Result<String, LabError> {
        let Some(wish) = Wish::read(line) else { return Ok(format!("{line:?} means nothing here")) };
        if let Some(unknown) = wish.node().filter(|node| !self.nodes.ids().contains(node)) {
            return Ok(format!("there is no node {unknown}"));
        }
        Ok(match wish {
            Wish::Add => {
                let node = self.nodes.next_id();
                self.nodes.add(node).await?;
                self.begin(NodeChange::Join, node);
                format!("node {node} joins, and gets its share of the partitions")
            }
            Wish::Remove(_) if self.nodes.ids().len() <= REPLICAS as usize => {
                format!("every partition needs {REPLICAS} nodes: + adds one")
            }
            Wish::Remove(_) if !self.changes.is_empty() => "a node is still joining or leaving: later".to_owned(),
            Wish::Remove(node) => {
                self.begin(NodeChange::Relieve, node);
                format!("others take over what is on node {node}")
            }
            Wish::Toggle(node) if self.nodes.is_running(node) => {
                strike(node, Blow::Killed, self.cluster, self.nodes, self.load).await?;
                format!("node {node} was killed; {node} starts it again, m{node} elsewhere; w{node} wipes its disk")
            }
            Wish::Wipe(node) | Wish::Move(node) if self.nodes.is_running(node) => {
                format!("node {node} is running: {node} kills it")
            }
            Wish::Wipe(node) => {
                self.nodes.wipe(node).await?;
                format!("the disk of node {node} is empty; {node} starts it again")
            }
            Wish::Toggle(node) => {
                revive(node, self.nodes, self.load)?;
                format!("node {node} was started again")
            }
            Wish::Move(node) => {
                self.nodes.relocate(node).await?;
                revive(node, self.nodes, self.load)?;
                format!("node {node} was started again at another address")
            }
        })
    }

    fn begin(&self, change: NodeChange, node: NodeId) {
        self.changes.push(Box::pin(run(change, node, self.nodes.operator_beside(node))));
    }

    async fn on_done(&mut self, (change, node, done): Done) -> Result<String, LabError> {
        if let Err(failure) = done {
            return Ok(failure.message);
        }
        Ok(match change {
            NodeChange::Join => "every node has its share of the partitions".to_owned(),
            NodeChange::Relieve => {
                self.nodes.stop(node).await?;
                self.begin(NodeChange::Forget, node);
                format!("node {node} holds nothing any more, and has stopped")
            }
            NodeChange::Forget => {
                self.nodes.remove(node).await?;
                format!("node {node} is removed")
            }
        })
    }
}

async fn run(change: NodeChange, node: NodeId, operator: Operator) -> Done {
    let done = match change {
        NodeChange::Join => operator.take_in(node).await,
        NodeChange::Relieve => operator.relieve(node).await,
        NodeChange::Forget => operator.forget(node).await,
    };
    (change, node, done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_sign_and_a_node() {
        let read = Wish::read;
        assert_eq!(read("+"), Some(Wish::Add));
        assert_eq!((read("2"), read("12")), (Some(Wish::Toggle(NodeId(2))), Some(Wish::Toggle(NodeId(12)))));
        assert_eq!((read("-2"), read("w2")), (Some(Wish::Remove(NodeId(2))), Some(Wish::Wipe(NodeId(2)))));
        assert_eq!(read("m2"), Some(Wish::Move(NodeId(2))));
        for nothing in ["", "x", "-", "--2", "+2", "w", "2w", "ä"] {
            assert_eq!(read(nothing), None, "{nothing:?}");
        }
    }
}
