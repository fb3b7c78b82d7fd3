//! `kafka-configs`: describes and changes the settings of topics, brokers, broker loggers and groups.

use std::path::PathBuf;

use clap::{ArgGroup, Parser};

use super::command::run_tool;
use super::connection::{ConnectionArgs, REQUEST_TIMEOUT, check, fetch_metadata, read_properties};
use super::java_format::{DEFAULT_CAPACITY, sort_like_hash_map, string_hash};
use super::properties::parse_settings;
use super::topics::select_topics;
use super::user_configs;
use crate::base::World;
use crate::base::ids::NodeId;
use crate::cli_core::console::{Console, Exit, printable};
use crate::cli_core::error::CliError;
use crate::client::{Coordinator, KafkaCluster};
use crate::kafka_wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult as Setting, DescribeConfigsSynonym,
};
use crate::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use crate::kafka_wire::{ErrorCode, Request, Text};

/// Describe and change the settings of topics, brokers, broker loggers and groups
#[derive(Parser)]
#[command(
    name = "kafka-configs",
    after_help = "\
For quotas and SCRAM credentials, run `kafka-configs --entity-type users --help`.

Examples:
  kafka-configs --bootstrap-server localhost:9092 --entity-type topics --entity-name orders --describe
  kafka-configs --bootstrap-server localhost:9092 --topic orders --alter --add-config retention.ms=3600000"
)]
#[command(group = ArgGroup::new("action").required(true), group = ArgGroup::new("entity").required(true))]
#[command(group = ArgGroup::new("changes").multiple(true))]
struct ConfigsFlags {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Show the settings that were changed at runtime
    #[arg(long, group = "action", conflicts_with = "changes")]
    describe: bool,
    /// Change settings
    #[arg(long, group = "action", requires = "changes")]
    alter: bool,
    /// Describe all settings, including the defaults
    #[arg(long, conflicts_with = "alter")]
    all: bool,
    /// Kind of entity: topics, brokers, broker-loggers or groups
    #[arg(long, group = "entity", value_name = "TYPE", value_parser = parse_entity_type)]
    entity_type: Option<EntityType>,
    /// Name of the topic or group, or id of the broker [default: describe all topics or brokers]
    #[arg(long, value_name = "NAME", conflicts_with_all = SHORTHANDS)]
    entity_name: Option<String>,
    /// Select the defaults of all brokers
    #[arg(long, conflicts_with = "entity_name", conflicts_with_all = SHORTHANDS)]
    entity_default: bool,
    /// Short for --entity-type topics --entity-name NAME
    #[arg(long, group = "entity", value_name = "NAME")]
    topic: Option<String>,
    /// Short for --entity-type brokers --entity-name ID
    #[arg(long, group = "entity", value_name = "ID")]
    broker: Option<String>,
    /// Short for --entity-type brokers --entity-default
    #[arg(long, group = "entity")]
    broker_defaults: bool,
    /// Short for --entity-type broker-loggers --entity-name ID
    #[arg(long, group = "entity", value_name = "ID")]
    broker_logger: Option<String>,
    /// Short for --entity-type groups --entity-name NAME
    #[arg(long, group = "entity", value_name = "NAME")]
    group: Option<String>,
    /// Settings to set; put a list in brackets, as in `cleanup.policy=[compact,delete]`
    #[arg(long, group = "changes", value_name = "KEY=VALUE,…", num_args = 1.., action = clap::ArgAction::Set)]
    add_config: Vec<String>,
    /// Properties file with settings to set
    #[arg(long, group = "changes", value_name = "FILE", conflicts_with = "add_config")]
    add_config_file: Option<PathBuf>,
    /// Settings to return to their defaults
    #[arg(long, group = "changes", value_name = "KEY,…", value_delimiter = ',', num_args = 1..)]
    delete_config: Vec<String>,
}

const SHORTHANDS: [&str; 5] = ["topic", "broker", "broker_defaults", "broker_logger", "group"];

/// A kind of entity, with its numbers in the Kafka protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
struct EntityType {
    name: &'static str,
    resource_type: i8,
    /// The `config_source` of the settings that belong to an entity of this kind.
    source: i8,
}

pub(super) const TOPIC_RESOURCE: i8 = 2;
const TOPIC: EntityType = EntityType { name: "topic", resource_type: TOPIC_RESOURCE, source: 1 };
const BROKER: EntityType = EntityType { name: "broker", resource_type: 4, source: 2 };
const BROKER_LOGGER: EntityType = EntityType { name: "broker-logger", resource_type: 8, source: 6 };
const GROUP: EntityType = EntityType { name: "group", resource_type: 32, source: 8 };

const BROKER_DEFAULTS_SOURCE: i8 = 3;
pub(super) const DEFAULT_SOURCE: i8 = 5;
/// The name of each `config_source`, by its number.
const SOURCE_NAMES: [&str; 9] = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
];

const SET_OPERATION: i8 = 0;
const DELETE_OPERATION: i8 = 1;

fn parse_entity_type(text: &str) -> Result<EntityType, &'static str> {
    let found = [TOPIC, BROKER, BROKER_LOGGER, GROUP].into_iter().find(|it| text.strip_suffix('s') == Some(it.name));
    found.ok_or("expected topics, brokers, broker-loggers, groups, users, clients or ips")
}

/// A topic, broker or group. A broker with an empty name stands for the defaults of all brokers.
struct Entity {
    kind: EntityType,
    name: Text,
}

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    if user_configs::is_selected(arguments) {
        return user_configs::run(arguments, world, console);
    }
    run_tool(arguments, console, async |flags: ConfigsFlags, console: &mut Console| {
        let (kind, name) = flags.entity()?;
        let changes = flags.changes(world)?;
        let cluster = Box::pin(flags.connection.connect(world, console)).await?;
        cluster.refresh(&[]).await?;
        let names = match name {
            Some(name) => vec![Text::from(name)],
            None => Box::pin(list_entities(&cluster, kind)).await?,
        };
        for entity in names.into_iter().map(|name| Entity { kind, name }) {
            console.print(&match flags.alter {
                true => Box::pin(entity.alter(&cluster, changes.clone())).await?,
                false => Box::pin(entity.describe(&cluster, flags.all)).await?,
            });
        }
        Ok(())
    })
}

impl ConfigsFlags {
    /// Returns the selected kind of entity, and its name unless all entities of that kind are to be described.
    fn entity(&self) -> Result<(EntityType, Option<&str>), CliError> {
        let shorthands =
            [(TOPIC, &self.topic), (BROKER, &self.broker), (BROKER_LOGGER, &self.broker_logger), (GROUP, &self.group)];
        let shorthand = shorthands.into_iter().find(|(_, name)| name.is_some());
        let (kind, name) = shorthand.unwrap_or((self.entity_type.unwrap_or(BROKER), &self.entity_name));
        let is_default = self.entity_default || self.broker_defaults;
        match name.as_deref() {
            None if is_default && kind == BROKER => Ok((kind, Some(""))),
            None if is_default => Err(CliError::usage("--entity-default requires --entity-type brokers")),
            None if self.describe && [TOPIC, BROKER].contains(&kind) => Ok((kind, None)),
            None | Some("") => Err(CliError::usage(format!("--entity-name must name a {}", kind.name))),
            Some(id) if [BROKER, BROKER_LOGGER].contains(&kind) && id.parse::<i32>().is_err() => {
                Err(CliError::usage(format!("{id:?} is not a broker id")))
            }
            name => Ok((kind, name)),
        }
    }

    fn changes(&self, world: &World) -> Result<Vec<AlterableConfig>, CliError> {
        let added = match &self.add_config_file {
            Some(path) => read_properties(path, world)?,
            // The shell splits `key = value` into three arguments.
            None => parse_settings(&self.add_config.join(" "))?,
        };
        let change = |name: &str, config_operation, value: Option<&str>| AlterableConfig {
            name: Text::from(name.trim()),
            config_operation,
            value: value.map(Text::from),
            ..Default::default()
        };
        // Some tutorials repeat the value, as in `--delete-config key = 2`.
        let keys = match self.delete_config.as_slice() {
            [key, equals, _] if equals == "=" => std::slice::from_ref(key),
            keys => keys,
        };
        let deleted = keys.iter().map(|name| change(name, DELETE_OPERATION, None));
        Ok(deleted.chain(added.iter().map(|(name, value)| change(name, SET_OPERATION, Some(value)))).collect())
    }
}

async fn list_entities(cluster: &KafkaCluster, kind: EntityType) -> Result<Vec<Text>, CliError> {
    if kind == BROKER {
        let ids = cluster.brokers().into_keys().map(|id| Text::from(id.0.to_string()));
        return Ok(ids.chain([Text::default()]).collect());
    }
    let mut names = select_topics(&fetch_metadata(cluster, None).await?, None, false)?;
    sort_like_hash_map(&mut names, DEFAULT_CAPACITY, |name| string_hash(name));
    Ok(names)
}

/// Builds the request for all settings of some entities.
pub(super) fn describe_request(resource_type: i8, names: &[Text]) -> DescribeConfigsRequest {
    let resource = |name: &Text| DescribeConfigsResource {
        resource_type,
        resource_name: name.clone(),
        configuration_keys: None,
        ..Default::default()
    };
    DescribeConfigsRequest { resources: names.iter().map(resource).collect(), ..Default::default() }
}

impl Entity {
    /// Returns the broker that must handle the requests for this entity, unless any broker can.
    fn broker(&self) -> Option<NodeId> {
        self.name.parse().ok().filter(|_| [BROKER, BROKER_LOGGER].contains(&self.kind)).map(NodeId)
    }

    async fn call<R: Request>(&self, cluster: &KafkaCluster, request: &R) -> Result<R::Response, CliError> {
        match self.broker() {
            Some(id) if !cluster.brokers().contains_key(&id) => {
                Err(CliError::failed(format!("broker {id} is not running")).with_hint("run `dohle node list`"))
            }
            Some(id) => Ok(cluster.dial(id).await?.call(request, REQUEST_TIMEOUT).await?),
            None => Ok(cluster.call(request, REQUEST_TIMEOUT).await?),
        }
    }

    async fn alter(&self, cluster: &KafkaCluster, configs: Vec<AlterableConfig>) -> Result<String, CliError> {
        let resource_type = self.kind.resource_type;
        let resource_name = self.name.clone();
        let resources = vec![AlterConfigsResource { resource_type, resource_name, configs, ..Default::default() }];
        let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
        for result in self.call(cluster, &request).await?.responses {
            check(result.error_code, result.error_message.as_deref())?;
        }
        Ok(match self.name.as_str() {
            "" => "Completed updating default config for brokers in the cluster.\n".to_owned(),
            name => format!("Completed updating config for {} {name}.\n", self.kind.name),
        })
    }

    async fn describe(&self, cluster: &KafkaCluster, all: bool) -> Result<String, CliError> {
        let Self { kind, name } = self;
        let missing = format!("The {} '{name}' doesn't exist and doesn't have dynamic config.\n", kind.name);
        if self.broker().is_some_and(|id| !cluster.brokers().contains_key(&id)) {
            return Ok(missing);
        }
        let mut request = describe_request(kind.resource_type, std::slice::from_ref(name));
        request.include_synonyms = true;
        let mut settings = Vec::new();
        for result in self.call(cluster, &request).await?.results {
            if result.error_code == ErrorCode::UnknownTopicOrPartition {
                return Ok(missing);
            }
            check(result.error_code, result.error_message.as_deref())?;
            settings.extend(result.configs);
        }
        let source = if name.is_empty() { BROKER_DEFAULTS_SOURCE } else { kind.source };
        settings.retain(|setting| all || setting.config_source == source);
        if *kind == GROUP
            && settings.is_empty()
            && !cluster.with_all_coordinators(REQUEST_TIMEOUT, Coordinator::group_ids).await?.contains(name)
        {
            return Ok(missing);
        }
        settings.sort_by(|a, b| a.name.cmp(&b.name));
        let title = match name.as_str() {
            "" => "Default configs for brokers in the cluster are:\n".to_owned(),
            _ => format!("{} configs for {} {name} are:\n", if all { "All" } else { "Dynamic" }, kind.name),
        };
        Ok(title + &settings.iter().map(format_setting).collect::<String>())
    }
}

fn format_setting(setting: &Setting) -> String {
    let value = |value: &Option<Text>| printable(value.as_deref().unwrap_or("null"));
    let synonym = |synonym: &DescribeConfigsSynonym| {
        let source = SOURCE_NAMES.get(synonym.source as usize).unwrap_or(&SOURCE_NAMES[0]);
        format!("{source}:{}={}", synonym.name, value(&synonym.value))
    };
    let synonyms = setting.synonyms.iter().map(synonym).collect::<Vec<_>>().join(", ");
    let Setting { name, is_sensitive, .. } = setting;
    format!("  {name}={} sensitive={is_sensitive} synonyms={{{synonyms}}}\n", value(&setting.value))
}
