//! Locks an open cluster as an operator does with `dohle cluster secure`, while nodes crash at each stage.

use std::error::Error;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use dohle::base::World;
use dohle::grpc::admin::cluster_client::ClusterClient;
use dohle::grpc::admin::{SecureRequest, SecurityStatus};
use dohle::metadata::security::{ADMIN_USER, SecurityStage};
use dohle::tls;
use tokio::time::{sleep, timeout};

use super::credentials::{ADMIN_PASSWORD, trust, write_secret};
use super::probes::grpc_channel;
use super::{POLL_INTERVAL, Progress, TIMEOUT, is_running};
use crate::cluster::node::{ADMIN_PORT, NAMES};
use crate::cluster::{Cluster, Phase, queues};
use crate::world::rng::SharedRng;

/// Copies the secret file to a running node of a cluster that starts open. The nodes get it one after the other.
pub async fn copy_secret(cluster: &Cluster, host: usize, world: &World) {
    if !cluster.workload.is_converted() {
        return;
    }
    while cluster.phase() < Phase::Faults {
        sleep(POLL_INTERVAL).await;
    }
    sleep(Duration::from_millis(300) * host as u32).await;
    while write_secret(world, "/data/cluster.secret").is_err() {
        sleep(Duration::from_millis(300)).await;
    }
    cluster.security.secret_holders().insert(NAMES[host]);
}

/// Asks randomly chosen nodes to raise the security stage, until one reports that the cluster is locked.
pub async fn run(cluster: &Cluster, world: &World, rng: SharedRng) {
    let security = &cluster.security;
    while !security.is_locked() && is_running(cluster) {
        sleep(Duration::from_millis(rng.between(20, 300))).await;
        let goal = if security.offers_logins() { SecurityStage::Locked } else { SecurityStage::Audit };
        let host = *rng.pick(&NAMES);

        // A node without the file may generate one, whose length differs between two runs of a seed.
        if !security.secret_holders().contains(host) {
            continue;
        }
        let Ok(Ok(status)) = timeout(TIMEOUT, Box::pin(advance(world, host, goal))).await else { continue };
        let SecurityStatus { stage, is_locked, waiting_for, .. } = status;
        let event = format!("{host} reports stage {stage}, waiting for {} nodes", waiting_for.len());
        cluster.trace.with_source("operator").event(event);
        if is_locked {
            security.progress.send_replace(Progress::Locked);
        } else if !security.offers_logins() && stage == goal.name() && waiting_for.is_empty() {
            security.progress.send_replace(Progress::LoginsOffered);
        }
    }
}

/// Chooses the dead-letter topic again at the stage `audit`, which stops trusting the earlier choice.
pub async fn renew_dead_letter_topic(cluster: &Cluster) {
    if !cluster.workload.is_converted() || !cluster.workload.has_queues() {
        return;
    }
    while !cluster.security.offers_logins() && is_running(cluster) {
        sleep(POLL_INTERVAL).await;
    }
    if cluster.security.offers_logins() {
        queues::choose_dead_letter_topic(cluster, SecurityStage::Audit).await;
    }
}

/// Sends one request to raise the stage. It is forced, because the probes never move to TLS.
async fn advance(world: &World, host: &'static str, goal: SecurityStage) -> Result<SecurityStatus, Box<dyn Error>> {
    let connection = world.network.connect(&format!("{host}:{ADMIN_PORT}")).await?;
    let connection = tls::connect(connection, tls::client_config(world, &trust())?, host.try_into()?).await?;
    let mut request =
        tonic::Request::new(SecureRequest { stage: goal.name().to_owned(), force: true, validate_only: false });
    let login = BASE64_STANDARD.encode(format!("{ADMIN_USER}:{ADMIN_PASSWORD}"));
    request.metadata_mut().insert("authorization", format!("Basic {login}").parse()?);
    Ok(ClusterClient::new(grpc_channel(connection).await?).secure(request).await?.into_inner())
}
