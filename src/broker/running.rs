//! How a broker starts and stops.

use super::coordinators::{self, Coordinators, GroupContext};
use super::handle::{Broker, Inner, process_directory_queue};
use super::joining::Joining;
use super::link::ControllerLink;
use super::log_dirs::LogDirs;
use super::partitions::Partitions;
use super::peers::Peers;
use super::producer_ids::ProducerIds;
use super::recently_fenced::RecentlyFenced;
use super::transactions::{Endings, TransactionContext, transaction_settings};
use super::view::View;
use super::{runner, session, subscription, transactions};
use crate::base::World;
use crate::base::executor::{Reactor, Task};
use crate::base::ids::{BrokerEpoch, ClusterIdentity, NodeId};
use crate::base::limits::{GOODBYE_MS_MAX, LOG_OPENERS};
use crate::config::Resolved;
use crate::log::{DirMeta, LastShutdown, LogError};
use crate::metadata::Image;
use crate::partition::BrokerContext;
use crate::replication::{BrokerView, Following, Leading};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

/// Who this broker is and how its last run ended.
pub struct Identity {
    pub node: NodeId,
    pub cluster: ClusterIdentity,
    pub directory: DirMeta,
    /// Where this node notes what it must know of its log dirs when they do not open.
    pub data_dir: PathBuf,
    pub log_dirs: Vec<PathBuf>,
    pub last_run: LastShutdown,
    /// The epoch of the last run that should be recorded in the log dirs, and whether it stopped cleanly.
    pub run_in_log_dirs: Option<(BrokerEpoch, bool)>,
    /// Peer addresses of the controllers it knows at first.
    pub controllers: Vec<String>,
    pub joining: Joining,
}

/// A started broker with its tasks; dropping it ends them.
pub struct Running {
    pub broker: Broker,
    session: Task,
    _tasks: [Task; 6],
}

impl Running {
    /// Opens the log dirs and joins the cluster. Waits for the disk.
    pub fn start(
        world: &World,
        identity: Identity,
        node: &Resolved,
        reactors: &[Arc<dyn Reactor>],
    ) -> Result<Self, LogError> {
        let context = Arc::new(BrokerContext::new(identity.node, world.clone()).on(reactors));
        let dirs = &identity.log_dirs;
        let log_dirs = LogDirs::open(world, dirs, &identity.directory, identity.last_run)?;
        let mut log_dirs = log_dirs.with_ids_noted_in(&identity.data_dir);
        let mut joining = identity.joining.with_disks(log_dirs.ids());
        if log_dirs.load_last_run(identity.cluster, identity.run_in_log_dirs) {
            // The controller then no longer assumes that this broker's replicas are complete.
            joining.previous_epoch = None;
        }
        if log_dirs.may_be_torn() {
            joining.note = Arc::clone(&joining.note_unrecovered);
        }
        let log_dirs = Arc::new(log_dirs);
        let partitions = Arc::new(Partitions::new(Arc::clone(&context), Arc::clone(&log_dirs), node.clone()));
        let image = watch::Sender::new(Arc::new(Image::default()));
        let home: Arc<dyn BrokerView> =
            Arc::new(View { image: image.subscribe(), partitions: Arc::clone(&partitions) });
        let incarnation = joining.registration.incarnation;
        let (producer_ids, endings) = (Arc::new(ProducerIds::default()), Arc::new(Endings::default()));
        let transactions = TransactionContext {
            settings: transaction_settings(node),
            producer_ids: Arc::clone(&producer_ids),
            endings: Arc::clone(&endings),
        };
        let broker = Broker(Arc::new(Inner {
            partitions,
            leading: Leading::new(Arc::clone(&context), Arc::clone(&home)),
            following: Following::new(Arc::clone(&context), home, incarnation),
            link: ControllerLink::new(world.clone(), identity.cluster, identity.controllers),
            image,
            applied: Mutex::default(),
            metadata_refreshed_at: AtomicU64::default(),
            recently_fenced: RecentlyFenced::default(),
            peers: Peers::default(),
            groups: Arc::new(Coordinators::new(Arc::clone(&context), GroupContext::new(node))),
            transactions: Arc::new(Coordinators::new(Arc::clone(&context), transactions)),
            epoch: watch::Sender::new(None),
            stopping: watch::Sender::new(false),
            joining: joining.clone(),
            node: node.clone(),
            creating_internal_topics: Mutex::default(),
            producer_ids,
            openers: (0..LOG_OPENERS).map(|_| world.executor.worker("log-open")).collect(),
            remover: world.executor.worker("log-remove"),
            context,
            log_dirs,
        }));
        let session = world.executor.spawn("broker.session", Box::pin(session::keep(broker.clone(), joining)));
        let essential = |name, task| world.executor.spawn_essential(name, task);
        let tasks = [
            essential("broker.feed", Box::pin(subscription::follow(broker.clone()))),
            essential("broker.directories", Box::pin(process_directory_queue(broker.clone()))),
            essential("broker.effects", Box::pin(runner::run(broker.clone()))),
            essential("broker.coordinators", Box::pin(coordinators::run(broker.clone()))),
            essential("broker.transactions", Box::pin(transactions::run(broker.clone(), endings))),
            essential("broker.producer_ids", Box::pin(transactions::have_producer_ids(broker.clone()))),
        ];
        Ok(Self { broker, session, _tasks: tasks })
    }

    /// Says goodbye and closes every log, so that the next start has nothing to recover. Returns the registration that
    /// ended so, if all went well.
    pub async fn stop(self) -> Option<BrokerEpoch> {
        let Self { broker, session, _tasks } = self;
        broker.0.stopping.send_replace(true);
        // Without this node there may be no quorum: then nobody could decide any more that it does not lead.
        let gone = async {
            session.ended().await;
            drop(broker.images().wait_for(|image| !leads_any(image, broker.node())).await);
        };
        drop(timeout(Duration::from_millis(GOODBYE_MS_MAX), gone).await);
        drop(_tasks);
        let worker = broker.0.context.world.executor.worker("log-close");
        worker.call(move || broker.close_logs()).await
    }
}

fn leads_any(image: &Image, node: NodeId) -> bool {
    image.topics().hosted_by(node).any(|(_, _, partition)| partition.state.leader == Some(node))
}
