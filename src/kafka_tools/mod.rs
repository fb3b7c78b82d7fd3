//! Adapters that accept the flags of Kafka's command-line tools and print the same output, without a JVM.
//!
//! The binary runs an adapter when its program name is in [`TOOLS`], with or without `.sh`. `dohle kafka-tools install`
//! creates symbolic links with these names. The adapters use the Kafka protocol instead of the admin API.
//!
//! Results go to stdout in the format of Kafka 4.3. Notes and errors go to stderr in Dohle's format. A flag that an
//! adapter does not declare is an error.

mod command;
mod configs;
mod connection;
mod console_consumer;
mod console_producer;
mod formatters;
mod group_description;
mod group_reset;
mod groups;
mod java_format;
pub(crate) mod links;
mod properties;
mod server_start;
mod topic_description;
mod topics;
mod user_configs;

use std::path::Path;

use crate::base::World;
use crate::cli_core::console::{Console, Exit};
use crate::host;

/// The entry point of an adapter. The first argument is the tool's name.
type Tool = fn(&[String], &World, &mut Console) -> Exit;

/// The name and entry point of each adapter.
const TOOLS: &[(&str, Tool)] = &[
    ("kafka-configs", configs::run),
    ("kafka-console-consumer", console_consumer::run),
    ("kafka-console-producer", console_producer::run),
    ("kafka-consumer-groups", groups::run),
    ("kafka-server-start", server_start::run),
    ("kafka-topics", topics::run),
    ("zookeeper-server-start", server_start::run_zookeeper),
];

/// Runs the adapter that the program name selects. Returns `None` if the program has any other name.
pub(crate) fn run_if_selected(console: &mut Console) -> Option<Exit> {
    let (name, tool) = find_tool(&host::arguments().next()?)?;
    let arguments: Vec<String> = [name.to_owned()].into_iter().chain(host::arguments().skip(1)).collect();
    Some(tool(&arguments, &host::world(), console))
}

fn find_tool(program: &str) -> Option<(&'static str, Tool)> {
    let name = Path::new(program).file_name()?.to_str()?;
    let name = name.strip_suffix(".sh").unwrap_or(name);
    TOOLS.iter().copied().find(|(tool, _)| tool.eq_ignore_ascii_case(name))
}
