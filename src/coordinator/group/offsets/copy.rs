//! Stores the offsets that a mirror has read from its source (rule M6 in `server/mirror/mod.rs`).
//!
//! A group that a mirror copies follows the source, even backwards. `origin.rs` keeps clients from moving it. The first
//! checkpoint can take days to be reached, so until then the mirror sends [`OffsetCopy::UNREACHED`], which starts that
//! hold without changing any position.
//!
//! A request can arrive late or twice. These checks keep it from undoing anything newer:
//! 1. This broker's metadata must show that the sender coordinates the mirror, which copies the topics and groups.
//! 2. The request must have the current *ticket*, a random id that each accepted request replaces. Tickets are only in
//!    memory, so a new coordinator accepts no request that was meant for its predecessor.
//! 3. A client's commit is kept if it is newer than the sender's check that the topics have not been promoted. This
//!    covers the time until this broker's metadata shows a promotion.

use std::collections::BTreeSet;

use super::origin::{OffsetOrigin, find_mirror};
use super::retention::needs_renewal;
use crate::base::ids::{LeaderEpoch, MirrorId, Offset, PartitionIndex, TopicId, Uuid};
use crate::config::internal_topics::CONSUMER_OFFSETS;
use crate::coordinator::group::env::Env;
use crate::coordinator::group::kind::{Group, GroupKind};
use crate::coordinator::group::records::{OffsetCommitKey, OffsetCommitValue, OffsetsRecord};
use crate::coordinator::group::shard::GroupCoordinatorShard;
use crate::coordinator::log::write_in_chunks;
use crate::coordinator::{AppendError, Reply, partition_for};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

/// How long a refused commit counts as a sign of a running consumer. Clients commit every five seconds by default.
const REJECTION_MEMORY_MS: u64 = 10_000;

/// Offsets from the source. The sender limits them to the work of one step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CopyRequest {
    pub mirror: MirrorId,
    /// The leader epoch in which the sender coordinates the mirror.
    pub epoch: LeaderEpoch,
    pub ticket: Ticket,
    pub groups: Vec<GroupCopy>,
}

/// The permission to send one request. The default is never accepted.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Ticket {
    pub id: Uuid,
    /// The log offset of the latest commit, or -1. The sender must have had this value before it found its checkpoint
    /// to be reached, so that every commit after a promotion has a higher one.
    pub last_commit: Offset,
}

/// Offsets that a group has at the source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GroupCopy {
    pub id: Text,
    pub is_share_group: bool,
    pub offsets: Vec<OffsetCopy>,
}

/// A committed offset, or the start offset of a share group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OffsetCopy {
    /// The id that the topic has in this cluster.
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub offset: Offset,
    pub metadata: Text,
}

impl OffsetCopy {
    /// Stands for an offset that the source has, but that no reached checkpoint covers. Clients read it as no offset.
    pub(crate) const UNREACHED: Offset = Offset(-1);
}

/// The response to a [`CopyRequest`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct CopyResponse {
    /// The ticket for the next request.
    pub ticket: Ticket,
    /// The outcome for each group, or `None` if the sender must try again.
    pub outcomes: Option<Vec<CopyOutcome>>,
}

/// The result of copying the offsets of a group. If they differ in it, the greatest value describes the group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum CopyOutcome {
    /// The offsets are those of the source. For a share group, the caller may now store them.
    Stored,
    /// A consumer uses the group here. It will be able to commit as soon as its topics are promoted.
    InUse,
    /// The group still has a position that a client has reached here.
    Ahead,
    /// A client's commit is newer than the ticket. Another request may be able to replace it.
    JustCommitted,
    /// The id belongs to a share group in only one of the clusters.
    OtherKind,
    NoRoom,
}

impl CopyOutcome {
    /// All outcomes, in the order of the numbers that stand for them in messages between brokers.
    pub(crate) const ALL: [Self; 6] =
        [Self::Stored, Self::InUse, Self::Ahead, Self::JustCommitted, Self::OtherKind, Self::NoRoom];
}

impl GroupCoordinatorShard {
    /// Stores those of a mirror's offsets that have changed or need a renewal.
    pub(crate) fn copy_offsets(&mut self, env: &mut Env<'_>, request: &CopyRequest) -> Reply<CopyResponse> {
        let image = env.image;
        if !self.is_current(image, request) {
            return Reply::now(CopyResponse::default());
        }
        self.mirror_tickets.retain(|mirror, _| image.mirrors().get(*mirror).is_some());

        // The ticket is used up even if nothing changes, because an earlier request may have other offsets.
        let current = self.mirror_tickets.get(&request.mirror).copied();
        let is_accepted = current == Some(request.ticket.id);
        let id = current.filter(|_| !is_accepted).unwrap_or_else(|| (env.new_id)());
        self.mirror_tickets.insert(request.mirror, id);

        let mut outcomes: Option<Vec<CopyOutcome>> = None;
        if is_accepted {
            let last_commit = request.ticket.last_commit;
            outcomes = request.groups.iter().map(|group| self.copy_group(env, group, last_commit).ok()).collect();
        }

        // An offset that did not change may have been written by a request whose records are not committed yet.
        let groups = request.groups.iter().filter_map(|group| self.by_id.get(&group.id));
        let after = groups.filter_map(|group| group.written_at().max(group.offsets.written_at)).max();
        let ticket = Ticket { id, last_commit: self.last_offset_record.unwrap_or(Offset(-1)) };
        Reply { response: CopyResponse { ticket, outcomes }, after }
    }

    fn copy_group(
        &mut self,
        env: &mut Env<'_>,
        copy: &GroupCopy,
        last_commit: Offset,
    ) -> Result<CopyOutcome, ErrorCode> {
        self.check_not_deleting(env.now, &copy.id)?;
        let group = self.by_id.get(&copy.id).map(Box::as_ref);
        if group.is_some_and(|group| matches!(group.kind, GroupKind::Share(_)) != copy.is_share_group) {
            return Ok(CopyOutcome::OtherKind);
        }
        if copy.is_share_group {
            return match self.mark_share_group_copied(env, &copy.id).map_err(|error| error.code) {
                Ok(has_members) => Ok(if has_members { CopyOutcome::InUse } else { CopyOutcome::Stored }),
                Err(code) if code.is_retriable() => Err(code),
                Err(_) => Ok(CopyOutcome::NoRoom),
            };
        }

        let Changes { records, keys, outcome } = plan_changes(env, group, copy, last_commit);
        match self.write_admitted(env, &copy.id, records, outcome) {
            Ok(outcome) => {
                Ok(self.by_id.get(&copy.id).map_or(outcome, |group| outcome.max(inspect(env, group, &keys))))
            }
            // A record that is too large would fail again, so it must not hold up the other groups.
            Err(AppendError::TooLarge) => Ok(CopyOutcome::NoRoom),
            Err(error) => Err(error.code()),
        }
    }

    /// Writes those offsets of a group for which there is room. Returns `outcome` if that is all of them.
    pub(super) fn write_admitted(
        &mut self,
        env: &mut Env<'_>,
        group: &Text,
        mut records: Vec<OffsetsRecord>,
        outcome: CopyOutcome,
    ) -> Result<CopyOutcome, AppendError> {
        let mut codes = vec![ErrorCode::None; records.len()];
        self.admit_offsets(env, group, false, &mut records, codes.iter_mut());
        write_in_chunks(&records, |chunk| {
            self.write(env, chunk.to_vec())?;
            self.charge_offsets(env, group);
            Ok(())
        })?;
        Ok(if records.len() < codes.len() { CopyOutcome::NoRoom } else { outcome })
    }

    /// Returns whether the sender coordinates the mirror, which copies every group and partition of the request.
    fn is_current(&mut self, image: &Image, request: &CopyRequest) -> bool {
        let Some(mirror) = image.mirrors().get(request.mirror).filter(|mirror| !mirror.is_paused) else { return false };
        let Some(topic) = image.topics().named(CONSUMER_OFFSETS.name) else { return false };
        let partition = topic.partition(partition_for(&mirror.name, topic.partition_count()));
        let is_coordinator = partition.is_some_and(|partition| partition.state.leader_epoch == request.epoch);

        let is_copied = |copy: &OffsetCopy| {
            let exists = image.topics().get(copy.topic).is_some_and(|topic| topic.partition(copy.index).is_some());
            exists && find_mirror(image, copy.topic) == Some(mirror.id)
        };
        is_coordinator
            && request.groups.iter().flat_map(|group| &group.offsets).all(is_copied)
            && request.groups.iter().all(|group| self.group_filters.selects(image, mirror, &group.id))
    }
}

/// Looks for what could make a group skip input after a promotion, in the topics that it stores under `keys`.
fn inspect(env: &Env<'_>, group: &Group, keys: &BTreeSet<Text>) -> CopyOutcome {
    // This includes the partitions in which the source has no offset.
    let partitions = keys.iter().filter_map(|key| group.offsets.by_topic.get(key));
    let values = partitions.flat_map(|partitions| partitions.values()).map(|committed| &committed.value);
    let mut uncopied = values.filter(|value| OffsetOrigin::of(value) != OffsetOrigin::Copied);
    if uncopied.any(|value| find_mirror(env.image, TopicId(value.topic_id)).is_some()) {
        return CopyOutcome::Ahead;
    }

    let was_refused = group.offsets.refused_at.is_some_and(|at| env.now.ms_since(at) < REJECTION_MEMORY_MS);
    let subscribed = (!group.is_empty()).then(|| group.topics_in_use());
    let is_subscribed = subscribed.is_some_and(|topics| keys.iter().any(|key| topics.contains(key)));
    if was_refused || is_subscribed { CopyOutcome::InUse } else { CopyOutcome::Stored }
}

/// The records that must be written for a group.
struct Changes {
    records: Vec<OffsetsRecord>,
    /// The keys under which the group stores the offsets of the request's topics.
    keys: BTreeSet<Text>,
    outcome: CopyOutcome,
}

fn plan_changes(env: &Env<'_>, group: Option<&Group>, copy: &GroupCopy, last_commit: Offset) -> Changes {
    let mut changes = Changes { records: Vec::new(), keys: BTreeSet::new(), outcome: CopyOutcome::Stored };
    for wanted in &copy.offsets {
        let Some(topic) = env.image.topics().get(wanted.topic) else { continue };
        let name = Text::from(&*topic.name);
        let partition = wanted.index.0;
        let offsets = group.map(|group| &group.offsets);
        let key = offsets.map_or(name.clone(), |offsets| offsets.choose_key(env.image, &name, topic.id.0, partition));
        changes.keys.insert(key.clone());

        // The key can still hold an offset of a purged topic with the same name.
        let current = offsets.and_then(|offsets| offsets.get(&key, partition));
        let current = current.filter(|current| current.value.topic_id == topic.id.0);

        // A transaction's offset takes effect only if no record follows it.
        let pending = offsets.and_then(|offsets| offsets.pending_under(&key, partition).map(|it| it.log_offset).max());
        let pending = pending.filter(|pending| current.is_none_or(|current| current.log_offset < *pending));

        // The source's offset may replace only what a client wrote before the checkpoint was found to be reached.
        let is_reached = wanted.offset != OffsetCopy::UNREACHED;
        let may_replace = |log_offset: Offset| is_reached && log_offset <= last_commit;
        if pending.is_some_and(|pending| !may_replace(pending)) {
            changes.outcome = CopyOutcome::JustCommitted;
            continue;
        }
        let value = match current {
            // A busy consumer would always have a commit that is newer than the ticket, so it is stopped first.
            Some(current) if !current.is_from_mirror() && !may_replace(current.log_offset) => {
                if is_reached {
                    changes.outcome = CopyOutcome::JustCommitted;
                }
                let OffsetCommitValue { offset, metadata, .. } = &current.value;
                let kept = OffsetCopy { offset: Offset(*offset), metadata: metadata.clone(), ..*wanted };
                OffsetCommitValue { origin: OffsetOrigin::Held as i8, ..build_value(env, &kept) }
            }
            Some(current) if !is_reached => OffsetCommitValue { commit_timestamp: env.wall.0, ..current.value.clone() },
            _ => build_value(env, wanted),
        };
        let is_unchanged = current.is_some_and(|current| {
            let old = &current.value;
            old.offset == value.offset && old.origin == value.origin && old.metadata == value.metadata
        });

        // The timestamp shows that the source still has the offset (`retention.rs`).
        let is_old = current.is_some_and(|current| needs_renewal(env, current.value.commit_timestamp));
        if !is_unchanged || is_old || pending.is_some() {
            let key = OffsetCommitKey { group: copy.id.clone(), topic: key, partition };
            changes.records.push(OffsetsRecord::OffsetCommit(key, Some(value)));
        }
    }
    changes
}

pub(super) fn build_value(env: &Env<'_>, copy: &OffsetCopy) -> OffsetCommitValue {
    OffsetCommitValue {
        offset: copy.offset.0,
        // The source's epochs mean nothing here, and a consumer would take them for a truncation.
        leader_epoch: -1,
        metadata: copy.metadata.clone(),
        commit_timestamp: env.wall.0,
        owner: env.owner.as_str().into(),
        topic_id: copy.topic.0,
        origin: OffsetOrigin::Copied as i8,
        ..Default::default()
    }
}
