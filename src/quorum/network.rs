//! Raft's calls to the other controllers, over gRPC.
//!
//! Whatever openraft makes a client for, there is one connection to a member and it is kept up (`crash_election`), so
//! that an election finds it open: a cold one costs more round trips than the election itself. Only bulk has its own:
//! large appends and snapshots.
//!
//! A member is found where it said last: every request tells where its sender is. So one that comes back with another
//! address is heard as soon as it asks the others for their votes. To be wrong about it does no harm, because a request
//! names the voter that it is for.
//!
//! Requests time out as `timeouts` says. Appends and snapshots get extra time for each byte, because a member that
//! returns after a long absence would otherwise never catch up over a slow link.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::codec;
use super::timeouts::SharedTimeouts;
use super::types::{Member, RaftId, Types};
use crate::base::ids::ClusterIdentity;
use crate::base::limits::{
    PEER_MESSAGE_BYTES_MAX, RAFT_BULK_BYTES_MIN, RAFT_BYTES_PER_SECOND_MIN, RAFT_INSTALLED_BYTES_PER_SECOND_MIN,
    RAFT_SNAPSHOT_STALL_MS_MAX,
};
use crate::base::network::Network;
use crate::metadata::record::FeatureLevel;
use crate::net::{Lane, Peer};
use crate::rpc::raft as proto;
use proto::install_part::Part;
use proto::raft_client::RaftClient;

/// The ways to the members. Clones share their connections.
#[derive(Clone)]
pub(super) struct Ways {
    network: Arc<dyn Network>,
    pub(super) sender: Arc<codec::Sender>,
    pub(super) timeouts: SharedTimeouts,
    peers: Arc<Mutex<Peers>>,
    /// Like `peers`, but for large appends and snapshots.
    bulk: Arc<Mutex<Peers>>,
    /// Members that are not found where the membership says.
    moved: watch::Sender<BTreeMap<RaftId, String>>,
    /// The highest feature level that members understand, as each has said in its last answer.
    pub(super) levels: watch::Sender<BTreeMap<RaftId, FeatureLevel>>,
}

/// A connection for each member at each address it had.
type Peers = BTreeMap<(RaftId, String), Arc<Peer>>;

impl Ways {
    pub(super) fn new(network: Arc<dyn Network>, sender: codec::Sender, timeouts: SharedTimeouts) -> Self {
        Self {
            network,
            sender: Arc::new(sender),
            timeouts,
            peers: Arc::default(),
            bulk: Arc::default(),
            moved: watch::Sender::default(),
            levels: watch::Sender::default(),
        }
    }

    /// A member has said where it is found.
    pub(super) fn learn(&self, member: RaftId, address: String) {
        self.moved.send_if_modified(|moved| {
            let is_news = !address.is_empty() && moved.get(&member) != Some(&address);
            if is_news {
                moved.insert(member, address);
            }
            is_news
        });
    }

    /// Where a member is found that had this address.
    pub(super) fn address(&self, of: RaftId, known: &str) -> String {
        self.moved.borrow().get(&of).map_or(known, String::as_str).to_owned()
    }

    /// Notified when a member is found elsewhere.
    pub(super) fn moves(&self) -> watch::Receiver<BTreeMap<RaftId, String>> {
        self.moved.subscribe()
    }

    /// The connection to a member.
    pub(super) fn peer(&self, to: RaftId, address: &str) -> Arc<Peer> {
        self.one_of(&self.peers, to, address)
    }

    /// Asks a voter whether it would grant `request`.
    pub(super) async fn pre_vote(
        &self,
        to: RaftId,
        peer: &Peer,
        request: &VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = codec::vote_request_out(to, request, &self.sender);
        // Without a leader, pre-votes are the only source of latency samples, so they must not time out early.
        let (timeout, sent_at) = (3 * self.timeouts.lock().request(Instant::now()), Instant::now());
        let reply = call(peer, timeout, |mut client| async move { client.pre_vote(request).await }).await?;
        self.timeouts.lock().record_latency(sent_at.elapsed(), Instant::now());
        understood(codec::vote_reply_in(reply))
    }

    /// Another one, for what is large.
    fn bulk(&self, to: RaftId, address: &str) -> Arc<Peer> {
        self.one_of(&self.bulk, to, address)
    }

    fn one_of(&self, peers: &Mutex<Peers>, to: RaftId, address: &str) -> Arc<Peer> {
        let mut peers = peers.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || Arc::new(Peer::new(Arc::clone(&self.network), address, Lane::Control));
        Arc::clone(peers.entry((to, address.to_owned())).or_insert_with(new))
    }
}

impl RaftNetworkFactory<Types> for Ways {
    type Network = Way;

    async fn new_client(&mut self, to: RaftId, member: &Member) -> Way {
        Way { to, address: member.address.clone(), ways: self.clone() }
    }
}

/// The way to one member.
pub(super) struct Way {
    to: RaftId,
    /// As the membership says.
    address: String,
    ways: Ways,
}

impl Way {
    fn peer(&self) -> Arc<Peer> {
        self.ways.peer(self.to, &self.ways.address(self.to, &self.address))
    }

    /// For what is large, and must not hold up heartbeats.
    fn bulk(&self) -> Arc<Peer> {
        self.ways.bulk(self.to, &self.ways.address(self.to, &self.address))
    }
}

/// How long a member may take, with time for each of its bytes.
fn patience(ms: u64, bytes: usize, bytes_per_second_min: u64) -> Duration {
    Duration::from_millis(ms + bytes as u64 * 1_000 / bytes_per_second_min)
}

/// Makes one call. Whatever goes wrong, the member counts as unreachable, so that Raft waits before it asks again.
async fn call<T, F>(peer: &Peer, patience: Duration, call: impl FnOnce(Client) -> F) -> Result<T, Unreachable<Types>>
where
    F: Future<Output = Result<tonic::Response<T>, Status>>,
{
    let answer = peer.call(patience, |channel| call(client(channel))).await;
    answer.map_err(|error| Unreachable::new(&error))
}

type Client = RaftClient<Channel>;

fn client(channel: Channel) -> Client {
    RaftClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

fn understood<T>(answer: io::Result<T>) -> Result<T, RPCError<Types>> {
    answer.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
}

impl RaftNetworkV2<Types> for Way {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let is_heartbeat = request.entries.is_empty();
        let request = codec::append_out(self.to, request, &self.ways.sender);
        let bytes = request.encoded_len();
        let peer = if bytes < RAFT_BULK_BYTES_MIN { self.peer() } else { self.bulk() };
        let patience =
            self.ways.timeouts.lock().request(Instant::now()) + patience(0, bytes, RAFT_BYTES_PER_SECOND_MIN);
        let sent_at = Instant::now();
        let reply = call(&peer, patience, |mut client| async move { client.append(request).await }).await?;
        if is_heartbeat {
            self.ways.timeouts.lock().record_latency(sent_at.elapsed(), Instant::now());
        }
        let level = FeatureLevel(reply.feature_level_max).max(FeatureLevel::FIRST);
        self.ways.levels.send_if_modified(|levels| levels.insert(self.to, level) != Some(level));
        understood(codec::append_reply_in(reply))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request = codec::vote_request_out(self.to, &request, &self.ways.sender);
        // A voter syncs twice before it replies, so a vote gets the longest timeout that openraft allows.
        let (peer, patience) = (self.peer(), option.soft_ttl());
        let reply = call(&peer, patience, |mut client| async move { client.vote(request).await }).await?;
        understood(codec::vote_reply_in(reply))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ways.pre_vote(self.to, &self.peer(), &request).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let asked = codec::transfer_out(self.to, &request, &self.ways.sender);
        let (peer, patience) = (self.peer(), option.soft_ttl());
        let reply = call(&peer, patience, |mut client| async move { client.transfer(asked).await }).await?;
        understood(codec::transfer_reply_in(&request, reply))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, Bytes>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let unreachable = |error: io::Error| StreamingError::Unreachable(Unreachable::new(&error));
        let (moves, stalled) = stall(snapshot.snapshot.len());
        // The next part is taken only when the connection has room for it.
        let parts =
            codec::install_out(self.to, &vote, snapshot, &self.ways.sender).inspect(move |_| moves.send_replace(()));
        let install = |mut client: Client| async move { client.install(stream::iter(parts)).await };
        let bulk = self.bulk();
        let reply = tokio::select! {
            biased;
            reply = call(&bulk, Duration::MAX, install) => reply?,
            why = stalled => {
                bulk.give_up();
                return Err(unreachable(why));
            }
            closed = cancel => return Err(closed.into()),
        };
        codec::install_reply_in(reply).map_err(unreachable)
    }
}

/// Ends when a snapshot of so many bytes stands still: when none of its parts was sent for too long, or it is not
/// installed long after the last one.
fn stall(bytes: usize) -> (watch::Sender<()>, impl Future<Output = io::Error>) {
    let (moves, mut moved) = watch::channel(());
    let stalled = async move {
        let pause_max = Duration::from_millis(RAFT_SNAPSHOT_STALL_MS_MAX);
        while let Ok(still_sends) = timeout(pause_max, moved.changed()).await {
            if still_sends.is_err() {
                sleep(patience(RAFT_SNAPSHOT_STALL_MS_MAX, bytes, RAFT_INSTALLED_BYTES_PER_SECOND_MIN)).await;
                return io::Error::new(io::ErrorKind::TimedOut, "a snapshot was sent and not installed in time");
            }
        }
        io::Error::new(io::ErrorKind::TimedOut, "a snapshot got stuck on its way")
    };
    (moves, stalled)
}

/// Gathers a snapshot that arrives in parts, if it is for this voter.
pub(super) async fn gather(
    cluster: ClusterIdentity,
    me: RaftId,
    mut parts: impl Stream<Item = Result<proto::InstallPart, Status>> + Unpin,
) -> Result<(VoteOf<Types>, SnapshotOf<Types, Bytes>), Status> {
    let mut next = async || {
        let part = timeout(Duration::from_millis(RAFT_SNAPSHOT_STALL_MS_MAX), parts.next()).await;
        let part = part.map_err(|_| Status::deadline_exceeded("the snapshot got stuck on its way"))?;
        Ok::<_, Status>(part.transpose()?.and_then(|part| part.part))
    };
    let Some(Part::Head(head)) = next().await? else {
        return Err(garbled(codec::missing("head of a snapshot")));
    };
    check_recipient(cluster, me, &head.cluster, head.to)?;
    let mut state = BytesMut::new();
    while let Some(Part::State(piece)) = next().await? {
        state.extend_from_slice(&piece);
    }
    codec::install_in(head, state.freeze()).map_err(garbled)
}

/// Checks that a request comes from our cluster and is addressed to this voter.
pub(super) fn check_recipient(ours: ClusterIdentity, me: RaftId, cluster: &[u8], to: u64) -> Result<(), Status> {
    // Releases below feature level 3 send no identity, and their clusters have no bootstrap id.
    if !(cluster.is_empty() && ours.bootstrap.0.is_zero()) {
        ours.check_peer(cluster).map_err(Status::failed_precondition)?;
    }
    if to == me.0 {
        return Ok(());
    }
    let wanted = RaftId(to);
    Err(Status::failed_precondition(format!("this is voter {me}, not {wanted}: its disk was replaced or wiped")))
}

/// A request that does not make sense.
pub(super) fn garbled(error: io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}
