//! A second copy of this node's vote and last log id, used to detect a metadata store that has lost data.
//!
//! A store can lose synced data through a restored backup, a disk that ignores syncs, a journal truncated after
//! corruption, or a deleted directory. A node that has lost its vote can vote twice in one term, and a node that has
//! lost entries can elect a leader that lacks them. Both lose acknowledged data, so such a node must not rejoin under
//! its old identity. The file is therefore stored outside the store's directory.
//!
//! ```text
//! hard_state   two 4 KiB slots, written alternately, so that one is always intact after a crash
//!   slot       magic u32, crc32c u32 of all that follows, sequence u64, length u32, HardState (raft.proto)
//! ```
//!
//! A vote is written here before it is acknowledged. The last log id misses at most one second's worth of entries, or
//! up to 30 seconds' worth on a slow disk. A lost vote is thus always detected, and lost entries nearly always. The
//! file is never ahead of the store.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut};
use openraft::alias::{LogIdOf, VoteOf};
use prost::Message;
use tokio::time::Instant;

use super::codec;
use super::timeouts::MAX_LATENCY;
use super::types::Types;
use crate::base::disk::{Disk, File, OpenMode};
use crate::grpc::raft as proto;

/// The name of the file that holds a second copy of the vote and last log id. It is stored beside the metadata store.
pub(crate) const HARD_STATE_FILE: &str = "hard_state";

const SLOT_BYTES: usize = 4096;
const MAGIC: u32 = 0xd041_f100;
/// The offset of the checksummed data within a stored record. The magic number and the checksum come before it.
const CHECKSUMMED_OFFSET: usize = 8;
const HEADER_BYTES: usize = CHECKSUMMED_OFFSET + 12;

/// The minimum interval between writes of the file, if only the last log id has advanced and the vote is unchanged.
const MAX_LAG: Duration = Duration::from_secs(1);

/// The same interval as a multiple of the duration of a write. Without it, each append to a slow disk would sync twice.
const LAG_PER_WRITE: u32 = 10;

/// The vote and log position that a node has acknowledged to the quorum.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct AckedState {
    pub vote: Option<VoteOf<Types>>,
    /// The id of the last log entry.
    pub last: Option<LogIdOf<Types>>,
}

/// The file that records this node's vote and last log id outside the metadata store.
pub struct HardState {
    file: Arc<dyn File>,
    acked: AckedState,
    /// The sequence number of the next write. The file has two slots: even writes use the first, and odd the second.
    sequence: u64,
    /// The time from which a new last log id is written again.
    due_at: Option<Instant>,
}

impl HardState {
    /// Opens or creates the hard state file for the store in directory `store`. Blocks, so call it only at startup.
    pub fn open(disk: &dyn Disk, store: &Path) -> io::Result<Self> {
        let path = store.with_file_name(HARD_STATE_FILE);
        let file = disk.open(&path, OpenMode::Create)?;
        let mut bytes = vec![0; 2 * SLOT_BYTES];
        let read = file.read_at(&mut bytes, 0)?;

        // Allocate both slots now. A write that had to grow the file would fail on a full disk and stop the controller,
        // which is needed to delete a topic and so free space.
        if read < bytes.len() {
            file.write_at(&[IoSlice::new(&bytes[read..])], read as u64)?;
        }

        let newest = bytes.chunks(SLOT_BYTES).filter_map(decode_slot).max_by_key(|(sequence, _)| *sequence);
        let (sequence, acked) = match newest {
            Some((sequence, acked)) => (sequence + 1, acked),
            None => {
                // The file's directory entry must be durable before any vote is recorded in it.
                disk.sync_dir(path.parent().unwrap_or(Path::new(".")))?;
                (0, AckedState::default())
            }
        };
        Ok(Self { file, acked, sequence, due_at: None })
    }

    /// Fails if the metadata store has lost data, meaning that its vote or log is older than this file records.
    pub(crate) fn check(&self, store: AckedState) -> io::Result<()> {
        if store.vote >= self.acked.vote && store.last >= self.acked.last {
            return Ok(());
        }
        let describe = |acked: AckedState| {
            let vote = acked.vote.map_or("no vote".to_owned(), |vote| format!("vote {vote}"));
            let last = acked.last.map_or("no entry".to_owned(), |last| format!("last entry {last}"));
            format!("{vote}, {last}")
        };
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "the store has lost data: it has {}, but this node has acknowledged {} to the quorum. The node must \
                 not vote with this store. Restore its directory or, if there are other controllers, start with an \
                 empty data directory to rejoin as a new voter. Emptying the only controller's directory loses \
                 everything",
                describe(store),
                describe(self.acked)
            ),
        ))
    }

    /// Lowers the recorded last log id to `last`. Must be called before the metadata store truncates its log.
    pub(crate) fn rewind(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        if self.acked.last <= last {
            return Ok(());
        }
        self.write(AckedState { last, ..self.acked })
    }

    /// Records the synced vote and last log id. Only a vote for a new candidate or term is written at once.
    pub(crate) fn advance(&mut self, acked: AckedState) -> io::Result<()> {
        // A vote also changes when its candidate wins. A node that forgets this still cannot vote for another one.
        let candidate = |state: AckedState| state.vote.map(|vote| vote.leader_id);
        let is_due = self.due_at.is_none_or(|due_at| Instant::now() >= due_at);
        if candidate(acked) != candidate(self.acked) || acked != self.acked && is_due {
            self.write(acked)?;
        }
        Ok(())
    }

    fn write(&mut self, acked: AckedState) -> io::Result<()> {
        let started = Instant::now();
        let slot = encode_slot(self.sequence, acked);
        self.file.write_at(&[IoSlice::new(&slot)], (self.sequence % 2) * SLOT_BYTES as u64)?;
        self.file.sync_data()?;
        self.sequence += 1;
        self.acked = acked;
        let lag = MAX_LAG.max(LAG_PER_WRITE * started.elapsed().min(MAX_LATENCY));
        self.due_at = Some(Instant::now() + lag);
        Ok(())
    }
}

fn encode_slot(sequence: u64, acked: AckedState) -> Vec<u8> {
    let vote = acked.vote.as_ref().map(codec::encode_vote);
    let last_log_id = acked.last.as_ref().map(codec::encode_log_id);
    let hard_state = proto::HardState { vote, last_log_id }.encode_to_vec();
    let mut slot = Vec::with_capacity(SLOT_BYTES);
    slot.put_u32(MAGIC);
    slot.put_u32(0);
    slot.put_u64(sequence);
    let length = u32::try_from(hard_state.len()).expect("the encoded hard state should be only a few dozen bytes long");
    slot.put_u32(length);
    slot.put_slice(&hard_state);
    slot.resize(SLOT_BYTES, 0);
    let checksum = crc32c::crc32c(&slot[CHECKSUMMED_OFFSET..]);
    slot[4..CHECKSUMMED_OFFSET].copy_from_slice(&checksum.to_be_bytes());
    slot
}

/// Decodes one stored copy of the state and its sequence number. Returns `None` if it is blank or partly written.
fn decode_slot(slot: &[u8]) -> Option<(u64, AckedState)> {
    let (mut head, rest) = slot.split_at(HEADER_BYTES);
    let magic = head.get_u32();
    let checksum = head.get_u32();
    if magic != MAGIC || checksum != crc32c::crc32c(&slot[CHECKSUMMED_OFFSET..]) {
        return None;
    }
    let sequence = head.get_u64();
    let length = head.get_u32();
    let hard_state = proto::HardState::decode(rest.get(..length as usize)?).ok()?;
    let vote = hard_state.vote.map(codec::decode_vote);
    let last = hard_state.last_log_id.map(codec::decode_log_id);
    Some((sequence, AckedState { vote, last }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::tests::memory_disk::MemoryDisk;

    #[test]
    fn a_new_file_has_room_for_both_slots() {
        let disk = MemoryDisk::default();
        disk.create_dir(Path::new("/node")).unwrap();
        let hard_state = HardState::open(&disk, Path::new("/node/metadata")).unwrap();
        assert_eq!(hard_state.file.len().unwrap(), 2 * SLOT_BYTES as u64);
        assert_eq!(HardState::open(&disk, Path::new("/node/metadata")).unwrap().sequence, 0);
    }
}
