//! Periodically moves partition leadership back to the preferred replicas, while this controller is active.
//!
//! Otherwise, one node would lead every partition after a few restarts. Kafka checks every 300 s. The default here is
//! shorter, because a check is cheap and `controller::find_imbalanced` selects only partitions that may move.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::decision_loop::internal_origin;
use crate::base::World;
use crate::base::limits::{REBALANCE_INTERVAL, REBALANCE_PAUSE};
use crate::config::{Origin, ResolvedConfig};
use crate::controller::{Command, ElectLeaders, ElectionKind, find_imbalanced};
use crate::quorum::controller::Controller;

const INTERVAL: &str = "leader.imbalance.check.interval.seconds";

pub(crate) struct LeaderBalancer {
    pub world: World,
    pub controller: Controller,
}

/// Returns the interval between leader balance checks, or `None` if automatic balancing is disabled.
pub(crate) fn interval(settings: &ResolvedConfig) -> Option<Duration> {
    let is_set = *settings.origin(INTERVAL) != Origin::Default;
    let seconds = u64::try_from(settings.number(INTERVAL)).expect("the interval is validated to be at least 1");
    let interval = if is_set { Duration::from_secs(seconds) } else { REBALANCE_INTERVAL };
    settings.boolean("auto.leader.rebalance.enable").then_some(interval)
}

impl LeaderBalancer {
    pub async fn run(self, interval: Duration) {
        loop {
            sleep(interval).await;
            while self.controller.leader_term().is_leader && self.rebalance().await {
                sleep(REBALANCE_PAUSE).await;
            }
        }
    }

    /// Elects preferred leaders for a limited number of partitions. Returns `false` if there are none or on error.
    async fn rebalance(&self) -> bool {
        let partitions = find_imbalanced(&self.controller.image(), self.world.clock.now());
        if partitions.is_empty() {
            return false;
        }
        info!(event = "leaders.rebalanced", partitions = partitions.len(), "started electing preferred leaders");
        let request = ElectLeaders { kind: ElectionKind::Preferred, partitions: Some(partitions) };
        let (command, origin) = (Command::ElectLeaders(request), internal_origin("RebalanceLeaders"));
        // If the command fails, the next check selects the same partitions.
        if let Err(error) = self.controller.submit(command, origin).await {
            warn!(event = "leaders.rebalance_failed", %error, "failed to elect preferred leaders");
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{RawSetting, load};

    #[test]
    fn interval_is_short_unless_configured_or_disabled() {
        let with = |set: &[&str]| {
            let given: Vec<_> =
                set.iter().map(|setting| RawSetting::from_set_arg(setting).expect("key=value")).collect();
            interval(&load(None, [], &given).0)
        };
        assert_eq!(with(&[]), Some(REBALANCE_INTERVAL));
        assert_eq!(with(&["leader.imbalance.check.interval.seconds=300"]), Some(Duration::from_secs(300)));
        assert_eq!(with(&["auto.leader.rebalance.enable=false"]), None);
    }
}
