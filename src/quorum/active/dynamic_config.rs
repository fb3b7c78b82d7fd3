//! Validates dynamic configuration changes.

use crate::base::error::HintedError;
use crate::config::key::{Key, Scope, Value, ValueType};
use crate::config::{ResolvedConfig, ignore_reason, rejection_reason, table};
use crate::controller::ConfigValues;
use crate::metadata::configs::ConfigScope;

/// Checks that the key `name` can be set to `value` in `scope`.
pub(crate) fn validate(scope: &ConfigScope, name: &str, value: &str) -> Result<(), HintedError> {
    let key = match scope {
        ConfigScope::Topic(_) => table::topic_key(name).ok_or_else(|| unknown_key("topic", name, table::topic()))?,
        ConfigScope::Group(_) => table::group_key(name).ok_or_else(|| unknown_key("group", name, table::group()))?,
        ConfigScope::Cluster | ConfigScope::Node(_) => dynamic_key(scope, name)?,
    };
    let value = key.parse(value).map_err(|error| error.to_kafka_message())?;
    if let Some(reason) = rejection_reason(key, &value) {
        return Err(HintedError::new(format!("{name} = {value} would have no effect: {reason}")));
    }
    if key.name == "ssl.client.auth" && value.to_string().eq_ignore_ascii_case("required") {
        return Err(HintedError::new(format!(
            "{name} is read only at startup, so clients would still need no certificate"
        )));
    }
    if name != key.name && key.name.starts_with("max.connection") && value == Value::Integer(0) {
        return Err(HintedError::new(format!(
            "{name} must be at least 1, because 0 would lock every client out of the listener"
        )));
    }
    Ok(())
}

fn unknown_key(kind: &str, name: &str, keys: &'static [Key]) -> String {
    let suggestion = table::nearest(name, keys.iter()).map(|nearest| format!("; did you mean {nearest}?"));
    format!("Unknown {kind} config name: {name}{}", suggestion.unwrap_or_default())
}

/// Checks the settings of a tiered topic or of a group together. A group's values, and the defaults for them, must be
/// within the server's bounds, and each session timeout must exceed its heartbeat interval.
pub(crate) fn validate_together(
    node: &ResolvedConfig,
    scope: &ConfigScope,
    set: &ConfigValues<'_>,
) -> Result<(), HintedError> {
    match scope {
        ConfigScope::Topic(_) => return validate_tiering(node, set),
        ConfigScope::Cluster | ConfigScope::Node(_) => return validate_group_defaults(node, set),
        ConfigScope::Group(_) => {}
    }
    let keys = set.iter().filter_map(|(name, text)| Some((table::group_key(name)?, text)));
    for (key, text) in keys {
        check_bounds(node, key, key.name, text)?;
    }
    ["consumer", "share", "streams"].iter().try_for_each(|kind| {
        let names = [format!("{kind}.session.timeout.ms"), format!("{kind}.heartbeat.interval.ms")];
        let is_set = names.iter().any(|name| set.contains_key(name.as_str()));
        let [session, heartbeat] = [&names[0], &names[1]].map(|name| {
            let key = table::group_key(name)
                .expect("every group type should have a session timeout key and a heartbeat interval key");
            let own = set.get(name.as_str()).and_then(|text| key.parse(text).ok());
            own.unwrap_or_else(|| node.inherited(key).0)
        });
        match (session, heartbeat) {
            (Value::Integer(session), Value::Integer(heartbeat)) if is_set && session <= heartbeat => {
                Err(HintedError::new(format!("{} must be greater than {}, which is {heartbeat}", names[0], names[1])))
            }
            _ => Ok(()),
        }
    })
}

/// Checks the server keys in `set` that give groups their defaults.
fn validate_group_defaults(node: &ResolvedConfig, set: &ConfigValues<'_>) -> Result<(), HintedError> {
    for key in table::group() {
        for synonym in key.synonyms {
            if let Some(text) = set.get(synonym.name) {
                check_bounds(node, key, synonym.name, text)?;
            }
        }
    }
    Ok(())
}

/// Checks that `text`, which is the value of the setting `name`, is within the server's bounds for the group key `key`.
fn check_bounds(node: &ResolvedConfig, key: &Key, name: &str, text: &str) -> Result<(), HintedError> {
    let Ok(Value::Integer(number)) = key.parse(text) else { return Ok(()) };
    let [min, max] = node.bounds(key);
    if let Some((min, bound)) = min.filter(|(_, bound)| number < *bound) {
        return Err(HintedError::new(format!("{name} must be greater than or equal to {min}, which is {bound}")));
    }
    if let Some((max, bound)) = max.filter(|(_, bound)| number > *bound) {
        return Err(HintedError::new(format!("{name} must be less than or equal to {max}, which is {bound}")));
    }
    Ok(())
}

/// Applies Kafka's rules for a topic with `remote.storage.enable=true`, with Kafka's messages.
fn validate_tiering(node: &ResolvedConfig, set: &ConfigValues<'_>) -> Result<(), HintedError> {
    let value = |name: &str| {
        let key = table::topic_key(name).expect("every setting of tiered topics should be declared");
        set.get(name).and_then(|text| key.parse(text).ok()).unwrap_or_else(|| node.inherited(key).0)
    };
    if value("remote.storage.enable") != Value::Boolean(true) {
        return Ok(());
    }
    if matches!(value("cleanup.policy"), Value::List(items) if items.iter().any(|item| item == "compact")) {
        return Err(HintedError::new(
            "Remote log storage only supports topics with cleanup.policy=delete or cleanup.policy being an empty list.",
        ));
    }
    let is_copy_disabled = value("remote.log.copy.disable") == Value::Boolean(true);
    for (local_key, total_key) in [("local.retention.bytes", "retention.bytes"), ("local.retention.ms", "retention.ms")]
    {
        let (Value::Integer(local), Value::Integer(total)) = (value(local_key), value(total_key)) else { continue };
        let invalid = format!("Invalid value {local} for configuration {local_key}");
        let message = if local == -2 {
            continue;
        } else if total >= 0 && local == -1 {
            format!("{invalid}: Value must not be -1 as {total_key} value is set as {total}.")
        } else if total >= 0 && local > total {
            format!("{invalid}: Value must not be more than {total_key} property value: {total}")
        } else if is_copy_disabled && local != total {
            format!(
                "When `remote.log.copy.disable` is set to true, the `{local_key}` and `{total_key}` must be set to the \
                 identical value because there will be no more logs copied to the remote storage."
            )
        } else {
            continue;
        };
        return Err(HintedError::new(message));
    }
    Ok(())
}

/// Returns the default value of a list-typed key, or `None` for any other key.
pub(crate) fn list_default(scope: &ConfigScope, name: &str) -> Option<String> {
    let key = match scope {
        ConfigScope::Topic(_) => table::topic_key(name),
        ConfigScope::Group(_) => table::group_key(name),
        ConfigScope::Cluster | ConfigScope::Node(_) => table::server_key(name),
    };
    key.filter(|key| key.kind == ValueType::List).map(|key| key.default().to_string())
}

fn dynamic_key(scope: &ConfigScope, name: &str) -> Result<&'static Key, HintedError> {
    let key = table::server_key(name).ok_or_else(|| match ignore_reason(name) {
        Some(reason) => format!("{name} would have no effect: {reason}"),
        None => format!("{name} is not a broker configuration"),
    })?;
    match key.scope {
        Scope::ClusterWide => Ok(key),
        Scope::PerBroker if *scope != ConfigScope::Cluster => Ok(key),
        Scope::PerBroker => Err(HintedError::new(format!("{name} can only be set per broker"))),
        _ => Err(HintedError::new(format!(
            "Cannot update these configs dynamically: [{name}]; nodes read it when they start"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{NodeId, TopicId};
    use crate::config::{RawSetting, load};

    #[test]
    fn keys_are_validated_for_their_scope() {
        let (topic, node) = (&ConfigScope::Topic(TopicId::default()), &ConfigScope::Node(NodeId(1)));
        assert_eq!(validate(topic, "min.insync.replicas", "2"), Ok(()));
        assert_eq!(validate(&ConfigScope::Cluster, "min.insync.replicas", "2"), Ok(()));
        assert!(
            validate(topic, "min.insync.replicas", "none").unwrap_err().message.contains("Not a number of type INT")
        );
        assert!(validate(topic, "node.id", "1").unwrap_err().message.contains("Unknown topic config name: node.id"));
        let misspelled = validate(topic, "retenton.ms", "5").unwrap_err().message;
        assert_eq!(misspelled, "Unknown topic config name: retenton.ms; did you mean retention.ms?");
        assert!(validate(node, "no.such.key", "1").unwrap_err().message.contains("not a broker configuration"));
        let ignored = validate(node, "sasl.kerberos.min.time.before.relogin", "58000");
        assert_eq!(ignored, Ok(()), "a Kafka key that Dohle ignores should be accepted");
        assert!(validate(node, "sasl.enabled.mechanisms", "PLAIN").is_err(), "SASL settings are read only at startup");
        assert!(validate(node, "zookeeper.connect", "localhost").unwrap_err().message.contains("dohle.seeds"));
        assert_eq!(validate(node, "listener.name.outside.max.connections", "1"), Ok(()));
        assert!(
            validate(node, "listener.name.outside.max.connections", "0").unwrap_err().message.contains("at least 1")
        );
        assert!(validate(node, "node.id", "1").unwrap_err().message.contains("nodes read it when they start"));
        assert_eq!(validate(node, "ssl.client.auth", "none"), Ok(()));
        let required = validate(node, "listener.name.a.ssl.client.auth", "required");
        assert!(required.unwrap_err().message.contains("need no certificate"));
        assert_eq!(list_default(topic, "cleanup.policy").as_deref(), Some("delete"));
        assert_eq!(list_default(topic, "retention.ms"), None);
    }

    #[test]
    fn the_local_retention_of_a_tiered_topic_must_fit_its_retention() {
        let topic = &ConfigScope::Topic(TopicId::default());
        let error_for = |node_setting: &str, own: &str| {
            let (settings, _) = load(None, [], &[RawSetting::from_set_arg(node_setting).expect("key=value")]);
            let own = own.split_whitespace().filter_map(|it| it.split_once('='));
            let set: ConfigValues<'_> = [("remote.storage.enable", "true")].into_iter().chain(own).collect();
            validate_together(&settings, topic, &set).err().map(|error| error.message)
        };
        let hour = "log.retention.hours=1";
        let cases = [
            (hour, "", None),
            (hour, "local.retention.ms=3600000", None),
            (hour, "local.retention.ms=3600001", Some("not be more than retention.ms property value: 3600000")),
            (hour, "local.retention.ms=3600001 remote.storage.enable=false", None),
            (hour, "local.retention.ms=-1", Some("must not be -1")),
            (hour, "local.retention.ms=-1 retention.ms=-1 local.retention.bytes=9", None),
            (hour, "local.retention.bytes=9 retention.bytes=8", Some("more than retention.bytes")),
            (hour, "remote.log.copy.disable=true", None),
            (hour, "remote.log.copy.disable=true local.retention.ms=5", Some("identical value")),
            ("log.local.retention.ms=9", "retention.ms=8", Some("Invalid value 9")),
            ("log.cleanup.policy=compact", "", Some("only supports topics with cleanup.policy=delete")),
            ("log.cleanup.policy=compact", "cleanup.policy=delete", None),
        ];
        for (node_setting, own, expected) in cases {
            let error = error_for(node_setting, own);
            assert_eq!(error.is_some(), expected.is_some(), "{own}: {error:?}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{own}");
        }
    }

    #[test]
    fn a_default_for_groups_must_be_within_the_server_bounds() {
        let (settings, _) = load(None, [], &[]);
        for (value, is_valid) in [("15000", true), ("15001", false)] {
            let set: ConfigValues<'_> = [("group.streams.assignment.interval.ms", value)].into_iter().collect();
            assert_eq!(validate_together(&settings, &ConfigScope::Cluster, &set).is_ok(), is_valid, "{value}");
        }
    }

    #[test]
    fn group_settings_must_be_within_the_server_bounds() {
        let group = &ConfigScope::Group("g".into());
        let given = ["min.heartbeat.interval.ms=1000", "max.heartbeat.interval.ms=60000"]
            .map(|setting| RawSetting::from_set_arg(&format!("group.consumer.{setting}")).expect("key=value"));
        let (settings, _) = load(None, [], &given);
        let validate_all = |set: &[(&'static str, &'static str)]| {
            set.iter().try_for_each(|(name, value)| validate(group, name, value))?;
            validate_together(&settings, group, &set.iter().copied().collect())
        };
        let valid = [("consumer.session.timeout.ms", "50000"), ("share.auto.offset.reset", "earliest")];
        assert_eq!(validate_all(&valid), Ok(()));
        assert_eq!(validate_all(&[("streams.num.standby.replicas", "2")]), Ok(()));
        let invalid = [
            (("retention.ms", "1"), "Unknown group config name"),
            (("consumer.session.timeout.ms", "0"), "at least 1"),
            (("consumer.session.timeout.ms", "44999"), "group.consumer.min.session.timeout.ms, which is 45000"),
            (("consumer.session.timeout.ms", "60001"), "group.consumer.max.session.timeout.ms, which is 60000"),
            (
                ("consumer.heartbeat.interval.ms", "45000"),
                "greater than consumer.heartbeat.interval.ms, which is 45000",
            ),
            (("streams.num.standby.replicas", "3"), "group.streams.max.standby.replicas, which is 2"),
        ];
        for (set, expected) in invalid {
            let error = validate_all(&[set]).unwrap_err().message;
            assert!(error.contains(expected), "{error}");
        }
    }
}
