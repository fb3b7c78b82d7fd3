//! `dohle mirror`, which copies topics from another cluster at the same offsets.
//!
//! - `source.rs` has `create` and `alter`, and reads the file with the source's credentials.
//! - `status.rs` has `list` and `status`.
//! - `promotion.rs` has `promote`, and `reversal.rs` has its flag `--reverse`, which works on two clusters.

mod calls;
mod promotion;
mod reversal;
mod source;
mod status;

use clap::Subcommand;

use self::calls::new_client;
use super::dry_run::DryRun;
use super::target::{AdminClient, render};
use crate::base::World;
use crate::base::counts::count_of;
use crate::cli_core::console::{Console, Output};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{DeleteMirrorRequest, SelectMirror};

#[derive(Subcommand)]
pub(crate) enum MirrorCommand {
    /// Start to copy the topics and group offsets of a Kafka or Dohle cluster
    #[command(after_help = "\
The copies have the same offsets as the source, and are read-only until you promote them. New topics, partitions and
settings follow. Nothing is written to the source. A pattern is a regular expression that must match a whole name.

Examples:
  dohle mirror create old --from kafka-1:9092 --dry-run  # Show what would be copied, and what cannot be
  dohle mirror create old --from kafka-1:9092,kafka-2:9092 --source-config client.properties --acls
  dohle mirror create old --from kafka-1:9092 --topics 'orders.*' --groups billing --max-rate 50MB/s")]
    Create(Box<source::CreateArgs>),
    /// Change the source's address or credentials, the selection, or the rate limit
    #[command(after_help = "\
A flag replaces all earlier values of that flag. If the mirror has credentials, --from needs --source-config too.

Examples:
  dohle mirror alter old --max-rate unlimited
  dohle mirror alter old --source-config new-password.properties
  dohle mirror alter old --topics 'orders.*' --topics payments --exclude-topics ''")]
    Alter(Box<source::AlterArgs>),
    /// List the mirrors with their lag
    #[command(after_help = "Examples:\n  dohle mirror list")]
    List,
    /// Show a mirror's lag, its stopped partitions, and what it does not copy
    #[command(after_help = "Examples:
  dohle mirror status old
  dohle mirror status old --partitions
  dohle mirror status old --wait  # Until all that the source has now is copied, including the group offsets")]
    Status(status::StatusArgs),
    /// Stop copying until the mirror is resumed
    #[command(after_help = "Examples:\n  dohle mirror pause old")]
    Pause {
        /// Name of the mirror
        name: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Continue copying, and try the stopped partitions again
    #[command(after_help = "Examples:\n  dohle mirror resume old")]
    Resume {
        /// Name of the mirror
        name: String,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Stop copying for good, and let clients write to the copies
    #[command(after_help = "\
First stop the source's producers and consumers. The command waits until nothing is missing, and otherwise exits with
status 5 and the reasons. Promote the topics of one application together. It is safe to interrupt and to repeat.

Examples:
  dohle mirror promote old --dry-run     # Check that nothing is missing
  dohle mirror promote old
  dohle mirror promote old orders payments
  dohle mirror promote standby --force   # The source is lost, with whatever was not copied
  dohle mirror promote standby --reverse --source-admin east-1:9094 --advertise west-1:9092")]
    Promote(Box<promotion::PromoteArgs>),
    /// Delete a mirror and its credentials; promoted topics stay
    #[command(after_help = "Examples:
  dohle mirror delete old                  # After its promotion
  dohle mirror delete old --delete-topics  # Also delete the copies that are not promoted")]
    Delete {
        /// Name of the mirror
        name: String,
        /// Also delete the topics that are not promoted
        #[arg(long)]
        delete_topics: bool,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt; a script must pass this flag
        #[arg(short, long)]
        yes: bool,
    },
}

pub(super) async fn run(
    command: MirrorCommand,
    admin: &AdminClient,
    world: &World,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = new_client(admin);
    match command {
        MirrorCommand::Create(args) => Box::pin(source::create(*args, admin, world, output, console)).await,
        MirrorCommand::Alter(args) => Box::pin(source::alter(*args, admin, world, output)).await,
        MirrorCommand::List => status::list(admin, output).await,
        MirrorCommand::Status(args) => Box::pin(status::show(&args, admin, output, console)).await,
        MirrorCommand::Pause { name, dry_run } => {
            let reply = admin.call(client.pause(SelectMirror { name, validate_only: dry_run.is_set() })).await?;
            let verb = if dry_run.is_set() { "would pause" } else { "paused" };
            Ok(render(&reply, output, |reply| format!("{verb} mirror {}\n", reply.name)))
        }
        MirrorCommand::Resume { name, dry_run } => {
            let reply = admin.call(client.resume(SelectMirror { name, validate_only: dry_run.is_set() })).await?;
            let verb = if dry_run.is_set() { "would resume" } else { "resumed" };
            Ok(render(&reply, output, |reply| format!("{verb} mirror {}\n", reply.name)))
        }
        MirrorCommand::Promote(args) if args.reversal.reverse => {
            Box::pin(reversal::run(&args, admin, world, output, console)).await
        }
        MirrorCommand::Promote(args) => Box::pin(promotion::run(&args, admin, output, console)).await,
        MirrorCommand::Delete { name, delete_topics, dry_run, yes } => {
            let request = DeleteMirrorRequest { name, delete_topics, validate_only: true };
            let mut reply = admin.call(client.delete(request.clone())).await?;
            let topics = match reply.topics.len() {
                0 => String::new(),
                count => format!(" and {}", count_of(count as u64, "topic")),
            };
            if !dry_run.is_set() {
                console.confirm_always(&format!("this deletes mirror {}{topics}", reply.name), yes)?;
                reply = admin.call(client.delete(DeleteMirrorRequest { validate_only: false, ..request })).await?;
            }
            let verb = if dry_run.is_set() { "would delete" } else { "deleted" };
            Ok(render(&reply, output, |reply| format!("{verb} mirror {}{topics}\n", reply.name)))
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::admin_cli::tests::parse;

    #[test]
    fn flags_that_contradict_each_other_are_refused() {
        let reverse = "promote old --reverse --source-admin a:1 --advertise b:1,c:1";
        for (line, is_valid) in [
            ("create old --from a:1,b:1 --topics a{1,2} --topics b --acls --max-rate 50MB".to_owned(), true),
            ("create old".to_owned(), false),
            ("alter old --no-acls --max-rate unlimited".to_owned(), true),
            ("alter old --no-acls --acls".to_owned(), false),
            ("status old --timeout 5".to_owned(), false),
            ("promote old a b --force --yes".to_owned(), true),
            ("promote old --force --accept-loss".to_owned(), true),
            ("promote old --accept-loss".to_owned(), false),
            ("promote old --reverse".to_owned(), false),
            ("promote old --source-admin a:1".to_owned(), false),
            (reverse.to_owned(), true),
            (format!("{reverse} --force"), false),
            (format!("{reverse} orders"), false),
        ] {
            assert_eq!(parse(&format!("dohle mirror {line}")).is_ok(), is_valid, "{line}");
        }
    }
}
