//! Copies the offsets of groups and the start offsets of partitions, by checkpoints (rule M6).
//!
//! ```text
//!   take ─► pending ─► reached ─► confirmed by the source ─► store offsets ─► move starts ─► clear the mark
//!     ▲        │
//!     └─ void ─┘
//! ```
//!
//! An application commits an input offset only after its output has been acknowledged. End offsets that are read
//! *after* that offset therefore cover the output. Once the last stable offsets here have reached those ends, the
//! output and the markers of its transactions are committed here, and a forced promotion cannot lose them.
//!
//! A pending checkpoint is kept until it is reached. A newer one would never be reached by a mirror with constant lag.
//! In the meantime, the group coordinators learn which groups the source has, so that no consumer moves them here.
//!
//! A group whose offsets cannot be stored does not hold back the others. It does keep the mirror's mark, because it may
//! have lost its earlier offsets here. The status then names the group, since waiting would not end the mark. A
//! group that may have no offsets here at all also sets the mark, which a forced promotion sees without the source.
//!
//! So does a selected topic that the source hides, or whose name is taken here. Any other topic without a copy holds
//! the checkpoint back. No offset is therefore stored without a mark if it may stand for records of such a topic.
//! Every reading searches for hidden topics. That is expensive for a large source, so it is read less often.
//!
//! - `reading.rs` defines a checkpoint, and `rules.rs` and `promotion.rs` make all decisions about one.
//! - `brokers.rs` and `groups.rs` read from the source. `reader.rs` offers their readings to backups.
//! - `delivery.rs` sends the offsets to the group coordinators here, whose brokers pass them to `store.rs`.
//!   `restored.rs` does both for the offsets of a backup.

mod brokers;
mod delivery;
mod groups;
mod messages;
mod promotion;
mod reader;
mod reading;
mod restored;
mod rules;
mod store;

#[cfg(test)]
mod search_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::peers::{PartitionCopy, describe_copies, follow_starts};
use super::survey::hidden_topics::{self, HiddenTopics};
use super::survey::{NameMatcher, NotCopied, is_kafka_internal};
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::base::quote::excerpt;
use crate::broker::{Broker, CONSUMER_OFFSETS, SubmitError};
use crate::client::KafkaCluster;
use crate::controller::Command;
use crate::coordinator::group::CopyOutcome;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{ClientProperties, LocalLoss, Mirror};
use crate::metadata::record::RecordOrigin;
use brokers::{Boundary, SourceBrokers};
use delivery::Tickets;
use groups::{GroupQuery, read_groups};
pub(super) use promotion::PromotionCheck;
pub(crate) use reader::{ClusterReader, CommittedOffsets};
use reading::{Checkpoint, Copies, Scope, SourceGroups};
pub(crate) use restored::send_restored;
pub(super) use restored::store_restored;
use rules::{Hold, Outcomes, Verdict};
pub(super) use store::store_offsets;

/// The pause between two attempts to find a planned promotion possible.
const PROMOTION_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The longest such pause. An attempt that searches a large source for hidden topics is repeated less often.
const MAX_PROMOTION_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long the source must stay unchanged before a planned promotion. Two readings are only milliseconds apart, so
/// the attempts would otherwise go on until one fell between two requests of a running client.
const PROMOTION_QUIET_TIME: Duration = Duration::from_secs(2);

/// How long the controller may take to set or clear a mirror's mark. The next round tries again.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest time between two announcements of a complete reading. With the shortest retention period, a reading
/// counts as recent for 15 seconds (`coordinator/group/offsets/retention.rs`).
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(5);

/// The most skipped groups that a status names.
const MAX_LISTED_GROUPS: usize = 100;

/// The checkpoints of one mirror, for as long as this broker coordinates it. Any call may be cancelled.
#[derive(Default)]
pub(super) struct Checkpoints {
    brokers: SourceBrokers,
    /// The properties with which `brokers` have logged in.
    login: ClientProperties,
    tickets: Tickets,
    pending: Option<Checkpoint>,
    /// The groups that had committed offsets in the last applied checkpoint.
    known: BTreeSet<Text>,
    /// The copied topics that the source had deleted when the last reading began.
    deleted: Vec<Text>,
    status: CheckpointStatus,
    /// The last search for hidden topics that succeeded.
    search: Option<Search>,
    /// When the group coordinators were last notified of a complete reading.
    announced_at: Option<Instant>,
}

/// A search for hidden topics.
struct Search {
    found: HiddenTopics,
    /// The selected topics of the same reading whose names are taken here.
    taken: BTreeSet<String>,
    ended_at: Instant,
    /// The earliest time for the next search, unless the mirror changes.
    due_at: Instant,
    /// The mirror's revision, and the index of its mark, when the reading began.
    revision: u64,
    loss_index: Option<MetadataIndex>,
}

impl Search {
    /// Returns whether the next reading should wait. A new mark prevents a failover until a reading has cleared it, and
    /// a new revision may exclude a missing topic, so neither waits.
    fn defers_reading(&self, now: Instant, revision: u64, loss_index: Option<MetadataIndex>) -> bool {
        let has_new_mark = loss_index.is_some() && loss_index != self.loss_index;
        now < self.due_at && revision == self.revision && !has_new_mark
    }
}

/// The progress of a mirror's checkpoints.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct CheckpointStatus {
    /// The time at which the last applied checkpoint began.
    pub applied_at: Option<WallMillis>,
    /// The reason why the last round applied no checkpoint.
    pub held_back_by: Option<String>,
    pub copied_groups: u32,
    /// The ids of groups that need attention, each with a reason.
    pub skipped_groups: Vec<(String, String)>,
    /// The reason why the source may have omitted groups from the last checkpoint that was taken.
    pub hidden_groups: Option<&'static str>,
    /// The reason why the last applied checkpoint could clear no mark, if it has not stored the offsets of a group.
    pub unstored: Option<String>,
    /// The mirror's revision in that checkpoint. A later one may exclude the group.
    pub applied_revision: u64,
    /// Whether the source has a topic or a partition that has yet to be created here.
    pub needs_sync: bool,
}

/// The inputs of one round.
#[derive(Clone, Copy)]
struct Round<'a> {
    broker: &'a Broker,
    source: &'a KafkaCluster,
    mirror: &'a Mirror,
    epoch: LeaderEpoch,
}

/// The reason for reading the source's groups.
enum Purpose {
    /// `stable` has the partitions in which to look for the offsets of open transactions.
    Checkpoint { stable: Vec<(Text, Vec<i32>)> },
    /// Only a listed group can be held, so the source need not confirm that its list is complete.
    Hold,
}

/// A checkpoint that has just been applied.
struct Applied {
    checkpoint: Checkpoint,
    copies: Copies,
    outcomes: Outcomes,
}

impl Checkpoints {
    /// Takes a checkpoint if none is pending, and applies the pending one if it is reached.
    pub(super) async fn advance(
        &mut self,
        broker: &Broker,
        source: &KafkaCluster,
        mirror: &Mirror,
        epoch: LeaderEpoch,
    ) -> Result<(), HintedError> {
        if mirror.is_paused || mirror.is_promoted {
            return Ok(());
        }
        let loss_index = broker.image().mirrors().local_loss(mirror.id).map(|loss| loss.index);
        let is_too_early =
            self.search.as_ref().is_some_and(|last| last.defers_reading(Instant::now(), mirror.revision, loss_index));
        if self.pending.is_none() && is_too_early {
            return Ok(());
        }
        let round = Round { broker, source, mirror, epoch };
        let result = Box::pin(self.run_round(round)).await;
        let Some(applied) = result.inspect_err(|error| self.record_failure(source, error))? else {
            // The status keeps the reason why no checkpoint was applied, and the next round tries again.
            let _ = Box::pin(self.hold_groups(round)).await;
            return Ok(());
        };
        let is_due = self.announced_at.is_none_or(|at| at.elapsed() >= ANNOUNCEMENT_INTERVAL);
        if is_due && rules::is_complete_reading(&applied.checkpoint, &applied.outcomes) {
            self.announced_at = Some(Instant::now());
            Box::pin(delivery::announce_reading(broker, mirror.id, epoch, applied.checkpoint.began_at)).await;
        }
        Ok(())
    }

    /// Makes the group coordinators hold the groups that the source has now (`coordinator/group/offsets/origin.rs`).
    async fn hold_groups(&mut self, round: Round<'_>) -> Result<(), HintedError> {
        let Round { broker, mirror, epoch, .. } = round;
        let image = broker.image();
        let scope = Scope::of(&image, mirror);
        let groups = self.read_selected(round, &scope.names(), Purpose::Hold).await?;

        let unreached = rules::list_unreached(&image, &scope, &groups);
        if let Some(outcomes) = self.tickets.deliver(broker, mirror.id, epoch, unreached.iter().collect()).await {
            self.status.skipped_groups = describe_skipped(&groups, &outcomes);
        }
        Ok(())
    }

    /// Reads the offsets that the mirror's groups have in `topics`.
    async fn read_selected(
        &self,
        round: Round<'_>,
        topics: &BTreeSet<Text>,
        purpose: Purpose,
    ) -> Result<SourceGroups, HintedError> {
        let selection = &round.mirror.spec.groups;
        let filter = NameMatcher::new(selection)?;
        let (needs_complete_list, stable) = match purpose {
            Purpose::Checkpoint { stable } => (!selection.excludes_everything(), stable),
            Purpose::Hold => (false, Vec::new()),
        };
        let query = GroupQuery { filter: &filter, topics, known: &self.known, needs_complete_list, stable };
        Box::pin(read_groups(round.source, &self.brokers, &query)).await
    }

    fn record_failure(&mut self, source: &KafkaCluster, error: &HintedError) {
        self.status.held_back_by = Some(error.message.clone());

        // A broker that is cut off from its cluster goes on listing itself, and would make every reading fail.
        source.switch_broker();
    }

    pub(super) fn status(&self) -> CheckpointStatus {
        self.status.clone()
    }

    /// Lists the deletions that are not copied. The coordinator's comparison of the topics cannot report them, because
    /// it takes a hidden topic for a deleted one, and its result can be a minute older than the applied checkpoint.
    pub(super) fn list_deletions(&self) -> Vec<NotCopied> {
        let reason = "the source has deleted the topic; the copy stays";
        self.deleted.iter().map(|name| NotCopied::note(&format!("the deletion of topic {name}"), reason)).collect()
    }

    /// Returns the result of the last search for hidden topics.
    pub(super) fn hidden_topics(&self) -> Option<&HiddenTopics> {
        self.search.as_ref().map(|search| &search.found)
    }

    /// Applies checkpoints until nothing stands in the way of a planned promotion, or until `deadline`. No topics means
    /// the whole mirror. A checkpoint always covers the whole mirror, because the output for an offset can be anywhere.
    pub(super) async fn check_promotion(
        &mut self,
        broker: &Broker,
        source: &KafkaCluster,
        mirror: &Mirror,
        epoch: LeaderEpoch,
        topics: &[TopicId],
        deadline: Instant,
    ) -> PromotionCheck {
        let round = Round { broker, source, mirror, epoch };
        let mut check = PromotionCheck::refuse(promotion::TIMED_OUT.to_owned());
        let quiet_time = PROMOTION_QUIET_TIME.min(deadline.saturating_duration_since(Instant::now()) / 2);
        let mut first = None;
        let started_at = Instant::now();
        loop {
            if let Some(rejection) = promotion::find_lasting_obstacles(&broker.image(), mirror, topics) {
                return rejection;
            }
            match timeout_at(deadline, Box::pin(self.check_once(round, topics, quiet_time, &mut first))).await {
                Ok(Ok(latest)) => check = latest,
                Ok(Err(error)) => {
                    self.record_failure(source, &error);
                    check = PromotionCheck::unreadable(&error);
                }
                Err(_) => return check,
            }

            // Waiting does not help with a missing topic. An older search may have preceded a repair or an exclusion.
            if let Some(search) = &self.search
                && search.ended_at >= started_at
                && !(search.found.denied.is_empty() && search.taken.is_empty())
            {
                return PromotionCheck::missing(&search.found, &search.taken);
            }
            let pause = self.choose_retry_pause(Instant::now());
            if check.obstacles.is_empty() || Instant::now() + pause >= deadline {
                return check;
            }
            sleep(pause).await;
        }
    }

    /// Returns the pause before the next attempt at a planned promotion. Waiting for a checkpoint needs no search.
    fn choose_retry_pause(&self, now: Instant) -> Duration {
        let search = self.search.as_ref().filter(|_| self.pending.is_none());
        let remaining = search.map(|search| search.due_at.saturating_duration_since(now)).unwrap_or_default();
        remaining.clamp(PROMOTION_RETRY_PAUSE, MAX_PROMOTION_RETRY_PAUSE)
    }

    /// Compares the clusters before and after `quiet_time`, and checks that the source has not changed in between.
    ///
    /// `first` keeps the checkpoint from before that time for the next attempt. While the clients of other topics are
    /// running, the checkpoint after it is seldom reached at once, so starting over would never get any further.
    async fn check_once(
        &mut self,
        round: Round<'_>,
        topics: &[TopicId],
        quiet_time: Duration,
        first: &mut Option<Checkpoint>,
    ) -> Result<PromotionCheck, HintedError> {
        while let Some(Applied { checkpoint, copies, outcomes }) = Box::pin(self.run_round(round)).await? {
            // This checkpoint may be older than the mark. The next attempt reads one that can clear it.
            let unstored = self.status.unstored.as_deref();
            if let Some(rejection) = promotion::find_mark(&round.broker.image(), round.mirror, unstored) {
                return Ok(rejection);
            }
            let earlier = first.take();
            let Some(second) = Box::pin(self.take(round, Some(topics))).await? else { break };
            let check = promotion::compare(&checkpoint, &second, &copies, &outcomes, topics);
            if !check.obstacles.is_empty() {
                return Ok(check);
            }
            if let Some(earlier) = &earlier {
                return Ok(promotion::compare(earlier, &second, &copies, &outcomes, topics));
            }
            *first = Some(checkpoint);
            sleep(quiet_time).await;
        }
        Ok(PromotionCheck::refuse(self.status.held_back_by.clone().unwrap_or_default()))
    }

    /// Returns the checkpoint that this round has applied. If there is none, the status has the reason.
    async fn run_round(&mut self, round: Round<'_>) -> Result<Option<Applied>, HintedError> {
        if self.login != round.mirror.spec.client {
            self.login = round.mirror.spec.client.clone();
            self.brokers = SourceBrokers::default();
        }
        self.brokers.connect(round.source).await?;
        if self.pending.is_none() {
            self.pending = Box::pin(self.take(round, None)).await?;
        }

        // A leader that was replaced before the reading may go on copying records which its successor lacks. Only
        // metadata from after the reading is sure to show that.
        if self.pending.is_some() && !Box::pin(round.broker.sync_metadata()).await {
            let reason = "the mirror's coordinator cannot reach the active controller; run `dohle status`";
            self.status.held_back_by = Some(reason.to_owned());
            return Ok(None);
        }

        // The first attempt may only obtain current tickets. They may be used only after another check of the leaders.
        for is_last_attempt in [false, true] {
            let Some(checkpoint) = &self.pending else { return Ok(None) };
            let copies = index_copies(describe_copies(round.broker, round.mirror.id).await);
            let image = round.broker.image();
            match self.evaluate(round, checkpoint, &image, &copies).await? {
                Verdict::Reached => {}
                Verdict::Waiting(reason) => {
                    self.status.held_back_by = Some(reason);
                    return Ok(None);
                }
                Verdict::Void(reason) => {
                    self.status.held_back_by = Some(reason);
                    self.pending = None;
                    return Ok(None);
                }
            }

            let groups = rules::list_offsets(checkpoint);
            let all = groups.iter().collect();
            let Some(outcomes) = self.tickets.deliver(round.broker, round.mirror.id, round.epoch, all).await else {
                continue;
            };
            if !is_last_attempt && outcomes.values().any(|outcome| *outcome == CopyOutcome::JustCommitted) {
                continue;
            }

            // The starts move last, because the offsets of the previous checkpoint may point at the older records.
            let starts = rules::list_starts(checkpoint, &copies);
            if !starts.is_empty() {
                follow_starts(round.broker, starts).await;
            }
            if let Err(error) = Box::pin(update_mark(round, &image, checkpoint, &outcomes)).await {
                self.status.held_back_by = Some(format!("failed to record whether the mirror has caught up: {error}"));
                return Ok(None);
            }
            self.status = describe(checkpoint, &outcomes, round.mirror);
            self.known = groups.into_iter().filter(|group| !group.is_share_group).map(|group| group.id).collect();
            return Ok(self.pending.take().map(|checkpoint| Applied { checkpoint, copies, outcomes }));
        }
        self.status.held_back_by = Some("a group coordinator here is unavailable; run `dohle status`".to_owned());
        Ok(None)
    }

    /// Reads a checkpoint in the order of rule M6. With `promoted`, it also looks for offsets that open transactions
    /// have in those topics. Returns `None` if this cluster lacks something, and puts the reason in the status.
    async fn take(
        &mut self,
        round: Round<'_>,
        promoted: Option<&[TopicId]>,
    ) -> Result<Option<Checkpoint>, HintedError> {
        let Round { broker, mirror, .. } = round;
        let began_at = broker.world().clock.now();
        let image = broker.image();
        let scope = Scope::of(&image, mirror);
        let topic_filter = NameMatcher::new(&mirror.spec.topics)?;
        let cluster = Some(mirror.source_cluster.as_str());

        // Requests name topics, so their ids are read before and after. Only a request that names a topic shows whether
        // it is deleted or hidden by an ACL.
        let names = scope.names();
        let before = self.brokers.list_named(cluster, &names).await?;
        self.deleted = rules::list_deleted(&scope, &before);
        let mut starts = self.brokers.read_boundaries(&before, &names, Boundary::Start).await?;
        rules::raise_starts(&mut starts, &image, &scope);

        let stable = promoted.map(|topics| before.partitions_of(&scope.names_among(topics))).unwrap_or_default();
        let groups = self.read_selected(round, &names, Purpose::Checkpoint { stable }).await?;
        self.status.hidden_groups = groups.hidden;

        // The output for those offsets may be in a topic or a partition that was created a moment ago.
        let is_selected = |name: &str| topic_filter.matches(name) && !is_kafka_internal(name);
        let is_wanted = |name: &str| names.contains(name) || is_selected(name) || name == CONSUMER_OFFSETS.name;
        let layout = self.brokers.list_all(cluster, &is_wanted).await?;
        let is_missing = |name: &str| {
            is_selected(name) && !layout.topics.contains_key(name) && rules::lacks_copy(&image, mirror, &names, name)
        };
        let taken = rules::list_taken(&image, mirror, &scope, &layout);
        let appeared = Box::pin(self.mark_missing_topics(round, &image, taken, &is_missing)).await?;
        let hold = rules::find_hold(&image, mirror, &scope, &before, &layout).or(appeared);
        self.status.needs_sync = hold.as_ref().is_some_and(|hold| hold.needs_sync);
        if let Some(hold) = hold {
            self.status.held_back_by = Some(hold.reason);
            return Ok(None);
        }

        // The search goes on without a broker that does not list its replicas, but the timeout closes its connection.
        Box::pin(self.brokers.reconnect(round.source)).await?;
        let ends = self.brokers.read_boundaries(&layout, &names, Boundary::End).await?;
        let loss_index = image.mirrors().local_loss(mirror.id).map(|loss| loss.index);
        Ok(Some(Checkpoint { began_at, loss_index, scope, layout, starts, ends, groups }))
    }

    /// Searches for hidden topics, and makes the mirror's mark name them and the `taken` ones. The mark outlasts both
    /// this coordinator and the source. Returns a hold if a topic was not in the caller's listing, but is visible now.
    async fn mark_missing_topics(
        &mut self,
        round: Round<'_>,
        image: &Image,
        taken: BTreeSet<String>,
        is_missing: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Option<Hold>, HintedError> {
        let mirror = round.mirror.id;
        let loss = image.mirrors().local_loss(mirror);
        let known = loss.map(|loss| loss.missing_topics.clone()).unwrap_or_default();
        let found = Box::pin(hidden_topics::search(self.brokers.connections(), &known, is_missing)).await;
        let found = found.map_err(|error| error.with_context("failed to search the source for hidden topics"))?;
        let names: Vec<String> = found.denied.union(&taken).take(LocalLoss::MAX_TOPICS).cloned().collect();
        let to_hold = |name: &String| Hold {
            reason: format!("topic {name} has only just appeared at the source; try again"),
            needs_sync: true,
        };
        let hold = found.appeared.as_ref().map(to_hold);
        let ended_at = Instant::now();
        let due_at = ended_at + found.choose_pause();
        let loss_index = loss.map(|loss| loss.index);
        self.search = Some(Search { found, taken, ended_at, due_at, revision: round.mirror.revision, loss_index });

        if !names.iter().map(String::as_str).eq(known.iter().map(|name| &**name)) {
            let command = Command::MarkMirror { mirror, missing_topics: names };
            let result = submit_mark(round, command, "MarkMirror", "found a change in the missing topics").await;
            result.map_err(|error| HintedError::new(format!("failed to record the missing topics: {error}")))?;
        }
        Ok(hold)
    }

    /// Decides whether a checkpoint is reached. Offsets only identify records within one history of a log, so the
    /// source must confirm that the checkpoint and the copy both belong to its current one.
    async fn evaluate(
        &self,
        round: Round<'_>,
        checkpoint: &Checkpoint,
        image: &Image,
        copies: &Copies,
    ) -> Result<Verdict, HintedError> {
        let verdict = rules::evaluate(checkpoint, image, round.mirror, copies);
        if matches!(verdict, Verdict::Void(_)) {
            return Ok(verdict);
        }
        if Mutant::OffsetsCopiedEarly.is_enabled() {
            return Ok(Verdict::Reached);
        }

        // A checkpoint that is not reached is checked too, because a deletion or a truncation would keep it so forever.
        let cluster = Some(round.mirror.source_cluster.as_str());
        let layout = self.brokers.list_named(cluster, &checkpoint.scope.names()).await?;
        if let Some(name) = checkpoint.scope.find_replaced(&checkpoint.layout, &layout) {
            return Ok(Verdict::Void(rules::describe_replaced(name)));
        }
        let read = rules::list_read_prefixes(checkpoint);
        if let Some(partition) = self.brokers.find_lost_prefix(&layout, read).await? {
            return Ok(Verdict::Void(format!("the leader of {partition} at the source has changed; try again")));
        }
        if verdict != Verdict::Reached {
            return Ok(verdict);
        }

        // The leader here may not have noticed yet that its records were replaced at the source.
        let copied = rules::list_copied_prefixes(checkpoint, image);
        Ok(match self.brokers.find_lost_prefix(&layout, copied).await? {
            Some(partition) => Verdict::Waiting(format!(
                "the source has not confirmed that it still has the copied records of {partition}; run `dohle mirror \
                 status` to see whether the partition stops"
            )),
            None => Verdict::Reached,
        })
    }
}

/// Makes the controller set or clear the mirror's mark, if a checkpoint that was applied with `outcomes` requires that.
async fn update_mark(
    round: Round<'_>,
    image: &Image,
    checkpoint: &Checkpoint,
    outcomes: &Outcomes,
) -> Result<(), SubmitError> {
    let mirror = round.mirror.id;
    let is_marked = image.mirrors().local_loss(mirror).is_some();
    let (command, api, reason) = if !is_marked && rules::needs_mark(&checkpoint.groups, outcomes) {
        (Command::MarkMirror { mirror, missing_topics: Vec::new() }, "MarkMirror", "may lack the offsets of a group")
    } else if rules::describe_unstored(&checkpoint.groups, outcomes).is_none()
        && let Some(index) = rules::find_repaired_loss(checkpoint, image, round.mirror)
    {
        let reason = "caught up, and stored the offsets of all its groups";
        (Command::ClearMirrorLoss { mirror, index }, "ClearMirrorLoss", reason)
    } else {
        return Ok(());
    };
    submit_mark(round, command, api, reason).await
}

async fn submit_mark(round: Round<'_>, command: Command, api: &str, reason: &str) -> Result<(), SubmitError> {
    let origin = RecordOrigin {
        principal: "broker".to_owned(),
        api: api.to_owned(),
        reason: format!("mirror {} {reason}", round.mirror.name),
        ..RecordOrigin::default()
    };
    Box::pin(round.broker.submit(&command, &origin, COMMAND_TIMEOUT)).await.map(drop)
}

fn index_copies(copies: Vec<PartitionCopy>) -> Copies {
    copies.into_iter().map(|copy| ((copy.topic, copy.index), (copy.position, copy.skipped_to))).collect()
}

/// Builds the status after a checkpoint has been applied.
fn describe(checkpoint: &Checkpoint, outcomes: &Outcomes, mirror: &Mirror) -> CheckpointStatus {
    let copied = outcomes.values().filter(|outcome| **outcome == CopyOutcome::Stored).count();
    CheckpointStatus {
        applied_at: Some(checkpoint.began_at),
        held_back_by: None,
        copied_groups: u32::try_from(copied).unwrap_or(u32::MAX),
        skipped_groups: describe_skipped(&checkpoint.groups, outcomes),
        hidden_groups: checkpoint.groups.hidden,
        unstored: rules::describe_unstored(&checkpoint.groups, outcomes),
        applied_revision: mirror.revision,
        needs_sync: false,
    }
}

fn describe_skipped(groups: &SourceGroups, outcomes: &Outcomes) -> Vec<(String, String)> {
    let skipped = rules::list_skipped(groups, outcomes).take(MAX_LISTED_GROUPS);
    skipped.map(|(id, reason)| (excerpt(id).to_string(), reason.to_owned())).collect()
}

/// Returns the end offset of each partition of these topics, under the source's topic ids. Omits deleted topics.
pub(super) async fn read_ends(
    source: &KafkaCluster,
    names: &[Text],
) -> Result<BTreeMap<(TopicId, PartitionIndex), Offset>, HintedError> {
    let names: BTreeSet<Text> = names.iter().cloned().collect();
    let mut brokers = SourceBrokers::default();
    brokers.connect(source).await?;
    let layout = brokers.list_named(None, &names).await?;
    if let Some(name) = layout.hidden.first() {
        let error = HintedError::new(format!("the source does not let the mirror describe topic {}", excerpt(name)));
        return Err(error.with_hint("grant its user Describe and Read on that topic"));
    }
    let mut ends = BTreeMap::new();
    for (partition, end) in brokers.read_boundaries(&layout, &names, Boundary::End).await? {
        ends.extend(layout.id_of(&partition.topic).map(|id| ((id, partition.index), end)));
    }
    Ok(ends)
}
