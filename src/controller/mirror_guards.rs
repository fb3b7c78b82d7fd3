//! Keeps the commands for ordinary topics from breaking a mirror, and records the links of mirrored topics.
//!
//! Until it is promoted, a mirrored topic has the name, the partitions and the copied settings of its source. So a
//! source topic has at most one copy that can be read here, and the offsets of its groups have one meaning.

use std::sync::Arc;

use super::draft::Draft;
use super::{Rejection, RejectionCode};
use crate::base::ids::{MirrorId, TopicId};
use crate::metadata::acls::Acl;
use crate::metadata::mirrors::{MirrorPhase, MirrorRecord, is_copied_setting};
use crate::metadata::{Image, MetadataRecord};

/// Fails if only the source may add partitions to the topic.
pub(super) fn check_expansion(image: &Image, topic: TopicId) -> Result<(), Rejection> {
    check_unmirrored(image, topic, "add the partitions at the source")
}

/// Fails if only the source may change this setting of the topic.
pub(super) fn check_setting(image: &Image, topic: TopicId, key: &str) -> Result<(), Rejection> {
    if !is_copied_setting(key) {
        return Ok(());
    }
    check_unmirrored(image, topic, &format!("change {key} at the source"))
}

/// Fails if only the source may delete this ACL. Without a DENY, the copied grants would allow more than they do there.
pub(super) fn check_acl_deletion(image: &Image, acl: &Acl) -> Result<(), Rejection> {
    let Some(mirror) = image.mirrors().owner_of(acl) else { return Ok(()) };
    Err(RejectionCode::PolicyViolation.because(format!(
        "mirror {0} has copied a matching ACL: delete it at the source, override a grant with `dohle acl deny`, or \
         first run `dohle mirror alter {0} --no-acls`",
        mirror.name
    )))
}

/// Fails if a restore would give the name of a mirrored topic to anything but an earlier copy from the same mirror.
pub(super) fn check_replacement(
    image: &Image,
    replaced: TopicId,
    restored: TopicId,
    name: &str,
) -> Result<(), Rejection> {
    let mirror_of = |topic| image.mirrors().topic(topic).map(|link| link.mirror);
    if mirror_of(restored) == mirror_of(replaced) && can_continue(image, restored, name) {
        return Ok(());
    }
    check_unmirrored(image, replaced, "restore under another name with --as")
}

fn check_unmirrored(image: &Image, id: TopicId, advice: &str) -> Result<(), Rejection> {
    let Some((topic, link)) = image.topics().get(id).zip(image.mirrors().unpromoted(id)) else { return Ok(()) };
    let topic = &topic.name;
    let reason = match image.mirrors().get(link.mirror).filter(|_| link.phase != MirrorPhase::Promoting) {
        Some(mirror) => format!(
            "topic {topic} is a copy that mirror {0} maintains: {advice}, or first run `dohle mirror promote {0} \
             {topic}`",
            mirror.name
        ),
        None => format!("topic {topic} is being promoted: try again when that has finished"),
    };
    Err(RejectionCode::PolicyViolation.because(reason))
}

/// Returns whether restoring a deleted copy as `name` would make it writable without a promotion. It would then
/// have the copied group offsets, and no mark shows whether their output is still here.
pub(crate) fn is_promoted_by_restore(image: &Image, topic: TopicId, name: &str) -> bool {
    image.mirrors().topic(topic).is_some_and(|link| match link.phase {
        MirrorPhase::Copying => !can_continue(image, topic, name),
        // The deletion of a mirror moves its deleted copies to this phase.
        MirrorPhase::Promoting => image.mirrors().get(link.mirror).is_none(),
        MirrorPhase::Demoting | MirrorPhase::Promoted => false,
    })
}

/// Returns whether a deleted topic may be mirrored again if it is restored as `name`.
fn can_continue(image: &Image, topic: TopicId, name: &str) -> bool {
    image.mirrors().topic(topic).is_some_and(|link| {
        link.awaits_promotion() && &*link.source_name == name && !image.mirrors().was_promoted(link.mirror, name)
    })
}

/// Takes a topic that was restored as `name` out of its mirror, unless it can continue there. It is then promoted on
/// its own, so that the transactions which were open in the copy end.
pub(super) fn review_restored(draft: &mut Draft<'_>, topic: TopicId, name: &str) {
    let Some(link) = draft.image().mirrors().topic(topic).cloned() else { return };
    let phase = match link.phase {
        MirrorPhase::Promoting | MirrorPhase::Promoted => return,
        _ if can_continue(draft.image(), topic, name) => return,
        MirrorPhase::Demoting => MirrorPhase::Promoted,
        MirrorPhase::Copying => MirrorPhase::Promoting,
    };
    link_topic(draft, topic, MirrorId::default(), link.source_name, link.source_id, phase);
}

/// Starts to turn mirrored topics into ordinary ones. Skips those for which that has already happened.
pub(super) fn end_copying(draft: &mut Draft<'_>, topics: &[TopicId]) {
    let mirrors = draft.image().mirrors().clone();
    let mut copying = Vec::new();
    for &topic in topics {
        let Some(link) = mirrors.topic(topic) else { continue };
        match link.phase {
            MirrorPhase::Copying => copying.push(topic),
            // Nothing has been copied. The open transactions are this cluster's own, so they must not be aborted.
            MirrorPhase::Demoting => {
                let name = Arc::clone(&link.source_name);
                link_topic(draft, topic, link.mirror, name, link.source_id, MirrorPhase::Promoted);
            }
            MirrorPhase::Promoting | MirrorPhase::Promoted => {}
        }
    }
    if !copying.is_empty() {
        let record = MirrorRecord::PhaseChanged { topics: copying, phase: MirrorPhase::Promoting };
        draft.record(MetadataRecord::Mirror(record));
    }
}

/// Gives a topic a new link, which has no progress apart from each partition's `promoted_end`.
pub(super) fn link_topic(
    draft: &mut Draft<'_>,
    topic: TopicId,
    mirror: MirrorId,
    source_name: Arc<str>,
    source_id: TopicId,
    phase: MirrorPhase,
) {
    draft.record(MetadataRecord::Mirror(MirrorRecord::TopicLinked { topic, mirror, source_name, source_id, phase }));
}
