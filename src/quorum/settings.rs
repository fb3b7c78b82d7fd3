//! Whether a configuration may be set while the cluster runs, and to that value.

use crate::config::key::{Key, Kind, Scope, Value};
use crate::config::{Resolved, reason_to_ignore, reason_to_refuse, table};
use crate::controller::ConfigValues;
use crate::metadata::configs::ConfigScope;

/// Says what is wrong with a value of a key.
pub(super) fn check(scope: &ConfigScope, name: &str, value: &str) -> Result<(), String> {
    let key = match scope {
        ConfigScope::Topic(_) => table::topic_key(name).ok_or_else(|| unknown("topic", name, table::topic()))?,
        ConfigScope::Group(_) => table::group_key(name).ok_or_else(|| unknown("group", name, table::group()))?,
        ConfigScope::Cluster | ConfigScope::Node(_) => dynamic(scope, name)?,
    };
    let value = key.parse(value).map_err(|bad| bad.as_kafka_says())?;
    if let Some(why) = reason_to_refuse(key, &value) {
        return Err(format!("{name} = {value} would do nothing: {why}"));
    }
    if name != key.name && key.name.starts_with("max.connection") && value == Value::Whole(0) {
        return Err(format!("{name} = 0: expected at least 1, or nobody could come by this listener to change it"));
    }
    Ok(())
}

fn unknown(what: &str, name: &str, keys: &'static [Key]) -> String {
    let meant = table::nearest(name, keys.iter()).map(|nearest| format!("; did you mean {nearest}?"));
    format!("Unknown {what} config name: {name}{}", meant.unwrap_or_default())
}

/// Says what is wrong with all values of a scope together: those of a group keep within the bounds that the server's
/// keys set, and a session outlives its heartbeats.
pub(super) fn check_together(node: &Resolved, scope: &ConfigScope, set: &ConfigValues<'_>) -> Result<(), String> {
    let ConfigScope::Group(_) = scope else { return Ok(()) };
    let keys = set.iter().filter_map(|(name, text)| Some((table::group_key(name)?, text)));
    for (key, text) in keys {
        let Ok(Value::Whole(number)) = key.parse(text) else { continue };
        let [least, most] = key.bounded_by;
        if let Some(least) = least.filter(|least| number < node.number(least)) {
            let bound = node.number(least);
            return Err(format!("{} must be greater than or equal to {least}, which is {bound}", key.name));
        }
        if let Some(most) = most.filter(|most| number > node.number(most)) {
            let bound = node.number(most);
            return Err(format!("{} must be less than or equal to {most}, which is {bound}", key.name));
        }
    }
    ["consumer", "share", "streams"].iter().try_for_each(|kind| {
        let names = [format!("{kind}.session.timeout.ms"), format!("{kind}.heartbeat.interval.ms")];
        let is_set = names.iter().any(|name| set.contains_key(name.as_str()));
        let [session, heartbeat] = [&names[0], &names[1]].map(|name| {
            let key = table::group_key(name).expect("groups of every kind have both");
            let own = set.get(name.as_str()).and_then(|text| key.parse(text).ok());
            own.unwrap_or_else(|| node.inherited(key).0)
        });
        match (session, heartbeat) {
            (Value::Whole(session), Value::Whole(heartbeat)) if is_set && session <= heartbeat => {
                Err(format!("{} must be greater than {}, which is {heartbeat}", names[0], names[1]))
            }
            _ => Ok(()),
        }
    })
}

/// The default value of a key that is a list; nothing for other keys.
pub(super) fn list_default(scope: &ConfigScope, name: &str) -> Option<String> {
    let key = match scope {
        ConfigScope::Topic(_) => table::topic_key(name),
        ConfigScope::Group(_) => table::group_key(name),
        ConfigScope::Cluster | ConfigScope::Node(_) => table::server_key(name),
    };
    key.filter(|key| key.kind == Kind::List).map(|key| key.default().to_string())
}

fn dynamic(scope: &ConfigScope, name: &str) -> Result<&'static Key, String> {
    let key = table::server_key(name).ok_or_else(|| match reason_to_ignore(name) {
        Some(reason) => format!("{name} would do nothing: {reason}"),
        None => format!("{name} is not a configuration of brokers"),
    })?;
    match key.scope {
        Scope::ClusterWide => Ok(key),
        Scope::PerBroker if *scope != ConfigScope::Cluster => Ok(key),
        Scope::PerBroker => Err(format!("{name} is set for one broker at a time")),
        _ => Err(format!("Cannot update these configs dynamically: [{name}]; nodes read it when they start")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{NodeId, TopicId};
    use crate::config::{Given, load};

    #[test]
    fn a_key_is_checked_where_it_is_set() {
        let (topic, node) = (&ConfigScope::Topic(TopicId::default()), &ConfigScope::Node(NodeId(1)));
        assert_eq!(check(topic, "min.insync.replicas", "2"), Ok(()));
        assert_eq!(check(&ConfigScope::Cluster, "min.insync.replicas", "2"), Ok(()));
        assert!(check(topic, "min.insync.replicas", "none").unwrap_err().contains("Not a number of type INT"));
        assert!(check(topic, "node.id", "1").unwrap_err().contains("Unknown topic config name: node.id"));
        assert_eq!(
            check(topic, "retenton.ms", "5").unwrap_err(),
            "Unknown topic config name: retenton.ms; did you mean retention.ms?"
        );
        assert!(check(node, "no.such.key", "1").unwrap_err().contains("not a configuration of brokers"));
        assert_eq!(
            check(node, "sasl.kerberos.min.time.before.relogin", "58000"),
            Ok(()),
            "Kafka has it, nobody reads it"
        );
        assert!(check(node, "zookeeper.connect", "localhost").unwrap_err().contains("dohle.seeds"));
        assert_eq!(check(node, "listener.name.outside.max.connections", "1"), Ok(()));
        assert!(check(node, "listener.name.outside.max.connections", "0").unwrap_err().contains("at least 1"));
        assert!(check(node, "node.id", "1").unwrap_err().contains("nodes read it when they start"));
        assert_eq!(check(node, "ssl.client.auth", "none"), Ok(()));
        assert!(
            check(node, "listener.name.a.ssl.client.auth", "required").unwrap_err().contains("need no certificate")
        );
        assert_eq!(list_default(topic, "cleanup.policy").as_deref(), Some("delete"));
        assert_eq!(list_default(topic, "retention.ms"), None);
    }

    #[test]
    fn a_group_keeps_within_the_bounds_of_the_server() {
        let group = &ConfigScope::Group("g".into());
        let given = ["min.heartbeat.interval.ms=1000", "max.heartbeat.interval.ms=60000"]
            .map(|setting| Given::set(&format!("group.consumer.{setting}")).expect("key=value"));
        let (settings, _) = load(None, [], &given);
        let together = |set: &[(&'static str, &'static str)]| {
            set.iter().try_for_each(|(name, value)| check(group, name, value))?;
            check_together(&settings, group, &set.iter().copied().collect())
        };
        assert_eq!(
            together(&[("consumer.session.timeout.ms", "50000"), ("share.auto.offset.reset", "earliest")]),
            Ok(())
        );
        assert_eq!(together(&[("streams.num.standby.replicas", "2")]), Ok(()));
        let wrong = [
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
        for (set, why) in wrong {
            let told = together(&[set]).unwrap_err();
            assert!(told.contains(why), "{told}");
        }
    }
}
