//! `dohle lab`: a cluster of three real processes, under load, to kill and to watch.
//!
//! ```text
//! processes   three `dohle server`, in a temporary folder
//! load        500 records/s, acks=all, open loop; a reader that checks them; a look at who leads what
//! check       was every acknowledged record found, once, in order, at its offset?
//! view        all of it on a terminal
//! live        what a person types there: who is killed, who joins, who leaves
//! scenario    the same by script (`--headless`), with a report and an exit code
//! ```
//!
//! No root, no Docker, no cleaning up: whatever ends the lab, its processes end with it.
//! Absent on purpose: networks that break (the simulator's), clusters of others (their tools').

mod blows;
mod busy;
mod chaos;
mod check;
mod dice;
mod error;
mod live;
mod load;
mod newcomer;
mod phases;
mod processes;
mod report;
mod scale;
mod scenario;
mod view;

use std::time::Duration;

use clap::{Args, ValueEnum};

pub(super) use self::busy::{BusyArguments, run as busy};

use self::load::Load;
use self::processes::Nodes;
use self::report::Blow;
use super::{Console, Exit, Output};
use crate::base::World;
use crate::client::Cluster;
use crate::host;
use error::LabError;

/// How long the nodes may take to become a cluster.
const READY_PATIENCE: Duration = Duration::from_secs(60);

/// How long the topic may take to be there and led.
const TOPIC_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Args)]
#[command(
    after_help = "Kill nodes and watch: 1, 2 or 3 and Enter kills that node as a power cut would, and once more \
starts it again.
+ adds a node, -2 drains and removes node 2. Of a node that was killed, w2 wipes the disk, and m2 starts it elsewhere.
What is acknowledged must never be lost, come twice or out of order."
)]
pub(super) struct LabArguments {
    /// Does it by script, prints a report, and exits with 1 if an acknowledged record is lost or anything else is wrong
    #[arg(long, value_enum, value_name = "SCENARIO")]
    headless: Option<Scenario>,
    /// How many records are sent, whatever the cluster does
    #[arg(long, default_value_t = 500, value_name = "PER_SECOND")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// How long a scenario takes
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// How many nodes a scenario kills, stops or pauses, one after the other
    #[arg(long, default_value_t = 3)]
    kills: u32,
    /// Decides whom a scenario strikes [default: a new one, printed]
    #[arg(long)]
    seed: Option<u64>,
    /// A command of the shell that `saturated` starts every 10 s beside its own load
    #[arg(long, value_name = "COMMAND")]
    beside: Option<String>,
    /// How the report is written
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Kills the leader of some partition again and again, each time after all are in sync
    LeaderKill,
    /// Kills the active controller, which leads partitions too
    ControllerKill,
    /// Stops one node after the other in good order, and starts it again
    RollingRestart,
    /// Halts the leader of some partition without closing anything, until others have taken over
    PauseLeader,
    /// Kills, stops and halts nodes as a seed says, sometimes two at once, and brings them back; three producers
    Chaos,
    /// Three nodes become five; of the first three, one is drained and removed, one loses its disk, one moves elsewhere
    Scale,
    /// Strikes nobody, but keeps every processor busy with other work: then nobody may be fenced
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

    /// What is done to nodes, where it is always the same.
    fn blow(self) -> Blow {
        match self {
            Self::RollingRestart => Blow::Stopped,
            Self::PauseLeader => Blow::Paused,
            _ => Blow::Killed,
        }
    }
}

pub(super) fn run(arguments: &LabArguments, world: &World, console: &mut Console) -> Exit {
    let ended = match host::control_runtime() {
        Ok(runtime) => runtime.block_on(until_stopped(arguments, world, console)),
        Err(cause) => Err(LabError::Outside { what: "start threads", cause }),
    };
    ended.unwrap_or_else(|error| {
        console.fail("dohle lab", &error, arguments.output);
        Exit::Failed
    })
}

/// Ctrl-C ends the lab wherever it is, and dropping it cleans up.
async fn until_stopped(arguments: &LabArguments, world: &World, console: &mut Console) -> Result<Exit, LabError> {
    let signal = tokio::select! {
        biased;
        signal = host::asked_to_stop() => signal,
        ended = Box::pin(lab(arguments, world, console)) => return ended,
    };
    match signal {
        Ok(signal) if arguments.headless.is_some() => {
            console.complain(&format!("dohle lab: broken off by {signal}, nothing was shown"));
            Ok(Exit::Failed)
        }
        Ok(_) => Ok(Exit::Done),
        Err(cause) => Err(LabError::Outside { what: "wait for signals", cause }),
    }
}

async fn lab(arguments: &LabArguments, world: &World, console: &mut Console) -> Result<Exit, LabError> {
    let mut nodes = Nodes::start(world).await?;
    console.complain(&format!("three nodes are starting in {}", nodes.folder().display()));
    nodes.ready(READY_PATIENCE).await?;
    let cluster = Cluster::new(world.into(), nodes.bootstrap(), "dohle-lab");
    cluster.brokers_up(nodes.ids().len(), READY_PATIENCE).await?;
    cluster.create_topic(&load::topic(load::TOPIC), TOPIC_PATIENCE).await?;
    console.complain(&format!("bootstrap {}\nadmin     {}", nodes.bootstrap().join(","), nodes.admin().join(",")));
    match arguments.headless {
        Some(scenario) => scenario::play(scenario, arguments, world, nodes, &cluster, console).await,
        None => {
            let load = Load::start(world, &cluster, 1, arguments.rate);
            live::play(&mut nodes, &cluster, &load, console).await?;
            Ok(Exit::Done)
        }
    }
}
