//! Copies a source's topics, partition counts and settings through the controller. `acls.rs` copies its ACLs.
//!
//! Any broker of the source can have old metadata. Acting on that could bring back a revoked ACL, restore a short
//! retention, or take a topic for a recreated one. A change is therefore made only if a second broker reports the same.
//! The brokers take turns at being queried first, so one that has fallen behind can delay a change, but not hide it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::info;

use super::plan::{Difference, compare, find_copy, look_up, split};
use crate::base::error::HintedError;
use crate::base::ids::{NodeId, TopicId};
use crate::broker::Broker;
use crate::client::KafkaCluster;
use crate::controller::{AclChange, Command, Rejection, Reply, SourceTopic};
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::Mirror;
use crate::metadata::record::RecordOrigin;
use crate::server::mirror::survey::NameMatcher;
use crate::server::mirror::survey::catalog::{Catalog, dial_any, list_brokers, read_catalog};
use crate::server::mirror::survey::not_copied::{NAME_IN_USE, NotCopied, make_printable};

/// How long one command may wait for the controller.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason for a change that only one of the two brokers has reported, or that needs another command.
pub(super) const UNCONFIRMED: &str =
    "the latest changes have yet to be confirmed by a second source broker, and stored here";

const RECREATED: &str = "it was deleted and created again at the source; delete it here to copy the new one";

/// The differences that remain after a comparison with the source.
#[derive(Default)]
pub(super) struct SyncOutcome {
    /// The names and partition counts of the selected topics at the source.
    pub topics: Vec<(Text, u32)>,
    /// The source's ids of the same topics, by name.
    pub source_ids: BTreeMap<String, TopicId>,
    /// The reason for each topic that is not copied, or whose partitions or settings are outdated.
    pub failed_topics: BTreeMap<String, String>,
    /// The topics with a change that has yet to be confirmed or stored. Another comparison resolves that.
    pub unconfirmed_topics: BTreeSet<String>,
    /// The settings that cannot be copied.
    pub remarks: Vec<NotCopied>,
}

impl SyncOutcome {
    pub(super) fn is_settled(&self) -> bool {
        self.unconfirmed_topics.is_empty()
    }

    /// Lists the source's ids of the topics that should have a copy here, whether or not it has been created yet.
    pub(super) fn list_expected(&self) -> Vec<TopicId> {
        let expected = self.source_ids.iter().filter(|(name, _)| !self.failed_topics.contains_key(*name));
        expected.map(|(_, id)| *id).collect()
    }

    /// Lists what is not copied. Restrictions of access come first, and then topics.
    pub(super) fn list_not_copied(&self, acl_remarks: &[NotCopied]) -> Vec<NotCopied> {
        let mut items = acl_remarks.to_vec();
        items.extend(self.remarks.iter().cloned());
        items.extend(self.failed_topics.iter().map(|(name, reason)| NotCopied::topic(name, reason)));
        items.sort_by_key(|item| !item.is_serious);
        items
    }

    /// Lists what prevents a planned promotion of the topics `names`, or of the whole mirror if there are none.
    pub(super) fn list_obstacles(&self, names: &BTreeSet<String>) -> Vec<String> {
        let failed = self.failed_topics.iter().map(|(name, reason)| (name, reason.as_str()));
        let unconfirmed = self.unconfirmed_topics.iter().map(|name| (name, UNCONFIRMED));
        let topics = failed.chain(unconfirmed).filter(|(name, _)| names.is_empty() || names.contains(*name));
        topics.map(|(name, reason)| format!("topic {name} is not copied: {reason}")).collect()
    }
}

/// The report of one broker of the source.
struct Reading {
    broker: NodeId,
    catalog: Catalog,
}

/// One comparison of a mirror with its source.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub broker: &'a Broker,
    pub source: &'a KafkaCluster,
    pub mirror: &'a Mirror,
    /// A counter that chooses the broker to query first.
    pub turn: usize,
    /// Whether to query a second broker even if the first one reports no change.
    pub always_confirms: bool,
}

impl Comparison<'_> {
    /// Reads the source's topics, makes the changes, and returns what remains.
    pub(super) async fn run(&self, matcher: &NameMatcher) -> Result<SyncOutcome, HintedError> {
        let first = self.read(&self.first_candidates().await?, matcher).await?;
        let mut outcome = describe(&self.broker.image(), self.mirror, &first);
        let changes = find_changes(&self.broker.image(), self.mirror, &first);
        if changes.is_empty() && !self.always_confirms {
            return Ok(outcome);
        }

        let second = self.read(&self.second_candidates(first.broker, &first.catalog.brokers), matcher).await?;
        let mut confirmed = confirm(changes, find_changes(&self.broker.image(), self.mirror, &second), &mut outcome);

        // A copied grant may cover a new topic, so the topic waits for ACLs that are at least as new as itself. A
        // failure is reported by the next comparison of the ACLs.
        let is_new = |topic: &SourceTopic| self.broker.image().topics().named(&topic.name).is_none();
        if confirmed.iter().any(is_new) {
            let thorough = Self { always_confirms: true, ..*self };
            if !Box::pin(thorough.follow_acls()).await.is_ok_and(|acls| !acls.is_outdated) {
                confirmed.retain(|topic| !is_new(topic));
            }
        }
        self.apply(confirmed, &mut outcome).await?;

        // The controller does a bounded amount of work for each command, and does not report what it has left over.
        for topic in find_changes(&self.broker.image(), self.mirror, &first) {
            if !outcome.failed_topics.contains_key(&topic.name) {
                outcome.unconfirmed_topics.insert(topic.name);
            }
        }
        Ok(outcome)
    }

    pub(super) async fn first_candidates(&self) -> Result<Vec<NodeId>, HintedError> {
        Ok(rotate(list_brokers(self.source).await?, self.turn))
    }

    /// Returns the brokers that can confirm what `first` has reported. A source with one broker is read twice. That
    /// still detects a topic that was recreated between the request for its id and the one for its settings.
    pub(super) fn second_candidates(&self, first: NodeId, brokers: &[NodeId]) -> Vec<NodeId> {
        let others: Vec<NodeId> = brokers.iter().copied().filter(|id| *id != first).collect();
        if others.is_empty() { vec![first] } else { rotate(others, self.turn) }
    }

    async fn read(&self, candidates: &[NodeId], matcher: &NameMatcher) -> Result<Reading, HintedError> {
        let (broker, connection) = dial_any(self.source, candidates).await?;
        let image = self.broker.image();
        let mirror = self.mirror.id;

        // A topic that is being copied keeps following the source, even if an altered filter no longer selects it.
        let is_selected = |name: &str| {
            find_copy(&image, mirror, name).is_some()
                || (matcher.matches(name) && !image.mirrors().was_promoted(mirror, name))
        };
        let catalog = read_catalog(&connection, &is_selected).await?;
        check_cluster_id(self.mirror, &catalog.cluster_id)?;
        Ok(Reading { broker, catalog })
    }

    async fn apply(&self, changes: Vec<SourceTopic>, outcome: &mut SyncOutcome) -> Result<(), HintedError> {
        for topics in split(changes) {
            let sent = topics.len();
            let rejected = self.submit(topics, Vec::new()).await?;
            let count = sent.saturating_sub(rejected.len());
            if count > 0 {
                info!(
                    event = "mirror.topics_updated",
                    mirror = %self.mirror.name,
                    count,
                    "created or updated topics to match the source"
                );
            }
            for (name, rejection) in rejected {
                outcome.failed_topics.insert(name, make_printable(&rejection.message));
            }
        }
        Ok(())
    }

    pub(super) async fn submit(
        &self,
        topics: Vec<SourceTopic>,
        acls: Vec<AclChange>,
    ) -> Result<Vec<(String, Rejection)>, HintedError> {
        let command = Command::SyncMirror { mirror: self.mirror.id, topics, acls };
        let origin = RecordOrigin {
            principal: "broker".to_owned(),
            api: "SyncMirror".to_owned(),
            reason: format!("mirror {} followed its source", self.mirror.name),
            ..RecordOrigin::default()
        };
        match Box::pin(self.broker.submit(&command, &origin, COMMAND_TIMEOUT)).await {
            Ok(Reply::MirrorSynced(rejected)) => Ok(rejected),
            Ok(_) => Err(HintedError::new("the controller sent an unexpected reply")),
            Err(error) => Err(HintedError::new(format!("failed to store the source's changes: {error}"))),
        }
    }
}

/// Fails if the mirror's addresses now lead to another cluster than the one for which it was created.
pub(super) fn check_cluster_id(mirror: &Mirror, found: &str) -> Result<(), HintedError> {
    if found == mirror.source_cluster {
        return Ok(());
    }
    let error = HintedError::new(format!("the source is cluster {found}, but was {}", mirror.source_cluster));
    Err(error.with_hint(format!("correct the address with `dohle mirror alter {} --from HOST:PORT`", mirror.name)))
}

fn rotate(mut brokers: Vec<NodeId>, turn: usize) -> Vec<NodeId> {
    brokers.sort();
    let first = turn % brokers.len().max(1);
    brokers.rotate_left(first);
    brokers
}

/// Lists the problems that no command can solve.
fn describe(image: &Image, mirror: &Mirror, reading: &Reading) -> SyncOutcome {
    let catalog = &reading.catalog;
    let mut outcome = SyncOutcome { failed_topics: catalog.unreadable.clone(), ..SyncOutcome::default() };
    for topic in catalog.topics.values() {
        outcome.topics.push((Text::from(topic.name.as_str()), topic.partition_count));
        outcome.source_ids.insert(topic.name.clone(), topic.id);
        let reason = match compare(topic, &look_up(image, mirror.id, &topic.name)) {
            Difference::NameInUse => NAME_IN_USE,
            Difference::Abandoned => RECREATED,
            Difference::None | Difference::Outdated | Difference::Recreated => continue,
        };
        outcome.failed_topics.insert(topic.name.clone(), reason.to_owned());
    }
    outcome.remarks.extend(catalog.omitted.list());
    outcome
}

fn find_changes(image: &Image, mirror: &Mirror, reading: &Reading) -> Vec<SourceTopic> {
    let needs_command = |topic: &&SourceTopic| compare(topic, &look_up(image, mirror.id, &topic.name)).needs_command();
    reading.catalog.topics.values().filter(needs_command).cloned().collect()
}

/// Returns the changes that both brokers call for, and notes the others in `outcome`.
fn confirm(first: Vec<SourceTopic>, second: Vec<SourceTopic>, outcome: &mut SyncOutcome) -> Vec<SourceTopic> {
    let mut confirmed = Vec::new();
    let mut others: BTreeMap<String, SourceTopic> =
        second.into_iter().map(|topic| (topic.name.clone(), topic)).collect();
    for topic in first {
        if others.remove(&topic.name).as_ref() == Some(&topic) {
            confirmed.push(topic);
        } else {
            outcome.unconfirmed_topics.insert(topic.name);
        }
    }
    outcome.unconfirmed_topics.extend(others.into_keys());
    confirmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    fn topic(name: &str, id: u8) -> SourceTopic {
        SourceTopic { name: name.to_owned(), id: TopicId(Uuid([id; 16])), partition_count: 1, configs: BTreeMap::new() }
    }

    #[test]
    fn only_what_two_brokers_report_is_changed() {
        let first = vec![topic("a", 1), topic("b", 2), topic("c", 3)];
        let second = vec![topic("a", 1), topic("b", 9), topic("d", 4)];
        let mut outcome = SyncOutcome::default();
        assert_eq!(confirm(first, second, &mut outcome), [topic("a", 1)]);
        assert_eq!(Vec::from_iter(&outcome.unconfirmed_topics), ["b", "c", "d"]);
    }

    #[test]
    fn every_broker_is_queried_first_in_turn() {
        let firsts = [0, 1, 2, 3].map(|turn| rotate(vec![NodeId(3), NodeId(1), NodeId(2)], turn)[0].0);
        assert_eq!(firsts, [1, 2, 3, 1]);
        assert!(rotate(Vec::new(), 5).is_empty());
    }

    #[test]
    fn a_topic_that_is_not_copied_blocks_the_whole_mirror_but_no_other_topic() {
        let failed_topics = BTreeMap::from([("a".to_owned(), "no room".to_owned())]);
        let outcome = SyncOutcome { failed_topics, ..SyncOutcome::default() };
        let only_b = BTreeSet::from(["b".to_owned()]);
        assert_eq!(outcome.list_obstacles(&BTreeSet::new()), ["topic a is not copied: no room"]);
        assert!(outcome.list_obstacles(&only_b).is_empty());
    }
}
