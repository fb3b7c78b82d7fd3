//! Briefly delays metadata responses while an active broker is suspected to be dead.
//!
//! A client whose connection broke immediately requests metadata. If the response still names the dead broker as
//! leader, librdkafka (2.12) does not retry until its next topic scan, up to a second later. A delayed response costs
//! only the time that the election takes anyway.
//!
//! The wait is bounded, and ends once every suspect is fenced or reachable again. A single broker never waits.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::time::Millis;
use crate::metadata::Image;
use crate::partition::Suspects;

/// How long a Metadata request waits if a leader may be dead. This allows for an election on a busy machine.
const METADATA_ELECTION_WAIT: Duration = Duration::from_millis(500);

/// How long a Metadata request is delayed in case a partition leader has just died. A client may notice the failure
/// slightly earlier than this broker does.
const METADATA_SUSPICION_WAIT: Duration = Duration::from_millis(10);

/// Waits, with a timeout, until no broker that the metadata lists as active is suspected to be dead.
pub(crate) async fn wait_for_suspects(
    mut images: watch::Receiver<Arc<Image>>,
    suspects: &Suspects,
    now: impl Fn() -> Millis,
) {
    let mut changes = suspects.subscribe();
    if images.borrow().nodes().iter().filter(|node| node.is_active()).count() > 1 && suspects.all(now()).is_empty() {
        drop(timeout(METADATA_SUSPICION_WAIT, changes.changed()).await);
    }
    let resolved = async {
        let has_active_suspect = |image: &Image| suspects.all(now()).iter().any(|node| image.nodes().is_active(*node));
        while has_active_suspect(&images.borrow_and_update()) {
            // Ignore errors, because the image and suspect channels stay open longer than any request.
            tokio::select! {
                biased;
                _ = images.changed() => {}
                _ = changes.changed() => {}
            }
        }
    };
    drop(timeout(METADATA_ELECTION_WAIT, resolved).await);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, NodeId, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::nodes::Registration;
    use tokio::time::{Instant, advance};

    const OTHER: NodeId = NodeId(2);

    /// Builds an image with two brokers, the second of which is fenced if `is_fenced` is set.
    fn image(is_fenced: bool) -> Arc<Image> {
        let mut image = Image::default();
        for id in 1..=2 {
            let (node, epoch, at) = (NodeId(id.into()), BrokerEpoch(id.into()), WallMillis(0));
            let directory = DirectoryId(Uuid([id; 16]));
            let registration = Box::new(Registration::example(id));
            let records = [
                MetadataRecord::NodeIdAllocated { node, directory },
                MetadataRecord::NodeRegistered { node, epoch, at, registration },
                MetadataRecord::NodeUnfenced { node, epoch },
            ];
            records.iter().for_each(|record| image.apply(MetadataIndex(id.into()), record));
        }
        if is_fenced {
            image.apply(MetadataIndex(3), &MetadataRecord::NodeFenced { node: OTHER, epoch: BrokerEpoch(2) });
        }
        Arc::new(image)
    }

    /// Returns how many milliseconds a metadata request is delayed while `scenario` runs.
    async fn measure_delay(scenario: impl AsyncFnOnce(&Suspects, &watch::Sender<Arc<Image>>)) -> u128 {
        let (suspects, images, start) = (Suspects::default(), watch::Sender::new(image(false)), Instant::now());
        let now = || Millis(start.elapsed().as_millis() as u64);
        let request = async {
            wait_for_suspects(images.subscribe(), &suspects, now).await;
            start.elapsed().as_millis()
        };
        tokio::join!(request, scenario(&suspects, &images)).0
    }

    #[tokio::test(start_paused = true)]
    async fn waits_for_election_when_client_notices_failure_first() {
        let delay = measure_delay(async |suspects, images| {
            advance(Duration::from_millis(3)).await;
            suspects.on_disconnected(OTHER, Millis(3));
            advance(Duration::from_millis(300)).await;
            images.send_replace(image(true));
        });
        assert_eq!(delay.await, 303);
    }

    #[tokio::test(start_paused = true)]
    async fn stops_waiting_when_suspect_is_reachable_again() {
        let delay = measure_delay(async |suspects, _| {
            suspects.on_disconnected(OTHER, Millis(0));
            advance(Duration::from_millis(20)).await;
            suspects.on_connected(OTHER);
        });
        assert_eq!(delay.await, 20);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_suspect_is_bounded() {
        let delay = measure_delay(async |suspects, _| suspects.on_disconnected(OTHER, Millis(0)));
        assert_eq!(delay.await, METADATA_ELECTION_WAIT.as_millis());
    }
}
