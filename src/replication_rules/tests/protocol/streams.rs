//! Replication streams between mock brokers. A stream can delay messages, break, or outlive the receiving process.

use std::collections::VecDeque;

use super::broker::Role;
use super::client::Entry;
use super::world::World;
use crate::base::ids::*;
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::*;
use crate::replication_rules::follower::{DataAction, DataHeader, Watermarks};

pub(super) enum ToLeader {
    Open(OpenRequest),
    Ack(Ack),
    Closed,
}

pub(super) enum ToFollower {
    Opened(OpenResponse),
    Data { data: DataHeader, entries: Vec<Entry>, watermarks: Watermarks },
    Watermarks(Watermarks),
    Closed,
}

/// A connection for one partition. Messages arrive in order, but may be delayed, and the connection may break.
pub(super) struct MockStream {
    pub(super) follower: FollowerId,
    pub(super) leader: NodeId,
    pub(super) to_leader: VecDeque<ToLeader>,
    pub(super) to_follower: VecDeque<ToFollower>,
    /// The leader epoch in which the stream was opened, and the next offset that the leader sends.
    pub(super) sending: Option<(LeaderEpoch, Offset)>,
    /// How slow the stream is: on average, one in `slowness` attempts to deliver a message succeeds.
    pub(super) slowness: usize,
}

impl World {
    pub(super) fn random_stream(&mut self) -> Option<StreamId> {
        let index = self.random_below(self.streams.len().max(1));
        self.streams.keys().nth(index).copied()
    }

    pub(super) fn push_data(&mut self) {
        let count = self.random_below(4) + 1;
        let Some(id) = self.random_stream() else { return };
        let stream = self.streams.get_mut(&id).unwrap();
        let broker = &self.brokers[stream.leader.0 as usize];
        let (Role::Leader(leader), Some((leader_epoch, from))) = (&broker.role, stream.sending) else {
            return;
        };
        if leader.leader_epoch() != leader_epoch {
            return;
        }
        let watermarks = Watermarks::new(leader.high_watermark(), Offset(0));
        let entries: Vec<_> = broker.log.entries.iter().skip(from.0 as usize).take(count).copied().collect();
        if entries.is_empty() {
            stream.to_follower.push_back(ToFollower::Watermarks(watermarks));
            return;
        }
        stream.sending = Some((leader_epoch, from.plus(entries.len() as i64)));
        let data = DataHeader::new(id, leader_epoch, from);
        stream.to_follower.push_back(ToFollower::Data { data, entries, watermarks });
    }

    pub(super) fn deliver(&mut self) {
        let to_leader = self.random_below(2) == 0;
        let Some(id) = self.random_stream() else { return };
        if self.random_below(self.streams[&id].slowness) != 0 {
            return;
        }
        let stream = self.streams.get_mut(&id).unwrap();
        if to_leader {
            if let Some(message) = stream.to_leader.pop_front() {
                self.deliver_to_leader(id, message);
            }
        } else if let Some(message) = stream.to_follower.pop_front() {
            self.deliver_to_follower(id, message);
        }
        self.remove_if_finished(id);
    }

    pub(super) fn remove_if_finished(&mut self, id: StreamId) {
        let stream = &self.streams[&id];
        let is_in_use = self.brokers.iter().any(|broker| broker.stream == Some(id));
        if !is_in_use && stream.to_leader.is_empty() {
            self.streams.remove(&id);
        }
    }

    pub(super) fn deliver_to_leader(&mut self, id: StreamId, message: ToLeader) {
        let stream = self.streams.get_mut(&id).unwrap();
        let at = stream.leader.0 as usize;
        let broker = &mut self.brokers[at];
        let mut effects = Vec::new();
        let Role::Leader(leader) = &mut broker.role else {
            if matches!(message, ToLeader::Open(_)) {
                let response =
                    if broker.is_up() { ToFollower::Opened(OpenResponse::NotLeader) } else { ToFollower::Closed };
                stream.to_follower.push_back(response);
            }
            return;
        };
        match message {
            ToLeader::Open(open) => {
                let opened = leader.on_open(stream.follower, &open, &broker.log, self.now, &mut effects);
                if matches!(opened, OpenResponse::Ok { .. }) {
                    stream.sending = Some((open.leader_epoch, open.log_end));
                }
                stream.to_follower.push_back(ToFollower::Opened(opened));
            }
            ToLeader::Ack(ack) => leader.on_ack(stream.follower.id, &ack, self.now, &mut effects),
            ToLeader::Closed => leader.on_stream_closed(id, self.now, &mut effects),
        }
        self.run_leader_effects(at, effects);
    }

    pub(super) fn deliver_to_follower(&mut self, id: StreamId, message: ToFollower) {
        let at = self.streams[&id].follower.id.0 as usize;
        let broker = &mut self.brokers[at];
        if broker.epoch != self.streams[&id].follower.broker_epoch {
            return; // the message was sent to the broker's previous process
        }
        let Role::Follower(follower) = &mut broker.role else {
            return;
        };
        let mut effects = Vec::new();
        match message {
            ToFollower::Opened(opened) => {
                follower.on_opened(id, opened, &broker.log, &mut effects);
                if follower.is_streaming_on(id) {
                    broker.log.truncate(broker.log.end()); // removes the epochs that have no records
                }
            }
            ToFollower::Watermarks(watermarks) => follower.on_watermarks(id, watermarks, &mut effects),
            ToFollower::Closed => follower.on_stream_closed(id, &mut effects),
            ToFollower::Data { data, entries, watermarks } => {
                if follower.on_data(&data, &mut effects) == DataAction::Append {
                    for entry in entries {
                        let high_watermark = follower.high_watermark();
                        broker.producers.record(&entry.batch(broker.log.end()), high_watermark, self.now);
                        broker.log.append(entry);
                    }
                    follower.on_appended(broker.log.end(), watermarks, &mut effects);
                }
            }
        }
        self.run_follower_effects(at, effects);
    }

    pub(super) fn break_stream(&mut self) {
        let Some(id) = self.random_stream() else { return };
        let (kept_to_leader, kept_to_follower) = (self.random_below(3), self.random_below(3));
        let stream = self.streams.get_mut(&id).unwrap();
        stream.sending = None;
        stream.to_leader.truncate(kept_to_leader);
        stream.to_follower.truncate(kept_to_follower);
        stream.to_leader.push_back(ToLeader::Closed);
        stream.to_follower.push_back(ToFollower::Closed);
    }
}
