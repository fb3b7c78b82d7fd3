//! The members of a share group (KIP-932), and their assignments.
//!
//! Several members can consume the same partition, so no member ever waits for another to give one up. The assignment
//! is a function of the members and the subscribed topics, and is not stored. Any change to either raises the group
//! epoch, and a member that sends an older epoch gets its new assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::consumer::{JOIN_EPOCH, LEAVE_EPOCH, default_heartbeat_interval_ms};
use super::diagnosis::{Diagnosis, MemberStatus};
use super::env::{ClientInfo, Env};
use super::error::GroupError;
use super::events::{Cause, GroupEvent, GroupEventKind, MemberLabel, Reason};
use super::memory::{ENTRY_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES};
use super::reconcile::hash_topics;
use super::records::{self, OffsetsRecord};
use crate::base::ids::{Offset, TopicId};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::config::{GroupKeyName, key};
use crate::coordinator::totals::{Amounts, RECORD_OVERHEAD_BYTES};
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge, entry_bytes, string_array_bytes, total_length};
use crate::kafka_wire::internal_topics::consumer_offsets::share_group_member_metadata::{
    ShareGroupMemberMetadataKey, ShareGroupMemberMetadataValue as MemberInfo,
};
use crate::kafka_wire::internal_topics::consumer_offsets::share_group_metadata::{
    ShareGroupMetadataKey, ShareGroupMetadataValue,
};
use crate::kafka_wire::messages::share_group_describe as describe;
use crate::kafka_wire::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;

/// The memory that one subscribed topic of a member takes in the group's plan. It is charged whether or not the topic
/// exists, so that creating the topic needs no room.
const PLANNED_TOPIC_BYTES: usize = 256;

pub(crate) struct ShareGroup {
    id: Text,
    metadata: ShareGroupMetadataValue,
    members: BTreeMap<Text, Member>,
    /// The assignment for the current epoch, or `None` if the members or the topics may have changed.
    plan: Option<Plan>,
    written_at: Option<Offset>,
}

#[derive(Default)]
struct Member {
    info: MemberInfo,
    /// The owner that `info` names.
    owner: Owner,
    bytes: usize,
    last_heard: Option<Millis>,
    expires_at: Option<Millis>,
}

/// The subscribed topics that exist, by name.
struct Plan(BTreeMap<Text, TopicPlan>);

struct TopicPlan {
    id: TopicId,
    partitions: usize,
    /// The ids of the members that subscribe to the topic, in order.
    subscribers: Vec<Text>,
}

impl ShareGroup {
    pub fn new(id: Text) -> Self {
        Self { id, metadata: Default::default(), members: BTreeMap::new(), plan: None, written_at: None }
    }

    pub fn size(&self) -> usize {
        self.members.len()
    }

    pub fn written_at(&self) -> Option<Offset> {
        self.written_at
    }

    pub fn state_name(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    pub fn member_bytes(&self) -> Amounts {
        let mut amounts = Amounts::default();
        for member in self.members.values() {
            amounts.add(&member.owner, member.bytes);
        }
        amounts
    }

    /// Estimates the memory of the plan, if all subscribed topics exist.
    pub fn assignment_bytes(&self) -> Amounts {
        let mut amounts = Amounts::default();
        for member in self.members.values() {
            amounts.add(&member.owner, plan_bytes(&member.info));
        }
        amounts
    }

    /// Returns the principal that created the group.
    pub fn owner(&self) -> Owner {
        Owner::new(&self.metadata.owner)
    }

    /// Returns whether the group has had no members and no reset for `offsets.retention.minutes`.
    pub fn is_expired(&self, env: &Env<'_>) -> bool {
        let is_old = self.metadata.last_used_ms >= 0 && self.unused_ms(env) >= env.settings.offsets_retention_ms;
        self.members.is_empty() && is_old
    }

    /// Returns the timestamp at which the group's retention period last began.
    pub fn last_used_ms(&self) -> i64 {
        self.metadata.last_used_ms
    }

    /// Returns the time since the group's retention period last began.
    fn unused_ms(&self, env: &Env<'_>) -> i64 {
        env.wall.0.saturating_sub(self.metadata.last_used_ms)
    }

    /// Returns whether a mirror has found the group at its source.
    pub fn is_copied(&self) -> bool {
        self.metadata.is_copied
    }

    pub fn next_deadline(&self) -> Option<Millis> {
        self.members.values().filter_map(|member| member.expires_at).min()
    }

    /// Returns the record that deletes the group, which must be empty.
    pub fn tombstone(&self) -> OffsetsRecord {
        OffsetsRecord::ShareGroupMetadata(ShareGroupMetadataKey { group_id: self.id.clone() }, None)
    }

    /// Returns the subscribed topics that exist, or `None` until the next heartbeat has computed the assignment.
    pub fn planned_topics(&self) -> Option<BTreeSet<Text>> {
        self.plan.as_ref().map(|plan| plan.0.keys().cloned().collect())
    }

    pub fn on_topics_changed(&mut self) {
        self.plan = None;
    }

    /// Applies one of the group's records, other than its tombstone.
    pub fn apply(&mut self, offset: Offset, record: OffsetsRecord) {
        self.written_at = Some(offset);
        match record {
            OffsetsRecord::ShareGroupMetadata(_, Some(metadata)) => self.metadata = metadata,
            OffsetsRecord::ShareGroupMemberMetadata(key, info) => {
                self.plan = None;
                let Some(info) = info else {
                    self.members.remove(&key.member_id);
                    if self.members.is_empty() {
                        self.members = BTreeMap::new(); // an emptied B-tree would keep its first node
                    }
                    return;
                };
                let bytes = estimate_bytes(&self.id, &key.member_id, &info);
                let member = self.members.entry(key.member_id).or_default();
                member.owner = Owner::new(&info.owner);
                (member.bytes, member.info) = (bytes, info);
            }
            _ => {}
        }
    }

    /// Gives every member a full session timeout to find this coordinator.
    pub fn activate(&mut self, env: &Env<'_>) {
        let expires_at = Some(env.now.plus(self.session_timeout_ms(env)));
        self.members.values_mut().for_each(|member| member.expires_at = expires_at);
    }

    /// Removes the members whose sessions have expired.
    pub fn tick(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let expired = self.members.iter().filter(|(_, member)| member.expires_at.is_some_and(|at| at <= env.now));
        let expired: Vec<Text> = expired.map(|(id, _)| id.clone()).collect();
        expired.iter().try_for_each(|id| self.remove_member(env, id, Reason::SessionTimeout))
    }

    pub fn heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &ShareGroupHeartbeatRequest,
    ) -> Result<Reply<ShareGroupHeartbeatResponse>, GroupError> {
        let id = request.member_id.detached();
        let max_size = env.settings.share.max_size;
        if !self.members.contains_key(&id) && request.member_epoch != JOIN_EPOCH {
            let message = format!("Member {id} is not a member of group {}.", self.id);
            return Err(GroupError::new(ErrorCode::UnknownMemberId, message));
        } else if !self.members.contains_key(&id) && self.members.len() >= max_size {
            let message = format!("The share group already has {max_size} members, which is group.share.max.size.");
            return Err(GroupError::new(ErrorCode::GroupMaxSizeReached, message));
        } else if request.member_epoch > self.metadata.epoch {
            let message = "The member's epoch is newer than that of the share group. The member must rejoin.";
            return Err(GroupError::new(ErrorCode::FencedMemberEpoch, message));
        }
        let mut response = ShareGroupHeartbeatResponse { member_id: Some(id.clone()), ..Default::default() };
        if request.member_epoch == LEAVE_EPOCH {
            self.remove_member(env, &id, Reason::Left)?;
            response.member_epoch = LEAVE_EPOCH;
            return Ok(Reply { response, after: self.written_at });
        }
        let updated = self.update_member(env, &id, client, request);
        let expires_at = env.now.plus(self.session_timeout_ms(env));
        if let Some(member) = self.members.get_mut(&id) {
            (member.last_heard, member.expires_at) = (Some(env.now), Some(expires_at));
        }
        updated?;
        let plan = self.take_current_plan(env)?;
        response.member_epoch = self.metadata.epoch;
        response.heartbeat_interval_ms = self.heartbeat_interval_ms(env) as i32;
        if request.member_epoch != self.metadata.epoch || request.subscribed_topic_names.is_some() {
            let topics = plan.assignment(&id, &self.members[&id].info).map(|(_, topic, partitions)| TopicPartitions {
                topic_id: topic.0,
                partitions,
                ..Default::default()
            });
            response.assignment = Some(Assignment { topic_partitions: topics.collect(), ..Default::default() });
        }
        self.plan = Some(plan);
        let after = self.written_at.filter(|_| response.assignment.is_some());
        Ok(Reply { response, after })
    }

    fn update_member(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        client: ClientInfo<'_>,
        request: &ShareGroupHeartbeatRequest,
    ) -> Result<(), AppendError> {
        let old = self.members.get(id);
        if old.is_some() && request.subscribed_topic_names.is_none() {
            return Ok(());
        }
        let mut names: Vec<Text> = request.subscribed_topic_names.iter().flatten().map(Text::detached).collect();
        names.sort();
        names.dedup();
        names.shrink_to_fit(); // the member is not charged for the duplicates
        let info = MemberInfo {
            rack_id: request.rack_id.as_ref().map(Text::detached).or_else(|| old?.info.rack_id.clone()),
            client_id: client.id.into(),
            client_host: client.host.into(),
            subscribed_topic_names: names,
            owner: env.owner.as_str().into(),
            ..Default::default()
        };
        if old.is_some_and(|old| old.info == info) {
            return Ok(());
        }
        let bytes = estimate_bytes(&self.id, id, &info);
        match old {
            Some(old) => env.admit_existing_member(env.own_bytes(&old.owner, old.bytes), bytes)?,
            None => env.admit_member(0, bytes)?,
        }
        let old_plan_bytes = old.map_or(0, |old| env.own_bytes(&old.owner, plan_bytes(&old.info)));
        let plan_growth = plan_bytes(&info).saturating_sub(old_plan_bytes);
        env.totals.groups.admit_growth(&env.owner, plan_growth).map_err(|_| AppendError::NotAvailable)?;

        let joined = old.is_none().then(|| Cause::new(Reason::NewMember, label(id, &info), None));
        self.write(env, Some((id, Some(info))), self.metadata.metadata_hash)?;
        let event = |cause| GroupEvent::new(&self.id, self.metadata.epoch, GroupEventKind::MemberJoined, cause);
        env.events.extend(joined.map(event));
        Ok(())
    }

    fn remove_member(&mut self, env: &mut Env<'_>, id: &Text, reason: Reason) -> Result<(), AppendError> {
        let cause = Cause::new(reason, label(id, &self.members[id].info), None);
        env.log.exempt_next_append();
        self.write(env, Some((id, None)), self.metadata.metadata_hash)?;
        env.events.push(GroupEvent::removal(&self.id, self.metadata.epoch, cause));
        Ok(())
    }

    /// Takes the cached plan, or computes one and raises the epoch if the subscribed topics have changed.
    fn take_current_plan(&mut self, env: &mut Env<'_>) -> Result<Plan, AppendError> {
        if let Some(plan) = self.plan.take() {
            return Ok(plan);
        }
        let plan = Plan::new(&self.members, env.image);
        let hash = hash_topics(plan.0.keys(), env.image);
        if hash != self.metadata.metadata_hash {
            self.write(env, None, hash)?;
        }
        Ok(plan)
    }

    /// Stores the group, and restarts its retention period.
    pub fn mark_used(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        self.write(env, None, self.metadata.metadata_hash)
    }

    /// Stores that a mirror has found the group at its source, and keeps the group from expiring.
    pub fn mark_copied(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let was_copied = std::mem::replace(&mut self.metadata.is_copied, true);
        if was_copied && self.unused_ms(env) < env.settings.offsets_retention_ms / 2 {
            return Ok(());
        }
        let result = self.mark_used(env);
        self.metadata.is_copied = was_copied || result.is_ok();
        result
    }

    /// Appends the group's record unchanged. Its commit proves that no other broker has taken over the group.
    pub fn rewrite(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let key = ShareGroupMetadataKey { group_id: self.id.clone() };
        let record = OffsetsRecord::ShareGroupMetadata(key, Some(self.metadata.clone()));
        self.written_at = Some(records::append(env.log, &env.owner, &[record])?);
        Ok(())
    }

    /// Raises the group epoch, atomically with an optional change to one member.
    fn write(
        &mut self,
        env: &mut Env<'_>,
        member: Option<(&Text, Option<MemberInfo>)>,
        metadata_hash: i64,
    ) -> Result<(), AppendError> {
        let member = member.map(|(id, info)| {
            let key = ShareGroupMemberMetadataKey { group_id: self.id.clone(), member_id: id.clone() };
            OffsetsRecord::ShareGroupMemberMetadata(key, info)
        });
        let epoch = self.metadata.epoch.checked_add(1).unwrap_or(1);
        let owner = if self.written_at.is_some() { self.metadata.owner.clone() } else { env.owner.as_str().into() };
        let last_used_ms = env.wall.0;
        let is_copied = self.metadata.is_copied;
        let metadata =
            ShareGroupMetadataValue { epoch, metadata_hash, last_used_ms, owner, is_copied, ..Default::default() };
        let group =
            OffsetsRecord::ShareGroupMetadata(ShareGroupMetadataKey { group_id: self.id.clone() }, Some(metadata));
        let changes: Vec<_> = member.into_iter().chain([group]).collect();
        let offset = records::append(env.log, &env.owner, &changes)?;
        changes.into_iter().for_each(|record| self.apply(offset, record));
        Ok(())
    }

    fn session_timeout_ms(&self, env: &Env<'_>) -> u64 {
        self.config(env, key!("share.session.timeout.ms")).unwrap_or(env.settings.share.session_timeout_ms)
    }

    fn heartbeat_interval_ms(&self, env: &Env<'_>) -> u64 {
        let configured = self.config(env, key!("share.heartbeat.interval.ms"));
        let configured = configured.or(env.settings.share.heartbeat_interval_ms);
        configured.unwrap_or_else(|| default_heartbeat_interval_ms(self.members.len()))
    }

    fn config(&self, env: &Env<'_>, key: GroupKeyName<i64>) -> Option<u64> {
        env.image.configs().value(&ConfigScope::Group(self.id.as_str().into()), key.name())?.trim().parse().ok()
    }

    pub fn describe(&self, image: &Image, budget: &ResponseBudget) -> Result<describe::DescribedGroup, GroupError> {
        let plan = Plan::new(&self.members, image);
        let reserved = budget.reserve(self.description_bytes(&plan));
        reserved.map_err(|_| GroupError::new(ResponseTooLarge::CODE, ResponseTooLarge::MESSAGE))?;

        let members = self.members.iter().map(|(id, Member { info, .. })| {
            let topics = plan.assignment(id, info).map(|(name, topic, partitions)| describe::TopicPartitions {
                topic_id: topic.0,
                topic_name: name.clone(),
                partitions,
                ..Default::default()
            });
            describe::Member {
                member_id: id.clone(),
                rack_id: info.rack_id.clone(),
                member_epoch: self.metadata.epoch,
                client_id: info.client_id.clone(),
                client_host: info.client_host.clone(),
                subscribed_topic_names: info.subscribed_topic_names.clone(),
                assignment: describe::Assignment { topic_partitions: topics.collect(), ..Default::default() },
                ..Default::default()
            }
        });
        Ok(describe::DescribedGroup {
            group_id: self.id.clone(),
            group_state: self.state_name().into(),
            group_epoch: self.metadata.epoch,
            assignment_epoch: self.metadata.epoch,
            assignor_name: "simple".into(),
            members: members.collect(),
            ..Default::default()
        })
    }

    /// Returns the size of the group's description, without computing the members' lists of partitions.
    fn description_bytes(&self, plan: &Plan) -> usize {
        let mut bytes = entry_bytes::<describe::DescribedGroup>(self.id.as_bytes().len());
        for (id, Member { info, .. }) in &self.members {
            let strings = [id, &info.client_id, &info.client_host].into_iter().chain(&info.rack_id);
            bytes += entry_bytes::<describe::Member>(total_length(strings));
            bytes += string_array_bytes(&info.subscribed_topic_names);
        }
        for (name, topic) in &plan.0 {
            let subscribers = topic.subscribers.len();
            let assigned: usize =
                (0..subscribers).map(|rank| share_of(rank, subscribers, topic.partitions).len()).sum();
            bytes += subscribers * entry_bytes::<describe::TopicPartitions>(name.as_bytes().len());
            bytes += assigned * size_of::<i32>();
        }
        bytes
    }

    /// Lists each subscribed topic once, under the last member that subscribes to it, with the stored form of that
    /// member's owner.
    pub fn topic_owners(&self) -> Vec<describe::Member> {
        let mut listed = BTreeSet::new();
        let mut members = Vec::new();
        for Member { info, .. } in self.members.values().rev() {
            let names: Vec<_> =
                info.subscribed_topic_names.iter().filter(|name| listed.insert(*name)).cloned().collect();
            if !names.is_empty() {
                let owner = info.owner.clone();
                members.push(describe::Member { subscribed_topic_names: names, owner, ..Default::default() });
            }
        }
        members
    }

    pub fn diagnose(&self) -> Diagnosis {
        let members = self.members.iter().map(|(id, member)| MemberStatus {
            label: label(id, &member.info),
            action: None,
            last_heard: member.last_heard,
            session_deadline: member.expires_at,
            action_deadline: None,
        });
        let state = self.state_name();
        let generation = self.metadata.epoch;
        let member_count = self.members.len();
        Diagnosis { protocol: "share", state, generation, member_count, ..Default::default() }.with_members(members)
    }
}

impl Plan {
    fn new(members: &BTreeMap<Text, Member>, image: &Image) -> Self {
        let mut topics = BTreeMap::new();
        for (id, member) in members {
            for name in &member.info.subscribed_topic_names {
                let Some(topic) = image.topics().named(name) else { continue };
                let new = || TopicPlan { id: topic.id, partitions: topic.partition_count(), subscribers: Vec::new() };
                topics.entry(name.clone()).or_insert_with(new).subscribers.push(id.clone());
            }
        }
        Self(topics)
    }

    /// Returns the name, id and assigned partitions of each topic that a member subscribes to.
    fn assignment<'a>(
        &'a self,
        id: &'a Text,
        info: &'a MemberInfo,
    ) -> impl Iterator<Item = (&'a Text, TopicId, Vec<i32>)> {
        info.subscribed_topic_names.iter().filter_map(move |name| {
            let topic = self.0.get(name)?;
            let rank = topic.subscribers.binary_search(id).ok()?;
            Some((name, topic.id, assign(rank, topic.subscribers.len(), topic.partitions)))
        })
    }
}

/// Returns the partitions of the member with this rank. They are its equal share of the topic, rounded outwards, so a
/// partition is shared by neighbours unless the numbers divide evenly.
fn assign(rank: usize, members: usize, partitions: usize) -> Vec<i32> {
    share_of(rank, members, partitions).map(|index| index as i32).collect()
}

fn share_of(rank: usize, members: usize, partitions: usize) -> Range<usize> {
    rank * partitions / members..((rank + 1) * partitions).div_ceil(members)
}

fn label(id: &Text, info: &MemberInfo) -> MemberLabel {
    MemberLabel::new(id, None, &info.client_id, &info.client_host)
}

fn plan_bytes(info: &MemberInfo) -> usize {
    info.subscribed_topic_names.len() * PLANNED_TOPIC_BYTES
}

/// Estimates the size of a member. Its record repeats the group's id, which counts if it is longer than the overhead.
fn estimate_bytes(group_id: &Text, id: &Text, info: &MemberInfo) -> usize {
    let texts = info.subscribed_topic_names.iter().chain(&info.rack_id).chain([&info.client_id, &info.client_host]);
    let overhead = MEMBER_OVERHEAD_BYTES.max(RECORD_OVERHEAD_BYTES + group_id.as_bytes().len());
    overhead + id.len() + texts.map(|text| ENTRY_OVERHEAD_BYTES + text.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::assign;

    #[test]
    fn every_member_and_every_partition_is_assigned() {
        for (members, partitions) in (1..30).flat_map(|members| (1..30).map(move |partitions| (members, partitions))) {
            let assigned: Vec<_> = (0..members).map(|rank| assign(rank, members, partitions)).collect();
            assert!(assigned.iter().all(|own| (1..=partitions.div_ceil(members) + 1).contains(&own.len())));
            assert_eq!(assigned.concat().into_iter().collect::<BTreeSet<_>>(), (0..partitions as i32).collect());
        }
    }
}
