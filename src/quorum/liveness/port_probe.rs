//! Checks whether a process has died by connecting to its port.

use std::io;
use std::sync::Arc;

use tokio::time::{sleep, timeout};

use crate::base::limits::{PORT_PROBE_PAUSE, PORT_PROBE_TIMEOUT};
use crate::base::network::Network;

/// The number of refused connections that indicate a dead process. A restarting process also refuses briefly.
pub(crate) const PROBE_ATTEMPTS: usize = 2;

/// The result of probing a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortStatus {
    /// Every connection attempt was refused, so the process is dead.
    Refused,
    Open,
    /// The attempt timed out or failed for another reason, so the state of the process is unknown.
    Unknown,
}

/// Connects to `address`, and tries again if the connection is refused.
pub(crate) async fn probe_port(network: Arc<dyn Network>, address: String) -> PortStatus {
    for attempt in 0..PROBE_ATTEMPTS {
        if attempt > 0 {
            sleep(PORT_PROBE_PAUSE).await;
        }
        match timeout(PORT_PROBE_TIMEOUT, network.connect(&address)).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Ok(Ok(_)) => return PortStatus::Open,
            Ok(Err(_)) | Err(_) => return PortStatus::Unknown,
        }
    }
    PortStatus::Refused
}
