//! `dohle lab`: runs a local three-node cluster under load, so that users can kill nodes and watch it recover.
//!
//! ```text
//! processes   runs three `dohle server` processes in a temporary directory
//! load        produces 500 records/s (acks=all, open loop), consumes them and polls metadata
//! check       verifies that every acknowledged record is read once, in order and at its offset
//! view        renders the cluster's state on a terminal
//! live        executes typed commands that kill, add and remove nodes
//! scenario    runs a scripted scenario (`--headless`) with a report and an exit code
//! ```
//!
//! The lab needs no root privileges, Docker or cleanup: however it exits, its processes exit with it. Network faults
//! are tested in the simulator instead, and the lab does not run other Kafka implementations.

mod chaos;
mod check;
mod faults;
mod fresh_client;
mod live;
mod load;
mod phases;
mod processes;
mod report;
mod scale;
mod scenario;
mod view;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

pub(super) use self::faults::{BusyArguments, run_busy};

use self::load::Load;
use self::processes::{LabError, LabNodes};
use self::report::FaultReport;
use super::admin::{self, AdminCommand, RestartArgs};
use super::{Console, Exit, Output};
use crate::base::World;
use crate::client::KafkaCluster;
use crate::host;

/// The timeout for the nodes to start and form a cluster.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for creating a topic and electing its leaders.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Interactive commands, shown for node 2 (press Enter after each):
  2    Kill the node with SIGKILL, or restart it if it is down
  -2   Drain the node and remove it from the cluster
  w2   Wipe the disk of the killed node
  m2   Restart the killed node at a new address
  +    Add a node
  q    Quit

The lab checks that no acknowledged record is lost, duplicated or reordered."
)]
pub(super) struct LabArguments {
    #[command(subcommand)]
    command: Option<LabCommand>,
    /// Run a scripted scenario and print a report; exit with 1 if a record is lost or another check fails
    #[arg(long, value_enum, value_name = "SCENARIO")]
    headless: Option<Scenario>,
    /// Records to send per second, even while the cluster is unavailable
    #[arg(long, default_value_t = 500, value_name = "PER_SECOND")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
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

#[derive(Subcommand)]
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

pub(super) fn run(arguments: &LabArguments, world: &World, console: &mut Console) -> Exit {
    if let Some(LabCommand::Restart(args)) = &arguments.command {
        return admin::run(AdminCommand::RestartLab(args.clone()), world, console);
    }
    let result = match host::control_runtime() {
        Ok(runtime) => runtime.block_on(run_until_signal(arguments, world, console)),
        Err(cause) => Err(LabError::Io { action: "start the async runtime", cause }),
    };
    result.unwrap_or_else(|error| {
        console.print_error(&error, arguments.output);
        Exit::Failed
    })
}

/// Runs the lab until it finishes or a signal such as Ctrl-C arrives. The lab is cleaned up in either case.
async fn run_until_signal(arguments: &LabArguments, world: &World, console: &mut Console) -> Result<Exit, LabError> {
    let signal = tokio::select! {
        biased;
        signal = host::wait_for_stop_signal() => signal,
        result = Box::pin(run_lab(arguments, world, console)) => return result,
    };
    match signal {
        Ok(signal) if arguments.headless.is_some() => {
            console.print_error(&format!("interrupted by {signal} before the scenario finished"), arguments.output);
            Ok(Exit::Failed)
        }
        Ok(_) => Ok(Exit::Success),
        Err(cause) => Err(LabError::Io { action: "listen for signals", cause }),
    }
}

async fn run_lab(arguments: &LabArguments, world: &World, console: &mut Console) -> Result<Exit, LabError> {
    let mut nodes = LabNodes::start(world).await?;
    console.eprintln(&format!("starting 3 nodes in {}", nodes.dir().display()));
    nodes.wait_ready(READY_TIMEOUT).await?;
    let cluster = KafkaCluster::new(world.into(), nodes.bootstrap(), "dohle-lab");
    cluster.wait_for_brokers(nodes.ids().len(), READY_TIMEOUT).await?;
    cluster.create_topic(&load::topic_spec(load::TOPIC), TOPIC_TIMEOUT).await?;
    console.eprintln(&format!("bootstrap {}\nadmin     {}", nodes.bootstrap().join(","), nodes.admin().join(",")));
    match arguments.headless {
        Some(scenario) => scenario::run_headless(scenario, arguments, world, nodes, &cluster, console).await,
        None => {
            let load = Load::start(world, &cluster, 1, arguments.rate);
            live::run_interactive(&mut nodes, &cluster, &load, console).await?;
            Ok(Exit::Success)
        }
    }
}
