//! Starts, registers and stops the broker.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use super::controller_client::link::ControllerLink;
use super::controller_client::producer_ids::ProducerIds;
use super::controller_client::{ControllerAccess, metadata_feed, session};
use super::coordinators::{CoordinatorSet, GroupContext, InternalTopic, ShardTable, configure_totals, internal_topics};
use super::handle::{Broker, Inner};
use super::partitions::Partitions;
use super::peers::state::PeerState;
use super::share::{ReminderQueue, ShareCoordinatorContext, ShareGroupSet, expire_groups, send_reminders};
use super::storage::log_dirs::{LogDirs, LogDirsOwner, PreviousRun};
use super::storage::{Storage, disk_tasks, log_moves};
use super::task_thread::TaskThread;
use super::transactions::{CompletionQueue, TransactionContext, transaction_settings};
use super::{coordinators, effects, transactions};
use crate::base::World;
use crate::base::executor::{BoxFuture, Reactor, Task};
use crate::base::ids::{ClusterIdentity, NodeId, PartitionIndex, TopicId};
use crate::base::object_store::ObjectStore;
use crate::base::shared_work::SharedWork;
use crate::config::{ResolvedConfig, key};
use crate::log::{DirMeta, LogError};
use crate::metadata::Image;
use crate::metadata::nodes::Registration;
use crate::partition::{BrokerContext, Partition};
use crate::remote::RemoteAccess;
use crate::replication_streams::{BrokerView, ReplicationFollower, ReplicationLeader};

/// How long a stopping broker waits for the controllers to receive its shutdown notice.
const SHUTDOWN_NOTICE_TIMEOUT: Duration = Duration::from_millis(300);

/// Threads that open and recover logs, so that one log's disk reads overlap with the validation of another.
const LOG_RECOVERY_THREADS: usize = 4;

/// The broker's identity, and the state that its previous process left behind.
pub struct BrokerIdentity {
    pub node: NodeId,
    pub cluster: ClusterIdentity,
    pub directory: DirMeta,
    /// The node's data directory. It holds the record of each run, and the ids of the log directories.
    pub data_dir: PathBuf,
    pub log_dirs: Vec<PathBuf>,
    pub previous_run: PreviousRun,
    /// The peer addresses of the controllers that are known at startup.
    pub controllers: Vec<String>,
    /// The registration to send, to which the broker adds the ids of its log directories.
    pub registration: Registration,
    /// The value of `dohle.remote.url`, and the store that it names.
    pub remote_store: Option<(String, Arc<dyn ObjectStore>)>,
}

/// A started broker and its background tasks. Dropping it cancels the tasks.
pub struct RunningBroker {
    pub broker: Broker,
    session: Task,
    tasks: [Task; 12],
}

impl RunningBroker {
    /// Opens the log directories and starts the tasks that join the cluster. Blocks on disk I/O.
    pub fn start(
        world: &World,
        identity: BrokerIdentity,
        node: &ResolvedConfig,
        reactors: &[Arc<dyn Reactor>],
    ) -> Result<Self, LogError> {
        let image = watch::Sender::new(Arc::new(Image::default()));
        let remote = identity.remote_store.clone().map(|(url, store)| {
            RemoteAccess::new(Arc::clone(&world.executor), (&*url, store), image.subscribe(), (identity.node, node))
        });
        let producer_memory = node.number(key!("dohle.producer.state.memory.bytes")).unsigned_abs();
        let context = BrokerContext::new(identity.node, world.clone()).with_reactors(reactors).with_remote(remote);
        let context = context.with_remote_cache(node.number(key!("dohle.remote.cache.bytes")).unsigned_abs());
        let context = Arc::new(context.with_producer_memory(producer_memory));
        let BrokerIdentity { directory: meta, cluster, data_dir, previous_run, mut registration, .. } = identity;
        let previous_epoch = previous_run.epoch;
        let has_remote_store = registration.has_remote_store;
        let owner = LogDirsOwner { meta, cluster, data_dir, previous_run, has_remote_store };
        let log_dirs = Arc::new(LogDirs::open(world, &identity.log_dirs, owner)?);
        for id in log_dirs.ids() {
            if !registration.directories.contains(&id) {
                registration.directories.push(id);
            }
        }
        registration.remembered_brokers = log_dirs.remembered_brokers();
        let partitions = Arc::new(Partitions::new(Arc::clone(&context), Arc::clone(&log_dirs), node.clone()));
        let view: Arc<dyn BrokerView> =
            Arc::new(ReplicationView { image: image.subscribe(), partitions: Arc::clone(&partitions) });
        let incarnation = registration.incarnation;
        let producer_ids = Arc::new(ProducerIds::default());
        let completions = Arc::new(CompletionQueue::default());
        let totals = Arc::new(configure_totals(node));
        let transactions = TransactionContext {
            totals: Arc::clone(&totals),
            settings: transaction_settings(node),
            producer_ids: Arc::clone(&producer_ids),
            completions: Arc::clone(&completions),
            versions: Default::default(),
        };
        let groups = GroupContext::new(identity.node, node, Arc::clone(&totals));
        let reminders = Arc::new(ReminderQueue::default());
        let share_states = ShareCoordinatorContext { reminders: Arc::clone(&reminders), totals: Arc::clone(&totals) };
        let broker = Broker(Arc::new(Inner {
            leading: ReplicationLeader::new(Arc::clone(&context), Arc::clone(&view)),
            following: ReplicationFollower::new(Arc::clone(&context), view, incarnation),
            controller: ControllerAccess::new(
                identity.node,
                ControllerLink::new(world.clone(), identity.cluster, identity.controllers),
                registration,
                producer_ids,
            ),
            image,
            applied: Mutex::default(),
            peers: PeerState::default(),
            coordinators: CoordinatorSet {
                groups: ShardTable::new(Arc::clone(&context), groups, node),
                transactions: ShardTable::new(Arc::clone(&context), transactions, node),
                schemas: ShardTable::new(Arc::clone(&context), Mutex::default(), node),
                share_states: ShardTable::new(Arc::clone(&context), share_states, node),
                topic_creations: InternalTopic::ALL.map(|topic| (topic.name, SharedWork::default())).into(),
            },
            share_groups: ShareGroupSet::new(node, totals),
            store_waits: Default::default(),
            stopping: watch::Sender::new(false),
            settings: node.clone(),
            openers: (0..LOG_RECOVERY_THREADS).map(|_| world.executor.worker("log-open")).collect(),
            storage: Storage::new(Arc::clone(&context), log_dirs, Arc::clone(&partitions)),
            task_thread: TaskThread::start(&*world.executor),
            context,
            partitions,
        }));
        let session = world.executor.spawn("broker.session", Box::pin(session::run(broker.clone(), previous_epoch)));
        let essential = |name, task| world.executor.spawn_essential(name, task);
        let on_reactor = |name: &'static str, task: BoxFuture<'static, ()>| {
            world.executor.spawn_essential(name, Box::pin(serve_on_reactor(broker.clone(), task)))
        };
        let on_task_thread = |name: &'static str, task: BoxFuture<'static, ()>| {
            let handle = broker.clone();
            world.executor.spawn_essential(name, Box::pin(async move { handle.0.task_thread.run(task).await }))
        };
        let handle = broker.clone();
        let refill_producer_ids = async move { handle.controller().refill_producer_ids().await };
        // A task may stay on this thread, which runs Raft, only if no tenant can raise its cost.
        let tasks = [
            on_task_thread("broker.feed", Box::pin(metadata_feed::follow(broker.clone()))),
            on_task_thread("broker.disks", Box::pin(disk_tasks::run(broker.clone()))),
            on_task_thread("broker.log_moves", Box::pin(log_moves::run(broker.clone()))),
            on_task_thread("broker.effects", Box::pin(effects::run(broker.clone()))),
            on_task_thread("broker.coordinators", Box::pin(coordinators::run(broker.clone()))),
            on_reactor("broker.transactions", Box::pin(transactions::run(broker.clone(), completions))),
            essential("broker.watchdogs", Box::pin(disk_tasks::watch_disks(broker.clone()))),
            essential("broker.producer_ids", Box::pin(refill_producer_ids)),
            on_reactor("broker.shared_syncs", Box::pin(metadata_feed::serve_shared_syncs(broker.clone()))),
            on_reactor("broker.internal_topics", Box::pin(internal_topics::create_on_demand(broker.clone()))),
            on_reactor("broker.dead_letters", Box::pin(send_reminders(broker.clone(), reminders))),
            essential("broker.share_expiry", Box::pin(expire_groups(broker.clone(), node))),
        ];
        Ok(Self { broker, session, tasks })
    }

    /// Ends the controller sessions and closes every log, so that the next start needs no recovery.
    pub async fn stop(self) {
        let Self { broker, session, tasks } = self;
        broker.0.stopping.send_replace(true);
        // Wait for the leaderships to move now, because the quorum may be lost once this node has stopped.
        let handed_over = async {
            session.join().await;
            drop(broker.images().wait_for(|image| !leads_any(image, broker.node())).await);
        };
        drop(timeout(SHUTDOWN_NOTICE_TIMEOUT, handed_over).await);

        // A task that ran after the logs were closed would take that for a failure, or could reopen one.
        broker.0.task_thread.cancel_all(tasks.into(), SHUTDOWN_NOTICE_TIMEOUT).await;

        let worker = broker.0.context.world.executor.worker("log-close");
        worker.call(move || broker.storage().log_dirs.close_all()).await;
    }
}

/// Runs a task on a data reactor for as long as the broker runs. Raft's thread must neither wait for the task's locks
/// nor drive the connections that it opens, such as the one for clients' commands.
async fn serve_on_reactor(broker: Broker, task: BoxFuture<'static, ()>) {
    broker.run_on_reactor(task).await;

    // A reactor that stops drops its tasks, which is no reason to fail the node.
    pending().await
}

fn leads_any(image: &Image, node: NodeId) -> bool {
    image.topics().hosted_by(node).any(|(_, _, partition)| partition.state.leader == Some(node))
}

/// A view of a broker that does not keep it alive.
struct ReplicationView {
    image: watch::Receiver<Arc<Image>>,
    partitions: Arc<Partitions>,
}

impl BrokerView for ReplicationView {
    fn image(&self) -> Arc<Image> {
        Arc::clone(&self.image.borrow())
    }

    fn partition(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.partitions.get(topic, index)
    }
}
