//! Kafka's codes for the resource types that have a configuration, and their display names.

pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
pub const BROKER_LOGGER: i8 = 8;
pub const CLIENT_METRICS: i8 = 16;
pub const GROUP: i8 = 32;

/// Returns the name of a resource type, for use in messages.
pub fn type_name(resource_type: i8) -> String {
    match resource_type {
        TOPIC => "topic".to_owned(),
        BROKER => "broker".to_owned(),
        BROKER_LOGGER => "broker logger".to_owned(),
        CLIENT_METRICS => "client metrics".to_owned(),
        GROUP => "group".to_owned(),
        other => format!("unknown type {other}"),
    }
}
