//! Describes a broker's log directories and moves replicas between them, with Kafka requests that are relayed as the
//! caller. Kafka's APIs list only the open replicas, so a directory's other contents come from a peer service.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tonic::Status;
use tracing::info;

use super::handle::NodeHandle;
use super::limits::RELAY_RETRY_TIMEOUT;
use super::session::{RelaySession, log_outcome};
use crate::base::ids::NodeId;
use crate::base::quote::{excerpt, format_command};
use crate::client::{BrokerConnection, ClientError};
use crate::grpc::admin::{
    DescribeDiskContentsRequest, DescribeNodeRequest, Disk, DiskContents, DiskReplica, MoveReplicaRequest, NodeDisks,
    ReplicaMove,
};
use crate::grpc::join_hints;
use crate::grpc::peer::leader_logs_client::LeaderLogsClient;
use crate::grpc::peer::{ListDiskRequest, StalledDisksRequest};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use crate::kafka_wire::messages::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResult};
use crate::metadata::nodes::Node;
use crate::peer_transport::{Lane, Peer};

/// How long a broker may take to list a log directory. It has to wait for the disk once.
const LIST_DISK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn describe(
    node: NodeHandle,
    session: RelaySession,
    DescribeNodeRequest { node_id }: DescribeNodeRequest,
) -> Result<NodeDisks, Status> {
    let connection = connect(&session, node_id).await?;
    let mut disks = Box::pin(fetch_disks(&connection)).await?;

    // The sizes and the replicas are still useful if only this second request fails.
    let stalled = Box::pin(fetch_stalled(&node, &session, node_id)).await.ok();
    mark_stalled(&mut disks, stalled.as_deref());
    Ok(NodeDisks { node_id, disks })
}

/// Returns the paths of a broker's stalled disks. Kafka's response cannot say that a directory hangs without saying
/// that it has failed.
async fn fetch_stalled(node: &NodeHandle, session: &RelaySession, node_id: i32) -> Result<Vec<String>, Status> {
    let state = node.state()?;
    let address = &find_running_broker(session, node_id)?.registration.peer_address;
    let request = StalledDisksRequest { cluster_id: Bytes::copy_from_slice(&state.services.cluster.id.0.0) };
    let list = |channel| async move { LeaderLogsClient::new(channel).list_stalled_disks(request).await };
    let peer = Peer::new(&state.world, address.as_str(), Lane::CatchUp);
    let stalled = Box::pin(peer.call(LIST_DISK_TIMEOUT, list)).await.map_err(|error| {
        let message = format!("node {node_id} failed to report the state of its disks: {error}");
        Status::unavailable(join_hints(message, ["run `dohle status`"]))
    })?;
    Ok(stalled.paths)
}

/// Marks the disks whose paths are in `stalled`, which is `None` if the broker has not reported them.
fn mark_stalled(disks: &mut [Disk], stalled: Option<&[String]>) {
    for disk in disks {
        disk.is_stalled = stalled.is_some_and(|paths| paths.contains(&disk.path));
        disk.is_stall_unknown = stalled.is_none();
    }
}

pub(super) async fn describe_contents(
    node: NodeHandle,
    session: RelaySession,
    DescribeDiskContentsRequest { node_id, path }: DescribeDiskContentsRequest,
) -> Result<DiskContents, Status> {
    let state = node.state()?;
    let address = &find_running_broker(&session, node_id)?.registration.peer_address;
    let cluster_id = Bytes::copy_from_slice(&state.services.cluster.id.0.0);
    let request = ListDiskRequest { cluster_id, path: path.clone() };
    let list = |channel| async move { LeaderLogsClient::new(channel).list_disk(request).await };
    let peer = Peer::new(&state.world, address.as_str(), Lane::CatchUp);

    let hint = format!("run `dohle node disks {node_id}`");
    let reply = peer.call(LIST_DISK_TIMEOUT, list).await.map_err(|error| {
        Status::unavailable(join_hints(format!("node {node_id} failed to list {}: {error}", excerpt(&path)), [&hint]))
    })?;
    if !reply.is_found {
        let message = format!("node {node_id} has no log directory {}", excerpt(&path));
        return Err(Status::not_found(join_hints(message, [&hint])));
    }
    Ok(DiskContents {
        replicas: reply.replicas,
        offline_replicas: reply.offline_replicas,
        deleted_replicas: reply.deleted_replicas,
        deleted_topics: reply.deleted_topics,
        stray_replicas: reply.stray_replicas,
        archives: reply.archives,
        unknown_dirs: reply.unknown_dirs,
        has_data_dir: Path::new(&reply.data_dir).starts_with(&path),
        data_dir: reply.data_dir,
    })
}

pub(super) async fn move_replica(
    node: NodeHandle,
    session: RelaySession,
    request: MoveReplicaRequest,
) -> Result<ReplicaMove, Status> {
    let connection = connect(&session, request.node_id).await?;
    let mut disks = Box::pin(fetch_disks(&connection)).await?;
    let stalled = Box::pin(fetch_stalled(&node, &session, request.node_id)).await?;
    mark_stalled(&mut disks, Some(stalled.as_slice()));
    let planned = plan(&disks, &request)?;
    if request.validate_only {
        return Ok(planned);
    }
    let name = request.topic.as_str().into();
    let partitions = vec![request.partition];
    let topics = vec![AlterReplicaLogDirTopic { name, partitions, ..Default::default() }];
    let dirs = vec![AlterReplicaLogDir { path: planned.to.as_str().into(), topics, ..Default::default() }];
    let throttle_rate = i64::try_from(request.throttle).unwrap_or(i64::MAX);
    let alter = AlterReplicaLogDirsRequest { dirs, throttle_rate, ..Default::default() };
    session.begin_change("the move may or may not have started".to_owned());
    let log = |outcome| {
        info!(event = "admin.replica_move_requested", node = request.node_id, topic = request.topic,
            partition = request.partition, to = planned.to, outcome, principal = %session.caller.principal,
            address = %session.caller.address, "requested that a replica move to another log directory");
    };
    let response = log_outcome(connection.call(&alter, RELAY_RETRY_TIMEOUT), log).await?;
    session.end_change();
    match response.results.iter().flat_map(|topic| &topic.partitions).next().map(|it| it.error_code) {
        Some(ErrorCode::None) => Ok(planned),
        Some(ErrorCode::KafkaStorageError) => {
            let message = format!("{} has too little free space, or a disk has failed", planned.to);
            let hint = format!("run `dohle node disks {}`", request.node_id);
            Err(Status::failed_precondition(join_hints(message, [hint])))
        }
        Some(code) => Err(Status::failed_precondition(format!("the broker rejected the move: {}", code.message()))),
        None => Err(ClientError::NoResponse.into()),
    }
}

/// Checks that the broker has the replica and the target directory, and returns the move.
fn plan(disks: &[Disk], request: &MoveReplicaRequest) -> Result<ReplicaMove, Status> {
    let MoveReplicaRequest { node_id, topic, partition, to, .. } = request;
    let hint = format!("run `dohle node disks {node_id} --replicas`");
    let missing = |what: String| Status::not_found(join_hints(format!("node {node_id} has no usable {what}"), [&hint]));
    let target = disks.iter().find(|disk| Path::new(&disk.path) == Path::new(to) && !disk.is_failed);
    let target = target.ok_or_else(|| missing(format!("log directory {}", excerpt(to))))?;
    let is_requested = |it: &&DiskReplica| (&it.topic, it.partition, it.is_incoming) == (topic, *partition, false);
    let source = disks.iter().find_map(|disk| Some((disk, disk.replicas.iter().find(is_requested)?)));
    let (source, replica) = source.ok_or_else(|| missing(format!("replica {}-{partition}", excerpt(topic))))?;

    // A request for the replica's own directory only cancels its move, which needs neither disk.
    if source.path != target.path
        && let Some(stalled) = [source, target].into_iter().find(|disk| disk.is_stalled)
    {
        let message = format!("{} does not respond, so the move would not finish", stalled.path);
        return Err(Status::failed_precondition(join_hints(message, [format!("run `dohle explain node {node_id}`")])));
    }

    if source.path != target.path && target.is_cordoned {
        let message = format!("{} is cordoned, so it takes no replicas", target.path);
        let command = format_command(&["node", "undrain-disk", &node_id.to_string()], &[&target.path]);
        let hint = format!("run `{}` first", command.as_deref().unwrap_or("dohle node undrain-disk"));
        return Err(Status::failed_precondition(join_hints(message, [hint])));
    }
    if source.path != target.path && target.free_bytes < replica.size_bytes {
        let size = replica.size_bytes;
        let free = target.free_bytes;
        return Err(Status::failed_precondition(format!(
            "the replica has {size} bytes, but {to} has only {free} free"
        )));
    }
    Ok(ReplicaMove { from: source.path.clone(), to: target.path.clone(), size_bytes: replica.size_bytes })
}

fn find_running_broker(session: &RelaySession, node_id: i32) -> Result<&Node, Status> {
    let hint = "run `dohle node list`";
    let broker = session.image.nodes().get(NodeId(node_id)).filter(|node| node.is_broker());
    let unknown = || Status::not_found(join_hints(format!("there is no broker {node_id}"), [hint]));
    let broker = broker.ok_or_else(unknown)?;
    if broker.is_fenced() {
        return Err(Status::unavailable(join_hints(format!("broker {node_id} is not running"), [hint])));
    }
    Ok(broker)
}

async fn connect(session: &RelaySession, node_id: i32) -> Result<BrokerConnection, Status> {
    find_running_broker(session, node_id)?;
    session.cluster.refresh(&[]).await?;
    Ok(session.cluster.dial(NodeId(node_id)).await?)
}

async fn fetch_disks(connection: &BrokerConnection) -> Result<Vec<Disk>, ClientError> {
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    Ok(connection.call(&request, RELAY_RETRY_TIMEOUT).await?.results.into_iter().map(to_disk).collect())
}

fn to_disk(dir: DescribeLogDirsResult) -> Disk {
    let bytes = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
    let replicas = dir.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| DiskReplica {
            topic: topic.name.to_string(),
            partition: it.partition_index,
            size_bytes: bytes(it.partition_size),
            is_incoming: it.is_future_key,
        })
    });
    Disk {
        path: dir.log_dir.to_string(),
        is_failed: dir.error_code.is_error(),
        is_cordoned: dir.is_cordoned,
        is_stalled: false,
        is_stall_unknown: true,
        total_bytes: bytes(dir.total_bytes),
        free_bytes: bytes(dir.usable_bytes),
        replicas: replicas.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_are_not_called_responsive_without_a_report() {
        let mark = |stalled: Option<&[String]>| {
            let mut disks = ["/a", "/b"].map(|path| Disk { path: path.to_owned(), ..Disk::default() });
            mark_stalled(&mut disks, stalled);
            disks.map(|disk| (disk.is_stalled, disk.is_stall_unknown))
        };
        let stalled = ["/b".to_owned()];
        assert_eq!(mark(Some(stalled.as_slice())), [(false, false), (true, false)]);
        assert_eq!(mark(None), [(false, true), (false, true)]);
    }
}
