//! Applies the records of mirrors to an image, as a part of `apply.rs`.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use super::acls::Acl;
use super::apply::{Violation, require};
use super::configs::ConfigScope;
use super::hash::{Digest, DigestKind};
use super::mirrors::{
    LocalLoss, Mirror, MirrorEntry, MirrorPhase, MirrorProgress, MirrorRecord, MirrorTable, MirroredTopic,
};
use super::{Image, size};
use crate::base::ids::{MirrorId, PartitionIndex, TopicId};

impl Image {
    pub(super) fn apply_mirror_record(&mut self, record: &MirrorRecord) -> Result<(), Violation> {
        match record {
            MirrorRecord::Set(mirror) => self.set_mirror(mirror),
            MirrorRecord::Deleted { mirror } => self.delete_mirror(*mirror),
            MirrorRecord::TopicLinked { topic, mirror, source_name, source_id, phase } => {
                require(self.topics.get(*topic).is_some() || self.restorable.get(*topic).is_some(), "no such topic")?;
                let link = MirroredTopic {
                    mirror: *mirror,
                    source_name: Arc::clone(source_name),
                    source_id: *source_id,
                    phase: *phase,
                    partitions: OrdMap::new(),
                };
                let kept = self.mirrors.topic(*topic).map(list_lasting_progress).unwrap_or_default();
                self.unlink_topic(*topic);
                self.put_link(*topic, link);
                self.change_progress(*topic, &kept)
            }
            MirrorRecord::PhaseChanged { topics, phase } => {
                topics.iter().try_for_each(|topic| self.change_phase(*topic, *phase))
            }
            MirrorRecord::ProgressChanged { topic, partitions } => self.change_progress(*topic, partitions),
            MirrorRecord::NamePromoted { mirror, source_name } => self.add_promoted_name(*mirror, source_name),
            MirrorRecord::AclSeen { mirror, acl, is_present } => self.set_source_acl(*mirror, acl, *is_present),
            MirrorRecord::LossChanged { mirror, loss } => self.set_local_loss(*mirror, loss.as_ref()),
        }
    }

    /// Removes a topic's link with its progress, if it has one.
    pub(super) fn unlink_topic(&mut self, topic: TopicId) {
        let Some(link) = self.take_link(topic) else { return };
        for (index, progress) in link.reported() {
            self.hash.toggle(progress_digest(topic, index, progress));
        }
    }

    /// The caller must change the table, because readers then no longer find it to be the same.
    fn mirror_table(&mut self) -> &mut MirrorTable {
        Arc::make_mut(&mut self.mirrors.0)
    }

    fn mirror_entry(&mut self, id: MirrorId) -> Result<&mut MirrorEntry, Violation> {
        self.mirror_table().mirrors.get_mut(&id).ok_or("no such mirror")
    }

    fn set_mirror(&mut self, mirror: &Arc<Mirror>) -> Result<(), Violation> {
        let is_name_free = self.mirrors.named(&mirror.name).is_none_or(|other| other.id == mirror.id);
        require(is_name_free, "the mirror name is already in use")?;
        let mut entry = MirrorEntry {
            mirror: Arc::clone(mirror),
            promoted_names: OrdSet::new(),
            acls: OrdSet::new(),
            local_loss: None,
        };
        if let Some(before) = self.take_mirror(mirror.id) {
            require(mirror.is_promoted || !before.mirror.is_promoted, "a mirror's promotion cannot be undone")?;
            entry.promoted_names = before.promoted_names;
            entry.acls = before.acls;
            entry.local_loss = before.local_loss;
        }
        self.hash.toggle(mirror_digest(mirror));
        self.owners.add(&ConfigScope::Cluster, size::mirror(mirror));
        self.mirror_table().mirrors.insert(mirror.id, entry);
        Ok(())
    }

    /// Removes a mirror. What it remembers still counts in the hash and the size.
    fn take_mirror(&mut self, id: MirrorId) -> Option<MirrorEntry> {
        let entry = self.mirror_table().mirrors.remove(&id)?;
        self.hash.toggle(mirror_digest(&entry.mirror));
        self.owners.subtract(&ConfigScope::Cluster, size::mirror(&entry.mirror));
        Some(entry)
    }

    fn delete_mirror(&mut self, id: MirrorId) -> Result<(), Violation> {
        let entry = self.take_mirror(id).ok_or("no such mirror")?;
        for name in &entry.promoted_names {
            self.hash.toggle(name_digest(id, name));
            self.owners.subtract(&ConfigScope::Cluster, size::source_name(name));
        }
        for acl in &entry.acls {
            self.hash.toggle(acl_digest(id, acl));
            self.owners.subtract(&ConfigScope::Cluster, size::acl(acl));
        }
        if let Some(loss) = &entry.local_loss {
            self.hash.toggle(loss_digest(id, loss));
        }
        let is_needed = self.mirrors.topics_of(id).any(|(_, link)| link.awaits_promotion());
        require(!is_needed, "a topic still depends on the mirror")
    }

    /// Adds a link. Its progress must already count in the hash.
    fn put_link(&mut self, topic: TopicId, link: MirroredTopic) {
        self.hash.toggle(link_digest(topic, &link));
        self.owners.add(&ConfigScope::Cluster, size::source_name(&link.source_name));
        let table = self.mirror_table();
        table.unpromoted_count += usize::from(link.phase != MirrorPhase::Promoted);
        table.topics.insert(topic, link);
    }

    /// Removes a link. Its progress still counts in the hash.
    fn take_link(&mut self, topic: TopicId) -> Option<MirroredTopic> {
        // The deletion of an ordinary topic must leave the table the same.
        self.mirrors.topic(topic)?;
        let table = self.mirror_table();
        let link = table.topics.remove(&topic)?;
        table.unpromoted_count -= usize::from(link.phase != MirrorPhase::Promoted);
        self.hash.toggle(link_digest(topic, &link));
        self.owners.subtract(&ConfigScope::Cluster, size::source_name(&link.source_name));
        Some(link)
    }

    fn change_phase(&mut self, topic: TopicId, phase: MirrorPhase) -> Result<(), Violation> {
        let link = self.take_link(topic).ok_or("the topic is not mirrored")?;
        let is_next = matches!(
            (link.phase, phase),
            (MirrorPhase::Copying, MirrorPhase::Promoting) | (MirrorPhase::Promoting, MirrorPhase::Promoted)
        );
        require(is_next, "invalid transition of a mirrored topic")?;
        self.put_link(topic, MirroredTopic { phase, ..link });
        Ok(())
    }

    fn change_progress(
        &mut self,
        topic: TopicId,
        partitions: &[(PartitionIndex, MirrorProgress)],
    ) -> Result<(), Violation> {
        let count = size::partition_count(self, &ConfigScope::Topic(topic));
        let link = Arc::make_mut(&mut self.mirrors.0).topics.get_mut(&topic).ok_or("the topic is not mirrored")?;
        for &(index, progress) in partitions {
            require(usize::try_from(index.0).is_ok_and(|position| position < count), "no such partition")?;
            let now = (progress != MirrorProgress::default()).then_some(progress);
            let before = match now {
                Some(now) => link.partitions.insert(index, now),
                None => link.partitions.remove(&index),
            };
            let was_promoted = before.is_some_and(|it| it.is_promoted);
            require(progress.is_promoted || !was_promoted, "a partition's promotion cannot be undone")?;
            for stored in [before, now].into_iter().flatten() {
                self.hash.toggle(progress_digest(topic, index, stored));
            }
        }
        Ok(())
    }

    fn add_promoted_name(&mut self, id: MirrorId, name: &Arc<str>) -> Result<(), Violation> {
        let is_new = self.mirror_entry(id)?.promoted_names.insert(Arc::clone(name)).is_none();
        self.hash.toggle(name_digest(id, name));
        self.owners.add(&ConfigScope::Cluster, size::source_name(name));
        require(is_new, "the name is already promoted")
    }

    /// The mark has a small bound, so it does not count in the size. Full metadata must not prevent it.
    fn set_local_loss(&mut self, id: MirrorId, loss: Option<&LocalLoss>) -> Result<(), Violation> {
        let before = std::mem::replace(&mut self.mirror_entry(id)?.local_loss, loss.cloned());
        for stored in [before.as_ref(), loss].into_iter().flatten() {
            self.hash.toggle(loss_digest(id, stored));
        }
        Ok(())
    }

    fn set_source_acl(&mut self, id: MirrorId, acl: &Acl, is_present: bool) -> Result<(), Violation> {
        self.hash.toggle(acl_digest(id, acl));
        if is_present {
            require(self.mirror_entry(id)?.acls.insert(acl.clone()).is_none(), "the mirror has already seen the ACL")?;
            self.owners.add(&ConfigScope::Cluster, size::acl(acl));
        } else {
            require(self.mirror_entry(id)?.acls.remove(acl).is_some(), "the mirror has not seen the ACL")?;
            self.owners.subtract(&ConfigScope::Cluster, size::acl(acl));
        }
        Ok(())
    }
}

/// Returns the progress that the topic's next link keeps, because the copied batches stay in the logs (M8).
fn list_lasting_progress(link: &MirroredTopic) -> Vec<(PartitionIndex, MirrorProgress)> {
    let promoted = link.reported().filter(|(_, progress)| progress.promoted_end.is_some());
    let reset = |old: MirrorProgress| MirrorProgress { promoted_end: old.promoted_end, ..MirrorProgress::default() };
    promoted.map(|(index, progress)| (index, reset(progress))).collect()
}

/// Leaves out the client properties, so that a backup without them has the same hash.
fn mirror_digest(mirror: &Mirror) -> Digest {
    let spec = &mirror.spec;
    let mut digest = Digest::new(DigestKind::Mirror).bytes(&mirror.id.0.0).bytes(mirror.name.as_bytes());
    digest = digest.bytes(mirror.source_cluster.as_bytes());
    for list in spec.lists() {
        digest = list.iter().fold(digest.word(list.len() as u64), |digest, text| digest.bytes(text.as_bytes()));
    }
    digest = digest.word(spec.copies_acls.into()).word(spec.max_bytes_per_second.map_or(0, u64::from));
    digest
        .pair(mirror.is_paused.into(), mirror.is_promoted.into())
        .pair(mirror.is_unchecked.into(), mirror.is_recovered.into())
        .word(mirror.revision)
}

fn link_digest(topic: TopicId, link: &MirroredTopic) -> Digest {
    let digest = Digest::new(DigestKind::MirroredTopic).bytes(&topic.0.0).bytes(&link.mirror.0.0);
    digest.bytes(link.source_name.as_bytes()).bytes(&link.source_id.0.0).word(link.phase as u64)
}

fn progress_digest(topic: TopicId, index: PartitionIndex, progress: MirrorProgress) -> Digest {
    let MirrorProgress { source_epoch, skipped_to, lost_at, complete_at, stop, final_end, is_promoted, promoted_end } =
        progress;
    let numbers = [
        source_epoch.map(|epoch| i64::from(epoch.0)),
        Some(skipped_to.0),
        lost_at.map(|time| time.0),
        complete_at.map(|time| time.0),
        stop.map(|stop| stop.reason as i64),
        stop.map(|stop| stop.offset.0),
        final_end.map(|end| end.0),
    ];
    let digest = Digest::new(DigestKind::MirrorProgress).bytes(&topic.0.0).pair(index.0 as u32, is_promoted.into());
    let digest = promoted_end.map_or(digest, |end| digest.pair(1, end.epoch.0 as u32).word(end.offset.0 as u64));
    numbers.into_iter().fold(digest, |digest, it| digest.word(it.is_some().into()).word(it.unwrap_or(0) as u64))
}

fn name_digest(mirror: MirrorId, name: &str) -> Digest {
    Digest::new(DigestKind::PromotedName).bytes(&mirror.0.0).bytes(name.as_bytes())
}

fn loss_digest(mirror: MirrorId, loss: &LocalLoss) -> Digest {
    let digest = Digest::new(DigestKind::LocalLoss).bytes(&mirror.0.0).word(loss.index.0);
    let digest = loss.missing_topics.iter().fold(digest, |digest, name| digest.bytes(name.as_bytes()));
    loss.topics.iter().fold(digest.word(loss.has_more_topics.into()), |digest, name| digest.bytes(name.as_bytes()))
}

fn acl_digest(mirror: MirrorId, acl: &Acl) -> Digest {
    acl.digest().bytes(&mirror.0.0)
}
