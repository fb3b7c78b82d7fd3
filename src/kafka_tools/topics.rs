//! `kafka-topics`: lists, creates, alters and deletes topics. `topic_description.rs` implements `--describe`.

use clap::{ArgGroup, Parser};
use regex::bytes::RegexBuilder;

use super::command::run_tool;
use super::connection::{ConnectionArgs, REQUEST_TIMEOUT, REQUEST_TIMEOUT_MS, check, fetch_metadata};
use super::topic_description::{self, DescribeFilter};
use crate::base::World;
use crate::cli_core::arguments::parse_key_value;
use crate::cli_core::console::{Console, Exit};
use crate::cli_core::error::CliError;
use crate::client::KafkaCluster;
use crate::kafka_wire::messages::create_partitions::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use crate::kafka_wire::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use crate::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use crate::kafka_wire::messages::metadata::MetadataResponse;
use crate::kafka_wire::{ErrorCode, Text};

/// List, describe, create, alter and delete topics
#[derive(Parser)]
#[command(name = "kafka-topics", group = ArgGroup::new("action").required(true), after_help = "\
Examples:
  kafka-topics --bootstrap-server localhost:9092 --create --topic orders --partitions 6
  kafka-topics --bootstrap-server localhost:9092 --describe --under-replicated-partitions")]
struct TopicsFlags {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// List the names of topics
    #[arg(long, group = "action", conflicts_with_all = ["DescribeFilter", "partitions", "replica_assignment"])]
    list: bool,
    /// Show the partitions and settings of topics
    #[arg(long, group = "action", conflicts_with_all = ["partitions", "replica_assignment"])]
    describe: bool,
    /// Create a topic
    #[arg(long, group = "action", requires = "topic", conflicts_with_all = ["DescribeFilter", "exclude_internal"])]
    create: bool,
    /// Add partitions to topics
    #[arg(long, group = "action", requires = "topic", conflicts_with = "DescribeFilter")]
    alter: bool,
    /// Delete topics, without asking for confirmation
    #[arg(long, group = "action", requires = "topic")]
    #[arg(conflicts_with_all = ["DescribeFilter", "partitions", "replica_assignment"])]
    delete: bool,
    /// Name of the topic to create, or a regular expression for the other actions
    #[arg(long)]
    topic: Option<String>,
    /// Number of partitions [default: the broker's num.partitions]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Number of replicas of each partition [default: the broker's default.replication.factor]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..), conflicts_with_all = NOT_CREATE)]
    replication_factor: Option<i16>,
    /// Brokers of each partition, such as 1:2,2:3 for two partitions with two replicas each
    #[arg(long, value_name = "LIST", conflicts_with = "replication_factor")]
    replica_assignment: Option<String>,
    /// Setting of the new topic (repeatable); use kafka-configs for an existing topic
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value, conflicts_with_all = NOT_CREATE)]
    config: Vec<(String, String)>,
    /// Succeed if the topic to create already exists
    #[arg(long, conflicts_with_all = NOT_CREATE)]
    if_not_exists: bool,
    /// Succeed if no topic matches --topic
    #[arg(long, conflicts_with_all = ["create", "list"])]
    if_exists: bool,
    /// Leave out internal topics, such as __consumer_offsets
    #[arg(long)]
    exclude_internal: bool,
    #[command(flatten)]
    filter: DescribeFilter,
}

const NOT_CREATE: [&str; 4] = ["list", "describe", "alter", "delete"];

const COLLISION_WARNING: &str = "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore \
     ('_') could collide. To avoid issues it is best to use either, but not both.\n";

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    run_tool(arguments, console, async |flags: TopicsFlags, console: &mut Console| {
        let cluster = Box::pin(flags.connection.connect(world, console)).await?;
        let result = Box::pin(flags.execute(&cluster, console)).await;
        if let Err(error) = &result
            && error.exit != Exit::Usage
        {
            let message = error.message.lines().next().unwrap_or_default();
            console.print(&format!("Error while executing topic command : {message}\n"));
        }
        result
    })
}

impl TopicsFlags {
    async fn execute(&self, cluster: &KafkaCluster, console: &mut Console) -> Result<(), CliError> {
        let pattern = self.topic.as_deref();
        if self.create {
            return self.create_topic(pattern.unwrap_or_default(), cluster, console).await;
        }
        if self.alter && self.partitions.is_none() {
            let message = "--alter requires --partitions";
            return Err(CliError::usage(message).with_hint("use kafka-configs to change settings"));
        }
        let metadata = fetch_metadata(cluster, None).await?;
        let names = select_topics(&metadata, pattern, self.exclude_internal)?;
        if self.list {
            console.print(&(names.iter().map(Text::as_str).collect::<Vec<_>>().join("\n") + "\n"));
            return Ok(());
        }
        match pattern {
            Some(pattern) if names.is_empty() && !self.if_exists => {
                let message = format!("Topic '{pattern}' does not exist as expected");
                Err(CliError::failed(message).with_hint("run `kafka-topics --list`"))
            }
            _ if names.is_empty() => Ok(()),
            _ if self.describe => topic_description::print(cluster, &metadata, &names, &self.filter, console).await,
            _ if self.alter => self.add_partitions(cluster, &metadata, &names).await,
            _ => delete_topics(cluster, names).await,
        }
    }

    async fn create_topic(&self, name: &str, cluster: &KafkaCluster, console: &mut Console) -> Result<(), CliError> {
        if self.replica_assignment.is_some() && self.partitions.is_some() {
            return Err(CliError::usage("--create takes either --partitions or --replica-assignment"));
        }
        let assignment = |(partition_index, broker_ids): (i32, Vec<i32>)| CreatableReplicaAssignment {
            partition_index,
            broker_ids,
            ..Default::default()
        };
        let config = |(name, value): &(String, String)| CreatableTopicConfig {
            name: Text::from(name.as_str()),
            value: Some(Text::from(value.trim())),
            ..Default::default()
        };
        let topic = CreatableTopic {
            name: Text::from(name),
            num_partitions: self.partitions.unwrap_or(-1),
            replication_factor: self.replication_factor.unwrap_or(-1),
            assignments: (0..).zip(self.assignment()?.unwrap_or_default()).map(assignment).collect(),
            configs: self.config.iter().map(config).collect(),
            ..Default::default()
        };
        if name.contains(['.', '_']) {
            console.print(COLLISION_WARNING);
        }
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: REQUEST_TIMEOUT_MS, ..Default::default() };
        for result in cluster.call(&request, REQUEST_TIMEOUT).await?.topics {
            if !(self.if_not_exists && result.error_code == ErrorCode::TopicAlreadyExists) {
                check(result.error_code, result.error_message.as_deref())?;
                console.print(&format!("Created topic {name}.\n"));
            }
        }
        Ok(())
    }

    async fn add_partitions(
        &self,
        cluster: &KafkaCluster,
        metadata: &MetadataResponse,
        names: &[Text],
    ) -> Result<(), CliError> {
        let assignment = self.assignment()?;
        let replicas = |ids: &Vec<i32>| CreatePartitionsAssignment { broker_ids: ids.clone(), ..Default::default() };
        let topic = |name: &Text| {
            // `--replica-assignment` lists all partitions, but the request lists only the new ones.
            let found = metadata.topics.iter().find(|topic| topic.name.as_ref() == Some(name));
            let existing = found.map_or(0, |topic| topic.partitions.len());
            CreatePartitionsTopic {
                name: name.clone(),
                count: self.partitions.unwrap_or_default(),
                assignments: assignment.as_ref().map(|all| all.iter().skip(existing).map(replicas).collect()),
                ..Default::default()
            }
        };
        let topics = names.iter().map(topic).collect();
        let request = CreatePartitionsRequest { topics, timeout_ms: REQUEST_TIMEOUT_MS, ..Default::default() };
        let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
        response.results.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
    }

    /// Parses `--replica-assignment` into the brokers of each partition.
    fn assignment(&self) -> Result<Option<Vec<Vec<i32>>>, CliError> {
        let Some(text) = &self.replica_assignment else { return Ok(None) };
        let brokers = |list: &str| list.split(':').map(|id| id.trim().parse().ok()).collect::<Option<Vec<i32>>>();
        let partitions = text.split(',').map(brokers).collect::<Option<Vec<_>>>();
        partitions.map(Some).ok_or_else(|| CliError::usage("--replica-assignment takes broker ids, such as 1:2,2:3"))
    }
}

/// Returns the sorted names of the topics that match all of `pattern`, in which a comma separates alternatives.
pub(super) fn select_topics(
    metadata: &MetadataResponse,
    pattern: Option<&str>,
    exclude_internal: bool,
) -> Result<Vec<Text>, CliError> {
    let alternatives = pattern.unwrap_or(".*").replace(',', "|").replace(' ', "");
    let anchored = format!("^(?:{})$", alternatives.trim_matches(['"', '\'']));
    let regex = RegexBuilder::new(&anchored).unicode(false).build();
    let regex =
        regex.map_err(|error| CliError::usage(format!("--topic is not a valid regular expression: {error}")))?;
    let topics = metadata.topics.iter().filter(|topic| !(exclude_internal && topic.is_internal));
    let mut names: Vec<Text> = topics.filter_map(|topic| topic.name.clone()).collect();
    names.retain(|name| regex.is_match(name.as_bytes()));
    names.sort();
    Ok(names)
}

async fn delete_topics(cluster: &KafkaCluster, names: Vec<Text>) -> Result<(), CliError> {
    let topics = names.iter().map(|name| DeleteTopicState { name: Some(name.clone()), ..Default::default() }).collect();
    let request =
        DeleteTopicsRequest { topics, topic_names: names, timeout_ms: REQUEST_TIMEOUT_MS, ..Default::default() };
    let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
    response.responses.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
}
