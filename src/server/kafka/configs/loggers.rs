//! Exposes the log level to Kafka's tools as the BROKER_LOGGER resource, with a single logger named `root`.
//!
//! ```text
//! kafka-configs --bootstrap-server localhost:9092 --entity-type broker-loggers --entity-name 1 \
//!     --alter --add-config root=DEBUG
//! ```
//!
//! As in Kafka, the level is not in metadata: only the named broker accepts the request, and a restart resets it.

use tracing::warn;

use super::lookup::ConfigSource;
use crate::controller::ConfigOperation;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::describe_configs::DescribeConfigsResourceResult;
use crate::server::kafka::api::alter_configs::{Alteration, invalid};
use crate::server::kafka::auth::Resource;
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;
use crate::telemetry::LogLevel;

const ROOT: &str = "root";

/// The log4j level names. A level with several names is displayed with the first one.
const LEVELS: [(&str, LogLevel); 6] = [
    ("TRACE", LogLevel::Trace),
    ("DEBUG", LogLevel::Debug),
    ("INFO", LogLevel::Info),
    ("WARN", LogLevel::Warn),
    ("ERROR", LogLevel::Error),
    ("FATAL", LogLevel::Error),
];

/// Returns this broker's logger and its current level.
pub fn describe() -> Option<DescribeConfigsResourceResult> {
    let current = LogLevel::current()?;
    let (name, _) = LEVELS.into_iter().find(|(_, level)| *level == current)?;
    let value = Some(name.into());
    let config_source = ConfigSource::Logger as i8;
    Some(DescribeConfigsResourceResult { name: ROOT.into(), value, config_source, ..Default::default() })
}

pub(crate) fn alter(context: &RequestContext, change: &Alteration, validate_only: bool) -> Result<(), ApiError> {
    context.authorize_one(Resource::Cluster)?;
    let node_id = context.listener_context().node();
    let name = &change.resource_name;
    if **name != *node_id.to_string() {
        return Err(invalid(format!("Unexpected node id. Expected {node_id}, but received {name}")));
    }
    let levels: Vec<_> = change.operations.clone()?.into_iter().map(parse_level).collect::<Result<_, _>>()?;
    if let Some(level) = levels.last().filter(|level| !validate_only && Some(**level) != LogLevel::current()) {
        let by = context.client.address;
        let to = LEVELS.into_iter().find(|(_, known)| known == level).map(|(name, _)| name);

        // The level ERROR would hide the event, whether it is the old level or the new one.
        LogLevel::Warn.max(*level).set_current();
        warn!(event = "log.level_changed", to, %by, "changed the log level until the next restart");
        level.set_current();
    }
    Ok(())
}

fn parse_level((logger, operation): (String, ConfigOperation)) -> Result<LogLevel, ApiError> {
    let invalid_config = |message: String| ApiError::new(ErrorCode::InvalidConfig, message);
    if logger != ROOT {
        return Err(invalid_config(format!("Logger {logger} does not exist! The only logger is {ROOT}.")));
    }
    let ConfigOperation::Set(value) = operation else {
        return Err(invalid(format!("The {ROOT} logger supports only the SET operation.")));
    };
    let found = LEVELS.into_iter().find_map(|(name, level)| name.eq_ignore_ascii_case(&value).then_some(level));
    let names = || LEVELS.map(|(name, _)| name).join(", ");
    found.ok_or_else(|| {
        invalid_config(format!("Cannot set the log level of {ROOT} to {value}. Valid levels are {}.", names()))
    })
}
