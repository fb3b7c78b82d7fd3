//! Mirrors, and the links from local topics to their sources. `server/mirror/mod.rs` has the rules M1 to M9.
//!
//! ```text
//!   a local topic ─► Demoting ─► Copying ─► Promoting ─► Promoted
//!                                   ▲
//!                     a topic that the mirror creates
//! ```
//!
//! A link lasts until its topic is purged, so a restored topic has the writer that it had. A link can outlive its
//! mirror. It is then `Promoting` or `Promoted`. `controller/mirrors.rs` makes the decisions.
//!
//! The client properties hold the credentials for the source. Neither the state hash nor the size depends on them, so
//! they can be removed from any copy of the metadata that leaves the metadata log.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};

use super::acls::Acl;
use crate::base::clock::WallMillis;
pub use crate::base::ids::MirrorId;
use crate::base::ids::{LeaderEpoch, LogEnd, MetadataIndex, Offset, PartitionIndex, TopicId};

/// The topic settings that follow the source. They describe the records and how long they are kept. The others, such
/// as those for replication, durability, tiered storage and throttles, depend on the cluster that holds the topic.
const COPIED_SETTINGS: [&str; 19] = [
    "cleanup.policy",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "delete.retention.ms",
    "errors.deadletterqueue.group.enable",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

/// The cost of a string without its text. With it, a limit on bytes also bounds the number of empty strings.
const TEXT_OVERHEAD_BYTES: usize = 24;

/// Returns whether a mirror keeps a topic setting equal to the source's.
pub fn is_copied_setting(key: &str) -> bool {
    COPIED_SETTINGS.contains(&key)
}

/// An order to copy topics from another cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mirror {
    pub id: MirrorId,
    pub name: Arc<str>,
    /// The id of the source cluster.
    pub source_cluster: String,
    pub spec: MirrorSpec,
    pub is_paused: bool,
    /// Whether the whole mirror has been promoted, so that nothing new is copied.
    pub is_promoted: bool,
    /// Whether a disaster recovery has paused the mirror. The lost metadata may have promoted it.
    pub is_recovered: bool,
    /// Whether securing the cluster has caused the current pause. Anyone could have set the source before that.
    pub is_unchecked: bool,
    /// Rises with each change of the fields above, and whenever stops are cleared. A command that rests on an earlier
    /// reading of the mirror names the revision that it has read.
    pub revision: u64,
}

/// The mark of a mirror whose copies may have lost committed records in this cluster, that has gained a topic, or that
/// lacks a group or a selected topic. The group offsets may be missing, or stand for missing output, until a newer
/// checkpoint has stored all of them (M6). `controller/mirror_losses.rs` sets and clears it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LocalLoss {
    /// The index of the latest event, which identifies the mark.
    pub index: MetadataIndex,
    /// The names of the copies, and of the topics with their offsets, that may have lost records. A topic that has only
    /// joined the mirror is not listed.
    pub topics: BTreeSet<Arc<str>>,
    /// Whether `topics` has left any out.
    pub has_more_topics: bool,
    /// The first of the selected topics that the last reading left out, because the source hid them or their names
    /// were taken here. Any other topic without a copy holds back the group offsets instead.
    pub missing_topics: BTreeSet<Arc<str>>,
}

impl LocalLoss {
    /// The most topics that a mark names. An error lists all of them, and its message travels in a header.
    pub(crate) const MAX_TOPICS: usize = 10;

    /// The remedy for a missing topic. The mark does not store the cause, which only the coordinator knows.
    pub(crate) const MISSING_TOPIC_REMEDY: &str = "remove the cause that `dohle mirror status` lists, or exclude the \
        topic with `dohle mirror alter --exclude-topics`, which replaces the list of exclusions";

    /// Returns the mark after an event at `index` that has affected `topics`.
    pub(crate) fn extend(
        earlier: Option<&Self>,
        index: MetadataIndex,
        topics: impl IntoIterator<Item = Arc<str>>,
    ) -> Self {
        let mut loss = Self { index, ..earlier.cloned().unwrap_or_default() };
        for name in topics {
            if loss.topics.len() < Self::MAX_TOPICS {
                loss.topics.insert(name);
            } else if !loss.topics.contains(&name) {
                loss.has_more_topics = true;
            }
        }
        loss
    }

    /// Returns whether records may have been lost. Otherwise the mark is only for joining topics or missing groups.
    pub(crate) fn has_lost_records(&self) -> bool {
        !self.topics.is_empty() || self.has_more_topics
    }

    /// Names a missing topic, if the mark has any.
    pub(crate) fn describe_missing(&self) -> Option<String> {
        let name = self.missing_topics.first()?;
        let verb = if self.missing_topics.len() > 1 { "and others have" } else { "has" };
        Some(format!("topic {name} {verb} no copy here"))
    }

    /// Describes a mark with these fields. It takes no mark, because a status omits the topics that its caller may not
    /// see, and counts them among the others. `missing` is the result of [`Self::describe_missing`].
    pub(crate) fn describe(topics: &[String], has_more_topics: bool, missing: Option<&str>) -> String {
        let others = if has_more_topics { " and others" } else { "" };
        let affected = match topics {
            [] if has_more_topics => "some topics".to_owned(),
            [] => {
                let delay = "a group, or a topic that has joined the mirror or that a new filter may add, has not \
                             caught up";
                return missing.unwrap_or(delay).to_owned();
            }
            [name] => format!("topic {name}{others}"),
            _ => format!("topics {}{others}", topics.join(", ")),
        };
        let missing = missing.map(|missing| format!(", and {missing}")).unwrap_or_default();
        format!("this cluster may have lost copied records of {affected}{missing}")
    }
}

impl fmt::Display for LocalLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.topics.iter().map(|name| name.to_string()).collect();
        f.write_str(&Self::describe(&names, self.has_more_topics, self.describe_missing().as_deref()))
    }
}

/// The part of a mirror that an operator can change.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MirrorSpec {
    pub bootstrap: Vec<String>,
    pub client: ClientProperties,
    pub topics: NameFilter,
    pub groups: NameFilter,
    pub copies_acls: bool,
    pub max_bytes_per_second: Option<NonZeroU64>,
}

impl MirrorSpec {
    /// Returns the addresses, and each list of patterns.
    pub(crate) fn lists(&self) -> [&Vec<String>; 5] {
        [&self.bootstrap, &self.topics.include, &self.topics.exclude, &self.groups.include, &self.groups.exclude]
    }

    /// Returns the size of the addresses and patterns.
    pub(crate) fn public_bytes(&self) -> usize {
        self.lists().into_iter().flatten().map(|text| TEXT_OVERHEAD_BYTES + text.len()).sum()
    }
}

/// Selects names by regular expressions, each of which must match a whole name.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NameFilter {
    pub include: Vec<String>,
    pub exclude: Vec<String>,
}

impl NameFilter {
    /// Returns true only if this filter selects no name. It compares the patterns as text.
    pub(crate) fn excludes_everything(&self) -> bool {
        self.exclude.iter().any(|pattern| pattern == ".*")
    }

    /// Returns false only if `other` selects every name that this filter does. It compares the patterns as text.
    pub(crate) fn may_select_more_than(&self, other: &Self) -> bool {
        let is_subset = |part: &[String], all: &[String]| {
            let all: BTreeSet<&String> = all.iter().collect();
            part.iter().all(|pattern| all.contains(pattern))
        };

        // An empty list of inclusions includes every name.
        let has_fewer_inclusions = !self.include.is_empty() && is_subset(&self.include, &other.include);
        let includes_no_more = other.include.is_empty() || has_fewer_inclusions;
        let selects_no_more = includes_no_more && is_subset(&other.exclude, &self.exclude);
        !selects_no_more && !self.excludes_everything()
    }
}

/// The settings of the client that connects to the source, or `None` if they have been removed.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientProperties(pub Option<BTreeMap<String, String>>);

impl ClientProperties {
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().flatten().map(|(key, value)| 2 * TEXT_OVERHEAD_BYTES + key.len() + value.len()).sum()
    }
}

/// The default suits a source that needs no login.
impl Default for ClientProperties {
    fn default() -> Self {
        Self(Some(BTreeMap::new()))
    }
}

impl fmt::Debug for ClientProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientProperties(..)")
    }
}

/// The link from a local topic to the topic that it copies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MirroredTopic {
    /// The mirror may no longer exist. The id is zero if the topic has left its mirror when it was restored.
    pub mirror: MirrorId,
    pub source_name: Arc<str>,
    pub source_id: TopicId,
    pub phase: MirrorPhase,
    /// A partition with the default progress has no entry.
    pub(super) partitions: OrdMap<PartitionIndex, MirrorProgress>,
}

impl MirroredTopic {
    /// Returns a partition's progress, which is the default until its leader has reported any.
    pub fn progress(&self, index: PartitionIndex) -> MirrorProgress {
        self.partitions.get(&index).copied().unwrap_or_default()
    }

    /// Returns the partitions whose progress is not the default, in index order.
    pub fn reported(&self) -> impl Iterator<Item = (PartitionIndex, MirrorProgress)> {
        self.partitions.iter().map(|(index, progress)| (*index, *progress))
    }

    /// Returns the partitions whose progress differs from that in `old`.
    pub fn changed_partitions(&self, old: Option<&Self>) -> Vec<PartitionIndex> {
        match old {
            Some(old) => changed_keys(&old.partitions, &self.partitions),
            None => self.partitions.keys().copied().collect(),
        }
    }

    /// Returns whether the topic's promotion has yet to begin.
    pub(crate) fn awaits_promotion(&self) -> bool {
        matches!(self.phase, MirrorPhase::Demoting | MirrorPhase::Copying)
    }

    pub fn writer(&self, index: PartitionIndex) -> PartitionWriter {
        match self.phase {
            MirrorPhase::Demoting => PartitionWriter::Demotion,
            MirrorPhase::Copying => PartitionWriter::Mirror,
            MirrorPhase::Promoting if !self.progress(index).is_promoted => PartitionWriter::Promotion,
            MirrorPhase::Promoting | MirrorPhase::Promoted => PartitionWriter::Clients,
        }
    }
}

/// The stage of a mirrored topic. The order of the variants is part of the metadata log format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MirrorPhase {
    /// A local topic takes no new records, and waits for its transactions to end, so that it can become a copy.
    Demoting,
    Copying,
    Promoting,
    /// All partitions have been promoted.
    Promoted,
}

impl MirrorPhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Demoting => "demoting",
            Self::Copying => "copying",
            Self::Promoting => "promoting",
            Self::Promoted => "promoted",
        }
    }
}

/// The state of a partition's copy that its log does not show, and that the next leader needs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MirrorProgress {
    /// The source's highest leader epoch that the log may contain (M3).
    pub source_epoch: Option<LeaderEpoch>,
    /// The end of the last range that the source deleted before it was copied (M4).
    pub skipped_to: Offset,
    /// When the controller last saw `skipped_to` rise after the copy had begun. Before that, a skip loses nothing.
    pub lost_at: Option<WallMillis>,
    /// A time at which the source had nothing that is not now committed here (M5).
    pub complete_at: Option<WallMillis>,
    pub stop: Option<MirrorStop>,
    /// The committed end of the log when its previous writer had finished, in a promotion or a demotion (M7).
    pub final_end: Option<Offset>,
    pub is_promoted: bool,
    /// The leader epoch in which the partition was last promoted, and the end of its log after the aborts of that
    /// promotion. Only later batches are known to be this cluster's (M8). A new link of the topic keeps this value.
    pub promoted_end: Option<LogEnd>,
}

/// The reason why a partition is no longer copied, and the offset at which that was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MirrorStop {
    pub reason: StopReason,
    pub offset: Offset,
}

impl MirrorStop {
    /// Returns what the operator can do about the stop.
    pub fn hint(self) -> &'static str {
        match self.reason {
            StopReason::Diverged
            | StopReason::TopicRecreated
            | StopReason::MissedDeletions
            | StopReason::TransactionsInGap => {
                "delete the topic here to copy it again, or keep this copy with `dohle mirror promote --force`"
            }
            StopReason::CorruptBatch | StopReason::OversizedBatch | StopReason::OldFormat => {
                "repair the source, or delete its records up to the end of that batch, and run `dohle mirror resume`"
            }
            StopReason::TooManyTransactions => {
                "delete the source's records up to the end of those transactions, and run `dohle mirror resume`"
            }
            StopReason::ProducerIdCollision => {
                "mirror into another cluster, or delete that producer's records at the source and run `dohle mirror \
                 resume`"
            }
        }
    }
}

impl fmt::Display for MirrorStop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.offset;
        match self.reason {
            StopReason::Diverged => {
                write!(f, "the source has lost or replaced records that were already copied, near offset {offset}")
            }
            StopReason::TopicRecreated => f.write_str("the topic was deleted and created again at the source"),
            StopReason::CorruptBatch => write!(f, "the source sent a corrupt batch at offset {offset}"),
            StopReason::OversizedBatch => write!(f, "the source's batch at offset {offset} is too large to be stored"),
            StopReason::OldFormat => {
                write!(f, "the source's batch at offset {offset} has a message format from before Kafka 0.11")
            }
            StopReason::ProducerIdCollision => {
                write!(f, "the batch at offset {offset} has a producer id that this cluster may still allocate")
            }
            StopReason::MissedDeletions => write!(
                f,
                "the source's compaction may have removed tombstones or transaction markers from offset {offset} on \
                 before they were copied"
            ),
            StopReason::TransactionsInGap => write!(
                f,
                "the source deleted records from offset {offset} on before they were copied, and the transactions \
                 that are open here cannot be aborted in that gap"
            ),
            StopReason::TooManyTransactions => {
                write!(
                    f,
                    "the source's batches from offset {offset} on open more transactions than a partition can have"
                )
            }
        }
    }
}

/// The kinds of [`MirrorStop`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopReason {
    Diverged,
    TopicRecreated,
    CorruptBatch,
    OversizedBatch,
    OldFormat,
    ProducerIdCollision,
    MissedDeletions,
    TransactionsInGap,
    TooManyTransactions,
}

impl StopReason {
    /// All reasons. Their order is part of the metadata log format.
    pub const ALL: [Self; 9] = [
        Self::Diverged,
        Self::TopicRecreated,
        Self::CorruptBatch,
        Self::OversizedBatch,
        Self::OldFormat,
        Self::ProducerIdCollision,
        Self::MissedDeletions,
        Self::TransactionsInGap,
        Self::TooManyTransactions,
    ];

    /// Returns the name that is used in the output of commands.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Diverged => "diverged",
            Self::TopicRecreated => "topic_recreated",
            Self::CorruptBatch => "corrupt_batch",
            Self::OversizedBatch => "oversized_batch",
            Self::OldFormat => "old_format",
            Self::ProducerIdCollision => "producer_id_collision",
            Self::MissedDeletions => "missed_deletions",
            Self::TransactionsInGap => "transactions_in_gap",
            Self::TooManyTransactions => "too_many_transactions",
        }
    }
}

/// The only source of the batches that a partition's leader may append (M2).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum PartitionWriter {
    #[default]
    Clients,
    Mirror,
    /// Only the markers that abort the transactions which the source has left open.
    Promotion,
    /// Only the markers of this cluster's transaction coordinators.
    Demotion,
}

/// A change to the mirrors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MirrorRecord {
    /// Creates or changes a mirror.
    Set(Arc<Mirror>),
    /// Removes a mirror with what it remembers. The links of its topics stay, because their logs may have gaps.
    Deleted {
        mirror: MirrorId,
    },
    /// Creates or replaces a topic's link. The new link has no progress, apart from each `promoted_end`.
    TopicLinked {
        topic: TopicId,
        mirror: MirrorId,
        source_name: Arc<str>,
        source_id: TopicId,
        phase: MirrorPhase,
    },
    /// Moves topics one step on, to `Promoting` or to `Promoted`.
    PhaseChanged {
        topics: Vec<TopicId>,
        phase: MirrorPhase,
    },
    ProgressChanged {
        topic: TopicId,
        partitions: Vec<(PartitionIndex, MirrorProgress)>,
    },
    /// Makes a mirror ignore the source's topic with this name from now on.
    NamePromoted {
        mirror: MirrorId,
        source_name: Arc<str>,
    },
    /// Notes that the source has an ACL, or no longer has it.
    AclSeen {
        mirror: MirrorId,
        acl: Acl,
        is_present: bool,
    },
    /// Sets or clears a mirror's mark.
    LossChanged {
        mirror: MirrorId,
        loss: Option<LocalLoss>,
    },
}

impl MirrorRecord {
    /// Removes the credentials for the source, if the record has any. The state hash stays valid.
    pub fn remove_credentials(&mut self) {
        if let Self::Set(mirror) = self
            && mirror.spec.client != ClientProperties::default()
        {
            Arc::make_mut(mirror).spec.client = ClientProperties(None);
        }
    }
}

/// All mirrors and mirrored topics. A clone copies one pointer.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Mirrors(pub(super) Arc<MirrorTable>);

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct MirrorTable {
    pub(super) mirrors: OrdMap<MirrorId, MirrorEntry>,
    pub(super) topics: OrdMap<TopicId, MirroredTopic>,
    /// The number of `topics` that are not in the phase `Promoted`.
    pub(super) unpromoted_count: usize,
}

/// A mirror with what it remembers about the source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MirrorEntry {
    pub(super) mirror: Arc<Mirror>,
    pub(super) promoted_names: OrdSet<Arc<str>>,
    pub(super) acls: OrdSet<Acl>,
    pub(super) local_loss: Option<LocalLoss>,
}

impl Mirrors {
    /// Returns whether there is no mirror and no unpromoted topic.
    pub fn is_empty(&self) -> bool {
        self.0.mirrors.is_empty() && self.0.unpromoted_count == 0
    }

    /// Returns true only if nothing differs. It compares pointers, so it is false after a snapshot has been loaded.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub fn get(&self, id: MirrorId) -> Option<&Mirror> {
        self.0.mirrors.get(&id).map(|entry| entry.mirror.as_ref())
    }

    pub fn named(&self, name: &str) -> Option<&Mirror> {
        self.iter().find(|mirror| &*mirror.name == name)
    }

    /// Returns all mirrors, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Mirror> {
        self.0.mirrors.values().map(|entry| entry.mirror.as_ref())
    }

    pub fn topic(&self, topic: TopicId) -> Option<&MirroredTopic> {
        self.0.topics.get(&topic)
    }

    /// Returns the link of a topic that is not yet an ordinary one.
    pub fn unpromoted(&self, topic: TopicId) -> Option<&MirroredTopic> {
        self.topic(topic).filter(|link| link.phase != MirrorPhase::Promoted)
    }

    /// Returns all links, including those of deleted topics that can be restored.
    pub fn topics(&self) -> impl Iterator<Item = (TopicId, &MirroredTopic)> {
        self.0.topics.iter().map(|(topic, link)| (*topic, link))
    }

    /// Returns the links of one mirror, including those of deleted topics that can be restored.
    pub fn topics_of(&self, id: MirrorId) -> impl Iterator<Item = (TopicId, &MirroredTopic)> {
        self.topics().filter(move |(_, link)| link.mirror == id)
    }

    /// Returns whether a promotion of that topic or of the whole mirror has ended the copying of `source_name`. The
    /// result does not change when the topic is deleted here.
    pub fn was_promoted(&self, id: MirrorId, source_name: &str) -> bool {
        let entry = self.0.mirrors.get(&id);
        entry.is_some_and(|entry| entry.mirror.is_promoted || entry.promoted_names.contains(source_name))
    }

    /// Returns a mirror's mark. One that was accepted by the promotion of the whole mirror stays until its deletion.
    pub fn local_loss(&self, id: MirrorId) -> Option<&LocalLoss> {
        self.0.mirrors.get(&id)?.local_loss.as_ref()
    }

    /// Returns the source's ACLs that a mirror has copied, in ascending order.
    pub fn acls_of(&self, id: MirrorId) -> impl Iterator<Item = &Acl> {
        self.0.mirrors.get(&id).into_iter().flat_map(|entry| entry.acls.iter())
    }

    /// Returns whether `acl` is among [`Self::acls_of`] the mirror.
    pub fn has_seen(&self, id: MirrorId, acl: &Acl) -> bool {
        self.0.mirrors.get(&id).is_some_and(|entry| entry.acls.contains(acl))
    }

    /// Returns a mirror that has copied `acl`, and still follows the ACLs of its source.
    pub fn owner_of(&self, acl: &Acl) -> Option<&Mirror> {
        self.iter().find(|mirror| mirror.spec.copies_acls && !mirror.is_promoted && self.has_seen(mirror.id, acl))
    }

    /// Returns the topics whose link or progress differs from that in `old`.
    pub fn changed_topics(&self, old: &Self) -> Vec<TopicId> {
        if self.is_same(old) { Vec::new() } else { changed_keys(&old.0.topics, &self.0.topics) }
    }

    pub fn writer(&self, topic: TopicId, index: PartitionIndex) -> PartitionWriter {
        self.topic(topic).map_or(PartitionWriter::Clients, |link| link.writer(index))
    }
}

/// Compares two maps, without visiting the parts that they share.
fn changed_keys<K: Ord + Copy, V: PartialEq + Clone>(old: &OrdMap<K, V>, new: &OrdMap<K, V>) -> Vec<K> {
    let keys = old.diff(new).map(|item| match item {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) => *key,
        DiffItem::Update { new: (key, _), .. } => *key,
    });
    keys.collect()
}

#[cfg(test)]
impl Mirror {
    /// The password in the client properties of [`Self::example`].
    pub(crate) const EXAMPLE_PASSWORD: &str = "correct-horse";

    pub(crate) fn example() -> Self {
        let client = ClientProperties(Some([("sasl.password".to_owned(), Self::EXAMPLE_PASSWORD.to_owned())].into()));
        Self {
            id: MirrorId(crate::base::ids::Uuid([3; 16])),
            name: "old".into(),
            source_cluster: "source".to_owned(),
            spec: MirrorSpec { bootstrap: vec!["kafka:9092".to_owned()], client, ..MirrorSpec::default() },
            is_paused: false,
            is_promoted: false,
            is_recovered: false,
            is_unchecked: false,
            revision: 0,
        }
    }
}
