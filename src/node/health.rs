//! Updates the health of this node when it loses the active controller or a disk stalls. Logs each controller outage
//! once.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::admin::limits::HEALTH_POLL;
use crate::broker::Broker;
use crate::quorum::Controller;
use crate::telemetry::{Condition, Health};

/// How long there must be no active controller before a node warns, so that normal elections cause no warning.
const NO_CONTROLLER_WARNING: Duration = Duration::from_secs(3);

/// How often cluster health is checked while no controller is active.
const NO_CONTROLLER_POLL: Duration = Duration::from_millis(50);

/// Keeps the control-plane health conditions up to date on a controller.
pub(super) async fn watch_quorum(controller: Controller, health: Health) {
    let mut tracker = OutageTracker::new(health.clone());
    loop {
        let last = (controller.image().applied(), controller.leader_term());
        let is_active = controller.is_participating();
        tracker.update(is_active, || controller.unreachable_voters());
        health.set(Condition::Metadata, controller.is_current());
        if controller.is_voter() {
            health.set(Condition::Vote, true);
        }
        tokio::select! {
            biased;
            is_running = controller.changed(last) => if !is_running {
                return health.set(Condition::QuorumLeader, false);
            },
            // No event fires when the leader stops responding, so poll as well.
            () = sleep(poll_interval(is_active)) => {}
        }
    }
}

/// Keeps the control-plane health conditions up to date on a node that runs only a broker.
pub(super) async fn watch_controllers(broker: Broker, health: Health) {
    let mut tracker = OutageTracker::new(health);
    loop {
        let is_active = broker.has_controller_contact();
        tracker.update(is_active, || broker.controller_addresses());
        sleep(poll_interval(is_active)).await;
    }
}

/// Marks the node as degraded while one of its log directories is stalled. Never returns.
pub(super) async fn watch_disks(broker: Broker, health: Health) {
    let mut stalled = broker.watch_stalled_disks();
    loop {
        let is_responding = stalled.borrow_and_update().is_empty();
        health.set(Condition::Disks, is_responding);
        if stalled.changed().await.is_err() {
            // The broker is stopping, which must not count as a failure of this task.
            return std::future::pending().await;
        }
    }
}

/// Returns how often to check for an active controller. Checks are more frequent during an outage.
fn poll_interval(is_active: bool) -> Duration {
    if is_active { HEALTH_POLL } else { NO_CONTROLLER_POLL }
}

/// Tracks outages of the active controller, so that each is logged only once.
struct OutageTracker {
    health: Health,
    /// When the current outage began, or `None` if an active controller is reachable.
    down_since: Option<Instant>,
    has_warned: bool,
}

impl OutageTracker {
    fn new(health: Health) -> Self {
        Self { health, down_since: None, has_warned: false }
    }

    /// Records whether a controller is active. If none has been for a long time, logs the `unreachable` addresses.
    fn update(&mut self, is_active: bool, unreachable: impl Fn() -> Vec<String>) {
        self.health.set(Condition::QuorumLeader, is_active);
        if is_active {
            self.down_since = None;
            if std::mem::take(&mut self.has_warned) {
                info!(event = "quorum.available", "a controller is active again");
            }
            return;
        }
        let down_for = self.down_since.get_or_insert_with(Instant::now).elapsed();
        if !self.has_warned && down_for >= NO_CONTROLLER_WARNING {
            self.has_warned = true;
            warn!(
                event = "quorum.unavailable",
                unreachable = unreachable().join(", "),
                "no active controller is reachable. Topics cannot be created and leaders cannot be replaced until a \
                 majority of the controllers can reach each other. If they have moved, add a new address to --seeds"
            );
        }
    }
}
