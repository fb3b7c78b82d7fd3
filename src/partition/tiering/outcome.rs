//! Looks up in the store how a transaction has ended whose marker this log has lost.
//!
//! Records are uploaded only after their transaction has ended (T3). One that is open although it has remote records
//! has therefore lost its marker in an unclean election. A marker with another outcome would make the same records
//! committed on one side of the local start, and aborted on the other.

use std::sync::Arc;

use tracing::warn;

use crate::metadata::remote::RemoteLog;
use crate::partition::PartitionError;
use crate::partition::state::Partition;
use crate::remote::{PartitionKey, RemoteAccess, RemoteError};
use crate::replication_rules::producers::UnendedTransaction;

impl Partition {
    /// Fails with `INVALID_TXN_STATE` if the store has another outcome for `open`, and with a retriable error if it may
    /// have one but cannot be read. Does not wait unless the transaction began below the remote end.
    pub(crate) async fn check_uploaded_outcome(
        &self,
        open: UnendedTransaction,
        is_commit: bool,
    ) -> Result<(), PartitionError> {
        let is_uploaded = |remote: &RemoteLog| remote.has_records() && open.first_offset < remote.end();
        let Some(remote) = self.remote_log().filter(is_uploaded) else { return Ok(()) };
        let access = self.context.remote().ok_or(PartitionError::RemoteUnavailable)?;
        let reader = Arc::clone(access);
        let key = (self.topic, self.index);
        let lookup = async move { find_outcome(&reader, key, remote, open).await };

        match access.run(lookup).await.ok_or(PartitionError::RemoteUnavailable)? {
            Ok(Some(was_committed)) if was_committed != is_commit => Err(PartitionError::ContradictsStore),
            Ok(_) => Ok(()),
            Err(error) => {
                warn!(
                    event = "remote.outcome_unknown",
                    topic = %self.name,
                    partition = %self.index,
                    producer_id = open.producer.0,
                    %error,
                    "left a transaction open, because the outcome of its uploaded records could not be read"
                );
                Err(PartitionError::RemoteUnavailable)
            }
        }
    }
}

/// Returns whether `open` was committed, or `None` if the store has neither its first batch nor its last one.
pub(super) async fn find_outcome(
    access: &RemoteAccess,
    key: PartitionKey,
    remote: RemoteLog,
    open: UnendedTransaction,
) -> Result<Option<bool>, RemoteError> {
    let list = access.list(key, &remote).await?;
    let mut batches = [open.first_offset, open.last_offset].into_iter();
    let Some((offset, segment)) = batches.find_map(|offset| Some((offset, list.find(offset)?))) else {
        return Ok(None);
    };
    let summary = access.bucket()?.read_summary(key, segment).await?;
    let mut aborts = summary.aborted.iter().filter(|abort| abort.producer == open.producer);
    Ok(Some(!aborts.any(|abort| (abort.first..=abort.last).contains(&offset))))
}
