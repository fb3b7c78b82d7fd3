//! Selects the node that a command uses when `--admin` lists several, or when the default node belongs to a lab.
//!
//! The nodes are probed in order with `/readyz`, and the first ready node is used. The selection is complete before the
//! command sends its first request, and is never revised. A change is therefore sent at most once, even if the node
//! fails before it responds.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};

use super::health::get_readiness;
use super::target::{AdminAddress, AdminClient, invalid_address, strip_scheme};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::console::Exit;
use crate::cli_core::credentials::ADMIN_CONNECT_TIMEOUT;
use crate::cli_core::error::CliError;
use crate::cli_core::lab_manifest::LabManifest;

/// How long an admin command waits for one node in `--admin` before it also tries the next. A frozen node delays the
/// command by this much, and a node that is only slow can still be selected.
const ADMIN_FAILOVER_DELAY: Duration = Duration::from_millis(500);

/// How long a command waits for a silent node that may be ready, if another node has responded but is not ready.
const MAX_WAIT_FOR_READY_NODE: Duration = Duration::from_secs(5);

impl AdminClient {
    /// Connects to the first ready node in `target`. If none is ready, as after a loss of quorum, connects to the node
    /// with the fewest unmet readiness conditions.
    pub(super) async fn connect(target: AdminAddress, world: &World) -> Result<Self, CliError> {
        let target = Box::pin(target.with_rest_of_lab(world)).await;
        if !target.address.contains(',') {
            return Self::connect_to_node(target, world).await;
        }
        let mut addresses = parse_list(&target.address)?.into_iter();
        let mut probes = FuturesUnordered::new();
        let mut unready = Vec::new();
        let mut failures = Vec::new();
        let mut last_probe_at = Instant::now();
        loop {
            if let Some(address) = addresses.next() {
                probes.push(Box::pin(probe(target.for_node(address), world)));
                last_probe_at = Instant::now();
            } else if !unready.is_empty() && last_probe_at.elapsed() >= MAX_WAIT_FOR_READY_NODE {
                break;
            }
            match timeout(ADMIN_FAILOVER_DELAY, probes.next()).await {
                Ok(Some(Ok((admin, 0)))) => return Ok(admin),
                Ok(Some(Ok(node))) => unready.push(node),
                Ok(Some(Err(error))) if error.exit == Exit::Usage => return Err(error),
                Ok(Some(Err(error))) => failures.push(error),
                Ok(None) => break,
                Err(_) => {} // the node may only be slow, so its probe continues alongside the next one
            }
        }
        let best = unready.into_iter().min_by_key(|(_, unmet_conditions)| *unmet_conditions);
        best.map(|(admin, _)| admin).ok_or_else(|| all_failed(&failures))
    }
}

impl AdminAddress {
    /// Returns the first listed address, for a command whose meaning depends on the node that it reaches.
    pub(super) fn first(&self) -> Self {
        self.for_node(self.address.split(',').next().unwrap_or_default().trim())
    }

    /// Adds the other nodes of a running lab if the default address is one of its nodes, which a user may well kill.
    async fn with_rest_of_lab(mut self, world: &World) -> Self {
        if !self.is_default {
            return self;
        }
        let own = self.address.replace("localhost:", "127.0.0.1:");
        let Ok(lab) = LabManifest::find(world, Some(own.as_str())) else { return self };

        // Another cluster may have taken the port of a killed node, and a list must never mix two clusters.
        let running = || lab.nodes.iter().filter(|node| node.running_process().is_some());
        if running().all(|node| node.admin != own) {
            let connected = timeout(ADMIN_CONNECT_TIMEOUT, world.network.connect(&self.address)).await;
            if !matches!(connected, Ok(Err(_))) {
                return self;
            }
        }
        for node in running().filter(|node| node.admin != own) {
            self.address += &format!(",{}", node.admin);
        }
        self
    }

    fn for_node(&self, address: &str) -> Self {
        let mut node = self.clone();
        node.address = address.to_owned();
        node.is_default = false;
        node
    }
}

/// Splits a list of addresses. All are validated, so that a mistake is reported before a failover depends on it.
fn parse_list(list: &str) -> Result<Vec<&str>, CliError> {
    let parse = |text| {
        let address = strip_scheme(text)?;
        match address.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(address),
            _ => Err(invalid_address(text)),
        }
    };
    list.split(',').map(str::trim).map(parse).collect()
}

/// Connects to one node, and returns the connection with the number of the node's unmet readiness conditions.
async fn probe(node: AdminAddress, world: &World) -> Result<(AdminClient, usize), CliError> {
    let admin = AdminClient::connect_to_node(node, world).await?;
    // The kernel accepts connections for a frozen process, so only a response shows that the node is running.
    let readiness = admin.call_probe(get_readiness(&admin)).await?;
    Ok((admin, readiness.missing.len()))
}

fn all_failed(failures: &[CliError]) -> CliError {
    let reasons: Vec<&str> = failures.iter().filter_map(|failure| failure.message.lines().next()).collect();
    let message = format!("cannot use any of the listed nodes:\n  {}", reasons.join("\n  "));
    let first_with_hints = failures.iter().find(|failure| !failure.hints.is_empty());
    let hints = first_with_hints.map(|failure| failure.hints.clone()).unwrap_or_default();
    let default_hint = "check that the nodes are running, or set other addresses with --admin or DOHLE_ADMIN";
    CliError::cannot_connect(HintedError { message, hints }).or_hint(default_hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_address_must_have_a_host_and_a_port() {
        assert_eq!(parse_list("a:1, http://b:2/,[::1]:3"), Ok(vec!["a:1", "b:2", "[::1]:3"]));
        for (list, invalid) in [("a:1,b", "b"), ("a:1,", ""), ("a:1,:2", ":2"), ("a:1,b:65536", "b:65536")] {
            assert_eq!(parse_list(list), Err(invalid_address(invalid)));
        }
    }
}
