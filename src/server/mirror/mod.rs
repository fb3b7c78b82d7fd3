//! Mirrors, which copy topics from another cluster at the same offsets.
//!
//! ```text
//!   source broker ⇠ fetcher ─┬─ copier ─► decision ─► Partition      one fetcher for each source broker, and
//!   source broker ⇠ fetcher ─┘    └─► reporter ─► controller         one copier for each partition led here
//!   source cluster ⇠ coordinator ─► topics, settings, ACLs, checkpoints      on one broker for each mirror
//! ```
//!
//! Start with `service.rs` and `supervisor.rs`. The code and the tests cite these rules:
//!
//! - **M1.** A mirrored offset holds the source's batch, byte for byte, apart from the leader epoch, which is local.
//!   Each partition's leader fetches from the source's leader as a `read_uncommitted` consumer, by topic id. That needs
//!   Fetch 13, and so Kafka 3.1. Elections and recovery are the same as for any topic.
//! - **M2.** The metadata names each partition's one writer, and the leader checks it under the partition's lock. While
//!   it is the mirror, only copied markers end a transaction. Another writer gets an error that it does not retry only
//!   after a controller has confirmed the metadata, because the broker may have missed a promotion.
//! - **M3.** Before a leader appends a batch of a new source epoch, it records that epoch in the metadata. Every fetch
//!   sends it as `last_fetched_epoch`, so the source itself reports a divergence, which stops the partition. So does
//!   an epoch that none of the source's replicas knows any more. When a leader starts to copy, and after a fetch has
//!   failed, it also fetches its last batch again and compares it, unless compaction may have changed it. No check
//!   applies while the log ends at or before `skipped_to`.
//! - **M4.** If the source has deleted records that were not copied yet, the leader records `skipped_to`, logs a
//!   warning, aborts its open transactions with markers inside the gap, and continues at the source's start. It stops
//!   if the markers do not fit. It keeps its older records until a checkpoint moves the start, because the last copied
//!   group offsets may need them. An empty log moves its start at once. If the source has no batch at its start, an
//!   empty batch carries the end there.
//! - **M5.** A compacted source drops tombstones and markers after `delete.retention.ms`. `complete_at` is a time at
//!   which the source had nothing that is not now committed here, or the time at which the copy began. A leader that
//!   meets removed offsets in any topic reads that setting from the source. It stops if its log is not empty and
//!   `complete_at` is older than half of the setting, there or here. It also stops at an emptied marker of a
//!   transaction that is open here. It saves `complete_at` when the saved value is older than a tenth of the setting.
//! - **M6.** Group offsets and start offsets are copied only by *checkpoints*. The mirror's coordinator reads from the
//!   source, in this order: the start offsets, the groups' committed offsets, the list of partitions, and the end
//!   offsets. The checkpoint is *reached* when, in every partition, the leader here, while the mirror is still its
//!   writer, has a last stable offset at or above the end, and a `skipped_to` at or below the start. Only then are the
//!   offsets stored, and after them the start offsets. A stopped partition, or a matching topic that has yet to be
//!   created here, therefore holds back all of them. The coordinator confirms its metadata between a reading and the
//!   leaders' reports.
//!
//!   A metadata entry *marks* the mirror with its index if it may make this cluster lose committed records of a copy,
//!   other than a prefix. That includes every election of a log that is not provably intact, also in the internal
//!   topics that store the copied offsets. So does an entry that widens either filter, or that starts to copy a
//!   topic in a mirror which already had others, because earlier checkpoints may have left that topic out. A recovery
//!   of the metadata marks every mirror that is not promoted. The coordinator clears the mark by that index, once a
//!   checkpoint that it began to read with the mark in its image has stored the offsets of every selected group.
//!   It sets the mark if the source denies a group's offsets or may hide groups, or if there is no room for them here.
//!   Before it reads the ends, it also searches for selected topics that the source hides. The mark names those, and
//!   the selected topics whose names are taken here. It stays until they are copied, excluded, or deleted at the
//!   source. An incomplete search only warns.
//! - **M7.** Promotion is one metadata entry that sets the phase of all chosen topics to `Promoting`. Each leader then
//!   stops copying, waits for its log to commit, reports `final_end`, aborts what is still open, waits again, and
//!   reports `is_promoted`. From then on the partition is an ordinary one. No epoch changes. A disaster recovery may
//!   have lost an earlier promotion, so a transaction from before it stays open if its producer id is this cluster's.
//!
//!   The controller refuses any promotion while the mirror is marked, unless the operator accepts the loss. Restoring a
//!   deleted copy that cannot return to its mirror always needs that consent. So does a forced promotion while a leader
//!   does not respond, because only the next election would show a loss. A later loss is like that of any other topic.
//! - **M8.** A client's batch is a duplicate of a copied one only if it has the same checksum, and is refused if the
//!   two cannot be compared. No copied epoch fences a producer or a coordinator. With `is_promoted`, the leader reports
//!   `promoted_end`, which lasts as long as the topic. It and every later leader otherwise ignore the producer state
//!   from before that end, apart from open transactions. They do the same for `adopted_end`, because an adopted stray
//!   may come from another cluster. In addition, a mirrored batch whose producer id this cluster may still allocate
//!   stops the partition.
//! - **M9.** Nothing is written to the source. The command line swaps the roles of two clusters through their admin
//!   APIs.

mod checkpoint;
mod coordinator;
mod copier;
mod decision;
mod fetcher;
mod handover;
mod leader;
mod peer_service;
mod peers;
mod reporter;
mod service;
mod source;
mod supervisor;
mod survey;

pub(crate) use checkpoint::{ClusterReader, CommittedOffsets, send_restored};
pub use coordinator::Coordinators;
pub(crate) use coordinator::find_coordinator;
pub(crate) use peer_service::create_peer_service;
pub use peers::{PartitionCopy, call_peer, cluster_id_bytes};
pub use service::MirrorService;
pub(crate) use service::MirrorStarter;
pub use survey::{NameMatcher, NotCopied, Survey, SurveyError, SurveyedTopic, survey};
