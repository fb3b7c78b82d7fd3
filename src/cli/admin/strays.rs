//! `dohle stray list|adopt|purge`.

use clap::Subcommand;

use super::target::{Failure, Node};
use super::{listed, shown, topics};
use crate::base::limits::PEER_MESSAGE_BYTES_MAX;
use crate::cli::table::Table;
use crate::cli::{Exit, Output};
use crate::rpc::admin::cluster_client::ClusterClient;
use crate::rpc::admin::strays_client::StraysClient;
use crate::rpc::admin::{AdoptStraysRequest, ClusterStatusRequest, PurgeStraysRequest, StrayTopic};

#[derive(Subcommand)]
pub(in crate::cli) enum StrayCommand {
    /// List the replicas that brokers have set aside
    #[command(after_help = "Examples:\n  dohle stray list")]
    List,
    /// Create a topic from its stray replicas
    #[command(
        after_help = "Start every broker that held the topic first. The most complete replica of each partition \
becomes its leader.
Retention is unlimited unless you set it.

Examples:
  dohle stray adopt 4L6g3nShT-eMCtK--X86sw
  dohle stray adopt 4L6g3nShT-eMCtK--X86sw --name orders-old --config cleanup.policy=compact"
    )]
    Adopt {
        topic_id: String,
        /// Give the topic another name
        #[arg(long)]
        name: Option<String>,
        /// Set a topic configuration; may be repeated
        #[arg(short, long, value_name = "KEY=VALUE", value_parser = topics::pair)]
        config: Vec<(String, String)>,
    },
    /// Permanently delete a topic's stray replicas on all brokers
    #[command(after_help = "Examples:\n  dohle stray purge 4L6g3nShT-eMCtK--X86sw --yes")]
    Purge {
        topic_id: String,
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
    },
}

pub(super) async fn run(command: StrayCommand, node: &Node, output: Output) -> Result<String, Failure> {
    let mut client = StraysClient::new(node.channel()).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
    match command {
        StrayCommand::List => {
            let status = node.answer(ClusterClient::new(node.channel()).status(ClusterStatusRequest {})).await?;
            Ok(shown(&status.strays, output, |strays| table(strays)))
        }
        StrayCommand::Adopt { topic_id, name, config } => {
            let request = AdoptStraysRequest { topic_id, name, configs: config.into_iter().collect() };
            Ok(shown(&node.answer(client.adopt(request)).await?, output, topics::text))
        }
        StrayCommand::Purge { topic_id, yes: false } => {
            let message = format!("this permanently deletes the records of topic id {topic_id}: add --yes to confirm");
            Err(Failure { exit: Exit::Unsafe, message })
        }
        StrayCommand::Purge { topic_id, yes: true } => {
            let reply = node.answer(client.purge(PurgeStraysRequest { topic_id })).await?;
            Ok(shown(&reply, output, |it| {
                format!("the brokers are deleting the replicas of topic id {}\n", it.topic_id)
            }))
        }
    }
}

fn table(strays: &[StrayTopic]) -> String {
    let mut table = Table::headed(["TOPIC ID", "NAME", "NODE", "BYTES", "PARTITIONS"]);
    for stray in strays {
        let (node, bytes) = (stray.node_id.to_string(), stray.bytes.to_string());
        table.row([stray.topic_id.clone(), stray.name.clone(), node, bytes, listed(&stray.partitions)]);
    }
    table.text()
}
