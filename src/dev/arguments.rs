//! The flags of `dohle dev`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;

use crate::base::error::HintedError;
use crate::cli_core::console::Output;
use crate::cli_core::error::CliError;
use crate::config::listener::Address;
use crate::telemetry::LogLevel;

/// The largest cluster. All of its nodes share the memory and the cores of one process.
pub(super) const MAX_NODES: u16 = 9;

#[derive(Args)]
#[command(after_help = "\
Examples:
  dohle dev --topic orders:3       # Run until Ctrl-C, on the standard ports if they are free
  dohle dev --port 0 -o json       # Pick free ports, and print them as one line when the cluster is ready
  dohle dev --port 0 -- make test  # Run a command against a new cluster, and return its exit code

COMMAND gets the variables KAFKA_BOOTSTRAP_SERVERS, SCHEMA_REGISTRY_URL and DOHLE_ADMIN.
The nodes read no settings from environment variables, apart from the topics in KAFKA_CREATE_TOPICS.")]
pub(crate) struct DevArguments {
    /// Create a topic, unless it exists (repeatable)
    #[arg(long = "topic", value_name = "NAME[:PARTITIONS]", value_parser = parse_topic)]
    pub(super) topics: Vec<TopicArgument>,
    /// Apply a file of topics, settings and schemas like `dohle apply`, with at most one replica per node
    #[arg(long, value_name = "FILE")]
    pub(super) apply: Option<PathBuf>,
    /// Kafka port of the first node; 0 picks free ports for everything [default: 9092 if it is free]
    #[arg(long)]
    pub(super) port: Option<u16>,
    /// Number of nodes [default: 1, or as many as --data-dir has]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODES)))]
    pub(super) nodes: Option<u16>,
    /// Keep the data in this directory [default: a temporary directory, which is removed at the end]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Allow tiered topics, with an object store in the data directory
    #[arg(long)]
    pub(super) tiered: bool,
    /// Set a configuration key on every node (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    pub(super) set: Vec<String>,
    /// IP address to listen on; use 0.0.0.0 in a container
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    pub(super) host: IpAddr,
    /// Address that Kafka clients should connect to, such as the published port of a container
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertised)]
    pub(super) advertise: Option<Address>,
    /// Stop when standard input ends, as it does when the process that holds the pipe is killed
    #[arg(long, conflicts_with = "command")]
    pub(super) stop_on_eof: bool,
    /// Minimum level of the log written to stderr
    #[arg(long, value_enum, default_value_t = LogLevel::Error, value_name = "LEVEL", ignore_case = true)]
    pub(super) log_level: LogLevel,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(super) output: Output,
    /// Command to run when the cluster is ready; the cluster stops when it ends
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TopicArgument {
    pub(super) name: String,
    /// The number of partitions. If it is `None`, `num.partitions` applies.
    pub(super) partitions: Option<i32>,
}

impl DevArguments {
    /// Checks the rules that concern more than one flag.
    pub(super) fn validate(&self, node_count: usize) -> Result<(), CliError> {
        let mut names = BTreeSet::new();
        for topic in &self.topics {
            if !names.insert(&topic.name) {
                return Err(CliError::usage(format!("--topic names {} twice", topic.name)));
            }
        }
        if node_count > 1 && self.advertise.as_ref().is_some_and(|address| address.port != 0) {
            let error = CliError::usage("several nodes cannot advertise the same port");
            return Err(error.with_hint("pass only a host to --advertise, so that each node advertises its own port"));
        }
        Ok(())
    }
}

fn parse_topic(text: &str) -> Result<TopicArgument, HintedError> {
    let Some((name, count)) = text.split_once(':') else {
        return Ok(TopicArgument { name: text.to_owned(), partitions: None });
    };
    match count.parse::<i32>() {
        Ok(count) if count > 0 => Ok(TopicArgument { name: name.to_owned(), partitions: Some(count) }),
        _ => Err(HintedError::new("expected a name and a positive number of partitions, such as orders:3")),
    }
}

/// Parses `HOST[:PORT]`. The port of the result is 0 if the text has none.
fn parse_advertised(text: &str) -> Result<Address, HintedError> {
    let address = Address::parse(text, 0).filter(|address| !address.is_wildcard());
    address.ok_or_else(|| HintedError::new("expected a host that clients can connect to, such as localhost:9092"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_has_a_name_and_may_have_a_positive_number_of_partitions() {
        let topic = |partitions| Ok(TopicArgument { name: "orders".to_owned(), partitions });
        assert_eq!(parse_topic("orders"), topic(None));
        assert_eq!(parse_topic("orders:3"), topic(Some(3)));
        for invalid in ["orders:", "orders:0", "orders:-1", "orders:3:1"] {
            assert!(parse_topic(invalid).is_err(), "{invalid}");
        }
    }
}
