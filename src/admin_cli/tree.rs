//! `dohle metadata ls|get`: shows the metadata as the tree that Kafka used to keep in ZooKeeper.
//!
//! The tree is not stored anywhere. Each path is built from the responses of the ordinary admin services, so the
//! caller's ACLs apply. Values have ZooKeeper's field names, without the fields that Dohle does not record.

use std::collections::BTreeMap;

use clap::Subcommand;
use prost::Message;
use serde_json::{Value, json};

use super::listing::Listing;
use super::target::{AdminClient, render};
use super::topic_views::{fetch_topic, list_partitions, new_client};
use crate::cli_core::console::{Console, Exit, Output, TextTable, printable};
use crate::cli_core::error::CliError;
use crate::config::listener::Address;
use crate::grpc::Streaming;
use crate::grpc::admin::nodes_client::NodesClient;
use crate::grpc::admin::{
    ClusterStatus, ClusterStatusRequest, ListNodesRequest, ListTopicsRequest, Listener, MetadataState, Node, NodeState,
    Partition, Topic,
};

#[derive(Subcommand)]
pub(crate) enum TreeCommand {
    /// List the children of a path in the metadata tree, as ZooKeeper's shell does
    #[command(after_help = "Examples:
  dohle metadata ls
  dohle metadata ls /brokers/ids     # List the live brokers
  dohle metadata ls /brokers/topics  # List the topics")]
    Ls {
        /// Absolute path
        #[arg(default_value = "/", value_parser = parse_path)]
        path: String,
    },
    /// Print the value at a path in the metadata tree, as ZooKeeper's shell does
    #[command(after_help = "Paths:
  /brokers/ids/N                        The endpoints and rack of a live broker
  /brokers/topics/T                     The id of a topic and the replicas of its partitions
  /brokers/topics/T/partitions/P/state  The leader and ISR of a partition
  /cluster/id                           The cluster id
  /config/topics/T                      The configuration overrides of a topic
  /controller                           The active controller

Examples:
  dohle metadata get /brokers/ids/1
  dohle metadata get /brokers/topics/orders/partitions/0/state")]
    Get {
        /// Absolute path
        #[arg(value_parser = parse_path)]
        path: String,
    },
}

pub(super) fn parse_path(text: &str) -> Result<String, &'static str> {
    if text.starts_with('/') { Ok(text.to_owned()) } else { Err("a path must start with /, as in /brokers/ids") }
}

/// The contents of one path. As in ZooKeeper, a path can have both a value and children.
struct Entry {
    value: Option<Value>,
    children: Vec<String>,
}

impl Entry {
    fn directory(children: impl IntoIterator<Item = impl ToString>) -> Self {
        Self { value: None, children: children.into_iter().map(|child| child.to_string()).collect() }
    }

    fn leaf(value: Value) -> Self {
        Self { value: Some(value), children: Vec::new() }
    }
}

pub(super) async fn run(
    command: &TreeCommand,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let (TreeCommand::Ls { path } | TreeCommand::Get { path }) = command;
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let path = printable(path);
    let not_found = || {
        let parent = printable(&segments[..segments.len().saturating_sub(1)].join("/"));
        let message = format!("path {path} does not exist");
        CliError::not_found(message).with_hint(format!("run `dohle metadata ls /{parent}`"))
    };
    match (command, &segments[..]) {
        (TreeCommand::Ls { .. }, ["brokers" | "config", "topics"]) => {
            let topics = admin.call(new_client(admin).list(ListTopicsRequest { include_internal: true })).await?;
            return print_children(topics, |topic| topic.name, admin, output, console).await;
        }
        (TreeCommand::Ls { .. }, ["brokers", "topics", name, "partitions"]) => {
            let partitions = admin.call(list_partitions(admin, name)).await;
            let partitions = partitions.map_err(|it| if it.exit == Exit::NotFound { not_found() } else { it })?;
            return print_children(partitions, |it| it.partition.to_string(), admin, output, console).await;
        }
        _ => {}
    }
    let Entry { value, children } = look_up(&segments, Source::Live(admin)).await?.ok_or_else(not_found)?;
    match (command, value) {
        (TreeCommand::Ls { .. }, _) => {
            Ok(render(&children, output, |names| names.iter().map(|name| printable(name) + "\n").collect()))
        }
        (TreeCommand::Get { .. }, Some(value)) => {
            Ok(render(&value, output, |value| printable(&value.to_string()) + "\n"))
        }
        (TreeCommand::Get { .. }, None) => {
            let message = format!("path {path} has no value");
            Err(CliError::usage(message).with_hint(format!("run `dohle metadata ls {path}`")))
        }
    }
}

/// Prints the children of a path while they arrive.
async fn print_children<T: Message + Default>(
    mut children: Streaming<T>,
    to_name: fn(T) -> String,
    admin: &AdminClient,
    output: Output,
    console: &mut Console,
) -> Result<String, CliError> {
    let to_table = |names: &[String]| {
        let mut table = TextTable::default();
        for name in names {
            table.push([printable(name)]);
        }
        table
    };
    let mut listing = Listing::new(to_table, output, console);
    while let Some(child) = admin.next_message(&mut children).await? {
        listing.push(to_name(child));
    }
    listing.finish();
    Ok(String::new())
}

/// The metadata from which the tree is built.
#[derive(Clone, Copy)]
enum Source<'a> {
    Live(&'a AdminClient),
    Past(&'a MetadataState),
}

/// Returns the topic that a path belongs to.
pub(super) fn topic_in(path: &str) -> Option<String> {
    match path.split('/').filter(|segment| !segment.is_empty()).collect::<Vec<_>>()[..] {
        ["brokers" | "config", "topics", name, ..] => Some(name.to_owned()),
        _ => None,
    }
}

/// Formats the value at a path of a past state, or else its children. Without a path, formats an overview.
pub(super) async fn render_past(state: &MetadataState, path: Option<&str>, output: Output) -> Result<String, CliError> {
    let Some(path) = path else { return Ok(render(state, output, format_overview)) };
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    match look_up(&segments, Source::Past(state)).await? {
        Some(Entry { value: Some(value), .. }) => Ok(render(&value, output, |it| printable(&it.to_string()) + "\n")),
        Some(Entry { children, .. }) => {
            Ok(render(&children, output, |names| names.iter().map(|name| printable(name) + "\n").collect()))
        }
        None => {
            let message = format!("path {} did not exist at that time", printable(path));
            Err(CliError::not_found(message).with_hint("run `dohle metadata log`"))
        }
    }
}

fn format_overview(state: &MetadataState) -> String {
    let mut info = TextTable::default();
    info.push(["index".to_owned(), state.index.to_string()]);
    info.push(["controller".to_owned(), state.controller.map(|it| it.node_id.to_string()).unwrap_or_default()]);
    for node in &state.nodes {
        info.push([format!("node {}", node.node_id), crate::grpc::words::node_state(node.state)]);
    }
    let mut topics = TextTable::new(["TOPIC", "PARTITIONS", "UNDER-REPLICATED", "OFFLINE"]);
    for topic in &state.topics {
        let counts = topic.partitions.unwrap_or_default();
        let [total, under, offline] = [counts.total, counts.under_replicated, counts.offline].map(|it| it.to_string());
        topics.push([printable(&topic.name), total, under, offline]);
    }
    format!("{}\n{}", info.render(), topics.render())
}

/// Returns the entry at a path, or `None` if the path does not exist.
async fn look_up(path: &[&str], source: Source<'_>) -> Result<Option<Entry>, CliError> {
    Ok(match path {
        [] => Some(Entry::directory(["brokers", "cluster", "config", "controller"])),
        ["brokers"] => Some(Entry::directory(["ids", "topics"])),
        ["cluster"] => Some(Entry::directory(["id"])),
        ["config"] => Some(Entry::directory(["topics"])),
        ["brokers", "ids"] => Some(Entry::directory(live_brokers(source).await?.iter().map(|node| node.node_id))),
        ["brokers", "ids", id] => {
            live_brokers(source).await?.iter().find(|node| node.node_id.to_string() == *id).map(broker_entry)
        }
        ["brokers" | "config", "topics"] => {
            let topics: &[_] = match source {
                Source::Live(_) => &[], // `run` streams these children
                Source::Past(state) => &state.topics,
            };
            Some(Entry::directory(topics.iter().map(|topic| &topic.name)))
        }
        ["brokers", "topics", name, rest @ ..] => {
            describe_topic(name, source).await?.and_then(|topic| topic_entry(&topic, rest))
        }
        ["config", "topics", name] => {
            let topic = describe_topic(name, source).await?;
            topic.map(|topic| Entry::leaf(json!({ "version": 1, "config": topic.configs })))
        }
        ["cluster", "id"] => Some(Entry::leaf(json!({ "version": "1", "id": status(source).await?.cluster_id }))),
        ["controller"] => status(source).await?.controller.map(|controller| {
            Entry::leaf(
                json!({ "version": 2, "brokerid": controller.node_id, "kraftControllerEpoch": controller.epoch }),
            )
        }),
        _ => None,
    })
}

/// Returns the brokers that are not fenced. ZooKeeper likewise dropped a broker's path when its session ended.
async fn live_brokers(source: Source<'_>) -> Result<Vec<Node>, CliError> {
    let nodes = match source {
        Source::Live(admin) => admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes,
        Source::Past(state) => state.nodes.clone(),
    };
    Ok(nodes.into_iter().filter(|node| node.is_broker && node.state() != NodeState::Fenced).collect())
}

async fn status(source: Source<'_>) -> Result<ClusterStatus, CliError> {
    match source {
        Source::Live(admin) => admin.call(admin.cluster_client().status(ClusterStatusRequest {})).await,
        Source::Past(state) if state.cluster_id.is_empty() => {
            let message = "this path needs the Describe permission on the cluster";
            Err(CliError::failed(message).with_hint("run `dohle acl list`"))
        }
        Source::Past(state) => Ok(ClusterStatus {
            cluster_id: state.cluster_id.clone(),
            controller: state.controller,
            ..Default::default()
        }),
    }
}

async fn describe_topic(name: &str, source: Source<'_>) -> Result<Option<Topic>, CliError> {
    let admin = match source {
        Source::Live(admin) => admin,
        Source::Past(state) => return Ok(state.topic.clone()),
    };
    let topic = async {
        let topic = fetch_topic(admin, name).await?;
        Ok(Topic { partitions: admin.call_stream(list_partitions(admin, name)).await?, ..topic })
    };
    match topic.await {
        Err(CliError { exit: Exit::NotFound, .. }) => Ok(None),
        result => result.map(Some),
    }
}

fn broker_entry(node: &Node) -> Entry {
    let endpoint = |Listener { name, host, port, .. }: &Listener| {
        format!("{name}://{}", Address { host: host.clone(), port: u16::try_from(*port).unwrap_or_default() })
    };
    let protocols: BTreeMap<_, _> = node.listeners.iter().map(|it| (&it.name, &it.security_protocol)).collect();
    // The `host` and `port` fields are for clients that know only plaintext.
    let plaintext = node.listeners.iter().find(|listener| listener.security_protocol == "PLAINTEXT");
    Entry::leaf(json!({
        "version": 5,
        "endpoints": node.listeners.iter().map(endpoint).collect::<Vec<_>>(),
        "listener_security_protocol_map": protocols,
        "host": plaintext.map(|listener| &listener.host),
        "port": plaintext.map_or(-1, |listener| i64::from(listener.port)),
        "rack": node.rack,
    }))
}

/// Returns the entry at `path`, which is relative to the topic's own path.
fn topic_entry(topic: &Topic, path: &[&str]) -> Option<Entry> {
    let find = |index: &str| topic.partitions.iter().find(|partition| partition.partition.to_string() == index);
    let by_partition = |select: fn(&Partition) -> &[i32]| -> BTreeMap<i32, &[i32]> {
        topic.partitions.iter().map(|it| (it.partition, select(it))).filter(|(_, nodes)| !nodes.is_empty()).collect()
    };
    match path {
        [] => {
            let value = json!({
                "version": 3,
                "topic_id": topic.summary.as_ref().map(|summary| &summary.topic_id),
                "partitions": by_partition(|partition| &partition.replicas),
                "adding_replicas": by_partition(|partition| &partition.adding),
                "removing_replicas": by_partition(|partition| &partition.removing),
            });
            Some(Entry { value: Some(value), ..Entry::directory(["partitions"]) })
        }
        ["partitions"] => Some(Entry::directory(topic.partitions.iter().map(|partition| partition.partition))),
        ["partitions", index] => find(index).map(|_| Entry::directory(["state"])),
        ["partitions", index, "state"] => find(index).map(|Partition { leader, leader_epoch, isr, .. }| {
            Entry::leaf(
                json!({ "version": 1, "leader": leader.unwrap_or(-1), "leader_epoch": leader_epoch, "isr": isr }),
            )
        }),
        _ => None,
    }
}
