//! The message sizes and timeouts of Raft, bootstrap, voter changes, the metadata feed and the metadata history.

use std::time::Duration;

use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;

/// Chunk size for sending a snapshot to another controller.
pub(crate) const RAFT_SNAPSHOT_CHUNK_BYTES: usize = 128 * 1024;

/// Maximum size of one command's records. An entry too large for a peer message would block the quorum forever.
pub const MAX_COMMAND_BYTES: usize = MAX_PEER_MESSAGE_BYTES / 2;

/// A voter that has had no contact with the leader for this long counts as absent from the quorum.
pub(crate) const MAX_VOTER_SILENCE: Duration = Duration::from_secs(1);

/// How often the active controller checks whether the voter set should change.
pub(crate) const VOTER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How long a voter that is leaving the quorum waits for a replacement to join and copy the metadata log.
pub const VOTER_REPLACEMENT_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of metadata log entries that a controller streams to a broker at once.
pub(super) const MAX_FEED_ENTRIES: u64 = 64;

/// Once a snapshot frame has this size, no more records are added to it. No record is larger than `MAX_COMMAND_BYTES`,
/// so every frame fits in a peer message.
pub(super) const SNAPSHOT_FRAME_BYTES: usize = 64 * 1024;

/// Timeout for a seed node's response during cluster bootstrap.
pub(crate) const SEED_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a node queries the seed nodes for the controllers' addresses while no Raft leader is known. A normal
/// election finishes within this interval.
pub(crate) const REDISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// The size of one read of the metadata history. It keeps the encoding of a reply short, because that happens on Raft's
/// thread.
pub(super) const HISTORY_READ_BYTES: u64 = 256 * 1024;
