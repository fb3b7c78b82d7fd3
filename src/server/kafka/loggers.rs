//! The log level as Kafka's tools see it: the resource BROKER_LOGGER, which here has one logger, `root`.
//!
//! ```text
//! kafka-configs --bootstrap-server localhost:9092 --entity-type broker-loggers --entity-name 1 \
//!     --alter --add-config root=DEBUG
//! ```
//!
//! As in Kafka, a level is no metadata: only the broker that is named takes the request, and a restart forgets it.

use tracing::warn;

use super::access::Resource;
use super::alterations::{Alteration, invalid};
use super::declined::Declined;
use super::request_context::RequestContext;
use super::values::Source;
use crate::controller::ConfigOperation;
use crate::telemetry::LogLevel;
use crate::wire::ErrorCode;
use crate::wire::messages::describe_configs::DescribeConfigsResourceResult;

const ROOT: &str = "root";

/// The names that log4j has for levels. A level is shown by its first one.
const LEVELS: [(&str, LogLevel); 6] = [
    ("TRACE", LogLevel::Trace),
    ("DEBUG", LogLevel::Debug),
    ("INFO", LogLevel::Info),
    ("WARN", LogLevel::Warn),
    ("ERROR", LogLevel::Error),
    ("FATAL", LogLevel::Error),
];

/// The logger of this broker, and its level.
pub fn describe() -> Option<DescribeConfigsResourceResult> {
    let current = LogLevel::current()?;
    let (name, _) = LEVELS.into_iter().find(|(_, level)| *level == current)?;
    Some(DescribeConfigsResourceResult {
        name: ROOT.into(),
        value: Some(name.into()),
        config_source: Source::Logger as i8,
        ..Default::default()
    })
}

pub fn alter(context: &RequestContext, wanted: &Alteration, validate_only: bool) -> Result<(), Declined> {
    context.authorize_one(Resource::Cluster)?;
    let (here, named) = (context.listener_context().node(), &wanted.resource_name);
    if **named != *here.to_string() {
        return Err(invalid(format!("Unexpected node id. Expected {here}, but received {named}")));
    }
    let levels: Vec<_> = wanted.operations.clone()?.into_iter().map(level).collect::<Result<_, _>>()?;
    if let Some(level) = levels.last().filter(|level| !validate_only && Some(**level) != LogLevel::current()) {
        let by = context.client.address;
        warn!(event = "log.level_changed", to = ?level, %by, "the log has another level, which a restart forgets");
        level.make_current();
    }
    Ok(())
}

fn level((logger, operation): (String, ConfigOperation)) -> Result<LogLevel, Declined> {
    let unknown = |why: String| Declined::new(ErrorCode::InvalidConfig, why);
    if logger != ROOT {
        return Err(unknown(format!("Logger {logger} does not exist! The only one is {ROOT}.")));
    }
    let ConfigOperation::Set(wanted) = operation else {
        return Err(invalid(format!("The level of the {ROOT} logger can only be set.")));
    };
    let found = LEVELS.into_iter().find_map(|(name, level)| name.eq_ignore_ascii_case(&wanted).then_some(level));
    let names = || LEVELS.map(|(name, _)| name).join(", ");
    found.ok_or_else(|| unknown(format!("Cannot set the log level of {ROOT} to {wanted}: it is none of {}.", names())))
}
