//! `dohle group enable-dead-letters`, which prepares a dead-letter topic and selects it for a share group.
//!
//! The topic comes first, because a group whose topic is missing or not enabled drops its dead letters. Every step is
//! an ordinary call with the operator's ACLs, and can be repeated.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::configs::{self, ConfigChange, Owner};
use super::dry_run::DryRun;
use super::target::AdminClient;
use super::topic_views::{fetch_topic, parse_topic_name};
use super::topics::{self, CreateArgs};
use crate::cli_core::console::{Console, Exit, Output, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::DescribeConfigRequest;
use crate::grpc::admin::configs_client::ConfigsClient;
use crate::metadata::configs::{DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DEAD_LETTERS_ENABLED};

const PREFIX_KEY: &str = "errors.deadletterqueue.topic.name.prefix";

#[derive(Args)]
#[command(after_help = "\
Creates the topic if it does not exist, allows it to take dead letters, and makes it the group's dead-letter topic. To
choose its partitions or retention, create it first. The brokers write the dead letters with your permissions.

Examples:
  dohle group enable-dead-letters workers dlq.jobs
  dohle group enable-dead-letters workers dlq.jobs --copy-records")]
pub(crate) struct EnableDeadLettersArgs {
    /// Id of the share group, which need not exist yet
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    group: String,
    /// Name of the dead-letter topic; by default, it must start with `dlq.`
    #[arg(value_parser = parse_topic_name)]
    topic: String,
    /// Also copy each record's key and value into its dead letter
    #[arg(long)]
    copy_records: bool,
    #[command(flatten)]
    dry_run: DryRun,
}

pub(super) async fn enable(
    args: EnableDeadLettersArgs,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let EnableDeadLettersArgs { group, topic, copy_records, dry_run } = args;
    let dry_run = dry_run.is_set();
    Box::pin(check_prefix(&topic, admin)).await?;

    // JSON output is one document, which describes the change of the group.
    let prepared = Box::pin(prepare_topic(&topic, dry_run, admin, output, console)).await?;
    if output == Output::Table {
        console.print(&prepared);
    }

    let mut settings = vec![(DEAD_LETTER_TOPIC.to_owned(), topic)];
    if copy_records {
        settings.push((DEAD_LETTER_COPIES.to_owned(), "true".to_owned()));
    }
    let owner = Owner::group(group);
    let change = ConfigChange { settings, dry_run, ..ConfigChange::default() };
    Box::pin(configs::alter(&owner, change, admin, output, console)).await
}

/// Fails if the brokers would not write to a topic with this name.
async fn check_prefix(topic: &str, admin: &AdminClient) -> Result<(), CliError> {
    let request = DescribeConfigRequest { keys: vec![PREFIX_KEY.to_owned()], ..Default::default() };

    // A user who may not read the cluster's settings gets a warning from the change of the group instead.
    let described = admin.call(ConfigsClient::new(admin.channel()).describe(request)).await;
    let entries = described.map(|configuration| configuration.entries).unwrap_or_default();
    let prefix = entries.into_iter().find_map(|entry| entry.value).unwrap_or_default();
    if topic.starts_with(prefix.trim()) {
        return Ok(());
    }
    let prefix = printable(prefix.trim());
    Err(CliError::usage(format!("the name of a dead-letter topic must start with `{prefix}`"))
        .with_hint(format!("use the name {prefix}{topic}, or change {PREFIX_KEY}")))
}

/// Creates or changes the topic so that it takes dead letters, and describes the change.
async fn prepare_topic(
    topic: &str,
    dry_run: bool,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let config = vec![(DEAD_LETTERS_ENABLED.to_owned(), "true".to_owned())];
    let is_missing = match fetch_topic(admin, topic).await {
        Ok(_) => false,
        Err(error) if error.exit == Exit::NotFound => true,
        Err(error) => return Err(error),
    };
    let topic = topic.to_owned();
    if is_missing {
        let args =
            CreateArgs { topic, partitions: None, replication_factor: None, config, if_not_exists: false, dry_run };
        return Box::pin(topics::create(args, admin, output, console)).await;
    }
    let owner = Owner::topic(topic);
    let change = ConfigChange { settings: config, dry_run, ..ConfigChange::default() };
    Box::pin(configs::alter(&owner, change, admin, output, console)).await
}
