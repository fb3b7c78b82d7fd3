//! The flags that select an adapter's brokers, and the request helpers that adapters share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use crate::base::World;
use crate::cli_core::console::Console;
use crate::cli_core::credentials::CredentialArgs;
use crate::cli_core::error::CliError;
use crate::client::{ClientRuntime, ClientSecurity, KafkaCluster};
use crate::config::parse_properties;
use crate::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use crate::kafka_wire::{ErrorCode, Text};

const DEFAULT_KAFKA_PORT: u16 = 9092;

/// How long a broker may work on a request. This is the default of Kafka's admin client.
pub(super) const REQUEST_TIMEOUT_MS: i32 = 30_000;
/// How long an adapter waits for a response. It is longer, so that the broker's own timeout error arrives first.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS as u64 + 5000);

#[derive(Args)]
pub(super) struct ConnectionArgs {
    /// Addresses of one or more brokers
    #[arg(long, visible_alias = "broker-list", value_name = "HOST:PORT,…", required_unless_present = "zookeeper")]
    bootstrap_server: Option<String>,
    /// Connect to port 9092 of these hosts, because Dohle has no ZooKeeper
    #[arg(long, value_name = "HOST:PORT,…", conflicts_with = "bootstrap_server")]
    zookeeper: Option<String>,
    /// Java client.properties file with TLS and SASL settings
    #[arg(long, value_name = "FILE")]
    pub(super) command_config: Option<PathBuf>,
}

impl ConnectionArgs {
    /// Returns a handle to the cluster, using the settings in the `--command-config` file.
    pub(super) async fn connect(&self, world: &World, console: &mut Console) -> Result<KafkaCluster, CliError> {
        self.connect_with(&self.properties(world)?, "adminclient-1", world, console).await
    }

    /// Reads the `--command-config` file. The result is empty without that flag.
    pub(super) fn properties(&self, world: &World) -> Result<BTreeMap<String, String>, CliError> {
        self.command_config.as_deref().map_or_else(|| Ok(BTreeMap::new()), |path| read_properties(path, world))
    }

    /// Returns a handle to the cluster, using `client.id` and the security settings in `properties`. If there are no
    /// properties, it finds credentials as the `dohle` command does.
    pub(super) async fn connect_with(
        &self,
        properties: &BTreeMap<String, String>,
        default_client_id: &str,
        world: &World,
        console: &mut Console,
    ) -> Result<KafkaCluster, CliError> {
        let brokers = self.brokers(console)?;
        let security = match properties.is_empty() && self.command_config.is_none() {
            true => CredentialArgs::default().for_brokers(world, &brokers).await,
            false => ClientSecurity::from_properties(world, properties),
        };
        let runtime = ClientRuntime { security: security.map_err(CliError::usage)?, ..ClientRuntime::from(world) };
        Ok(KafkaCluster::new(runtime, brokers, properties.get("client.id").map_or(default_client_id, String::as_str)))
    }

    fn brokers(&self, console: &mut Console) -> Result<Vec<String>, CliError> {
        let Some(zookeeper) = &self.zookeeper else {
            return self.bootstrap_server.iter().flat_map(|list| list.split(',')).map(parse_broker).collect();
        };
        let brokers = brokers_of_zookeeper(zookeeper);
        console.eprintln(&format!("note: Dohle has no ZooKeeper; using --bootstrap-server {}", brokers.join(",")));
        Ok(brokers)
    }
}

/// Parses `HOST:PORT`. Like Kafka's clients, it accepts a listener name in front, as in `PLAINTEXT://HOST:PORT`.
fn parse_broker(text: &str) -> Result<String, CliError> {
    let address = text.split_once("://").map_or(text, |(_, address)| address).trim();
    match address.rsplit_once(':') {
        Some(("", port)) if port.parse::<u16>().is_ok() => Ok(format!("localhost:{port}")),
        Some((_, port)) if port.parse::<u16>().is_ok() => Ok(address.to_owned()),
        _ => {
            let message = format!("invalid broker address {text:?}");
            Err(CliError::usage(message).with_hint("use HOST:PORT, such as localhost:9092"))
        }
    }
}

/// Maps a ZooKeeper connection string, such as `a:2181,b:2181/kafka`, to the default Kafka port of each host.
fn brokers_of_zookeeper(text: &str) -> Vec<String> {
    let servers = text.split_once('/').map_or(text, |(servers, _)| servers);
    let broker = |server: &str| {
        let host = server.rsplit_once(':').filter(|_| !server.ends_with(']')).map_or(server, |(host, _)| host);
        format!("{}:{DEFAULT_KAFKA_PORT}", if host.is_empty() { "localhost" } else { host })
    };
    servers.split(',').map(str::trim).map(broker).collect()
}

/// Fetches the metadata of one topic, or of all topics. Never creates a topic.
pub(super) async fn fetch_metadata(cluster: &KafkaCluster, topic: Option<&Text>) -> Result<MetadataResponse, CliError> {
    let topics = topic.map(|name| vec![MetadataRequestTopic { name: Some(name.clone()), ..Default::default() }]);
    let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let response = cluster.call(&request, REQUEST_TIMEOUT).await?;
    check(response.error_code, None).map(|()| response)
}

/// Fails if `code` is an error, with the broker's message or else the default message for the code.
pub(super) fn check(code: ErrorCode, message: Option<&str>) -> Result<(), CliError> {
    let message = message.filter(|message| !message.is_empty()).unwrap_or(code.message());
    if code.is_error() { Err(CliError::failed(message)) } else { Ok(()) }
}

/// Reads a text file that a flag names.
pub(super) fn read_text(path: &Path, world: &World) -> Result<String, CliError> {
    match world.disk.read(path) {
        Ok(Some(bytes)) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Ok(None) => Err(CliError::usage(format!("{} does not exist", path.display()))),
        Err(error) => Err(CliError::usage(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Reads a Java properties file that a flag names.
pub(super) fn read_properties(path: &Path, world: &World) -> Result<BTreeMap<String, String>, CliError> {
    parse_properties(&read_text(path, world)?)
        .map_err(|line| CliError::usage(format!("line {line} of {} has an invalid escape sequence", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zookeeper_hosts_map_to_the_kafka_port() {
        assert_eq!(brokers_of_zookeeper("a:2181,b/kafka"), ["a:9092", "b:9092"]);
        assert_eq!(brokers_of_zookeeper("[::1]:2181,[::2],:2181"), ["[::1]:9092", "[::2]:9092", "localhost:9092"]);
    }

    #[test]
    fn broker_addresses_need_a_port() {
        assert_eq!(parse_broker("PLAINTEXT://a:1"), Ok("a:1".to_owned()));
        assert_eq!(parse_broker(":9092"), Ok("localhost:9092".to_owned()));
        assert_eq!(parse_broker("a").map_err(|error| error.exit), Err(crate::cli_core::console::Exit::Usage));
    }
}
