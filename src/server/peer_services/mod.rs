//! The gRPC services of the peer port. Each is a thin layer over another component.

use tonic::transport::server::Router;

use crate::peer_transport::Lane;
use crate::quorum::{Bootstrap, Controller, Quorum, SetOnce};

pub(crate) mod client_traffic;
pub mod controller;
pub(crate) mod forwarding;
mod history_store;
pub(crate) mod log_stats;
pub mod raft;
pub(crate) mod replication;

/// Returns the gRPC services for control traffic between nodes. They accept calls immediately, but return errors until
/// the quorum or the controller has started.
pub(crate) fn control_services(
    bootstrap: Bootstrap,
    quorum: SetOnce<Quorum>,
    controller: SetOnce<Controller>,
) -> Router {
    let observer = bootstrap.clone();
    let raft = raft::service(quorum, move |cluster, address| observer.record_call(cluster, address));
    let history = history_store::service(controller.clone());
    let controller = controller::service(bootstrap, controller);
    Lane::Control.server().add_service(history).add_service(raft).add_service(controller)
}
