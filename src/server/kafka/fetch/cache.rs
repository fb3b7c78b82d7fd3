//! Stores fetch sessions between requests.
//!
//! A request checks its session out and returns it afterwards, so the lock is held only for map operations. No other
//! request can use a checked-out session. If the request ends without a response, the session is closed.
//!
//! A session belongs to the principal that created it. For any other principal, it does not exist.
//!
//! As in Kafka, `max.incremental.fetch.session.cache.slots` limits the number of sessions. When the cache is full, a
//! new session evicts one that has been unused for two minutes. Failing that, it evicts its owner's smallest session
//! older than two minutes if that is smaller than itself, because large sessions save the most. A client that gets no
//! slot is served without a session.
//!
//! The total number of partitions is limited too, because a session can list as many as fit in a request, whether they
//! exist or not. That limit only evicts sessions that have been unused for two minutes.
//!
//! A principal may use only its share of both totals (`base/ledger.rs`), and never evicts a session that another
//! principal is using.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::session::FetchSession;
use crate::base::ledger::{Ledger, Owner, Usage};
use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;
use crate::kafka_wire::ErrorCode;
use crate::security::Principal;

/// A fetch session that was used within this time is not evicted. Kafka uses the same value.
const FETCH_SESSION_EVICTION: Duration = Duration::from_secs(120);

/// The broker's cache of fetch sessions. Clones share the same cache.
#[derive(Clone)]
pub struct SessionCache {
    cache: Arc<Mutex<CacheState>>,
}

struct CacheState {
    entries: BTreeMap<i32, CachedSession>,
    slots: Ledger,
    max_slots: u64,
    /// The weight of the sessions, in partitions.
    partitions: Ledger,
    max_partitions: u64,
}

struct CachedSession {
    owner: Principal,
    charged_to: Owner,
    /// The fetch session, or `None` while a request is using it.
    session: Option<FetchSession>,
    /// The session epoch expected in the next request.
    epoch: i32,
    uses_ids: bool,
    size: u64,
    created_at: Instant,
    used_at: Instant,
}

/// A request's exclusive use of a cached fetch session. Dropping it without calling `check_in` closes the session.
pub(crate) struct SessionLease {
    id: i32,
    sessions: SessionCache,
    is_checked_out: bool,
}

impl SessionCache {
    pub fn new(max_slots: u64, max_partitions: u64) -> Self {
        let slots = Ledger::new("fetch_sessions");
        let partitions = Ledger::new("fetch_session_partitions");
        let state = CacheState { entries: BTreeMap::new(), slots, max_slots, partitions, max_partitions };
        Self { cache: Arc::new(Mutex::new(state)) }
    }

    /// Returns the sessions and their partitions by owner.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let cache = self.lock();
        [cache.slots.usage(cache.max_slots), cache.partitions.usage(cache.max_partitions)].concat()
    }

    /// Takes a fetch session for one request's exclusive use. Validates its session epoch and use of topic ids first.
    pub(crate) fn check_out(
        &self,
        owner: &Principal,
        id: i32,
        epoch: i32,
        uses_ids: bool,
        now: Instant,
    ) -> Result<(FetchSession, SessionLease), ErrorCode> {
        let mut cache = self.lock();
        let entry = cache.entries.get_mut(&id);
        let entry = entry.filter(|entry| entry.owner == *owner || Mutant::FetchSessionOwnerIgnored.is_enabled());
        let entry = entry.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if entry.epoch != epoch || entry.session.is_none() {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if entry.uses_ids != uses_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        entry.epoch = epoch.checked_add(1).unwrap_or(1);
        entry.used_at = now;
        let session = entry.session.take().expect("checked above");
        Ok((session, SessionLease { id, sessions: self.clone(), is_checked_out: true }))
    }

    /// Stores a new session, calling `random_id` to pick an unused id. Returns the id, or 0 if the cache is full.
    pub fn insert(
        &self,
        owner: &Principal,
        charged_to: &Owner,
        mut session: FetchSession,
        now: Instant,
        mut random_id: impl FnMut() -> i32,
    ) -> i32 {
        let mut cache = self.lock();
        if !cache.free_slot(charged_to, session.weight() as u64, now) {
            return 0;
        }
        let id = loop {
            let id = random_id() & i32::MAX;
            if id != 0 && !cache.entries.contains_key(&id) {
                break id;
            }
        };
        session.build_index();
        let uses_ids = session.uses_ids();
        let size = session.weight() as u64;
        cache.slots.add(charged_to, 1);
        cache.partitions.add(charged_to, size);
        let cached = CachedSession {
            owner: owner.clone(),
            charged_to: charged_to.clone(),
            session: Some(session),
            epoch: 1,
            uses_ids,
            size,
            created_at: now,
            used_at: now,
        };
        cache.entries.insert(id, cached);
        id
    }

    /// Closes a fetch session, even if a request is using it.
    pub fn close(&self, owner: &Principal, id: i32) {
        let mut cache = self.lock();
        if cache.entries.get(&id).is_some_and(|entry| entry.owner == *owner) {
            cache.remove(id);
        }
    }

    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.cache.lock()
    }
}

impl SessionLease {
    /// Puts the session back in the cache after a request, unless it was closed or evicted in the meantime. Returns the
    /// session id. If the cache has no room for the session's partitions, closes the session and returns 0.
    pub fn check_in(mut self, session: FetchSession, now: Instant) -> i32 {
        self.is_checked_out = false;
        let cache = &mut *self.sessions.lock();
        let Some(entry) = cache.entries.get_mut(&self.id).filter(|entry| entry.session.is_none()) else {
            return self.id;
        };
        let before = entry.size;
        let size = session.weight() as u64;
        entry.session = Some(session);
        if size == before {
            return self.id;
        }

        // The search for room may evict this session itself, so its size and its charge change together afterwards.
        let owner = entry.charged_to.clone();
        let has_room = cache.evict_to_fit(&owner, size.saturating_sub(before), now);
        let Some(entry) = cache.entries.get_mut(&self.id).filter(|_| has_room) else {
            cache.remove(self.id);
            return 0;
        };
        entry.size = size;
        cache.partitions.subtract(&owner, before);
        cache.partitions.add(&owner, size);
        self.id
    }
}

impl Drop for SessionLease {
    fn drop(&mut self) {
        if self.is_checked_out {
            self.sessions.lock().remove(self.id);
        }
    }
}

impl CacheState {
    fn free_slot(&mut self, owner: &Owner, size: u64, now: Instant) -> bool {
        if !self.evict_to_fit(owner, size, now) {
            return false;
        }
        while !self.has_slot(owner) {
            let Some(id) = self.find_stale(now) else { return self.replace_smaller(owner, size, now) };
            self.remove(id);
        }
        true
    }

    fn has_slot(&self, owner: &Owner) -> bool {
        self.slots.check(owner, 1, self.max_slots).is_ok()
    }

    /// Evicts the owner's smallest old session if it has fewer than `size` partitions. Returns whether a slot is free.
    fn replace_smaller(&mut self, owner: &Owner, size: u64, now: Instant) -> bool {
        let own = self.entries.iter().filter(|(_, entry)| entry.charged_to == *owner);
        let old = own.filter(|(_, entry)| is_old(entry.created_at, now));
        let smaller = old.min_by_key(|(_, entry)| entry.size).filter(|(_, entry)| entry.size < size);
        let Some((&id, _)) = smaller else { return false };
        self.remove(id);
        self.has_slot(owner)
    }

    /// Evicts sessions unused for two minutes to make room for `more` partitions. Returns whether there is enough room.
    fn evict_to_fit(&mut self, owner: &Owner, more: u64, now: Instant) -> bool {
        while self.partitions.check(owner, more, self.max_partitions).is_err() {
            let Some(id) = self.find_stale(now) else { return false };
            self.remove(id);
        }
        true
    }

    /// Returns the least recently used session, if it has been unused for over two minutes.
    fn find_stale(&self, now: Instant) -> Option<i32> {
        let (id, entry) = self.entries.iter().min_by_key(|(_, entry)| entry.used_at)?;
        is_old(entry.used_at, now).then_some(*id)
    }

    fn remove(&mut self, id: i32) {
        if let Some(entry) = self.entries.remove(&id) {
            self.slots.subtract(&entry.charged_to, 1);
            self.partitions.subtract(&entry.charged_to, entry.size);
        }
    }
}

fn is_old(since: Instant, now: Instant) -> bool {
    now.duration_since(since) > FETCH_SESSION_EVICTION
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::kafka_wire::messages::fetch::{FetchPartition, FetchTopic, ForgottenTopic};

    fn session(partitions: i32) -> FetchSession {
        let partition = |partition| FetchPartition { partition, ..Default::default() };
        let partitions = (0..partitions).map(partition).collect();
        FetchSession::new(&[FetchTopic { topic: "t".into(), partitions, ..Default::default() }], false)
    }

    fn owner() -> Principal {
        Principal::user("alice")
    }

    fn ids() -> impl FnMut() -> i32 {
        let mut last = 0;
        move || {
            last += 1;
            last
        }
    }

    #[test]
    fn other_principals_cannot_use_or_close_a_session() {
        let (sessions, now, other) = (SessionCache::new(10, 100), Instant::now(), Principal::user("mallory"));
        let id = sessions.insert(&owner(), &Owner::CLUSTER, session(1), now, ids());
        for epoch in [1, 2] {
            assert_eq!(
                sessions.check_out(&other, id, epoch, false, now).err(),
                Some(ErrorCode::FetchSessionIdNotFound)
            );
        }
        sessions.close(&other, id);
        assert_eq!(sessions.check_out(&owner(), id, 1, false, now).err(), None);
    }

    #[test]
    fn session_requests_must_be_sequential() {
        let (sessions, now) = (SessionCache::new(10, 100), Instant::now());
        let id = sessions.insert(&owner(), &Owner::CLUSTER, session(1), now, ids());
        let error = |id, epoch, uses_ids| sessions.check_out(&owner(), id, epoch, uses_ids, now).err();
        let (not_found, invalid_epoch) = (ErrorCode::FetchSessionIdNotFound, ErrorCode::InvalidFetchSessionEpoch);
        assert_eq!(error(id + 1, 1, false), Some(not_found));
        assert_eq!(error(id, 2, false), Some(invalid_epoch));
        assert_eq!(error(id, 1, true), Some(ErrorCode::FetchSessionTopicIdError));

        let (first, lease) = sessions.check_out(&owner(), id, 1, false, now).unwrap();
        assert_eq!(error(id, 2, false), Some(invalid_epoch), "a session in use should reject other requests");
        lease.check_in(first, now);
        assert_eq!(error(id, 1, false), Some(invalid_epoch), "a session epoch should not be reusable");
        let (_, lease) = sessions.check_out(&owner(), id, 2, false, now).unwrap();
        drop(lease);
        assert_eq!(error(id, 3, false), Some(not_found), "dropping the lease should close the session");
    }

    #[test]
    fn session_closed_while_checked_out_stays_closed() {
        let (sessions, now) = (SessionCache::new(10, 100), Instant::now());
        let id = sessions.insert(&owner(), &Owner::CLUSTER, session(1), now, ids());
        let (out, lease) = sessions.check_out(&owner(), id, 1, false, now).unwrap();
        sessions.close(&owner(), id);
        lease.check_in(out, now);
        assert_eq!(sessions.check_out(&owner(), id, 2, false, now).err(), Some(ErrorCode::FetchSessionIdNotFound));
    }

    #[test]
    fn full_cache_evicts_stale_or_smaller_old_sessions() {
        let (sessions, mut random_id) = (SessionCache::new(2, 100), ids());
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let small = sessions.insert(&owner(), &Owner::CLUSTER, session(1), at(0), &mut random_id);
        let middle = sessions.insert(&owner(), &Owner::CLUSTER, session(5), at(0), &mut random_id);
        let large = sessions.insert(&owner(), &Owner::CLUSTER, session(9), at(60), &mut random_id);
        assert_eq!(large, 0, "sessions younger than two minutes should not be evicted");

        for (id, epoch) in [(small, 1), (middle, 1)] {
            let (session, lease) = sessions.check_out(&owner(), id, epoch, false, at(100)).unwrap();
            lease.check_in(session, at(100));
        }
        let equal = sessions.insert(&owner(), &Owner::CLUSTER, session(1), at(130), &mut random_id);
        assert_eq!(equal, 0, "a new session should not evict one of equal size");
        assert_ne!(sessions.insert(&owner(), &Owner::CLUSTER, session(9), at(130), &mut random_id), 0);
        assert_eq!(
            sessions.check_out(&owner(), small, 2, false, at(130)).err(),
            Some(ErrorCode::FetchSessionIdNotFound)
        );
        assert_ne!(
            sessions.insert(&owner(), &Owner::CLUSTER, session(1), at(230), &mut random_id),
            0,
            "a stale session should be evicted"
        );
        assert_eq!(
            sessions.check_out(&owner(), middle, 2, false, at(230)).err(),
            Some(ErrorCode::FetchSessionIdNotFound)
        );
    }

    #[test]
    fn a_principal_neither_fills_the_cache_nor_evicts_a_session_in_use() {
        let sessions = SessionCache::new(10, 100);
        let mut random_id = ids();
        let mut insert = |user: &str, partitions: i32, now: Instant| {
            let principal = Principal::user(user);
            sessions.insert(&principal, &Owner::new(principal.as_str()), session(partitions), now, &mut random_id)
        };
        let start = Instant::now();
        assert_eq!(insert("eve", 91, start), 0, "the partitions should be shared too");
        let small = insert("alice", 1, start);
        let (out, lease) = sessions.check_out(&owner(), small, 1, false, start + FETCH_SESSION_EVICTION).unwrap();
        lease.check_in(out, start + FETCH_SESSION_EVICTION);

        let later = start + FETCH_SESSION_EVICTION + Duration::from_secs(1);
        assert_eq!((0..20).filter(|_| insert("eve", 5, later) != 0).count(), 8);
        assert_ne!(insert("bob", 1, later), 0);
        assert_eq!(sessions.check_out(&owner(), small, 2, false, later).err(), None);
    }

    #[test]
    fn limits_the_total_number_of_partitions() {
        let (sessions, mut random_id) = (SessionCache::new(10, 10), ids());
        let start = Instant::now();
        let idle = sessions.insert(&owner(), &Owner::CLUSTER, session(3), start, &mut random_id);
        let later = start + Duration::from_secs(100);
        let growing = sessions.insert(&owner(), &Owner::CLUSTER, session(5), later, &mut random_id);
        let excess = sessions.insert(&owner(), &Owner::CLUSTER, session(3), later, &mut random_id);
        assert_eq!(excess, 0, "a session that exceeds the partition limit should not be cached");
        assert_ne!(sessions.insert(&owner(), &Owner::CLUSTER, session(2), later, &mut random_id), 0);

        let grow = |epoch, partitions, now| {
            let (mut out, lease) = sessions.check_out(&owner(), growing, epoch, false, now).unwrap();
            let partition = |partition| FetchPartition { partition, ..Default::default() };
            let partitions = (0..partitions).map(partition).collect();
            out.update(&[FetchTopic { topic: "t".into(), partitions, ..Default::default() }], &[]);
            lease.check_in(out, now)
        };
        let last = start + Duration::from_secs(130);
        assert_eq!(grow(1, 8, last), growing, "a growing session should evict a stale one");
        assert_eq!(sessions.check_out(&owner(), idle, 1, false, last).err(), Some(ErrorCode::FetchSessionIdNotFound));
        assert_eq!(
            grow(2, 9, last),
            0,
            "a session should close if it outgrows the limit and no other session can be evicted"
        );
        assert_eq!(
            sessions.check_out(&owner(), growing, 3, false, last).err(),
            Some(ErrorCode::FetchSessionIdNotFound)
        );
        assert_ne!(
            sessions.insert(&owner(), &Owner::CLUSTER, session(8), last, &mut random_id),
            0,
            "closing a session should free capacity"
        );
    }

    #[test]
    fn long_names_and_repeated_or_forgotten_partitions_count_against_the_total() {
        let topic = |name: &str, count| {
            let partitions = vec![FetchPartition::default(); count];
            FetchSession::new(&[FetchTopic { topic: name.into(), partitions, ..Default::default() }], false)
        };
        let mut emptied = session(200);
        emptied.build_index();
        let forgotten = ForgottenTopic { topic: "t".into(), partitions: (0..200).collect(), ..Default::default() };
        emptied.update(&[], &[forgotten]);

        let sessions = SessionCache::new(10, 100);
        let is_cached = |new| sessions.insert(&owner(), &Owner::CLUSTER, new, Instant::now(), ids()) != 0;
        assert_eq!([topic(&"t".repeat(32_000), 1), topic("t", 200), emptied].map(is_cached), [false; 3]);
        assert!(is_cached(topic(&"t".repeat(249), 100)));
    }

    #[test]
    fn repeated_partitions_of_a_large_request_are_read_once() {
        let partitions = (0..1_000).map(|at| FetchPartition { partition: at % 3, ..Default::default() }).collect();
        let mut session =
            FetchSession::new(&[FetchTopic { topic: "t".into(), partitions, ..Default::default() }], false);
        assert_eq!(session.len(), 3);
        session.build_index();
        assert_eq!(session.len(), 3);
    }
}
