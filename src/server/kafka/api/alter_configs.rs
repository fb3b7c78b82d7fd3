//! AlterConfigs (33), versions 0-2, and IncrementalAlterConfigs (44), versions 0-1.
//!
//! AlterConfigs replaces a resource's entire configuration, deleting the keys that are omitted. IncrementalAlterConfigs
//! sets or deletes individual keys, and appends to or subtracts from lists. Java clients use only the latter.
//!
//! Topics and groups are identified by name, a broker by its id, and all brokers by an empty name. A group's settings
//! can be changed before the group exists. Any broker accepts a change; the active controller validates it against the
//! table of keys and appends it to the metadata log. Only the broker that a change names can set its log level
//! (`loggers.rs`) or reload its certificates (`tls_stores.rs`). Client metrics configuration is not supported.
//!
//! Errors (per resource, which is then left unchanged):
//! - INVALID_REQUEST for a duplicate resource, a missing value, or an invalid name, operation or broker setting.
//! - INVALID_CONFIG for an invalid topic or group setting, or an append to a key that is not a list.
//! - INVALID_CONFIG for a new `ssl.*` value on a broker that uses TLS, or a store that cannot be reloaded.
//! - TOPIC_AUTHORIZATION_FAILED if the client sets a group's dead-letter topic or turns on the copying of records, but
//!   may not write to that topic.
//! - UNKNOWN_TOPIC_OR_PARTITION, BROKER_ID_NOT_REGISTERED.
//! - REQUEST_TIMED_OUT if no controller is active, or if reading a store takes too long.

use std::rc::Rc;

use crate::base::ids::NodeId;
use crate::base::quote::excerpt;
use crate::controller::{AlterConfigs, Command, ConfigAlteration, ConfigOperation, ConfigTarget, Reply};
use crate::kafka_wire::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse,
};
use crate::kafka_wire::messages::incremental_alter_configs::{
    self as incremental, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::configs::{
    ConfigScope, DEAD_LETTER_COPIER, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DEAD_LETTER_WRITER, is_delegation_key,
};
use crate::server::kafka::auth::{Authorized, Operation, Permission, Resource};
use crate::server::kafka::configs::loggers;
use crate::server::kafka::configs::lookup::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, type_name};
use crate::server::kafka::configs::tls_stores::StoreReload;
use crate::server::kafka::limits::ALTER_CONFIGS_TIMEOUT;
use crate::server::kafka::request::api_error;
use crate::server::kafka::request::api_error::{ApiError, error_fields};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;

// The operation codes of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The permission needed to alter a topic's settings. Group settings need the same permission on the group, and broker
/// settings need it on the cluster.
pub(crate) const NEEDS: Permission = Permission::topic(Operation::AlterConfigs);

pub(crate) async fn handle(context: Rc<RequestContext>, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let changes = request.resources.into_iter().map(|resource| Alteration {
        operations: resource.configs.iter().map(|it| parse_operation(&it.name, SET, it.value.as_deref())).collect(),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        replaces: true,
    });
    let responses = alter(&context, changes.collect(), request.validate_only).await;
    AlterConfigsResponse { responses, ..Default::default() }
}

pub(crate) async fn handle_incremental(
    context: Rc<RequestContext>,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let operation =
        |it: &incremental::AlterableConfig| parse_operation(&it.name, it.config_operation, it.value.as_deref());
    let changes = request.resources.into_iter().map(|resource| Alteration {
        operations: resource.configs.iter().map(operation).collect(),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        replaces: false,
    });
    let altered = alter(&context, changes.collect(), request.validate_only).await;
    let responses = altered.into_iter().map(|altered| incremental::AlterConfigsResourceResponse {
        error_code: altered.error_code,
        error_message: altered.error_message,
        resource_type: altered.resource_type,
        resource_name: altered.resource_name,
        ..Default::default()
    });
    IncrementalAlterConfigsResponse { responses: responses.collect(), ..Default::default() }
}

fn parse_operation(name: &Text, code: i8, value: Option<&str>) -> Result<(String, ConfigOperation), ApiError> {
    let required =
        || value.map(str::to_owned).ok_or_else(|| invalid(format!("Null value not supported for : {}", excerpt(name))));
    let operation = match code {
        SET => ConfigOperation::Set(required()?),
        DELETE => ConfigOperation::Delete,
        APPEND => ConfigOperation::Append(required()?),
        SUBTRACT => ConfigOperation::Subtract(required()?),
        other => return Err(invalid(format!("unknown configuration operation {other}"))),
    };
    Ok((name.to_string(), operation))
}

/// The requested configuration changes for one resource.
pub(crate) struct Alteration {
    pub resource_type: i8,
    pub resource_name: Text,
    pub operations: Result<Vec<(String, ConfigOperation)>, ApiError>,
    /// Whether keys that the request omits are reset to their defaults.
    pub replaces: bool,
}

/// Submits configuration changes to the active controller, and returns the results in request order.
async fn alter(
    context: &RequestContext,
    changes: Vec<Alteration>,
    validate_only: bool,
) -> Vec<AlterConfigsResourceResponse> {
    let outcomes = apply_changes(context, &changes, validate_only).await;
    let responses = changes.into_iter().zip(outcomes).map(|(change, outcome)| {
        let Alteration { resource_type, resource_name, .. } = change;
        let (error_code, error_message) = error_fields(outcome);
        AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name, ..Default::default() }
    });
    responses.collect()
}

async fn apply_changes(
    context: &RequestContext,
    changes: &[Alteration],
    validate_only: bool,
) -> Vec<Result<(), ApiError>> {
    let name = |change: &Alteration| (change.resource_type, change.resource_name.clone());
    let duplicates = find_duplicates(changes.iter().map(name));
    let check_unique = |change: &Alteration| match duplicates.contains(&name(change)) {
        true => Err(invalid("Each resource must appear at most once.")),
        false => Ok(()),
    };
    let stored = changes.iter().filter(|change| change.resource_type != BROKER_LOGGER);
    let parsed = stored.map(|change| check_unique(change).and_then(|()| parse(context, change))).collect();
    let mut submitted = submit(context, parsed, validate_only).await.into_iter();
    let outcome = |change: &Alteration| match change.resource_type {
        BROKER_LOGGER => check_unique(change).and_then(|()| loggers::alter(context, change, validate_only)),
        _ => submitted.next().expect("each submitted change should have an outcome"),
    };
    changes.iter().map(outcome).collect()
}

async fn submit(
    context: &RequestContext,
    parsed: Vec<Result<ConfigAlteration, ApiError>>,
    validate_only: bool,
) -> Vec<Result<(), ApiError>> {
    let (parsed, authorized) = context.authorize(parsed, resource);
    let mut parsed: Vec<_> =
        parsed.into_iter().map(|alteration| record_dead_letter_writer(context, alteration?)).collect();

    // A change that fails must have no effect. Stores are therefore checked before the controller gets the rest of the
    // change, and reloaded only after it has accepted the rest and confirmed that the client's ACLs are current.
    let this_broker = ConfigTarget::Node(context.listener_context().node());
    let own_index = parsed.iter().position(|it| it.as_ref().is_ok_and(|alteration| alteration.target == this_broker));
    let mut reload = StoreReload::default();
    if let Some(index) = own_index
        && let Ok(alteration) = &mut parsed[index]
    {
        reload = StoreReload::extract(context.listener_context(), &mut alteration.operations);
        if let Err(error) = reload.check().await {
            parsed[index] = Err(error);
        }
    }

    let resources: Vec<ConfigAlteration> = parsed.iter().flatten().cloned().collect();
    let results = if resources.is_empty() {
        Ok(Vec::new())
    } else {
        let command = Command::AlterConfigs(AlterConfigs { resources }).dry_run_if(validate_only);
        match context.submit(&command, authorized, ALTER_CONFIGS_TIMEOUT).await {
            Ok(Reply::AlteredConfigs(altered)) => Ok(altered),
            Ok(other) => unreachable!("unexpected reply to AlterConfigs: {other:?}"),
            Err(error) => Err(error),
        }
    };
    let altered = api_error::merge_results(parsed, results);
    let mut outcomes: Vec<Result<(), ApiError>> = altered
        .map(|altered| altered.and_then(|it| it.outcome.map_err(|rejection| ApiError::from(&rejection))))
        .collect();
    if let Some(index) = own_index
        && !validate_only
        && outcomes[index].is_ok()
    {
        outcomes[index] = reload.apply().await;
    }
    outcomes
}

/// If a change sets a group's dead-letter topic or turns on the copying of records, checks that the client may write to
/// the topic that the group will have, and records the client in the same change.
///
/// Only setting the topic makes the client the writer, whose permissions and quota the brokers use. Otherwise, an
/// operator who turns off copying would lend its permissions to a topic that someone else chose.
///
/// Another request may change the topic before this change is applied. That is safe, because the brokers check the
/// recorded clients against the actual topic before each write.
fn record_dead_letter_writer(
    context: &RequestContext,
    mut alteration: ConfigAlteration,
) -> Result<ConfigAlteration, ApiError> {
    let ConfigAlteration { target: ConfigTarget::Group(group), operations, replace_all } = &alteration else {
        return Ok(alteration);
    };
    if let Some((key, _)) = operations.iter().find(|(key, _)| is_delegation_key(key)) {
        return Err(ApiError::new(ErrorCode::InvalidConfig, format!("{key} cannot be changed")));
    }

    // The controller rejects a change that repeats one of these keys, or that treats it as a list.
    let find = |name: &str| operations.iter().find(|(key, _)| key == name).map(|(_, operation)| operation);
    let view = context.view();
    let scope = ConfigScope::Group(group.as_str().into());
    let topic = match find(DEAD_LETTER_TOPIC) {
        Some(ConfigOperation::Set(topic)) => Some(topic.as_str()),
        None if !replace_all => view.configs().value(&scope, DEAD_LETTER_TOPIC),
        _ => None,
    };
    let topic = topic.map(str::trim).filter(|topic| !topic.is_empty());
    let enables_copies = matches!(
        find(DEAD_LETTER_COPIES),
        Some(ConfigOperation::Set(value)) if value.trim().eq_ignore_ascii_case("true")
    );
    if let Some(topic) = topic
        && (enables_copies || find(DEAD_LETTER_TOPIC).is_some())
    {
        authorize_dead_letter_topic(context, topic)?;
    }

    let record_client_if = |is_set: bool| {
        if is_set { ConfigOperation::Set(context.client.encode_delegation(group)) } else { ConfigOperation::Delete }
    };
    let writer = find(DEAD_LETTER_TOPIC).map(|_| record_client_if(topic.is_some()));
    let copier = find(DEAD_LETTER_COPIES).map(|_| record_client_if(enables_copies));
    alteration.operations.extend(writer.map(|operation| (DEAD_LETTER_WRITER.to_owned(), operation)));
    alteration.operations.extend(copier.map(|operation| (DEAD_LETTER_COPIER.to_owned(), operation)));
    Ok(alteration)
}

fn authorize_dead_letter_topic(context: &RequestContext, topic: &str) -> Result<Authorized, ApiError> {
    context.authorize_one_with(Permission::topic(Operation::Write), Resource::Topic(topic)).map_err(|error| {
        let principal = context.client.principal();
        let topic = excerpt(topic);
        ApiError::new(
            error.code,
            format!("{principal} lacks the Write permission on topic {topic}, which receives the dead letters."),
        )
    })
}

/// Returns the resource that the client must be authorized to configure for this change.
fn resource(alteration: &ConfigAlteration) -> Resource<'_> {
    match &alteration.target {
        ConfigTarget::Topic(name) => Resource::Topic(name),
        ConfigTarget::Group(name) => Resource::Group(name),
        ConfigTarget::Cluster | ConfigTarget::Node(_) => Resource::Cluster,
    }
}

fn parse(context: &RequestContext, change: &Alteration) -> Result<ConfigAlteration, ApiError> {
    if change.resource_type == CLIENT_METRICS {
        context.authorize_one(Resource::Cluster)?; // Kafka's error, although Dohle rejects this type for every client
    }
    let target = parse_target(change.resource_type, &change.resource_name)?;
    Ok(ConfigAlteration { target, operations: change.operations.clone()?, replace_all: change.replaces })
}

fn parse_target(resource_type: i8, name: &Text) -> Result<ConfigTarget, ApiError> {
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
            Err(invalid(format!("the configuration of {} {name:?} cannot be changed", type_name(CLIENT_METRICS))))
        }
        other => Err(invalid(format!("Unknown resource type {other}"))),
    }
}

pub(crate) fn invalid(message: impl Into<Text>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}
