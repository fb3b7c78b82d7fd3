//! A scenario in which an operator locks a cluster while one of its nodes restarts.

use std::path::Path;
use std::time::Duration;

use dohle::controller::{Command, SetSecurityStage};
use dohle::metadata::Image;
use dohle::metadata::security::SecurityStage;
use dohle::metadata::users::ScramMechanism;
use dohle::security::scram;

use super::test_cluster::{DATA_DIR, Outcome, TestCluster, VOTERS};
use super::{start_and_fill, wait_for_voters};
use crate::cluster::security::write_secret;
use crate::hosts::node_at;

/// A node's controller learns of a new stage while its broker still applies the earlier registration. The node must
/// not take its broker's metadata for a rollback, because it would then reject every password.
pub fn stage_rises_while_a_broker_opens_its_logs(cluster: &mut TestCluster<'_>) -> Outcome {
    (0..VOTERS).try_for_each(|index| copy_secret(cluster, index))?;
    start_and_fill(cluster, 3)?;
    wait_for_voters(cluster)?;
    let slow = cluster.random_below(VOTERS);
    let other = (slow + 1) % VOTERS;
    let epoch = |image: &Image| image.nodes().get(node_at(slow)).map(|node| node.epoch);
    let old_epoch = epoch(&cluster.image());

    let gate = cluster.hosts.all[slow].machine.directory_gate.clone();
    gate.close();
    cluster.start(slow);
    cluster.hosts.wait_until("the broker registers", |all| epoch(&all[other].image()) > old_epoch)?;
    raise_stage(cluster, SecurityStage::Audit)?;
    cluster.hosts.advance(Duration::from_secs(1))?;
    let broker_stage = cluster.hosts.all[slow].image().security_stage();
    if cluster.count_events("security.stage_applied") < VOTERS || broker_stage == SecurityStage::Audit {
        return Err("the restarted node has not learned of the stage before its broker".to_owned());
    }

    gate.open();
    cluster.wait_until_healthy()?;
    if cluster.count_events("security.stage_rolled_back") > 0 {
        return Err("a node has reported a rollback of the metadata, although there was none".to_owned());
    }
    Ok(())
}

fn copy_secret(cluster: &TestCluster<'_>, index: usize) -> Outcome {
    let world = cluster.hosts.all[index].machine.boot_process();
    let created = world.disk.create_dir(Path::new(DATA_DIR));
    let written = created.and_then(|()| write_secret(&world, &format!("{DATA_DIR}/cluster.secret")));
    written.map_err(|error| format!("failed to write the secret file: {error}"))
}

fn raise_stage(cluster: &mut TestCluster<'_>, stage: SecurityStage) -> Outcome {
    // The scenario has no logins, so any bytes can stand for the salted password.
    let mechanism = ScramMechanism::Sha256;
    let credential = scram::credential(mechanism, &[1; 32], &[2; 32], 4_096);
    let admin_credentials = vec![(mechanism, credential)];

    // The new stage can close this client's connection before the response arrives. Unlike a broker, the client has no
    // secret with which to connect again, so only the metadata shows the outcome.
    let response = cluster.submit(Command::SetSecurityStage(SetSecurityStage { stage, admin_credentials }));
    let applied = cluster
        .hosts
        .wait_until("the stage has risen", |all| all.iter().any(|host| host.image().security_stage() == stage));
    applied.map_err(|error| response.err().unwrap_or(error))
}
