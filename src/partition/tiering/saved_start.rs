//! The start that a replica saves in its checkpoint, so that it survives the loss of the metadata (T6).

use crate::base::ids::Offset;
use crate::metadata::remote::RemoteLog;

/// The default is that of a replica that has never been tiered, or has lost its checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct SavedStart {
    /// The records before this offset have been deleted.
    pub offset: Offset,
    /// Whether the partition had a remote log. The store must then have the records from `offset` to the local start.
    pub is_tiered: bool,
}

impl SavedStart {
    /// Returns what to save once the metadata has this `remote` log.
    pub(super) fn follow(self, remote: Option<RemoteLog>, local_start: Offset) -> Self {
        match remote {
            // Recovered metadata can lack deletions and uploads that this replica has seen.
            Some(remote) if remote.is_recovered => self,
            Some(remote) => Self { offset: remote.start, is_tiered: true },
            // The store may still have the deleted records. The local start proves no further deletion, because this
            // metadata may be older than the uploads. If it is lower, an unclean election has reused the offsets.
            None => Self { offset: self.offset.min(local_start), is_tiered: false },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_current_metadata_raises_the_saved_start() {
        let saved = SavedStart { offset: Offset(50), is_tiered: true };
        let live = RemoteLog { start: Offset(70), ..RemoteLog::default() };
        for (case, remote, local_start, expected) in [
            ("a deletion", Some(live), 90, (70, true)),
            ("recovered metadata", Some(RemoteLog::UNKNOWN), 90, (50, true)),
            ("tiering was switched off", None, 90, (50, false)),
            ("the offsets were reused", None, 40, (40, false)),
        ] {
            let next = saved.follow(remote, Offset(local_start));
            assert_eq!((next.offset.0, next.is_tiered), expected, "{case}");
        }
    }
}
