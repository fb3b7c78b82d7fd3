//! Counts the TLS and SASL handshakes of the Kafka port, and logs those that fail.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, warn};

use super::transport::disconnect::DisconnectReason;
use crate::base::cooldown::Cooldown;
use crate::base::sync::Mutex;

/// The minimum time between two warnings about failed handshakes, because anyone can cause them.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// The number of handshakes by listener and outcome. Clones share the counts.
#[derive(Clone, Default)]
pub(crate) struct HandshakeCounts(Arc<Mutex<Counts>>);

#[derive(Default)]
struct Counts {
    by_outcome: BTreeMap<(String, &'static str), u64>,
    warning_cooldown: Cooldown<Instant>,
}

impl HandshakeCounts {
    /// Counts a finished handshake, and logs it if it failed.
    pub(super) fn record(&self, listener: &str, from: SocketAddr, failure: Option<&DisconnectReason>) {
        let outcome = match failure {
            None => "succeeded",
            Some(DisconnectReason::TlsFailed(_) | DisconnectReason::TlsRequired) => "tls_failed",
            Some(DisconnectReason::HandshakeTimeout) => "timed_out",
            Some(DisconnectReason::TooManyHandshakes) => "evicted",
            Some(DisconnectReason::Io(_) | DisconnectReason::ClosedByClient | DisconnectReason::NoMetadata) => "closed",
            Some(_) => "sasl_failed",
        };
        let mut counts = self.0.lock();
        *counts.by_outcome.entry((listener.to_owned(), outcome)).or_default() += 1;
        let Some(reason) = failure else { return };
        let is_logged_by_sasl = matches!(reason, DisconnectReason::LoginFailed);
        if outcome != "closed"
            && !is_logged_by_sasl
            && counts.warning_cooldown.try_start(Instant::now(), WARNING_INTERVAL)
        {
            warn!(event = "kafka.handshake_failed", listener, %from, %reason, "a client's handshake failed");
        } else {
            debug!(event = "kafka.connection_ended", %from, %reason, "client connection closed");
        }
    }

    pub(crate) fn by_outcome(&self) -> BTreeMap<(String, &'static str), u64> {
        self.0.lock().by_outcome.clone()
    }
}
