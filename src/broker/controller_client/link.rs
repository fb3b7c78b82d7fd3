//! Finds the active controller and sends commands to it.
//!
//! A controller that stops responding to heartbeats becomes a suspect, and its pending calls are retried elsewhere. A
//! frozen process keeps its connections open, so those calls would otherwise run until they time out.
//!
//! A call to the active controller may take as long as the caller allows, unless another controller takes over. A
//! controller with a slow disk would otherwise commit every retry, and none of its replies would arrive in time.
//!
//! The cluster's own commands and dry runs are idempotent. A user's change is not, so all its attempts carry one id,
//! for which the controller returns the first result (`quorum/recent_commands.rs`).
//!
//! A user's command is given up after a few attempts that got no response, because the command itself may be what
//! stalls each controller. It is also given up after an error that would recur, because each attempt costs the
//! controller as much as the first.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::future::Future;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use tracing::warn;

use crate::base::World;
use crate::base::error::HintedError;
use crate::base::ids::{ClusterIdentity, MetadataIndex, NodeId};
use crate::base::sync::Mutex;
use crate::broker::limits::CONTROLLER_RETRY;
use crate::controller::codec::{decode_reply, encode_command};
use crate::controller::{Command, DeleteTopics, Priority, Rejection, RejectionCode, Reply, TopicNameOrId};
use crate::grpc::controller as proto;
use crate::grpc::controller::controller_client::ControllerClient;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::metadata::Image;
use crate::metadata::codec::encode_origin;
use crate::metadata::nodes::Node;
use crate::metadata::record::RecordOrigin;
use crate::peer_transport::{Lane, Peer, PeerError};

/// Timeout for one attempt to send a command to a controller that is not known to be the active one.
const COMMAND_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a user's command may be sent to a controller without getting a response. One failover costs one attempt.
const MAX_UNANSWERED_ATTEMPTS: u32 = 3;

/// Selects one of the connections on which a broker calls a controller.
///
/// A connection is driven by the thread that opened it. The broker's own calls must depend neither on a thread that
/// clients keep busy, such as a data reactor, nor on a connection that is filled with their commands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    Broker,
    Clients,
}

impl Traffic {
    fn of(command: &Command) -> Self {
        // An empty ISR change only requests the latest metadata index, which the handlers of clients' requests do.
        let is_sync = matches!(command, Command::AlterPartitions(request) if request.partitions.is_empty());
        if is_sync || command.priority() == Priority::User { Self::Clients } else { Self::Broker }
    }
}

/// The likely cause if a call to a controller times out.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeoutCause {
    /// The controller may be gone, so the link looks for the active one again.
    Controller,
    /// A client may have caused it, with a short timeout, a costly command or a backlog of its own. It must not make
    /// all other calls search for the active controller. Heartbeats and the metadata feed report a real loss.
    Client,
}

/// The state of the attempts to submit one command.
#[derive(Default)]
struct Attempts {
    /// The number that were sent on a connection to a controller, and got no response.
    unanswered: AtomicU32,
    /// The number that were sent, and for which no controller has reported that they had no effect.
    in_doubt: AtomicU32,
    /// An index of the metadata log up to which no entry contains the command.
    after: AtomicU64,
}

/// The broker's client for the controller quorum. It tracks the known controllers and which one is active.
pub struct ControllerLink {
    world: World,
    cluster: ClusterIdentity,
    state: Mutex<LinkState>,
    /// The addresses of the controllers that are not responding to heartbeats.
    suspects: watch::Sender<BTreeSet<String>>,
    /// Notified when the quorum membership changes.
    membership: watch::Sender<()>,
}

#[derive(Default)]
struct LinkState {
    /// The quorum members, as last reported by a controller.
    controllers: Vec<proto::Member>,
    /// The controller addresses, in the order in which they are tried while the active controller is unknown.
    addresses: Vec<String>,
    active: Option<String>,
    /// Connections for commands and metadata updates. If a controller misses heartbeats, its connections are closed
    /// so that pending calls fail.
    peers: BTreeMap<(String, Traffic), Arc<Peer>>,
    /// Connections for heartbeat sessions. They stay open to an unresponsive controller, to detect when it recovers.
    sessions: BTreeMap<String, Arc<Peer>>,
    cursor: usize,
}

/// The reason that a controller command failed or has an unknown outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SubmitError {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error("the outcome of the request is unknown: {0}")]
    Unknown(String),
    #[error("timed out waiting for the cluster to be ready: {0}")]
    NotReady(String),
}

impl ControllerLink {
    pub fn new(world: World, cluster: ClusterIdentity, addresses: Vec<String>) -> Self {
        let state = Mutex::new(LinkState { addresses, ..LinkState::default() });
        Self { world, cluster, state, suspects: watch::Sender::default(), membership: watch::Sender::default() }
    }

    /// Submits a command and waits for it to commit. Retries for up to `timeout` while there is no active controller or
    /// the error is transient.
    pub async fn submit(
        &self,
        command: &Command,
        origin: &RecordOrigin,
        timeout: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        self.submit_after(MetadataIndex(0), command, origin, timeout).await
    }

    /// Like [`Self::submit`], for a caller that has applied the metadata log up to `applied`. A controller can then
    /// decide a resent change as long as it remembers the commands since that entry.
    pub async fn submit_after(
        &self,
        applied: MetadataIndex,
        command: &Command,
        origin: &RecordOrigin,
        timeout: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        match command {
            Command::DeleteTopics(request) => self.delete_topics(request, origin, timeout).await,
            _ => self.submit_with_retries(applied, command, origin, timeout).await,
        }
    }

    /// Deletes topics by id rather than by name, so that a late command cannot delete a new topic with the same name.
    async fn delete_topics(
        &self,
        request: &DeleteTopics,
        origin: &RecordOrigin,
        timeout: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        let started = Instant::now();
        let find = Command::DryRun(Box::new(Command::DeleteTopics(request.clone())));
        let (reply, found_at) = self.submit_with_retries(MetadataIndex(0), &find, origin, timeout).await?;
        let Reply::DeletedTopics(mut found) = reply else { unreachable!("unexpected DeleteTopics reply: {reply:?}") };
        let ids = found.iter().filter(|topic| topic.outcome.is_ok()).filter_map(|topic| topic.id);
        let delete = Command::DeleteTopics(DeleteTopics { topics: ids.map(TopicNameOrId::Id).collect() });
        let remaining = timeout.saturating_sub(started.elapsed());
        let (reply, index) = self.submit_with_retries(found_at, &delete, origin, remaining).await?;
        let Reply::DeletedTopics(deleted) = reply else { unreachable!("unexpected DeleteTopics reply: {reply:?}") };

        // Another client may have deleted a topic since the dry run.
        let attempted = found.iter_mut().zip(&request.topics).filter(|(topic, _)| topic.outcome.is_ok());
        for ((topic, target), result) in attempted.zip(deleted) {
            topic.outcome = match (result.outcome, target) {
                (Err(rejection), TopicNameOrId::Name(name)) if rejection.code == RejectionCode::UnknownTopicId => {
                    Err(RejectionCode::unknown_topic(name))
                }
                (outcome, _) => outcome,
            };
        }
        Ok((Reply::DeletedTopics(found), index))
    }

    async fn submit_with_retries(
        &self,
        applied: MetadataIndex,
        command: &Command,
        origin: &RecordOrigin,
        timeout: Duration,
    ) -> Result<(Reply, MetadataIndex), SubmitError> {
        let is_change = command.priority() == Priority::User && !matches!(command, Command::DryRun(_));
        let mut request = Box::new(proto::SubmitRequest {
            cluster_id: self.cluster.encode(),
            origin: Some(encode_origin(origin)),
            attempt: is_change.then(|| self.new_attempt()),
            command: Some(encode_command(command).expect("a broker should only submit commands that can be encoded")),
        });
        let mut retries = Retries::new(timeout);
        let mut is_retry = false;
        let attempts = Attempts { after: AtomicU64::new(applied.0), ..Attempts::default() };
        loop {
            if let Some(attempt) = &mut request.attempt {
                attempt.after_index = attempts.after.load(Ordering::Relaxed);
                attempt.is_resend = attempts.in_doubt.load(Ordering::Relaxed) > 0;
            }
            match self.try_submit(command, &request, &attempts, retries.remaining()?).await {
                // R10: an earlier attempt may still add its replicas to the ISR, so the leader must keep waiting for
                // them.
                Ok(Ok((Reply::AlteredPartitions(all), _))) if is_retry && all.iter().any(|it| it.outcome.is_err()) => {
                    let reason =
                        "the controller rejected a retried ISR change, but an earlier attempt may still take effect";
                    return Err(SubmitError::Unknown(reason.to_owned()));
                }
                Ok(done) => return done,
                Err(reason) if is_resent_too_often(command, &attempts.unanswered) => {
                    return Err(give_up(origin, &reason));
                }
                Err(reason) => retries.back_off(reason).await,
            }
            is_retry = true;
        }
    }

    fn new_attempt(&self) -> proto::CommandAttempt {
        let command_id = Bytes::copy_from_slice(&self.world.entropy.uuid().0);
        proto::CommandAttempt { command_id, after_index: 0, is_resend: false }
    }

    /// Returns the state of the quorum, waiting up to `timeout` for an active controller.
    pub(crate) async fn describe_quorum(&self, timeout: Duration) -> Result<proto::QuorumState, SubmitError> {
        let request = proto::DescribeRequest { cluster_id: self.cluster.encode() };
        let mut retries = Retries::new(timeout);
        loop {
            match self.try_describe(&request, retries.remaining()?).await {
                Ok(state) => return Ok(state),
                Err(reason) => retries.back_off(reason).await,
            }
        }
    }

    async fn try_describe(
        &self,
        request: &proto::DescribeRequest,
        timeout: Duration,
    ) -> Result<proto::QuorumState, HintedError> {
        use proto::describe_reply::Result as Described;
        let call = |channel| async move { client(channel).describe(request.clone()).await };
        let (address, reply) = self.call_controller(Traffic::Clients, timeout, TimeoutCause::Controller, call).await?;
        match reply.result {
            Some(Described::State(state)) => Ok(state),
            Some(Described::NotActive(redirect)) => Err(self.follow_redirect(&address, redirect)),
            None => Err(HintedError::new(format!("{address} sent an empty reply"))),
        }
    }

    /// Sends a command once. If the outer `Result` is an error, the caller should retry.
    async fn try_submit(
        &self,
        command: &Command,
        request: &proto::SubmitRequest,
        attempts: &Attempts,
        timeout: Duration,
    ) -> Result<Result<(Reply, MetadataIndex), SubmitError>, HintedError> {
        use proto::submit_reply::Result as Kind;
        let Attempts { unanswered, in_doubt, after } = attempts;
        let call = |channel| async move {
            // The attempt is counted in advance, because a timeout drops this future.
            unanswered.fetch_add(1, Ordering::Relaxed);
            in_doubt.fetch_add(1, Ordering::Relaxed);
            let response = client(channel).submit(request.clone()).await;
            // A status has a source only if it describes a failure of the connection.
            let is_answered = response.as_ref().err().is_none_or(|status| status.source().is_none());
            if is_answered {
                unanswered.fetch_sub(1, Ordering::Relaxed);
            }
            match response {
                Err(status) if is_answered && is_final(command, &status) => Ok(Response::new(Err(status))),
                response => response.map(|response| response.map(Ok)),
            }
        };
        let traffic = Traffic::of(command);
        let cause = if traffic == Traffic::Clients { TimeoutCause::Client } else { TimeoutCause::Controller };
        // Retrying is safe, because every command has an id, is guarded by an epoch, or detects its own effect.
        let (address, reply) = self.call_controller(traffic, timeout, cause, call).await?;
        let reply = match reply {
            Ok(reply) => reply,
            Err(status) => return Ok(Err(final_error(&address, &status))),
        };
        let index = MetadataIndex(reply.index);
        match reply.result {
            Some(Kind::NotActive(redirect)) => {
                in_doubt.fetch_sub(1, Ordering::Relaxed);
                Err(self.follow_redirect(&address, redirect))
            }
            Some(Kind::Interrupted(redirect)) => Err(self.follow_redirect(&address, redirect)),
            Some(Kind::TooOld(_)) => {
                let reason = format!("{address} does not remember whether it has seen the command");
                in_doubt.fetch_sub(1, Ordering::Relaxed);
                if in_doubt.load(Ordering::Relaxed) > 0 {
                    return Ok(Err(SubmitError::Unknown(reason)));
                }
                // No attempt has had an effect, so the command can only be in an entry that is still to be written.
                after.store(index.0, Ordering::Relaxed);
                Err(HintedError::new(reason))
            }
            Some(Kind::UnknownOutcome(unknown)) => Ok(Err(SubmitError::Unknown(unknown.message))),
            other => match decode_reply(other) {
                Ok(Ok(reply)) => Ok(Ok((reply, index))),
                Ok(Err(error)) if error.code.is_transient() => {
                    in_doubt.fetch_sub(1, Ordering::Relaxed);
                    Err(HintedError::new(error.message))
                }
                Ok(Err(error)) => Ok(Err(error.into())),
                Err(malformed) => Ok(Err(SubmitError::Unknown(format!("invalid reply from {address}: {malformed}")))),
            },
        }
    }

    /// Calls the active controller, or another if the active one is unknown. Returns its address and response.
    async fn call_controller<T, F>(
        &self,
        traffic: Traffic,
        timeout: Duration,
        timeout_cause: TimeoutCause,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<(String, T), HintedError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (address, peer) = self.pick(traffic, &[]);
        let is_active = self.state().active.as_ref() == Some(&address);
        let timeout = if is_active { timeout } else { timeout.min(COMMAND_ATTEMPT_TIMEOUT) };
        let response = tokio::select! {
            biased;
            response = self.unless_suspected(&address, peer.call(timeout, call)) => response,
            () = self.wait_until_lost(&address) => {
                Err(HintedError::new(format!("{address} was replaced, or is not responding")))
            }
        };
        let is_timeout = matches!(response, Ok(Err(PeerError::Timeout { .. })));
        match response.and_then(|response| response.map_err(|error| HintedError::new(error.to_string()))) {
            Ok(response) => Ok((address, response)),
            Err(reason) if is_timeout && timeout_cause == TimeoutCause::Client => Err(reason),
            Err(reason) => {
                self.clear_active(&address);
                Err(reason)
            }
        }
    }

    /// Waits until `address` misses heartbeats or another controller is active. Its pending calls may then never end.
    ///
    /// Always waits for [`COMMAND_ATTEMPT_TIMEOUT`] first, because after an orderly handover the reply still arrives.
    async fn wait_until_lost(&self, address: &str) {
        let has_successor = || self.state().active.as_deref().is_some_and(|active| active != address);
        let is_suspect = || self.suspects.borrow().contains(address);
        sleep(COMMAND_ATTEMPT_TIMEOUT).await;
        while !has_successor() && !is_suspect() {
            sleep(CONTROLLER_RETRY).await;
        }
    }

    /// Records the active controller that a redirect names. Returns an error that explains the redirect.
    fn follow_redirect(&self, address: &str, redirect: proto::NotActive) -> HintedError {
        self.set_active(Some(redirect.leader_address).filter(|leader| !leader.is_empty()));
        HintedError::new(format!("{address} is not the active controller"))
    }

    /// Picks a controller to call, preferably the active one. Avoids `excluded` addresses unless there are no others.
    pub(crate) fn pick_excluding(&self, excluded: &[String]) -> (String, Arc<Peer>) {
        self.pick(Traffic::Broker, excluded)
    }

    /// Picks the active controller if known, or else picks round-robin. Unresponsive controllers are picked last.
    fn pick(&self, traffic: Traffic, excluded: &[String]) -> (String, Arc<Peer>) {
        let mut suspects = self.suspects.borrow().clone();
        suspects.extend(excluded.iter().cloned());
        let mut state = self.state();
        let active = state.active.clone().filter(|active| !suspects.contains(active));
        let address = active.unwrap_or_else(|| state.next_address(&suspects));
        // A firewall can drop an idle connection silently, while the heartbeats continue on theirs.
        let new = || Arc::new(self.new_peer(&address).with_keepalive(COMMAND_ATTEMPT_TIMEOUT));
        let peer = Arc::clone(state.peers.entry((address.clone(), traffic)).or_insert_with(new));
        (address, peer)
    }

    /// Returns whether there is a responsive controller that is not in `excluded`.
    pub(crate) fn has_healthy_except(&self, excluded: &[String]) -> bool {
        self.addresses().iter().any(|address| !excluded.contains(address) && !self.suspects.borrow().contains(address))
    }

    /// Awaits `call`. Gives up early if the called controller misses heartbeats and another controller is responsive.
    pub(crate) async fn unless_suspected<T>(
        &self,
        address: &str,
        call: impl Future<Output = T>,
    ) -> Result<T, HintedError> {
        let mut suspects = self.suspects.subscribe();
        // The old address of a controller that has moved stays suspected forever, so only check current addresses.
        let has_others = |suspects: &BTreeSet<String>| self.addresses().iter().any(|other| !suspects.contains(other));
        let should_skip = |suspects: &BTreeSet<String>| suspects.contains(address) && has_others(suspects);
        tokio::select! {
            biased;
            response = call => Ok(response),
            Ok(_) = suspects.wait_for(should_skip) => {
                Err(HintedError::new(format!("{address} is not responding to heartbeats")))
            }
        }
    }

    /// Marks a controller as unresponsive, because it missed heartbeats or did not answer a session request.
    pub(crate) fn suspect(&self, address: &str) {
        let is_new = self.suspects.send_if_modified(|suspects| suspects.insert(address.to_owned()));
        if !is_new {
            return;
        }
        for traffic in [Traffic::Broker, Traffic::Clients] {
            if let Some(peer) = self.state().peers.get(&(address.to_owned(), traffic)) {
                peer.disconnect();
            }
        }
    }

    /// Marks a controller as responsive again.
    pub(crate) fn clear_suspicion(&self, address: &str) {
        self.suspects.send_if_modified(|suspects| suspects.remove(address));
    }

    /// Returns the connection that carries this broker's heartbeats to a controller.
    pub(crate) fn session(&self, address: &str) -> Arc<Peer> {
        let new = || Arc::new(self.new_peer(address));
        Arc::clone(self.state().sessions.entry(address.to_owned()).or_insert_with(new))
    }

    fn new_peer(&self, address: &str) -> Peer {
        Peer::new(&self.world, address, Lane::Control)
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.state().addresses.clone()
    }

    /// Adds an address to the list of controller addresses to try, unless it is already listed.
    pub(crate) fn add_address(&self, address: String) {
        let mut state = self.state();
        if !state.addresses.contains(&address) {
            state.addresses.push(address);
        }
    }

    pub(crate) fn cluster(&self) -> ClusterIdentity {
        self.cluster
    }

    pub(crate) fn set_active(&self, address: Option<String>) {
        self.state().active = address;
    }

    pub(crate) fn clear_active(&self, address: &str) {
        let mut state = self.state();
        if state.active.as_deref() == Some(address) {
            state.active = None;
        }
    }

    /// Stores the quorum membership that a controller reported. An empty list means that nothing changed.
    pub(crate) fn set_controllers(&self, controllers: Vec<proto::Member>, image: &Image) {
        if !controllers.is_empty() {
            let mut state = self.state();
            state.controllers = controllers;
            state.update_addresses(image);
            self.membership.send_replace(());
        }
    }

    /// Subscribes to changes in the quorum membership.
    pub(crate) fn watch_membership(&self) -> watch::Receiver<()> {
        self.membership.subscribe()
    }

    /// Updates the addresses of controllers that have moved.
    pub(crate) fn update_addresses(&self, image: &Image) {
        self.state().update_addresses(image);
    }

    /// Returns the quorum members as last reported by a controller. The list is empty before the first report.
    pub(crate) fn controllers(&self) -> Vec<proto::Member> {
        self.state().controllers.clone()
    }

    fn state(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock()
    }
}

/// Returns whether `command` must not be sent again after a controller has failed it with `status`.
fn is_final(command: &Command, status: &Status) -> bool {
    match status.code() {
        // The controller cannot decode the command, so a retry would fail in the same way.
        Code::InvalidArgument => true,
        // The node is not a controller of this cluster yet, or the call was interrupted.
        Code::Unavailable | Code::FailedPrecondition | Code::Unknown | Code::Cancelled | Code::DeadlineExceeded => {
            false
        }
        // The cluster's own commands are retried until their deadline, because it depends on them.
        _ => command.priority() == Priority::User,
    }
}

fn final_error(address: &str, status: &Status) -> SubmitError {
    if status.code() == Code::InvalidArgument {
        let message = format!("the controller at {address} cannot decode the request");
        return Rejection { code: RejectionCode::InvalidRequest, message }.into();
    }
    // The command may have been committed, for example if only its reply was too large.
    SubmitError::Unknown(format!("the controller at {address} could not reply: {}", status.message()))
}

fn is_resent_too_often(command: &Command, unanswered: &AtomicU32) -> bool {
    command.priority() == Priority::User && unanswered.load(Ordering::Relaxed) >= MAX_UNANSWERED_ATTEMPTS
}

/// Logs that a command will not be sent again, and returns the error for its caller.
fn give_up(origin: &RecordOrigin, reason: &HintedError) -> SubmitError {
    warn!(
        event = "controller.command_unanswered",
        principal = origin.principal.as_str(),
        api = origin.api.as_str(),
        %reason,
        "stopped resending a command to which the controllers did not respond"
    );
    SubmitError::Unknown(format!("{MAX_UNANSWERED_ATTEMPTS} attempts got no response from a controller: {reason}"))
}

/// The retry state of one request to the active controller.
struct Retries {
    deadline: Instant,
    /// The reason that the last attempt failed.
    last_error: Option<String>,
}

impl Retries {
    fn new(timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, last_error: None }
    }

    /// Returns the time until the deadline, or an error if it has passed.
    fn remaining(&self) -> Result<Duration, SubmitError> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            let reason = self.last_error.as_deref().unwrap_or("no controller is reachable");
            return Err(SubmitError::NotReady(reason.to_owned()));
        }
        Ok(remaining)
    }

    async fn back_off(&mut self, reason: HintedError) {
        let remaining = self.deadline.saturating_duration_since(Instant::now());

        // An attempt that the deadline has cut short may have had only milliseconds. Its timeout must not hide the
        // reason for which the controller rejected the earlier attempts.
        self.last_error = Some(match self.last_error.take() {
            Some(earlier) if remaining.is_zero() => format!("{reason}; before that: {earlier}"),
            _ => reason.to_string(),
        });
        sleep(CONTROLLER_RETRY.min(remaining)).await;
    }
}

impl LinkState {
    /// Rebuilds the address list from the quorum members, preferring the address that each node last registered. The
    /// startup addresses remain in use until a controller has reported the membership.
    fn update_addresses(&mut self, image: &Image) {
        let address_of = |member: &proto::Member| match image.nodes().get(NodeId(member.node_id)) {
            Some(node) if has_disk_of(node, member) => Some(node.registration.peer_address.clone()),
            Some(_) => None, // the controller's disk was replaced, so it is no longer a quorum member
            None => Some(member.address.clone()),
        };
        let mut addresses: Vec<String> = self.controllers.iter().filter_map(address_of).collect();
        addresses.dedup();
        if !addresses.is_empty() {
            self.addresses = addresses;
        }
    }

    /// Returns the next controller address, round-robin. Skips unresponsive controllers unless all are unresponsive.
    fn next_address(&mut self, suspects: &BTreeSet<String>) -> String {
        let healthy: Vec<&String> = self.addresses.iter().filter(|address| !suspects.contains(*address)).collect();
        let candidates = if healthy.is_empty() { self.addresses.iter().collect() } else { healthy };
        self.cursor += 1;
        candidates[self.cursor % candidates.len()].clone()
    }
}

/// Returns whether the node still has the data directory that it had when it joined the quorum.
fn has_disk_of(node: &Node, member: &proto::Member) -> bool {
    node.registration.directories.iter().any(|directory| directory.0.0 == *member.directory_id)
}

pub(crate) fn client(channel: Channel) -> ControllerClient<Channel> {
    ControllerClient::new(channel)
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

/// Returns the sender details (principal and API name) for a command that the broker itself initiates.
pub(crate) fn broker_origin(api: &str) -> RecordOrigin {
    let reason = match api {
        "Register" => "the node started",
        "Unfence" => "the node caught up with the metadata",
        "ControlledShutdown" => "controlled shutdown",
        "CreateTopics" => "a client needed the internal topic",
        "CreateDeadLetterTopic" => "a share group needed its dead-letter topic",
        "CancelReplacement" => "a consumer needed a topic that a restore had reserved",
        "ChangeRemoteLogs" => "the leader uploaded records, or moved the start of a tiered partition",
        "ReportOnline" => "the node can use the replicas again",
        "ReportImpaired" => "a disk of the node does not respond, or a log is damaged",
        "AlterConfigs" => "the node's configuration sets a value that the cluster lacked",
        "AllocateProducerIds" => "the node needed more producer ids",
        "ReportOffline" => "the node could not read or write the replicas",
        "ReportLogDirs" => "a log directory failed, became full, or has free space again",
        "ReportDiskSize" => "the node measured its disks",
        "ReportCordoned" => "the node has no log directory left for new replicas, or has one again",
        "ReportSchemaRegistry" => "the node's configuration turns the schema registry on or off",
        "ReportStrays" => "the node compared the replicas on its disks with the metadata",
        "ReportSavedStarts" => "the node reported deletions that lost metadata may have known",
        "AdoptRemoteLog" => "the leader compared the remote store with the recovered metadata",
        "ReportLogs" => "the node reported its logs for partitions without a leader",
        _ => "",
    };
    let principal = "broker".to_owned();
    let api = api.to_owned();
    let reason = reason.to_owned();
    RecordOrigin { principal, api, reason, ..RecordOrigin::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{BrokerEpoch, DirectoryId, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::nodes::Registration;

    fn member(number: u8, address: &str) -> proto::Member {
        proto::Member { node_id: number.into(), directory_id: vec![number; 16].into(), address: address.to_owned() }
    }

    /// Registers node `number` in `image`, with a directory id whose bytes all equal `disk`.
    fn register(image: &mut Image, number: u8, disk: u8, address: &str) {
        let (node, directory) = (NodeId(number.into()), DirectoryId(Uuid([disk; 16])));
        let (directories, peer_address) = (vec![directory], address.to_owned());
        let registration = Registration { directories, peer_address, ..Registration::example(number) };
        if image.nodes().get(node).is_none() {
            image.apply(MetadataIndex(1), &MetadataRecord::NodeIdAllocated { node, directory });
        }
        let (epoch, registration) = (BrokerEpoch(2), Box::new(registration));
        image.apply(MetadataIndex(2), &MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration });
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_the_deadline_cuts_short_keeps_the_earlier_reason() {
        let mut retries = Retries::new(Duration::from_secs(10));
        retries.back_off(HintedError::new("a disk has failed")).await;
        tokio::time::advance(retries.remaining().unwrap()).await;
        retries.back_off(HintedError::new("no response")).await;
        let error = retries.remaining().unwrap_err().to_string();
        assert!(error.ends_with("no response; before that: a disk has failed"), "{error}");
    }

    #[test]
    fn addresses_follow_node_registrations() {
        let mut image = Image::default();
        let mut state = LinkState { addresses: vec!["seed:9093".to_owned()], ..LinkState::default() };
        state.update_addresses(&image);
        let why = "the seed address should be kept until a controller reports the membership";
        assert_eq!(state.addresses, ["seed:9093"], "{why}");
        state.controllers = vec![member(1, "a:9093"), member(2, "b:9093"), member(3, "c:9093")];
        register(&mut image, 1, 1, "d:9093");
        register(&mut image, 2, 9, "b:9093");
        state.update_addresses(&image);
        let why = "node 1 should have its new address, and node 2 should be dropped because it lost its disk";
        assert_eq!(state.addresses, ["d:9093", "c:9093"], "{why}");
    }
}
