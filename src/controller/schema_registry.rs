//! Tracks which brokers serve the built-in schema registry, and protects its topic, `_schemas`.
//!
//! While the registry is enabled, the topic always overrides the `PINNED_KEYS`, so no cluster-wide default applies to
//! them. While the registry is off, the topic is an ordinary one.
//!
//! A registry that has lost its topic assigns the same ids again. A deleted `_schemas` is therefore restored before,
//! and purged after, the deleted topics whose records may have its ids.
//!
//! Copied records can also have ids whose schemas were never copied. When a copy ends without proof that none has, the
//! registry is ordered to continue far above its highest id.

use std::collections::BTreeSet;

use super::draft::Draft;
use super::{Rejection, RejectionCode, configs};
use crate::base::ids::{BrokerEpoch, NodeId, TopicId};
use crate::config::internal_topics::SCHEMAS;
use crate::metadata::configs::{CLEANUP_POLICY, ConfigScope, DURABILITY, UNCLEAN_LEADER_ELECTION};
use crate::metadata::deleted::RestorableTopic;
use crate::metadata::mirrors::MirrorPhase;
use crate::metadata::{Image, MetadataRecord};

/// The settings that must keep their values in `SCHEMAS`. With other values, retention, a power failure or an election
/// could remove an acknowledged schema, whose id would then be given to another one.
const PINNED_KEYS: [&str; 3] = [CLEANUP_POLICY, DURABILITY, UNCLEAN_LEADER_ELECTION];

/// Records whether a broker serves the schema registry.
pub(super) fn report(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    is_enabled: bool,
) -> Result<(), Rejection> {
    if draft.node(node, epoch)?.has_schema_registry != is_enabled {
        draft.record(MetadataRecord::NodeSchemaRegistry { node, is_enabled });
        configure_topic(draft);
    }
    Ok(())
}

/// Gives the registry's settings to a `_schemas` topic that was created without them, for example by an external
/// registry. The topic keeps its own overrides, except for the pinned ones. Does nothing while the registry is off.
pub(super) fn configure_topic(draft: &mut Draft<'_>) {
    let image = draft.image();
    let Some(topic) = image.topics().named(SCHEMAS.name).filter(|_| image.has_schema_registry()) else { return };
    let scope = ConfigScope::Topic(topic.id);
    let is_needed = |key: &str| PINNED_KEYS.contains(&key) || image.configs().value(&scope, key).is_none();
    let needed = SCHEMAS.configs.iter().filter(|(key, _)| is_needed(key));
    let values = needed.map(|(key, value)| ((*key).into(), Some((*value).into()))).collect();
    configs::record_values(draft, &scope, values);
}

/// Fails if the new topic is the registry's, and is not a compacted topic with one partition and the pinned settings.
/// Also fails while an earlier topic can be restored, because the new one would assign the same ids again.
pub(super) fn check_new_topic(
    image: &Image,
    topic: &str,
    partitions: usize,
    overrides: &[(String, String)],
) -> Result<(), Rejection> {
    if !image.is_schema_registry_topic(topic) {
        return Ok(());
    }
    if image.restorable().named(topic).next().is_some() {
        return Err(RejectionCode::PolicyViolation.because(format!(
            "a deleted topic {topic} can still be restored, and a new one would reuse its schema ids: first restore it \
             with `dohle topic restore {topic}` or erase it with `dohle topic purge {topic}`"
        )));
    }
    if partitions != 1 {
        let reason = format!("topic {topic} must have one partition while the schema registry is enabled");
        return Err(RejectionCode::InvalidPartitions.because(reason));
    }
    if !overrides.iter().any(|(key, _)| key == CLEANUP_POLICY) {
        return check_setting(image, topic, CLEANUP_POLICY, None);
    }
    overrides.iter().try_for_each(|(key, value)| check_setting(image, topic, key, Some(value)))
}

/// Fails if a deleted topic may need a deleted `_schemas`, which could be purged once that topic is back.
pub(super) fn check_restore(image: &Image, topic: &RestorableTopic) -> Result<(), Rejection> {
    if !image.restorable().named(SCHEMAS.name).any(|schemas| may_need(image, topic, schemas)) {
        return Ok(());
    }
    Err(RejectionCode::PolicyViolation.because(format!(
        "topic {0} may use the schema ids of the deleted topic {1}: first run `dohle topic restore {1}`",
        topic.topic.name, SCHEMAS.name
    )))
}

/// Returns a deleted topic that may need the schemas in the deleted topic `id`, and is not `purged` with it.
pub(super) fn find_dependent<'a>(
    image: &'a Image,
    id: TopicId,
    purged: &BTreeSet<TopicId>,
) -> Option<&'a RestorableTopic> {
    let schemas = image.restorable().get(id).filter(|it| &*it.topic.name == SCHEMAS.name)?;
    image.restorable().iter().find(|it| !purged.contains(&it.topic.id) && may_need(image, it, schemas))
}

/// Returns whether the records of `topic` may have ids that the registry would assign again without `schemas`.
fn may_need(image: &Image, topic: &RestorableTopic, schemas: &RestorableTopic) -> bool {
    let lacks_topic = image.has_schema_registry() && image.topics().named(SCHEMAS.name).is_none();
    lacks_topic && !image.is_internal_topic(&topic.topic.name) && topic.deletion.sequence <= schemas.deletion.sequence
}

/// Returns whether promoting `topics` lets the registry assign ids that the source may have used in copied records.
pub(crate) fn needs_id_skip(image: &Image, topics: &[TopicId], is_planned: bool, is_whole: bool) -> bool {
    let is_copy = |id: &TopicId| image.mirrors().topic(*id).is_some_and(|link| link.phase == MirrorPhase::Copying);
    match image.topics().named(SCHEMAS.name) {
        // While other topics are still copied, the source's new ids keep arriving in their records.
        Some(schemas) => topics.contains(&schemas.id) && is_copy(&schemas.id) && !(is_planned && is_whole),
        // The source may have a `_schemas` whose copy has yet to be created, or was deleted.
        None => !is_planned && topics.iter().any(is_copy),
    }
}

/// Skips ids if a restored copy has left its mirror, which is like a forced promotion.
pub(super) fn review_restored(draft: &mut Draft<'_>, topic: TopicId) {
    let image = draft.image();
    let has_left = image.mirrors().topic(topic).is_some_and(|link| link.phase == MirrorPhase::Promoting);
    if has_left && image.topics().named(SCHEMAS.name).is_none_or(|schemas| schemas.id == topic) {
        skip_ids(draft);
    }
}

/// Orders the registry to skip ids before its next change, even if it is only enabled later.
pub(super) fn skip_ids(draft: &mut Draft<'_>) {
    let random = u128::from_be_bytes(draft.generate_topic_id().0.0);
    draft.record(MetadataRecord::SchemaIdsSkipped { token: random as u64 });
}

/// Like `skip_ids`, for a command that may be repeated.
pub(super) fn skip_ids_once(draft: &mut Draft<'_>, token: u64) {
    if draft.image().cluster().schema_id_skip != Some(token) {
        draft.record(MetadataRecord::SchemaIdsSkipped { token });
    }
}

/// Fails if the topic is the registry's, and a pinned setting would get another value or lose its override.
pub(super) fn check_setting(image: &Image, topic: &str, key: &str, value: Option<&str>) -> Result<(), Rejection> {
    let is_pinned = image.is_schema_registry_topic(topic) && PINNED_KEYS.contains(&key);
    match SCHEMAS.configs.iter().find(|(name, _)| is_pinned && *name == key) {
        Some((_, required)) if value.map(str::trim) != Some(*required) => {
            let reason = format!("topic {topic} must have {key}={required} while the schema registry is enabled");
            Err(RejectionCode::InvalidConfig.because(reason))
        }
        _ => Ok(()),
    }
}
