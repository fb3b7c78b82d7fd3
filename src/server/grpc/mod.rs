//! gRPC services: one file each, thin.

use tonic::transport::Server;
use tonic::transport::server::Router;

use crate::quorum::{Bootstrap, Controller, Quorum, SetOnce};

pub mod admin;
pub mod controller;
pub mod health;
pub mod peer;
pub mod raft;
pub mod replication;

/// The gRPC services of the control lane, which nodes call on each other. They answer from the start: a call to the
/// quorum or the controller before it exists gets an error that says so.
pub fn control(bootstrap: Bootstrap, quorum: SetOnce<Quorum>, controller: SetOnce<Controller>) -> Router {
    let observer = bootstrap.clone();
    let raft = raft::service(quorum, move |cluster, address| observer.record_call(cluster, address));
    Server::builder().add_service(raft).add_service(controller::service(bootstrap, controller))
}
