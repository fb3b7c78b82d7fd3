//! Remembers that a log may lack expired tombstones and transaction markers (R16).
//!
//! The checkpoint has the offset below which they may be missing. The manifest records only whether any may be missing.
//! It stays with the segments, so a log that has lost its checkpoint is searched for that offset if it needs to be.

use super::LogDirs;
use super::catalog::{Entry, SavedOffsets};
use crate::log::{LogError, Manifest, RecoveredLog};
use crate::partition::Partition;

impl LogDirs {
    /// Makes sure that a replica's manifest records that tombstones may be missing. This must succeed before the
    /// replica removes one, or copies records among which its leader may have removed one. Returns false if the
    /// manifest cannot be changed now, because the replica is being moved or has been closed. Blocks on disk I/O.
    pub fn allow_missing_tombstones(&self, partition: &Partition) -> Result<bool, LogError> {
        let Some(current) = self.catalog().used_by(partition).map(|(_, entry)| entry.manifest) else {
            return Ok(false);
        };
        if current.may_lack_tombstones {
            return Ok(true);
        }
        let manifest = Manifest { may_lack_tombstones: true, ..current };
        partition.replace_manifest(&manifest, || self.update_used(partition, |entry| entry.manifest = manifest))
    }
}

/// Restores the offset below which tombstones and transaction markers may have expired in an opened log (R16).
pub(super) fn recover_expiry(opened: &mut RecoveredLog, entry: &Entry, is_compacted: bool) -> Result<(), LogError> {
    let saved = entry.offsets.expired_to;
    if saved != SavedOffsets::UNKNOWN_EXPIRY {
        opened.log.allow_expiry_to(saved);

        // A follower's checkpoint can get its leader's offset before the manifest is changed. If the follower kept that
        // offset, it would copy the records below it without requesting the change again.
        if !entry.manifest.may_lack_tombstones {
            opened.log.forget_expiry_past_end();
        }
    } else if entry.manifest.may_lack_tombstones || is_compacted {
        // Without a checkpoint, as in a copy from Kafka, any missing record may have been a tombstone. A higher
        // estimate could cover uncommitted records, and empty a follower that has all committed ones. A compacted
        // topic does not rely on the manifest, which a backup of a running broker may have copied before the segments.
        let gap = opened.log.find_last_gap()?;
        opened.log.allow_expiry_to(gap.end);

        // Any copy opens with this damage, and is rebuilt once another one leads. With a checkpoint, it would have
        // opened too, and it may be the only copy that has the latest records.
        opened.damage = opened.damage.take().or(gap.damage);
    }
    Ok(())
}
