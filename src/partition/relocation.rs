//! Supports moving a replica's log to another log directory.
//!
//! A replica that moves keeps its role. Other brokers notice at most that they have to open a stream again.

use std::sync::Arc;

use super::state::Partition;
use crate::base::ids::Offset;
use crate::log::{LogCopy, LogError, LogFiles, Manifest};

impl Partition {
    /// Marks the start or the end of a move. The log is not compacted in between. Waits for a running flush.
    pub(crate) fn set_moving(self: &Arc<Self>, is_moving: bool) {
        let _flush_guard = self.lock_flush();
        self.with_state(|state, effects| {
            state.log.set_moving(is_moving);
            state.mark_used(self, effects);
        });
    }

    /// Durably replaces the log's manifest, and calls `on_written` before a move can begin. Returns false without doing
    /// either if the log is being moved. Blocks on disk I/O.
    pub(crate) fn replace_manifest(&self, manifest: &Manifest, on_written: impl FnOnce()) -> Result<bool, LogError> {
        let _flush_guard = self.lock_flush();
        let Some(write) = self.lock().log.manifest_writer() else { return Ok(false) };
        write(manifest)?;
        on_written();
        Ok(true)
    }

    pub(crate) fn log_files(&self) -> Result<LogFiles, LogError> {
        self.lock().log.files()
    }

    /// Completes `copy` and makes it the replica's log. Returns false if the log has changed too much for that.
    ///
    /// `log_start` and `recovery_point` are the offsets that the target directory has checkpointed. `on_switch` runs
    /// after the switch, before the next flush or truncation can write a checkpoint.
    pub(crate) fn switch_log(
        self: &Arc<Self>,
        copy: &mut LogCopy,
        (log_start, recovery_point): (Offset, Offset),
        on_switch: impl FnOnce(),
    ) -> Result<bool, LogError> {
        let _flush_guard = self.lock_flush();
        let now = self.context.now();
        let is_switched = self.with_state(|state, effects| {
            let is_switched = state.log.log_start() == log_start && state.log.switch_to(copy, recovery_point)?;
            if is_switched {
                *self.log_dir.lock() = state.log.log_dir().into();

                // Logs are often moved off a disk that is about to fail, and the replica keeps its role if that disk
                // hangs. So nothing may go on waiting for it: neither a stream's read, nor the next maintenance run.
                state.reject_lagging_streams(now);
                state.maintenance.run_requested = false;
                state.request_maintenance(self, effects);
            }
            Ok::<_, LogError>(is_switched)
        })?;
        if is_switched {
            on_switch();
        }
        Ok(is_switched)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures_util::FutureExt;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, PartitionEpoch, PartitionIndex, TopicId, Uuid};
    use crate::base::tests::inert_world::inert_world;
    use crate::base::tests::memory_disk::MemoryDisk;
    use crate::config;
    use crate::log::{Log, LogDir, Manifest};
    use crate::metadata::Image;
    use crate::partition::effects::PartitionEffect;
    use crate::partition::state::Role;
    use crate::partition::{BrokerContext, ProducerLoader, SendQueue, TargetRole, TopicSettings};
    use crate::record::BatchBuilder;
    use crate::replication_rules::StreamId;
    use crate::replication_rules::effect::{FollowerId, OpenRequest, OpenResponse};
    use crate::replication_rules::isr::{BrokerStatus, ReplicaInfo};
    use crate::replication_rules::leader::{Acks, LeaderAssignment};

    const EPOCH: LeaderEpoch = LeaderEpoch(0);

    /// Opens a stream for the follower `node`, whose log ends at `log_end`. The stream's id is the node's.
    fn open_stream(partition: &Arc<Partition>, node: i32, log_end: Offset) {
        let open = OpenRequest {
            stream: StreamId(node as u64),
            leader_epoch: EPOCH,
            log_start: Offset(0),
            log_end,
            last_epoch: (log_end > Offset(0)).then_some(EPOCH),
            is_start_in_doubt: false,
            is_rebuilding: false,
            remote_end: Offset(0),
            needs_comparison: false,
        };
        let from = FollowerId { id: NodeId(node), broker_epoch: BrokerEpoch(1) };
        let (response, _) = partition.on_open(from, &open, &Arc::new(SendQueue::default()));
        assert!(matches!(response, OpenResponse::Ok { .. }), "{response:?}");
    }

    #[test]
    fn a_move_repeats_only_the_work_that_may_be_waiting_for_the_old_disk() {
        let disk = Arc::new(MemoryDisk::default());
        let manifest = Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0));
        let (node, _) = config::load(None, [], &[]);
        let settings = TopicSettings::resolve(manifest.topic, &Image::default(), NodeId(1), &node);
        let log = Log::create(disk.clone(), Path::new("/a/t-0"), &manifest, settings.log, WallMillis(0)).unwrap();
        let context = Arc::new(BrokerContext::new(NodeId(1), inert_world()));
        let producers = ProducerLoader::new(context.moment()).producers;
        let identity = (manifest.topic, "t".into(), manifest.partition);
        let partition = Partition::new(context, identity, log, producers, Offset(0), settings);

        let status = BrokerStatus { broker_epoch: BrokerEpoch(1), active: true, disk_full: false };
        let describe = |node| ReplicaInfo { id: NodeId(node), in_isr: true, adding: false, status };
        let assignment = LeaderAssignment {
            leader_epoch: EPOCH,
            partition_epoch: PartitionEpoch(0),
            unclean_epoch: None,
            replicas: [1, 2, 3].map(describe).into(),
            awaits_flush: false,
        };
        partition.apply_role(&TargetRole::Lead(assignment)).unwrap();
        let batch = BatchBuilder::new().record(WallMillis(1), None, Some(b"value"), &[]).build();
        drop(partition.produce(vec![batch], Acks::Leader).unwrap());
        open_stream(&partition, 2, Offset(0));
        open_stream(&partition, 3, Offset(1));

        let target = LogDir::open(disk, Path::new("/b")).unwrap();
        let mut copy = LogCopy::new(&target, "t".into(), manifest.partition, Uuid([2; 16]));
        copy.step(&partition.log_files().unwrap(), u64::MAX).unwrap();
        copy.publish(&manifest).unwrap();
        partition.with_state(|state, effects| state.request_maintenance(&partition, effects));
        let take_effects = || partition.context.effects.next().now_or_never().unwrap_or_default();
        take_effects();
        assert!(partition.switch_log(&mut copy, (Offset(0), Offset(0)), || ()).unwrap());
        assert!(take_effects().iter().any(|effect| matches!(effect, PartitionEffect::Maintenance(_))));

        let state = partition.lock();
        let Role::Leading(leader) = &state.role else { panic!("the replica should still lead") };
        assert_eq!(leader.streams.iter().map(|stream| stream.id).collect::<Vec<_>>(), [StreamId(3)]);
    }
}
