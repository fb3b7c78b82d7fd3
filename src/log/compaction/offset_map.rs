//! A fixed-size hash table that maps each record key to its latest offset.
//!
//! A slot takes 24 bytes: a 128-bit hash of the key, and the offset plus one. An empty slot is all zeros, so untouched
//! pages use no memory. The maximum load factor is 90%.
//!
//! As in Kafka, only the hash identifies a key. At 128 bits, keys do not collide by chance. The hash depends on a
//! secret, because a client that could predict slots could choose keys for which every insertion probes all the earlier
//! ones. The secret decides only where a key is stored, and the map is full after a fixed number of keys, so all
//! replicas compact alike.

use std::hash::Hasher;

use crate::base::ids::Offset;

pub(super) const SLOT_BYTES: usize = 24;

const SLOT_WORDS: usize = SLOT_BYTES / size_of::<u64>();

pub(super) struct OffsetMap {
    words: Vec<u64>,
    len: usize,
    max_len: usize,
    secret: [u64; 2],
}

impl OffsetMap {
    /// Creates a map that is large enough for `keys` keys, but limited to `max_bytes` bytes.
    pub(super) fn new(max_bytes: usize, keys: usize, secret: [u64; 2]) -> Self {
        let needed = keys.saturating_add(keys / 2).saturating_add(1);
        let slots = (max_bytes / SLOT_BYTES).min(needed).max(2);
        Self { words: vec![0; slots * SLOT_WORDS], len: 0, max_len: slots - slots.div_ceil(10), secret }
    }

    /// Records the key's offset, unless a later one is already stored. Returns `false` if the map is full.
    pub(super) fn put(&mut self, key: &[u8], offset: Offset) -> bool {
        let hash = hash(self.secret, key);
        let index = self.find(hash);
        let slot = &mut self.words[index..index + SLOT_WORDS];
        if slot[2] == 0 {
            if self.len == self.max_len {
                return false;
            }
            self.len += 1;
        }
        slot[0] = hash[0];
        slot[1] = hash[1];
        slot[2] = slot[2].max(offset.0 as u64 + 1);
        true
    }

    /// Returns the latest offset recorded for the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Offset> {
        let index = self.find(hash(self.secret, key));
        self.words[index + 2].checked_sub(1).map(|offset| Offset(offset as i64))
    }

    /// Returns the index in `words` of the slot that holds `hash`, or of the empty slot where `hash` belongs.
    fn find(&self, hash: [u64; 2]) -> usize {
        let slots = self.words.len() / SLOT_WORDS;
        let mut slot = (hash[0] % slots as u64) as usize;
        loop {
            let index = slot * SLOT_WORDS;
            let words = &self.words[index..index + SLOT_WORDS];
            if words[2] == 0 || words[..2] == hash {
                return index;
            }
            slot = (slot + 1) % slots;
        }
    }
}

#[expect(deprecated, reason = "`SipHasher` is the only hasher in std whose key the caller can choose")]
fn hash(secret: [u64; 2], key: &[u8]) -> [u64; 2] {
    [0, 1].map(|half| {
        let mut hasher = std::hash::SipHasher::new_with_keys(secret[0], secret[1]);
        hasher.write_u8(half);
        hasher.write(key);
        hasher.finish()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u64; 2] = [1, 2];

    /// Inserts the keys, and returns how many occupied slots the insertions had to skip.
    fn count_probes(map: &mut OffsetMap, keys: &[[u8; 4]]) -> usize {
        let slots = map.words.len() / SLOT_WORDS;
        let mut probes = 0;
        for key in keys {
            let hash = hash(map.secret, key);
            let first_slot = (hash[0] % slots as u64) as usize;
            let free_slot = map.find(hash) / SLOT_WORDS;
            probes += (free_slot + slots - first_slot) % slots;
            assert!(map.put(key, Offset(0)));
        }
        probes
    }

    #[test]
    fn keys_that_collide_under_one_secret_do_not_collide_under_another() {
        const KEYS: usize = 500;
        let mut known = OffsetMap::new(1 << 20, KEYS, SECRET);
        let slots = (known.words.len() / SLOT_WORDS) as u64;
        let candidates = (0..u32::MAX).map(u32::to_be_bytes);
        let keys: Vec<[u8; 4]> = candidates.filter(|key| hash(SECRET, key)[0] % slots < 15).take(KEYS).collect();
        assert!(count_probes(&mut known, &keys) > 100 * KEYS);

        let mut unknown = OffsetMap::new(1 << 20, KEYS, [3, 4]);
        assert!(count_probes(&mut unknown, &keys) < 5 * KEYS);
    }

    #[test]
    fn highest_offset_wins_in_any_insertion_order() {
        let mut map = OffsetMap::new(1 << 20, 1_000, SECRET);
        for (key, offset) in [("a", 5), ("b", 0), ("a", 9), ("a", 7)] {
            assert!(map.put(key.as_bytes(), Offset(offset)));
        }
        let last = |key: &str| map.get(key.as_bytes()).map(|offset| offset.0);
        assert_eq!([last("a"), last("b"), last("c")], [Some(9), Some(0), None]);
        assert_eq!(map.len, 2);
    }

    #[test]
    fn a_full_map_still_finds_every_key() {
        let mut map = OffsetMap::new(1_000 * SLOT_BYTES, usize::MAX, SECRET);
        let mut keys = 0i64;
        while map.put(&keys.to_be_bytes(), Offset(keys * 3)) {
            keys += 1;
        }
        assert!(map.put(&7i64.to_be_bytes(), Offset(21)), "a full map should still update an existing key");
        assert_eq!(keys, 900);
        assert!((0..keys).all(|key| map.get(&key.to_be_bytes()) == Some(Offset(key * 3))));
        assert!((keys..2 * keys).all(|key| map.get(&key.to_be_bytes()).is_none()));
    }
}
