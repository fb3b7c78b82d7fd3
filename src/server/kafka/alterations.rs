//! Changes of configuration, shared by AlterConfigs and IncrementalAlterConfigs: resources, and what became of each.
//!
//! A topic or a group is given by its name, a broker by its id, and all brokers by an empty name. A group need not
//! exist: what is set for it applies once it does. Any broker takes a change; the active controller validates it
//! against the table of keys and writes it to the metadata log. Only a log level stays here (`loggers.rs`).
//!
//! Answers per resource: INVALID_REQUEST to one that is named twice, to an invalid name, and to what a broker cannot be
//! set to; INVALID_CONFIG to what a topic or a group cannot be set to; UNKNOWN_TOPIC_OR_PARTITION,
//! BROKER_ID_NOT_REGISTERED; REQUEST_TIMED_OUT when no controller is active.
//! Absent on purpose: client metrics, whose configuration is not stored.

use super::access::Resource;
use super::declined::{self, Declined, told};
use super::loggers;
use super::repeated::repeated;
use super::request_context::RequestContext;
use super::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, word};
use crate::base::ids::NodeId;
use crate::base::limits::KAFKA_ALTER_PATIENCE_MS;
use crate::controller::{AlterConfigs, Command, ConfigAlteration, ConfigOperation, ConfigTarget, Reply};
use crate::wire::{ErrorCode, Text};

/// The changes that a request wants for one resource.
pub struct Alteration {
    pub resource_type: i8,
    pub resource_name: Text,
    pub operations: Result<Vec<(String, ConfigOperation)>, Declined>,
    /// Whether keys that are not named are reset to their defaults.
    pub replaces: bool,
}

/// The result for one resource, with the fields that both responses have.
pub struct Altered {
    pub error_code: ErrorCode,
    pub error_message: Option<Text>,
    pub resource_type: i8,
    pub resource_name: Text,
}

/// Has the active controller decide on changes. The results are in the order of the resources.
pub async fn alter(
    context: &RequestContext,
    wanted: Vec<Alteration>,
    validate_only: bool,
) -> impl Iterator<Item = Altered> {
    let outcomes = outcomes(context, &wanted, validate_only).await;
    wanted.into_iter().zip(outcomes).map(|(Alteration { resource_type, resource_name, .. }, outcome)| {
        let (error_code, error_message) = told(outcome);
        Altered { error_code, error_message, resource_type, resource_name }
    })
}

async fn outcomes(context: &RequestContext, wanted: &[Alteration], validate_only: bool) -> Vec<Result<(), Declined>> {
    let name = |one: &Alteration| (one.resource_type, one.resource_name.clone());
    let again = repeated(wanted.iter().map(name));
    let once = |one: &Alteration| match again.contains(&name(one)) {
        true => Err(invalid("Each resource must appear at most once.")),
        false => Ok(()),
    };
    let stored = wanted.iter().filter(|one| one.resource_type != BROKER_LOGGER);
    let parsed = stored.map(|one| once(one).and_then(|()| parse(one))).collect();
    let mut submitted = submit(context, parsed, validate_only).await.into_iter();
    let outcome = |one: &Alteration| match one.resource_type {
        BROKER_LOGGER => once(one).and_then(|()| loggers::alter(context, one, validate_only)),
        _ => submitted.next().expect("each change that was submitted has an outcome"),
    };
    wanted.iter().map(outcome).collect()
}

async fn submit(
    context: &RequestContext,
    parsed: Vec<Result<ConfigAlteration, Declined>>,
    validate_only: bool,
) -> Vec<Result<(), Declined>> {
    let (parsed, authorized) = context.authorize(parsed, resource);
    let resources: Vec<ConfigAlteration> = parsed.iter().flatten().cloned().collect();
    let decided = if resources.is_empty() {
        Ok(Vec::new())
    } else {
        let command = Command::AlterConfigs(AlterConfigs { resources, validate_only });
        match context.submit(&command, authorized, KAFKA_ALTER_PATIENCE_MS).await {
            Ok(Reply::AlteredConfigs(altered)) => Ok(altered),
            Ok(other) => unreachable!("AlterConfigs is not answered by {other:?}"),
            Err(declined) => Err(declined),
        }
    };
    let altered = declined::outcomes(parsed, decided);
    altered.map(|altered| altered.and_then(|it| it.outcome.map_err(|refused| Declined::from(&refused)))).collect()
}

/// The resource that the client must be allowed to configure for this change.
fn resource(alteration: &ConfigAlteration) -> Resource<'_> {
    match &alteration.target {
        ConfigTarget::Topic(name) => Resource::Topic(name),
        ConfigTarget::Group(name) => Resource::Group(name),
        ConfigTarget::Cluster | ConfigTarget::Node(_) => Resource::Cluster,
    }
}

fn parse(wanted: &Alteration) -> Result<ConfigAlteration, Declined> {
    let target = target(wanted.resource_type, &wanted.resource_name)?;
    Ok(ConfigAlteration { target, operations: wanted.operations.clone()?, replaces: wanted.replaces })
}

fn target(resource_type: i8, name: &Text) -> Result<ConfigTarget, Declined> {
    match resource_type {
        TOPIC if name.is_empty() => Err(invalid("Default topic resources are not allowed.")),
        TOPIC => Ok(ConfigTarget::Topic(name.to_string())),
        BROKER if name.is_empty() => Ok(ConfigTarget::Cluster),
        BROKER => {
            let number =
                name.parse::<i32>().map_err(|_| invalid(format!("Node id must be an integer, but it is: {name}")))?;
            Ok(ConfigTarget::Node(NodeId(number)))
        }
        GROUP if name.is_empty() => Err(invalid("Default group resources are not allowed.")),
        GROUP => Ok(ConfigTarget::Group(name.to_string())),
        CLIENT_METRICS => {
            Err(invalid(format!("{} {name:?} has no configuration that can be changed", word(CLIENT_METRICS))))
        }
        other => Err(invalid(format!("Unknown resource type {other}"))),
    }
}

pub fn invalid(why: impl Into<Text>) -> Declined {
    Declined::new(ErrorCode::InvalidRequest, why)
}

/// The error, with Kafka's message, for an operation that needs a value and has none.
pub fn without_value(name: &Text) -> Declined {
    invalid(format!("Null value not supported for : {name}"))
}
