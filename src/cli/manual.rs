//! `dohle completions` and `dohle man`, which generate their output from the definitions behind `--help`.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use clap::{Args, Command, ValueEnum};
use clap_mangen::Man;
use serde_json::json;

use crate::base::World;
use crate::base::disk::OpenMode;
use crate::base::error::HintedError;
use crate::cli_core::console::{Console, Exit, Output};
use crate::host;

#[derive(Args)]
#[command(after_help = "Examples:
  source <(dohle completions bash)                                # Enable completion in this shell
  dohle completions zsh > \"${fpath[1]}/_dohle\"
  dohle completions fish > ~/.config/fish/completions/dohle.fish")]
pub(super) struct CompletionsArgs {
    /// Shell that will load the script
    shell: Shell,
}

#[derive(Clone, Copy, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

#[derive(Args)]
#[command(after_help = "Examples:
  dohle man ~/.local/share/man/man1
  man dohle-topic-create")]
pub(super) struct ManArgs {
    /// Directory for the pages, which is created if it is missing
    dir: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

pub(super) fn print_completions(args: &CompletionsArgs, mut root: Command, console: &mut Console) -> Exit {
    let shell = match args.shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    // The generator panics on a write error, such as a closed pipe, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "dohle", &mut script);
    console.print(&String::from_utf8_lossy(&script));
    Exit::Success
}

pub(super) fn write_man_pages(args: &ManArgs, root: Command, world: &World, console: &mut Console) -> Exit {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let dir = host::absolute(&args.dir);
    let name = args.dir.display().to_string();
    match world.disk.create_dir(&dir).and_then(|()| write_pages(&root, &dir, world)) {
        Ok(pages) => {
            console.print(&match args.output {
                Output::Table => format!("wrote {pages} man pages to {name}\n"),
                Output::Json => format!("{}\n", json!({ "dir": name, "pages": pages })),
            });
            Exit::Success
        }
        Err(error) => {
            let error = HintedError::new(format!("failed to write to {name}: {error}"));
            console.print_error(error.with_hint("choose a directory that you can write to"), args.output);
            Exit::Failed
        }
    }
}

/// Writes the pages of a command and of all its subcommands, and returns their number.
fn write_pages(command: &Command, dir: &Path, world: &World) -> io::Result<usize> {
    let page = Man::new(command.clone()).source("Dohle");
    let mut text = Vec::new();
    page.render(&mut text)?;
    let file = world.disk.open(&dir.join(page.get_filename()), OpenMode::Create)?;
    file.set_len(0)?;
    file.write_at(&[IoSlice::new(&text)], 0)?;
    let subcommands = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    Ok(1 + subcommands.map(|subcommand| write_pages(subcommand, dir, world)).sum::<io::Result<usize>>()?)
}
