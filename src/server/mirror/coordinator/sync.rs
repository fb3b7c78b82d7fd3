//! Copies a source's topics, partition counts, settings and ACLs through the controller.
//!
//! Any broker of the source can have old metadata. Acting on that could bring back a revoked ACL, restore a short
//! retention, or take a topic for a recreated one. A change is therefore made only if a second broker reports the same.
//! The brokers take turns at being queried first, so one that has fallen behind can delay a change, but not hide it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tracing::info;

use super::plan::{Difference, compare, find_copy, live_topics, look_up, split};
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::broker::Broker;
use crate::client::KafkaCluster;
use crate::controller::{Command, Rejection, Reply, SourceTopic};
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::acls::Acl;
use crate::metadata::mirrors::{Mirror, MirrorPhase};
use crate::metadata::record::RecordOrigin;
use crate::server::mirror::survey::NameMatcher;
use crate::server::mirror::survey::acls::SourceAcls;
use crate::server::mirror::survey::catalog::{Catalog, dial_any, list_brokers, read_acls, read_catalog};
use crate::server::mirror::survey::not_copied::{NAME_IN_USE, NO_AUTHORIZER, NotCopied, make_printable};

/// How long one command may wait for the controller.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason for a change that only one of the two brokers has reported, or that needs another command.
const UNCONFIRMED: &str = "the latest changes have yet to be confirmed by a second source broker, and stored here";

const RECREATED: &str = "it was deleted and created again at the source; delete it here to copy the new one";

/// The differences that remain after a comparison with the source.
#[derive(Default)]
pub(super) struct SyncOutcome {
    /// The names and partition counts of the selected topics at the source.
    pub topics: Vec<(Text, u32)>,
    /// The reason for each topic that is not copied, or whose partitions or settings are outdated.
    pub failed_topics: BTreeMap<String, String>,
    /// Why the ACLs may be outdated.
    pub acl_failure: Option<String>,
    /// The topics with a change that has yet to be confirmed or stored. Another comparison resolves that.
    pub unconfirmed_topics: BTreeSet<String>,
    pub has_unconfirmed_acls: bool,
    /// The settings and ACLs that cannot be copied, and the topics that have gone from the source.
    pub remarks: Vec<NotCopied>,
}

impl SyncOutcome {
    pub(super) fn is_settled(&self) -> bool {
        self.unconfirmed_topics.is_empty() && !self.has_unconfirmed_acls
    }

    /// Lists what is not copied. Restrictions of access come first, and then topics.
    pub(super) fn list_not_copied(&self) -> Vec<NotCopied> {
        let mut items = Vec::from_iter(self.acl_failure.iter().map(|reason| NotCopied::serious("ACLs", reason)));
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
        let acl_reason = self.acl_failure.as_deref().or(self.has_unconfirmed_acls.then_some(UNCONFIRMED));
        let acls = acl_reason.map(|reason| format!("the ACLs are not copied: {reason}"));
        acls.into_iter().chain(topics.map(|(name, reason)| format!("topic {name} is not copied: {reason}"))).collect()
    }
}

/// The report of one broker of the source.
struct Reading {
    broker: NodeId,
    catalog: Catalog,
    /// This is `Ok(None)` if the mirror copies no ACLs, or if the source has no authorizer.
    acls: Result<Option<SourceAcls>, HintedError>,
}

impl Reading {
    fn copied_acls(&self) -> Option<&BTreeSet<Acl>> {
        self.acls.as_ref().ok()?.as_ref().map(|acls| &acls.copied)
    }
}

/// The changes to send to the controller.
#[derive(Default)]
struct Changes {
    topics: Vec<SourceTopic>,
    acls: Option<Vec<Acl>>,
}

/// One comparison of a mirror with its source.
pub(super) struct Comparison<'a> {
    pub broker: &'a Broker,
    pub source: &'a KafkaCluster,
    pub mirror: &'a Mirror,
    pub matcher: &'a NameMatcher,
    /// A counter that chooses the broker to query first.
    pub turn: usize,
    /// Whether to query a second broker even if the first one reports no change.
    pub always_confirms: bool,
}

impl Comparison<'_> {
    /// Reads the source, makes the changes, and returns what remains.
    pub(super) async fn run(&self) -> Result<SyncOutcome, HintedError> {
        let first = self.read(&rotate(list_brokers(self.source).await?, self.turn)).await?;
        let mut outcome = describe(&self.broker.image(), self.mirror, &first);
        let changes = find_changes(&self.broker.image(), self.mirror, &first);
        if changes.topics.is_empty() && changes.acls.is_none() && !self.always_confirms {
            return Ok(outcome);
        }

        // A source with one broker is read twice. That still detects a topic that was recreated between the request
        // for its id and the one for its settings.
        let others: Vec<NodeId> = first.catalog.brokers.iter().copied().filter(|id| *id != first.broker).collect();
        let candidates = if others.is_empty() { vec![first.broker] } else { rotate(others, self.turn) };
        let second = self.read(&candidates).await?;
        if let Err(error) = &second.acls {
            outcome.acl_failure = Some(error.message.clone());
        }
        let confirmed = confirm(changes, find_changes(&self.broker.image(), self.mirror, &second), &mut outcome);
        self.apply(confirmed, &mut outcome).await?;

        // The controller does a bounded amount of work for each command, and does not report what it has left over.
        let remaining = find_changes(&self.broker.image(), self.mirror, &first);
        outcome.has_unconfirmed_acls |= remaining.acls.is_some() && outcome.acl_failure.is_none();
        for topic in remaining.topics {
            if !outcome.failed_topics.contains_key(&topic.name) {
                outcome.unconfirmed_topics.insert(topic.name);
            }
        }
        Ok(outcome)
    }

    async fn read(&self, candidates: &[NodeId]) -> Result<Reading, HintedError> {
        let (broker, connection) = dial_any(self.source, candidates).await?;
        let image = self.broker.image();
        let (mirror, matcher) = (self.mirror.id, self.matcher);

        // A topic that is being copied keeps following the source, even if an altered filter no longer selects it.
        let is_selected = |name: &str| {
            find_copy(&image, mirror, name).is_some()
                || (matcher.matches(name) && !image.mirrors().was_promoted(mirror, name))
        };
        let catalog = read_catalog(&connection, &is_selected).await?;
        check_cluster_id(self.mirror, &catalog.cluster_id)?;
        let acls = if self.mirror.spec.copies_acls { read_acls(&connection).await } else { Ok(None) };
        Ok(Reading { broker, catalog, acls })
    }

    async fn apply(&self, changes: Changes, outcome: &mut SyncOutcome) -> Result<(), HintedError> {
        // The ACLs go first, so that a new topic is protected from the start. They cannot be divided among commands,
        // because the controller deletes those that are missing from the list.
        if let Some(acls) = changes.acls {
            let count = acls.len();
            outcome.acl_failure = match self.submit(Vec::new(), Some(acls)).await {
                Ok(rejected) => rejected.first().map(|(name, error)| format!("{name}: {}", error.message)),
                Err(error) => Some(error.message),
            };
            if outcome.acl_failure.is_none() {
                info!(event = "mirror.acls_updated", mirror = %self.mirror.name, count, "updated the copied ACLs");
            }
        }
        for topics in split(changes.topics) {
            let sent = topics.len();
            let rejected = self.submit(topics, None).await?;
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

    async fn submit(
        &self,
        topics: Vec<SourceTopic>,
        acls: Option<Vec<Acl>>,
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
        let reason = match compare(topic, &look_up(image, mirror.id, &topic.name)) {
            Difference::NameInUse => NAME_IN_USE,
            Difference::Abandoned => RECREATED,
            Difference::None | Difference::Outdated | Difference::Recreated => continue,
        };
        outcome.failed_topics.insert(topic.name.clone(), reason.to_owned());
    }
    match &reading.acls {
        Ok(Some(acls)) => outcome.remarks.extend(acls.not_copied.iter().cloned()),
        Ok(None) if mirror.spec.copies_acls => outcome.remarks.push(NotCopied::note("ACLs", NO_AUTHORIZER)),
        Ok(None) => {}
        Err(error) => outcome.acl_failure = Some(error.message.clone()),
    }
    outcome.remarks.extend(catalog.omitted.list());
    for (_, link) in live_topics(image, mirror.id) {
        let name = &*link.source_name;
        let is_listed = catalog.topics.contains_key(name) || catalog.unreadable.contains_key(name);
        if link.phase == MirrorPhase::Copying && !is_listed {
            let reason = "the source has deleted the topic, or hides it from the mirror's user; the copy stays";
            outcome.remarks.push(NotCopied::note(&format!("the deletion of topic {name}"), reason));
        }
    }
    outcome
}

fn find_changes(image: &Image, mirror: &Mirror, reading: &Reading) -> Changes {
    let needs_command = |topic: &&SourceTopic| compare(topic, &look_up(image, mirror.id, &topic.name)).needs_command();
    let topics = reading.catalog.topics.values().filter(needs_command).cloned().collect();

    // Both lists are in ascending order.
    let acls = reading.copied_acls().filter(|acls| !acls.iter().eq(image.mirrors().acls_of(mirror.id)));
    Changes { topics, acls: acls.map(|acls| acls.iter().cloned().collect()) }
}

/// Returns the changes that both brokers call for, and notes the others in `outcome`.
fn confirm(first: Changes, second: Changes, outcome: &mut SyncOutcome) -> Changes {
    let mut confirmed = Changes::default();
    let mut others: BTreeMap<String, SourceTopic> =
        second.topics.into_iter().map(|topic| (topic.name.clone(), topic)).collect();
    for topic in first.topics {
        if others.remove(&topic.name).as_ref() == Some(&topic) {
            confirmed.topics.push(topic);
        } else {
            outcome.unconfirmed_topics.insert(topic.name);
        }
    }
    outcome.unconfirmed_topics.extend(others.into_keys());
    if first.acls == second.acls {
        confirmed.acls = first.acls;
    } else {
        outcome.has_unconfirmed_acls = true;
    }
    confirmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{TopicId, Uuid};

    fn topic(name: &str, id: u8) -> SourceTopic {
        SourceTopic { name: name.to_owned(), id: TopicId(Uuid([id; 16])), partition_count: 1, configs: BTreeMap::new() }
    }

    #[test]
    fn only_what_two_brokers_report_is_changed() {
        let first = Changes { topics: vec![topic("a", 1), topic("b", 2), topic("c", 3)], acls: Some(Vec::new()) };
        let second = Changes { topics: vec![topic("a", 1), topic("b", 9), topic("d", 4)], acls: None };
        let mut outcome = SyncOutcome::default();
        let confirmed = confirm(first, second, &mut outcome);
        assert_eq!((confirmed.topics, confirmed.acls), (vec![topic("a", 1)], None));
        assert_eq!(Vec::from_iter(&outcome.unconfirmed_topics), ["b", "c", "d"]);
        assert!(outcome.has_unconfirmed_acls);
    }

    #[test]
    fn the_removal_of_the_last_acl_is_copied() {
        let changes = || Changes { topics: Vec::new(), acls: Some(Vec::new()) };
        let mut outcome = SyncOutcome::default();
        assert_eq!(confirm(changes(), changes(), &mut outcome).acls, Some(Vec::new()));
        assert!(outcome.is_settled());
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
        let mut outcome = SyncOutcome { failed_topics, ..SyncOutcome::default() };
        let only_b = BTreeSet::from(["b".to_owned()]);
        assert_eq!(outcome.list_obstacles(&BTreeSet::new()), ["topic a is not copied: no room"]);
        assert!(outcome.list_obstacles(&only_b).is_empty());

        outcome.acl_failure = Some("denied".to_owned());
        assert_eq!(outcome.list_obstacles(&only_b), ["the ACLs are not copied: denied"]);
    }
}
