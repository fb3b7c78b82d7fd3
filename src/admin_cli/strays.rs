//! `dohle stray list|adopt|purge`.

use clap::Subcommand;

use super::dry_run::DryRun;
use super::listing::print_stream;
use super::target::AdminClient;
use super::{configs, join_ids, render, topic_views};
use crate::base::ids::TopicId;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Output, TextTable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::strays_client::StraysClient;
use crate::grpc::admin::{AdoptStraysRequest, ListStraysRequest, PurgeStraysRequest, StrayTopic};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;

#[derive(Subcommand)]
pub(crate) enum StrayCommand {
    /// List stray replicas, which brokers set aside because their topic is missing from the metadata
    #[command(after_help = "Examples:\n  dohle stray list")]
    List,
    /// Recreate a topic from its stray replicas
    #[command(after_help = "\
First start every broker that held the topic. The most complete replica of each partition becomes its leader.
Retention is unlimited unless you set it with --config.
Replicas do not record how many partitions their topic had, so you must state that number with --partitions.
Only an internal topic that has the number that this cluster is configured with needs none.

Examples:
  dohle stray adopt 4L6g3nShT-eMCtK--X86sw --partitions 12
  dohle stray adopt 4L6g3nShT-eMCtK--X86sw --partitions 12 --name orders-old --config cleanup.policy=compact")]
    Adopt {
        /// Id of the topic, as shown by `dohle stray list`
        topic_id: TopicId,
        /// Name of the recreated topic [default: its previous name]
        #[arg(long)]
        name: Option<String>,
        /// Number of partitions that the topic had; the adoption is refused if it finds another
        #[arg(long, value_name = "N")]
        partitions: Option<u32>,
        /// Set a topic configuration property (repeatable)
        #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
        config: Vec<(String, String)>,
        /// Adopt replicas whose start offset is unknown; deleted records that are still in their segments reappear
        #[arg(long)]
        allow_deleted_records: bool,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Permanently delete a topic's stray replicas on all brokers
    #[command(after_help = "Examples:\n  dohle stray purge 4L6g3nShT-eMCtK--X86sw --yes")]
    Purge {
        /// Id of the topic, as shown by `dohle stray list`
        topic_id: TopicId,
        #[command(flatten)]
        dry_run: DryRun,
        /// Skip the confirmation prompt; a script must pass this flag
        #[arg(short, long)]
        yes: bool,
    },
}

pub(super) async fn run(
    command: StrayCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let mut client = StraysClient::new(admin.channel()).max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
    match command {
        StrayCommand::List => {
            print_stream(client.list(ListStraysRequest {}), format_strays, admin, output, console).await?;
            Ok(String::new())
        }
        StrayCommand::Adopt { topic_id, name, partitions, config, allow_deleted_records, dry_run } => {
            let configs = configs::to_unique_map(config)?;
            let validate_only = dry_run.is_set();
            let topic_id = topic_id.to_string();
            let request =
                AdoptStraysRequest { topic_id, name, configs, allow_deleted_records, partitions, validate_only };
            let topic = admin.call(client.adopt(request)).await?;
            if !validate_only {
                topic_views::measure_and_print(topic, admin, output, console).await;
                return Ok(String::new());
            }
            Ok(render(&topic.summary.unwrap_or_default(), output, |topic| {
                let name = &topic.name;
                let count = topic.partitions.unwrap_or_default().total;
                format!("would adopt the stray replicas as topic {name} with {count} partition(s)\n")
            }))
        }
        StrayCommand::Purge { topic_id, dry_run, yes } => {
            let validate_only = dry_run.is_set();
            let warning = format!("a purge permanently deletes all records of topic id {topic_id}");
            console.confirm_always(&warning, yes || validate_only)?;
            let request = PurgeStraysRequest { topic_id: topic_id.to_string(), validate_only };
            let reply = admin.call(client.purge(request)).await?;
            let verb = if validate_only { "would delete" } else { "started deleting" };
            Ok(render(&reply, output, |_| format!("{verb} the stray replicas of topic id {topic_id}\n")))
        }
    }
}

fn format_strays(strays: &[StrayTopic]) -> TextTable {
    let mut table = TextTable::new(["TOPIC-ID", "NAME", "NODE", "BYTES", "PARTITIONS"]);
    for stray in strays {
        let node = stray.node_id.to_string();
        let bytes = stray.bytes.to_string();
        table.push([stray.topic_id.clone(), stray.name.clone(), node, bytes, join_ids(&stray.partitions)]);
    }
    table
}
