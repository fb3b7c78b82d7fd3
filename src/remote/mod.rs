//! The objects of tiered storage, and a broker's access to the store that holds them.
//!
//! The *store* is a bucket or a directory. A *remote segment* is what one upload wrote, and a partition's *segment
//! list* names its remote segments. The *start* is the first offset that clients see. The *local start* is the first
//! offset on the broker's disk, which is all that the log and replication know.
//!
//! ```text
//!  <dohle.remote.url>/<cluster id>.<token>/
//!    owner/marker                       shows that this is the cluster's directory
//!    owner/claim-<number>-<token>       shows which copy of the cluster uses it
//!    owner/conflict-<number>-<token>    left by a copy that has found another one's claim
//!    owner/fork-<number>-<token>        shows that two copies of the cluster have run
//!    owner/fork-unproven-<claim>        shows that a cluster without proof of continuity has run
//!    owner/takeover-<number>-<token>    the segment lists of the cluster to which an operator gave the directory
//!    owner/clock-<node>                 is written again whenever that broker needs the store's time
//!    backups/<claim>-<index>-<nonce>    the metadata and the group offsets
//!    topics/<topic id>/<partition>/
//!      <index>.<nonce>.list             a segment list, with the checksums of summaries and snapshots
//!      <index>.<nonce>.summary          the blocks of a segment with their checksums, and its aborted transactions
//!      <index>.<nonce>.snapshot         the producer state at the segment's end, in Kafka's format
//!      <index>.<nonce>.00000.log        a data object: record batches in Kafka's format
//! ```
//!
//! Code and tests in several modules cite these rules:
//!
//! - **T1.** The contents of an object never change, and a name is never used for other contents. The objects of one
//!   attempt have the same `UploadId`: the index of the leader's metadata image when the attempt began, and a random
//!   number. An attempt writes at most one remote segment, and then a new segment list. Checksums form a chain from the
//!   metadata to every byte.
//! - **T2.** The metadata holds one `RemoteLog` for each partition, which names the current segment list. The
//!   controller changes it only for the current leader in its leader epoch, and only if the attempt was built on the
//!   current version.
//! - **T3.** A remote segment continues the previous one, or begins at the batch that holds the start if that has
//!   passed the remote end. It ends where a closed local segment ends, which must be at or below the last stable
//!   offset, or earlier if it has very many aborted transactions. Its summary has every one that overlaps it.
//! - **T4.** A partition is *tiered* if its topic has `remote.storage.enable=true`, or if it has a `RemoteLog` that is
//!   not removed. Its start then moves only through the metadata, which needs no access to the store. Only the leader
//!   moves the local start, and followers follow it. It moves it up to the start or, for local retention, to the end
//!   of a remote segment whose id is below `RemoteStore::verified_index`, and then only if every replica is in
//!   `RemoteStore::readers`. Followers never follow it past the remote end. A leader whose log starts after that end
//!   counts as damaged if an in-sync follower has the records in between. The placeholder of a search after a recovery
//!   (T6) makes a partition tiered for its replicas, but not for `Image::is_tiered`.
//! - **T5.** The leader reads an offset from the start up to the local start from the store. If that fails for any
//!   reason, including a gap between the remote end and the local start, the reader gets a retriable storage error. It
//!   never gets `OFFSET_OUT_OF_RANGE`, or later records instead. The timestamps and leader epochs of such
//!   offsets come from the segment list.
//! - **T6.** A follower that must restart its log at the leader's local start first loads the producer state of that
//!   offset from the store, unless nothing before it is visible. It copies only the leader's local log. Elections do
//!   not consider the store. A new leader whose log does not contain the remote end, with its epoch, restarts its log
//!   there before it leads, so no remote offset is ever assigned again. A replica that has lost its producer snapshots
//!   loads that state too before it leads or follows, and so does an upload that finds none.
//!
//!   After a recovery of the metadata, the first leader of every partition that may have been tiered since looks for a
//!   newer segment list, unless an operator then gives up the topic's remote records. A list is adopted only if its
//!   records agree with those of the local log and of the current list, where they have the same offset in the same
//!   epoch. A compacted topic ignores a list whose offsets are all in the local log, and no upload adopts it later.
//!
//!   A later leader may have *reused* offsets that the recovered metadata has uploaded or deleted. The recovered start
//!   does not apply to its records. It may also have continued older records that conflict with the remote ones. In
//!   both cases, its log has *replaced* the list. If that is the current list or an outdated one (see below), the
//!   leader waits until an operator has removed the lists or the log, or has switched tiering off.
//!
//!   Every replica saves the start in its checkpoint, and a leader does so before it acknowledges DeleteRecords. Once
//!   tiering is off, followers get each deletion from their leader instead of the metadata. Every broker reports its
//!   saved starts before it is unfenced, whether or not it still has the logs or their replicas. The first leader
//!   commits the latest one, even if the remote records are given up, but only up to the first record of a later leader
//!   epoch. It waits for an operator if a list would raise the start further, because a copy of the cluster may have
//!   written it (T8). It also waits if no list reaches from that start to its local start, because the objects may yet
//!   arrive. A broker that starts only after that election warns of its deletions.
//!
//!   Before a replica compacts a log whose tiering has ended, it saves a metadata index with the start. The lists from
//!   before that index can have values whose tombstones are gone. No upload adopts such a list, and the first leader
//!   after a recovery waits for an operator instead of serving it. All lists are outdated in this way if another
//!   bootstrap of the cluster has adopted the log, or may have. That shows in the saved start, so a leader saves one
//!   before it writes the first list. Without a recovery, no replica uses the other cluster's log.
//!
//!   The leader also waits for an operator instead of adopting a disputed list (T8), unless the local log has its last
//!   batch. A cluster without proof of continuity may be a clone, so its lists are disputed even if no conflict was
//!   noticed. In all these cases, a claim that *accepts* the earlier lists ends the wait. If two lists disagree and the
//!   local log confirms neither or both, the leader waits until one is removed.
//! - **T7.** The cluster's directory has a random name and a marker, which one broker writes before the metadata
//!   records the name. A node writes or deletes only while it sees the marker and the cluster's latest claim, and a
//!   leader looks again between an upload and its commit.
//! - **T8.** One broker at a time, the *keeper*, regularly commits the next numbered *claim* with a random token,
//!   writes it next to the marker, and lists the claims. A cluster that finds another's claim with that number or a
//!   higher one was forked from the cluster that uses the store, or has lost metadata. It stops uploading and deleting,
//!   and leaves a *conflict notice*, on which the other cluster stops deleting. `dohle remote claim` ends either state.
//!   `verified_index` is the index of the claim before the last verified one, so that the loser has had a whole round
//!   to leave its notice.
//!
//!   A claim proves *continuity* only if a *known* broker makes it. Every restart makes a broker unknown until a known
//!   one has seen its registration, because nothing on a machine distinguishes it from a resumed snapshot. Rolling
//!   restarts therefore keep the proof, and any stop of all brokers loses it. A cluster that starts from copied files
//!   without such a broker, or from recovered metadata, acts as if it had lost.
//!
//!   Running brokers can be resumed from a snapshot too, so a cluster that has *stood still* also loses the proof. The
//!   broker that verifies a claim takes the time since the previous one from the store's modification times. If that
//!   exceeds its own running time since then by more than an allowance, every broker becomes unknown. The keeper then
//!   deletes nothing until the next claim, which has no continuity.
//!
//!   Leaders do not rely on a round to notice that in time. An attempt first decides what its list will contain. It
//!   then writes its broker's *clock object*, and lists the claims. It goes on only if the cluster is not outbid, and
//!   if its claims are *fresh*: those from the one before the last verified one on must be within the allowance of the
//!   clock object's time. Until its fork marker exists, a resumed copy thus writes only lists that its original had
//!   decided on.
//!
//!   Each segment list records the number of its writer's claim. Before an operator claims a foreign directory, the
//!   cluster writes a *takeover*, which names its current lists and is never deleted. No leader adopts another list
//!   from before that claim, unless the cluster did not know the topic or had yet to look for the partition's lists.
//!
//!   A cluster that has lost a round or has started from copied files writes a *fork marker* before its notice. A
//!   notice alone proves no fork, because every recovered cluster leaves one. While the marker exists, a list is
//!   *disputed* if no takeover decides about it, and if it was written before the first claim that an operator made
//!   after the fork.
//!
//!   A claim without continuity is preceded by a fork marker too, and a broker without the proof writes no list until
//!   such a claim is verified. That marker disputes nothing if the metadata knows the claim as its own. The keeper
//!   deletes it once a later claim of the same cluster has such a marker.
//! - **T9.** Only the keeper deletes objects, with an image from before `verified_index`. It deletes only those that no
//!   later version can name and that the newest backup does not name: those of an older `UploadId` than the
//!   `RemoteLog`'s that are not in its segment list, and those of a topic whose purge the metadata records. The keeper
//!   looks at the claims again between listing objects and deleting them. No clock is involved. Unknown objects are
//!   only reported.
//!
//!   A backup also names the replaced segment lists with deleted records that its group offsets, or those that wait to
//!   enter it, still need. The oldest of them, its segments and all later objects then stay too.
//!
//!   After a claim without continuity, the cluster may be a clone. Until `dohle remote claim`, it then deletes only its
//!   backups from that claim on, and the uploads whose nonces repeat a part of that claim's token. All other objects
//!   are *inherited*, and a purged topic that has any stays in the metadata.
//!
//! Start reading at `segment_list.rs`, then `summary.rs`, `writer.rs` and `bucket.rs`.

mod access;
mod bucket;
mod encoding;
mod error;
mod garbage;
mod keys;
mod list_cache;
mod owner;
mod rate_limiter;
mod segment_list;
mod shared_write;
mod stats;
mod summary;
mod takeover;
#[cfg(test)]
mod tests;
mod transfers;
mod writer;

pub use access::RemoteAccess;
pub use bucket::{Bucket, RemoteObject};
pub use encoding::checksum_of;
pub use error::RemoteError;
pub use keys::{
    ObjectKind, PartitionKey, TOPICS_PREFIX, object_key, parse_object_name, partition_prefix, topic_prefix,
};
pub use owner::{
    GENERATION_SIZE, MARKER_KEY, OwnerObjects, claim_key, conflict_key, fork_key, generation, standstill_allowance,
    unproven_key,
};
pub use rate_limiter::RateLimiter;
pub use segment_list::{RemoteSegment, SegmentList};
pub use stats::{DamagedObject, LastError, Operation, OperationCounts, RemoteCounts, RemoteStats};
pub use summary::{Block, Summary};
pub use takeover::{ListVerdict, Takeovers};
pub use writer::SegmentWriter;
