//! Reads the connection limits from the configuration. See `lookup.rs` for the precedence of dynamic settings.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tracing::warn;

use crate::config::{KeyName, Value, key, table};
use crate::server::kafka::configs::lookup::{ConfigLookup, SourcedValue};

/// Hard limit on Kafka connections per broker, regardless of `max.connections`.
const MAX_KAFKA_CONNECTIONS: usize = 1_000_000;

/// File descriptors that are kept for handshakes, peers, the other ports and short-lived files. With a low open-file
/// limit, those shrink as well, and a quarter of the limit is kept.
const RESERVED_DESCRIPTORS: usize = 8_192;

pub(crate) const MAX_CONNECTIONS: KeyName<i64> = key!("max.connections");
pub(crate) const MAX_PER_IP: KeyName<i64> = key!("max.connections.per.ip");
const MAX_PER_IP_OVERRIDES: KeyName<String> = key!("max.connections.per.ip.overrides");
const MAX_CREATION_RATE: KeyName<i64> = key!("max.connection.creation.rate");

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// The name under which these connections appear in `dohle top` and in the metrics.
    resource: &'static str,
    broker: Quota,
    /// The number of connections for which the process has file descriptors.
    descriptors: usize,
    per_address: usize,
    /// The per-address overrides, as the setting's raw text and in parsed form.
    overrides: (String, BTreeMap<IpAddr, usize>),
    listeners: BTreeMap<String, Quota>,
}

/// Limits on the number of open connections and on the number of new connections per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Quota {
    connections: usize,
    per_second: u32,
}

impl ConnectionLimits {
    pub(crate) fn from_config(values: &ConfigLookup<'_>, listeners: &[String]) -> Self {
        let server_value = |name| {
            effective_value(values.for_server(table::server_key(name).expect("a connection limit should be a setting")))
        };
        let listener_quota = |listener: &String| {
            let listener_value = |name| {
                let key = table::server_key(name).expect("every connection limit should be a broker setting");
                effective_value(values.for_listener(key, &format!("listener.name.{}.{name}", listener.to_lowercase())))
            };
            (listener.clone(), Quota::read(listener_value))
        };
        let overrides = server_value(MAX_PER_IP_OVERRIDES.name()).to_string();
        let addresses = parse_addresses(&overrides);
        Self {
            resource: "kafka_connections",
            broker: Quota::read(server_value),
            descriptors: usize::MAX,
            per_address: to_count(&server_value(MAX_PER_IP.name())),
            overrides: (overrides, addresses),
            listeners: listeners.iter().map(listener_quota).collect(),
        }
    }

    /// Takes the process's open-file limit into account. The logs use up to half of it.
    pub(crate) fn with_open_files(self, limit: Option<usize>) -> Self {
        let descriptors = limit.map_or(usize::MAX, |files| files / 2 - RESERVED_DESCRIPTORS.min(files / 4));
        Self { descriptors, ..self }
    }

    /// Returns limits for one listener that do not depend on the configuration.
    pub(crate) fn fixed(resource: &'static str, listener: &str, connections: usize, per_address: usize) -> Self {
        let quota = Quota { connections, per_second: u32::MAX };
        let listeners = BTreeMap::from([(listener.to_owned(), quota)]);
        Self { resource, broker: quota, descriptors: usize::MAX, per_address, overrides: Default::default(), listeners }
    }

    /// Logs a warning for each override that uses a host name. Kafka resolves host names, but Dohle ignores them.
    pub(crate) fn warn_about_host_names(&self) {
        for (host, _) in parse_overrides(&self.overrides.0).filter(|(host, _)| host.parse::<IpAddr>().is_err()) {
            warn!(
                event = "kafka.override_ignored",
                host, "ignored a host name in {MAX_PER_IP_OVERRIDES}; use an IP address"
            );
        }
    }

    pub(crate) fn listeners(&self) -> impl Iterator<Item = &str> {
        self.listeners.keys().map(String::as_str)
    }

    pub(crate) fn for_broker(&self) -> usize {
        self.broker.connections
    }

    /// Returns the total that principals share.
    pub(crate) fn for_principals(&self) -> usize {
        self.broker.connections.min(self.descriptors)
    }

    pub(crate) fn resource(&self) -> &'static str {
        self.resource
    }

    pub(crate) fn for_listener(&self, listener: &str) -> usize {
        self.listeners[listener].connections
    }

    pub(crate) fn for_address(&self, address: IpAddr) -> usize {
        self.overrides.1.get(&address).copied().unwrap_or(self.per_address)
    }

    /// Returns the maximum connections accepted per second by the broker and by the listener.
    pub(crate) fn max_rates(&self, listener: &str) -> [u32; 2] {
        [self.broker.per_second, self.listeners[listener].per_second]
    }
}

impl Quota {
    fn read(value: impl Fn(&'static str) -> Value) -> Self {
        let per_second = u32::try_from(to_count(&value(MAX_CREATION_RATE.name()))).unwrap_or(u32::MAX);
        Self { connections: to_count(&value(MAX_CONNECTIONS.name())).min(MAX_KAFKA_CONNECTIONS), per_second }
    }
}

/// Returns the value with the highest precedence.
fn effective_value(mut entries: Vec<SourcedValue>) -> Value {
    entries.swap_remove(0).value
}

fn to_count(value: &Value) -> usize {
    let Value::Integer(number) = value else { unreachable!("expected an integer limit, found {value:?}") };
    usize::try_from(*number).unwrap_or(0)
}

/// Parses [`MAX_PER_IP_OVERRIDES`] into pairs of a host and its connection limit.
fn parse_overrides(text: &str) -> impl Iterator<Item = (&str, usize)> {
    let pairs = text.split(',').filter_map(|item| item.trim().rsplit_once(':'));
    pairs.filter_map(|(host, count)| Some((host.trim_matches(['[', ']']), count.parse().ok()?)))
}

fn parse_addresses(text: &str) -> BTreeMap<IpAddr, usize> {
    parse_overrides(text)
        .filter_map(|(host, count)| Some((host.parse::<IpAddr>().ok()?.to_canonical(), count)))
        .collect()
}
