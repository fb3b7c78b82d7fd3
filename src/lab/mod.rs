//! `dohle lab`: runs a local three-node cluster under load, so that users can kill nodes and watch it recover.
//!
//! ```text
//! processes   runs three server processes (`node`) in a temporary directory
//! load        produces 500 records/s (acks=all, open loop), consumes them and polls metadata
//! check       verifies that every acknowledged record is read once, in order and at its offset
//! live        runs the full-screen mode: `session` acts, `observer` watches and `view` draws
//! endpoints   serves the web console, whose admin calls `gateway` forwards to a running node
//! scenario    runs a scripted scenario (`--headless`) with a report and an exit code
//! ```
//!
//! The lab needs no root privileges, Docker or cleanup: however it exits, its processes exit with it.

mod chaos;
mod check;
mod endpoints;
mod faults;
mod fresh_client;
mod gateway;
mod group;
mod live;
mod load;
mod node;
mod observer;
mod phases;
mod processes;
mod report;
mod scale;
mod scenario;
mod session;
mod state;
mod summary;
mod view;

use std::pin::pin;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

pub(crate) use self::faults::{BusyArguments, run_busy};
pub(crate) use self::node::{NodeArguments, run_node};

use self::processes::{LabError, LabNodes, NodeOptions};
use self::report::FaultReport;
use crate::admin_cli::{self, AdminCommand, RestartArgs};
use crate::base::World;
use crate::cli_core::console::{Console, Exit, Output};
use crate::client::KafkaCluster;
use crate::host;

/// The timeout for the nodes to start and form a cluster.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for creating a topic and electing its leaders.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(30);

/// The duration of the scenario that runs if there is no terminal.
const DEMO_SECONDS: u64 = 8;

/// The settings of the interactive lab's nodes. They shorten waits that a person would otherwise have to sit through,
/// and keep the offsets topic from outweighing the lab's topic in a rebalance. None of them affects a failover.
const INTERACTIVE_SETTINGS: &[&str] = &["group.initial.rebalance.delay.ms=300", "offsets.topic.num.partitions=3"];

#[derive(Args, Clone)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Keys, which act on the selected node:
  1-9  Select a node; the arrow keys also work    a  Add a node
  k    Kill the node with SIGKILL                 x  Remove the node from the cluster
  r    Restart the killed node                    w  Wipe the disk of the killed node
  p    Pause the node, or resume it               m  Restart the killed node at a new address
  c    Cut off its network, or reconnect it       ?  Show the keys
  d    Drain the node, or undo the drain          q  Quit and print a summary

The lab checks that no acknowledged record is lost, duplicated or reordered, and exits with 1 if one is.
It serves the web console at the address on its screen. Without a terminal, it runs one scripted failover.

Examples:
  dohle lab                                 # Fail nodes by hand
  dohle lab --headless chaos --seconds 600  # Inject random faults for ten minutes"
)]
pub(crate) struct LabArguments {
    #[command(subcommand)]
    command: Option<LabCommand>,
    /// Run a scripted scenario and print a report; exit with 1 if a record is lost or another check fails
    #[arg(long, value_enum, value_name = "SCENARIO")]
    headless: Option<Scenario>,
    /// Records to send per second, even while the cluster is unavailable
    #[arg(long, default_value_t = 500, value_name = "PER_SECOND")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Use free ports, instead of 9092 to 9094 for node 1, 9192 to 9194 for node 2, and 9090 for the web console
    #[arg(long)]
    free_ports: bool,
    /// Allow tiered topics, with an object store in the lab's directory
    #[arg(long)]
    tiered: bool,
    /// Duration of the --headless scenario
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Number of times the scenario kills, stops or pauses a node
    #[arg(long, default_value_t = 3)]
    kills: u32,
    /// Seed that selects the nodes to fail [default: random, printed in the report]
    #[arg(long)]
    seed: Option<u64>,
    /// Shell command to start every 10 s as extra load in the `saturated` scenario
    #[arg(long, value_name = "COMMAND")]
    load_command: Option<String>,
    /// Output format of the report
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Subcommand, Clone)]
enum LabCommand {
    /// Restart the nodes of a running lab one at a time
    Restart(RestartArgs),
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Kill a partition leader repeatedly, waiting for all replicas to catch up each time
    LeaderKill,
    /// Kill the active controller, which also leads partitions
    ControllerKill,
    /// Gracefully stop and restart each node in turn
    RollingRestart,
    /// Pause a partition leader with SIGSTOP until other nodes take over
    PauseLeader,
    /// Randomly kill, stop, pause and restore nodes, sometimes several at once, with three producers
    Chaos,
    /// Grow from three nodes to five, then remove one original node, wipe another and move the third
    Scale,
    /// Saturate every CPU with other work and check that no node is fenced
    Saturated,
}

impl Scenario {
    fn name(self) -> &'static str {
        match self {
            Self::LeaderKill => "leader-kill",
            Self::ControllerKill => "controller-kill",
            Self::RollingRestart => "rolling-restart",
            Self::PauseLeader => "pause-leader",
            Self::Chaos => "chaos",
            Self::Scale => "scale",
            Self::Saturated => "saturated",
        }
    }

    /// Returns the fault that this scenario injects. Applies only to scenarios that use a single kind of fault.
    fn fault(self) -> FaultReport {
        match self {
            Self::RollingRestart => FaultReport::Stopped,
            Self::PauseLeader => FaultReport::Paused,
            _ => FaultReport::Killed,
        }
    }
}

pub(crate) fn run(arguments: &LabArguments, world: &World, console: &mut Console) -> Exit {
    if let Some(LabCommand::Restart(args)) = &arguments.command {
        return admin_cli::run(AdminCommand::RestartLab(args.clone()), world, console);
    }
    let result = match host::control_runtime() {
        Ok(runtime) => runtime.block_on(run_lab(arguments, world, console)),
        Err(cause) => Err(LabError::Io { action: "start the async runtime", cause }),
    };
    result.unwrap_or_else(|error| {
        console.print_error(error, arguments.output);
        Exit::Failed
    })
}

/// Runs the lab until it finishes or a signal such as Ctrl-C arrives. The lab is cleaned up in either case.
async fn run_lab(arguments: &LabArguments, world: &World, console: &mut Console) -> Result<Exit, LabError> {
    let mut stop = pin!(wait_for_signal(arguments.headless.is_none()));
    if arguments.headless.is_none() && host::is_interactive() {
        let options = NodeOptions {
            prefers_default_ports: !arguments.free_ports,
            settings: INTERACTIVE_SETTINGS,
            has_store: arguments.tiered,
        };
        let (nodes, cluster) = tokio::select! {
            biased;
            signal = &mut stop => return signal.map(|_| Exit::Success),
            started = Box::pin(start_cluster(options, world, console)) => started?,
        };
        return Box::pin(live::run_interactive(arguments, world, nodes, &cluster, stop, console)).await;
    }
    let signal = tokio::select! {
        biased;
        signal = stop => signal?,
        result = Box::pin(run_scripted(arguments, world, console)) => return result,
    };
    console.print_error(format!("interrupted by {signal} before the scenario finished"), arguments.output);
    Ok(Exit::Failed)
}

/// Waits for a signal that stops the lab. A `--headless` run does not handle SIGHUP, so that `nohup` works.
async fn wait_for_signal(handles_sighup: bool) -> Result<&'static str, LabError> {
    let signal = tokio::select! {
        biased;
        signal = host::wait_for_stop_signal() => signal,
        signal = host::wait_for_sighup(), if handles_sighup => signal,
    };
    signal.map_err(|cause| LabError::Io { action: "listen for signals", cause })
}

/// Runs the scenario that `--headless` selects, or otherwise one short failover.
async fn run_scripted(arguments: &LabArguments, world: &World, console: &mut Console) -> Result<Exit, LabError> {
    let demo = LabArguments { seconds: DEMO_SECONDS, kills: 1, ..arguments.clone() };
    let (scenario, arguments) = arguments.headless.map_or((Scenario::LeaderKill, &demo), |chosen| (chosen, arguments));
    if arguments.headless.is_none() {
        console.eprintln("note: there is no terminal, so the lab runs one scripted failover");
    }
    let options = NodeOptions { has_store: arguments.tiered, ..NodeOptions::default() };
    let (nodes, cluster) = start_cluster(options, world, console).await?;
    scenario::run_headless(scenario, arguments, world, nodes, &cluster, console).await
}

/// Starts the nodes and creates the lab's topic.
async fn start_cluster(
    options: NodeOptions,
    world: &World,
    console: &mut Console,
) -> Result<(LabNodes, KafkaCluster), LabError> {
    let mut nodes = LabNodes::start(world, options).await?;
    console.eprintln(&format!("starting 3 nodes in {}", nodes.dir().display()));
    nodes.wait_ready(READY_TIMEOUT).await?;
    let cluster = KafkaCluster::new(world.into(), nodes.bootstrap(), "dohle-lab");
    cluster.wait_for_brokers(nodes.ids().len(), READY_TIMEOUT).await?;
    cluster.create_topic(&load::topic_spec(load::TOPIC), TOPIC_TIMEOUT).await?;
    console.eprintln(&format!("bootstrap {}\nadmin     {}", nodes.bootstrap().join(","), nodes.admin().join(",")));
    Ok((nodes, cluster))
}
