//! `dohle apply`, which makes a cluster match a file, and `dohle export`, which writes such a file.
//!
//! ```text
//!   parse the file ─► read the state ─► compute and ─► validate every step ─► confirm ─► take the steps
//!   (parse.rs)        (state.rs)        print the plan (execute.rs)                      (execute.rs)
//!                                       (plan.rs)
//! ```
//!
//! Nothing changes before the last stage. The command keeps no record of earlier runs, so a run that follows a failed
//! one simply finds a smaller difference.

mod declaration;
mod execute;
mod export;
mod fields;
mod parse;
mod plan;
mod retention;
mod schema_check;
mod state;
mod steps;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

pub(super) use self::export::export;
use super::confirm::will_prompt;
use super::rebalance::Progress;
use super::target::{AdminClient, Target};
use crate::base::World;
use crate::cli_core::console::{Console, Exit, Output, printable};
use crate::cli_core::error::CliError;
use crate::host;
use declaration::{Declaration, END_MARKER};
use execute::Executor;
use parse::{MAX_FILE_BYTES, Sources};
use state::State;
use steps::Plan;

#[derive(Args)]
#[command(after_help = "\
The command shows the difference, checks every change with a dry run, and only then applies it. A lower retention
deletes records even without --prune, so it needs a confirmation too, or --yes in a script.

Examples:
  dohle apply cluster.toml
  dohle apply cluster.toml --dry-run      # Exit with status 7 if the cluster differs from the file
  dohle apply cluster.toml --prune --yes  # Also delete what the file does not list")]
pub(crate) struct ApplyArgs {
    /// TOML file that declares topics, settings, users, ACLs, quotas and schemas
    file: PathBuf,
    /// Show and check the changes without making them; exit with status 7 if there are any
    #[arg(long)]
    dry_run: bool,
    /// Delete what the file does not list, for each kind of which it lists at least one; its last line
    /// must be "# end of file"
    #[arg(long)]
    prune: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

#[derive(Args)]
#[command(after_help = "Passwords are never exported.\n\nExamples:\n  dohle export > cluster.toml")]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    pub(super) target: Target,
}

pub(super) async fn run(args: &ApplyArgs, world: &World, console: &mut Console) -> Result<(), CliError> {
    let output = args.target.output;
    let declaration = load(&args.file)?;
    if args.prune && !declaration.is_complete {
        let message = format!("--prune needs a file whose last line is `{END_MARKER}`, so nothing was changed");
        return Err(CliError::usage(message).with_hint("check that the file is complete, and add that line"));
    }
    let admin = AdminClient::connect(args.target.address(host::environment()), world).await?;
    let executor = Executor { declaration: &declaration, admin: &admin, world };
    let mut plan = prepare_plan(&executor, args.prune).await?;
    admin.reject_stale()?; // an old state could match the file, or hide a loss of records
    if output == Output::Table {
        console.print(&plan.format());
    }

    let result = Box::pin(carry_out(&mut plan, &executor, args, console)).await;
    if output == Output::Json {
        let Plan { steps, conflicts, notes } = &plan;
        let report = json!({ "dry_run": args.dry_run, "steps": steps, "conflicts": conflicts, "notes": notes });
        console.print(&format!("{report:#}\n"));
    } else if result.is_ok() && plan.steps.is_empty() {
        console.print("the cluster matches the file\n");
    } else if result.is_ok() {
        console.print(&format!("applied {}\n", count_changes(plan.steps.len())));
    }
    result
}

/// The file of `dohle dev --apply`.
pub(crate) struct DevelopmentFile(Declaration);

impl DevelopmentFile {
    /// Reads a file for a cluster of `nodes`. Replication factors are lowered to fit, so that the file of a production
    /// cluster also works on one node.
    pub(crate) fn load(path: &Path, nodes: usize) -> Result<Self, CliError> {
        let mut declaration = load(path)?;
        let max_factor = i32::try_from(nodes).unwrap_or(i32::MAX);
        for topic in declaration.topics.values_mut() {
            topic.replication_factor = topic.replication_factor.map(|factor| factor.min(max_factor));
        }
        Ok(Self(declaration))
    }

    pub(crate) fn topic_names(&self) -> Vec<String> {
        self.0.topics.keys().cloned().collect()
    }

    /// Applies the file through the admin port at `address`, without pruning or a prompt. Returns the plan's warnings.
    pub(crate) async fn apply(&self, address: &str, world: &World) -> Result<Vec<String>, CliError> {
        // `DOHLE_COMMAND_CONFIG` is meant for another cluster.
        let admin = AdminClient::connect_with_credentials(address.to_owned(), None, world).await?;
        let executor = Executor { declaration: &self.0, admin: &admin, world };
        let mut plan = prepare_plan(&executor, false).await?;
        check_plan(&plan, &executor).await?;
        executor.execute(&mut plan.steps, &mut Progress::default()).await?;

        let mut warnings = self.0.warnings.clone();
        for step in &plan.steps {
            warnings.extend(step.warnings.iter().map(|warning| format!("{}: {warning}", step.title())));
        }
        Ok(warnings)
    }
}

/// Reads and validates a file, with the passwords and schemas that it refers to.
fn load(path: &Path) -> Result<Declaration, CliError> {
    let name = path.display().to_string();
    let text = host::read_text_file(path, MAX_FILE_BYTES);
    let text = text.map_err(|error| CliError::usage(format!("cannot read {name}: {error}")))?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let read = |file: &str, max_bytes: usize| host::read_text_file(&directory.join(file), max_bytes);
    let variables: BTreeMap<String, String> = host::environment().collect();
    parse::parse(&name, &text, &Sources { read: &read, variables: &variables })
}

async fn prepare_plan(executor: &Executor<'_>, prune: bool) -> Result<Plan, CliError> {
    let Executor { declaration, admin, world } = *executor;
    if declaration.users.values().any(Option::is_some) {
        admin.reject_downgrade()?; // even a dry run sends keys that are derived from the passwords
    }
    let state = Box::pin(State::read(declaration, prune, admin, world)).await?;
    let mut plan = plan::compute(declaration, &state, prune);
    plan.notes.extend(declaration.warnings.iter().cloned());
    Ok(plan)
}

/// Fails unless the whole plan can be applied.
async fn check_plan(plan: &Plan, executor: &Executor<'_>) -> Result<(), CliError> {
    if !plan.conflicts.is_empty() {
        let lines: Vec<String> = plan.conflicts.iter().map(|conflict| printable(conflict)).collect();
        let message = format!("the file cannot be applied, so nothing was changed\n  {}", lines.join("\n  "));
        return Err(CliError::refused(message));
    }
    executor.validate(&plan.steps).await
}

async fn carry_out(
    plan: &mut Plan,
    executor: &Executor<'_>,
    args: &ApplyArgs,
    console: &mut Console,
) -> Result<(), CliError> {
    check_plan(plan, executor).await?;
    let changes = count_changes(plan.steps.len());
    if args.dry_run && !plan.steps.is_empty() {
        return Err(CliError::new(Exit::Drift, format!("the cluster differs from the file by {changes}")));
    }

    let has_removals = plan.steps.iter().any(|step| step.is_removal());
    let has_warnings = plan.steps.iter().any(|step| !step.warnings.is_empty());
    let output = args.target.output;
    if (has_removals || has_warnings) && output == Output::Json && will_prompt(args.yes) {
        console.eprintln(plan.format().trim_end());
    }
    if has_removals {
        console.confirm_always("the plan removes what the file does not list", args.yes)?;
    } else if plan.steps.iter().any(|step| step.lowers_retention()) {
        console.confirm_always("the plan makes topics keep fewer records", args.yes)?;
    } else if has_warnings {
        console.confirm(&format!("Apply {changes}?"), args.yes)?;
    }
    executor.execute(&mut plan.steps, &mut Progress::new(console, output)).await
}

fn count_changes(count: usize) -> String {
    if count == 1 { "1 change".to_owned() } else { format!("{count} changes") }
}
