//! Registers the broker, keeps a heartbeat session with every controller, and requests unfencing.
//!
//! All messages in a session belong to one broker epoch. `Goodbye` is sent only when the broker stops.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use proto::session_request::Message;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, info, warn};

use super::link::{ControllerLink, SubmitError, broker_origin, client};
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::ids::{BrokerEpoch, MetadataIndex, NodeId};
use crate::broker::Broker;
use crate::broker::limits::{COMMAND_TIMEOUT, CONTROLLER_RETRY, FEED_TIMEOUT};
use crate::config::{cluster_settings, key, schema_registry_listen};
use crate::controller::{
    AlterConfigs, Command, ConfigOperation, ConfigTarget, Register, Rejection, RejectionCode, ReplicaHealth, Reply,
    ReportHealth, ReportLogDirs, Unfence, describe_duplicate_id,
};
use crate::grpc::controller as proto;
use crate::metadata::Image;
use crate::metadata::configs::{ConfigScope, UNCLEAN_LEADER_ELECTION};
use crate::metadata::nodes::Node;
use crate::metadata::saved_start::SavedStarts;
use crate::peer_transport::limits::MAX_PROBES;
use crate::peer_transport::{LivenessResult, Prober};

/// A broker prefers other controllers if one has not responded to heartbeats for this long.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(600);

/// Interval between a broker's heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Capacity of the queue of outgoing messages in a heartbeat session between a broker and a controller.
const MAX_QUEUED_SESSION_MESSAGES: usize = 8;

/// Each reported start can change a remote log, and the changes of one command must fit into a metadata entry.
const MAX_STARTS_PER_REPORT: usize = 5_000;

/// Registers the broker and keeps it unfenced. On shutdown, tries to notify every controller before returning.
pub(crate) async fn run(broker: Broker, previous_epoch: Option<BrokerEpoch>) {
    let epoch = register(&broker, previous_epoch).await;
    broker.controller().epoch.send_replace(Some(epoch));
    info!(event = "broker.registered", node = %broker.node(), %epoch, "registered with the controller");
    let mut strays = broker.storage().log_dirs.watch_strays();
    let mut stalled = broker.storage().log_dirs.watch_stalled();
    let mut sessions: BTreeMap<String, Task> = BTreeMap::new();
    let mut images = broker.0.image.subscribe();
    let mut was_unfenced = false;
    let mut offline = broker.0.partitions.watch_offline();
    let mut full = broker.0.context.full_log_dirs.watch();
    let mut stopping = broker.0.stopping.subscribe();
    let mut membership = broker.controller().link.watch_membership();
    loop {
        let controllers = broker.controller().link.addresses();
        sessions.retain(|address, _| controllers.contains(address));
        for address in controllers {
            let peer_address = broker.controller().registration.peer_address.clone();
            let session = maintain_session(broker.clone(), address.clone(), epoch, peer_address);
            let start = || broker.0.context.world.executor.spawn("session", Box::pin(session));
            sessions.entry(address).or_insert_with(start);
        }
        let update = async {
            match report_on_task_thread(&broker, epoch, &mut was_unfenced).await {
                Ok(()) => tokio::select! {
                    biased;
                    changed = offline.changed() => changed,
                    changed = full.changed() => changed,
                    changed = strays.changed() => changed,
                    changed = images.changed() => changed,
                    changed = membership.changed() => changed,
                    changed = stalled.changed() => changed,
                },
                Err(error) => {
                    info!(event = "broker.join_delayed", %error, "failed to update the broker's state, retrying");
                    sleep(CONTROLLER_RETRY).await;
                    Ok(())
                }
            }
        };
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stopping) => break,
            result = update => if result.is_err() {
                return;
            },
        }
    }
    for session in sessions.into_values() {
        session.join().await;
    }
}

async fn register(broker: &Broker, previous_epoch: Option<BrokerEpoch>) -> BrokerEpoch {
    let request = Command::Register(Register {
        cluster: broker.cluster(),
        node: broker.node(),
        previous_epoch,
        registration: broker.controller().registration.clone(),
    });
    let mut last_error = String::new();
    let mut duplicate_since = None;
    loop {
        match broker.controller().link.submit(&request, &broker_origin("Register"), COMMAND_TIMEOUT).await {
            Ok((Reply::Registered { epoch }, _)) => return epoch,
            Ok((other, _)) => unreachable!("unexpected reply to Register: {other:?}"),
            Err(SubmitError::Rejected(rejection)) if is_fatal(broker, &rejection, &mut duplicate_since) => {
                broker.abort(&format!("the controller rejected this broker's registration: {}", rejection.message));
                return pending().await;
            }
            // Each reason is logged once, not at every attempt.
            Err(error) if error.to_string() == last_error => {}
            Err(error) => {
                last_error = error.to_string();
                match error {
                    SubmitError::Rejected(rejection) => {
                        warn!(
                            event = "broker.registration_rejected",
                            %rejection,
                            "the controller rejected this broker's registration"
                        );
                    }
                    error => info!(event = "broker.join_delayed", %error, "failed to register, retrying"),
                }
            }
        }
        sleep(CONTROLLER_RETRY).await;
    }
}

/// Returns whether a rejected registration is fatal. If the node id is already in use, registration is retried for two
/// session timeouts, because the node that holds the id may be dead and about to be fenced.
fn is_fatal(broker: &Broker, rejection: &Rejection, duplicate_since: &mut Option<Instant>) -> bool {
    match rejection.code {
        RejectionCode::NotController => false,
        RejectionCode::DuplicateBrokerRegistration => {
            let session_ms =
                u64::try_from(broker.settings().number(key!("broker.session.timeout.ms"))).unwrap_or_default();
            duplicate_since.get_or_insert_with(Instant::now).elapsed() > 2 * Duration::from_millis(session_ms)
        }
        _ => true,
    }
}

/// Runs `report_and_unfence` on the task thread, because it visits every replica that is offline or has no leader.
async fn report_on_task_thread(
    broker: &Broker,
    epoch: BrokerEpoch,
    was_unfenced: &mut bool,
) -> Result<(), SubmitError> {
    let handle = broker.clone();
    let mut is_unfence_seen = *was_unfenced;
    let report = async move {
        // Use the same image for both steps, so that the disk reports are current when unfencing is requested.
        let image = handle.image();
        let result = report_and_unfence(&handle, &image, epoch, &mut is_unfence_seen).await;
        (result, is_unfence_seen)
    };
    let (result, is_unfence_seen) = broker.0.task_thread.run(Box::pin(report)).await;
    *was_unfenced = is_unfence_seen;
    result
}

/// Reports the state of replicas and disks to the controller, and requests unfencing if needed. Stops the node instead
/// if its registration was removed or superseded, because the controller would reject the reports.
async fn report_and_unfence(
    broker: &Broker,
    image: &Image,
    epoch: BrokerEpoch,
    was_unfenced: &mut bool,
) -> Result<(), SubmitError> {
    if let Some(reason) = stop_reason(broker, image, epoch) {
        broker.abort(&reason);
        return pending().await;
    }
    if own_registration(broker, image, epoch).is_some() {
        broker.storage().log_dirs.note_brokers(image);
    }

    // The saved starts count only until an election, which any other report can cause.
    report_saved_starts(broker, image, epoch).await?;

    // The logs come next, so that an outdated report cannot elect a replica that returns or a broker that is unfenced.
    report_logs(broker, image, epoch).await?;
    report_health(broker, image, epoch).await?;
    report_log_dirs(broker, image, epoch).await?;
    report_disk_size(broker, image, epoch).await?;
    report_cordoned(broker, image, epoch).await?;
    report_schema_registry(broker, image, epoch).await?;
    // Report stray replicas before unfencing, so that adopting strays never misses those of an active broker.
    if report_strays(broker, image, epoch).await? {
        request_unfence(broker, image, epoch, was_unfenced).await?;
    }
    Ok(())
}

/// Returns this broker's registration for `epoch`, or `None` if `image` does not have it yet.
fn own_registration<'a>(broker: &Broker, image: &'a Image, epoch: BrokerEpoch) -> Option<&'a Node> {
    image.nodes().get(broker.node()).filter(|me| me.epoch == epoch)
}

/// Reports replicas that are on disk but not assigned to this broker. Returns false until the disks have been scanned.
async fn report_strays(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<bool, SubmitError> {
    let Some(me) = own_registration(broker, image, epoch) else { return Ok(true) };
    let Some(strays) = broker.storage().log_dirs.watch_strays().borrow().clone() else { return Ok(false) };
    if strays == me.strays {
        return Ok(true);
    }
    let request = Command::ReportStrays { node: me.id, epoch, strays };
    match broker.submit(&request, &broker_origin("ReportStrays"), COMMAND_TIMEOUT).await {
        Err(SubmitError::Rejected(rejection)) if rejection.code == RejectionCode::PolicyViolation => {
            warn!(event = "broker.strays_not_reported", %rejection, "there are too many stray replicas to report");
            Ok(true)
        }
        result => result.map(|_| true),
    }
}

/// Reports the starts in the checkpoints that the metadata may lack (T6).
async fn report_saved_starts(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let Some(me) = own_registration(broker, image, epoch) else { return Ok(()) };
    let needed = broker.storage().log_dirs.review_recalled_starts(image);
    let unreported: Vec<_> = needed.iter().filter(|(key, _)| !me.saved_starts.contains_key(key)).collect();
    let mut reports: Vec<SavedStarts> = Vec::new();
    for part in unreported.chunks(MAX_STARTS_PER_REPORT) {
        reports.push(part.iter().map(|(key, start)| (**key, **start)).collect());
    }

    // The controller ignores obsolete starts, so clear them only once none is needed, not after every election.
    if needed.is_empty() && !me.saved_starts.is_empty() {
        reports.push(SavedStarts::new());
    }
    for report in reports {
        let request = Command::ReportSavedStarts { node: me.id, epoch, saved_starts: Arc::new(report) };
        broker.submit(&request, &broker_origin("ReportSavedStarts"), COMMAND_TIMEOUT).await?;
    }
    Ok(())
}

/// Reports the log of each leaderless local replica to the controller, unless the metadata has that report already.
async fn report_logs(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let Some(me) = own_registration(broker, image, epoch) else { return Ok(()) };
    let log_reports = Arc::new(broker.0.partitions.log_reports(image));
    // Obsolete reports are harmless, so clear them only once no partition is leaderless, not after every election.
    let is_known = log_reports.iter().all(|(partition, report)| me.log_reports.get(partition) == Some(report));
    if is_known && log_reports.is_empty() == me.log_reports.is_empty() {
        return Ok(());
    }
    let request = Command::ReportLogs { node: me.id, epoch, log_reports };
    broker.submit(&request, &broker_origin("ReportLogs"), COMMAND_TIMEOUT).await.map(drop)
}

/// Returns the reason to stop, if this broker was removed or another process has registered with its node id.
fn stop_reason(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Option<String> {
    let Some(me) = image.nodes().get(broker.node()) else {
        let is_removed = image.applied().0 as i64 > epoch.0;
        return is_removed.then(|| "this node was removed from the cluster. Restart it to rejoin".to_owned());
    };
    (me.epoch > epoch).then(|| describe_duplicate_id(me))
}

/// Reports which log directories are full, so that the controller moves leadership away, and which have failed.
async fn report_log_dirs(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let full = broker.0.context.full_log_dirs.full();
    let full: Vec<_> = full.iter().map(|dir| dir.display().to_string()).collect();
    let failed = broker.storage().log_dirs.dirs().iter().filter(|dir| !dir.is_usable());
    let failed: Vec<_> = failed.map(|dir| dir.path.display().to_string()).collect();
    let me = own_registration(broker, image, epoch);
    if me.is_none_or(|me| me.full_log_dirs == full && me.failed_log_dirs == failed) {
        return Ok(());
    }
    let request = Command::ReportLogDirs(ReportLogDirs { node: broker.node(), epoch, full, failed });
    broker.submit(&request, &broker_origin("ReportLogDirs"), COMMAND_TIMEOUT).await.map(drop)
}

/// Reports this broker's total disk size, which determines its share of the replicas.
async fn report_disk_size(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let bytes = broker.storage().log_dirs.disk_bytes();
    let me = own_registration(broker, image, epoch);
    if me.is_none_or(|me| me.disk_bytes.is_some_and(|reported| is_same_size(reported, bytes))) {
        return Ok(());
    }
    let request = Command::ReportDiskSize { node: broker.node(), epoch, bytes };
    broker.submit(&request, &broker_origin("ReportDiskSize"), COMMAND_TIMEOUT).await.map(drop)
}

/// Returns whether two disk sizes differ by at most 1 %. The measured size drifts while root writes into its reserve,
/// and on file systems that share a pool, such as ZFS. Each report of it would be a change of the metadata.
fn is_same_size(reported: u64, measured: u64) -> bool {
    reported.abs_diff(measured) <= reported / 100
}

/// Reports whether all usable log directories are cordoned, so that the controller places new replicas elsewhere.
async fn report_cordoned(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let is_cordoned = broker.storage().log_dirs.are_all_cordoned();
    let me = own_registration(broker, image, epoch);
    let Some(me) = me.filter(|me| me.is_cordoned != is_cordoned) else { return Ok(()) };
    let request = Command::ReportCordoned { node: me.id, epoch, is_cordoned };
    broker.submit(&request, &broker_origin("ReportCordoned"), COMMAND_TIMEOUT).await.map(drop)
}

/// Reports whether this broker serves the schema registry.
async fn report_schema_registry(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let is_enabled = schema_registry_listen(broker.settings()).is_some();
    let me = own_registration(broker, image, epoch);
    let Some(me) = me.filter(|me| me.has_schema_registry != is_enabled) else { return Ok(()) };
    let request = Command::ReportSchemaRegistry { node: me.id, epoch, is_enabled };
    broker.submit(&request, &broker_origin("ReportSchemaRegistry"), COMMAND_TIMEOUT).await.map(drop)
}

/// Reports the replicas that have become offline, impaired or online again.
async fn report_health(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let Some(me) = own_registration(broker, image, epoch) else { return Ok(()) };
    // The worst news goes first, because producers are waiting for it.
    for (health, replicas) in broker.0.partitions.health_changes(image).into_iter().rev() {
        let api = match health {
            ReplicaHealth::Online => "ReportOnline",
            ReplicaHealth::Impaired => "ReportImpaired",
            ReplicaHealth::Offline => {
                let replicas = replicas.len();
                warn!(event = "broker.replicas_offline", replicas, "reporting offline replicas to the controller");
                "ReportOffline"
            }
        };
        let request = Command::ReportHealth(ReportHealth { node: me.id, epoch, health, replicas });
        broker.submit(&request, &broker_origin(api), COMMAND_TIMEOUT).await?;
    }
    Ok(())
}

/// Asks the controller to unfence this broker, once the broker's registration appears in `image`. If the broker has
/// been unfenced before, waits for a successful heartbeat first, so that it is not fenced again immediately.
async fn request_unfence(
    broker: &Broker,
    image: &Image,
    epoch: BrokerEpoch,
    was_unfenced: &mut bool,
) -> Result<(), SubmitError> {
    let me = own_registration(broker, image, epoch);
    let is_fenced = me.map(Node::is_fenced);
    *was_unfenced |= is_fenced == Some(false);
    if is_fenced != Some(true) {
        return Ok(());
    }
    if *was_unfenced {
        // Bound the wait, because the broker may not have a session with the active controller's address yet.
        let renewed = timeout(HEARTBEAT_TIMEOUT, broker.0.context.lease.wait_for_renewal());
        let reason = "no heartbeat response from the active controller";
        renewed.await.map_err(|_| SubmitError::NotReady(reason.to_owned()))?;
    } else {
        sync_cluster_settings(broker, image).await?;
    }
    // Claim at least the broker epoch as applied: it can exceed the index of the entry that holds the registration.
    let applied = image.applied().max(MetadataIndex(epoch.0.unsigned_abs()));
    let request = Command::Unfence(Unfence { node: broker.node(), epoch, applied });
    broker.controller().link.submit(&request, &broker_origin("Unfence"), COMMAND_TIMEOUT).await.map(drop)
}

/// Keeps a session open with one controller, reconnecting as needed, until the broker stops.
async fn maintain_session(broker: Broker, address: String, epoch: BrokerEpoch, peer_address: String) {
    while let Err(error) = run_session(&broker, &address, epoch, &peer_address).await {
        if *broker.0.stopping.borrow() {
            return;
        }
        debug!(event = "session.ended", address, reason = error.message, "a controller session ended, reconnecting");
        broker.controller().link.session(&address).disconnect();
        sleep(CONTROLLER_RETRY).await;
    }
}

/// Runs one session with a controller, until the broker stops or the session fails.
async fn run_session(
    broker: &Broker,
    address: &str,
    epoch: BrokerEpoch,
    peer_address: &str,
) -> Result<(), HintedError> {
    let (sender, messages) = mpsc::channel(MAX_QUEUED_SESSION_MESSAGES);
    let cluster_id = broker.controller().link.cluster().encode();
    let node_id = broker.node().0;
    let hello = proto::Hello { cluster_id, node_id, broker_epoch: epoch.0, peer_address: peer_address.to_owned() };
    send(&sender, Message::Hello(hello)).await?;
    let outgoing = stream::unfold(messages, |mut messages| async move {
        messages.recv().await.map(|message: proto::SessionRequest| (message, messages))
    });
    let max_silence = FEED_TIMEOUT;
    let call = |channel| async move { client(channel).session(outgoing).await };
    let link = &broker.controller().link;
    let mut responses = wait_for_open(link, address, link.session(address).call(max_silence, call)).await?;
    let mut heartbeats = interval(HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stopping = broker.0.stopping.subscribe();
    let mut prober = IndirectProber::new(broker.clone());
    let mut last_response = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = wait_for_stop(&mut stopping) => {
                send(&sender, Message::Goodbye(proto::Goodbye {})).await?;
                drop(sender);
                while let Ok(Some(_)) = responses.message().await {} // the controller closes the stream after `Goodbye`
                return Ok(());
            }
            response = responses.message() => match response.map_err(|status| status.to_string())? {
                Some(response) => {
                    last_response = Instant::now();
                    link.clear_suspicion(address);
                    if response.is_confirmed_active {
                        broker.0.context.lease.renew(broker.0.context.now(), response.session_timeout_ms);
                    }
                    prober.probe(response.suspects.into_iter().map(NodeId));
                }
                None => return Err(HintedError::new("the controller ended the session")),
            },
            report = prober.next_probe_report() => send(&sender, report).await?,
            _ = heartbeats.tick() => {
                if last_response.elapsed() > max_silence {
                    return Err(HintedError::new("the controller stopped responding"));
                }
                if last_response.elapsed() > HEARTBEAT_TIMEOUT {
                    link.suspect(address);
                }
                wait_while_blocked(broker).await;
                let applied = broker.image().applied().0;
                let heartbeat = proto::Heartbeat { applied_index: applied, leaders_ready: applied };
                send(&sender, Message::Heartbeat(heartbeat)).await?;
                let context = &broker.0.context;
                let lost = context.suspects.all(context.now());
                if !lost.is_empty() {
                    let node_ids = lost.into_iter().map(|node| node.0).collect();
                    send(&sender, Message::UnreachableNodes(proto::UnreachableNodes { node_ids })).await?;
                }
            }
        }
    }
}

/// Withholds heartbeats while a hung disk call keeps this broker from applying metadata, so that it gets fenced.
///
/// A call that hangs under a partition's lock blocks the next change of that partition, and all later metadata waits
/// behind it. The broker could then neither take up a leadership nor shrink an ISR, even on its healthy disks. A broker
/// that knows of no other active one keeps serving what it can.
async fn wait_while_blocked(broker: &Broker) {
    let is_successor = |node: &Node| node.id != broker.node() && node.is_broker() && node.is_active();
    if broker.storage().log_dirs.has_hung_call() && broker.image().nodes().iter().any(is_successor) {
        // The call may also block the task thread, which applies the metadata, between two changes.
        broker.0.task_thread.run(Box::pin(ready(()))).await;
        drop(broker.0.applied.lock().await);
    }
}

/// Waits for a heartbeat stream to a controller to open. Marks the controller as unresponsive if that takes too long.
async fn wait_for_open<T>(
    link: &ControllerLink,
    address: &str,
    opening: impl Future<Output = Result<T, impl ToString>>,
) -> Result<T, HintedError> {
    let mut opening = std::pin::pin!(opening);
    let outcome = match timeout(HEARTBEAT_TIMEOUT, &mut opening).await {
        Ok(outcome) => outcome,
        Err(_) => {
            link.suspect(address);
            opening.await
        }
    };
    outcome.map_err(|error| HintedError::new(error.to_string()))
}

async fn wait_for_stop(stopping: &mut watch::Receiver<bool>) {
    // An error means that the broker was dropped, which also counts as stopping.
    drop(stopping.wait_for(|is_stopping| *is_stopping).await);
}

async fn send(sender: &mpsc::Sender<proto::SessionRequest>, message: Message) -> Result<(), HintedError> {
    let sent = sender.send(proto::SessionRequest { message: Some(message) }).await;
    sent.map_err(|_| HintedError::new("the session stream was closed"))
}

/// Checks whether other nodes are reachable, on behalf of one controller.
///
/// Each node has at most one probe in flight. Nothing is reported if the probe could not be sent.
pub(crate) struct IndirectProber {
    broker: Broker,
    probes: Prober,
}

impl IndirectProber {
    pub(crate) fn new(broker: Broker) -> Self {
        let probes = Prober::new(Arc::clone(&broker.world().network));
        Self { broker, probes }
    }

    /// Starts checking whether the given nodes are reachable. Skips nodes that have no address in the metadata.
    pub(crate) fn probe(&mut self, silent: impl Iterator<Item = NodeId>) {
        let image = self.broker.image();
        for node in silent.take(MAX_PROBES).filter(|node| *node != self.broker.node()) {
            let Some(known) = image.nodes().get(node) else { continue };
            self.probes.start(node, known.registration.peer_address.clone());
        }
    }

    /// Returns the next probe result to report to the controller. Stays pending while no probe is in flight.
    pub(crate) async fn next_probe_report(&mut self) -> Message {
        loop {
            let (node, result) = self.probes.next().await;
            debug!(event = "broker.peer_probed", %node, %result, "probed a node for reachability");
            let context = &self.broker.0.context;
            match result {
                LivenessResult::Alive => {
                    context.suspects.on_connected(node);
                    return Message::ReachableNodes(proto::ReachableNodes { node_ids: vec![node.0] });
                }
                LivenessResult::Unresponsive => {
                    context.suspects.on_disconnected(node, context.now());
                    return Message::UnreachableNodes(proto::UnreachableNodes { node_ids: vec![node.0] });
                }
                LivenessResult::Unknown => {}
            }
        }
    }
}

/// Uses this node's settings as the cluster-wide values where the cluster has none, and warns about conflicts. Never
/// enables unclean leader election this way, because an operator may have disabled it for the cluster.
pub(crate) async fn sync_cluster_settings(broker: &Broker, image: &Image) -> Result<(), SubmitError> {
    let mut operations = Vec::new();
    for (key, value) in cluster_settings(broker.settings()) {
        let cluster_value = image.configs().value(&ConfigScope::Cluster, &key);
        match cluster_value.or((key == UNCLEAN_LEADER_ELECTION).then_some("false")) {
            None => operations.push((key, ConfigOperation::Set(value))),
            Some(effective) if effective == value => {}
            Some(effective) => warn!(
                event = "config.overridden_by_cluster",
                key,
                value,
                effective,
                "ignored a local setting that differs from the cluster's value. Change it with `dohle config set`"
            ),
        }
    }
    if operations.is_empty() {
        return Ok(());
    }
    let request = Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Cluster, operations));
    broker.submit(&request, &broker_origin("AlterConfigs"), COMMAND_TIMEOUT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::is_same_size;

    #[test]
    fn a_drifting_disk_size_is_not_reported() {
        assert!(is_same_size(1_000, 990) && is_same_size(1_000, 1_010) && is_same_size(0, 0));
        assert!(!is_same_size(1_000, 989) && !is_same_size(1_000, 1_011) && !is_same_size(0, 1));
    }
}
