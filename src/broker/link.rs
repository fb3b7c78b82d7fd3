//! The way to the controllers: commands to the active one, wherever it is.
//!
//! A controller that leaves heartbeats unanswered is passed over, and whatever it was asked is asked elsewhere: a
//! process that is stopped keeps its connections, so calls to it would take all the time they have.
//!
//! Invariants: a command is sent again only if it was certainly not done, or may be done twice without harm.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::base::World;
use crate::base::ids::{ClusterIdentity, MetadataIndex, NodeId};
use crate::base::limits::{COMMAND_ATTEMPT_MS_MAX, CONTROLLER_RETRY_MS, PEER_MESSAGE_BYTES_MAX};
use crate::controller::codec::{decode_reply, encode_command};
use crate::controller::{Command, DeleteTopics, Refused, Reply, TopicName};
use crate::metadata::Image;
use crate::metadata::nodes::Node;
use crate::metadata::record::Origin;
use crate::net::{Lane, Peer};
use crate::rpc::controller as proto;
use crate::rpc::controller::controller_client::ControllerClient;

/// Every controller this broker knows, and which of them is active.
pub struct ControllerLink {
    world: World,
    cluster: ClusterIdentity,
    known: Mutex<Known>,
    /// The controllers that leave heartbeats unanswered.
    doubted: watch::Sender<BTreeSet<String>>,
    /// Notified when there are other controllers than before.
    news: watch::Sender<()>,
}

#[derive(Default)]
struct Known {
    /// As a controller has told of them last.
    controllers: Vec<proto::Member>,
    /// Where they are: the order in which they are tried when none is known to be active.
    addresses: Vec<String>,
    active: Option<String>,
    /// Connections for commands and the feed. A doubted controller's is given up, with all calls on it.
    peers: BTreeMap<String, Arc<Peer>>,
    /// Connections for sessions. They stay open to a doubted controller, to notice when it answers again.
    sessions: BTreeMap<String, Arc<Peer>>,
    turn: usize,
}

/// Why a command was not done, as far as is known.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error("it is unknown whether this was done: {0}")]
    Unknown(String),
    #[error("the cluster was not ready for it in time: {0}")]
    NotReady(String),
}

impl ControllerLink {
    pub fn new(world: World, cluster: ClusterIdentity, addresses: Vec<String>) -> Self {
        let known = Mutex::new(Known { addresses, ..Known::default() });
        Self { world, cluster, known, doubted: watch::Sender::default(), news: watch::Sender::default() }
    }

    /// Has a command decided and committed, waiting for an active controller, and for what else passes by itself, as
    /// long as `patience` lasts.
    pub async fn submit(
        &self,
        command: &Command,
        origin: &Origin,
        patience: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        match command {
            Command::DeleteTopics(request) => self.delete_topics(request, origin, patience).await,
            _ => self.submit_as_it_is(command, origin, patience).await,
        }
    }

    /// Deletes topics by their ids: when a command is sent again, another topic may have the name.
    async fn delete_topics(
        &self,
        request: &DeleteTopics,
        origin: &Origin,
        patience: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        let begun = Instant::now();
        let find = Command::DeleteTopics(DeleteTopics { validate_only: true, ..request.clone() });
        let (reply, _) = self.submit_as_it_is(&find, origin, patience).await?;
        let Reply::DeletedTopics(found) = &reply else { unreachable!("DeleteTopics is not answered by {reply:?}") };
        let ids = found.iter().filter(|topic| topic.outcome.is_ok()).filter_map(|topic| topic.id);
        let delete = DeleteTopics { topics: ids.map(TopicName::Id).collect(), validate_only: request.validate_only };
        let left = patience.saturating_sub(begun.elapsed());
        let (_, index) = self.submit_as_it_is(&Command::DeleteTopics(delete), origin, left).await?;
        // What was found is gone now. If it was gone before, then perhaps by an attempt whose answer was lost.
        Ok((reply, index))
    }

    async fn submit_as_it_is(
        &self,
        command: &Command,
        origin: &Origin,
        patience: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        let request = proto::SubmitRequest {
            cluster_id: self.cluster.encode(),
            origin: Some(written(origin)),
            command: Some(encode_command(command).expect("a broker sends only commands of brokers")),
        };
        let (mut attempts, mut is_repeated) = (Attempts::within(patience), false);
        loop {
            match self.attempt(&request, attempts.left()?).await {
                // R10: whom an earlier attempt has named may yet become a member, so the leader has to wait for it.
                Ok(Ok((Reply::AlteredPartitions(all), _)))
                    if is_repeated && all.iter().any(|it| it.outcome.is_err()) =>
                {
                    return Err(SubmitError::Unknown("refused, but an earlier attempt may be on its way".to_owned()));
                }
                Ok(done) => return done,
                Err(why) => attempts.failed(why).await,
            }
            is_repeated = true;
        }
    }

    /// How the quorum stands, waiting for an active controller as long as `patience` lasts.
    pub async fn describe_quorum(&self, patience: Duration) -> Result<proto::QuorumState, SubmitError> {
        let request = proto::DescribeRequest { cluster_id: self.cluster.encode() };
        let mut attempts = Attempts::within(patience);
        loop {
            match self.attempt_to_describe(&request, attempts.left()?).await {
                Ok(state) => return Ok(state),
                Err(why) => attempts.failed(why).await,
            }
        }
    }

    async fn attempt_to_describe(
        &self,
        request: &proto::DescribeRequest,
        patience: Duration,
    ) -> Result<proto::QuorumState, String> {
        use proto::describe_reply::Result as Described;
        let call = |channel| async move { client(channel).describe(request.clone()).await };
        let (address, reply) = self.ask(patience, call).await?;
        match reply.result {
            Some(Described::State(state)) => Ok(state),
            Some(Described::NotActive(elsewhere)) => Err(self.sent_on(&address, elsewhere)),
            None => Err(format!("{address} answered nothing")),
        }
    }

    /// One attempt; the outer error says why another one is in order.
    async fn attempt(
        &self,
        request: &proto::SubmitRequest,
        patience: Duration,
    ) -> Result<Result<(Reply, MetadataIndex), SubmitError>, String> {
        use proto::submit_reply::Result as Kind;
        let call = |channel| async move { client(channel).submit(request.clone()).await };
        // Every command is judged by epochs or finds that it was done before, so a second one does no harm.
        let (address, reply) = self.ask(patience, call).await?;
        let index = MetadataIndex(reply.index);
        match reply.result {
            Some(Kind::NotActive(elsewhere)) => Err(self.sent_on(&address, elsewhere)),
            Some(Kind::Unknown(unknown)) => Ok(Err(SubmitError::Unknown(unknown.message))),
            other => match decode_reply(other) {
                Ok(Ok(reply)) => Ok(Ok((reply, index))),
                Ok(Err(refused)) if refused.refusal.passes() => Err(refused.message),
                Ok(Err(refused)) => Ok(Err(refused.into())),
                Err(malformed) => Ok(Err(SubmitError::Unknown(format!("{address} answered nonsense: {malformed}")))),
            },
        }
    }

    /// Calls the controller that `next` chooses; returns its address and its answer.
    async fn ask<T, F>(&self, patience: Duration, call: impl FnOnce(Channel) -> F) -> Result<(String, T), String>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (address, peer) = self.next();
        let answer = self.unless_doubted(&address, peer.call(patience, call)).await;
        match answer.and_then(|answer| answer.map_err(|error| error.to_string())) {
            Ok(answer) => Ok((address, answer)),
            Err(why) => {
                self.forget_active(&address);
                Err(why)
            }
        }
    }

    /// Notes who is active instead of the one that was asked.
    fn sent_on(&self, asked: &str, elsewhere: proto::NotActive) -> String {
        self.note_active(Some(elsewhere.leader_address).filter(|leader| !leader.is_empty()));
        format!("{asked} is not active")
    }

    /// The controller to ask: the active one if it is known, else round-robin. Doubted ones only if there are no
    /// others.
    fn next(&self) -> (String, Arc<Peer>) {
        self.next_but(&[])
    }

    /// Like `next`, but also avoids the controllers at the addresses `but`, unless there are no others.
    pub(super) fn next_but(&self, but: &[String]) -> (String, Arc<Peer>) {
        let mut doubted = self.doubted.borrow().clone();
        doubted.extend(but.iter().cloned());
        let mut known = self.known();
        let active = known.active.clone().filter(|active| !doubted.contains(active));
        let address = active.unwrap_or_else(|| known.in_turn(&doubted));
        let peer = peer(&mut known.peers, &address, &self.world);
        (address, peer)
    }

    /// Whether there is a controller that is not doubted, apart from these.
    pub(super) fn has_trusted_but(&self, but: &[String]) -> bool {
        self.addresses().iter().any(|address| !but.contains(address) && !self.doubted.borrow().contains(address))
    }

    /// Waits for a controller's answer; fails when that controller becomes doubted and there are others to ask.
    pub(super) async fn unless_doubted<T>(&self, address: &str, asked: impl Future<Output = T>) -> Result<T, String> {
        let mut doubted = self.doubted.subscribe();
        // Doubts about a controller that has moved since are never taken back: they must not count against the others.
        let has_others = |doubted: &BTreeSet<String>| self.addresses().iter().any(|known| !doubted.contains(known));
        let is_passed_over = |doubted: &BTreeSet<String>| doubted.contains(address) && has_others(doubted);
        tokio::select! {
            biased;
            answer = asked => Ok(answer),
            Ok(_) = doubted.wait_for(is_passed_over) => Err(format!("{address} leaves heartbeats unanswered")),
        }
    }

    /// A controller leaves heartbeats unanswered, or the opening of a session.
    pub(super) fn doubt(&self, address: &str) {
        let is_news = self.doubted.send_if_modified(|doubted| doubted.insert(address.to_owned()));
        if is_news && let Some(peer) = self.known().peers.get(address) {
            peer.give_up();
        }
    }

    /// A controller has answered.
    pub(super) fn trust(&self, address: &str) {
        self.doubted.send_if_modified(|doubted| doubted.remove(address));
    }

    /// A controller's peer, for a session.
    pub(super) fn session(&self, address: &str) -> Arc<Peer> {
        peer(&mut self.known().sessions, address, &self.world)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.known().addresses.clone()
    }

    /// Takes it from elsewhere that a controller is at this address.
    pub fn add(&self, address: String) {
        let mut known = self.known();
        if !known.addresses.contains(&address) {
            known.addresses.push(address);
        }
    }

    pub(super) fn cluster(&self) -> ClusterIdentity {
        self.cluster
    }

    pub(super) fn note_active(&self, address: Option<String>) {
        self.known().active = address;
    }

    pub(super) fn forget_active(&self, address: &str) {
        let mut known = self.known();
        if known.active.as_deref() == Some(address) {
            known.active = None;
        }
    }

    /// A controller has told who the controllers are, if it had news.
    pub(super) fn note_controllers(&self, controllers: Vec<proto::Member>, image: &Image) {
        if !controllers.is_empty() {
            let mut known = self.known();
            known.controllers = controllers;
            known.locate(image);
            self.news.send_replace(());
        }
    }

    /// Notified when there are other controllers than before.
    pub(super) fn news(&self) -> watch::Receiver<()> {
        self.news.subscribe()
    }

    /// Follows controllers that have moved.
    pub(super) fn locate(&self, image: &Image) {
        self.known().locate(image);
    }

    /// The controllers as one of them has told last; none before that.
    pub(super) fn controllers(&self) -> Vec<proto::Member> {
        self.known().controllers.clone()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Attempts to have the active controller answer, with pauses between them.
struct Attempts {
    deadline: Instant,
    /// Why the last one failed.
    last: String,
}

impl Attempts {
    fn within(patience: Duration) -> Self {
        Self { deadline: Instant::now() + patience, last: "no controller was reached".to_owned() }
    }

    /// How long the next one may take.
    fn left(&self) -> Result<Duration, SubmitError> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(SubmitError::NotReady(self.last.clone()));
        }
        Ok(left.min(Duration::from_millis(COMMAND_ATTEMPT_MS_MAX)))
    }

    async fn failed(&mut self, why: String) {
        self.last = why;
        let left = self.deadline.saturating_duration_since(Instant::now());
        sleep(Duration::from_millis(CONTROLLER_RETRY_MS).min(left)).await;
    }
}

fn written(origin: &Origin) -> crate::rpc::metadata::Origin {
    crate::rpc::metadata::Origin {
        principal: origin.principal.clone(),
        api: origin.api.clone(),
        client_id: origin.client_id.clone(),
        facts: 0, // the controller counts them
    }
}

impl Known {
    /// Looks for the controllers where they are: a node that has moved is where it has registered. Nothing is known of
    /// them before a controller has told; until then they are looked for where they were at the start.
    fn locate(&mut self, image: &Image) {
        let place = |member: &proto::Member| match image.nodes().get(NodeId(member.node_id)) {
            Some(node) if has_disk_of(node, member) => Some(node.registration.peer_address.clone()),
            Some(_) => None, // its disk was replaced, and with it went the controller
            None => Some(member.address.clone()),
        };
        let mut addresses: Vec<String> = self.controllers.iter().filter_map(place).collect();
        addresses.dedup();
        if !addresses.is_empty() {
            self.addresses = addresses;
        }
    }

    /// The next address, round-robin; doubted ones only if there are no others.
    fn in_turn(&mut self, doubted: &BTreeSet<String>) -> String {
        let trusted: Vec<&String> = self.addresses.iter().filter(|address| !doubted.contains(*address)).collect();
        let candidates = if trusted.is_empty() { self.addresses.iter().collect() } else { trusted };
        self.turn += 1;
        candidates[self.turn % candidates.len()].clone()
    }
}

/// Whether the node still has the disk on which the controller was.
fn has_disk_of(node: &Node, member: &proto::Member) -> bool {
    node.registration.directories.iter().any(|directory| directory.0.0 == *member.directory_id)
}

fn peer(of: &mut BTreeMap<String, Arc<Peer>>, address: &str, world: &World) -> Arc<Peer> {
    let new = || Arc::new(Peer::new(Arc::clone(&world.network), address, Lane::Control));
    Arc::clone(of.entry(address.to_owned()).or_insert_with(new))
}

pub(super) fn client(channel: Channel) -> ControllerClient<Channel> {
    ControllerClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

/// Commands of a broker in its own name.
pub(super) fn itself(api: &str) -> Origin {
    Origin { principal: "broker".to_owned(), api: api.to_owned(), ..Origin::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{BrokerEpoch, DirectoryId, Uuid};
    use crate::metadata::Fact;
    use crate::metadata::nodes::Registration;

    fn member(number: u8, address: &str) -> proto::Member {
        proto::Member { node_id: number.into(), directory_id: vec![number; 16].into(), address: address.to_owned() }
    }

    /// A node registers with the disk of this number.
    fn register(image: &mut Image, number: u8, disk: u8, address: &str) {
        let (node, directory) = (NodeId(number.into()), DirectoryId(Uuid([disk; 16])));
        let registration = Registration {
            directories: vec![directory],
            peer_address: address.to_owned(),
            ..Registration::example(number)
        };
        if image.nodes().get(node).is_none() {
            image.apply(MetadataIndex(1), &Fact::NodeIdAllocated { node, directory });
        }
        let (epoch, registration) = (BrokerEpoch(2), Box::new(registration));
        image.apply(MetadataIndex(2), &Fact::NodeRegistered { node, epoch, at: WallMillis(0), registration });
    }

    #[test]
    fn controllers_are_looked_for_where_they_are() {
        let mut image = Image::default();
        let mut known = Known { addresses: vec!["seed:9093".to_owned()], ..Known::default() };
        known.locate(&image);
        assert_eq!(known.addresses, ["seed:9093"], "nobody has told of others");
        known.controllers = vec![member(1, "a:9093"), member(2, "b:9093"), member(3, "c:9093")];
        register(&mut image, 1, 1, "d:9093");
        register(&mut image, 2, 9, "b:9093");
        known.locate(&image);
        assert_eq!(known.addresses, ["d:9093", "c:9093"], "node 1 has moved, and node 2 lost its disk");
    }
}
