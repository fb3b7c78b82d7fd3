//! Handles SyncMirror, which makes a mirror's topics, their settings and the ACLs follow the source.
//!
//! The source is not trusted, so its topics and ACLs get the same checks as a user's. One that fails is listed in the
//! reply, and does not affect the others. One command does a bounded amount of work. The mirror's coordinator sends
//! another for as long as something differs.

use std::collections::{BTreeMap, BTreeSet};

use super::acls::{self, MAX_ACLS};
use super::draft::Draft;
use super::metadata_size::max_metadata_bytes;
use super::mirror_guards::link_topic;
use super::mirrors::{record_progress, unknown_mirror};
use super::security::check_capacity;
use super::{CreateTopics, NewPartitions, NewTopic, Rejection, RejectionCode};
use super::{configs, partitions, remote_guards, schema_registry, topics};
use crate::base::ids::{MirrorId, Offset, TopicId};
use crate::base::quote::shorten;
use crate::metadata::acls::{Acl, Effect};
use crate::metadata::configs::{CLEANUP_POLICY, ConfigName, ConfigScope, ConfigValue, METADATA_MAX_BYTES};
use crate::metadata::limits::MAX_PARTITIONS_PER_REQUEST;
use crate::metadata::mirrors::{
    MirrorPhase, MirrorProgress, MirrorRecord, MirrorStop, MirroredTopic, StopReason, is_copied_setting,
};
use crate::metadata::topics::{INTERNAL_TOPICS, Topic};
use crate::metadata::{Image, MetadataRecord};

/// The number of records after which the remaining topics wait for the next command.
const MAX_RECORDS: usize = 10_000;

/// Maximum number of ACLs that one command creates or deletes.
pub(crate) const MAX_ACL_CHANGES: usize = 1_000;

/// Maximum number of failures in a reply, and the length of each one's name and message.
const MAX_FAILURES: usize = 1_000;
const MAX_FAILURE_BYTES: usize = 1_024;

/// Maximum length of a copied value. All of them are numbers or keywords.
const MAX_VALUE_BYTES: usize = 64;

/// A topic is not created without these settings, because the local defaults could delete what the source keeps.
const RETENTION_KEYS: [&str; 5] =
    [CLEANUP_POLICY, "delete.retention.ms", "min.compaction.lag.ms", "retention.bytes", "retention.ms"];

/// A topic as the source describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourceTopic {
    pub name: String,
    pub id: TopicId,
    pub partition_count: u32,
    /// The settings that are in effect at the source. Those that are not copied are ignored.
    pub configs: BTreeMap<String, String>,
}

/// An ACL that the source has gained, or no longer has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AclChange {
    pub acl: Acl,
    pub is_present: bool,
}

impl AclChange {
    /// Returns whether the change takes access away.
    pub(crate) fn restricts(&self) -> bool {
        (self.acl.effect == Effect::Deny) == self.is_present
    }
}

/// Returns the changes that make a mirror's ACLs equal to `listed`, which are all ACLs of its source.
///
/// Those that take access away come first, so that an ALLOW is never in effect without the DENY that restricts it.
/// Among each kind the deletions come first, because they make room.
pub(crate) fn find_acl_changes(image: &Image, mirror: MirrorId, listed: &BTreeSet<Acl>) -> Vec<AclChange> {
    let is_copied = |acl: &Acl| image.mirrors().has_seen(mirror, acl) && image.acls().contains(acl);
    let gone = image.mirrors().acls_of(mirror).filter(|acl| !listed.contains(*acl)).map(|acl| (acl, false));
    let missing = listed.iter().filter(|acl| !is_copied(acl)).map(|acl| (acl, true));
    let mut changes: Vec<AclChange> =
        gone.chain(missing).map(|(acl, is_present)| AclChange { acl: acl.clone(), is_present }).collect();
    changes.sort_by_key(|change| !change.restricts());
    changes
}

/// The state of one command.
struct SyncRound {
    mirror: MirrorId,
    added_partitions: usize,
    failures: Vec<(String, Rejection)>,
}

pub(super) fn sync(
    draft: &mut Draft<'_>,
    id: MirrorId,
    topics: &[SourceTopic],
    acls: &[AclChange],
) -> Result<Vec<(String, Rejection)>, Rejection> {
    let mirror = draft.image().mirrors().get(id).ok_or_else(|| unknown_mirror(id))?;
    if mirror.is_paused || mirror.is_promoted {
        return Ok(Vec::new());
    }
    let mut round = SyncRound { mirror: id, added_partitions: 0, failures: Vec::new() };
    if mirror.spec.copies_acls {
        round.sync_acls(draft, acls);
    }
    for source in topics {
        if draft.records().len() >= MAX_RECORDS {
            break;
        }
        if let Err(rejection) = round.sync_topic(draft, source) {
            round.add_failure(&source.name, &rejection);
        }
    }
    Ok(round.failures)
}

impl SyncRound {
    fn add_failure(&mut self, name: &str, rejection: &Rejection) {
        if self.failures.len() < MAX_FAILURES {
            let rejection = rejection.code.because(shorten(&rejection.message, MAX_FAILURE_BYTES));
            self.failures.push((shorten(name, MAX_FAILURE_BYTES).into_owned(), rejection));
        }
    }

    fn sync_topic(&mut self, draft: &mut Draft<'_>, source: &SourceTopic) -> Result<(), Rejection> {
        let image = draft.image().clone();
        let name = source.name.as_str();
        if INTERNAL_TOPICS.contains(&name) || image.mirrors().was_promoted(self.mirror, name) {
            return Ok(());
        }
        if source.id.0.is_zero() {
            return Err(RejectionCode::UnknownTopicId.because("the source has not given the topic an id"));
        }
        let Some(topic) = image.topics().named(name) else { return self.create_topic(draft, source) };
        let Some(link) = image.mirrors().topic(topic.id).filter(|link| link.mirror == self.mirror) else {
            let reason = format!("this cluster already has a topic {name}, which the mirror has not created");
            return Err(RejectionCode::TopicAlreadyExists.because(reason));
        };
        if link.phase != MirrorPhase::Copying {
            return Ok(());
        }
        if link.source_id != source.id {
            stop_recreated(draft, topic, link);
            return Ok(());
        }
        self.update_settings(draft, topic.id, source);
        self.add_partitions(draft, topic, source)
    }

    /// Creates a topic with its link, so that there is no moment at which clients may write to it.
    fn create_topic(&mut self, draft: &mut Draft<'_>, source: &SourceTopic) -> Result<(), Rejection> {
        let count = source.partition_count as usize;
        if !self.can_add(count)? {
            return Ok(());
        }
        let mut settings = Vec::new();
        let mut invalid = Vec::new();
        for (key, text) in source.configs.iter().filter(|(key, _)| is_copied_setting(key)) {
            match to_setting(draft, TopicId::default(), key, text) {
                Ok(_) => settings.push((key.clone(), text.clone())),
                Err(rejection) if RETENTION_KEYS.contains(&key.as_str()) => return Err(rejection),
                Err(rejection) => invalid.push(rejection),
            }
        }

        // The schema registry's topic needs its own policy. The next command reports it if the source has another.
        let required = draft.image().internal_topic_configs(&source.name).iter().find(|it| it.0 == CLEANUP_POLICY);
        if let Some((key, policy)) = required {
            settings.retain(|(copied, _)| copied != key);
            settings.push(((*key).to_owned(), (*policy).to_owned()));
        }

        let topic = NewTopic {
            name: source.name.clone(),
            partitions: count as i32,
            replication_factor: -1,
            assignments: Vec::new(),
            configs: settings,
        };
        let mirror = self.mirror;
        draft.attempt(|draft| {
            for created in topics::create(draft, &CreateTopics { topics: vec![topic] })? {
                let id = created.outcome?.id;
                link_topic(draft, id, mirror, source.name.as_str().into(), source.id, MirrorPhase::Copying);
            }
            check_room(draft)
        })?;
        self.added_partitions += count;
        invalid.iter().for_each(|rejection| self.add_failure(&source.name, rejection));
        Ok(())
    }

    fn add_partitions(&mut self, draft: &mut Draft<'_>, topic: &Topic, source: &SourceTopic) -> Result<(), Rejection> {
        // A stale broker of the source may report fewer partitions.
        let missing = (source.partition_count as usize).saturating_sub(topic.partition_count());
        if missing == 0 || !self.can_add(missing)? {
            return Ok(());
        }
        let count = source.partition_count as i32;
        draft.attempt(|draft| {
            partitions::expand(draft, &NewPartitions { name: source.name.clone(), count, assignments: None })?;
            check_room(draft)
        })?;
        self.added_partitions += missing;
        Ok(())
    }

    /// Returns whether this command can add `count` more partitions. Fails if no command can.
    fn can_add(&self, count: usize) -> Result<bool, Rejection> {
        if count > MAX_PARTITIONS_PER_REQUEST {
            return Err(RejectionCode::too_many_partitions(count));
        }
        Ok(self.added_partitions + count <= MAX_PARTITIONS_PER_REQUEST)
    }

    /// Makes the copied settings equal to the source's. An invalid one keeps its value. Full metadata does not prevent
    /// this, because the settings are few and short, and a longer retention must not be missed.
    fn update_settings(&mut self, draft: &mut Draft<'_>, topic: TopicId, source: &SourceTopic) {
        let scope = ConfigScope::Topic(topic);
        let current = draft.image().configs().clone();
        let keys = current.entries(&scope).map(|(key, _)| key).chain(source.configs.keys().map(String::as_str));
        let keys: BTreeSet<&str> = keys.filter(|key| is_copied_setting(key)).collect();
        let mut values = BTreeMap::new();
        for key in keys {
            let mut text = source.configs.get(key).map(String::as_str);
            if let Some(policy) = text.filter(|_| key == CLEANUP_POLICY)
                && let Some(substitute) = remote_guards::find_substitute_policy(draft.image(), topic, policy)
            {
                self.add_failure(&source.name, &remote_guards::compaction_refused(&source.name));
                text = Some(substitute);
            }
            if current.value(&scope, key) == text {
                continue;
            }
            let change =
                schema_registry::check_setting(draft.image(), &source.name, key, text).and_then(|()| match text {
                    Some(text) => to_setting(draft, topic, key, text).map(|(name, value)| (name, Some(value))),
                    None => configs::to_name(key).map(|name| (name, None)),
                });
            match change {
                Ok((name, value)) => _ = values.insert(name, value),
                Err(rejection) => self.add_failure(&source.name, &rejection),
            }
        }
        configs::record_values(draft, &scope, values);
    }

    /// Applies changes in the order of [`find_acl_changes`]. No access is granted after a restriction has failed.
    fn sync_acls(&mut self, draft: &mut Draft<'_>, changes: &[AclChange]) {
        let mut lacks_restriction = false;
        for change in changes.iter().take(MAX_ACL_CHANGES) {
            if lacks_restriction && !change.restricts() {
                return;
            }
            if !change.is_present {
                remove_acl(draft, self.mirror, &change.acl);
            } else if let Err(rejection) = add_acl(draft, self.mirror, &change.acl) {
                self.add_failure(&format!("ACL {}", change.acl), &rejection);
                lacks_restriction |= change.restricts();
            }
        }
    }
}

/// Copies an ACL. As for a user, full metadata does not prevent a DENY.
fn add_acl(draft: &mut Draft<'_>, mirror: MirrorId, acl: &Acl) -> Result<(), Rejection> {
    let is_missing = !draft.image().acls().contains(acl);
    check_capacity("ACLs", draft.image().acls().len() + usize::from(is_missing), MAX_ACLS)?;
    if acl.effect == Effect::Allow {
        check_room(draft)?;
    }
    acls::create_one(draft, acl)?;
    if !draft.image().mirrors().has_seen(mirror, acl) {
        draft.record(MetadataRecord::Mirror(MirrorRecord::AclSeen { mirror, acl: acl.clone(), is_present: true }));
    }
    Ok(())
}

/// Deletes an ACL that the source no longer has, unless the source of another mirror still has it.
fn remove_acl(draft: &mut Draft<'_>, mirror: MirrorId, acl: &Acl) {
    if !draft.image().mirrors().has_seen(mirror, acl) {
        return;
    }
    draft.record(MetadataRecord::Mirror(MirrorRecord::AclSeen { mirror, acl: acl.clone(), is_present: false }));
    if draft.image().acls().contains(acl) && draft.image().mirrors().owner_of(acl).is_none() {
        draft.record(MetadataRecord::AclDeleted { acl: acl.clone() });
    }
}

fn stop_recreated(draft: &mut Draft<'_>, topic: &Topic, link: &MirroredTopic) {
    let stop = Some(MirrorStop { reason: StopReason::TopicRecreated, offset: Offset(0) });
    let running = topic.partitions().map(|(index, _)| (index, link.progress(index))).filter(|it| it.1.stop.is_none());
    let stopped = running.map(|(index, progress)| (index, MirrorProgress { stop, ..progress }));
    record_progress(draft, topic.id, stopped.collect());
}

fn to_setting(
    draft: &Draft<'_>,
    topic: TopicId,
    key: &str,
    text: &str,
) -> Result<(ConfigName, ConfigValue), Rejection> {
    if text.len() > MAX_VALUE_BYTES {
        let reason = format!("the value of {key} is longer than {MAX_VALUE_BYTES} bytes");
        return Err(RejectionCode::InvalidConfig.because(reason));
    }
    configs::to_topic_setting(draft, topic, key, text)
}

/// Fails if the metadata has exceeded its bound.
fn check_room(draft: &Draft<'_>) -> Result<(), Rejection> {
    let limit = max_metadata_bytes(draft.image(), draft.env.defaults.max_metadata_bytes);
    if draft.image().size() <= limit {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "the cluster's metadata would exceed its limit of {limit} bytes: raise it with `dohle config set \
         {METADATA_MAX_BYTES}=BYTES`"
    )))
}
