//! The peer service through which a broker reports the sizes, offsets and traffic of the partitions that it leads.
//! The service also lists what remains on a disk that is being drained, and the disks that hang.
//!
//! Kafka's APIs cannot do this for the admin port: DescribeLogDirs needs a permission on the whole cluster, and no API
//! returns traffic counters. The calling node has already checked its caller's ACLs (`admin/logs.rs`).

use std::collections::BTreeSet;
use std::path::Path;

use tokio::task::yield_now;
use tonic::{Request, Response, Status};

use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex, TopicId, Uuid};
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::leader_logs_server::{LeaderLogs, LeaderLogsServer};
use crate::grpc::peer::{
    FollowersReply, FollowersRequest, LeaderLog, LeaderLogsReply, LeaderLogsRequest, LeaderRemoteLog, ListDiskReply,
    ListDiskRequest, StalledDisksReply, StalledDisksRequest,
};
use crate::partition::{Isolation, Partition, TrafficKind};
use crate::quorum::SetOnce;
use crate::server::kafka::PeerRequestHandler;

/// Partitions that a leader measures before it lets other tasks run, which takes about a millisecond.
pub(super) const LOG_STATS_PARTITIONS_PER_YIELD: usize = 1_024;

struct LeaderLogsService(SetOnce<PeerRequestHandler>);

/// Creates the service for the peer port.
pub(crate) fn service(handler: SetOnce<PeerRequestHandler>) -> LeaderLogsServer<impl LeaderLogs> {
    LeaderLogsServer::new(LeaderLogsService(handler))
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

impl LeaderLogs for LeaderLogsService {
    async fn followers(&self, request: Request<FollowersRequest>) -> Result<Response<FollowersReply>, Status> {
        let request = request.into_inner();
        let broker = self.0.get()?.broker_for(&request.cluster_id)?.clone();
        let id = <[u8; 16]>::try_from(request.topic_id.as_ref()).ok().map(|id| TopicId(Uuid(id)));
        let partition = id.and_then(|id| broker.partition(id, PartitionIndex(request.partition)).ok());
        let progress = partition.and_then(|partition| partition.replication_progress());
        let (end, start, ends) =
            progress.ok_or_else(|| Status::unavailable("this node does not lead the partition"))?;
        let end_offsets = ends.into_iter().map(|(node, end)| (node.0, end.0)).collect();
        Ok(Response::new(FollowersReply { end_offset: end.0, epoch_start_offset: start.0, end_offsets }))
    }

    async fn list_disk(&self, request: Request<ListDiskRequest>) -> Result<Response<ListDiskReply>, Status> {
        let request = request.into_inner();
        let broker = self.0.get()?.broker_for(&request.cluster_id)?.clone();
        let Some(listed) = broker.list_disk_contents(Path::new(&request.path)).await else {
            return Ok(Response::new(ListDiskReply::default()));
        };
        let contents = listed.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(ListDiskReply {
            is_found: true,
            replicas: contents.replicas,
            offline_replicas: contents.offline_replicas,
            deleted_replicas: contents.deleted_replicas,
            deleted_topics: contents.deleted_topics.iter().map(ToString::to_string).collect(),
            stray_replicas: contents.stray_replicas,
            archives: contents.archives,
            unknown_dirs: contents.unknown_dirs.iter().map(|path| path.display().to_string()).collect(),
            data_dir: contents.data_dir.display().to_string(),
        }))
    }

    async fn list_stalled_disks(
        &self,
        request: Request<StalledDisksRequest>,
    ) -> Result<Response<StalledDisksReply>, Status> {
        let request = request.into_inner();
        let disks = self.0.get()?.broker_for(&request.cluster_id)?.disk_statuses();
        let paths = disks.iter().filter(|disk| disk.is_stalled).map(|disk| disk.path.display().to_string()).collect();
        Ok(Response::new(StalledDisksReply { paths }))
    }

    async fn describe(&self, request: Request<LeaderLogsRequest>) -> Result<Response<LeaderLogsReply>, Status> {
        let request = request.into_inner();
        let broker = self.0.get()?.broker_for(&request.cluster_id)?.clone();
        let ids = request.topic_ids.iter().filter_map(|id| Some(TopicId(Uuid(id.as_ref().try_into().ok()?))));
        let ids = ids.collect::<BTreeSet<_>>();
        let image = broker.image();
        let mut led = Vec::new();
        for topic in ids.into_iter().filter_map(|id| image.topics().get(id)) {
            let partitions = topic.partitions().filter(|(_, it)| it.state.leader == Some(broker.node()));
            let is_tiered = image.is_tiered(topic.id);
            led.extend(partitions.map(|(index, _)| (topic.id, index, is_tiered)));
        }
        let now = broker.world().clock.now();
        let mut logs = Vec::with_capacity(led.len());
        for chunk in led.chunks(LOG_STATS_PARTITIONS_PER_YIELD) {
            for (topic, index, is_tiered) in chunk {
                logs.extend(
                    broker.partition(*topic, *index).ok().and_then(|replica| measure(&replica, *is_tiered, now)),
                );
            }
            yield_now().await;
        }
        Ok(Response::new(LeaderLogsReply { logs }))
    }
}

/// Returns `None` if this broker may no longer be the leader, or does not know the high watermark yet.
fn measure(partition: &Partition, is_tiered: bool, now: WallMillis) -> Option<LeaderLog> {
    let (start, _) = partition.earliest_offset().ok()?;
    let (end, epoch) = partition.latest_offset(Isolation::ReadUncommitted).ok()?;
    let traffic = partition.traffic.counts();
    Some(LeaderLog {
        topic_id: partition.topic.0.0.to_vec().into(),
        partition: partition.index.0,
        leader_epoch: epoch.0,
        size_bytes: partition.size(),
        start_offset: start.0,
        end_offset: end.0,
        records_in: traffic.get(TrafficKind::MessagesIn),
        bytes_in: traffic.get(TrafficKind::BytesIn),
        bytes_out: traffic.get(TrafficKind::BytesOut),
        remote: is_tiered.then(|| measure_remote(partition, start, now)),
    })
}

fn measure_remote(partition: &Partition, start: Offset, now: WallMillis) -> LeaderRemoteLog {
    let remote = partition.remote_log();
    let status = partition.tiering_status();
    LeaderRemoteLog {
        // The local start follows the start with a delay.
        local_start_offset: partition.log_ends().log_start.max(start).0,
        end_offset: remote.map_or(start, |remote| remote.end()).0,
        size_bytes: remote.map_or(0, |remote| remote.bytes()),
        pending_bytes: status.pending_bytes,
        pending_ms: status.pending_since.map(|since| now.ms_since(since)),
    }
}
