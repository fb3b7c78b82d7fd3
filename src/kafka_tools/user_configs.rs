//! `kafka-configs` for users, clients and IP addresses: describes and changes quotas and SCRAM credentials.

use std::collections::BTreeMap;

use clap::{ArgAction, ArgGroup, Parser};

use super::command::run_tool;
use super::connection::{ConnectionArgs, REQUEST_TIMEOUT, check};
use super::java_format::{sort_like_hash_map, string_hash};
use super::properties::parse_settings;
use crate::base::World;
use crate::cli_core::console::{Console, Exit, printable};
use crate::cli_core::error::CliError;
use crate::client::KafkaCluster;
use crate::kafka_wire::messages::alter_client_quotas::{self as alter, AlterClientQuotasRequest, OpData};
use crate::kafka_wire::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use crate::kafka_wire::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, EntityData, EntryData, ValueData,
};
use crate::kafka_wire::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, UserName,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::limits::SCRAM_ITERATIONS_RANGE;
use crate::metadata::quotas::QuotaEntity;
use crate::metadata::users::ScramMechanism;
use crate::security::scram;

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// Describe and change the quotas of users, clients and IP addresses, and the SCRAM credentials of users
#[derive(Parser)]
#[command(
    name = "kafka-configs",
    after_help = "\
Examples:
  kafka-configs --bootstrap-server localhost:9092 --entity-type users --describe
  kafka-configs --bootstrap-server localhost:9092 --user alice --alter --add-config producer_byte_rate=1048576
  kafka-configs --bootstrap-server localhost:9092 --user alice --alter --add-config 'SCRAM-SHA-512=[password=secret]'"
)]
#[command(group = ArgGroup::new("action").required(true), group = ArgGroup::new("changes").multiple(true))]
struct Flags {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Show the quotas and the SCRAM mechanisms
    #[arg(long, group = "action", conflicts_with = "changes")]
    describe: bool,
    /// Change quotas or SCRAM credentials
    #[arg(long, group = "action", requires = "changes")]
    alter: bool,
    /// Kind of entity; give users and clients to select the clients of a user
    #[arg(long, value_name = "TYPE", value_parser = ["users", "clients", "ips"])]
    entity_type: Vec<String>,
    /// Name of the user or client, or the address, in the order of --entity-type
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    entity_name: Vec<String>,
    /// Select the defaults instead of a name
    #[arg(long, action = ArgAction::Count)]
    entity_default: u8,
    /// Short for --entity-type users --entity-name NAME
    #[arg(long, value_name = "NAME", value_parser = parse_name, conflicts_with = "entity_type")]
    user: Option<String>,
    /// Short for --entity-type clients --entity-name NAME
    #[arg(long, value_name = "NAME", value_parser = parse_name, conflicts_with = "entity_type")]
    client: Option<String>,
    /// Short for --entity-type users --entity-default
    #[arg(long, conflicts_with = "entity_type")]
    user_defaults: bool,
    /// Short for --entity-type clients --entity-default
    #[arg(long, conflicts_with = "entity_type")]
    client_defaults: bool,
    /// Short for --entity-type ips --entity-name ADDRESS
    #[arg(long, value_name = "ADDRESS", value_parser = parse_name, conflicts_with = "entity_type")]
    ip: Option<String>,
    /// Short for --entity-type ips --entity-default
    #[arg(long, conflicts_with = "entity_type")]
    ip_defaults: bool,
    /// Quotas or SCRAM credentials to set
    #[arg(long, group = "changes", value_name = "KEY=VALUE,…")]
    add_config: Option<String>,
    /// Quotas or SCRAM mechanisms to remove
    #[arg(long, group = "changes", value_name = "KEY,…", value_delimiter = ',')]
    delete_config: Vec<String>,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err("the name is empty") } else { Ok(text.to_owned()) }
}

/// An entity type and its name. An empty name selects the defaults, and `None` selects all names.
type Selector<'a> = (&'static str, Option<&'a str>);

/// Returns whether the arguments of `kafka-configs` select users, clients or IP addresses.
pub(super) fn is_selected(arguments: &[String]) -> bool {
    let words: Vec<&str> = arguments.iter().flat_map(|argument| argument.splitn(2, '=')).collect();
    let shorthands = ["--user", "--client", "--ip", "--user-defaults", "--client-defaults", "--ip-defaults"];
    words.iter().any(|word| shorthands.contains(word))
        || words.windows(2).any(|pair| matches!(pair, ["--entity-type", "users" | "clients" | "ips"]))
}

pub(super) fn run(arguments: &[String], world: &World, console: &mut Console) -> Exit {
    run_tool(arguments, console, async |flags: Flags, console: &mut Console| {
        let selectors = flags.selectors(arguments)?;
        let added = parse_settings(flags.add_config.as_deref().unwrap_or_default())?;
        let deleted: Vec<&str> = flags.delete_config.iter().map(|key| key.trim()).collect();
        let cluster = Box::pin(flags.connection.connect(world, console)).await?;
        if flags.describe {
            console.print(
                &Box::pin(fetch_quotas(&cluster, &selectors)).await?.into_iter().map(format_quotas).collect::<String>(),
            );
            if let [(QuotaEntity::USER, name)] = selectors[..]
                && name != Some("")
            {
                console.print(&Box::pin(describe_credentials(&cluster, name)).await?);
            }
            return Ok(());
        }
        let mut keys = added.keys().map(String::as_str).chain(deleted.iter().copied());
        match keys.any(|key| find_mechanism(key).is_some()) {
            true => Box::pin(alter_credentials(&cluster, &selectors, &added, &deleted, world)).await?,
            false => Box::pin(alter_quotas(&cluster, &selectors, &added, &deleted)).await?,
        }
        let kind = if selectors[0].0 == QuotaEntity::CLIENT_ID { "client" } else { selectors[0].0 };
        console.print(&match selectors[0].1.unwrap_or_default() {
            "" => format!("Completed updating default config for {kind}s in the cluster.\n"),
            name => format!("Completed updating config for {kind} {}.\n", printable(name)),
        });
        Ok(())
    })
}

impl Flags {
    /// Pairs each entity type with its name. The result has one or two elements.
    fn selectors(&self, arguments: &[String]) -> Result<Vec<Selector<'_>>, CliError> {
        // The parser does not record the order of --entity-name and --entity-default.
        let mut given = self.entity_name.iter().map(String::as_str);
        let mut names = arguments.iter().filter_map(|argument| match argument.split('=').next() {
            Some("--entity-name") => given.next(),
            Some("--entity-default") => Some(""),
            _ => None,
        });
        let to_type = |text: &str| match text {
            "users" => QuotaEntity::USER,
            "ips" => QuotaEntity::IP,
            _ => QuotaEntity::CLIENT_ID,
        };
        let mut selectors: Vec<_> = self.entity_type.iter().map(|text| (to_type(text), names.next())).collect();
        let shorthands = [
            (QuotaEntity::CLIENT_ID, self.client.as_deref()),
            (QuotaEntity::USER, self.user.as_deref()),
            (QuotaEntity::CLIENT_ID, self.client_defaults.then_some("")),
            (QuotaEntity::USER, self.user_defaults.then_some("")),
            (QuotaEntity::IP, self.ip.as_deref()),
            (QuotaEntity::IP, self.ip_defaults.then_some("")),
        ];
        selectors.extend(shorthands.into_iter().filter(|(_, name)| name.is_some()));
        if self.entity_name.len() + usize::from(self.entity_default) > self.entity_type.len() {
            return Err(CliError::usage("each --entity-name or --entity-default needs its own --entity-type"));
        }
        if self.alter && selectors.iter().any(|(_, name)| name.is_none()) {
            return Err(CliError::usage("--alter requires --entity-name or --entity-default for each --entity-type"));
        }
        match selectors[..] {
            [_] => Ok(selectors),
            [(first, _), (second, _)] if first != second && ![first, second].contains(&QuotaEntity::IP) => {
                Ok(selectors)
            }
            _ => Err(CliError::usage("select one user, one client, one of each, or one IP address")),
        }
    }
}

fn find_mechanism(key: &str) -> Option<ScramMechanism> {
    ScramMechanism::VALUES.iter().copied().find(|mechanism| mechanism.name() == key)
}

fn to_wire_name(name: Option<&str>) -> Option<Text> {
    name.filter(|name| !name.is_empty()).map(Text::from)
}

/// Returns the quotas of the selected entities, in the order in which the Java tool prints them.
async fn fetch_quotas(cluster: &KafkaCluster, selectors: &[Selector<'_>]) -> Result<Vec<EntryData>, CliError> {
    let components = selectors.iter().map(|&(kind, name)| ComponentData {
        entity_type: Text::from(kind),
        match_type: name.map_or(MATCH_ANY, |name| if name.is_empty() { MATCH_DEFAULT } else { MATCH_EXACT }),
        r#match: to_wire_name(name),
        ..Default::default()
    });
    let request = DescribeClientQuotasRequest { components: components.collect(), strict: true, ..Default::default() };
    let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
    check(response.error_code, response.error_message.as_deref())?;
    let mut entries = response.entries.unwrap_or_default();
    let hash = |it: &EntityData| string_hash(&it.entity_type) ^ it.entity_name.as_deref().map_or(0, string_hash);
    let capacity = entries.len();
    sort_like_hash_map(&mut entries, capacity, |entry| entry.entity.iter().map(hash).fold(31, u32::wrapping_add));
    Ok(entries)
}

fn format_quotas(mut entry: EntryData) -> String {
    entry.entity.sort_by_key(|part| part.entity_type.as_str() != QuotaEntity::USER);
    let format_part = |part: &EntityData| {
        let kind =
            if part.entity_type.as_str() == QuotaEntity::USER { "user-principal" } else { part.entity_type.as_str() };
        let name = part.entity_name.as_deref();
        name.map_or_else(|| format!("the default {kind}"), |name| format!("{kind} '{}'", printable(name)))
    };
    let capacity = entry.values.len();
    sort_like_hash_map(&mut entry.values, capacity, |quota| string_hash(&quota.key));
    let format_value = |quota: &ValueData| format!("{}={}", quota.key, format_double(quota.value));
    let entity: Vec<_> = entry.entity.iter().map(format_part).collect();
    let values: Vec<_> = entry.values.iter().map(format_value).collect();
    format!("Quota configs for {} are {}\n", entity.join(", "), values.join(", "))
}

/// Formats a number as Java does, such as `1024.0` or `2.0E7`.
fn format_double(value: f64) -> String {
    if value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return format!("{value:?}");
    }
    let text = format!("{value:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

async fn describe_credentials(cluster: &KafkaCluster, name: Option<&str>) -> Result<String, CliError> {
    let users = name.map(|name| vec![UserName { name: Text::from(name), ..Default::default() }]);
    let request = DescribeUserScramCredentialsRequest { users, ..Default::default() };
    let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
    check(response.error_code, response.error_message.as_deref())?;
    let format_info = |info: &CredentialInfo| {
        let mechanism = ScramMechanism::from_code(info.mechanism).map_or("UNKNOWN", |it| it.name());
        format!("{mechanism}=iterations={}", info.iterations)
    };
    let mut lines = Vec::new();
    for result in response.results.iter().filter(|result| result.error_code != ErrorCode::ResourceNotFound) {
        check(result.error_code, result.error_message.as_deref())?;
        let infos = result.credential_infos.iter().map(format_info).collect::<Vec<_>>().join(", ");
        lines.push(format!("SCRAM credential configs for user-principal '{}' are {infos}\n", printable(&result.user)));
    }
    Ok(lines.concat())
}

async fn alter_quotas(
    cluster: &KafkaCluster,
    selectors: &[Selector<'_>],
    added: &BTreeMap<String, String>,
    deleted: &[&str],
) -> Result<(), CliError> {
    let mut ops = Vec::new();
    for (key, value) in added {
        let value = value.parse().map_err(|_| CliError::usage(format!("the value of {key} is not a number")))?;
        ops.push(OpData { key: Text::from(key.as_str()), value, ..Default::default() });
    }
    let current = if deleted.is_empty() { Vec::new() } else { fetch_quotas(cluster, selectors).await? };
    for &key in deleted {
        if !current.iter().flat_map(|entry| &entry.values).any(|quota| quota.key.as_str() == key) {
            return Err(CliError::failed(format!("{key} is not set")).with_hint("list the quotas with --describe"));
        }
        ops.push(OpData { key: Text::from(key), remove: true, ..Default::default() });
    }
    let entity = selectors.iter().map(|&(kind, name)| alter::EntityData {
        entity_type: Text::from(kind),
        entity_name: to_wire_name(name),
        ..Default::default()
    });
    let entries = vec![alter::EntryData { entity: entity.collect(), ops, ..Default::default() }];
    let response = cluster.call(&AlterClientQuotasRequest { entries, ..Default::default() }, REQUEST_TIMEOUT).await?;
    response.entries.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
}

async fn alter_credentials(
    cluster: &KafkaCluster,
    selectors: &[Selector<'_>],
    added: &BTreeMap<String, String>,
    deleted: &[&str],
    world: &World,
) -> Result<(), CliError> {
    let name = match *selectors {
        [(QuotaEntity::USER, Some(name))] if !name.is_empty() => Text::from(name),
        _ => return Err(CliError::usage("SCRAM credentials belong to one named user").with_hint("use --user NAME")),
    };
    let mixed =
        || CliError::usage("quotas and SCRAM credentials cannot be changed together").with_hint("use two commands");
    let mut request = AlterUserScramCredentialsRequest::default();
    for key in deleted {
        let mechanism = find_mechanism(key).ok_or_else(mixed)?.code();
        request.deletions.push(ScramCredentialDeletion { name: name.clone(), mechanism, ..Default::default() });
    }
    for (key, value) in added {
        let mechanism = find_mechanism(key).ok_or_else(mixed)?;
        let (iterations, password) = parse_credential(value).ok_or_else(|| {
            let (min, max) = SCRAM_ITERATIONS_RANGE.into_inner();
            let hint = format!("use {key}=[iterations=N,password=TEXT], where N is between {min} and {max}");
            CliError::usage(format!("invalid credential for {key}")).with_hint(hint)
        })?;
        let mut random = [0; 32];
        world.entropy.fill(&mut random);
        let salt = scram::new_salt(random);
        request.upsertions.push(ScramCredentialUpsertion {
            name: name.clone(),
            mechanism: mechanism.code(),
            iterations: iterations as i32,
            salted_password: scram::salt_password(mechanism, password, &salt, iterations).into(),
            salt: salt.into(),
            ..Default::default()
        });
    }
    let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
    response.results.iter().try_for_each(|result| check(result.error_code, result.error_message.as_deref()))
}

/// Parses `password=TEXT` or `iterations=N,password=TEXT`.
fn parse_credential(text: &str) -> Option<(u32, &str)> {
    let (iterations, rest) = match text.strip_prefix("iterations=").and_then(|rest| rest.split_once(',')) {
        Some((count, rest)) => (count.parse().ok()?, rest),
        None => (scram::DEFAULT_ITERATIONS, text),
    };
    let password = rest.strip_prefix("password=").filter(|password| !password.is_empty())?;
    SCRAM_ITERATIONS_RANGE.contains(&iterations).then_some((iterations, password))
}
