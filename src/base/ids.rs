//! Newtypes for ids, epochs and offsets, so that they cannot be mixed up.
//!
//! Ids are only compared and printed. Only [`Offset`] and the epochs support arithmetic.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

/// Declares an integer newtype.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// The id of a broker or controller: Kafka's `node.id` or `broker.id`.
    NodeId(i32)
}
number! {
    /// A partition's number within its topic.
    PartitionIndex(i32)
}
number! {
    /// The position of a record in its partition.
    Offset(i64)
}
number! {
    /// A counter of a partition's leader changes. Each batch carries the epoch of the leader that appended it.
    LeaderEpoch(i32)
}
number! {
    /// A counter of changes to a partition's leader, ISR or replicas, used for compare-and-set.
    PartitionEpoch(i32)
}
number! {
    /// Identifies one registration of a broker, and grows with each new one. It is the registration's index in the
    /// metadata log, or the previous epoch plus one if that is greater.
    BrokerEpoch(i64)
}
number! {
    /// Identifies one term of an active controller: the Raft index of the term's first entry.
    ControllerEpoch(i64)
}
number! {
    /// The id of an idempotent or transactional producer.
    ProducerId(i64)
}

impl ProducerId {
    /// The bit that is set in the ids of transactional producers. It is the highest that JSON tools do not round.
    const TRANSACTIONAL_BIT: i64 = 1 << 52;

    /// Marks a newly allocated id as that of a producer with or without a transactional id.
    pub(crate) fn with_transactional_bit(self, is_set: bool) -> Self {
        Self(if is_set { self.0 | Self::TRANSACTIONAL_BIT } else { self.0 & !Self::TRANSACTIONAL_BIT })
    }

    /// Returns whether this id is reserved for producers that have a transactional id.
    pub(crate) fn is_transactional(self) -> bool {
        self.0 >= 0 && self.0 & Self::TRANSACTIONAL_BIT != 0
    }

    /// Returns whether this is a transactional producer's id from the allocations that begin at `first` and end before
    /// `next`. After a disaster recovery, `next` can be so high that it has the transactional bit itself.
    pub(crate) fn is_transactional_among(self, first: Self, next: Self) -> bool {
        self.is_transactional() && (self.0 - first.0).rem_euclid(Self::TRANSACTIONAL_BIT) < next.0 - first.0
    }
}

number! {
    /// A counter of a producer's incarnations. Older epochs are fenced.
    ProducerEpoch(i16)
}
number! {
    /// The index of a Raft entry in the metadata log.
    MetadataIndex(u64)
}

impl Offset {
    /// Returns the offset `count` records later.
    pub fn plus(self, count: i64) -> Self {
        Self(self.0 + count)
    }
}

/// The end of a replica's log. A greater `LogEnd` means a more complete log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogEnd {
    /// The last leader epoch in the log, or -1 if there is none.
    pub epoch: LeaderEpoch,
    pub offset: Offset,
}

impl LogEnd {
    pub(crate) const EMPTY: Self = Self { epoch: LeaderEpoch(-1), offset: Offset(0) };

    /// Converts the two fields in which messages carry an optional log end. Both are -1 if there is none.
    pub(crate) fn from_fields(epoch: i32, offset: i64) -> Option<Self> {
        (offset >= 0).then_some(Self { epoch: LeaderEpoch(epoch), offset: Offset(offset) })
    }

    /// The inverse of [`Self::from_fields`].
    pub(crate) fn to_fields(end: Option<Self>) -> (i32, i64) {
        end.map_or((-1, -1), |end| (end.epoch.0, end.offset.0))
    }
}

/// The completeness of a replica's log, as far as its broker knows. A greater value deserves more trust.
///
/// A log's state only falls while its replica is outside the ISR. It is intact again once the replica has rejoined.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogState {
    /// The log is, or may be, on a disk that has failed or does not respond. It may be complete.
    Unreadable,
    /// The log is gone. A new log that replaces it has the same state.
    Missing,
    /// There is evidence that the log lost records, such as a reboot or an end below its saved high watermark.
    Truncated,
    /// The log was not synced when its process stopped. Nothing shows that it lost records, but nothing disproves it.
    MaybeTruncated,
    /// The log has every record that it has acknowledged.
    Intact,
}

impl LogState {
    pub(crate) const ALL: [Self; 5] =
        [Self::Unreadable, Self::Missing, Self::Truncated, Self::MaybeTruncated, Self::Intact];

    /// Returns the name that is used in files and in the output of commands.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unreadable => "unreadable",
            Self::Missing => "missing",
            Self::Truncated => "truncated",
            Self::MaybeTruncated => "possibly-truncated",
            Self::Intact => "intact",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}

impl LeaderEpoch {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl PartitionEpoch {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A 128-bit id, formatted as in Kafka: 22 characters of URL-safe base64 without padding.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Uuid(pub [u8; 16]);

/// Orders ids by their bytes. A derived implementation would call `memcmp` at each step of a map lookup.
impl Ord for Uuid {
    fn cmp(&self, other: &Self) -> Ordering {
        u128::from_be_bytes(self.0).cmp(&u128::from_be_bytes(other.0))
    }
}

impl PartialOrd for Uuid {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Declares a [`Uuid`] newtype.
macro_rules! uuid {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
        pub struct $name(pub Uuid);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidUuid;

            fn from_str(text: &str) -> Result<Self, InvalidUuid> {
                text.parse().map(Self)
            }
        }
    };
}

uuid! {
    /// The id of a cluster, chosen once at bootstrap.
    ClusterId
}
uuid! {
    /// The id of a topic. Unlike a topic name, it is never reused.
    TopicId
}
uuid! {
    /// The id of a mirror. Unlike its name, it is never reused.
    MirrorId
}
uuid! {
    /// The id of a data directory. A wiped disk gets a new id.
    DirectoryId
}
uuid! {
    /// Identifies one run of a node's process.
    IncarnationId
}
uuid! {
    /// Identifies a user's change of the metadata. It is the same each time that a broker sends the command.
    CommandId
}

uuid! {
    /// Identifies one bootstrap of a cluster. Unlike the cluster id, which operators may configure, it is never reused.
    ///
    /// Later bootstraps have greater ids.
    BootstrapId
}

impl BootstrapId {
    /// Creates an id whose first six bytes are the time, so that ids sort by age.
    pub fn new(unix_millis: i64, random: Uuid) -> Self {
        let mut bytes = random.0;
        bytes[..6].copy_from_slice(&unix_millis.to_be_bytes()[2..]);
        Self(Uuid(bytes))
    }
}

number! {
    /// Identifies a disaster recovery of the metadata (`quorum recover` or `metadata restore`). Zero means none.
    ///
    /// The high half is the [recovery epoch](Self::epoch), and the low half is random.
    RecoveryId(u64)
}

impl RecoveryId {
    /// Restoring the metadata after a disaster raises every partition's leader epoch by at least this much.
    const EPOCH_GAP: i64 = 1 << 16;
    /// The start of 2026, in seconds since 1970.
    const CLOCK_ORIGIN: i64 = 1_767_225_600;

    /// Creates the id for a disaster recovery of the cluster metadata. The recovery raises all leader epochs above
    /// `highest_known`. Returns `None` if too few epochs would remain for later elections.
    ///
    /// The epochs of the lost history are unknown, and may include other recoveries from the same backup. The new epoch
    /// is therefore at least the number of seconds since 2026.
    ///
    /// If two nodes are recovered by mistake, their logs can be distinguished only if they use different epochs. The
    /// epoch therefore also depends on `node`.
    pub fn after(highest_known: LeaderEpoch, unix_millis: i64, node: NodeId, random: u32) -> Option<Self> {
        let epoch = (i64::from(highest_known.0) + Self::EPOCH_GAP).max(unix_millis / 1000 - Self::CLOCK_ORIGIN);
        let epoch = epoch + i64::from(node.0.rem_euclid(31)) * 1024;
        (epoch < i64::from(i32::MAX) / 2).then_some(Self(epoch.unsigned_abs() << 32 | u64::from(random)))
    }

    /// Returns the leader epoch to which the recovery raised every partition. No record is written in this epoch.
    pub fn epoch(self) -> LeaderEpoch {
        LeaderEpoch(((self.0 >> 32) as u32).cast_signed())
    }

    /// Returns whether this recovery of the metadata replaces `earlier`, judging by its much higher leader epoch.
    pub(crate) fn supersedes(self, earlier: Self) -> bool {
        i64::from(self.epoch().0) - i64::from(earlier.epoch().0) >= Self::EPOCH_GAP / 2
    }

    /// Returns whether a partition's log was last written before this disaster recovery of the metadata, while its
    /// current leader dates from the recovery or later. `log_epoch` is the last leader epoch in the log.
    pub(crate) fn separates(self, log_epoch: LeaderEpoch, leader_epoch: LeaderEpoch) -> bool {
        self.has_happened() && (LeaderEpoch(0)..self.epoch()).contains(&log_epoch) && leader_epoch >= self.epoch()
    }

    pub(crate) fn has_happened(self) -> bool {
        self.0 != 0
    }
}

/// Identifies a cluster and the history of its metadata. Nodes exchange metadata only if their identities match.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ClusterIdentity {
    pub id: ClusterId,
    pub bootstrap: BootstrapId,
    pub recovery: RecoveryId,
}

impl ClusterIdentity {
    /// Encodes the identity for RPCs, as the bytes of its three ids.
    pub fn encode(self) -> Bytes {
        [&self.id.0.0[..], &self.bootstrap.0.0, &self.recovery.0.to_be_bytes()].concat().into()
    }

    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (bootstrap, rest) = rest.split_first_chunk()?;
        let recovery = u64::from_be_bytes(rest.try_into().ok()?);
        Some(Self {
            id: ClusterId(Uuid(*id)),
            bootstrap: BootstrapId(Uuid(*bootstrap)),
            recovery: RecoveryId(recovery),
        })
    }

    /// Returns whether both identities come from the same cluster bootstrap. Their recovery ids may differ.
    pub(crate) fn has_same_origin(self, other: Self) -> bool {
        (self.id, self.bootstrap) == (other.id, other.bootstrap)
    }

    /// Checks the identity in a peer's request.
    pub(crate) fn check_peer(self, encoded: &[u8]) -> Result<(), ClusterMismatch> {
        match Self::decode(encoded) {
            Some(peer) if peer == self => Ok(()),
            Some(peer) => Err(ClusterMismatch::Different { ours: self, theirs: peer }),
            None => Err(ClusterMismatch::Undecodable { ours: self }),
        }
    }
}

/// The reason that a peer's request does not count as coming from this cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterMismatch {
    #[error("this node belongs to cluster {ours}, but the caller belongs to cluster {theirs}")]
    Different { ours: ClusterIdentity, theirs: ClusterIdentity },
    #[error("this node belongs to cluster {ours}, but the caller belongs to another cluster")]
    Undecodable { ours: ClusterIdentity },
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (bootstrap {})", self.id, self.bootstrap)?;
        if self.recovery.has_happened() {
            write!(f, " (recovery {})", self.recovery)?;
        }
        Ok(())
    }
}

const UUID_TEXT_LEN: usize = 22;

impl Uuid {
    /// The value that Kafka uses for a missing id.
    pub const ZERO: Self = Self([0; 16]);

    pub fn is_zero(self) -> bool {
        self == Self::ZERO
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Base64Display::new(&self.0, &URL_SAFE_NO_PAD), f)
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for a string that is not a valid [`Uuid`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an id: expected 22 characters of A-Z a-z 0-9 - _ as Kafka prints them")]
pub struct InvalidUuid {
    text: String,
}

impl FromStr for Uuid {
    type Err = InvalidUuid;

    fn from_str(text: &str) -> Result<Self, InvalidUuid> {
        // The decoder rejects nonzero trailing bits, which would give one id two text forms.
        let mut bytes = [0; 16];
        if text.len() != UUID_TEXT_LEN || URL_SAFE_NO_PAD.decode_slice(text, &mut bytes) != Ok(16) {
            return Err(InvalidUuid { text: text.chars().take(64).collect() });
        }
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_format_matches_kafka() {
        let id = Uuid([0x4d, 0x6b, 0x55, 0x33, 0x4f, 0x45, 0x56, 0x42, 0x4e, 0x54, 0x63, 0x77, 0x4e, 0x54, 0x4a, 0x45]);
        assert_eq!(id.to_string(), "TWtVM09FVkJOVGN3TlRKRQ");
        assert_eq!("TWtVM09FVkJOVGN3TlRKRQ".parse(), Ok(id));
        assert_eq!(Uuid::ZERO.to_string(), "A".repeat(22));
    }

    #[test]
    fn invalid_uuid_text_is_rejected() {
        for text in ["", "TWtVM09FVkJOVGN3TlRKRR", "TWtVM09FVkJOVGN3TlRK=Q", "TWtVM09FVkJOVGN3TlRKRQA", "ü"] {
            assert!(text.parse::<Uuid>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn two_bootstraps_with_the_same_cluster_id_reject_each_other() {
        let cluster = ClusterIdentity { id: ClusterId(Uuid([1; 16])), ..ClusterIdentity::default() };
        let first = ClusterIdentity { bootstrap: BootstrapId::new(1_000, Uuid([9; 16])), ..cluster };
        let second = ClusterIdentity { bootstrap: BootstrapId::new(1_001, Uuid([2; 16])), ..cluster };
        assert!(first.bootstrap < second.bootstrap);
        for ours in [first, second] {
            for theirs in [first, second] {
                assert_eq!(ours.check_peer(&theirs.encode()).is_ok(), ours == theirs);
            }
            assert!(ours.check_peer(&[]).is_err());
            assert!(ours.check_peer(&ours.id.0.0).is_err(), "the cluster id alone should not pass for an identity");
        }
    }

    #[test]
    fn uuids_are_ordered_by_their_bytes() {
        let ids = (0..16).map(|position| Uuid(std::array::from_fn(|index| if index == position { 0x80 } else { 1 })));
        assert!(ids.rev().is_sorted_by(|lower, higher| lower < higher && lower.0 < higher.0));
    }

    #[test]
    fn uuid_round_trips_through_text() {
        for seed in 0..1000_u128 {
            let id = Uuid((seed.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)).to_be_bytes());
            assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn recoveries_have_rising_epochs_even_if_the_clock_is_wrong() {
        let day_one = (RecoveryId::CLOCK_ORIGIN + 86_400) * 1000;
        let first = RecoveryId::after(LeaderEpoch(7), day_one, NodeId(0), 9).unwrap();
        assert_eq!(first.epoch(), LeaderEpoch(86_400));
        assert!(RecoveryId::after(first.epoch(), 0, NodeId(0), 1).unwrap().supersedes(first));
        let competing = RecoveryId::after(LeaderEpoch(7), day_one, NodeId(1), 1).unwrap();
        assert!(!competing.supersedes(first) && competing.epoch().0 - first.epoch().0 > 1_000);
        assert_eq!(RecoveryId::after(LeaderEpoch(7), 10 * day_one, NodeId(0), 1), None);

        let recovered = ClusterIdentity { recovery: first, ..ClusterIdentity::default() };
        assert_eq!(ClusterIdentity::decode(&recovered.encode()), Some(recovered));
        assert!(ClusterIdentity::default().check_peer(&recovered.encode()).is_err());
    }
}
