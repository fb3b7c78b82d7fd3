//! What a broker says of itself when it joins, and what it notes of that on its disk.

use std::io;
use std::sync::Arc;

use crate::base::ids::{BrokerEpoch, DirectoryId};
use crate::metadata::nodes::Registration;

/// What a broker says of itself when it joins.
#[derive(Clone)]
pub struct Joining {
    pub registration: Registration,
    /// The registration of the run before this one, as it is noted on the disk.
    pub previous_epoch: Option<BrokerEpoch>,
    /// Notes this run's registration on the disk, before anything is written in its name.
    pub note: Note,
    /// Replaces `note` if the logs may be torn. The next start then recovers them again, unless this run finishes.
    pub note_unrecovered: Note,
    /// Notes that what this run has written cannot be relied on: the next start is one after a crash of the machine.
    pub disown: Note,
}

impl Joining {
    /// With the disks that this node has. If one is missing the next time, everything this node had is in doubt.
    pub(super) fn with_disks(mut self, ids: impl Iterator<Item = DirectoryId>) -> Self {
        let known = &mut self.registration.directories;
        for id in ids {
            if !known.contains(&id) {
                known.push(id);
            }
        }
        self
    }
}

/// Notes a registration. Waits for the disk.
pub type Note = Arc<dyn Fn(BrokerEpoch) -> io::Result<()> + Send + Sync>;
