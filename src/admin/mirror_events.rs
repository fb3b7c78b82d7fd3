//! Converts the differences between the mirrors of two metadata images into admin API events.
//!
//! No event depends on the client properties. Routine progress gets no event.

use crate::base::ids::TopicId;
use crate::grpc::admin::MirrorChanged;
use crate::grpc::admin::event::Kind;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorProgress, MirroredTopic};

pub(super) fn between<'a>(old: &'a Image, new: &'a Image) -> impl Iterator<Item = Kind> + Send + 'a {
    let mut events = Vec::new();
    for after in new.mirrors().iter() {
        match old.mirrors().get(after.id) {
            Some(before) => events.extend(mirror_events(before, after)),
            None => events.push(event(&after.name, "created", after.spec.bootstrap.join(","))),
        }
    }
    let deleted = old.mirrors().iter().filter(|before| new.mirrors().get(before.id).is_none());
    events.extend(deleted.map(|before| event(&before.name, "deleted", String::new())));
    let topics = new.mirrors().changed_topics(old.mirrors()).into_iter();
    events.into_iter().chain(topics.flat_map(move |topic| topic_events(old, new, topic))).map(Kind::MirrorChanged)
}

/// Returns whether a new revision of a mirror differs in nothing that the history shows, and has cleared no stop. It
/// must then have replaced the client properties.
pub(super) fn has_hidden_change(old: &Image, new: &Image, after: &Mirror) -> bool {
    let count_stops = |image: &Image| {
        let partitions = image.mirrors().topics_of(after.id).flat_map(|(_, link)| link.reported());
        partitions.filter(|(_, progress)| progress.stop.is_some()).count()
    };
    let before = old.mirrors().get(after.id).map(|before| Mirror { revision: after.revision, ..before.clone() });
    before.as_ref() == Some(after) && count_stops(new) >= count_stops(old)
}

/// Describes a change of nothing but a mirror's client properties.
pub(super) fn replaced_credentials(mirror: &Mirror) -> Kind {
    Kind::MirrorChanged(event(&mirror.name, "altered", "client properties".to_owned()))
}

fn event(mirror: &str, change: &str, detail: String) -> MirrorChanged {
    MirrorChanged { mirror: mirror.to_owned(), topic: None, partition: None, change: change.to_owned(), detail }
}

fn mirror_events(before: &Mirror, after: &Mirror) -> Vec<MirrorChanged> {
    let old = &before.spec;
    let new = &after.spec;
    let parts = [
        ("addresses", old.bootstrap != new.bootstrap),
        ("topics", old.topics != new.topics),
        ("groups", old.groups != new.groups),
        ("copying of ACLs", old.copies_acls != new.copies_acls),
        ("rate limit", old.max_bytes_per_second != new.max_bytes_per_second),
    ];
    let altered: Vec<&str> = parts.into_iter().filter(|(_, differs)| *differs).map(|(part, _)| part).collect();

    let mut events = Vec::new();
    if !altered.is_empty() {
        events.push(event(&after.name, "altered", altered.join(", ")));
    }
    if before.is_paused != after.is_paused {
        events.push(event(&after.name, if after.is_paused { "paused" } else { "resumed" }, String::new()));
    }
    if before.is_promoted != after.is_promoted {
        events.push(event(&after.name, "promoted", String::new()));
    }
    events
}

fn topic_events(old: &Image, new: &Image, id: TopicId) -> Vec<MirrorChanged> {
    let Some((topic, after)) = new.topics().get(id).zip(new.mirrors().topic(id)) else { return Vec::new() };
    let before: Option<&MirroredTopic> = old.mirrors().topic(id);
    let mirror = new.mirrors().get(after.mirror).map_or("", |mirror| &*mirror.name);
    let of_topic = |change: &str, detail: String| MirrorChanged {
        topic: Some(topic.name.to_string()),
        ..event(mirror, change, detail)
    };

    let mut events = Vec::new();
    if before.is_none_or(|before| before.phase != after.phase) {
        events.push(of_topic(after.phase.as_str(), String::new()));
    }
    for index in after.changed_partitions(before) {
        let earlier = before.map_or_else(MirrorProgress::default, |before| before.progress(index));
        let progress = after.progress(index);
        let partition = Some(index.0);
        if progress.skipped_to > earlier.skipped_to {
            events.push(MirrorChanged { partition, ..of_topic("skipped", progress.skipped_to.to_string()) });
        }
        if let Some(stop) = progress.stop.filter(|stop| earlier.stop != Some(*stop)) {
            events.push(MirrorChanged { partition, ..of_topic("stopped", stop.to_string()) });
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::mirror_status::tests::Fixture;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::grpc::sentences::describe;
    use crate::metadata::MetadataRecord;
    use crate::metadata::mirrors::{MirrorPhase, MirrorRecord};

    fn apply(image: &mut Image, record: MirrorRecord) -> Vec<String> {
        let old = image.clone();
        image.apply(MetadataIndex(1), &MetadataRecord::Mirror(record));
        between(&old, image).map(|kind| describe(&kind)).collect()
    }

    #[test]
    fn a_revision_without_a_visible_cause_has_replaced_the_credentials() {
        let mut fixture = Fixture::new();
        let running = fixture.image.clone();
        let revised = Mirror { revision: 1, ..fixture.mirror().clone() };
        assert!(has_hidden_change(&running, &running, &revised));
        assert!(!has_hidden_change(&running, &running, &Mirror { is_paused: true, ..revised.clone() }));
        fixture.stop();
        assert!(!has_hidden_change(&fixture.image, &running, &revised));
    }

    #[test]
    fn changes_of_mirrors_are_sentences() {
        let image = &mut Image::default();
        let topic = TopicId(Uuid([1; 16]));
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "orders".into() });
        let created = MirrorRecord::Set(Mirror::example().into());
        assert_eq!(apply(image, created.clone()), ["mirror old was created to copy from kafka:9092"]);

        // A comparison of the history with the current metadata must not take missing credentials for a change.
        let mut redacted = created;
        redacted.remove_credentials();
        assert!(apply(image, redacted).is_empty(), "the credentials should not be compared");
        let paused = Mirror { is_paused: true, ..Mirror::example() };
        assert_eq!(apply(image, MirrorRecord::Set(paused.into())), ["mirror old was paused"]);

        let mirror = Mirror::example().id;
        let phase = MirrorPhase::Copying;
        let linked = MirrorRecord::TopicLinked { topic, mirror, source_name: "orders".into(), source_id: topic, phase };
        assert_eq!(apply(image, linked), ["mirror old began to copy topic orders"]);
        let promoting = MirrorRecord::PhaseChanged { topics: vec![topic], phase: MirrorPhase::Promoting };
        assert_eq!(apply(image, promoting), ["the promotion of topic orders began"]);
        assert_eq!(apply(image, MirrorRecord::Deleted { mirror }), ["mirror old was deleted"]);
    }
}
