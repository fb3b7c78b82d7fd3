//! Runs a task for each mirror that this broker coordinates.
//!
//! The leaders of a mirror's partitions copy the records. Everything else is copied by one broker, the mirror's
//! coordinator: topics, settings, ACLs and, through checkpoints (M6), group offsets and start offsets. As for a group,
//! it is the leader of the `__consumer_offsets` partition for the name, so it needs no election of its own. It stores
//! nothing, and a successor simply reads the source again.
//!
//! The tasks have a thread of their own, because decoding the metadata of a large source would delay the records.

mod acls;
mod late_writes;
mod plan;
mod report;
mod rounds;
mod sync;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tracing::{info, warn};

use super::peers::decode_id;
use crate::base::World;
use crate::base::clock::WallClock;
use crate::base::executor::Task;
use crate::base::ids::{LeaderEpoch, NodeId, TopicId};
use crate::base::sync::Mutex;
use crate::broker::{Broker, CONSUMER_OFFSETS};
use crate::coordinator::partition_for;
use crate::grpc::peer::{CheckPromotionReply, CheckPromotionRequest, DescribeMirrorReply, DescribeMirrorRequest};
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorId};
use crate::server::lazy_reactor::LazyReactor;
use report::Report;
use rounds::{CHECK_GRACE, PromotionRequest, Rounds, refuse};

/// The checks of promotions that may wait for one mirror's task.
const MAX_WAITING_CHECKS: usize = 4;

/// The longest time that a check waits for the copy to catch up.
const MAX_CHECK_TIME: Duration = Duration::from_secs(600);

/// The pause after a failure to create `__consumer_offsets`.
const CREATION_RETRY: Duration = Duration::from_secs(5);

/// Returns the broker that coordinates a mirror, with its leader epoch. Returns `None` while there is none.
pub(crate) fn find_coordinator(image: &Image, mirror: &Mirror) -> Option<(NodeId, LeaderEpoch)> {
    let topic = image.topics().named(CONSUMER_OFFSETS.name)?;
    let partition = topic.partition(partition_for(&mirror.name, topic.partition_count()))?;
    Some((partition.state.leader?, partition.state.leader_epoch))
}

/// The mirrors that this broker coordinates. Dropping it ends their tasks.
#[derive(Default)]
pub struct Coordinators(Mutex<State>);

#[derive(Default)]
struct State {
    running: BTreeMap<MirrorId, Running>,
    /// The task that creates `__consumer_offsets`, without which no mirror has a coordinator.
    topic_creation: Option<Task>,
    reactor: Option<Arc<LazyReactor>>,
    is_stopped: bool,
}

struct Running {
    mirror: watch::Sender<Mirror>,
    epoch: LeaderEpoch,
    clock: Arc<dyn WallClock>,
    report: Arc<Mutex<Report>>,
    requests: mpsc::Sender<PromotionRequest>,
    _task: Task,
}

impl Coordinators {
    /// Starts, updates and ends tasks, so that they match `image`.
    pub(super) fn reconcile(&self, world: &World, broker: &Broker, image: &Image) {
        let mut state = self.0.lock();
        if state.is_stopped {
            return;
        }
        let has_mirror = image.mirrors().iter().next().is_some();
        if !has_mirror || image.topics().named(CONSUMER_OFFSETS.name).is_some() {
            state.topic_creation = None;
        } else if state.topic_creation.as_ref().is_none_or(Task::is_finished) {
            let create = Box::pin(create_offsets_topic(broker.clone()));
            state.topic_creation = Some(world.executor.spawn("mirror.offsets_topic", create));
        }

        // The tasks that remain in `previous` end when it is dropped.
        let mut previous = std::mem::take(&mut state.running);
        for mirror in image.mirrors().iter() {
            let coordinator = find_coordinator(image, mirror).filter(|(node, _)| *node == broker.node());
            let Some((_, epoch)) = coordinator else { continue };
            let running = match previous.remove(&mirror.id) {
                Some(running) if running.epoch == epoch => {
                    let has_changed = *running.mirror.borrow() != *mirror;
                    if has_changed {
                        running.mirror.send_replace(mirror.clone());
                    }
                    running
                }
                _ => {
                    info!(event = "mirror.coordinating", mirror = %mirror.name, "became the coordinator of a mirror");
                    state.start(world, broker, mirror, epoch)
                }
            };
            state.running.insert(mirror.id, running);
        }
    }

    /// Ends all tasks, and starts no new ones.
    pub fn stop(&self) {
        let stopped = std::mem::replace(&mut *self.0.lock(), State { is_stopped: true, ..State::default() });
        drop(stopped);
    }

    /// Returns what the coordinator of a mirror knows. Fails with UNAVAILABLE if that is not this broker.
    pub fn describe(&self, request: DescribeMirrorRequest) -> Result<DescribeMirrorReply, Status> {
        let mirror = MirrorId(decode_id(&request.mirror_id)?);
        let state = self.0.lock();
        let running = state.running.get(&mirror).ok_or_else(not_coordinator)?;
        let reply = running.report.lock().to_reply(running.clock.now());
        Ok(reply)
    }

    /// Waits for the copy to catch up, and returns what a planned promotion would lose. Fails with UNAVAILABLE if this
    /// broker is not the mirror's coordinator, or if the mirror changes during the check.
    pub async fn check_promotion(&self, request: CheckPromotionRequest) -> Result<CheckPromotionReply, Status> {
        let mirror = MirrorId(decode_id(&request.mirror_id)?);
        let mut topics = Vec::new();
        for id in &request.topic_ids {
            topics.push(TopicId(decode_id(id)?));
        }
        let deadline = Instant::now() + Duration::from_millis(request.timeout_ms).min(MAX_CHECK_TIME);
        let (reply, receiver) = oneshot::channel();
        self.enqueue(mirror, request.revision, PromotionRequest { topics, deadline, reply })?;
        match timeout_at(deadline + CHECK_GRACE, receiver).await {
            Ok(reply) => reply.map_err(|_| not_coordinator()),
            Err(_) => Ok(refuse(vec![self.explain_timeout(mirror)])),
        }
    }

    fn enqueue(&self, mirror: MirrorId, revision: u64, request: PromotionRequest) -> Result<(), Status> {
        let state = self.0.lock();
        let running = state.running.get(&mirror).ok_or_else(not_coordinator)?;
        if running.mirror.borrow().revision < revision {
            return Err(Status::unavailable("it has yet to learn of the mirror's latest change"));
        }
        running.requests.try_send(request).map_err(|_| Status::unavailable("the mirror's coordinator is busy"))
    }

    fn explain_timeout(&self, mirror: MirrorId) -> String {
        let state = self.0.lock();
        let error = state.running.get(&mirror).and_then(|running| running.report.lock().error.clone());
        match error {
            Some(error) => format!("timed out comparing the copy with the source; last error: {}", error.message),
            None => "timed out comparing the copy with the source".to_owned(),
        }
    }
}

impl State {
    fn start(&mut self, world: &World, broker: &Broker, mirror: &Mirror, epoch: LeaderEpoch) -> Running {
        let reactor = self.reactor.get_or_insert_with(|| Arc::new(LazyReactor::new(world, "mirror-sync")));
        let reactor = Arc::clone(reactor);
        let (requests, receiver) = mpsc::channel(MAX_WAITING_CHECKS);
        let (sender, changes) = watch::channel(mirror.clone());
        let report = Arc::new(Mutex::<Report>::default());

        // The state is built on the reactor, so that it need not be `Send`.
        let (broker, mirror, shared_report) = (broker.clone(), mirror.clone(), Arc::clone(&report));
        let run = move || async move {
            Box::pin(Rounds::new(broker, mirror, epoch, shared_report).run(changes, receiver)).await;
            Ok::<(), Status>(())
        };

        // The call fails only if the node is stopping. Dropping this task cancels the one on the reactor.
        let task = world.executor.spawn("mirror.coordinator", Box::pin(async move { drop(reactor.call(run).await) }));
        Running { mirror: sender, epoch, clock: Arc::clone(&world.clock), report, requests, _task: task }
    }
}

async fn create_offsets_topic(broker: Broker) {
    broker.wait_until_caught_up().await;
    while let Err(error) = broker.coordinators().ensure_internal_topic(&CONSUMER_OFFSETS).await {
        warn!(
            event = "mirror.no_coordinator",
            %error,
            "failed to create the offsets topic, which mirrors need for their coordinators; retrying"
        );
        sleep(CREATION_RETRY).await;
    }
}

fn not_coordinator() -> Status {
    Status::unavailable("this broker is not the mirror's coordinator")
}
