//! The gRPC transport for Raft requests to other controllers.
//!
//! All of openraft's clients for a member share one connection. `watch_voters` keeps it open, because connecting takes
//! more round trips than an election does. Large appends and snapshots use a second connection.
//!
//! Requests carry the sender's address, so a member that restarts at a new address is located as soon as it requests
//! votes. A wrong address is harmless, because each request also names its intended recipient.
//!
//! Request timeouts come from `timeouts`. Appends and snapshots get extra time for each byte, because a member that
//! returns after a long absence would otherwise never catch up over a slow link.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::codec;
use super::counters::RaftCounters;
use super::timeouts::SharedTimeouts;
use super::types::{Member, RaftId, Types};
use crate::base::ids::ClusterIdentity;
use crate::base::sync::Mutex;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::raft as proto;
use crate::metadata::record::FeatureLevel;
use crate::peer_transport::{Dialer, Lane, Peer};
use proto::install_part::Part;
use proto::raft_client::RaftClient;

/// Raft appends of at least this size use a separate connection, so that they do not delay heartbeats.
const MIN_RAFT_BULK_BYTES: usize = 32 * 1024;

/// The lowest expected transfer rate between controllers, used to extend the timeout of large Raft requests.
const MIN_RAFT_BYTES_PER_SECOND: u64 = 128 * 1024;

/// How long a snapshot transfer to another controller may make no progress before it times out.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The lowest expected rate at which a controller installs a snapshot, used to extend `SNAPSHOT_STALL_TIMEOUT`.
const MIN_INSTALL_BYTES_PER_SECOND: u64 = 1024 * 1024;

/// The connections to the other quorum members. Clones share them.
#[derive(Clone)]
pub(crate) struct RaftConnections {
    dialer: Dialer,
    pub(crate) sender: Arc<codec::RequestSender>,
    pub(crate) timeouts: SharedTimeouts,
    pub(crate) counters: RaftCounters,
    peers: Arc<Mutex<PeerMap>>,
    /// Separate connections for large appends and snapshots.
    bulk: Arc<Mutex<PeerMap>>,
    /// The latest reported address of each member, which overrides the one in the Raft membership.
    addresses: watch::Sender<BTreeMap<RaftId, String>>,
    /// The highest feature level that each member supports, according to its last response.
    pub(crate) levels: watch::Sender<BTreeMap<RaftId, FeatureLevel>>,
}

/// Connections, keyed by member and address.
type PeerMap = BTreeMap<(RaftId, String), Arc<Peer>>;

impl RaftConnections {
    pub(crate) fn new(dialer: Dialer, sender: codec::RequestSender, timeouts: SharedTimeouts) -> Self {
        Self {
            dialer,
            sender: Arc::new(sender),
            timeouts,
            counters: RaftCounters::default(),
            peers: Arc::default(),
            bulk: Arc::default(),
            addresses: watch::Sender::default(),
            levels: watch::Sender::default(),
        }
    }

    /// Records the address that a member has reported.
    pub(crate) fn record_address(&self, member: RaftId, address: String) {
        self.addresses.send_if_modified(|addresses| {
            let is_new = !address.is_empty() && addresses.get(&member) != Some(&address);
            if is_new {
                addresses.insert(member, address);
            }
            is_new
        });
    }

    /// Returns the member's latest reported address, or `default` if it has not reported one.
    pub(crate) fn address(&self, member: RaftId, default: &str) -> String {
        self.addresses.borrow().get(&member).map_or(default, String::as_str).to_owned()
    }

    /// Returns a receiver that is notified when a member's address changes.
    pub(crate) fn watch_addresses(&self) -> watch::Receiver<BTreeMap<RaftId, String>> {
        self.addresses.subscribe()
    }

    /// Returns the connection to a quorum member that carries heartbeats, votes and small appends.
    pub(crate) fn peer(&self, to: RaftId, address: &str) -> Arc<Peer> {
        self.get_or_connect(&self.peers, to, address)
    }

    /// Sends a pre-vote request to a voter.
    pub(crate) async fn pre_vote(
        &self,
        to: RaftId,
        peer: &Peer,
        request: &VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = codec::encode_vote_request(to, request, &self.sender);
        // Triple the timeout: while there is no leader, pre-vote replies are the only way to measure a slow link.
        let timeout = 3 * self.timeouts.lock().request(Instant::now());
        let sent_at = Instant::now();
        let bytes = request.encoded_len();
        let send = |mut client: RaftPeerClient| async move { client.pre_vote(request).await };
        let reply = self.call(peer, timeout, bytes, send).await?;
        self.timeouts.lock().record_latency(sent_at.elapsed(), Instant::now());
        or_unreachable(codec::decode_vote_reply(reply))
    }

    /// Makes one RPC with a request of `bytes` bytes. Every failure is reported as `Unreachable`, so that Raft backs
    /// off before it retries.
    async fn call<T: Message, F>(
        &self,
        peer: &Peer,
        max_wait: Duration,
        bytes: usize,
        call: impl FnOnce(RaftPeerClient) -> F,
    ) -> Result<T, Unreachable<Types>>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let send = |channel| {
            self.counters.update(|counts| {
                counts.requests += 1;
                counts.request_bytes += bytes as u64;
            });
            call(client(channel))
        };
        let reply = peer.call(max_wait, send).await.map_err(|error| Unreachable::<Types>::new(&error))?;
        self.counters.update(|counts| {
            counts.responses += 1;
            counts.response_bytes += reply.encoded_len() as u64;
        });
        Ok(reply)
    }

    /// Returns the connection to a member that is used for large messages.
    fn bulk(&self, to: RaftId, address: &str) -> Arc<Peer> {
        self.get_or_connect(&self.bulk, to, address)
    }

    fn get_or_connect(&self, peers: &Mutex<PeerMap>, to: RaftId, address: &str) -> Arc<Peer> {
        let mut peers = peers.lock();
        let new = || Arc::new(Peer::new(self.dialer.clone(), address, Lane::Control));
        Arc::clone(peers.entry((to, address.to_owned())).or_insert_with(new))
    }
}

impl RaftNetworkFactory<Types> for RaftConnections {
    type Network = MemberClient;

    async fn new_client(&mut self, to: RaftId, member: &Member) -> MemberClient {
        MemberClient { to, address: member.address.clone(), connections: self.clone() }
    }
}

/// The Raft RPC client for one member.
pub(crate) struct MemberClient {
    to: RaftId,
    /// The member's address according to the Raft membership.
    address: String,
    connections: RaftConnections,
}

impl MemberClient {
    fn peer(&self) -> Arc<Peer> {
        self.connections.peer(self.to, &self.connections.address(self.to, &self.address))
    }

    /// Returns the connection for large messages. Sending them on the main connection would delay heartbeats.
    fn bulk(&self) -> Arc<Peer> {
        self.connections.bulk(self.to, &self.connections.address(self.to, &self.address))
    }
}

/// Returns the time needed to transfer `bytes` at the given rate.
fn transfer_timeout(bytes: usize, min_bytes_per_second: u64) -> Duration {
    Duration::from_millis(bytes as u64 * 1_000 / min_bytes_per_second)
}

type RaftPeerClient = RaftClient<Channel>;

fn client(channel: Channel) -> RaftPeerClient {
    RaftClient::new(channel)
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

fn or_unreachable<T>(result: io::Result<T>) -> Result<T, RPCError<Types>> {
    result.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
}

impl RaftNetworkV2<Types> for MemberClient {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let is_heartbeat = request.entries.is_empty();
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let request = codec::encode_append(self.to, request, &self.connections.sender);
        let bytes = request.encoded_len();
        let peer = if bytes < MIN_RAFT_BULK_BYTES { self.peer() } else { self.bulk() };
        let max_wait = self.connections.timeouts.lock().request(Instant::now())
            + transfer_timeout(bytes, MIN_RAFT_BYTES_PER_SECOND);
        let sent_at = Instant::now();
        let send = |mut client: RaftPeerClient| async move { client.append(request).await };
        let reply = self.connections.call(&peer, max_wait, bytes, send).await?;
        if is_heartbeat {
            self.connections.timeouts.lock().record_latency(sent_at.elapsed(), Instant::now());
        }
        let level = FeatureLevel(reply.max_feature_level);
        self.connections.levels.send_if_modified(|levels| levels.insert(self.to, level) != Some(level));
        or_unreachable(codec::decode_append_reply(reply, previous, last))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = codec::encode_vote_request(self.to, &request, &self.connections.sender);
        // A voter syncs its disk twice before it replies, so use the longest timeout that openraft allows.
        let peer = self.peer();
        let max_wait = option.soft_ttl();
        let bytes = request.encoded_len();
        let send = |mut client: RaftPeerClient| async move { client.vote(request).await };
        let reply = self.connections.call(&peer, max_wait, bytes, send).await?;
        or_unreachable(codec::decode_vote_reply(reply))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.connections.pre_vote(self.to, &self.peer(), &request).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let message = codec::encode_transfer(self.to, &request, &self.connections.sender);
        let peer = self.peer();
        let max_wait = option.soft_ttl();
        let bytes = message.encoded_len();
        let send = |mut client: RaftPeerClient| async move { client.transfer(message).await };
        let reply = self.connections.call(&peer, max_wait, bytes, send).await?;
        or_unreachable(codec::decode_transfer_reply(&request, reply))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let unreachable = |error: io::Error| StreamingError::Unreachable(Unreachable::new(&error));
        let bytes = snapshot.snapshot.len();
        let (progress, stalled) = watch_for_stall(bytes);
        // gRPC takes the next part only when the connection can send more, so each part taken counts as progress.
        let parts = codec::encode_install(self.to, &vote, snapshot, &self.connections.sender)
            .inspect(move |_| progress.send_replace(()));
        let install = |mut client: RaftPeerClient| async move { client.install(stream::iter(parts)).await };
        let bulk = self.bulk();
        let reply = tokio::select! {
            biased;
            reply = self.connections.call(&bulk, Duration::MAX, bytes, install) => reply?,
            error = stalled => {
                bulk.disconnect();
                return Err(unreachable(error));
            }
            closed = cancel => return Err(closed.into()),
        };
        codec::decode_install_reply(reply).map_err(unreachable)
    }
}

/// Creates a watchdog for a snapshot transfer. Returns a sender for reporting progress, and a future that completes if
/// sending one chunk or installing the whole snapshot takes too long.
fn watch_for_stall(bytes: usize) -> (watch::Sender<()>, impl Future<Output = io::Error>) {
    let (progress, mut progress_rx) = watch::channel(());
    let stalled = async move {
        let max_pause = SNAPSHOT_STALL_TIMEOUT;
        while let Ok(changed) = timeout(max_pause, progress_rx.changed()).await {
            if changed.is_err() {
                sleep(SNAPSHOT_STALL_TIMEOUT + transfer_timeout(bytes, MIN_INSTALL_BYTES_PER_SECOND)).await;
                return io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a snapshot to be installed");
            }
        }
        io::Error::new(io::ErrorKind::TimedOut, "timed out sending a snapshot")
    };
    (progress, stalled)
}

/// Receives and reassembles a snapshot, after checking that it is addressed to this voter.
pub(crate) async fn receive_snapshot(
    cluster: ClusterIdentity,
    me: RaftId,
    mut parts: impl Stream<Item = Result<proto::InstallPart, Status>> + Unpin,
) -> Result<(VoteOf<Types>, SnapshotOf<Types, Bytes>), Status> {
    let mut next = async || {
        let part = timeout(SNAPSHOT_STALL_TIMEOUT, parts.next()).await;
        let part = part.map_err(|_| Status::deadline_exceeded("timed out receiving a snapshot"))?;
        Ok::<_, Status>(part.transpose()?.and_then(|part| part.part))
    };
    let Some(Part::Header(head)) = next().await? else {
        return Err(invalid_request(codec::missing_field("head of a snapshot")));
    };
    check_recipient(cluster, me, &head.cluster_id, head.to)?;
    let mut state = BytesMut::new();
    while let Some(Part::State(piece)) = next().await? {
        state.extend_from_slice(&piece);
    }
    codec::decode_install(head, state.freeze()).map_err(invalid_request)
}

/// Checks that a request comes from our cluster and is addressed to this voter.
pub(crate) fn check_recipient(ours: ClusterIdentity, me: RaftId, cluster: &[u8], to: u64) -> Result<(), Status> {
    ours.check_peer(cluster)?;
    if to == me.0 {
        return Ok(());
    }
    let wanted = RaftId(to);
    Err(Status::failed_precondition(format!("this node is voter {me}, not {wanted}: was its disk replaced?")))
}

/// Returns the gRPC status for a malformed request.
pub(crate) fn invalid_request(error: io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}
