//! `dohle kafka-tools install`: creates a symbolic link to this binary for each adapter.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::TOOLS;
use crate::base::error::HintedError;
use crate::cli_core::console::{Console, Exit, Output};
use crate::host;

#[derive(Args)]
pub(crate) struct KafkaToolsArgs {
    #[command(subcommand)]
    command: KafkaToolsCommand,
}

#[derive(Subcommand)]
enum KafkaToolsCommand {
    /// Create links to this binary named kafka-topics, kafka-topics.sh and so on
    #[command(after_help = "\
Existing files are never replaced. If another file has one of the names, no link is created.

Examples:
  dohle kafka-tools install ~/.local/bin  # Put the tools on your PATH
  dohle kafka-tools install bin           # Follow a tutorial that runs bin/kafka-topics.sh")]
    Install {
        /// Directory for the links, which is created if necessary
        directory: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t = Output::Table)]
        output: Output,
    },
}

pub(crate) fn run(args: &KafkaToolsArgs, console: &mut Console) -> Exit {
    let KafkaToolsCommand::Install { directory, output } = &args.command;
    let names: Vec<String> = TOOLS.iter().flat_map(|(name, _)| [(*name).to_owned(), format!("{name}.sh")]).collect();
    if let Err(error) = host::link_executable(directory, &names) {
        console.print_error(describe_error(directory, &error), *output);
        return Exit::Failed;
    }
    console.print(&match output {
        Output::Table => format!("installed {} links in {}\n", names.len(), directory.display()),
        Output::Json => {
            format!("{}\n", serde_json::json!({ "directory": directory.to_string_lossy(), "links": names }))
        }
    });
    Exit::Success
}

fn describe_error(directory: &Path, error: &io::Error) -> HintedError {
    let hint = match error.kind() {
        io::ErrorKind::AlreadyExists => "remove that file, or choose another directory",
        _ => "choose a directory that you can write to",
    };
    HintedError::new(format!("cannot install the links in {}: {error}", directory.display())).with_hint(hint)
}
