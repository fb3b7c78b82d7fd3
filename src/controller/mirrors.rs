//! Handles the operator's commands for mirrors, and the progress that the leaders of mirrored partitions report.
//!
//! Each command succeeds again when it is repeated, because the reply to the first one may have been lost.
//! `metadata/mirrors.rs` shows the phases of a topic, and `mirror_sync.rs` follows the source's topics and ACLs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::draft::Draft;
use super::mirror_guards::{end_copying, link_topic};
use super::{Rejection, RejectionCode, deleted_topics, mirror_losses, schema_registry};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MirrorId, NodeId, PartitionIndex, TopicId};
use crate::base::quote::excerpt;
use crate::metadata::acls::Effect;
use crate::metadata::limits::MAX_SECURITY_CHANGES;
use crate::metadata::mirrors::{Mirror, MirrorPhase, MirrorProgress, MirrorRecord, MirrorSpec, MirroredTopic};
use crate::metadata::topics::{INTERNAL_TOPICS, Topic};
use crate::metadata::{Image, MetadataRecord};

/// Maximum number of mirrors. Each has its own tasks on the brokers, and its own connections to every source broker.
pub(super) const MAX_MIRRORS: usize = 32;

/// Maximum length of a mirror's name, which is a label of its metrics.
const MAX_NAME_BYTES: usize = 64;

/// Maximum length of the source's cluster id. Kafka generates 22 characters, but accepts any text.
const MAX_CLUSTER_ID_BYTES: usize = 256;

/// Maximum number of addresses, and of patterns in each list. Every name at the source is matched with each pattern.
const MAX_LIST_ITEMS: usize = 1000;

/// Maximum size of a mirror's addresses, patterns and client properties. It leaves room for inline certificates.
pub(super) const MAX_SPEC_BYTES: usize = 512 * 1024;

/// The progress of one mirrored partition, as its leader reports it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProgressReport {
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    /// The phase in the leader's image. The report is ignored if the topic is in another one.
    pub phase: MirrorPhase,
    pub progress: MirrorProgress,
}

pub(super) fn create(
    draft: &mut Draft<'_>,
    name: &str,
    source_cluster: &str,
    spec: &MirrorSpec,
    is_paused: bool,
) -> Result<(), Rejection> {
    check_name(name)?;
    check_spec(spec)?;
    if spec.client.0.is_none() {
        return Err(RejectionCode::InvalidRequest.because("a new mirror needs its client properties"));
    }
    if source_cluster.len() > MAX_CLUSTER_ID_BYTES {
        let reason = format!("the source's cluster id is longer than {MAX_CLUSTER_ID_BYTES} bytes");
        return Err(RejectionCode::InvalidRequest.because(reason));
    }

    let mirrors = draft.image().mirrors();
    if let Some(existing) = mirrors.named(name) {
        if existing.source_cluster == source_cluster && existing.spec == *spec && !existing.is_promoted {
            return Ok(());
        }
        return Err(RejectionCode::DuplicateResource.because(format!("mirror {name} already exists")));
    }
    if mirrors.iter().count() >= MAX_MIRRORS {
        let reason = format!("the cluster has reached its limit of {MAX_MIRRORS} mirrors");
        return Err(RejectionCode::PolicyViolation.because(reason));
    }

    let id = MirrorId(draft.generate_topic_id().0);
    let source_cluster = source_cluster.to_owned();
    let mirror = Mirror {
        id,
        name: name.into(),
        source_cluster,
        spec: spec.clone(),
        is_paused,
        is_promoted: false,
        is_recovered: false,
        is_unchecked: false,
        revision: 0,
    };
    store(draft, mirror);
    Ok(())
}

/// Replaces a mirror's specification. One without client properties keeps the stored ones.
pub(super) fn alter(draft: &mut Draft<'_>, id: MirrorId, spec: &MirrorSpec, revision: u64) -> Result<(), Rejection> {
    let mirror = find(draft.image(), id)?;
    let mut spec = spec.clone();
    if spec.client.0.is_none() {
        spec.client = mirror.spec.client.clone();
    }
    check_spec(&spec)?;
    if spec != mirror.spec {
        check_revision(&mirror, revision)?;
    }
    store(draft, Mirror { spec, ..mirror });
    Ok(())
}

/// Pauses a mirror. A success proves that it is not promoted, and that no planned promotion in progress will commit.
pub(super) fn pause(draft: &mut Draft<'_>, id: MirrorId) -> Result<(), Rejection> {
    let mirror = find(draft.image(), id)?;
    if mirror.is_promoted {
        let reason = format!("mirror {} has been promoted, so this cluster accepts writes to its topics", mirror.name);
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    store(draft, Mirror { is_paused: true, ..mirror });
    Ok(())
}

pub(super) fn pause_all(draft: &mut Draft<'_>) {
    let mirrors = draft.image().mirrors().clone();
    for mirror in mirrors.iter().filter(|mirror| !mirror.is_promoted) {
        store(draft, Mirror { is_paused: true, is_unchecked: true, ..mirror.clone() });
    }
}

pub(super) fn resume(draft: &mut Draft<'_>, id: MirrorId) -> Result<(), Rejection> {
    let mirror = find(draft.image(), id)?;
    // A promoted mirror copies nothing. It only looks for late writes.
    if !mirror.is_promoted {
        check_not_recovered(&mirror)?;
    }
    if mirror.spec.client.0.is_none() {
        return Err(RejectionCode::PolicyViolation.because(format!(
            "mirror {0} was restored from a backup, which has no credentials for the source: first run `dohle mirror \
             alter {0} --source-config FILE`",
            mirror.name
        )));
    }
    if let Some((topic, _)) = draft.image().mirrored_topics(id).find(|(_, link)| link.phase == MirrorPhase::Demoting) {
        return Err(RejectionCode::PolicyViolation.because(format!(
            "topic {} is still demoted: run `dohle mirror promote {} --reverse` on the other cluster again",
            topic.name, mirror.name
        )));
    }

    let mirrors = draft.image().mirrors().clone();
    for (topic, link) in mirrors.topics_of(id).filter(|(_, link)| link.phase == MirrorPhase::Copying) {
        let stopped = link.reported().filter(|(_, progress)| progress.stop.is_some());
        let cleared = stopped.map(|(index, progress)| (index, MirrorProgress { stop: None, ..progress }));
        record_progress(draft, topic, cleared.collect());
    }

    // A promotion that was checked before a stop must fail, even if that stop is no longer recorded.
    if mirror.is_paused || !draft.image().mirrors().is_same(&mirrors) {
        record_revision(draft, Mirror { is_paused: false, is_unchecked: false, ..mirror });
    }
    Ok(())
}

/// Fails if the source may no longer be the primary. A log does not show which of its records clients have written.
fn check_not_recovered(mirror: &Mirror) -> Result<(), Rejection> {
    if !mirror.is_recovered {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "a recovery may have lost the promotion of mirror {0}, and copying on could delete what clients wrote here: \
         keep the topics with `dohle mirror promote {0} --force --accept-loss`, or run `dohle mirror delete {0} \
         --delete-topics` and create it again",
        mirror.name
    )))
}

pub(super) fn delete(draft: &mut Draft<'_>, id: MirrorId, delete_topics: bool) -> Result<(), Rejection> {
    let image = draft.image().clone();
    let Some(mirror) = image.mirrors().get(id) else { return Ok(()) };
    let name = &mirror.name;
    let mut has_deleted = false;
    for (topic, link) in image.mirrored_topics(id) {
        // A topic in another phase than `Copying` may hold records that the source lacks.
        let advice = match link.phase {
            MirrorPhase::Promoted => continue,
            MirrorPhase::Promoting => "wait until its promotion has finished".to_owned(),
            MirrorPhase::Copying if !delete_topics => {
                format!("run `dohle mirror promote {name}` to keep the copies, or add --delete-topics")
            }
            MirrorPhase::Copying if !image.is_internal_topic(&topic.name) || !has_other_topics(&image, id) => {
                deleted_topics::delete(draft, topic.id, topic.partition_count());
                has_deleted = true;
                continue;
            }
            MirrorPhase::Copying => format!(
                "the remaining topics may use its schema ids, so delete and purge those first, or run `dohle mirror \
                 promote {name} {}`",
                topic.name
            ),
            MirrorPhase::Demoting => {
                format!("it cannot be deleted with the mirror, so run `dohle mirror promote {name} {}`", topic.name)
            }
        };
        let reason = format!("mirror {name} still has the unpromoted topic {}: {advice}", topic.name);
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    if has_deleted {
        deleted_topics::enforce_limits(draft);
    }

    // The remaining links belong to promoted or deleted topics. One that is restored must not wait for this mirror.
    let remaining: Vec<TopicId> = draft.image().mirrors().topics_of(id).map(|(topic, _)| topic).collect();
    end_copying(draft, &remaining);
    draft.record(MetadataRecord::Mirror(MirrorRecord::Deleted { mirror: id }));
    Ok(())
}

/// Returns whether a user's topic exists or can be restored, apart from a mirror's current copies. If none does, the
/// copy of `_schemas` can go with those, and `schema_registry.rs` keeps it for as long as they can be restored.
fn has_other_topics(image: &Image, id: MirrorId) -> bool {
    let is_copy = |link: &MirroredTopic| link.mirror == id && link.phase == MirrorPhase::Copying;
    let mut topics = image.topics().iter().filter(|topic| !image.is_internal_topic(&topic.name));
    let has_restorable = image.restorable().iter().any(|deleted| !image.is_internal_topic(&deleted.topic.name));
    has_restorable || topics.any(|topic| !image.mirrors().topic(topic.id).is_some_and(is_copy))
}

/// Starts the promotion of all `topics` in one entry (M7), or cancels their demotion.
pub(super) fn promote(
    draft: &mut Draft<'_>,
    id: MirrorId,
    topics: &[TopicId],
    is_whole: bool,
    checked_revision: Option<u64>,
    accepts_loss: bool,
) -> Result<(), Rejection> {
    let image = draft.image().clone();
    let mirror = find(&image, id)?;
    if !accepts_loss {
        mirror_losses::check_promotion(&image, &mirror, topics, is_whole)?;
    }
    let chosen: BTreeSet<TopicId> = topics.iter().copied().collect();
    if let Some(revision) = checked_revision {
        check_planned(&image, &mirror, &chosen, is_whole, revision)?;
    }
    for topic in &chosen {
        let (_, link) = find_topic(&image, &mirror, *topic)?;
        if !is_whole && !draft.image().mirrors().was_promoted(id, &link.source_name) {
            let source_name = Arc::clone(&link.source_name);
            draft.record(MetadataRecord::Mirror(MirrorRecord::NamePromoted { mirror: id, source_name }));
        }
    }

    if is_whole {
        // A topic that was created after the caller's checks has not passed them.
        let mut unpromoted = image.mirrored_topics(id).filter(|(_, it)| it.awaits_promotion());
        if let Some((topic, _)) = unpromoted.find(|(topic, _)| !chosen.contains(&topic.id)) {
            let reason = format!("mirror {} has just gained the topic {}: try again", mirror.name, topic.name);
            return Err(RejectionCode::PolicyViolation.because(reason));
        }

        // A pause would now only hide late writes. It stays if no operator has approved the contact with the source.
        // It also stays if a demotion is cancelled: nothing was copied, so all of the source's records would seem late.
        let is_demoting = image.mirrored_topics(id).any(|(_, link)| link.phase == MirrorPhase::Demoting);
        let is_paused = mirror.is_paused && (mirror.is_recovered || mirror.is_unchecked || is_demoting);
        store(draft, Mirror { is_paused, is_promoted: true, ..mirror });
    }
    if schema_registry::needs_id_skip(&image, topics, checked_revision.is_some(), is_whole) {
        schema_registry::skip_ids(draft);
    }
    end_copying(draft, &Vec::from_iter(chosen));
    Ok(())
}

/// Fails unless the check of a planned promotion still applies. A repetition that has nothing left to do passes.
fn check_planned(
    image: &Image,
    mirror: &Mirror,
    chosen: &BTreeSet<TopicId>,
    is_whole: bool,
    revision: u64,
) -> Result<(), Rejection> {
    let mut is_repeated = !is_whole || mirror.is_promoted;
    for topic in chosen {
        let (topic, link) = find_topic(image, mirror, *topic)?;
        let obstacle = match link.phase {
            MirrorPhase::Promoting | MirrorPhase::Promoted => continue,
            MirrorPhase::Demoting => "is demoted",
            MirrorPhase::Copying if mirror.is_paused => "is paused",
            MirrorPhase::Copying if link.reported().any(|(_, progress)| progress.stop.is_some()) => "has stopped",
            MirrorPhase::Copying => {
                is_repeated = false;
                continue;
            }
        };
        let reason = format!("mirror {} was not promoted, because its copy of {} {obstacle}", mirror.name, topic.name);
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    if is_repeated { Ok(()) } else { check_revision(mirror, revision) }
}

fn check_revision(mirror: &Mirror, revision: u64) -> Result<(), Rejection> {
    if mirror.revision == revision {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "mirror {} was changed while this command ran, so the command had no effect: check `dohle mirror status`",
        mirror.name
    )))
}

pub(super) fn demote(draft: &mut Draft<'_>, id: MirrorId, topics: &[(TopicId, TopicId)]) -> Result<(), Rejection> {
    let mirror = find(draft.image(), id)?;
    check_not_recovered(&mirror)?;
    if !mirror.is_paused || mirror.is_promoted {
        let reason = format!("mirror {} must be paused, and not promoted", mirror.name);
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    for &(topic, source_id) in topics {
        let image = draft.image();
        let name = Arc::clone(&image.topics().get(topic).ok_or_else(|| unknown_topic(topic))?.name);
        let obstacle = match image.mirrors().unpromoted(topic) {
            _ if INTERNAL_TOPICS.contains(&&*name) => "it is internal",
            _ if image.mirrors().was_promoted(id, &name) => "this mirror has promoted it before",
            Some(link) if link.mirror == id && link.source_id == source_id => continue,
            Some(_) => "it is already a copy of another topic",
            None => {
                link_topic(draft, topic, id, name, source_id, MirrorPhase::Demoting);
                continue;
            }
        };
        let reason = format!("topic {name} cannot join mirror {}, because {obstacle}", mirror.name);
        return Err(RejectionCode::PolicyViolation.because(reason));
    }
    hand_over_grants(draft, &mirror)
}

/// Counts this cluster's ALLOW ACLs as the source's, which copies them before it is promoted. One that is revoked there
/// before the mirror first reads them would otherwise stay here, and return to the source with the next reversal.
fn hand_over_grants(draft: &mut Draft<'_>, mirror: &Mirror) -> Result<(), Rejection> {
    if !mirror.spec.copies_acls {
        return Ok(());
    }
    let id = mirror.id;
    let image = draft.image().clone();
    let unseen = image.acls().iter().filter(|acl| acl.effect == Effect::Allow && !image.mirrors().has_seen(id, acl));
    let unseen: Vec<_> = unseen.collect();
    if unseen.len() > MAX_SECURITY_CHANGES {
        return Err(RejectionCode::PolicyViolation.because(format!(
            "a reversal cannot keep track of more than {MAX_SECURITY_CHANGES} ALLOW ACLs: run `dohle mirror alter {} \
             --no-acls` on the old primary, repeat the command, and keep the ACLs of both clusters equal yourself",
            mirror.name
        )));
    }
    for acl in unseen {
        draft.record(MetadataRecord::Mirror(MirrorRecord::AclSeen { mirror: id, acl: acl.clone(), is_present: true }));
    }
    Ok(())
}

pub(super) fn follow(draft: &mut Draft<'_>, id: MirrorId, topics: &[TopicId]) -> Result<(), Rejection> {
    let image = draft.image().clone();
    let mirror = find(&image, id)?;
    check_not_recovered(&mirror)?;
    for topic in topics {
        let (topic, link) = find_topic(&image, &mirror, *topic)?;
        let is_drained = topic.partitions().all(|(index, _)| link.progress(index).final_end.is_some());
        let obstacle = match link.phase {
            MirrorPhase::Copying => continue,
            MirrorPhase::Demoting if is_drained => {
                link_topic(draft, topic.id, id, Arc::clone(&link.source_name), link.source_id, MirrorPhase::Copying);
                continue;
            }
            MirrorPhase::Demoting => "some of its partitions still wait for their last writes",
            MirrorPhase::Promoting | MirrorPhase::Promoted => "it has been promoted",
        };
        let reason = format!("topic {} cannot start to copy its source, because {obstacle}", topic.name);
        return Err(RejectionCode::PolicyViolation.because(reason));
    }

    // The source has also copied the grants since the demotion. A late repetition must not hand over newer ones.
    if draft.image().mirrors().is_same(image.mirrors()) { Ok(()) } else { hand_over_grants(draft, &mirror) }
}

/// Stores the reports that come from current leaders (M3), and completes the promotion of topics.
pub(super) fn report_progress(draft: &mut Draft<'_>, node: NodeId, reports: &[ProgressReport]) {
    let image = draft.image().clone();
    let mut changed: BTreeMap<TopicId, BTreeMap<PartitionIndex, MirrorProgress>> = BTreeMap::new();
    for report in reports {
        let partition = image.topics().get(report.topic).and_then(|topic| topic.partition(report.index));
        let Some((partition, link)) = partition.zip(image.mirrors().topic(report.topic)) else { continue };
        let is_leader = partition.state.leader == Some(node) && partition.state.leader_epoch == report.leader_epoch;
        if is_leader && link.phase == report.phase {
            let progress =
                changed.entry(report.topic).or_default().entry(report.index).or_insert(link.progress(report.index));
            *progress = merge(link.phase, *progress, report.progress, draft.env.now);
        }
    }

    for (topic, mut partitions) in changed {
        let Some(link) = image.mirrors().topic(topic) else { continue };
        partitions.retain(|index, progress| link.progress(*index) != *progress);
        let has_promoted = partitions.values().any(|progress| progress.is_promoted);
        record_progress(draft, topic, Vec::from_iter(partitions));
        if has_promoted && is_fully_promoted(draft.image(), topic) {
            let record = MirrorRecord::PhaseChanged { topics: vec![topic], phase: MirrorPhase::Promoted };
            draft.record(MetadataRecord::Mirror(record));
        }
    }
}

/// Combines the stored progress with a report. Nothing moves back, because the report may be a late duplicate.
fn merge(phase: MirrorPhase, stored: MirrorProgress, reported: MirrorProgress, now: WallMillis) -> MirrorProgress {
    // A copy records `complete_at` when it begins, and may skip to the source's start before that.
    let has_lost_records = reported.skipped_to > stored.skipped_to && stored.complete_at.is_some();
    match phase {
        MirrorPhase::Demoting => MirrorProgress { final_end: stored.final_end.max(reported.final_end), ..stored },
        MirrorPhase::Copying => MirrorProgress {
            source_epoch: stored.source_epoch.max(reported.source_epoch),
            skipped_to: stored.skipped_to.max(reported.skipped_to),
            lost_at: if has_lost_records { Some(now) } else { stored.lost_at },
            complete_at: stored.complete_at.max(reported.complete_at),
            stop: stored.stop.or(reported.stop),
            ..stored
        },
        MirrorPhase::Promoting if !stored.is_promoted => {
            // The first end stays. A later leader's log may already contain the markers of the promotion.
            let final_end = stored.final_end.or(reported.final_end);
            let is_promoted = reported.is_promoted && final_end.is_some();
            let promoted_end = if is_promoted { reported.promoted_end } else { stored.promoted_end };
            let stop = stored.stop.filter(|_| !is_promoted);
            MirrorProgress { final_end, is_promoted, promoted_end, stop, ..stored }
        }
        MirrorPhase::Promoting | MirrorPhase::Promoted => stored,
    }
}

fn is_fully_promoted(image: &Image, topic: TopicId) -> bool {
    let Some((topic, link)) = image.topics().get(topic).zip(image.mirrors().topic(topic)) else { return false };
    topic.partitions().all(|(index, _)| link.progress(index).is_promoted)
}

pub(super) fn record_progress(
    draft: &mut Draft<'_>,
    topic: TopicId,
    partitions: Vec<(PartitionIndex, MirrorProgress)>,
) {
    if !partitions.is_empty() {
        draft.record(MetadataRecord::Mirror(MirrorRecord::ProgressChanged { topic, partitions }));
    }
}

/// Records a mirror unless it is unchanged.
fn store(draft: &mut Draft<'_>, mirror: Mirror) {
    if draft.image().mirrors().get(mirror.id) != Some(&mirror) {
        record_revision(draft, mirror);
    }
}

fn record_revision(draft: &mut Draft<'_>, mirror: Mirror) {
    let next = Mirror { revision: mirror.revision + 1, ..mirror };
    draft.record(MetadataRecord::Mirror(MirrorRecord::Set(Arc::new(next))));
}

fn find(image: &Image, id: MirrorId) -> Result<Mirror, Rejection> {
    image.mirrors().get(id).cloned().ok_or_else(|| unknown_mirror(id))
}

/// Looks up a topic that belongs to `mirror`, and has not been deleted.
fn find_topic<'a>(image: &'a Image, mirror: &Mirror, id: TopicId) -> Result<(&'a Topic, &'a MirroredTopic), Rejection> {
    let topic = image.topics().get(id).ok_or_else(|| unknown_topic(id))?;
    match image.mirrors().topic(id) {
        Some(link) if link.mirror == mirror.id => Ok((topic, link)),
        _ => {
            let reason = format!("topic {} does not belong to mirror {}", topic.name, mirror.name);
            Err(RejectionCode::InvalidRequest.because(reason))
        }
    }
}

pub(super) fn unknown_mirror(id: MirrorId) -> Rejection {
    RejectionCode::ResourceNotFound.because(format!("there is no mirror with id {id}"))
}

fn unknown_topic(id: TopicId) -> Rejection {
    RejectionCode::UnknownTopicId.because(format!("there is no topic with id {id}"))
}

fn check_name(name: &str) -> Result<(), Rejection> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(RejectionCode::InvalidRequest.because(format!(
        "'{}' cannot be the name of a mirror: use up to {MAX_NAME_BYTES} letters, digits, '.', '_' and '-', and start \
         with a letter or a digit",
        excerpt(name)
    )))
}

/// Checks the bounds of a specification. An error never quotes it, because any part may hold a misplaced password.
fn check_spec(spec: &MirrorSpec) -> Result<(), Rejection> {
    let is_address = |text: &String| !text.is_empty() && text.bytes().all(|it| it.is_ascii_graphic() && it != b'@');
    let reason = if spec.bootstrap.is_empty() || !spec.bootstrap.iter().all(is_address) {
        "a mirror needs the addresses of its source in the form HOST:PORT".to_owned()
    } else if spec.lists().iter().any(|list| list.len() > MAX_LIST_ITEMS) {
        format!("a mirror can have at most {MAX_LIST_ITEMS} addresses, and as many patterns of each kind")
    } else if spec.public_bytes() + spec.client.bytes() > MAX_SPEC_BYTES {
        format!("a mirror's addresses, patterns and client properties can have at most {MAX_SPEC_BYTES} bytes")
    } else {
        return Ok(());
    };
    Err(RejectionCode::InvalidRequest.because(reason))
}
