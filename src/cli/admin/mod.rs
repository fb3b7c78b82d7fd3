//! The commands that ask a cluster, by way of any node's admin port: one file for each noun.
//!
//! JSON is the message of `proto/admin.proto` as it came, with its names of fields; streams are one object per line.
//! What is learned of groups and transactions comes in Kafka's own protocol, and has JSON of its own.

mod calendar;
mod kafka;
mod output;
mod target;

mod cluster;
mod events;
mod groups;
mod health;
mod moves;
mod nodes;
mod operator;
mod quorum;
mod recovery;
mod restart;
mod strays;
mod topics;
mod transactions;
mod upgrade;
mod whole;

#[cfg(test)]
mod tests;

use clap::{Args, Subcommand};

pub(super) use self::operator::Operator;
pub(super) use self::target::Failure;

use super::{Console, Exit};
use crate::base::World;
use crate::host;
use output::{json, listed, or_none, shown};
use quorum::QuorumCommand;
use recovery::MetadataCommand;
use target::{Node, Target};

#[derive(Subcommand)]
pub(super) enum AdminCommand {
    /// Shows the cluster as a whole
    Cluster(Noun<cluster::ClusterCommand>),
    /// Shows the controllers that agree on the cluster's metadata
    Quorum(Noun<QuorumCommand>),
    /// Back up or restore the cluster's metadata
    Metadata(Noun<MetadataCommand>),
    /// Shows nodes, empties them, and forgets them
    Node(Noun<nodes::NodeCommand>),
    /// Spreads partitions over the brokers again
    Rebalance(Noun<moves::RebalanceCommand>),
    /// Creates, shows and deletes topics
    Topic(Noun<topics::TopicCommand>),
    /// Adopt or purge replicas of topics that the metadata does not know
    Stray(Noun<strays::StrayCommand>),
    /// Shows consumer groups, moves them to other offsets, and deletes them
    Group(Noun<groups::GroupCommand>),
    /// Shows transactions, and aborts those that hang
    Transaction(Noun<transactions::TransactionCommand>),
    /// Tells what changes: leaders, in-sync replicas, nodes, controllers, topics
    Events(events::EventsArguments),
    /// Says whether a node is ready, and exits with 1 if it is not
    Health(health::HealthArguments),
}

/// What is asked, and of whom.
#[derive(Args)]
pub(super) struct Noun<Command: Subcommand> {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(command: AdminCommand, world: &World, console: &mut Console) -> Exit {
    let output = command.target().output;
    let runtime = match host::control_runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            console.fail("dohle", &format!("cannot start its threads: {error}"), output);
            return Exit::Failed;
        }
    };
    match runtime.block_on(perform(command, world, console)) {
        Ok(()) => Exit::Done,
        Err(Failure { exit, message }) => {
            console.fail("dohle", &message, output);
            exit
        }
    }
}

async fn perform(command: AdminCommand, world: &World, console: &mut Console) -> Result<(), Failure> {
    let output = command.target().output;
    // These commands need no node, or connect by themselves.
    match command {
        AdminCommand::Cluster(Noun { command, target }) => return cluster::run(command, &target, world, console).await,
        AdminCommand::Quorum(Noun { command: QuorumCommand::Recover(arguments), .. }) => {
            return recovery::recover(&arguments, world, output, console).await;
        }
        AdminCommand::Metadata(Noun { command: MetadataCommand::Restore(arguments), .. }) => {
            return recovery::restore(&arguments, world, output, console).await;
        }
        _ => {}
    }
    let node = Node::connect(command.target().address(host::environment()), world).await?;
    let text = match command {
        AdminCommand::Metadata(Noun { command: MetadataCommand::Backup { file }, .. }) => {
            recovery::backup(&file, &node, world, output).await?
        }
        AdminCommand::Cluster(_) | AdminCommand::Metadata(_) => unreachable!("these commands were handled above"),
        AdminCommand::Quorum(noun) => quorum::run(noun.command, &node, output, console).await?,
        AdminCommand::Node(noun) => nodes::run(noun.command, &node, output, console).await?,
        AdminCommand::Rebalance(noun) => moves::run(noun.command, &node, world, output, console).await?,
        AdminCommand::Topic(noun) => topics::run(noun.command, &node, output).await?,
        AdminCommand::Stray(noun) => strays::run(noun.command, &node, output).await?,
        AdminCommand::Group(noun) => groups::run(noun.command, &node, world, output).await?,
        AdminCommand::Transaction(noun) => transactions::run(noun.command, &node, world, output).await?,
        AdminCommand::Events(arguments) => return events::run(&arguments, &node, console).await,
        AdminCommand::Health(arguments) => health::run(&arguments, &node).await?,
    };
    console.answer(&text);
    node.warn_if_stale(console);
    Ok(())
}

impl AdminCommand {
    fn target(&self) -> &Target {
        match self {
            Self::Cluster(noun) => &noun.target,
            Self::Quorum(noun) => &noun.target,
            Self::Metadata(noun) => &noun.target,
            Self::Node(noun) => &noun.target,
            Self::Rebalance(noun) => &noun.target,
            Self::Topic(noun) => &noun.target,
            Self::Stray(noun) => &noun.target,
            Self::Group(noun) => &noun.target,
            Self::Transaction(noun) => &noun.target,
            Self::Events(arguments) => &arguments.target,
            Self::Health(arguments) => &arguments.target,
        }
    }
}
