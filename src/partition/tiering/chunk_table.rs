//! Decides which chunks the read cache holds, and what it reads ahead. It does no I/O and reads no clock.
//!
//! ```text
//!            for a reader                 read in part             read to its end
//!   Loading ──────────────► Awaited ───────────────► Unfinished ─────────────────► Idle
//!      └──────────────────────────────────────────────────┘ read ahead
//! ```
//!
//! A chunk that is not read for [`GRACE`] becomes idle too.
//!
//! Invariants:
//! - All chunks, including those that are loading, fit in the capacity. A chunk that is larger than that is held alone.
//! - A chunk that is loading or awaited is *held*, and is never evicted. Each load thus lets its reader advance.
//! - A principal holds only its share, or a single chunk, so that one that never takes its chunks leaves room.
//! - Reading ahead evicts only idle chunks, and stops once half of the capacity is not idle.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::chunk::Chunk;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::remote::{Block, PartitionKey};

/// How long a chunk is kept for a reader that does not come. One that is waiting is woken, and comes at once.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// How far the cache reads ahead of a reader that has finished its first chunk. The distance then doubles with each
/// round of requests. At its maximum, a reader gets 640 MiB/s from a store whose requests take 50 ms.
const FIRST_WINDOW_BYTES: u64 = 4 << 20;
const MAX_WINDOW_BYTES: u64 = 32 << 20;

/// The number of requests that fill a window. Fewer requests are cheaper, and more of them overlap better.
const REQUESTS_PER_WINDOW: u64 = 4;

/// A partition in one leader epoch. A leader never truncates its log, so an offset then always means the same record.
pub(super) type Source = (PartitionKey, LeaderEpoch);

/// A source and the first offset of a chunk.
pub(super) type ChunkKey = (Source, Offset);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Stage {
    Loading,
    Awaited,
    Unfinished,
    Idle,
}

/// The reason to load a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Reader,
    ReadAhead { window: u64 },
}

/// The room that a chunk needs.
#[derive(Clone)]
pub(super) struct Reservation {
    pub key: ChunkKey,
    pub end: Offset,
    pub bytes: u64,
    pub owner: Owner,
    pub purpose: Purpose,
}

struct Slot {
    reservation: Reservation,
    /// This is `None` while the chunk is loading.
    chunk: Option<Arc<Chunk>>,
    /// How far to read ahead once a reader has finished this chunk.
    window: u64,
    /// The slot's key in `ChunkTable::order`, and the time when it got that key.
    place: (Stage, u64),
    since: Millis,
}

pub(super) struct ChunkTable {
    capacity: u64,
    slots: BTreeMap<ChunkKey, Slot>,
    /// The chunks of each stage, with the least recently used one first.
    order: BTreeMap<(Stage, u64), ChunkKey>,
    next_place: u64,
    bytes_by_stage: [u64; 4],
    held_by_owner: BTreeMap<Owner, u64>,
}

impl ChunkTable {
    pub fn new(capacity: u64) -> Self {
        Self {
            capacity,
            slots: BTreeMap::new(),
            order: BTreeMap::new(),
            next_place: 0,
            bytes_by_stage: [0; 4],
            held_by_owner: BTreeMap::new(),
        }
    }

    pub fn used_bytes(&self) -> u64 {
        self.bytes_by_stage.iter().sum()
    }

    /// Returns the chunk that has `offset`, if it has been loaded.
    pub fn find(&self, source: Source, offset: Offset) -> Option<(ChunkKey, Arc<Chunk>)> {
        let slot = self.find_slot(source, offset)?;
        Some((slot.reservation.key, slot.chunk.clone()?))
    }

    /// Returns whether a chunk has `offset`, even if it is still loading.
    pub fn covers(&self, source: Source, offset: Offset) -> bool {
        self.find_slot(source, offset).is_some()
    }

    /// Returns whether the reservation's owner may hold that much more. If not, it must not delay other owners.
    pub fn is_within_share(&mut self, reservation: &Reservation, now: Millis) -> bool {
        self.expire(now);
        let Some(own) = self.held_by_owner.get(&reservation.owner) else { return true };
        own + reservation.bytes <= reservation.owner.allowance(self.capacity, self.held_bytes() - own)
    }

    /// Makes room for a chunk whose offsets are not covered, and returns whether that was possible.
    pub fn try_reserve(&mut self, reservation: &Reservation, now: Millis) -> bool {
        self.expire(now);
        let held = self.held_bytes();
        let (has_room, window) = match reservation.purpose {
            Purpose::Reader => (held == 0 || held + reservation.bytes <= self.capacity, FIRST_WINDOW_BYTES),
            Purpose::ReadAhead { window } => {
                let busy = held + self.bytes_by_stage[Stage::Unfinished as usize];
                (busy + reservation.bytes <= self.capacity / 2, 2 * window)
            }
        };
        if !has_room {
            return false;
        }

        while self.used_bytes() + reservation.bytes > self.capacity {
            let Some(key) = self.find_oldest(Stage::Idle).or_else(|| self.find_oldest(Stage::Unfinished)) else {
                break;
            };
            self.remove(key);
        }
        let slot =
            Slot { reservation: reservation.clone(), chunk: None, window, place: (Stage::Loading, 0), since: now };
        self.insert(slot, Stage::Loading, now);
        true
    }

    /// Ends a load. Without a chunk, it has failed and its room is released.
    pub fn on_loaded(&mut self, key: ChunkKey, chunk: Option<Chunk>, now: Millis) {
        let (Some(slot), Some(chunk)) = (self.remove(key), chunk) else { return };
        let stage = if slot.reservation.purpose == Purpose::Reader { Stage::Awaited } else { Stage::Unfinished };
        self.insert(Slot { chunk: Some(Arc::new(chunk)), ..slot }, stage, now);
    }

    /// Records that a reader has taken records from a chunk, and returns how far to read ahead of it.
    pub fn on_read(&mut self, key: ChunkKey, is_finished: bool, now: Millis) -> u64 {
        self.expire(now);

        // The chunk may have been evicted while the reader copied from it, and may be loading again.
        let is_loaded = self.slots.get(&key).is_some_and(|slot| slot.chunk.is_some());
        let Some(slot) = is_loaded.then(|| self.remove(key)).flatten() else { return 0 };
        let window = slot.window.min(MAX_WINDOW_BYTES).min(self.capacity / 4);
        self.insert(slot, if is_finished { Stage::Idle } else { Stage::Unfinished }, now);
        if is_finished { window } else { 0 }
    }

    /// Chooses the requests that read ahead within one segment, as ranges of indexes in `blocks`. The first block is
    /// `distance` bytes ahead of the reader.
    ///
    /// A request that starts within the window has its full size. Otherwise each would be as small as a reader's step.
    pub fn plan_requests(&self, source: Source, blocks: &[Block], mut distance: u64, window: u64) -> Vec<Range<usize>> {
        let mut requests: Vec<Range<usize>> = Vec::new();
        let mut request_bytes = 0;
        for (index, block) in blocks.iter().enumerate() {
            let is_missing = !self.covers(source, block.base);
            let has_room = request_bytes < window / REQUESTS_PER_WINDOW;
            let open = requests.last_mut().filter(|it| it.end == index && blocks[it.start].object == block.object);
            match open {
                Some(request) if is_missing && has_room => request.end += 1,
                _ if distance >= window => break,
                _ if is_missing => {
                    requests.push(index..index + 1);
                    request_bytes = 0;
                }
                _ => {}
            }
            request_bytes += u64::from(block.size);
            distance += u64::from(block.size);
        }
        requests
    }

    fn held_bytes(&self) -> u64 {
        self.bytes_by_stage[Stage::Loading as usize] + self.bytes_by_stage[Stage::Awaited as usize]
    }

    fn find_slot(&self, source: Source, offset: Offset) -> Option<&Slot> {
        let ((found, _), slot) = self.slots.range(..=(source, offset)).next_back()?;
        (*found == source && offset < slot.reservation.end).then_some(slot)
    }

    fn find_oldest(&self, stage: Stage) -> Option<ChunkKey> {
        self.order.range((stage, 0)..=(stage, u64::MAX)).next().map(|(_, key)| *key)
    }

    /// Makes the chunks idle whose readers have not come.
    fn expire(&mut self, now: Millis) {
        for stage in [Stage::Awaited, Stage::Unfinished] {
            while let Some(key) = self.find_oldest(stage)
                && self.slots[&key].since + GRACE <= now
                && let Some(slot) = self.remove(key)
            {
                // A slow reader gains nothing from a large window, which would be evicted before it is read.
                self.insert(Slot { window: FIRST_WINDOW_BYTES, ..slot }, Stage::Idle, now);
            }
        }
    }

    fn insert(&mut self, slot: Slot, stage: Stage, now: Millis) {
        let Reservation { key, bytes, .. } = slot.reservation;
        let place = (stage, self.next_place);
        self.next_place += 1;
        self.order.insert(place, key);
        self.bytes_by_stage[stage as usize] += bytes;
        if stage <= Stage::Awaited {
            *self.held_by_owner.entry(slot.reservation.owner.clone()).or_default() += bytes;
        }
        self.slots.insert(key, Slot { place, since: now, ..slot });
    }

    fn remove(&mut self, key: ChunkKey) -> Option<Slot> {
        let slot = self.slots.remove(&key)?;
        let Reservation { bytes, owner, .. } = &slot.reservation;
        let (stage, _) = slot.place;
        self.order.remove(&slot.place);
        self.bytes_by_stage[stage as usize] -= bytes;
        if stage <= Stage::Awaited
            && let Some(held) = self.held_by_owner.get_mut(owner)
        {
            *held -= bytes;
            if *held == 0 {
                self.held_by_owner.remove(owner);
            }
        }
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::tiering::chunk::tests::encode;

    const MIB: u64 = 1 << 20;
    const NOW: Millis = Millis(0);

    /// Returns a reservation for the single offset `offset`.
    fn reservation(offset: i64, mebibytes: u64, owner: &str, purpose: Purpose) -> Reservation {
        let key = (Source::default(), Offset(offset));
        Reservation { key, end: Offset(offset + 1), bytes: mebibytes * MIB, owner: Owner::new(owner), purpose }
    }

    /// Loads a chunk if the rules allow it, and returns whether they did.
    fn load(table: &mut ChunkTable, reservation: &Reservation, now: Millis) -> bool {
        let is_admitted = table.is_within_share(reservation, now) && table.try_reserve(reservation, now);
        if is_admitted {
            let chunk = Chunk::new(vec![encode([reservation.key.1.0], 1)], reservation.end, Vec::new());
            table.on_loaded(reservation.key, chunk, now);
        }
        is_admitted
    }

    fn covered(table: &ChunkTable) -> Vec<i64> {
        (0..100).filter(|offset| table.covers(Source::default(), Offset(*offset))).collect()
    }

    #[test]
    fn a_chunk_is_kept_until_its_reader_has_had_a_chance() {
        let mut table = ChunkTable::new(MIB);
        let [first, second, third] = [1, 2, 3].map(|offset| reservation(offset, 2, "", Purpose::Reader));
        assert!(load(&mut table, &first, NOW), "a chunk that exceeds the capacity should be held alone");
        assert!(!load(&mut table, &second, Millis(4_999)));

        table.on_read(first.key, false, Millis(4_999));
        assert!(load(&mut table, &second, Millis(5_000)));
        assert!(!load(&mut table, &third, Millis(9_999)));
        assert!(load(&mut table, &third, Millis(10_000)));
        assert_eq!((covered(&table), table.used_bytes()), (vec![3], 2 * MIB));
    }

    #[test]
    fn loads_in_flight_count_until_they_end() {
        let mut table = ChunkTable::new(4 * MIB);
        let admitted =
            (0..200).filter(|offset| table.try_reserve(&reservation(*offset, 1, "", Purpose::Reader), NOW)).count();
        assert_eq!(admitted, 4);

        let next = reservation(9, 1, "", Purpose::Reader);
        assert!(!table.try_reserve(&next, Millis(60_000)));
        table.on_loaded((Source::default(), Offset(0)), None, Millis(60_000));
        assert!(table.try_reserve(&next, Millis(60_000)));
    }

    #[test]
    fn a_principal_that_never_takes_its_chunks_leaves_room() {
        let mut table = ChunkTable::new(20 * MIB);
        let flood = (0..50).filter(|offset| load(&mut table, &reservation(*offset, 1, "eve", Purpose::Reader), NOW));
        assert_eq!(flood.count(), 18);
        assert!(load(&mut table, &reservation(60, 1, "bob", Purpose::Reader), NOW));
    }

    #[test]
    fn reading_ahead_uses_half_of_the_cache_and_gives_way_to_readers() {
        let mut table = ChunkTable::new(8 * MIB);
        let ahead = |offset| reservation(offset, 2, "", Purpose::ReadAhead { window: MIB });
        assert_eq!([1, 2, 3].map(|offset| load(&mut table, &ahead(offset), NOW)), [true, true, false]);
        table.on_read(ahead(2).key, true, NOW);

        assert!(load(&mut table, &reservation(10, 6, "", Purpose::Reader), NOW));
        assert_eq!(covered(&table), [1, 10], "the finished chunk should go first, although it was used later");
        assert!(load(&mut table, &reservation(11, 2, "", Purpose::Reader), NOW));
        assert_eq!(covered(&table), [10, 11]);
    }

    #[test]
    fn the_window_grows_while_a_reader_keeps_up() {
        let mut table = ChunkTable::new(256 * MIB);
        let mut purpose = Purpose::Reader;
        let windows = [(1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 5_000)].map(|(offset, read_at)| {
            let reservation = reservation(offset, 1, "", purpose);
            assert!(load(&mut table, &reservation, NOW));
            assert_eq!(table.on_read(reservation.key, false, Millis(read_at)), 0);
            let window = table.on_read(reservation.key, true, Millis(read_at));
            purpose = Purpose::ReadAhead { window };
            window / MIB
        });
        assert_eq!(windows, [4, 8, 16, 32, 32, 4]);
    }

    #[test]
    fn requests_skip_cached_blocks_and_stay_within_an_object() {
        let block = |offset: u32| Block {
            base: Offset(offset.into()),
            end: Offset(i64::from(offset) + 1),
            object: offset / 8,
            position: 0,
            size: 1 << 20,
            crc: 0,
            max_timestamp: None,
        };
        let blocks: Vec<Block> = (0..40).map(block).collect();
        let mut table = ChunkTable::new(256 * MIB);
        assert!(table.try_reserve(&reservation(2, 1, "", Purpose::Reader), NOW));

        let plan = |distance| table.plan_requests(Source::default(), &blocks, distance * MIB, 16 * MIB);
        assert_eq!(plan(3), [0..2, 3..7, 7..8, 8..12, 12..16]);
        assert_eq!(plan(12), [0..2, 3..7]);
        assert!(plan(16).is_empty());
    }
}
