//! The `dohle` command line: parses the arguments, runs the command and returns its exit code.
//!
//! Exit codes: 0 success, 1 failure, 2 invalid usage, 3 cannot connect, 4 not found, 5 rejected as unsafe, 6
//! inconclusive lab run, or an incomplete listing, search or debug bundle, 7 drift found by a dry run.
//! `dohle dev -- COMMAND` returns the exit code of that command.
//!
//! Results go to stdout, as text or as JSON with `-o json`. Errors and logs go to stderr. With `-o json`, an error is
//! printed as `{"error":"…","hint":"…"}`, where the hint may be null.

mod config;
mod manual;
mod secret;
mod store_check;
mod suggestions;

use std::io;

use clap::{Command, CommandFactory, Parser, Subcommand};

use crate::cli_core::colour::Colours;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::server;
use crate::{admin_cli, bench, dev, host, kafka_tools, lab};

/// A Kafka-compatible broker cluster in one binary.
#[derive(Parser)]
#[command(name = "dohle", version = VERSION, max_term_width = 120, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

const VERSION: &str =
    if cfg!(unoptimised) { concat!(env!("CARGO_PKG_VERSION"), " (unoptimised)") } else { env!("CARGO_PKG_VERSION") };

const EXAMPLES: &str = "Examples:
  dohle server                                  # Run a single node with its data in ./dohle-data
  dohle server --secure                         # Run a single node with TLS, logins and ACLs
  dohle server --seeds a:9093,b:9093,c:9093     # Run one node of a three-node cluster
  dohle dev --topic orders:3                    # Run a temporary node for development and tests
  dohle lab                                     # Start a local test cluster and inject failures
  dohle bench --records 16 --record-bytes 1000  # Benchmark the cluster at localhost:9092
  dohle status                                  # Show the cluster's nodes and health
  dohle topic create orders --partitions 6      # Create a topic
  dohle config check server.properties          # Validate a configuration file
  dohle config explain log.retention.hours      # Describe a configuration key and show where it is set

Exit status:
  0 success, 1 failure, 2 invalid input, 3 no response, 4 not found, 5 refused as unsafe, 6 inconclusive or incomplete,
  7 the cluster differs from the file of `dohle apply --dry-run`";

#[derive(Subcommand)]
enum CliCommand {
    /// Run a node until it receives SIGTERM or Ctrl-C
    Server(Box<server::ServerArgs>),
    /// Run a temporary cluster for development and tests
    Dev(Box<dev::DevArguments>),
    /// Run a local three-node cluster under load, fail its nodes and watch it recover
    Lab(lab::LabArguments),
    /// Run a node of a lab
    #[command(hide = true)]
    LabNode(Box<lab::NodeArguments>),
    /// Spin forever to generate CPU load for a lab
    #[command(hide = true)]
    Busy(lab::BusyArguments),
    /// Benchmark any Kafka-compatible cluster with raw protocol requests
    Bench(bench::BenchArguments),
    #[command(flatten)]
    Admin(admin_cli::AdminCommand),
    /// Show, change, explain and validate configuration
    Config(config::ConfigArgs),
    /// Create and rotate the secret file that the nodes of a secure cluster share
    Secret(secret::SecretArgs),
    /// Print a script that completes commands and flags in a shell
    Completions(manual::CompletionsArgs),
    /// Write a man page for each command to a directory
    Man(manual::ManArgs),
    /// Install kafka-topics and Kafka's other command names as links to this binary
    KafkaTools(kafka_tools::links::KafkaToolsArgs),
}

impl From<Exit> for u8 {
    fn from(exit: Exit) -> Self {
        exit as Self
    }
}

/// Runs the command that the process arguments select, and ends the process.
pub fn main() -> ! {
    host::exit(run())
}

/// Parses the process arguments, runs the selected command and returns its exit code.
fn run() -> u8 {
    let colours = Colours { out: host::stdout_has_colour(), err: host::stderr_has_colour() };
    let mut console = Console { out: Box::new(io::stdout()), err: Box::new(io::stderr()), colours };
    if let Some(exit) = kafka_tools::run_if_selected(&mut console) {
        return exit.into();
    }
    let cli = match Cli::try_parse_from(host::arguments()) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() => {
            let mut root = Cli::command();
            root.build(); // adds the global flags to each subcommand
            let arguments: Vec<String> = host::arguments().skip(1).collect();
            console.eprintln(&suggestions::explain(error, &root, &arguments));
            return Exit::Usage.into();
        }
        Err(error) => {
            // clap also reports `--help` and `--version` as errors. They print to stdout and exit with 0.
            drop(error.print());
            return Exit::Success.into();
        }
    };
    let exit = match cli.command {
        CliCommand::Server(args) => server::run(&args, &host::world(), &mut console),
        CliCommand::Dev(args) => return dev::run(&args, &host::world(), &mut console),
        CliCommand::Lab(args) => lab::run(&args, &host::world(), &mut console),
        CliCommand::LabNode(args) => lab::run_node(&args, &host::world(), &mut console),
        CliCommand::Busy(args) => lab::run_busy(&args, &mut console),
        CliCommand::Bench(args) => bench::run(&args, &host::world(), &mut console),
        CliCommand::Admin(command) => admin_cli::run(command, &host::world(), &mut console),
        CliCommand::KafkaTools(args) => kafka_tools::links::run(&args, &mut console),
        CliCommand::Completions(args) => manual::print_completions(&args, without_hidden_commands(), &mut console),
        CliCommand::Man(args) => manual::write_man_pages(&args, Cli::command(), &host::world(), &mut console),
        CliCommand::Secret(args) => secret::run(&args, &host::world(), &mut console),
        CliCommand::Config(args) => config::run(args, &host::world(), &mut console),
    };
    exit.into()
}

/// Returns the definition from which completions are generated, because their generator also offers hidden commands.
fn without_hidden_commands() -> Command {
    let root = Cli::command();
    Command::new("dohle").version(VERSION).subcommands(suggestions::visible_subcommands(&root).cloned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
