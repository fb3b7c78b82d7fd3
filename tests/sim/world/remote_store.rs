//! A simulated object store, which all machines of a run share.
//!
//! A request takes effect in [`SimStore::step`], between two steps of the simulation. It does so even if its sender has
//! received an error, or has been killed. Damage is an overlay on the stored bytes, so that it can be repaired.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::executor::BoxFuture;
use dohle::base::object_store::{ObjectInfo, ObjectStore, ObjectStoreFactory};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::rng::SharedRng;
use super::trace::Trace;

pub const STORE_URL: &str = "s3://bucket";

/// The longest time after which a request takes effect.
pub const MAX_DELAY_MS: u64 = 5_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    Healthy,
    /// Some requests are slow, and some fail before or after they take effect.
    Flaky,
    /// Every new request fails without an effect.
    Down,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    Corrupt,
    Truncate,
    Lose,
}

/// The keys of the objects that one step has destroyed.
#[derive(Default)]
pub struct Destroyed {
    pub deleted: Vec<String>,
    /// The keys that were written with other bytes than at some earlier time.
    pub overwritten: Vec<String>,
}

#[derive(Clone)]
pub struct SimStore {
    state: Arc<Mutex<State>>,
    is_archive: bool,
}

type Effect = Box<dyn FnOnce(&mut State) + Send>;

struct State {
    rng: SharedRng,
    trace: Trace,
    now: Duration,
    condition: Condition,
    pending: Vec<(Duration, Effect)>,
    /// The time at which each existing object was written.
    objects: BTreeMap<String, Duration>,
    /// The bytes of every object that was ever written.
    archive: BTreeMap<String, Bytes>,
    /// The bytes that readers get instead of each damaged object, or `None` if it is lost.
    damaged: BTreeMap<String, Option<Bytes>>,
    ever_damaged: BTreeSet<String>,
    destroyed: Destroyed,
    counts: BTreeMap<&'static str, u64>,
}

impl SimStore {
    pub fn new(rng: SharedRng, trace: &Trace) -> Self {
        let state = State {
            rng,
            trace: trace.with_source("store"),
            now: Duration::ZERO,
            condition: Condition::Healthy,
            pending: Vec::new(),
            objects: BTreeMap::new(),
            archive: BTreeMap::new(),
            damaged: BTreeMap::new(),
            ever_damaged: BTreeSet::new(),
            destroyed: Destroyed::default(),
            counts: BTreeMap::new(),
        };
        Self { state: Arc::new(Mutex::new(state)), is_archive: false }
    }

    /// Returns a handle for the checks. Its `get` returns at once, with the intact bytes even of a deleted object.
    pub fn archive(&self) -> Self {
        Self { state: Arc::clone(&self.state), is_archive: true }
    }

    /// Performs the requests that are due. Call this after every step of the simulation.
    pub fn step(&self, now: Duration) -> Destroyed {
        let mut state = self.lock();
        state.now = now;
        let due: Vec<(Duration, Effect)> = state.pending.extract_if(.., |(time, _)| *time <= now).collect();
        for (_, effect) in due {
            effect(&mut state);
        }
        std::mem::take(&mut state.destroyed)
    }

    pub fn set_condition(&self, condition: Condition) {
        let mut state = self.lock();
        state.condition = condition;
        state.count("store outages", condition == Condition::Down);
        state.log(format_args!("is {condition:?}"));
    }

    /// Damages an existing object until [`Self::repair`].
    pub fn damage(&self, key: &str, damage: Damage) {
        let mut state = self.lock();
        let mut bytes = state.archive[key].to_vec();
        let position = state.rng.below(bytes.len() as u64) as usize;
        match damage {
            Damage::Corrupt => bytes[position] ^= 1,
            Damage::Truncate | Damage::Lose => bytes.truncate(position),
        }
        state.damaged.insert(key.to_owned(), (damage != Damage::Lose).then(|| Bytes::from(bytes)));
        state.ever_damaged.insert(key.to_owned());
        state.count("damaged objects", true);
        state.log(format_args!("{damage:?} {key} at byte {position}"));
    }

    pub fn repair(&self) {
        self.lock().damaged.clear();
    }

    /// Returns the keys of all objects that were ever damaged.
    pub fn ever_damaged(&self) -> BTreeSet<String> {
        self.lock().ever_damaged.clone()
    }

    /// Returns the existing objects below `prefix`, including lost ones, with the times at which they were written.
    pub fn objects(&self, prefix: &str) -> BTreeMap<String, Duration> {
        self.lock().below(prefix).map(|(key, time)| (key.clone(), *time)).collect()
    }

    /// Returns the bytes that were written under a key, even if the object has been damaged or deleted since.
    pub fn written_bytes(&self, key: &str) -> Option<Bytes> {
        self.lock().archive.get(key).cloned()
    }

    pub fn count(&self, name: &'static str) {
        self.lock().count(name, true);
    }

    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.lock().counts.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("lock poisoned")
    }

    fn call<T: Send + 'static>(
        &self,
        request: String,
        perform: impl FnOnce(&mut State) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        Box::pin(async move {
            let (sender, response) = oneshot::channel();
            let effect: Effect = Box::new(move |state: &mut State| drop(sender.send(perform(state))));
            let failure_ms = self.lock().schedule(&request, effect);
            if let Some(ms) = failure_ms {
                sleep(Duration::from_millis(ms)).await;
                return Err(io::Error::other("the simulated store has failed the request"));
            }
            response.await.expect("a request that does not fail takes effect")
        })
    }
}

impl State {
    /// Decides whether and when a request takes effect. Returns the milliseconds after which it fails, if it does.
    fn schedule(&mut self, request: &str, effect: Effect) -> Option<u64> {
        let rng = &self.rng;
        let (effect_ms, failure_ms) = match (self.condition, rng.below(100)) {
            (Condition::Down, _) => (None, Some(rng.between(20, 500))),
            (Condition::Flaky, 0..2) => (None, Some(rng.between(1, 100))),
            (Condition::Flaky, 2) => (Some(rng.between(1, 10)), Some(rng.between(20, 100))),
            (Condition::Flaky, 3..5) => (Some(rng.between(200, MAX_DELAY_MS)), Some(rng.between(20, 100))),
            (Condition::Flaky, 5..9) => (Some(rng.between(100, 1_000)), None),
            (Condition::Flaky | Condition::Healthy, _) => (Some(rng.between(1, 8)), None),
        };
        if self.condition == Condition::Flaky && failure_ms.is_some() {
            self.log(format_args!("fails {request}, which takes effect after {effect_ms:?} ms"));
        }
        let is_write = request.starts_with("PUT") || request.starts_with("DELETE");
        self.count("writes after failures", is_write && failure_ms.is_some() && effect_ms.is_some());
        if let Some(ms) = effect_ms {
            self.pending.push((self.now + Duration::from_millis(ms), effect));
        }
        failure_ms
    }

    fn put(&mut self, key: String, bytes: Bytes) {
        // Claims are written in every round, and would crowd out the rest of the trace.
        if !key.contains("/owner/claim-") {
            self.log(format_args!("wrote {key}, {} bytes", bytes.len()));
        }
        if self.archive.get(&key).is_some_and(|earlier| *earlier != bytes) {
            self.destroyed.overwritten.push(key.clone());
        }
        self.archive.insert(key.clone(), bytes);
        self.objects.insert(key, self.now);
    }

    fn delete(&mut self, key: String) {
        if self.objects.remove(&key).is_none() {
            return;
        }
        if !key.contains("/owner/claim-") {
            self.log(format_args!("deleted {key}"));
        }
        self.count("deleted objects", key.contains("/topics/"));
        self.destroyed.deleted.push(key);
    }

    /// Returns an object as a reader finds it.
    fn visible_bytes(&self, key: &str) -> Option<&Bytes> {
        let intact = self.archive.get(key).filter(|_| self.objects.contains_key(key))?;
        self.damaged.get(key).map_or(Some(intact), Option::as_ref)
    }

    fn list(&self, prefix: &str) -> Vec<ObjectInfo> {
        let describe = |key: &String, written_at: &Duration| {
            let size = self.visible_bytes(key)?.len() as u64;
            Some(ObjectInfo { key: key.clone(), size, modified: WallMillis(written_at.as_millis() as i64) })
        };
        self.below(prefix).filter_map(|(key, written_at)| describe(key, written_at)).collect()
    }

    fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a Duration)> {
        self.objects.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix))
    }

    fn count(&mut self, name: &'static str, has_occurred: bool) {
        *self.counts.entry(name).or_default() += u64::from(has_occurred);
    }

    fn log(&self, event: std::fmt::Arguments<'_>) {
        self.trace.event_at(self.now.as_micros(), event);
    }
}

fn read_range(object: Option<&Bytes>, range: Range<u64>) -> io::Result<Bytes> {
    let bytes = object.ok_or(io::ErrorKind::NotFound)?;
    let size = bytes.len() as u64;
    Ok(bytes.slice(range.start.min(size) as usize..range.end.min(size) as usize))
}

fn limit_listing<T>(listing: Vec<T>, limit: usize) -> io::Result<Vec<T>> {
    if listing.len() > limit { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(listing) }
}

impl ObjectStoreFactory for SimStore {
    fn open(&self, url: &str) -> io::Result<Arc<dyn ObjectStore>> {
        assert_eq!(url, STORE_URL, "the simulated store has only one URL");
        Ok(Arc::new(self.clone()))
    }
}

impl ObjectStore for SimStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        let key = key.to_owned();
        self.call(format!("PUT {key}"), move |state| {
            state.put(key, data);
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        if self.is_archive {
            return Box::pin(ready(read_range(self.written_bytes(key).as_ref(), range)));
        }
        let key = key.to_owned();
        self.call(format!("GET {key}"), move |state| {
            state.count("remote reads", key.ends_with(".log"));
            read_range(state.visible_bytes(&key), range)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        let prefix = prefix.to_owned();
        self.call(format!("LIST {prefix}"), move |state| limit_listing(state.list(&prefix), limit))
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let prefix = prefix.to_owned();
        self.call(format!("LIST {prefix}"), move |state| {
            let mut names = BTreeSet::new();
            for object in state.list(&prefix) {
                names.extend(object.key[prefix.len()..].split_once('/').map(|(name, _)| name.to_owned()));
            }
            limit_listing(Vec::from_iter(names), limit)
        })
    }

    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        let keys = keys.to_vec();
        self.call(format!("DELETE of {} objects from {:?}", keys.len(), keys.first()), move |state| {
            keys.into_iter().for_each(|key| state.delete(key));
            Ok(())
        })
    }
}
