//! The peer service through which a broker reports its busiest clients and the largest uses of its shared totals
//! (`admin/clients.rs`), and its traffic counters (`admin/cluster.rs`), to an admin port. It also reports whether
//! a topic has been read, and reserves it for a restore (`admin/topic_readers.rs`).

use std::time::Duration;

use tonic::{Request, Response, Status};

use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::ledger::Usage;
use crate::broker::Broker;
use crate::config::key;
use crate::controller::{metadata_usage, partition_usage};
use crate::grpc::admin::{BrokerTraffic, BusiestClients, ClientRates, DiskUsage, ResourceUsage};
use crate::grpc::controller::client_traffic_server::{ClientTraffic, ClientTrafficServer};
use crate::grpc::controller::{BrokerTrafficRequest, FindReaderRequest, FoundReader, MeasureTrafficRequest};
use crate::grpc::limits::{CLIENT_MEASUREMENT_TIME, MAX_REPORTED_CLIENTS, PRODUCE_LATENCY_BOUNDS_SECONDS};
use crate::partition::TrafficKind;
use crate::quorum::SetOnce;
use crate::server::kafka::{PeerRequestHandler, sum_traffic};

struct ClientTrafficService {
    handler: SetOnce<PeerRequestHandler>,
}

/// Creates the service for the peer port.
pub(crate) fn service(handler: SetOnce<PeerRequestHandler>) -> ClientTrafficServer<impl ClientTraffic> {
    ClientTrafficServer::new(ClientTrafficService { handler })
}

impl ClientTraffic for ClientTrafficService {
    async fn measure(&self, request: Request<MeasureTrafficRequest>) -> Result<Response<BusiestClients>, Status> {
        let handler = self.handler.get()?;
        let request = request.into_inner();
        handler.broker().cluster_identity().check_peer(&request.cluster_id)?;
        let (min, max) = CLIENT_MEASUREMENT_TIME.into_inner();
        let duration = Duration::from_millis(request.duration_ms.into()).clamp(min, max);
        let mut clients = handler.clients().measure(duration).await;
        let is_visible = |principal: &str| request.principal.as_deref().is_none_or(|only| only == principal);
        clients.retain(|client| is_visible(&client.principal));
        keep_busiest(&mut clients, MAX_REPORTED_CLIENTS);
        let mut usage = describe_usage(handler.usage(), Some(handler.broker().node()));
        usage.extend(describe_usage(cluster_usage(handler.broker()), None));
        usage.retain(|usage| is_visible(&usage.principal));
        keep_largest(&mut usage, MAX_REPORTED_CLIENTS);
        Ok(Response::new(BusiestClients { clients, usage, ..BusiestClients::default() }))
    }

    async fn describe(&self, request: Request<BrokerTrafficRequest>) -> Result<Response<BrokerTraffic>, Status> {
        let handler = self.handler.get()?;
        let broker = handler.broker();
        broker.cluster_identity().check_peer(&request.get_ref().cluster_id)?;
        let epoch = broker.epoch().ok_or_else(|| Status::unavailable("this broker has not registered yet"))?;
        let total = sum_traffic(broker).await;
        let history = if request.get_ref().include_history { handler.traffic_history().samples() } else { Vec::new() };
        Ok(Response::new(BrokerTraffic {
            node_id: broker.node().0,
            broker_epoch: epoch.0,
            uptime_ms: handler.uptime().as_millis() as u64,
            records_in: total.get(TrafficKind::MessagesIn),
            bytes_in: total.get(TrafficKind::BytesIn),
            bytes_out: total.get(TrafficKind::BytesOut),
            produce_latency_counts: handler.times().count_produce_latencies(&PRODUCE_LATENCY_BOUNDS_SECONDS),
            history,
            disks: describe_disks(broker),
        }))
    }

    async fn find_reader(&self, request: Request<FindReaderRequest>) -> Result<Response<FoundReader>, Status> {
        let handler = self.handler.get()?;
        let request = request.into_inner();
        handler.broker().cluster_identity().check_peer(&request.cluster_id)?;
        let topic: TopicId = request.topic_id.parse().map_err(|_| Status::invalid_argument("invalid topic id"))?;

        let mut found = FoundReader::default();
        for index in request.partitions {
            let Ok(replica) = handler.broker().partition(topic, PartitionIndex(index)) else {
                found.closed_partition = Some(index);
                continue;
            };
            let is_unread = if request.reserve { replica.readers.try_reserve() } else { !replica.readers.is_read() };
            if !is_unread {
                found.read_partition = Some(index);
            }
        }
        Ok(Response::new(found))
    }
}

fn describe_disks(broker: &Broker) -> Vec<DiskUsage> {
    let disks = broker.disk_statuses().into_iter().map(|disk| DiskUsage {
        path: disk.path.display().to_string(),
        is_failed: disk.is_failed,
        total_bytes: disk.space.map_or(0, |space| space.total),
        free_bytes: disk.space.map_or(0, |space| space.free),
    });
    disks.collect()
}

/// Sorts clients by their bytes per second in both directions, and keeps the first `limit`.
pub(crate) fn keep_busiest(clients: &mut Vec<ClientRates>, limit: usize) {
    clients.sort_by(|a, b| (b.bytes_in + b.bytes_out).total_cmp(&(a.bytes_in + a.bytes_out)));
    clients.truncate(limit);
}

/// Returns the uses of the metadata, if this is the active broker with the lowest id. All brokers have the same
/// metadata, so the others report nothing.
pub(crate) fn cluster_usage(broker: &Broker) -> Vec<Usage> {
    let image = broker.image();
    let active = image.nodes().iter().filter(|node| node.is_broker() && !node.is_fenced());
    if active.map(|node| node.id).min() != Some(broker.node()) {
        return Vec::new();
    }
    let max_bytes = broker.settings().number(key!("dohle.metadata.max.bytes"));
    let max_partitions = broker.settings().number(key!("dohle.tenant.max.partitions")).unsigned_abs();
    let mut usage = metadata_usage(&image, max_bytes.try_into().unwrap_or(usize::MAX));
    usage.extend(partition_usage(&image, max_partitions));
    usage
}

/// Converts the uses of a broker's totals or, without a `node`, of the cluster's.
fn describe_usage(usage: Vec<Usage>, node: Option<NodeId>) -> Vec<ResourceUsage> {
    let describe = |Usage { resource, owner, used, total }| ResourceUsage {
        resource: resource.to_owned(),
        node_id: node.map(|node| node.0),
        principal: owner.to_string(),
        used,
        total,
    };
    usage.into_iter().map(describe).collect()
}

/// Sorts uses by the fraction of their total, and keeps the first `limit`.
pub(crate) fn keep_largest(usage: &mut Vec<ResourceUsage>, limit: usize) {
    let fraction = |usage: &ResourceUsage| usage.used as f64 / usage.total.max(1) as f64;
    usage.sort_by(|a, b| fraction(b).total_cmp(&fraction(a)));
    usage.truncate(limit);
}
