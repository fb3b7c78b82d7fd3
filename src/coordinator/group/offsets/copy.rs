//! Stores the offsets that a mirror has read from its source (rule M6 in `server/mirror/mod.rs`).
//!
//! An offset follows the cluster in which its group is in use:
//! - While the group has members at the source, the offset is *held*: it equals the source's, and commits here fail
//!   with a retriable error. A consumer that is tried here under the same id could otherwise get ahead, and the real
//!   application would skip input after a forced promotion. Lowering the offset later would not be enough, because the
//!   source can be lost before the next checkpoint.
//! - Otherwise the group may have moved here. It is skipped while it has members, and what it commits is never lowered.
//!
//! A request can arrive late or twice. These checks keep it from undoing anything newer:
//! 1. This broker's metadata must show that the sender coordinates the mirror, and that the topics are being copied.
//! 2. The request must have the current *ticket*, a random id that each accepted request replaces. Tickets are only in
//!    memory, so a new coordinator accepts no request that was meant for its predecessor.
//! 3. A client's commit is kept if it is newer than the sender's check that the topics have not been promoted. This
//!    covers the time until this broker's metadata shows a promotion.

use super::origin::OffsetOrigin;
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
use crate::metadata::mirrors::MirrorPhase;

/// Offsets from a checkpoint that has been reached. The sender limits them to the work of one step.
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
    /// Whether the group has members at the source.
    pub has_members: bool,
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
    /// The offsets are stored, but the group also has members here, whose commits fail.
    Contested,
    /// A client has committed a higher offset here.
    Ahead,
    /// The group has members or an open transaction here.
    InUse,
    /// A client's commit is newer than the ticket. Another request may be able to replace it.
    JustCommitted,
    /// The id belongs to a share group in only one of the clusters.
    OtherKind,
    NoRoom,
}

impl CopyOutcome {
    /// All outcomes, in the order of the numbers that stand for them in messages between brokers.
    pub(crate) const ALL: [Self; 7] =
        [Self::Stored, Self::Contested, Self::Ahead, Self::InUse, Self::JustCommitted, Self::OtherKind, Self::NoRoom];
}

impl GroupCoordinatorShard {
    /// Stores those of a mirror's offsets that have changed.
    pub(crate) fn copy_offsets(&mut self, env: &mut Env<'_>, request: &CopyRequest) -> Reply<CopyResponse> {
        let image = env.image;
        if !is_current(image, request) {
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
            return self.prepare_share_group(env, &copy.id);
        }

        let (mut records, mut outcome) = build_records(env, group, copy, last_commit);
        let mut codes = vec![ErrorCode::None; records.len()];
        self.admit_offsets(env, &copy.id, false, &mut records, codes.iter_mut());
        if records.len() < codes.len() {
            outcome = CopyOutcome::NoRoom;
        }
        let written = write_in_chunks(&records, |chunk| {
            self.write(env, chunk.to_vec())?;
            self.charge_offsets(env, &copy.id);
            Ok(())
        });
        match written {
            Ok(()) => Ok(outcome),
            // A record that is too large would fail again, so it must not hold up the other groups.
            Err(AppendError::TooLarge) => Ok(CopyOutcome::NoRoom),
            Err(error) => Err(error.code()),
        }
    }

    /// Checks that a share group has no members. Creates it if necessary, and keeps it from expiring.
    fn prepare_share_group(&mut self, env: &mut Env<'_>, id: &Text) -> Result<CopyOutcome, ErrorCode> {
        let must_write = match self.by_id.get(id).map(|group| &group.kind) {
            Some(GroupKind::Share(group)) => group.unused_ms(env) >= env.settings.offsets_retention_ms / 2,
            _ => true,
        };
        match self.require_empty_share_group(env, id, must_write).response.map_err(|error| error.code) {
            Ok(()) => Ok(CopyOutcome::Stored),
            Err(ErrorCode::NonEmptyGroup) => Ok(CopyOutcome::InUse),
            Err(code) if code.is_retriable() => Err(code),
            Err(_) => Ok(CopyOutcome::NoRoom),
        }
    }
}

/// Returns whether the sender coordinates the mirror, and the mirror copies every partition of the request.
fn is_current(image: &Image, request: &CopyRequest) -> bool {
    let Some(mirror) = image.mirrors().get(request.mirror).filter(|mirror| !mirror.is_paused) else { return false };
    let Some(topic) = image.topics().named(CONSUMER_OFFSETS.name) else { return false };
    let partition = topic.partition(partition_for(&mirror.name, topic.partition_count()));
    let is_coordinator = partition.is_some_and(|partition| partition.state.leader_epoch == request.epoch);

    let is_copied = |copy: &OffsetCopy| {
        let link = image.mirrors().topic(copy.topic);
        let exists = image.topics().get(copy.topic).is_some_and(|topic| topic.partition(copy.index).is_some());
        exists && link.is_some_and(|link| link.mirror == mirror.id && link.phase == MirrorPhase::Copying)
    };
    is_coordinator && request.groups.iter().flat_map(|group| &group.offsets).all(is_copied)
}

/// Returns the records that must be written for a group, and the outcome if that succeeds.
fn build_records(
    env: &Env<'_>,
    group: Option<&Group>,
    copy: &GroupCopy,
    last_commit: Offset,
) -> (Vec<OffsetsRecord>, CopyOutcome) {
    let has_members = group.is_some_and(|group| !group.is_empty());
    let mut outcome = if has_members && copy.has_members { CopyOutcome::Contested } else { CopyOutcome::Stored };
    let mut records = Vec::new();
    for wanted in &copy.offsets {
        let Some(topic) = env.image.topics().get(wanted.topic) else { continue };
        let name = Text::from(&*topic.name);
        let partition = wanted.index.0;
        let offsets = group.map(|group| &group.offsets);
        let key = offsets.map_or(name.clone(), |offsets| offsets.choose_key(env.image, &name, topic.id.0, partition));

        // The key can still hold an offset of a purged topic with the same name.
        let current = offsets.and_then(|offsets| offsets.get(&key, partition));
        let current = current.filter(|current| current.value.topic_id == topic.id.0);
        let pending = offsets.and_then(|offsets| offsets.pending_under(&key, partition).map(|it| it.log_offset).max());
        let state = LocalState {
            offset: current.map(|current| (Offset(current.value.offset), OffsetOrigin::of(&current.value))),
            is_recent: current.is_some_and(|current| current.log_offset > last_commit),
            has_recent_transaction: pending.is_some_and(|pending| pending > last_commit),
            is_in_use: has_members || pending.is_some(),
        };

        let value = match decide(state, wanted.offset, copy.has_members) {
            Action::Write(origin) => build_value(env, wanted, origin),
            Action::HoldCurrent => {
                outcome = outcome.max(CopyOutcome::JustCommitted);
                let Some(current) = current else { continue };
                let offset = Offset(current.value.offset);
                let kept = OffsetCopy { offset, metadata: current.value.metadata.clone(), ..*wanted };
                build_value(env, &kept, OffsetOrigin::Held)
            }
            Action::Skip(reason) => {
                outcome = outcome.max(reason);
                continue;
            }
        };
        let is_unchanged = current.is_some_and(|current| {
            let old = &current.value;
            old.offset == value.offset && old.origin == value.origin && old.metadata == value.metadata
        });
        if !is_unchanged {
            let key = OffsetCommitKey { group: copy.id.clone(), topic: key, partition };
            records.push(OffsetsRecord::OffsetCommit(key, Some(value)));
        }
    }
    (records, outcome)
}

fn build_value(env: &Env<'_>, copy: &OffsetCopy, origin: OffsetOrigin) -> OffsetCommitValue {
    OffsetCommitValue {
        offset: copy.offset.0,
        // The source's epochs mean nothing here, and a consumer would take them for a truncation.
        leader_epoch: -1,
        metadata: copy.metadata.clone(),
        commit_timestamp: env.wall.0,
        owner: env.owner.as_str().into(),
        topic_id: copy.topic.0,
        origin: origin as i8,
        ..Default::default()
    }
}

/// The state that a group has here in one partition.
#[derive(Clone, Copy, Default, Debug)]
struct LocalState {
    offset: Option<(Offset, OffsetOrigin)>,
    /// Whether `offset` is newer than the ticket.
    is_recent: bool,
    /// Whether an open transaction has an offset that is newer than the ticket.
    has_recent_transaction: bool,
    /// Whether the group has members, or an open transaction has an offset.
    is_in_use: bool,
}

/// The decision about one offset of the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Write(OffsetOrigin),
    /// Keeps a client's offset, but stops further commits. Otherwise a busy consumer would always have a commit that is
    /// newer than the ticket.
    HoldCurrent,
    Skip(CopyOutcome),
}

fn decide(here: LocalState, wanted: Offset, has_members_at_source: bool) -> Action {
    match here.offset {
        // Any record would cancel the transaction's offset, which may have been sent after a promotion.
        _ if has_members_at_source && here.has_recent_transaction => Action::Skip(CopyOutcome::JustCommitted),
        Some((_, OffsetOrigin::Client)) if has_members_at_source && here.is_recent => Action::HoldCurrent,
        _ if has_members_at_source => Action::Write(OffsetOrigin::Held),
        // The members here may be the application that has just left the source, and are waiting to commit.
        Some((_, OffsetOrigin::Held)) => Action::Write(OffsetOrigin::Copied),
        _ if here.is_in_use => Action::Skip(CopyOutcome::InUse),
        Some((offset, OffsetOrigin::Client)) if offset > wanted => Action::Skip(CopyOutcome::Ahead),
        Some((_, OffsetOrigin::Client)) if here.is_recent => Action::Skip(CopyOutcome::JustCommitted),
        _ => Action::Write(OffsetOrigin::Copied),
    }
}

#[cfg(test)]
mod tests {
    use super::OffsetOrigin::{Client, Copied, Held};
    use super::*;

    #[test]
    fn an_offset_follows_the_cluster_in_which_its_group_is_in_use() {
        let at = |offset, origin| LocalState { offset: Some((Offset(offset), origin)), ..Default::default() };
        let recent = |state| LocalState { is_recent: true, ..state };
        let in_use = |state| LocalState { is_in_use: true, ..state };
        let in_transaction = LocalState { has_recent_transaction: true, ..in_use(at(5, Copied)) };
        let copy = Action::Write(Copied);
        let hold = Action::Write(Held);

        // The source has offset 10. The actions are those without and with members at the source.
        for (state, without_members, with_members) in [
            (LocalState::default(), copy, hold),
            (in_use(LocalState::default()), Action::Skip(CopyOutcome::InUse), hold),
            (at(5, Client), copy, hold),
            (at(10, Client), copy, hold),
            (at(20, Client), Action::Skip(CopyOutcome::Ahead), hold),
            (at(20, Copied), copy, hold),
            (recent(at(20, Copied)), copy, hold),
            (in_use(at(5, Copied)), Action::Skip(CopyOutcome::InUse), hold),
            (in_use(at(20, Client)), Action::Skip(CopyOutcome::InUse), hold),
            (in_use(at(20, Held)), copy, hold),
            (recent(at(5, Client)), Action::Skip(CopyOutcome::JustCommitted), Action::HoldCurrent),
            (recent(at(20, Client)), Action::Skip(CopyOutcome::Ahead), Action::HoldCurrent),
            (in_transaction, Action::Skip(CopyOutcome::InUse), Action::Skip(CopyOutcome::JustCommitted)),
        ] {
            assert_eq!(decide(state, Offset(10), false), without_members, "{state:?}");
            assert_eq!(decide(state, Offset(10), true), with_members, "{state:?}");
        }
    }
}
