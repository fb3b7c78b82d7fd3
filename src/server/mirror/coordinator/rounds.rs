//! The task of one mirror's coordinator. It works in rounds, and checks promotions between them.
//!
//! A round verifies the source's cluster id, and then performs the steps that are due. Each step has a deadline, and
//! one that fails does not prevent the others. A round or a check is abandoned when the mirror changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use super::acls::AclOutcome;
use super::late_writes::{find_hidden_topics, find_late_writes};
use super::plan::find_copy;
use super::report::{Report, limit_items, limit_lines};
use super::sync::{Comparison, SyncOutcome, UNCONFIRMED, check_cluster_id};
use crate::base::clock::WallMillis;
use crate::base::cooldown::Cooldown;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, TopicId};
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::client::KafkaCluster;
use crate::grpc::peer::{CheckPromotionReply, CheckedEnd, SourceTopicSize};
use crate::kafka_wire::Text;
use crate::metadata::mirror_codec::encode_id;
use crate::metadata::mirrors::{Mirror, MirrorPhase};
use crate::server::mirror::checkpoint::Checkpoints;
use crate::server::mirror::source::connect;
use crate::server::mirror::survey::NameMatcher;
use crate::server::mirror::survey::catalog::{list_brokers, read_cluster_id};
use crate::server::mirror::survey::hidden_topics::HiddenTopics;
use crate::server::mirror::survey::not_copied::{NotCopied, make_printable};
use crate::server::mirror::survey::sizes::{TopicSize, measure};

/// The pause between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two comparisons with the source. A comparison transfers about 2 KB for each topic, so the pause
/// grows with their number, within the two bounds.
const SYNC_INTERVAL_PER_TOPIC: Duration = Duration::from_millis(20);
const MIN_SYNC_INTERVAL: Duration = Duration::from_secs(3);
const MAX_SYNC_INTERVAL: Duration = Duration::from_secs(60);

/// The pause before a comparison is repeated because a change was left over, while a promotion waits.
const CONFIRMATION_RETRY: Duration = Duration::from_millis(200);

/// The time between two comparisons of the ACLs, for which a revoked one can remain in effect here.
const ACL_INTERVAL: Duration = Duration::from_secs(3);

const LATE_WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// The shortest time between two searches for hidden topics after a promotion. Before it, the checkpoints search.
const LATE_SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// The sizes serve only to estimate how long the first copy takes.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(15);

/// The deadline of any other step. Its requests have shorter ones, so only a very large or slow source reaches it.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the check of a promotion may continue after its deadline, so that it can name what is missing.
pub(super) const CHECK_GRACE: Duration = Duration::from_secs(3);

/// The shortest time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A request to check whether a planned promotion would lose anything.
pub(super) struct PromotionRequest {
    /// No topics means the whole mirror.
    pub topics: Vec<TopicId>,
    pub deadline: Instant,
    pub reply: oneshot::Sender<CheckPromotionReply>,
}

pub(super) struct Rounds {
    broker: Broker,
    mirror: Mirror,
    /// The leader epoch of the partition that makes this broker the coordinator.
    epoch: LeaderEpoch,
    report: Arc<Mutex<Report>>,
    /// The source's client. It is dropped if it has reached another cluster, whose brokers it would keep preferring.
    source: Option<KafkaCluster>,
    checkpoints: Checkpoints,
    sync_count: usize,
    /// The time at which the last comparison ended.
    synced_at: Option<Instant>,
    /// The result of the last comparison that succeeded.
    outcome: SyncOutcome,
    sync_error: Option<HintedError>,
    acl_turn: usize,
    acl_check: Cooldown<Instant>,
    acls: AclOutcome,
    acl_error: Option<HintedError>,
    late_write_error: Option<HintedError>,
    late_write_check: Cooldown<Instant>,
    late_search: Cooldown<Instant>,
    measurement: Cooldown<Instant>,
    failure_warning: Cooldown<Instant>,
    late_write_warning: Cooldown<Instant>,
    /// Whether a failure has been logged, and its end has not.
    has_logged_failure: bool,
}

impl Rounds {
    pub(super) fn new(broker: Broker, mirror: Mirror, epoch: LeaderEpoch, report: Arc<Mutex<Report>>) -> Self {
        Self {
            broker,
            mirror,
            epoch,
            report,
            source: None,
            checkpoints: Checkpoints::default(),
            sync_count: 0,
            synced_at: None,
            outcome: SyncOutcome::default(),
            sync_error: None,
            acl_turn: 0,
            acl_check: Cooldown::default(),
            acls: AclOutcome::default(),
            acl_error: None,
            late_write_error: None,
            late_write_check: Cooldown::default(),
            late_search: Cooldown::default(),
            measurement: Cooldown::default(),
            failure_warning: Cooldown::default(),
            late_write_warning: Cooldown::default(),
            has_logged_failure: false,
        }
    }

    /// Runs until the senders of the two channels are dropped.
    pub(super) async fn run(
        mut self,
        mut changes: watch::Receiver<Mirror>,
        mut requests: mpsc::Receiver<PromotionRequest>,
    ) {
        // A restarted broker first replays old metadata, in which it may have been the coordinator.
        self.broker.wait_until_caught_up().await;
        loop {
            let has_changed = tokio::select! {
                biased;
                result = changes.changed() => result.is_ok(),
                () = self.serve(&mut requests) => false,
            };
            if !has_changed {
                return;
            }
            let mirror = changes.borrow_and_update().clone();
            self.start_over(mirror);
        }
    }

    /// Forgets what depended on the mirror's earlier state. Until a promotion, the checkpoints stay, because they
    /// know which groups' offsets are held.
    fn start_over(&mut self, mirror: Mirror) {
        if mirror.is_promoted {
            // No more checkpoints follow, so their connections to the source can be closed.
            self.checkpoints = Checkpoints::default();
        }
        self.mirror = mirror;
        self.source = None;
        self.synced_at = None;
        self.sync_error = None;
        self.acl_check = Cooldown::default();
        self.acls = AclOutcome::default();
        self.acl_error = None;
        self.late_write_error = None;
        self.late_write_check = Cooldown::default();
        self.late_search = Cooldown::default();
        self.measurement = Cooldown::default();
        self.report.lock().error = None;
    }

    async fn serve(&mut self, requests: &mut mpsc::Receiver<PromotionRequest>) {
        let mut pause = Duration::ZERO;
        loop {
            let request = tokio::select! {
                biased;
                request = requests.recv() => match request {
                    Some(request) => Some(request),
                    None => return,
                },
                () = sleep(pause), if !self.mirror.is_paused => None,
            };
            match request {
                Some(request) => Box::pin(self.handle(request)).await,
                None => {
                    let result = Box::pin(self.run_round()).await;
                    self.record_result(result);
                }
            }
            pause = ROUND_INTERVAL;
        }
    }

    async fn run_round(&mut self) -> Result<(), HintedError> {
        if self.is_demoting() {
            return Ok(());
        }
        let source = self.reach_source().await?;
        let mut checkpoint_error = None;
        if !self.mirror.is_promoted {
            if self.mirror.spec.copies_acls && self.acl_check.try_start(Instant::now(), ACL_INTERVAL) {
                self.acl_error = self.sync_acls(&source, false).await.err();
            }
            if self.is_sync_due() {
                self.sync_error = self.sync(&source, false, Instant::now() + STEP_TIMEOUT).await.err();
            }
            let advance = Box::pin(self.checkpoints.advance(&self.broker, &source, &self.mirror, self.epoch));
            let result = timeout(STEP_TIMEOUT, advance).await;
            checkpoint_error = result.unwrap_or_else(|_| Err("timed out copying the group offsets".into())).err();
            self.publish_checkpoint();
            if !self.outcome.topics.is_empty() && self.measurement.try_start(Instant::now(), MEASURE_INTERVAL) {
                // Without a new measurement, the previous sizes stay.
                let _ = timeout(MEASURE_TIMEOUT, Box::pin(self.measure_topics(&source))).await;
            }
        }
        if self.late_write_check.try_start(Instant::now(), LATE_WRITE_INTERVAL) {
            self.late_write_error = self.check_late_writes(&source).await.err();
        }
        let sync_error = self.acl_error.clone().or_else(|| self.sync_error.clone());
        let error = sync_error.or(checkpoint_error).or_else(|| self.late_write_error.clone());
        error.map_or(Ok(()), Err)
    }

    /// Returns whether the source is still the standby of some topics, in which case it has nothing to copy.
    fn is_demoting(&self) -> bool {
        self.broker.image().mirrored_topics(self.mirror.id).any(|(_, link)| link.phase == MirrorPhase::Demoting)
    }

    /// Returns the source's client, after checking that it leads to the right cluster.
    async fn reach_source(&mut self) -> Result<KafkaCluster, HintedError> {
        let source = match self.source.clone() {
            Some(source) => source,
            None => connect(self.broker.world(), &self.mirror.spec)?,
        };
        self.source = Some(source.clone());
        let found = timeout(STEP_TIMEOUT, Box::pin(read_cluster_id(&source))).await;
        let found = found.map_err(|_| HintedError::new("timed out connecting to the source"))?;
        let found = found.map_err(|error| error.with_context("cannot reach the source"))?;
        if let Err(error) = check_cluster_id(&self.mirror, &found) {
            self.source = None;
            return Err(error);
        }
        Ok(source)
    }

    fn is_sync_due(&self) -> bool {
        let is_urgent = self.sync_error.is_some() || !self.outcome.is_settled() || self.checkpoints.status().needs_sync;
        let interval = choose_sync_interval(self.outcome.topics.len(), is_urgent);
        self.synced_at.is_none_or(|synced_at| synced_at.elapsed() >= interval)
    }

    async fn sync(
        &mut self,
        source: &KafkaCluster,
        always_confirms: bool,
        deadline: Instant,
    ) -> Result<(), HintedError> {
        let started_at = self.now();
        let matcher = NameMatcher::new(&self.mirror.spec.topics)?;
        let comparison =
            Comparison { broker: &self.broker, source, mirror: &self.mirror, turn: self.sync_count, always_confirms };
        let result = timeout_at(deadline, Box::pin(comparison.run(&matcher))).await;
        self.sync_count = self.sync_count.wrapping_add(1);
        self.synced_at = Some(Instant::now());
        self.outcome = result.map_err(|_| HintedError::new("timed out copying the topics and settings"))??;
        self.publish_not_copied();
        if self.outcome.is_settled() {
            let mut report = self.report.lock();
            report.synced_at = Some(started_at);
            report.synced_revision = self.mirror.revision;
        }
        Ok(())
    }

    async fn sync_acls(&mut self, source: &KafkaCluster, always_confirms: bool) -> Result<(), HintedError> {
        self.acl_turn = self.acl_turn.wrapping_add(1);
        let comparison =
            Comparison { broker: &self.broker, source, mirror: &self.mirror, turn: self.acl_turn, always_confirms };
        let result = timeout(STEP_TIMEOUT, Box::pin(comparison.follow_acls())).await;
        let result = result.unwrap_or_else(|_| Err("timed out".into()));
        self.acls = result.map_err(|error| error.with_context("failed to copy the ACLs, which new topics wait for"))?;
        self.publish_not_copied();
        Ok(())
    }

    /// Copies the ACLs for the last time before a promotion. That follows the wait for the records, which can be long.
    async fn settle_acls(&mut self, source: &KafkaCluster, deadline: Instant) -> Result<(), HintedError> {
        loop {
            self.sync_acls(source, true).await?;
            if !self.acls.is_outdated {
                return Ok(());
            }
            if Instant::now() + CONFIRMATION_RETRY >= deadline {
                return Err(format!("the ACLs are not copied: {UNCONFIRMED}").into());
            }
            sleep(CONFIRMATION_RETRY).await;
        }
    }

    fn publish_not_copied(&self) {
        let mut not_copied = self.outcome.list_not_copied(&self.acls.remarks);
        let mut report = self.report.lock();
        if let Some(hidden) = &report.hidden {
            not_copied.extend(hidden.list_denied());
            not_copied.extend(hidden.note_doubt());
            not_copied.sort_by_key(|item| !item.is_serious);
        }
        let not_copied = limit_items(not_copied);
        let known: BTreeSet<&str> = report.not_copied.iter().map(|item| item.name.as_str()).collect();
        for item in not_copied.iter().filter(|item| item.is_serious && !known.contains(item.name.as_str())) {
            warn!(
                event = "mirror.not_copied",
                mirror = %self.mirror.name,
                item = %item.name,
                reason = %item.reason,
                "a topic or a restriction of access could not be copied from the source"
            );
        }
        report.not_copied = not_copied;
        report.source_topics = self.outcome.list_expected();
    }

    fn publish_hidden_topics(&self, found: &HiddenTopics) {
        let previous = self.report.lock().hidden.replace(found.clone());
        if previous.as_ref() != Some(found) {
            self.publish_not_copied();
        }
    }

    fn publish_checkpoint(&self) {
        if let Some(found) = self.checkpoints.hidden_topics() {
            self.publish_hidden_topics(found);
        }
        let status = self.checkpoints.status();
        let skipped = status.skipped_groups.iter().map(|(group, reason)| NotCopied::note(group, reason));
        let skipped = limit_items(skipped.collect());
        let mut report = self.report.lock();
        report.checkpoint_at = status.applied_at;
        report.held_back_by = status.held_back_by;
        report.copied_groups = status.copied_groups;
        report.skipped_groups = skipped;
        report.hidden_groups = status.hidden_groups;
        report.deletions = limit_items(self.checkpoints.list_deletions());
        report.unstored = status.unstored;
        report.checkpoint_revision = status.applied_revision;
    }

    async fn measure_topics(&self, source: &KafkaCluster) {
        let Ok(brokers) = list_brokers(source).await else { return };
        let measured: BTreeMap<Text, TopicSize> = measure(source, &brokers, &self.outcome.topics).await;
        let image = self.broker.image();
        let mut sizes = Vec::new();
        for (name, size) in &measured {
            if let Some((topic, _)) = find_copy(&image, self.mirror.id, name) {
                let topic_id = encode_id(topic.id.0);
                sizes.push(SourceTopicSize { topic_id, size_bytes: size.bytes, records: size.records });
            }
        }
        self.report.lock().sizes = sizes;
    }

    /// Searches a promoted mirror's source for hidden topics, if that is due.
    async fn search_after_promotion(&mut self, source: &KafkaCluster) {
        let pause = self.report.lock().hidden.as_ref().map(HiddenTopics::choose_pause).unwrap_or_default();
        if !self.late_search.try_start(Instant::now(), pause.max(LATE_SEARCH_INTERVAL)) {
            return;
        }
        let image = self.broker.image();
        let found = timeout(STEP_TIMEOUT, Box::pin(find_hidden_topics(source, &image, &self.mirror))).await;
        let found = found.unwrap_or_else(|_| Err("it timed out".into()));
        let to_doubt = |error: HintedError| HiddenTopics::unknown(&format!("the search failed: {}", error.message));
        self.publish_hidden_topics(&found.unwrap_or_else(to_doubt));
    }

    async fn check_late_writes(&mut self, source: &KafkaCluster) -> Result<(), HintedError> {
        if self.mirror.is_promoted {
            self.search_after_promotion(source).await;
        }
        let started_at = self.now();
        let image = self.broker.image();
        let found = timeout(STEP_TIMEOUT, Box::pin(find_late_writes(source, &image, &self.mirror))).await;
        let found = found.unwrap_or_else(|_| Err("timed out".into()));
        let found = found.map_err(|error| error.with_context("failed to check the source for late writes"))?;
        let mut report = self.report.lock();
        report.late_checked_at = found.is_some().then_some(started_at);
        let late_writes = found.unwrap_or_default();
        if let Some(first) = late_writes.first()
            && late_writes != report.late_writes
            && self.late_write_warning.try_start(Instant::now(), WARNING_INTERVAL)
        {
            warn!(
                event = "mirror.late_writes",
                mirror = %self.mirror.name,
                topic = %first.topic,
                partitions = late_writes.len(),
                "the source has records beyond the end of promoted partitions; move its producers to this cluster"
            );
        }
        report.late_writes = late_writes;
        Ok(())
    }

    fn record_result(&mut self, result: Result<(), HintedError>) {
        let error = result.err().map(|error| HintedError { message: make_printable(&error.message), ..error });
        match &error {
            Some(error) if self.failure_warning.try_start(Instant::now(), WARNING_INTERVAL) => {
                self.has_logged_failure = true;
                warn!(
                    event = "mirror.sync_failed",
                    mirror = %self.mirror.name,
                    error = %error.message,
                    "failed to follow the source's topics, ACLs or group offsets; retrying"
                );
            }
            None if self.has_logged_failure => {
                self.has_logged_failure = false;
                info!(event = "mirror.sync_recovered", mirror = %self.mirror.name, "followed the source again");
            }
            _ => {}
        }
        self.report.lock().error = error;
    }

    async fn handle(&mut self, request: PromotionRequest) {
        let PromotionRequest { topics, deadline, mut reply } = request;
        let check = timeout_at(deadline + CHECK_GRACE, Box::pin(self.check_promotion(&topics, deadline)));
        let result = tokio::select! {
            biased;
            () = reply.closed() => return,
            result = check => result,
        };
        let result = result.unwrap_or_else(|_| Err("timed out comparing the copy with the source".into()));
        let mut checked = result.unwrap_or_else(|error| refuse(vec![to_sentence(error)]));
        checked.obstacles = limit_lines(&checked.obstacles);
        checked.warnings = limit_lines(&checked.warnings);
        let _ = reply.send(checked); // the caller may have stopped waiting
    }

    async fn check_promotion(
        &mut self,
        topics: &[TopicId],
        deadline: Instant,
    ) -> Result<CheckPromotionReply, HintedError> {
        if self.mirror.is_promoted {
            return Err("the mirror has already been promoted".into());
        }
        if self.mirror.is_paused {
            return Err(format!("the mirror is paused; run `dohle mirror resume {}`", self.mirror.name).into());
        }
        if self.is_demoting() {
            return Err("the mirror's source is still the standby of this cluster".into());
        }
        let names = self.find_source_names(topics)?;
        let advice = "repair the source, or use `--force` if it is lost";
        let source = self.reach_source().await.map_err(|error| error.or_hint(advice))?;

        // After the promotion, nothing more is copied, so the partitions and settings must be current now.
        loop {
            let result = self.sync(&source, true, deadline + CHECK_GRACE).await;
            let is_final = result.is_ok() && self.outcome.is_settled();
            if is_final || Instant::now() + CONFIRMATION_RETRY >= deadline {
                result?;
                break;
            }
            sleep(CONFIRMATION_RETRY).await;
        }
        let obstacles = self.outcome.list_obstacles(&names);
        if !obstacles.is_empty() {
            return Ok(refuse(obstacles));
        }

        let check = self.checkpoints.check_promotion(&self.broker, &source, &self.mirror, self.epoch, topics, deadline);
        let check = Box::pin(check).await;
        self.publish_checkpoint();

        if check.obstacles.is_empty() {
            Box::pin(self.settle_acls(&source, deadline)).await?;
        }
        let serious = self.acls.remarks.iter().chain(&self.outcome.remarks).filter(|item| item.is_serious);
        let describe = |item: &NotCopied| format!("{} is not copied: {}", item.name, item.reason);
        let mut warnings: Vec<String> = serious.map(describe).collect();
        warnings.extend(self.checkpoints.hidden_topics().and_then(HiddenTopics::describe_doubt));
        warnings.extend(check.warnings);
        let mut ends = Vec::new();
        for (topic, index, offset) in check.ends {
            ends.push(CheckedEnd { topic_id: encode_id(topic.0), partition: index.0, offset: offset.0 });
        }
        Ok(CheckPromotionReply { obstacles: check.obstacles, warnings, ends })
    }

    fn find_source_names(&self, topics: &[TopicId]) -> Result<BTreeSet<String>, HintedError> {
        let image = self.broker.image();
        let mut names = BTreeSet::new();
        for topic in topics {
            let link = image.mirrors().topic(*topic).filter(|link| link.mirror == self.mirror.id);
            let link = link.ok_or_else(|| HintedError::new(format!("the mirror has no topic with the id {topic}")))?;
            names.insert(link.source_name.to_string());
        }
        Ok(names)
    }

    fn now(&self) -> WallMillis {
        self.broker.world().clock.now()
    }
}

/// Returns the reply that refuses a promotion.
pub(super) fn refuse(obstacles: Vec<String>) -> CheckPromotionReply {
    CheckPromotionReply { obstacles, ..CheckPromotionReply::default() }
}

/// Puts an error and its hints on one line, as an obstacle needs it.
fn to_sentence(error: HintedError) -> String {
    error.hints.into_iter().fold(error.message, |sentence, hint| format!("{sentence}; {hint}"))
}

/// Returns the pause after a comparison. It is shorter if something is known to be missing, but never zero, because a
/// topic that cannot be created stays missing.
fn choose_sync_interval(topics: usize, is_urgent: bool) -> Duration {
    let scaled = SYNC_INTERVAL_PER_TOPIC.saturating_mul(u32::try_from(topics).unwrap_or(u32::MAX));
    let interval = scaled.clamp(MIN_SYNC_INTERVAL, MAX_SYNC_INTERVAL);
    if is_urgent { interval / 4 } else { interval }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_source_is_compared_less_often() {
        let seconds = [0, 1_000, 40_000].map(|topics| choose_sync_interval(topics, false).as_secs());
        assert_eq!(seconds, [3, 20, 60]);
        assert!(choose_sync_interval(10, true) <= ROUND_INTERVAL);
    }
}
