//! Gives backups and restores a Kafka client for the cluster that they run in.

use std::sync::Arc;

use crate::broker::Broker;
use crate::client::{ClientRuntime, KafkaCluster};
use crate::grpc::peer::{RelayAccess, RelayHeader};
use crate::server::relay::{ADMIN_CLIENT_ID, RelayNetwork};

/// The user under which the brokers list these connections. The name grants no permission.
const USER: &str = "dohle-backup";

/// Returns a client that reaches the brokers through their peer ports, and may do everything.
pub(crate) fn connect_locally(broker: &Broker) -> KafkaCluster {
    let header = RelayHeader {
        cluster_id: broker.cluster_identity().encode(),
        user: USER.to_owned(),
        address: "127.0.0.1:0".to_owned(),
        access: RelayAccess::Token.into(),
        is_built_in_admin: false,
        takes_positions: false,
    };
    let network = Arc::new(RelayNetwork { inner: Arc::clone(&broker.world().network), header });

    // The client tries the brokers in this order.
    let image = broker.image();
    let mut brokers: Vec<_> = image.nodes().iter().filter(|node| node.is_broker()).collect();
    brokers.sort_by_key(|node| (node.is_fenced(), node.id != broker.node()));
    let bootstrap = brokers.iter().map(|node| node.registration.peer_address.clone()).collect();
    KafkaCluster::new(ClientRuntime { network, ..ClientRuntime::from(broker.world()) }, bootstrap, ADMIN_CLIENT_ID)
}
