//! This broker's place in the cluster: it registers, keeps a session with every controller, and asks to be unfenced.
//!
//! Invariants: everything said in a session is of one registration; a goodbye is said only on a stop.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, info, warn};

use super::Broker;
use super::agreed::tell_of_settings;
use super::joining::Joining;
use super::link::{ControllerLink, SubmitError, client, itself};
use super::witness::Witness;
use crate::base::executor::Task;
use crate::base::ids::{BrokerEpoch, MetadataIndex, NodeId, PartitionIndex, TopicId};
use crate::base::limits::{
    COMMAND_PATIENCE_MS, CONTROLLER_DOUBT_MS, CONTROLLER_RETRY_MS, FEED_SILENCE_MS_MAX, HEARTBEAT_MS,
    SESSION_MESSAGES_QUEUE_MAX,
};
use crate::controller::{Command, Refusal, Refused, Register, Reply, ReportFull, TakeOffline, Unfence};
use crate::metadata::Image;
use crate::metadata::nodes::Node;
use crate::metadata::record::FeatureLevel;
use crate::rpc::controller as proto;
use proto::session_up::Message;

/// Registers, then keeps the broker unfenced until it stops; ends when every controller has heard its goodbye.
pub(super) async fn keep(broker: Broker, joining: Joining) {
    let epoch = register(&broker, &joining).await;
    let (note, recorder) = (Arc::clone(&joining.note), broker.clone());
    let note = move || {
        // The log dirs come first, or a crash in between would make them look outdated.
        recorder.record_run(epoch, false);
        note(epoch)
    };
    if let Err(error) = broker.0.openers[0].call(note).await {
        // The next run will report an older epoch, so the controller will not count its replicas as complete.
        warn!(event = "broker.not_noted", %error, "this registration could not be noted on the disk");
    }
    broker.0.epoch.send_replace(Some(epoch));
    if broker.0.log_dirs.any_failed() {
        let broker = broker.clone();
        broker.0.openers[0].clone().call(move || broker.disown()).await;
    }
    info!(event = "broker.registered", node = %broker.node(), %epoch, "this broker is registered");
    let mut strays = broker.0.log_dirs.watch_strays();
    let mut sessions: BTreeMap<String, Task> = BTreeMap::new();
    let (mut images, mut was_in) = (broker.0.image.subscribe(), false);
    let (mut offline, mut full) = (broker.0.partitions.watch_offline(), broker.0.context.full_log_dirs.watch());
    let mut stopping = broker.0.stopping.subscribe();
    let mut others = broker.0.link.news();
    loop {
        let controllers = broker.0.link.addresses();
        sessions.retain(|address, _| controllers.contains(address));
        for address in controllers {
            let session = hold(broker.clone(), address.clone(), epoch, joining.registration.peer_address.clone());
            let start = || broker.0.context.world.executor.spawn("session", Box::pin(session));
            sessions.entry(address).or_insert_with(start);
        }
        let news = async {
            // One image for both steps: a broker that asks to be unfenced has reported its disks as of the same image.
            let image = broker.image();
            match tell_and_ask(&broker, &image, epoch, &mut was_in).await {
                Ok(()) => tokio::select! {
                    biased;
                    changed = offline.changed() => changed,
                    changed = full.changed() => changed,
                    changed = strays.changed() => changed,
                    changed = images.changed() => changed,
                    changed = others.changed() => changed,
                },
                Err(error) => {
                    info!(event = "broker.waits", %error, "this broker was not let in yet");
                    sleep(Duration::from_millis(CONTROLLER_RETRY_MS)).await;
                    Ok(())
                }
            }
        };
        tokio::select! {
            biased;
            () = stopped(&mut stopping) => break,
            goes_on = news => if goes_on.is_err() {
                return;
            },
        }
    }
    for session in sessions.into_values() {
        session.ended().await;
    }
}

async fn register(broker: &Broker, joining: &Joining) -> BrokerEpoch {
    let request = Command::Register(Register {
        cluster: broker.cluster(),
        node: broker.node(),
        previous_epoch: joining.previous_epoch,
        registration: joining.registration.clone(),
    });
    let (mut said, mut taken_since) = (String::new(), None);
    loop {
        match broker.0.link.submit(&request, &itself("Register"), Duration::from_millis(COMMAND_PATIENCE_MS)).await {
            Ok((Reply::Registered { epoch }, _)) => return epoch,
            Ok((other, _)) => unreachable!("a registration is not answered by {other:?}"),
            Err(SubmitError::Refused(refused)) if is_final(broker, &refused, &mut taken_since) => {
                broker.end(&format!("the cluster does not take this broker: {}", refused.message));
                return pending().await;
            }
            // Each reason is logged once, not at every attempt.
            Err(error) if error.to_string() == said => {}
            Err(error) => {
                said = error.to_string();
                match error {
                    SubmitError::Refused(refused) => {
                        warn!(event = "broker.refused", %refused, "the cluster does not take this broker");
                    }
                    error => info!(event = "broker.waits", %error, "no controller takes this broker yet"),
                }
            }
        }
        sleep(Duration::from_millis(CONTROLLER_RETRY_MS)).await;
    }
}

/// Whether a registration that was refused will be refused again. An id that another node has may become free: that
/// node may be dead, and the cluster about to notice.
fn is_final(broker: &Broker, refused: &Refused, taken_since: &mut Option<Instant>) -> bool {
    match refused.refusal {
        Refusal::NotController => false,
        Refusal::DuplicateBrokerRegistration => {
            let session_ms = u64::try_from(broker.settings().number("broker.session.timeout.ms")).unwrap_or_default();
            taken_since.get_or_insert_with(Instant::now).elapsed() > 2 * Duration::from_millis(session_ms)
        }
        _ => true,
    }
}

/// Reports offline replicas and its disks, then asks to be unfenced if this broker is fenced. But first it looks
/// whether its run is over: of such a one, no report is taken any more.
async fn tell_and_ask(
    broker: &Broker,
    image: &Image,
    epoch: BrokerEpoch,
    was_in: &mut bool,
) -> Result<(), SubmitError> {
    if let Some(why) = why_over(broker, image, epoch) {
        broker.end(&why);
        return pending().await;
    }
    tell_of_offline(broker, image, epoch).await?;
    tell_of_full(broker, image, epoch).await?;
    tell_of_disk_size(broker, image, epoch).await?;
    // An active broker has reported its strays, so that an adoption does not overlook them.
    if report_strays(broker, image, epoch).await? {
        ask_to_be_let_in(broker, image, epoch, was_in).await?;
    }
    report_log_ends(broker, image, epoch).await
}

/// Returns this run's registration, if `image` has it and the feature level allows reports about logs.
fn registration_for_reports<'a>(broker: &Broker, image: &'a Image, epoch: BrokerEpoch) -> Option<&'a Node> {
    let is_allowed = image.cluster().feature_level >= FeatureLevel::DATA_PROTECTION;
    image.nodes().get(broker.node()).filter(|me| is_allowed && me.epoch == epoch)
}

/// Reports the stray replicas if they have changed. Returns false while the first scan is still running.
async fn report_strays(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<bool, SubmitError> {
    let Some(me) = registration_for_reports(broker, image, epoch) else { return Ok(true) };
    let Some(strays) = broker.0.log_dirs.watch_strays().borrow().clone() else { return Ok(false) };
    if strays == me.strays {
        return Ok(true);
    }
    let request = Command::ReportStrays { node: me.id, epoch, strays };
    match broker.submit(&request, &itself("ReportStrays"), Duration::from_millis(COMMAND_PATIENCE_MS)).await {
        Err(SubmitError::Refused(refused)) if refused.refusal == Refusal::PolicyViolation => {
            warn!(event = "broker.strays_not_reported", %refused, "there are too many stray replicas to report");
            Ok(true)
        }
        result => result.map(|_| true),
    }
}

/// Reports the log ends of leaderless partitions, if the metadata lacks any of them.
async fn report_log_ends(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let Some(me) = registration_for_reports(broker, image, epoch).filter(|me| me.is_active()) else { return Ok(()) };
    let log_ends = Arc::new(broker.0.partitions.leaderless_log_ends(image));
    // The controller ignores obsolete entries, so they are cleared all at once and not after every election.
    let is_known = log_ends.iter().all(|(partition, end)| me.log_ends.get(partition) == Some(end));
    if is_known && log_ends.is_empty() == me.log_ends.is_empty() {
        return Ok(());
    }
    let request = Command::ReportLogEnds { node: me.id, epoch, log_ends };
    broker.submit(&request, &itself("ReportLogEnds"), Duration::from_millis(COMMAND_PATIENCE_MS)).await.map(drop)
}

/// Why this run cannot go on, if it was removed or another has taken its place.
fn why_over(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Option<String> {
    let Some(me) = image.nodes().get(broker.node()) else {
        let is_removed = image.applied().0 as i64 > epoch.0;
        return is_removed.then(|| "it was removed from the cluster: start it again if it is to come back".to_owned());
    };
    let address = &me.registration.peer_address;
    (me.epoch > epoch).then(|| format!("node {} runs at {address} now: start this one with an id of its own", me.id))
}

/// Reports full log dirs: as long as there are any, others are to lead what this broker has no room for.
async fn tell_of_full(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let full = broker.0.context.full_log_dirs.full();
    let log_dirs: Vec<_> = full.iter().map(|dir| dir.display().to_string()).collect();
    let me = image.nodes().get(broker.node()).filter(|me| me.epoch == epoch);
    if me.is_none_or(|me| me.full_log_dirs == log_dirs) {
        return Ok(());
    }
    let request = Command::ReportFull(ReportFull { node: broker.node(), epoch, log_dirs });
    broker.submit(&request, &itself("ReportFull"), Duration::from_millis(COMMAND_PATIENCE_MS)).await.map(drop)
}

/// Reports how large the disks are, once every node can read that.
async fn tell_of_disk_size(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let bytes = broker.0.log_dirs.disk_bytes();
    let me = image.nodes().get(broker.node()).filter(|me| me.epoch == epoch);
    if image.cluster().feature_level < FeatureLevel::DISK_SIZES || me.is_none_or(|me| me.disk_bytes == Some(bytes)) {
        return Ok(());
    }
    let request = Command::ReportDiskSize { node: broker.node(), epoch, bytes };
    broker.submit(&request, &itself("ReportDiskSize"), Duration::from_millis(COMMAND_PATIENCE_MS)).await.map(drop)
}

/// Reports replicas that this broker cannot use: they must not count as in sync, nor be chosen to lead.
async fn tell_of_offline(broker: &Broker, image: &Image, epoch: BrokerEpoch) -> Result<(), SubmitError> {
    let is_known = |topic: TopicId, index: PartitionIndex| {
        let assigned = image.topics().get(topic).and_then(|topic| topic.partition(index));
        assigned.is_none_or(|it| it.only(broker.node()).is_subset_of(it.state.offline))
    };
    let mut replicas = broker.0.partitions.lost();
    replicas.retain(|(topic, index)| !is_known(*topic, *index));
    if replicas.is_empty() {
        return Ok(());
    }
    warn!(event = "broker.offline", replicas = replicas.len(), "replicas are offline here; others are to lead them");
    let request = Command::TakeOffline(TakeOffline { node: broker.node(), epoch, replicas });
    broker.submit(&request, &itself("TakeOffline"), Duration::from_millis(COMMAND_PATIENCE_MS)).await.map(drop)
}

/// A fenced broker that has caught up with its own registration asks to lead and follow. One that did before waits
/// until the active controller hears it again: let in unheard, it would be fenced again at once.
async fn ask_to_be_let_in(
    broker: &Broker,
    image: &Image,
    epoch: BrokerEpoch,
    was_in: &mut bool,
) -> Result<(), SubmitError> {
    let me = image.nodes().get(broker.node()).filter(|me| me.epoch == epoch);
    let is_fenced = me.map(Node::is_fenced);
    *was_in |= is_fenced == Some(false);
    if is_fenced != Some(true) {
        return Ok(());
    }
    if *was_in {
        // Not for ever: the active controller may be at an address to which this broker has no session yet.
        let renewed = timeout(Duration::from_millis(CONTROLLER_DOUBT_MS), broker.0.context.lease.renewed());
        renewed
            .await
            .map_err(|_| SubmitError::NotReady("the active controller does not hear this broker".to_owned()))?;
    } else {
        tell_of_settings(broker, image).await?;
    }
    // This image has the registration in it, even if several facts of one entry share its index.
    let applied = image.applied().max(MetadataIndex(epoch.0.unsigned_abs()));
    let request = Command::Unfence(Unfence { node: broker.node(), epoch, applied });
    broker.0.link.submit(&request, &itself("Unfence"), Duration::from_millis(COMMAND_PATIENCE_MS)).await.map(drop)
}

/// Keeps a session with one controller until the broker stops.
async fn hold(broker: Broker, address: String, epoch: BrokerEpoch, peer_address: String) {
    while let Err(why) = session(&broker, &address, epoch, &peer_address).await {
        if *broker.0.stopping.borrow() {
            return;
        }
        debug!(event = "session.ended", address, why, "the session is opened again");
        broker.0.link.session(&address).give_up();
        sleep(Duration::from_millis(CONTROLLER_RETRY_MS)).await;
    }
}

/// One session, up to its goodbye or whatever breaks it off.
async fn session(broker: &Broker, address: &str, epoch: BrokerEpoch, peer_address: &str) -> Result<(), String> {
    let (up, messages) = mpsc::channel(SESSION_MESSAGES_QUEUE_MAX);
    let hello = proto::Hello {
        cluster_id: broker.0.link.cluster().encode(),
        node_id: broker.node().0,
        broker_epoch: epoch.0,
        peer_address: peer_address.to_owned(),
    };
    say(&up, Message::Hello(hello)).await?;
    let outgoing = stream::unfold(messages, |mut messages| async move {
        messages.recv().await.map(|message: proto::SessionUp| (message, messages))
    });
    let silence = Duration::from_millis(FEED_SILENCE_MS_MAX);
    let call = |channel| async move { client(channel).session(outgoing).await };
    let mut down = opened(&broker.0.link, address, broker.0.link.session(address).call(silence, call)).await?;
    let mut heartbeats = interval(Duration::from_millis(HEARTBEAT_MS));
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stopping = broker.0.stopping.subscribe();
    let mut witness = Witness::new(broker.clone());
    let mut heard = Instant::now();
    loop {
        tokio::select! {
            biased;
            () = stopped(&mut stopping) => {
                say(&up, Message::Goodbye(proto::Goodbye {})).await?;
                drop(up);
                while let Ok(Some(_)) = down.message().await {} // it ends when the controller has heard it
                return Ok(());
            }
            answer = down.message() => match answer.map_err(|status| status.to_string())? {
                Some(answer) => {
                    heard = Instant::now();
                    broker.0.link.trust(address);
                    if answer.rules {
                        broker.0.context.lease.renew(broker.0.context.now(), answer.session_timeout_ms);
                    }
                    witness.look_for(answer.silent.into_iter().map(NodeId));
                }
                None => return Err("the controller ended the session".to_owned()),
            },
            found = witness.next_probe_report() => say(&up, found).await?,
            _ = heartbeats.tick() => {
                if heard.elapsed() > silence {
                    return Err("the controller fell silent".to_owned());
                }
                if heard.elapsed() > Duration::from_millis(CONTROLLER_DOUBT_MS) {
                    broker.0.link.doubt(address);
                }
                let applied = broker.image().applied().0;
                say(&up, Message::Heartbeat(proto::Heartbeat { applied, leaders_ready: applied })).await?;
                let context = &broker.0.context;
                let lost = context.suspects.all(context.now());
                if !lost.is_empty() {
                    let node_ids = lost.into_iter().map(|node| node.0).collect();
                    say(&up, Message::Lost(proto::Lost { node_ids })).await?;
                }
            }
        }
    }
}

/// Waits for a session to open. A controller that is slow about it is doubted, like one that is slow in a session.
async fn opened<T>(
    link: &ControllerLink,
    address: &str,
    opening: impl Future<Output = Result<T, impl ToString>>,
) -> Result<T, String> {
    let mut opening = std::pin::pin!(opening);
    let outcome = match timeout(Duration::from_millis(CONTROLLER_DOUBT_MS), &mut opening).await {
        Ok(outcome) => outcome,
        Err(_) => {
            link.doubt(address);
            opening.await
        }
    };
    outcome.map_err(|error| error.to_string())
}

async fn stopped(stopping: &mut watch::Receiver<bool>) {
    // The sender lives as long as the broker; without it there is nothing left to say goodbye for.
    drop(stopping.wait_for(|is_stopping| *is_stopping).await);
}

async fn say(up: &mpsc::Sender<proto::SessionUp>, message: Message) -> Result<(), String> {
    let sent = up.send(proto::SessionUp { message: Some(message) }).await;
    sent.map_err(|_| "the session's stream was closed".to_owned())
}
