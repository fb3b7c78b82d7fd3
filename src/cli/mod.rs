//! The command line: reads what was asked, does it, and says how it went.
//!
//! Exit codes: 0 done, 1 failed, 2 asked wrongly, 3 cannot connect, 4 not found, 5 refused because it is unsafe,
//! 6 nothing was shown.
//! Answers go to standard output, as text or with `-o json` as JSON; complaints and logs go to standard error, and with
//! `-o json` the reason for a failure is an object there: `{"error":"…"}`.

mod admin;
mod bench;
mod config;
mod console;
mod lab;
mod lab_card;
mod server;
mod table;

use std::io;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::host;
use console::{Console, Exit, Output};

/// A Kafka-compatible broker cluster in one binary.
#[derive(Parser)]
#[command(name = "dohle", version = VERSION, max_term_width = 120, after_help = EXAMPLES)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

const VERSION: &str =
    if cfg!(unoptimised) { concat!(env!("CARGO_PKG_VERSION"), " (unoptimised)") } else { env!("CARGO_PKG_VERSION") };

const EXAMPLES: &str = "Examples:
  dohle server                                    one node, on the default ports, data in ./dohle-data
  dohle server --seeds a:9093,b:9093,c:9093       one of three nodes that find each other
  dohle lab                                       three nodes to kill and revive, under load, with nothing to set up
  dohle bench --records 16 --record-bytes 1000    what the cluster at localhost:9092 can do, and what it costs
  dohle cluster status                            who is in the cluster, and is all well?
  dohle topic create orders --partitions 6        a topic
  dohle config check server.properties            would a node start with this file?
  dohle config explain log.retention.hours        what a setting means and where it is set";

#[derive(Subcommand)]
enum Command {
    /// Runs a node until it is told to stop (SIGTERM or Ctrl-C)
    Server(Box<server::ServerArguments>),
    /// Starts a cluster of three, puts load on it, and lets you kill and revive its nodes
    Lab(lab::LabArguments),
    /// Computes for ever: what keeps the processors of a lab busy
    #[command(hide = true)]
    Busy(lab::BusyArguments),
    /// Measures what a cluster can do and what it costs, with raw requests; any Kafka will do
    Bench(bench::BenchArguments),
    #[command(flatten)]
    Admin(admin::AdminCommand),
    /// Lists, explains and checks settings
    Config(config::ConfigArguments),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Runs the command that this process was started for.
pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse_from(host::arguments()) {
        Ok(arguments) => arguments,
        Err(error) => {
            // `--help` and `--version` end here too, on standard output and with 0.
            drop(error.print());
            return if error.use_stderr() { Exit::Usage.into() } else { Exit::Done.into() };
        }
    };
    let mut console = Console { out: Box::new(io::stdout()), err: Box::new(io::stderr()) };
    let exit = match arguments.command {
        Command::Server(arguments) => server::run(&arguments, &host::world(), &mut console),
        Command::Lab(arguments) => lab::run(&arguments, &host::world(), &mut console),
        Command::Busy(arguments) => lab::busy(&arguments, &mut console),
        Command::Bench(arguments) => bench::run(&arguments, &host::world(), &mut console),
        Command::Admin(command) => admin::run(command, &host::world(), &mut console),
        Command::Config(arguments) => config::run(arguments, &host::world(), &mut console),
    };
    exit.into()
}
