//! Disaster recovery: builds a cluster's new metadata from a surviving copy that may be out of date.
//!
//! The brokers' disks may reflect metadata changes that the image lacks. So every counter jumps past the values that
//! such changes could have used, and every partition loses its leader until the logs have been compared
//! (`controller/election_rule.rs`).

use std::sync::Arc;

use super::mirrors::{LocalLoss, MirrorRecord};
use super::partitions::{LeaderRecovery, Partition, PartitionState, ReplicaSet};
use super::record::MetadataRecord;
use super::remote::RemoteRecord;
use super::topics::Topic;
use super::{Image, snapshot};
use crate::base::ids::{
    BrokerEpoch, LeaderEpoch, MetadataIndex, NodeId, PartitionIndex, ProducerId, RecoveryId, TopicId,
};

/// How far the metadata log index and the next producer id jump per recovery epoch, to skip values that lost metadata
/// may have used. The jump is small enough that these counters stay exact as JSON numbers.
const COUNTER_STRIDE: u64 = 1 << 20;

/// Returns the highest leader epoch of any partition.
pub(crate) fn highest_leader_epoch(image: &Image) -> LeaderEpoch {
    let partitions = image.topics().iter().flat_map(Topic::partitions);
    partitions.map(|(_, partition)| partition.state.leader_epoch).max().unwrap_or_default()
}

/// Builds the cluster's new metadata from `image`, a copy that survived a disaster. Fences all brokers and removes
/// those in `lost`. `next` identifies this recovery, and `previous` the last one that `image` reflects.
///
/// # Panics
/// If `next` is not later than `previous`.
pub(crate) fn recovered_image(image: &Image, previous: RecoveryId, next: RecoveryId, lost: &[NodeId]) -> Image {
    let steps = u64::try_from(next.epoch().0 - previous.epoch().0).expect("the recovery epoch must increase");
    let jump = steps * COUNTER_STRIDE;
    // The lost metadata may have restored a deleted topic, so its expiry must not delete files. They become strays.
    let image = &Image { restorable: Default::default(), ..image.clone() };
    let kept = snapshot::records(image).filter_map(|mut record| {
        match &mut record {
            MetadataRecord::NodeUnfenced { .. } | MetadataRecord::NodeShuttingDown { .. } => return None,
            // These may be out of date, and every broker reports them again.
            MetadataRecord::NodeSavedStarts { .. } => return None,
            MetadataRecord::NodeRegistered { registration, .. } => registration.remembered_brokers.clear(),
            MetadataRecord::PartitionsCreated { partitions, .. } => {
                partitions.iter_mut().for_each(|partition| await_recovery(partition, next.epoch()));
            }
            // The lost metadata may have promoted the mirror, and clients may have written to its topics since.
            MetadataRecord::Mirror(MirrorRecord::Set(mirror)) if !mirror.is_promoted => {
                let mirror = Arc::make_mut(mirror);
                mirror.is_paused = true;
                mirror.is_recovered = true;
                mirror.revision += jump; // beyond any that a command may have read from the lost metadata
            }
            // The cluster from which this metadata was saved may only be stopped, and may need its objects again.
            MetadataRecord::Remote(RemoteRecord::StoreSet(store)) => *store = Arc::new(store.surrendered()),
            // The lost metadata may have committed newer segment lists, and the brokers may have deleted their copies.
            MetadataRecord::Remote(RemoteRecord::LogsChanged { topic, logs }) => {
                for (index, log) in logs {
                    let partition = image.topics().get(*topic).and_then(|topic| topic.partition(*index));
                    let leader_epoch = partition.map(|partition| partition.state.leader_epoch).unwrap_or_default();
                    *log = log.map(|log| log.recovered(leader_epoch));
                }
            }
            _ => {}
        }
        Some(record)
    });
    let removed = lost.iter().filter(|node| image.nodes().get(**node).is_some());
    let next = ProducerId(image.cluster().next_producer_id.0 + jump.cast_signed());
    let producer_ids = MetadataRecord::ProducerIdsAllocated { node: NodeId(0), epoch: BrokerEpoch(0), next };

    let applied = MetadataIndex(image.applied().0 + jump);
    let mut recovered = Image { applied, ..Image::default() };
    for record in kept.chain(removed.map(|node| MetadataRecord::NodeRemoved { node: *node })).chain([producer_ids]) {
        recovered.apply(applied, &record);
    }

    // The lost metadata may have switched tiering on for any topic, if a broker had a store.
    let has_url = image.remote_brokers().next().is_some();
    let has_directory = image.remote().store().is_some();
    let may_have_uploaded = |topic: &TopicId| has_url || (has_directory && image.is_tiered(*topic));
    for topic in image.topics().iter().map(|topic| topic.id).filter(may_have_uploaded) {
        let logs = image.unknown_remote_logs(topic, PartitionIndex(0));
        recovered.apply(applied, &MetadataRecord::Remote(RemoteRecord::LogsChanged { topic, logs }));
    }

    // The lost metadata may have marked a mirror, and the disaster may have damaged any of its copies (M6).
    let mirrors = image.mirrors();
    for mirror in mirrors.iter().filter(|mirror| !mirror.is_promoted).map(|mirror| mirror.id) {
        let copies = image.mirrored_topics(mirror).filter(|(_, link)| link.awaits_promotion());
        let names = copies.map(|(_, link)| Arc::clone(&link.source_name));
        let mut loss = LocalLoss::extend(mirrors.local_loss(mirror), applied, names);

        // The lost metadata may have had copies, and a mark without any would mean that nothing was lost.
        loss.has_more_topics |= loss.topics.is_empty();
        let loss = Some(loss);
        recovered.apply(applied, &MetadataRecord::Mirror(MirrorRecord::LossChanged { mirror, loss }));
    }
    recovered
}

/// Makes a partition leaderless after a disaster recovery (see [`PartitionState::awaits_recovery`]). Its ISR members
/// become eligible leader replicas (ELR), because they had all committed records when the metadata was saved.
fn await_recovery(partition: &mut Partition, epoch: LeaderEpoch) {
    let old = partition.state;
    partition.state = PartitionState {
        isr: ReplicaSet::EMPTY,
        elr: old.isr.with(old.elr),
        leader: None,
        last_known_leader: old.leader.or(old.last_known_leader),
        leader_epoch: epoch,
        unclean_epoch: Some(epoch),
        recovery: LeaderRecovery::Recovered,
        awaits_recovery: true,
        ..old
    };
}
