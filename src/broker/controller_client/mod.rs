//! Communicates with the controllers: sessions, commands and the metadata feed.

pub(crate) mod in_flight;
pub(crate) mod isr_proposals;
pub(crate) mod link;
pub(crate) mod metadata_feed;
pub(crate) mod producer_ids;
mod reservations;
pub(crate) mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::base::cooldown::Cooldown;
use crate::base::executor::Task;
use crate::base::ids::{BrokerEpoch, IncarnationId, NodeId, ProducerId, TopicId};
use crate::base::shared_work::SharedWork;
use crate::base::sync::Mutex;
use crate::controller::{Command, ProducerIdBlock, Reply};
use crate::metadata::nodes::{Node, Registration};
use in_flight::InFlightCommands;
use link::{ControllerLink, SubmitError, broker_origin};
use producer_ids::ProducerIds;

/// How long a broker waits for its registration, and then for a new block of producer ids.
const PRODUCER_IDS_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a failure to fetch producer ids is logged. Any client's request can cause an attempt.
const PRODUCER_IDS_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A broker's link to the controllers, with its registration and the producer ids that they have assigned to it.
pub(crate) struct ControllerAccess {
    node: NodeId,
    pub(super) link: ControllerLink,
    pub(super) in_flight: InFlightCommands,
    /// This process's registration, as it is sent to the controller.
    registration: Registration,
    /// The broker epoch, which is `None` until this process has registered.
    epoch: watch::Sender<Option<BrokerEpoch>>,
    producer_ids: Arc<ProducerIds>,
    /// The start time of the last completed `Broker::refresh_metadata`, on the clock of `Broker::now`.
    metadata_refreshed_at: AtomicU64,
    /// The command that concurrent callers of `Broker::sync_metadata_together` share.
    shared_sync: SharedWork<bool>,
    /// The latest request to cancel each topic's replacement (`reservations.rs`). Some may have finished.
    cancellations: Mutex<BTreeMap<TopicId, Task>>,
}

impl ControllerAccess {
    pub(super) fn new(
        node: NodeId,
        link: ControllerLink,
        registration: Registration,
        producer_ids: Arc<ProducerIds>,
    ) -> Self {
        let epoch = watch::Sender::new(None);
        Self {
            node,
            link,
            in_flight: InFlightCommands::new(),
            registration,
            epoch,
            producer_ids,
            metadata_refreshed_at: AtomicU64::default(),
            shared_sync: SharedWork::default(),
            cancellations: Mutex::default(),
        }
    }

    pub(super) fn epoch(&self) -> Option<BrokerEpoch> {
        *self.epoch.borrow()
    }

    /// Returns whether `node` was registered by this process.
    pub(super) fn is_this_incarnation(&self, node: &Node) -> bool {
        node.registration.incarnation == self.incarnation()
    }

    pub(super) fn incarnation(&self) -> IncarnationId {
        self.registration.incarnation
    }

    /// Allocates the id of an idempotent producer. Returns `None` if none is left and the controller assigns no more.
    pub(crate) async fn producer_id(&self) -> Option<ProducerId> {
        self.producer_ids.allocate().await
    }

    /// Waits for a block of producer ids if none are left, because the transaction coordinator cannot wait for one.
    pub(crate) async fn ensure_producer_ids(&self) {
        self.producer_ids.wait_until_available().await;
    }

    /// Fetches blocks of producer ids on demand, for as long as the broker runs.
    pub(super) async fn refill_producer_ids(&self) {
        let mut warnings = Cooldown::<Instant>::default();
        loop {
            let refilled = self.producer_ids.refill(Box::pin(self.allocate_producer_ids())).await;
            if let Err(error) = refilled
                && warnings.try_start(Instant::now(), PRODUCER_IDS_WARNING_INTERVAL)
            {
                warn!(event = "producer_ids.allocation_failed", %error, "failed to fetch producer ids");
            }
        }
    }

    async fn allocate_producer_ids(&self) -> Result<ProducerIdBlock, SubmitError> {
        let max_wait = PRODUCER_IDS_TIMEOUT;
        let mut registered = self.epoch.subscribe();
        let epoch = timeout(max_wait, registered.wait_for(Option::is_some)).await;
        let Some(epoch) = epoch.ok().and_then(|epoch| *epoch.ok()?) else {
            return Err(SubmitError::NotReady("this broker is not registered yet".to_owned()));
        };
        let command = Command::AllocateProducerIds { node: self.node, epoch };
        match self.link.submit(&command, &broker_origin("AllocateProducerIds"), max_wait).await?.0 {
            Reply::ProducerIds(block) => Ok(block),
            other => unreachable!("unexpected reply to AllocateProducerIds: {other:?}"),
        }
    }
}
