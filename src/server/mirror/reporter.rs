//! Sends the progress of all partitions that this broker leads to the controller, many in one command.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::sync::Mutex;
use crate::broker::{Broker, SubmitError};
use crate::controller::{Command, ProgressReport};
use crate::metadata::record::RecordOrigin;

/// How long a report waits for those of other partitions, which usually have the same cause.
const LINGER: Duration = Duration::from_millis(5);

const MAX_REPORTS_PER_COMMAND: usize = 1_000;

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

type Waiter = oneshot::Sender<Result<(), SubmitError>>;

/// The reports that have not been sent yet. Each partition has at most one.
#[derive(Default)]
pub(super) struct Reporter {
    queued: Mutex<BTreeMap<(TopicId, PartitionIndex), (ProgressReport, Waiter)>>,
    wakeup: Notify,
}

impl Reporter {
    /// Queues a report, which replaces the partition's earlier one. The controller ignores a report that is outdated,
    /// so only the metadata shows whether one has had an effect.
    pub fn send(&self, report: ProgressReport) -> oneshot::Receiver<Result<(), SubmitError>> {
        let (waiter, result) = oneshot::channel();
        self.queued.lock().insert((report.topic, report.index), (report, waiter));
        self.wakeup.notify_one();
        result
    }

    /// Sends the queued reports, for ever.
    pub async fn run(&self, broker: &Broker) {
        let origin = RecordOrigin {
            principal: "broker".to_owned(),
            api: "ReportMirrorProgress".to_owned(),
            reason: "the node reported the progress of its mirrored partitions".to_owned(),
            ..RecordOrigin::default()
        };
        loop {
            self.wakeup.notified().await;
            sleep(LINGER).await;
            let mut queued = std::mem::take(&mut *self.queued.lock()).into_values();
            let mut result = Ok(());
            while queued.len() > 0 {
                let (partitions, waiters): (Vec<_>, Vec<_>) = queued.by_ref().take(MAX_REPORTS_PER_COMMAND).unzip();

                // After one failure the others fail too, so that no partition waits for several timeouts.
                if result.is_ok() {
                    let command = Command::ReportMirrorProgress { node: broker.node(), partitions };
                    result = Box::pin(broker.submit(&command, &origin, SUBMIT_TIMEOUT)).await.map(drop);
                }
                for waiter in waiters {
                    let _ = waiter.send(result.clone()); // the partition may not be waiting
                }
            }
        }
    }
}
