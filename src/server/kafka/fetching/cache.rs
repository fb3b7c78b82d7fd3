//! The cache that holds fetch sessions between the requests that use them.
//!
//! A request takes its session out and puts it back; the lock is held only for a look at a table. A session that is
//! taken out cannot be used by another request, and ends if its request ends without an answer.
//!
//! As in Kafka the number of sessions is bounded (`max.incremental.fetch.session.cache.slots`). When all slots are
//! taken, a new session evicts one that was not used for two minutes, or else the smallest of those that were created
//! longer ago than that, if it is smaller than the new one: large sessions save most. A client that gets no slot is
//! served without a session.
//!
//! The total number of their partitions is bounded too, because a session may name as many as fit into a request,
//! whether they exist or not. For that limit only sessions that were not used for two minutes are evicted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use super::session::Session;
use crate::base::limits::KAFKA_FETCH_SESSION_SAFE_MS;
use crate::wire::ErrorCode;

/// All fetch sessions of a broker. Clones share them.
#[derive(Clone)]
pub struct Sessions {
    cache: Arc<Mutex<Cache>>,
}

struct Cache {
    kept: BTreeMap<i32, Kept>,
    slots: usize,
    /// The total over all sessions.
    partitions: usize,
    partitions_max: usize,
}

struct Kept {
    /// `None` while a request works on it.
    session: Option<Session>,
    /// The epoch that the next request has to name.
    epoch: i32,
    uses_ids: bool,
    size: usize,
    made: Instant,
    used: Instant,
}

/// The right to put back a session that was taken out. Dropping it instead ends the session.
pub struct Ticket {
    id: i32,
    sessions: Sessions,
    is_out: bool,
}

impl Sessions {
    pub fn new(slots: usize, partitions_max: usize) -> Self {
        Self { cache: Arc::new(Mutex::new(Cache { kept: BTreeMap::new(), slots, partitions: 0, partitions_max })) }
    }

    /// Takes a session out for a request that names this epoch.
    pub fn take(&self, id: i32, epoch: i32, uses_ids: bool, now: Instant) -> Result<(Session, Ticket), ErrorCode> {
        let mut cache = self.lock();
        let kept = cache.kept.get_mut(&id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if kept.epoch != epoch || kept.session.is_none() {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if kept.uses_ids != uses_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        kept.epoch = epoch.checked_add(1).unwrap_or(1);
        kept.used = now;
        let session = kept.session.take().expect("looked at above");
        Ok((session, Ticket { id, sessions: self.clone(), is_out: true }))
    }

    /// Keeps a new session under an unused id from `draw`, and returns the id; 0 if the cache has no space for it.
    pub fn admit(&self, mut session: Session, now: Instant, mut draw: impl FnMut() -> i32) -> i32 {
        let mut cache = self.lock();
        if !cache.make_room(session.len(), now) {
            return 0;
        }
        let id = loop {
            let id = draw() & i32::MAX;
            if id != 0 && !cache.kept.contains_key(&id) {
                break id;
            }
        };
        session.keep();
        let (uses_ids, size) = (session.uses_ids(), session.len());
        cache.partitions += size;
        cache.kept.insert(id, Kept { session: Some(session), epoch: 1, uses_ids, size, made: now, used: now });
        id
    }

    /// Ends a session, even while a request works on it.
    pub fn close(&self, id: i32) {
        self.lock().remove(id);
    }

    fn lock(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ticket {
    /// Puts the session back, unless it was ended or evicted meanwhile. Returns its id, or 0 if it had to end because
    /// it has grown beyond the limit of partitions.
    pub fn put_back(mut self, session: Session, now: Instant) -> i32 {
        self.is_out = false;
        let cache = &mut *self.sessions.lock();
        let Some(kept) = cache.kept.get_mut(&self.id).filter(|kept| kept.session.is_none()) else { return self.id };
        let (before, size) = (kept.size, session.len());
        kept.size = size;
        kept.session = Some(session);
        cache.partitions = cache.partitions - before + size;
        if size > before && !cache.has_room_for(0, now) {
            cache.remove(self.id);
            return 0;
        }
        self.id
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.is_out {
            self.sessions.close(self.id);
        }
    }
}

impl Cache {
    fn make_room(&mut self, size: usize, now: Instant) -> bool {
        if !self.has_room_for(size, now) {
            return false;
        }
        if self.kept.len() < self.slots {
            return true;
        }
        let old = self.kept.iter().filter(|(_, kept)| is_old(kept.made, now));
        let smaller = old.min_by_key(|(_, kept)| kept.size).filter(|(_, kept)| kept.size < size);
        let Some(id) = self.stale(now).or(smaller.map(|(id, _)| *id)) else { return false };
        self.remove(id);
        true
    }

    /// Whether `more` partitions fit into the cache, after evicting unused sessions if necessary.
    fn has_room_for(&mut self, more: usize, now: Instant) -> bool {
        while self.partitions + more > self.partitions_max {
            let Some(id) = self.stale(now) else { return false };
            self.remove(id);
        }
        true
    }

    /// The session that was not used for longest, if that is two minutes or more.
    fn stale(&self, now: Instant) -> Option<i32> {
        let (id, kept) = self.kept.iter().min_by_key(|(_, kept)| kept.used)?;
        is_old(kept.used, now).then_some(*id)
    }

    fn remove(&mut self, id: i32) {
        self.partitions -= self.kept.remove(&id).map_or(0, |kept| kept.size);
    }
}

fn is_old(since: Instant, now: Instant) -> bool {
    now.duration_since(since).as_millis() > u128::from(KAFKA_FETCH_SESSION_SAFE_MS)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::wire::messages::fetch::{FetchPartition, FetchTopic};

    fn session(partitions: i32) -> Session {
        let partition = |partition| FetchPartition { partition, ..Default::default() };
        let partitions = (0..partitions).map(partition).collect();
        Session::new(&[FetchTopic { topic: "t".into(), partitions, ..Default::default() }], false)
    }

    fn ids() -> impl FnMut() -> i32 {
        let mut last = 0;
        move || {
            last += 1;
            last
        }
    }

    #[test]
    fn requests_of_a_session_follow_each_other() {
        let (sessions, now) = (Sessions::new(10, 100), Instant::now());
        let id = sessions.admit(session(1), now, ids());
        let error = |id, epoch, uses_ids| sessions.take(id, epoch, uses_ids, now).err();
        assert_eq!(error(id + 1, 1, false), Some(ErrorCode::FetchSessionIdNotFound));
        assert_eq!(error(id, 2, false), Some(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(error(id, 1, true), Some(ErrorCode::FetchSessionTopicIdError));

        let (first, ticket) = sessions.take(id, 1, false, now).unwrap();
        assert_eq!(error(id, 2, false), Some(ErrorCode::InvalidFetchSessionEpoch), "somebody works on it");
        ticket.put_back(first, now);
        assert_eq!(error(id, 1, false), Some(ErrorCode::InvalidFetchSessionEpoch), "that request has been");
        let (_, ticket) = sessions.take(id, 2, false, now).unwrap();
        drop(ticket);
        assert_eq!(error(id, 3, false), Some(ErrorCode::FetchSessionIdNotFound), "its request ended without an answer");
    }

    #[test]
    fn a_session_that_was_ended_while_it_was_out_does_not_come_back() {
        let (sessions, now) = (Sessions::new(10, 100), Instant::now());
        let id = sessions.admit(session(1), now, ids());
        let (out, ticket) = sessions.take(id, 1, false, now).unwrap();
        sessions.close(id);
        ticket.put_back(out, now);
        assert_eq!(sessions.take(id, 2, false, now).err(), Some(ErrorCode::FetchSessionIdNotFound));
    }

    #[test]
    fn large_sessions_drive_out_small_ones_that_are_old_and_all_drive_out_who_is_silent() {
        let (sessions, mut draw) = (Sessions::new(2, 100), ids());
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let small = sessions.admit(session(1), at(0), &mut draw);
        let middle = sessions.admit(session(5), at(0), &mut draw);
        assert_eq!(sessions.admit(session(9), at(60), &mut draw), 0, "nobody is older than two minutes");

        for (id, epoch) in [(small, 1), (middle, 1)] {
            let (session, ticket) = sessions.take(id, epoch, false, at(100)).unwrap();
            ticket.put_back(session, at(100));
        }
        assert_eq!(sessions.admit(session(1), at(130), &mut draw), 0, "an equal one is not worth it");
        assert_ne!(sessions.admit(session(9), at(130), &mut draw), 0);
        assert_eq!(sessions.take(small, 2, false, at(130)).err(), Some(ErrorCode::FetchSessionIdNotFound));
        assert_ne!(sessions.admit(session(1), at(230), &mut draw), 0, "nobody has heard of the middle one");
        assert_eq!(sessions.take(middle, 2, false, at(230)).err(), Some(ErrorCode::FetchSessionIdNotFound));
    }

    #[test]
    fn sessions_have_so_many_partitions_together_and_no_more() {
        let (sessions, mut draw) = (Sessions::new(10, 10), ids());
        let start = Instant::now();
        let silent = sessions.admit(session(3), start, &mut draw);
        let later = start + Duration::from_secs(100);
        let growing = sessions.admit(session(5), later, &mut draw);
        assert_eq!(sessions.admit(session(3), later, &mut draw), 0, "eleven are too many");
        assert_ne!(sessions.admit(session(2), later, &mut draw), 0);

        let grow = |epoch, partitions, now| {
            let (mut out, ticket) = sessions.take(growing, epoch, false, now).unwrap();
            let partition = |partition| FetchPartition { partition, ..Default::default() };
            let partitions = (0..partitions).map(partition).collect();
            out.update(&[FetchTopic { topic: "t".into(), partitions, ..Default::default() }], &[]);
            ticket.put_back(out, now)
        };
        let last = start + Duration::from_secs(130);
        assert_eq!(grow(1, 8, last), growing, "who has been silent since the start makes room");
        assert_eq!(sessions.take(silent, 1, false, last).err(), Some(ErrorCode::FetchSessionIdNotFound));
        assert_eq!(grow(2, 9, last), 0, "nobody else has been");
        assert_eq!(sessions.take(growing, 3, false, last).err(), Some(ErrorCode::FetchSessionIdNotFound));
        assert_ne!(sessions.admit(session(8), last, &mut draw), 0, "it has left its room");
    }

    #[test]
    fn repeated_partitions_of_a_large_request_are_read_once() {
        let partitions = (0..1_000).map(|at| FetchPartition { partition: at % 3, ..Default::default() }).collect();
        let mut session = Session::new(&[FetchTopic { topic: "t".into(), partitions, ..Default::default() }], false);
        assert_eq!(session.len(), 3);
        session.keep();
        assert_eq!(session.len(), 3);
    }
}
