//! `kafka-consumer-groups`: parses the flags, and lists and deletes groups and their offsets.
//!
//! `group_description.rs` implements `--describe`, and `group_reset.rs` implements `--reset-offsets`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{ArgGroup, Parser};

use super::command::run_tool;
use super::connection::{ConnectionArgs, check, fetch_metadata};
use super::group_description::{self, View};
use super::group_reset::{self, ResetFlags};
use super::java_format::{DEFAULT_CAPACITY, sort_like_hash_map, string_hash, table};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::ids::PartitionIndex;
use crate::cli_core::console::{Console, Exit, printable};
use crate::cli_core::error::CliError;
use crate::client::{ClientError, Coordinator, GroupView, KafkaCluster, TopicPartition};
use crate::kafka_wire::consumer_protocol::PROTOCOL_TYPE;
use crate::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use crate::kafka_wire::messages::list_groups::{ListGroupsRequest, ListedGroup};
use crate::kafka_wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use crate::kafka_wire::{ErrorCode, Text};

/// List, describe and delete consumer groups, and reset their offsets
#[derive(Parser)]
#[command(
    name = "kafka-consumer-groups",
    after_help = "\
Examples:
  kafka-consumer-groups --bootstrap-server localhost:9092 --describe --group billing
  kafka-consumer-groups --bootstrap-server localhost:9092 --group billing --topic orders \\
    --reset-offsets --to-earliest --execute"
)]
#[command(group = ArgGroup::new("action").required(true), group = ArgGroup::new("view"))]
struct GroupsFlags {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// List the consumer groups
    #[arg(long, group = "action")]
    #[arg(conflicts_with_all = ["group", "all_groups", "topic", "members", "offsets", "verbose", "ResetFlags"])]
    list: bool,
    /// Show the offsets and lag, the members or the state of groups
    #[arg(long, group = "action", conflicts_with_all = ["topic", "types", "ResetFlags"])]
    describe: bool,
    /// Delete groups that have no members, without asking for confirmation
    #[arg(long, group = "action", conflicts_with_all = ["topic", "types", "view", "verbose", "ResetFlags"])]
    delete: bool,
    /// Delete a group's offsets for topics that it no longer reads
    #[arg(long, group = "action", requires = "topic")]
    #[arg(conflicts_with_all = ["all_groups", "types", "view", "verbose", "ResetFlags"])]
    delete_offsets: bool,
    /// Preview or change the offsets of groups that have no members
    #[arg(long, group = "action", conflicts_with_all = ["types", "view", "verbose"])]
    reset_offsets: bool,
    /// Id of a group (repeatable)
    #[arg(long, required_unless_present_any = ["list", "all_groups"])]
    group: Vec<String>,
    /// Select all consumer groups
    #[arg(long, conflicts_with = "group")]
    all_groups: bool,
    /// Topic whose offsets to reset or delete, optionally limited to some partitions (repeatable)
    #[arg(long, value_name = "TOPIC[:PARTITION,…]", conflicts_with_all = ["all_topics", "from_file"])]
    topic: Vec<String>,
    /// Describe the offsets and lag, which is the default
    #[arg(long, group = "view")]
    offsets: bool,
    /// Describe the members
    #[arg(long, group = "view")]
    members: bool,
    /// Describe the state; with --list, show the states and optionally list only the given ones
    #[arg(long, group = "view", value_name = "STATE,…", num_args = 0..=1, default_missing_value = "")]
    state: Option<String>,
    /// With --list, show the group types and optionally list only the given ones
    #[arg(long = "type", value_name = "TYPE,…", num_args = 0..=1, default_missing_value = "")]
    types: Option<String>,
    /// Also describe epochs and assignments
    #[arg(long)]
    verbose: bool,
    /// How long to wait for a coordinator or a partition leader
    #[arg(long, value_name = "MS", default_value_t = 30_000, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,
    #[command(flatten)]
    reset: ResetFlags,
}

const STATES: [&str; 7] =
    ["PreparingRebalance", "CompletingRebalance", "Stable", "Dead", "Empty", "Assigning", "Reconciling"];
const TYPES: [&str; 2] = ["Classic", "Consumer"];

/// A cluster and the time limit for each operation on its groups.
pub(super) struct GroupClient {
    pub(super) cluster: KafkaCluster,
    pub(super) timeout: Duration,
}

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    run_tool(arguments, console, async |flags: GroupsFlags, console: &mut Console| {
        let cluster = Box::pin(flags.connection.connect(world, console)).await?;
        cluster.refresh(&[]).await?;
        let client = GroupClient { cluster, timeout: Duration::from_millis(u64::from(flags.timeout)) };
        Box::pin(flags.execute(&client, world, console)).await
    })
}

impl GroupsFlags {
    async fn execute(&self, client: &GroupClient, world: &World, console: &mut Console) -> Result<(), CliError> {
        if self.list {
            console.print(&self.format_list(client.list().await?)?);
            return Ok(());
        }
        let mut ids: Vec<Text> = match self.all_groups {
            true => client.list().await?.into_iter().map(|group| group.group_id).collect(),
            false => self.group.iter().map(|id| Text::from(id.as_str())).collect(),
        };
        let mut seen = BTreeSet::new();
        ids.retain(|id| seen.insert(id.clone()));
        sort_like_hash_map(&mut ids, DEFAULT_CAPACITY, |id| string_hash(id));
        if self.describe {
            let view = match self.state.as_deref() {
                Some("") => View::State,
                Some(_) => return Err(CliError::usage("--state takes a value only with --list")),
                None if self.members => View::Members,
                None => View::Offsets,
            };
            Box::pin(group_description::print(client, seen, view, self.verbose, console)).await
        } else if self.reset_offsets {
            Box::pin(group_reset::run(client, &ids, &self.topic, &self.reset, world, console)).await
        } else if self.delete {
            Box::pin(delete_groups(client, &ids, console)).await
        } else if let [id] = ids.as_slice() {
            Box::pin(delete_offsets(client, id, &self.topic, console)).await
        } else {
            Err(CliError::usage("--delete-offsets takes exactly one --group"))
        }
    }

    fn format_list(&self, groups: Vec<ListedGroup>) -> Result<String, CliError> {
        let states = parse_filter(self.state.as_deref(), &STATES)?;
        let types = parse_filter(self.types.as_deref(), &TYPES)?;
        let find = |names: &[&str], name: &str| {
            names.iter().find(|it| it.eq_ignore_ascii_case(name)).map(|found| (*found).to_owned())
        };
        let row = |group: ListedGroup| {
            Some([group.group_id.to_string(), find(&types, &group.group_type)?, find(&states, &group.group_state)?])
        };
        let rows: Vec<[String; 3]> = groups.into_iter().filter_map(row).collect();
        let hidden: &[&str] = match (&self.types, &self.state) {
            (None, None) => return Ok(rows.iter().map(|[id, ..]| printable(id) + "\n").collect()),
            (None, Some(_)) => &["TYPE"],
            (Some(_), None) => &["STATE"],
            (Some(_), Some(_)) => &[],
        };
        let id_width = rows.iter().map(|[id, ..]| id.chars().count()).fold(15, usize::max) + 10;
        Ok(table([("GROUP", id_width), ("TYPE", 20), ("STATE", 20)], &rows, hidden))
    }
}

/// Returns the names in a comma-separated `filter`, or all `valid` names if there is no filter.
fn parse_filter(filter: Option<&str>, valid: &[&'static str]) -> Result<Vec<&'static str>, CliError> {
    let Some(filter) = filter.filter(|filter| !filter.is_empty()) else { return Ok(valid.to_vec()) };
    let parse = |name: &str| {
        let found = valid.iter().copied().find(|it| it.eq_ignore_ascii_case(name.trim()));
        found.ok_or_else(|| {
            CliError::usage(format!("invalid value {name:?}")).with_hint(format!("use {}", valid.join(", ")))
        })
    };
    filter.split(',').map(parse).collect()
}

impl GroupClient {
    /// Lists the groups of consumers, which excludes share groups, streams groups and those of Kafka Connect.
    async fn list(&self) -> Result<Vec<ListedGroup>, CliError> {
        let list = async |coordinator: &Coordinator| -> Result<Vec<ListedGroup>, ClientError> {
            let response = coordinator.connection().call(&ListGroupsRequest::default(), self.timeout).await?;
            rejection(response.error_code).map(|()| response.groups)
        };
        let mut groups = self.cluster.with_all_coordinators(self.timeout, list).await?;
        groups.retain(|group| group.protocol_type.is_empty() || group.protocol_type == PROTOCOL_TYPE);
        sort_like_hash_map(&mut groups, DEFAULT_CAPACITY, |group| string_hash(&group.group_id));
        Ok(groups)
    }

    /// Describes a group, or returns `None` if it does not exist.
    pub(super) async fn find(&self, id: &Text) -> Result<Option<GroupView>, CliError> {
        let describe = async |coordinator: &Coordinator| coordinator.describe(std::slice::from_ref(id)).await;
        Ok(Box::pin(self.cluster.with_coordinator(id, self.timeout, describe)).await?.pop())
    }

    /// Returns the partitions that arguments of the form `TOPIC[:PARTITION,…]` select. Fails if one does not exist.
    pub(super) async fn select_partitions(&self, selectors: &[String]) -> Result<Vec<TopicPartition>, CliError> {
        let mut selected = BTreeSet::new();
        for selector in selectors {
            let (name, list) = selector.split_once(':').map_or((&**selector, None), |(name, list)| (name, Some(list)));
            let name = Text::from(name);
            let mut existing = Vec::new();
            for topic in fetch_metadata(&self.cluster, Some(&name)).await?.topics {
                check(topic.error_code, Some(&format!("cannot use topic {name}: {}", topic.error_code.message())))?;
                existing.extend(topic.partitions.iter().map(|partition| partition.partition_index));
            }
            let parse = |text: &str| match text.trim().parse::<i32>() {
                Ok(index) if existing.contains(&index) => Ok(index),
                Ok(index) => Err(CliError::failed(format!("topic {name} has no partition {index}"))),
                Err(_) => Err(CliError::usage("--topic takes TOPIC or TOPIC:PARTITION,… such as orders:0,3")),
            };
            let indexes: Vec<i32> = match list {
                Some(list) => list.split(',').map(parse).collect::<Result<_, _>>()?,
                None => existing.clone(),
            };
            selected.extend(indexes.into_iter().map(|index| TopicPartition::new(&name, PartitionIndex(index))));
        }
        Ok(selected.into_iter().collect())
    }
}

/// Turns an error code into the client's error, so that the client retries the request if the code allows it.
pub(super) fn rejection(code: ErrorCode) -> Result<(), ClientError> {
    let error = || ClientError::Rejected { resource: "group".to_owned(), code, message: code.message().to_owned() };
    if code.is_error() { Err(error()) } else { Ok(()) }
}

/// Formats an error code as the Java client's exception.
fn exception(code: ErrorCode) -> String {
    let class = match code {
        ErrorCode::GroupIdNotFound => "GroupIdNotFound",
        ErrorCode::NonEmptyGroup => "GroupNotEmpty",
        ErrorCode::GroupSubscribedToTopic => "GroupSubscribedToTopic",
        ErrorCode::GroupAuthorizationFailed => "GroupAuthorization",
        ErrorCode::TopicAuthorizationFailed => "TopicAuthorization",
        ErrorCode::UnknownTopicOrPartition => "UnknownTopicOrPartition",
        _ => "Api",
    };
    format!("org.apache.kafka.common.errors.{class}Exception: {}", code.message())
}

async fn delete_groups(client: &GroupClient, ids: &[Text], console: &mut Console) -> Result<(), CliError> {
    let mut deleted = Vec::new();
    let mut failures = String::new();
    for id in ids {
        let request = DeleteGroupsRequest { groups_names: vec![id.clone()], ..Default::default() };
        let delete = async |coordinator: &Coordinator| -> Result<(), ClientError> {
            let response = coordinator.connection().call(&request, client.timeout).await?;
            rejection(response.results.first().ok_or(ClientError::NoResponse)?.error_code)
        };
        match client.cluster.with_coordinator(id, client.timeout, delete).await {
            Ok(()) => deleted.push(format!("'{}'", printable(id))),
            Err(error) => {
                let cause = error.code().map_or_else(|| HintedError::from(error.clone()).to_string(), exception);
                failures += &format!("* Group '{}' could not be deleted due to: {cause}\n", printable(id));
            }
        }
    }
    let deleted = deleted.join(", ");
    if failures.is_empty() {
        console.print(&format!("Deletion of requested consumer groups ({deleted}) was successful.\n"));
        return Ok(());
    }
    console.print(&format!("\nError: Deletion of some consumer groups failed:\n{failures}"));
    if !deleted.is_empty() {
        console.print(&format!("\nThese consumer groups were deleted successfully: {deleted}\n"));
    }
    Err(CliError::failed("some groups were not deleted").with_hint("run `kafka-consumer-groups --list --state`"))
}

async fn delete_offsets(
    client: &GroupClient,
    id: &Text,
    selectors: &[String],
    console: &mut Console,
) -> Result<(), CliError> {
    let mut topics: BTreeMap<Text, Vec<OffsetDeleteRequestPartition>> = BTreeMap::new();
    for TopicPartition { topic, index } in client.select_partitions(selectors).await? {
        topics.entry(topic).or_default().push(OffsetDeleteRequestPartition { partition_index: index.0 });
    }
    let topics = topics.into_iter().map(|(name, partitions)| OffsetDeleteRequestTopic { name, partitions }).collect();
    let request = OffsetDeleteRequest { group_id: id.clone(), topics };
    let delete = async |coordinator: &Coordinator| -> Result<_, ClientError> {
        let response = coordinator.connection().call(&request, client.timeout).await?;
        rejection(response.error_code).map(|()| response.topics)
    };
    let mut rows = Vec::new();
    let mut has_failed = false;
    for topic in client.cluster.with_coordinator(id, client.timeout, delete).await? {
        for partition in topic.partitions {
            let code = partition.error_code;
            has_failed |= code.is_error();
            let status = if code.is_error() { format!("Error: {}", exception(code)) } else { "Successful".to_owned() };
            rows.push([topic.name.to_string(), partition.partition_index.to_string(), status]);
        }
    }
    let table = table([("TOPIC", 15), ("PARTITION", 10), ("STATUS", 15)], &rows, &[]);
    if has_failed {
        console.print("\nError: Encountered some partition-level error, see the follow-up details.\n");
        console.print(&format!("\n{table}"));
        let message = "some offsets were not deleted";
        return Err(CliError::failed(message).with_hint("stop the consumers of these topics, then try again"));
    }
    console.print(&format!("Request succeeded for deleting offsets from group {id}.\n\n{table}"));
    Ok(())
}
