//! The service that runs a broker's rounds, and the backups and sweeps of the keeper.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join3, join4};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use super::backup::earlier_lists::{History, OldestLists};
use super::backup::{BackupStatus, Backups};
use super::claims::Role;
use super::kept::KeptObjects;
use super::round::{Proposal, Schedule, Sight, run_round, submit};
use super::standstill::RunningTime;
use super::sweep::{Backlog, Planner, Sweep};
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::ids::{MetadataIndex, TopicId};
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::config::key;
use crate::controller::{Command, RemoteCommand};
use crate::metadata::Image;
use crate::metadata::remote::{Ownership, Remote};
use crate::remote::{Bucket, RemoteAccess};

/// The longest pause after a round that failed.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The pause after a failure to vouch for a broker. It is short, because a rolling restart may stop this one next.
const VOUCH_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The most brokers that a broker lets try first to create the directory.
const MAX_EARLIER_CREATORS: usize = 3;

/// How many purged topics one command reports as deleted.
const FORGOTTEN_PER_COMMAND: usize = 100;

/// The results of this broker's latest rounds. The metadata has the keeper and the ownership.
#[derive(Clone, Default, Debug)]
pub struct KeeperStatus {
    /// Whether the last round that reached the store found the marker and the cluster's claim.
    pub sees_marker: bool,
    /// Whether that round missed them. Neither field is set until a round has reached the store.
    pub misses_marker: bool,
    /// When this broker last finished a round without an error.
    pub checked_at: Option<WallMillis>,
    /// Why the last round failed.
    pub claim_error: Option<HintedError>,
    /// Why the last backup failed. This and the next two fields are empty unless this broker is the keeper.
    pub backup_error: Option<HintedError>,
    /// Why the last sweep left some garbage.
    pub sweep_error: Option<HintedError>,
    pub backup: BackupStatus,
    /// The objects that this broker has deleted since it started, apart from old claims.
    pub deleted_objects: u64,
    /// The size of the unused records that this broker, as the keeper, has kept because they are inherited.
    pub kept_bytes: u64,
}

/// A shared handle to this broker's part in keeping the cluster's directory.
#[derive(Clone)]
pub struct RemoteService(Arc<Inner>);

struct Inner {
    broker: Broker,
    access: Arc<RemoteAccess>,
    interval: Duration,
    status: Mutex<KeeperStatus>,
    /// The image in which this process's last claim was verified, or `None` if it is not the keeper.
    verified: watch::Sender<Option<Arc<Image>>>,
    /// The metadata by which objects may be deleted, with its index. With `None`, a sweep deletes only old backups.
    sweepable: watch::Sender<Option<(MetadataIndex, Remote)>>,
    history: Mutex<History>,
    /// These are updated before an image becomes sweepable, so they are from its backup or a later one.
    oldest_lists: Mutex<OldestLists>,
}

impl RemoteService {
    /// Starts the service, unless the broker has no `dohle.remote.url`. Dropping the task ends it.
    pub(crate) fn start(broker: &Broker) -> Option<(Self, Task)> {
        let access = Arc::clone(broker.remote()?);
        let interval_ms = broker.settings().number(key!("dohle.remote.check.interval.ms"));
        let service = Self(Arc::new(Inner {
            broker: broker.clone(),
            access,
            interval: Duration::from_millis(interval_ms.unsigned_abs()),
            status: Mutex::default(),
            verified: watch::Sender::new(None),
            sweepable: watch::Sender::new(None),
            history: Mutex::default(),
            oldest_lists: Mutex::default(),
        }));
        let task = broker.world().executor.spawn("remote.keeper", Box::pin(service.clone().run()));
        Some((service, task))
    }

    pub fn status(&self) -> KeeperStatus {
        self.0.status.lock().clone()
    }

    async fn run(self) {
        self.0.broker.wait_until_caught_up().await;
        let running = RunningTime::default();
        let mut schedule = Schedule::new(&self.0.broker.image(), self.0.interval, running.clone());
        let bucket = Box::pin(self.create_directory()).await;

        // Backups and sweeps run on the thread of the transfers, so that they cannot delay the claims.
        let service = self.clone();
        let shared = bucket.clone();
        let maintenance = self.0.access.run(async move {
            let backups = Box::pin(service.write_backups(&shared));
            let sweeps = Box::pin(service.sweep_garbage(&shared));
            join3(service.record_history(), backups, sweeps).await;
        });
        let rounds = Box::pin(self.run_rounds(&bucket, &mut schedule));
        join4(rounds, running.count(), Box::pin(self.vouch_for_brokers()), maintenance).await;
    }

    /// Passes this broker's proof of continuity on to each broker that registers (T8). This cannot wait for the next
    /// round, because all brokers may restart in turn before it, for example while the store is down.
    async fn vouch_for_brokers(&self) {
        let broker = &self.0.broker;
        let mut images = broker.images();
        loop {
            let command = plan_vouch(broker, &images.borrow_and_update());
            if let Some(command) = command
                && submit(broker, &command, "VouchForBroker").await.is_err()
            {
                sleep(VOUCH_RETRY_PAUSE).await;
                continue;
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the cluster has a directory, and proposes one if no other broker does.
    async fn create_directory(&self) -> Bucket {
        let Inner { broker, access, .. } = &*self.0;
        let pause = self.0.interval.min(RETRY_PAUSE);
        let earlier = broker.image().remote_brokers().filter(|other| *other < broker.node()).count();
        let mut delay = pause * earlier.min(MAX_EARLIER_CREATORS) as u32;
        let mut proposal: Option<Proposal> = None;
        loop {
            let mut images = broker.images();
            let created = async { images.wait_for(|image| image.remote().store().is_some()).await.is_ok() };
            let _ = timeout(delay, created).await; // the next line sees the outcome
            if let Ok(bucket) = access.bucket() {
                if let Some(proposal) = proposal {
                    proposal.settle(bucket.directory()).await;
                }
                return bucket;
            }

            let proposed = proposal.get_or_insert_with(|| Proposal::new(broker, access)).propose(broker, access).await;
            self.note_round(proposed.err());
            delay = pause;
        }
    }

    async fn run_rounds(&self, bucket: &Bucket, schedule: &mut Schedule) {
        let broker = &self.0.broker;
        let mut ownership = Ownership::Sole;
        let mut inherited_before = broker.image().remote().store().and_then(|store| store.inherited_before);
        let mut published = None;
        loop {
            let sight = Box::pin(run_round(broker, bucket, Some(&mut *schedule))).await;
            if let Ok(sight) = &sight {
                let mut status = self.0.status.lock();
                status.sees_marker = *sight == Sight::Directory;
                status.misses_marker = !status.sees_marker;
            }
            let error = sight.and_then(Sight::check).err();
            let has_failed = error.is_some();
            self.note_round(error);

            let image = broker.image();
            if let Some(store) = image.remote().store() {
                if std::mem::replace(&mut ownership, store.ownership) != store.ownership {
                    log_ownership(store.ownership, &store.directory);
                }
                let earlier = std::mem::replace(&mut inherited_before, store.inherited_before);
                if inherited_before.is_some() && inherited_before != earlier && needs_confirmation(image.remote()) {
                    log_inheritance(&store.directory);
                }
                // A claim from before the restart does not count, because a copy of the cluster has it too.
                let role = schedule.observe(broker.node(), &image, store);
                if role != Role::Keeper || store.ownership == Ownership::Foreign {
                    self.0.verified.send_if_modified(|verified| verified.take().is_some());
                } else if store.is_claim_verified && published.replace(store.claim) != Some(store.claim) {
                    self.0.verified.send_replace(Some(Arc::clone(&image)));
                }
            }
            drop(image);
            sleep(if has_failed { self.0.interval.min(RETRY_PAUSE) } else { self.0.interval }).await;
        }
    }

    fn note_round(&self, error: Option<HintedError>) {
        let mut status = self.0.status.lock();
        match (&status.claim_error, &error) {
            (None, Some(error)) => warn!(event = "remote.check_failed", %error, "failed to check the object store"),
            (Some(_), None) => info!(event = "remote.check_recovered", "checked the object store again"),
            _ => {}
        }
        if error.is_none() {
            status.checked_at = Some(self.0.broker.world().clock.now());
        }
        status.claim_error = error;
    }

    async fn record_history(&self) {
        let mut images = self.0.broker.images();
        while images.changed().await.is_ok() {
            let image = Arc::clone(&images.borrow_and_update());
            self.0.history.lock().observe(self.0.broker.node(), &image);
        }
    }

    /// Writes a backup after each of this process's rounds, and hands its image to the sweep two rounds later.
    async fn write_backups(&self, bucket: &Bucket) {
        let mut verified = self.0.verified.subscribe();
        let mut backups = Backups::default();
        let mut backlog = Backlog::default();
        while verified.changed().await.is_ok() {
            let image = verified.borrow_and_update().clone();
            let Some(image) = image else {
                backups = Backups::default();
                backlog = Backlog::default();
                self.0.sweepable.send_replace(None);
                let mut status = self.0.status.lock();
                status.backup = BackupStatus::default();
                status.backup_error = None;
                continue;
            };
            if let Some(store) = image.remote().store() {
                let sweepable = backlog.take_verified(store);
                if sweepable.is_some() || store.ownership == Ownership::Contested {
                    self.0.sweepable.send_replace(sweepable);
                }
            }

            let seen = self.0.history.lock().list_until(image.applied());
            let written = Box::pin(backups.advance(&self.0.broker, bucket, &image, seen)).await;
            if written.is_ok() {
                self.0.history.lock().forget_until(image.applied());
                *self.0.oldest_lists.lock() = backups.oldest_lists();
            }
            let mut status = self.0.status.lock();
            match &written {
                Ok(()) => backlog.push(image.applied(), image.remote().clone()),
                Err(error) if status.backup_error.is_none() => warn!(
                    event = "remote.backup_failed",
                    %error,
                    "failed to back up the metadata, so objects that become unused are not deleted"
                ),
                Err(_) => {}
            }
            status.backup = backups.status();
            status.backup_error = written.err();
        }
    }

    async fn sweep_garbage(&self, bucket: &Bucket) {
        let mut sweepable = self.0.sweepable.subscribe();
        let mut planner = Planner::default();
        let mut kept = KeptObjects::default();
        while sweepable.changed().await.is_ok() {
            let target = sweepable.borrow_and_update().clone();
            let error = Box::pin(self.sweep_once(bucket, &mut planner, &mut kept, target)).await.err();
            let mut status = self.0.status.lock();
            if let (None, Some(error)) = (&status.sweep_error, &error) {
                warn!(event = "remote.sweep_failed", %error, "failed to delete unused objects");
            }
            status.sweep_error = error;
            status.kept_bytes = kept.record_bytes();
        }
    }

    /// Deletes old backups, and what the metadata in `target` no longer needs.
    async fn sweep_once(
        &self,
        bucket: &Bucket,
        planner: &mut Planner,
        kept: &mut KeptObjects,
        target: Option<(MetadataIndex, Remote)>,
    ) -> Result<(), HintedError> {
        let broker = &self.0.broker;
        let node = broker.node();

        // After a standstill, the keeper is unknown until its next claim, which decides what is inherited.
        let latest =
            || self.0.access.store_state().filter(|store| store.keeper == node && store.known_brokers.contains(&node));
        let mut sweep = Sweep::new(bucket, &latest);
        let is_keeper = self.0.verified.borrow().is_some();
        if is_keeper {
            sweep.delete_old_backups().await;
        }
        let Some((index, remote)) = target else {
            *planner = Planner::default();
            *kept = KeptObjects::default();
            return sweep.error.map_or(Ok(()), |error| Err(error.into()));
        };
        kept.begin(&sweep, planner);
        let jobs = planner.plan(remote.logs(), &self.0.oldest_lists.lock());
        let complete = sweep.run(&jobs).await;
        planner.finish(&complete);

        // An earlier pass may have finished a topic since `index`.
        let mut purged: Vec<TopicId> = remote.purged_topics().collect();
        purged.retain(|topic| broker.image().remote().is_purged(*topic));
        let mut forgotten = Ok(());
        for chunk in purged.chunks(FORGOTTEN_PER_COMMAND) {
            let mut topics = Vec::new();
            for topic in chunk {
                if kept.purge(&mut sweep, *topic, index).await {
                    topics.push(*topic);
                }
            }
            if !topics.is_empty() {
                let command = Command::Remote(RemoteCommand::ForgetRemoteTopics { topics });
                forgotten = submit(broker, &command, "ForgetRemoteTopics").await;
            }
            if forgotten.is_err() {
                break;
            }
        }

        kept.finish(&mut sweep);
        let objects = sweep.deleted_objects;
        debug!(event = "remote.swept", partitions = complete.len(), objects, "deleted unused objects");
        self.0.status.lock().deleted_objects += objects;
        sweep.error.map_or(forgotten, |error| Err(error.into()))
    }
}

/// Returns the command that vouches for an unknown broker, if there is one and this broker is known.
fn plan_vouch(broker: &Broker, image: &Image) -> Option<Command> {
    let known = &image.remote().store()?.known_brokers;
    let node = broker.node();
    if !known.contains(&node) {
        return None;
    }
    let other = image.nodes().iter().find(|other| !known.contains(&other.id))?;
    let epoch = broker.epoch()?;
    Some(Command::Remote(RemoteCommand::VouchForBroker { node, epoch, other: other.id, other_epoch: other.epoch }))
}

/// Returns whether inheritance deserves a warning. Without tiered topics, only a few backups are kept, and a foreign
/// cluster logs its own error, with other advice.
fn needs_confirmation(remote: &Remote) -> bool {
    // A removed log without a version orders no deletion, and its topic may never have been tiered.
    let has_logs = remote.logs().any(|(_, _, log)| !log.is_removed || log.version.is_some());
    let has_topics = has_logs || remote.purged_topics().next().is_some();
    has_topics && remote.store().is_some_and(|store| store.ownership != Ownership::Foreign)
}

fn log_inheritance(directory: &str) {
    warn!(
        event = "remote.objects_inherited",
        directory,
        "all brokers were stopped or suspended at the same time, so this cluster cannot rule out that it is a clone. \
         It works normally, but deletes none of its older objects in the store. Unless another copy of this cluster \
         still needs them, run `dohle remote claim`"
    );
}

fn log_ownership(ownership: Ownership, directory: &str) {
    match ownership {
        Ownership::Sole => info!(event = "remote.conflict_ended", directory, "this cluster alone uses its directory"),
        Ownership::Contested => warn!(
            event = "remote.store_contested",
            directory,
            "a copy of this cluster tried to use its directory in the store, so no objects are deleted. Stop the \
             copy, then run `dohle remote claim`"
        ),
        Ownership::Foreign => error!(
            event = "remote.store_lost",
            directory,
            "another copy of this cluster may own the directory in the store, so nothing is uploaded or deleted. If \
             no other copy of this cluster is in use, run `dohle remote claim`"
        ),
    }
}
