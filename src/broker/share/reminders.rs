//! Makes a partition's leader write pending dead letters, even if their group has no session on that broker.
//!
//! A leader loads a group's state only when a member fetches, so a new leader does not know which groups have dead
//! letters pending. The share coordinator does, and sends it a reminder every few seconds until they are written.
//! Reminders need no retries, and a leader that is too busy can ignore them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tonic::Status;

use super::ShareGroups;
use super::groups::CLOSING_GROUPS;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::ledger::{Owner, SharedLedger};
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::broker::peers::connections::parse_topic_id;
use crate::coordinator::share::Reminder;
use crate::grpc::peer::{PendingDeadLetters, ResumeDeadLettersRequest};
use crate::kafka_wire::Text;
use crate::partition::Partition;

/// The most partitions in one request. A group id has up to 32 KiB, so this keeps the request below the peer limit.
const MAX_REMINDERS_PER_REQUEST: usize = 500;

/// The number of groups without sessions that each owner may load, however many the others have loaded.
const RESERVED_GROUPS_PER_OWNER: u64 = 5;

/// The reminders that this broker's share coordinators have requested. It is a set, so a slow leader cannot make it
/// grow beyond the coordinators' state.
#[derive(Default)]
pub struct ReminderQueue {
    queued: Mutex<BTreeSet<Reminder>>,
    pushed: Notify,
}

impl ReminderQueue {
    pub(super) fn push(&self, reminders: Vec<Reminder>) {
        if !reminders.is_empty() {
            self.queued.lock().extend(reminders);
            self.pushed.notify_one();
        }
    }

    async fn take(&self) -> BTreeSet<Reminder> {
        self.pushed.notified().await;
        std::mem::take(&mut *self.queued.lock())
    }
}

/// Sends the queued reminders for as long as the broker runs.
pub(in crate::broker) async fn send_reminders(broker: Broker, queue: Arc<ReminderQueue>) {
    loop {
        let by_leader = group_by_leader(&broker, queue.take().await);
        join_all(by_leader.into_iter().map(|(leader, partitions)| remind(&broker, leader, partitions))).await;
    }
}

/// Groups reminders by their partition's leader, and drops those of partitions that have none.
fn group_by_leader(broker: &Broker, reminders: BTreeSet<Reminder>) -> BTreeMap<NodeId, Vec<Reminder>> {
    let image = broker.image();
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for (group, (topic, partition), owner) in reminders {
        let assigned = image.topics().get(TopicId(topic)).and_then(|it| it.partition(PartitionIndex(partition)));
        let Some(leader) = assigned.and_then(|assigned| assigned.state.leader) else { continue };
        by_leader.entry(leader).or_default().push((group, (topic, partition), owner));
    }
    by_leader
}

async fn remind(broker: &Broker, leader: NodeId, mut partitions: Vec<Reminder>) {
    // A leader has room for a limited number of groups. Start anywhere, so that it is not always the same ones.
    let first = broker.world().entropy.next_u64() as usize % partitions.len().max(1);
    partitions.rotate_left(first);
    let peers = broker.peers();
    for part in partitions.chunks(MAX_REMINDERS_PER_REQUEST) {
        // Each entry has its own copy of the group id, so only one request's entries may exist at a time.
        let entries: Vec<PendingDeadLetters> = part.iter().map(to_entry).collect();
        if leader == broker.node() {
            drop(broker.share_groups().resume_dead_letters(&entries));
            yield_now().await; // the list can be long, and this thread also serves clients
            continue;
        }
        let request = ResumeDeadLettersRequest { cluster_id: peers.cluster_id_bytes(), partitions: entries };
        let call = peers.call(leader, |mut client| async move { client.resume_dead_letters(request).await });
        if call.await.is_none() {
            return;
        }
    }
}

fn to_entry((group, (topic, partition), owner): &Reminder) -> PendingDeadLetters {
    PendingDeadLetters {
        group: group.to_string(),
        topic_id: topic.0.to_vec().into(),
        partition: *partition,
        owner: owner.as_str().to_owned(),
    }
}

impl ShareGroups<'_> {
    /// Loads the groups' state of these partitions, so that the groups' tasks write their dead letters.
    pub(crate) fn resume_dead_letters(self, partitions: &[PendingDeadLetters]) -> Result<(), Status> {
        for entry in partitions {
            let topic = parse_topic_id(&entry.topic_id)?;
            if let Ok(replica) = self.broker.partition(topic, PartitionIndex(entry.partition)) {
                self.load_for_dead_letters(&Text::from(entry.group.as_str()), &replica, &Owner::new(&entry.owner));
            }
        }
        Ok(())
    }

    fn load_for_dead_letters(self, group_id: &Text, replica: &Arc<Partition>, owner: &Owner) {
        let Ok(leader_epoch) = replica.require_leader() else { return };
        let mut groups = self.set.lock();
        let has_room = may_load_without_session(&self.set.group_slots, &self.set.session_slots, owner)
            && self.set.group_slots.check(owner, 1, self.set.max_groups()).is_ok();
        if !groups.contains_key(group_id) && !has_room {
            return;
        }
        let group = self.find_or_start_group(&mut groups, group_id, owner);
        let mut state = group.lock();
        if let Some(partition) = self.track_partition(&group, &mut state, replica, leader_epoch, owner) {
            partition.expects_dead_letters = true;
        }
    }
}

/// Returns whether `owner` may have another group loaded for its dead letters, given who has groups and sessions.
///
/// Dead letters that cannot be written must not use up the room for groups that have members, nor all room for the dead
/// letters of other owners. A group without sessions is unloaded after a while, so the owner's others get their turn.
fn may_load_without_session(groups: &SharedLedger, sessions: &SharedLedger, owner: &Owner) -> bool {
    let has_common_room = groups.used() < sessions.used() + CLOSING_GROUPS as u64 / 2;
    has_common_room || groups.used_by(owner) < sessions.used_by(owner) + RESERVED_GROUPS_PER_OWNER
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_dead_letters_of_one_owner_leave_room_for_those_of_another() {
        let groups = SharedLedger::new("groups");
        let sessions = SharedLedger::new("sessions");
        let mut loaded = Vec::new();
        for (name, expected) in [("User:eve", 50), ("User:bob", RESERVED_GROUPS_PER_OWNER)] {
            let owner = Owner::new(name);
            while may_load_without_session(&groups, &sessions, &owner) {
                loaded.push(groups.charge(&owner, 1));
            }
            assert_eq!(groups.used_by(&owner), expected, "{name}");
        }
    }
}
