//! Follows the metadata, and keeps one task running for each mirrored partition that this broker has to work on.
//!
//! A task is never notified of a change. It is cancelled, and a new one reads the log and the metadata. A write that a
//! cancelled task has already started is harmless, because the partition checks its epoch, its writer and its end.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use super::copier::Copier;
use super::fetcher::Link;
use super::handover::{demote, promote};
use super::leader::{Context, CopyStatus, LedPartition, SharedStatus, shorten};
use super::source::connect;
use crate::base::error::HintedError;
use crate::base::executor::{BoxFuture, Task};
use crate::base::ids::{LeaderEpoch, PartitionIndex, TopicId};
use crate::base::sync::Mutex;
use crate::client::TopicPartition;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorId, MirrorPhase, MirrorSpec, MirroredTopic};

type Key = (TopicId, PartitionIndex);

/// The tasks of this broker's mirrored partitions. Dropping it cancels them.
pub(super) struct Supervisor {
    context: Arc<Context>,
    tasks: BTreeMap<Key, (Assignment, Task)>,
    /// The open links, each with the spec that it was opened for.
    links: BTreeMap<MirrorId, (MirrorSpec, Arc<Link>)>,
}

/// The purpose for which a task was started.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Assignment {
    mirror: MirrorId,
    phase: MirrorPhase,
    leader_epoch: LeaderEpoch,
}

/// An unpromoted partition that this broker leads.
struct Led<'a> {
    name: &'a Arc<str>,
    link: &'a MirroredTopic,
    assignment: Assignment,
    /// Whether it needs a task. It needs none while it has stopped, or while its copy is paused.
    has_work: bool,
}

impl Led<'_> {
    fn is_copying_for(&self, mirror: MirrorId) -> bool {
        self.has_work && self.assignment.phase == MirrorPhase::Copying && self.assignment.mirror == mirror
    }
}

impl Supervisor {
    pub fn new(context: Arc<Context>) -> Self {
        Self { context, tasks: BTreeMap::new(), links: BTreeMap::new() }
    }

    pub fn reconcile(&mut self, image: &Image) {
        let (led, copying_counts) = self.find_led(image);
        let mut errors = BTreeMap::new();
        let mut old_links = std::mem::take(&mut self.links);
        for mirror in image.mirrors().iter() {
            let total = copying_counts.get(&mirror.id).copied().unwrap_or(0);
            if let Err(error) = self.update_link(mirror, old_links.remove(&mirror.id), &led, total) {
                errors.insert(mirror.id, shorten(&error));
            }
        }

        let is_wanted = |key: &Key, assignment: &Assignment| {
            led.get(key).is_some_and(|led| led.has_work && led.assignment == *assignment)
        };
        self.tasks.retain(|key, (assignment, _)| is_wanted(key, assignment));
        self.context.statuses.lock().retain(|key, _| led.contains_key(key));
        self.context.totals.lock().retain(|id, _| image.mirrors().get(*id).is_some());

        for (key, led) in &led {
            if self.tasks.contains_key(key) {
                continue;
            }
            let new_status =
                || CopyStatus { source_end: None, leading_since: Instant::now(), complete_at: None, error: None };
            let mut statuses = self.context.statuses.lock();
            let status = Arc::clone(statuses.entry(*key).or_insert_with(|| Arc::new(Mutex::new(new_status()))));
            drop(statuses);
            let mirror = led.assignment.mirror;
            status.lock().error = errors.get(&mirror).filter(|_| led.is_copying_for(mirror)).cloned();
            if led.has_work
                && let Some(task) = self.start_task(image, *key, led, status)
            {
                self.tasks.insert(*key, (led.assignment, task));
            }
        }
    }

    /// Returns the unpromoted partitions that this broker leads, and how many the whole cluster copies for each mirror.
    fn find_led<'a>(&self, image: &'a Image) -> (BTreeMap<Key, Led<'a>>, BTreeMap<MirrorId, usize>) {
        let mut led = BTreeMap::new();
        let mut copying_counts = BTreeMap::new();
        for (id, link) in image.mirrors().topics().filter(|(_, link)| link.phase != MirrorPhase::Promoted) {
            let Some(topic) = image.topics().get(id) else { continue };
            let is_running = image.mirrors().get(link.mirror).is_some_and(|mirror| !mirror.is_paused);
            for (index, partition) in topic.partitions() {
                let progress = link.progress(index);
                let is_copying = link.phase == MirrorPhase::Copying && is_running && progress.stop.is_none();
                *copying_counts.entry(link.mirror).or_insert(0) += usize::from(is_copying);
                if partition.state.leader == Some(self.context.broker.node()) && !progress.is_promoted {
                    let leader_epoch = partition.state.leader_epoch;
                    let assignment = Assignment { mirror: link.mirror, phase: link.phase, leader_epoch };
                    let has_work = is_copying || link.phase != MirrorPhase::Copying;
                    led.insert((id, index), Led { name: &topic.name, link, assignment, has_work });
                }
            }
        }
        (led, copying_counts)
    }

    /// Keeps, replaces or closes the link of a mirror, of whose `total` copying partitions this broker leads some.
    fn update_link(
        &mut self,
        mirror: &Mirror,
        old: Option<(MirrorSpec, Arc<Link>)>,
        led: &BTreeMap<Key, Led<'_>>,
        total: usize,
    ) -> Result<(), HintedError> {
        let copying: Vec<&Led<'_>> = led.values().filter(|led| led.is_copying_for(mirror.id)).collect();
        if copying.is_empty() {
            return Ok(());
        }
        let (spec, link) = match old {
            Some((spec, link)) if spec.bootstrap == mirror.spec.bootstrap && spec.client == mirror.spec.client => {
                (spec, link)
            }
            _ => {
                self.tasks.retain(|_, (task, _)| task.mirror != mirror.id || task.phase != MirrorPhase::Copying);
                let world = self.context.broker.world();
                (mirror.spec.clone(), Arc::new(Link::new(world, connect(world, &mirror.spec)?)))
            }
        };
        let first_of_each_topic = copying.chunk_by(|a, b| a.name == b.name).map(|same_topic| same_topic[0]);
        link.source.set_topics(first_of_each_topic.map(|led| Text::from(&*led.link.source_name)).collect());
        link.source.rate.lock().set_share(mirror.spec.max_bytes_per_second, copying.len(), total, Instant::now());
        self.links.insert(mirror.id, (spec, link));
        Ok(())
    }

    /// Starts the task for a partition's phase. Returns `None` if it needs a link that could not be opened.
    fn start_task(&self, image: &Image, (topic, index): Key, led: &Led<'_>, status: SharedStatus) -> Option<Task> {
        let Assignment { mirror, phase, leader_epoch } = led.assignment;
        let totals = Arc::clone(self.context.totals.lock().entry(mirror).or_default());
        let partition = LedPartition {
            context: Arc::clone(&self.context),
            topic,
            name: Arc::clone(led.name),
            index,
            leader_epoch,
            phase,
            mirror_name: image
                .mirrors()
                .get(mirror)
                .map_or_else(|| mirror.to_string().into(), |it| Arc::clone(&it.name)),
            totals,
            status,
            failing_since: None,
        };
        let future: BoxFuture<'static, ()> = match phase {
            MirrorPhase::Copying => {
                let (_, link) = self.links.get(&mirror)?;
                let source = TopicPartition::new(&Text::from(&*led.link.source_name), index);
                Box::pin(Copier::new(partition, Arc::clone(link), source, led.link.source_id).run())
            }
            MirrorPhase::Demoting => Box::pin(demote(partition)),
            MirrorPhase::Promoting => Box::pin(promote(partition)),
            MirrorPhase::Promoted => return None,
        };
        Some(self.context.broker.world().executor.spawn("mirror.partition", future))
    }
}
