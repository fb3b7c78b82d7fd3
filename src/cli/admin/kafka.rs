//! Creates a Kafka client for commands that query brokers directly. The admin API supplies the broker addresses.

use std::time::Duration;

use super::target::{AdminClient, CliError};
use crate::base::World;
use crate::base::spelling::nearest;
use crate::cli::Exit;
use crate::client::{ClientError, Cluster};
use crate::config::listener::Address;
use crate::rpc::admin::nodes_client::NodesClient;
use crate::rpc::admin::{ListNodesRequest, Node, NodeState};
use crate::wire::Text;

/// How long to retry a request while coordinators or partition leaders are changing.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn connect(admin: &AdminClient, world: &World, client_id: &str) -> Result<Cluster, CliError> {
    let nodes = admin.call(NodesClient::new(admin.channel()).list(ListNodesRequest {})).await?.nodes;
    let brokers = nodes.iter().filter(|node| node.is_broker && node.state() == NodeState::Active);
    Ok(Cluster::new(world.into(), brokers.filter_map(kafka_address).collect(), client_id))
}

fn kafka_address(node: &Node) -> Option<String> {
    let listener = node.listeners.first()?;
    Some(Address { host: listener.host.clone(), port: u16::try_from(listener.port).ok()? }.to_string())
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        let exit = match &error {
            ClientError::Unreachable { .. } | ClientError::NoAddress | ClientError::Expired { .. } => {
                Exit::CannotConnect
            }
            _ => Exit::Failed,
        };
        Self { exit, message: error.to_string() }
    }
}

/// Returns a "does not exist" error for `id` that suggests the most similar name in `existing`, if any.
pub(super) fn not_found(kind: &str, id: &str, existing: &[Text]) -> CliError {
    let hint = nearest(id, existing.iter().map(Text::as_str)).map(|hint| format!("\nhint: did you mean {hint}?"));
    let message = format!("{kind} {id} does not exist{}", hint.unwrap_or_default());
    CliError { exit: Exit::NotFound, message }
}
