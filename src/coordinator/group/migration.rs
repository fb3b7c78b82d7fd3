//! Groups change their protocol: without members at once, with members while they work.
//!
//! A record of the other kind of group makes the change, here as for whoever replays the log.

use super::classic::ClassicGroup;
use super::consumer::{self, ConsumerGroup};
use super::env::{Client, Env, Migration};
use super::groups::Groups;
use super::kind::{Group, Kind};
use super::records::{GroupMetadataKey, OffsetsRecord};
use crate::coordinator::{AppendError, Reply};
use crate::wire::messages::consumer_group_describe::DescribedGroup;
use crate::wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use crate::wire::{ErrorCode, Text};

impl Groups {
    /// A member of a consumer group joins, says how far it is or leaves.
    pub fn consumer_heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: Client<'_>,
        version: i16,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Reply<ConsumerGroupHeartbeatResponse> {
        let id = &request.group_id;
        let is_join = request.member_epoch == consumer::JOIN;
        let ready = consumer::check(version, request, &env.settings.consumer)
            .and_then(|()| if is_join { self.prepare_consumer_group(env, request) } else { Ok(()) });
        let reply = match (ready, self.by_id.get_mut(id).map(|group| &mut group.kind)) {
            (Err(refused), _) => Reply::now(refused.into()),
            (_, Some(Kind::Consumer(group))) => group.heartbeat(env, client, request),
            (_, Some(Kind::Classic(_))) => Reply::now(not_found(format!("Group {id} is not a consumer group."))),
            (_, None) => Reply::now(not_found(format!("Consumer group {id} not found."))),
        };
        self.give_back(env, id);
        self.settle(env, id, env.now);
        reply
    }

    /// A consumer group with its members. Of others it says that they are none.
    pub fn describe_consumer_group(&self, env: &Env<'_>, id: &Text) -> Reply<DescribedGroup> {
        let error_message = match self.by_id.get(id).map(Box::as_ref) {
            Some(Group { kind: Kind::Consumer(group), .. }) => return group.describe(env),
            Some(_) => format!("Group {id} is not a consumer group."),
            None => format!("Group {id} not found."),
        };
        let response = DescribedGroup {
            group_id: id.clone(),
            error_code: ErrorCode::GroupIdNotFound,
            error_message: Some(error_message.into()),
            ..DescribedGroup::default()
        };
        Reply { response, after: self.written_at(id) }
    }

    /// Topics were created, deleted or have more partitions now.
    pub fn topics_changed(&mut self) {
        for group in self.by_id.values_mut() {
            if let Kind::Consumer(group) = &mut group.kind {
                group.topics_changed();
            }
        }
    }

    /// Gives a group back to its members once all of them are classic.
    pub(super) fn give_back(&mut self, env: &mut Env<'_>, id: &Text) {
        if let Some(Group { kind: Kind::Consumer(group), .. }) = self.by_id.get(id).map(Box::as_ref)
            && let Some(records) = group.downgrade(env)
            && self.write(env, records).is_ok() // else the next step tries again
            && let Some(Group { kind: Kind::Classic(group), .. }) = self.by_id.get_mut(id).map(Box::as_mut)
        {
            group.take_over(env);
        }
    }

    /// Makes the group one that a consumer can join.
    fn prepare_consumer_group(
        &mut self,
        env: &mut Env<'_>,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<(), consumer::Refused> {
        let id = &request.group_id;
        match self.by_id.get(id).map(|group| &group.kind) {
            Some(Kind::Consumer(_)) => return Ok(()),
            Some(Kind::Classic(group)) if group.written_at().is_some() || !group.is_empty() => {
                check_upgrade(env, request, group)?;
                let records = ConsumerGroup::records_of(id, group, env.image).map_err(|why| not_upgraded(id, &why))?;
                let deletion = OffsetsRecord::GroupMetadata(GroupMetadataKey { group: id.clone() }, None);
                let deletion = group.written_at().map(|_| deletion);
                let farewell = group.farewell();
                self.write(env, deletion.into_iter().chain(records).collect())?;
                env.answers.extend(farewell);
            }
            _ => {}
        }
        let group = self.by_id.entry(id.detached()).or_insert_with_key(|id| Group::new(id.clone()));
        match &mut group.kind {
            Kind::Consumer(group) => group.take_over(env),
            kind => *kind = Kind::Consumer(ConsumerGroup::new(id.detached())),
        }
        Ok(())
    }

    /// Makes a consumer group without members one that a classic member can join.
    pub(super) fn prepare_classic_group(&mut self, env: &mut Env<'_>, id: &Text) -> Result<(), ErrorCode> {
        let Some(group) = self.by_id.get_mut(id) else { return Ok(()) };
        match &group.kind {
            Kind::Consumer(members) if members.is_unused() => {
                group.kind = Kind::Classic(ClassicGroup::new(id.detached()))
            }
            Kind::Consumer(members) if members.is_empty() => {
                let records = members.downgrade_empty();
                self.write(env, records).map_err(AppendError::code)?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether a consumer may join a classic group, and make a consumer group of it. What is refused must not change it.
fn check_upgrade(
    env: &Env<'_>,
    request: &ConsumerGroupHeartbeatRequest,
    group: &ClassicGroup,
) -> Result<(), consumer::Refused> {
    let (size, max_size) = (group.members().len(), env.settings.consumer.max_size);
    let refused = |why: &str| Err(not_upgraded(&request.group_id, why));
    if size == 0 {
        Ok(())
    } else if !matches!(env.settings.consumer.migration, Migration::Bidirectional | Migration::Upgrade) {
        refused("because online upgrade is disabled")
    } else if !group.is_of_consumers() {
        refused("because the group does not use the consumer embedded protocol")
    } else if size > max_size {
        refused("because the group size exceeds the consumer group maximum size")
    } else if size == max_size && !group.has_place_for(&request.member_id, request.instance_id.as_ref()) {
        Err(consumer::Refused::full(max_size))
    } else {
        Ok(())
    }
}

fn not_upgraded(id: &Text, why: &str) -> consumer::Refused {
    let message = format!("Cannot upgrade classic group {id} to consumer group {why}.");
    consumer::Refused::new(ErrorCode::GroupIdNotFound, message)
}

fn not_found(message: String) -> ConsumerGroupHeartbeatResponse {
    consumer::Refused::new(ErrorCode::GroupIdNotFound, message).into()
}
