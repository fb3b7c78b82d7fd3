//! [`Groups`]: the groups of one partition of `__consumer_offsets`, by their id.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::classic::ClassicGroup;
use super::consumer::{Change, ConsumerGroup};
use super::env::Env;
use super::kind::{Group, Kind};
use super::records::{self, OffsetsRecord, RETRY_MS};
use crate::base::ids::{Offset, ProducerId};
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::wire::{DecodeError, Text};

/// The groups of one partition of `__consumer_offsets`, with their members and offsets.
///
/// Requests that wait are answered through `Env::answers` as long as this lives. When its node no longer leads the
/// partition, whoever runs it answers the others with NOT_COORDINATOR, and drops it or goes on replaying a new one.
#[derive(Default)]
pub struct Groups {
    /// Boxed, because the nodes of a map are half empty.
    pub(super) by_id: BTreeMap<Text, Box<Group>>,
    /// Which groups have something to do, and when.
    queue: BTreeSet<(Millis, Text)>,
    /// When to look for offsets that are no longer kept; nothing while another node leads.
    next_cleanup: Option<Millis>,
    /// In which groups the open transactions of producers have committed offsets.
    pub(super) open_transactions: BTreeMap<ProducerId, BTreeSet<Text>>,
    /// Where the last thing was deleted in the log: what is said of a group that is not there may rest on it.
    pub(super) deleted_at: Option<Offset>,
}

impl Groups {
    /// Takes in a record of the log; records come in their order. Types that this version does not know are skipped.
    pub fn replay(&mut self, at: Offset, key: &[u8], value: Option<&[u8]>) -> Result<(), DecodeError> {
        let record = OffsetsRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))?;
        if let Some(record) = record {
            self.apply(at, record);
        }
        Ok(())
    }

    /// This node begins to lead the partition, and has replayed all of its log.
    pub fn take_over(&mut self, env: &mut Env<'_>) {
        self.next_cleanup = Some(env.now.plus(env.settings.offsets_retention_check_ms));
        for id in self.ids() {
            if let Some(group) = self.by_id.get_mut(&id) {
                group.take_over(env);
            }
            self.settle(env, &id, env.now);
        }
    }

    /// When `tick` has something to do next.
    pub fn next_deadline(&self) -> Option<Millis> {
        let group = self.queue.first().map(|(at, _)| *at);
        group.into_iter().chain(self.next_cleanup).min()
    }

    /// Does what is due: sessions, rebalances and offsets that have run out. Each group has its turn once, so one that
    /// is always due holds nobody up.
    pub fn tick(&mut self, env: &mut Env<'_>) {
        while let Some((_, id)) = self.queue.first().filter(|(at, _)| *at <= env.now).cloned() {
            let result = self.by_id.get_mut(&id).map_or(Ok(()), |group| group.tick(env));
            let pause_ms = if result.is_ok() { 1 } else { RETRY_MS };
            self.give_back(env, &id);
            self.settle(env, &id, env.now.plus(pause_ms));
        }
        if self.next_cleanup.is_some_and(|at| at <= env.now) {
            self.next_cleanup = Some(env.now.plus(env.settings.offsets_retention_check_ms));
            self.clean_up(env);
        }
    }

    pub(super) fn ids(&self) -> Vec<Text> {
        self.by_id.keys().cloned().collect()
    }

    /// Writes records, and does to the state what replaying them would do.
    pub(super) fn write(&mut self, env: &mut Env<'_>, records: Vec<OffsetsRecord>) -> Result<Offset, AppendError> {
        let at = records::append(env.log, &records)?;
        for record in records {
            self.apply(at, record);
        }
        Ok(at)
    }

    pub(super) fn apply(&mut self, at: Offset, record: OffsetsRecord) {
        match record {
            OffsetsRecord::OffsetCommit(key, value) => {
                let deleted_of = value.is_none().then(|| key.group.clone());
                let group = self.by_id.entry(key.group).or_insert_with_key(|id| Group::new(id.clone()));
                group.offsets.apply(at, key.topic, key.partition, value);
                if let Some(id) = deleted_of {
                    self.deleted_at = Some(at);
                    self.forget_unused(&id);
                }
            }
            OffsetsRecord::GroupMetadata(key, Some(value)) => {
                let id = key.group;
                let group = self.by_id.entry(id.clone()).or_insert_with_key(|id| Group::new(id.clone()));
                group.kind = Kind::Classic(ClassicGroup::from_log(id, at, value));
            }
            OffsetsRecord::GroupMetadata(key, None) => {
                self.deleted_at = Some(at);
                if let Some(group) = self.by_id.get_mut(&key.group).filter(|it| matches!(it.kind, Kind::Classic(_))) {
                    group.kind = Kind::Classic(ClassicGroup::new(key.group.clone()));
                }
                self.forget_unused(&key.group);
            }
            record => self.apply_to_consumer_group(at, &record),
        }
    }

    fn apply_to_consumer_group(&mut self, at: Offset, record: &OffsetsRecord) {
        let Some((id, change)) = Change::of_record(record) else { return };
        if !change.is_deletion() {
            let group = self.by_id.entry(id.clone()).or_insert_with_key(|id| Group::new(id.clone()));
            if matches!(group.kind, Kind::Classic(_)) {
                group.kind = Kind::Consumer(ConsumerGroup::new(id.clone()));
            }
        }
        let Some(group) = self.by_id.get_mut(id) else { return };
        let is_gone = matches!(change, Change::Group(None));
        match &mut group.kind {
            Kind::Consumer(_) if is_gone => group.kind = Kind::Classic(ClassicGroup::new(id.clone())),
            Kind::Consumer(group) => group.replay(at, change),
            Kind::Classic(_) => {}
        }
        if is_gone {
            self.deleted_at = Some(at);
            self.forget_unused(id);
        }
    }

    /// After a group was changed: charges its members, and notes when it has something to do next or forgets it.
    pub(super) fn settle(&mut self, env: &Env<'_>, id: &Text, not_before: Millis) {
        let Some(group) = self.by_id.get_mut(id) else { return };
        let bytes = group.member_bytes(id);
        env.member_budget.update(&mut group.charge, bytes);
        let next = group.next_deadline().map(|at| at.max(not_before));
        let before = std::mem::replace(&mut group.wakes_at, next);
        if before != next {
            before.map(|at| self.queue.remove(&(at, id.clone())));
            next.map(|at| self.queue.insert((at, id.detached()))); // or it would keep a whole request in memory
        }
        self.forget_unused(id);
    }

    pub(super) fn forget_unused(&mut self, id: &Text) {
        if self.by_id.get(id).is_some_and(|group| group.is_unused())
            && let Some(at) = self.by_id.remove(id).and_then(|group| group.wakes_at)
        {
            self.queue.remove(&(at, id.clone()));
        }
    }
}
