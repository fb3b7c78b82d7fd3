//! Parses an adapter's flags, runs it, and reports its errors.

use clap::Parser;

use crate::cli_core::arguments::format_usage_error;
use crate::cli_core::console::{Console, Exit, Output};
use crate::cli_core::error::CliError;
use crate::host;

/// Parses a tool's arguments. If they are invalid or ask for help, prints the message and returns the exit code.
pub(super) fn parse<Flags: Parser>(arguments: &[String], console: &mut Console) -> Result<Flags, Exit> {
    let command = Flags::command().version(env!("CARGO_PKG_VERSION")).max_term_width(120);
    let parsed = command.try_get_matches_from(arguments).and_then(|matches| Flags::from_arg_matches(&matches));
    parsed.map_err(|error| {
        if !error.use_stderr() {
            console.print(&error.to_string());
            return Exit::Success;
        }
        console.eprintln(&format_usage_error(error, &Flags::command()));
        Exit::Usage
    })
}

/// Parses a tool's arguments, runs `tool` on an async runtime, and prints its error.
pub(super) fn run_tool<Flags: Parser>(
    arguments: &[String],
    console: &mut Console,
    tool: impl AsyncFnOnce(Flags, &mut Console) -> Result<(), CliError>,
) -> Exit {
    let flags = match parse(arguments, console) {
        Ok(flags) => flags,
        Err(exit) => return exit,
    };
    let runtime =
        host::control_runtime().map_err(|error| CliError::failed(format!("failed to start the runtime: {error}")));
    match runtime.and_then(|runtime| runtime.block_on(tool(flags, console))) {
        Ok(()) => Exit::Success,
        Err(error) => {
            let exit = error.exit;
            console.print_error(error, Output::Table);
            // Scripts that were written for Kafka's tools expect status 1 when an operation fails.
            if exit == Exit::Usage { exit } else { Exit::Failed }
        }
    }
}
