//! `kafka-server-start`, which runs `dohle server`, and `zookeeper-server-start`, which only prints a notice.

use clap::Parser;

use super::command::parse;
use crate::base::World;
use crate::base::error::{HintedError, format_hint};
use crate::cli_core::console::{Console, Exit, Output};
use crate::cli_core::server::{self, ServerArgs};

/// Run a Dohle node until it receives SIGTERM or Ctrl-C
#[derive(Parser)]
#[command(
    name = "kafka-server-start",
    after_help = "\
Examples:
  kafka-server-start.sh config/server.properties
  kafka-server-start.sh config/server.properties --override broker.id=2"
)]
struct ServerStartFlags {
    /// Configuration file, in Kafka's server.properties format
    file: String,
    /// Override a setting of the file (repeatable)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

#[derive(Parser)]
struct DohleServerFlags {
    #[command(flatten)]
    server: ServerArgs,
}

/// Explain that Dohle needs no ZooKeeper, and exit
#[derive(Parser)]
#[command(name = "zookeeper-server-start")]
struct ZooKeeperFlags {
    /// ZooKeeper's configuration file, which is not read
    file: Option<String>,
}

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    if arguments.iter().any(|argument| argument == "-daemon") {
        let hint = "end the command with `&`, or run Dohle as a systemd service";
        console.print_error(HintedError::new("-daemon is not supported").with_hint(hint), Output::Table);
        return Exit::Usage;
    }
    let flags = parse::<ServerStartFlags>(arguments, console).and_then(|ServerStartFlags { file, overrides }| {
        let mut translated = vec!["kafka-server-start".to_owned(), format!("--config={file}")];
        translated.extend(overrides.iter().map(|setting| format!("--set={setting}")));
        parse::<DohleServerFlags>(&translated, console)
    });
    match flags {
        Ok(flags) => server::run(&flags.server, world, console),
        Err(exit) => exit,
    }
}

pub(super) fn run_zookeeper(arguments: &[String], _: &World, console: &mut Console) -> Exit {
    // The command always returns at once, so `-daemon` makes no difference.
    let arguments: Vec<String> = arguments.iter().filter(|argument| *argument != "-daemon").cloned().collect();
    if let Err(exit) = parse::<ZooKeeperFlags>(&arguments, console) {
        return exit;
    }
    let hint = format_hint("run `kafka-server-start.sh config/server.properties` or `dohle server`");
    console.print(&format!(
        "Dohle does not need ZooKeeper, because its nodes store the cluster metadata. Nothing was started.{hint}\n"
    ));
    Exit::Success
}
