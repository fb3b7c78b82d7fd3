//! Confirms with the active controller that this broker's metadata is current.
//!
//! A leader that was frozen or cut off does not know that it has been replaced, and its log ends before that of the new
//! leader. If it reported a valid offset as out of range, the consumer would reset its position.
//!
//! The lease cannot prevent that. A leader may be replaced before its lease ends, and after a freeze the lease is
//! renewed by old messages in the socket buffer. So the broker sends a no-op command. The controller confirms its term
//! with a quorum and returns its position in the metadata log, and the broker applies the log up to there.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::link::broker_origin;
use crate::base::limits::{COMMAND_TIMEOUT_MS, METADATA_REFRESH_INTERVAL_MS, METADATA_REFRESH_TIMEOUT_MS};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::broker::Broker;
use crate::controller::{AlterPartitions, Command};

impl Broker {
    /// Waits until this broker has applied all metadata that was committed before the call. Returns false if no
    /// controller confirms that in time, and without waiting if the broker has lost contact with the controllers.
    pub async fn sync_metadata(&self) -> bool {
        if Mutant::StaleLeaderOutOfRange.is_enabled() {
            return true;
        }
        let context = &self.0.context;
        !context.lease.is_expired(context.now()) && self.sync_within(COMMAND_TIMEOUT_MS).await
    }

    /// Tries to sync the metadata, unless a sync that started very shortly before this call has already finished.
    ///
    /// This is for frequent requests that must also be served without a controller.
    pub fn refresh_metadata(&self) -> impl Future<Output = ()> + use<> {
        let (broker, called_at) = (self.clone(), self.0.context.now());
        async move {
            let refreshed_at = &broker.0.metadata_refreshed_at;
            if called_at.ms_since(Millis(refreshed_at.load(Ordering::Acquire))) >= METADATA_REFRESH_INTERVAL_MS {
                // Record the start time, because the process may be frozen while the reply is in flight.
                let started_at = broker.0.context.now();
                broker.sync_within(METADATA_REFRESH_TIMEOUT_MS).await;
                refreshed_at.fetch_max(started_at.0, Ordering::Release);
            }
        }
    }

    async fn sync_within(&self, timeout_ms: u64) -> bool {
        let Some(epoch) = self.epoch() else { return false };
        let no_op = Command::AlterPartitions(AlterPartitions { leader: self.node(), epoch, partitions: Vec::new() });
        let sync = async {
            let (origin, command_timeout) = (broker_origin("SyncMetadata"), Duration::from_millis(COMMAND_TIMEOUT_MS));
            let Ok((_, index)) = self.0.link.submit(&no_op, &origin, command_timeout).await else { return false };
            self.wait_for_index(index).await;
            true
        };
        timeout(Duration::from_millis(timeout_ms), sync).await.unwrap_or(false)
    }
}
