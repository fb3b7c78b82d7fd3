//! Disaster recovery helpers: offline access to metadata stores, backups, and detecting a recovery on other nodes.
//!
//! `node/recovery.rs` describes the whole procedure.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::{EntryPayload, LogId, Membership, Vote};
use prost::Message;
use tokio::time::timeout;

use super::controller_roster::Roster;
use super::seeds::Seeds;
use crate::base::World;
use crate::base::clock::WallMillis;
use crate::base::data_format::{DATA_FORMAT, check_format};
use crate::base::error::HintedError;
use crate::base::ids::{ClusterIdentity, MetadataIndex};
use crate::base::store::{Store, StoreBatch, Table};
use crate::grpc::controller::probe_reply::State;
use crate::grpc::{controller as proto, raft};
use crate::metadata::{self, Image};
use crate::quorum::image::{decode_image, encode_backup_image, encode_image, invalid_data, invalid_metadata};
use crate::quorum::limits::SEED_TIMEOUT;
use crate::quorum::raft::codec;
use crate::quorum::raft::log::{PURGED_KEY, VOTE_KEY, parse_entry};
use crate::quorum::raft::state_machine::SNAPSHOT_KEY;
use crate::quorum::raft::types::{Member, RaftId, Types};

/// The start of a backup file's first line, which ends with the data format. A CRC-32C of the rest follows that line.
const BACKUP_MAGIC: &str = "dohle metadata backup ";

/// The cluster metadata and the list of Raft voters, as read from a controller's disk or from a backup file.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StoredMetadata {
    pub image: Image,
    pub voters: Vec<Member>,
    /// The time of the last change in the Raft log. If the log has no changes, the time of the backup.
    pub as_of: Option<WallMillis>,
}

impl StoredMetadata {
    /// Loads the metadata from a store's snapshot and its whole log. Entries not known to be committed are included,
    /// because the lost voters may have committed them and brokers may already have acted on them.
    pub fn read(store: &dyn Store) -> io::Result<Self> {
        let mut stored = Self::default();
        let mut next = 0;
        if let Some(bytes) = store.read(Table::Image, SNAPSHOT_KEY)? {
            let snapshot = codec::decode_snapshot(raft::Snapshot::decode(Bytes::from(bytes))?)?;
            next = snapshot.meta.last_log_id.map_or(0, |id| id.index() + 1);
            stored.voters = voters(snapshot.meta.last_membership.membership());
            stored.image = decode_image(snapshot.snapshot)?;
        }
        while let Some(value) = store.read(Table::Log, &next.to_be_bytes())? {
            match parse_entry(&value)?.payload {
                EntryPayload::Normal(records) => {
                    let batch = metadata::codec::decode(MetadataIndex(next), records.0).map_err(invalid_metadata)?;
                    stored.image.apply_batch(MetadataIndex(next), &batch).map_err(invalid_metadata)?;
                    stored.as_of = Some(batch.header.wall);
                }
                EntryPayload::Membership(membership) => stored.voters = voters(&membership),
                EntryPayload::Blank => {}
            }
            next += 1;
        }
        Ok(stored)
    }
}

fn voters(membership: &Membership<RaftId, Member>) -> Vec<Member> {
    membership.voter_ids().filter_map(|id| membership.get_node(&id).cloned()).collect()
}

/// Fills an empty store with a snapshot of `image` in which `voter` is the only member of the quorum.
pub(crate) fn create_store(store: &dyn Store, image: &Image, voter: &Member) -> io::Result<()> {
    // The snapshot takes the index of the image, so that the next Raft entry continues the metadata's numbering.
    let id = voter.raft_id();
    let last = LogId::new(LeaderId { term: 1, node_id: id }, image.applied().0);
    let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, voter.clone())]));
    let last_membership = StoredMembershipOf::<Types>::new(Some(last), members.map_err(io::Error::other)?);
    let meta = SnapshotMetaOf::<Types> { last_log_id: Some(last), last_membership };
    let snapshot = SnapshotOf::<Types, Bytes> { meta, snapshot: encode_image(image) };

    // The store has no log entries, so mark the log as purged up to the snapshot.
    let mut batch = StoreBatch::default();
    batch.put(Table::Image, SNAPSHOT_KEY, codec::encode_snapshot(snapshot).encode_to_vec());
    batch.put(Table::HardState, PURGED_KEY, codec::encode_log_id(&last).encode_to_vec());
    batch.put(Table::HardState, VOTE_KEY, codec::encode_vote(&Vote::new_committed(1, id)).encode_to_vec());

    // The caller switches `node.toml` to this store next, so the store must be durable first.
    store.write(batch)?;
    store.sync()
}

/// The content of a backup file of the cluster metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backup {
    pub cluster: ClusterIdentity,
    pub metadata: StoredMetadata,
}

impl Backup {
    pub fn encode(&self) -> Vec<u8> {
        let message = proto::Backup {
            cluster_id: self.cluster.encode(),
            created_ms: self.metadata.as_of.map_or(0, |time| time.0),
            voters: self.metadata.voters.iter().map(Member::to_message).collect(),
            image: encode_backup_image(&self.metadata.image),
        };
        let body = message.encode_to_vec();
        let first_line = format!("{BACKUP_MAGIC}{DATA_FORMAT}\n");
        [first_line.as_bytes(), &crc32c::crc32c(&body).to_be_bytes(), &body].concat()
    }

    /// Decodes and verifies the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let not_a_backup = || invalid_data("the file is not a metadata backup");
        let (format, rest) = split_format(bytes).ok_or_else(not_a_backup)?;
        check_format("the backup", format).map_err(|mismatch| invalid_data(HintedError::from(&mismatch)))?;
        let (checksum, body) = rest.split_first_chunk().ok_or_else(not_a_backup)?;
        if crc32c::crc32c(body).to_be_bytes() != *checksum {
            return Err(invalid_data("checksum mismatch: the backup is corrupt or incomplete"));
        }
        let message = proto::Backup::decode(body)?;
        let cluster =
            ClusterIdentity::decode(&message.cluster_id).ok_or_else(|| invalid_data("the backup has no cluster id"))?;
        let metadata = StoredMetadata {
            image: decode_image(message.image)?,
            voters: message.voters.iter().filter_map(Member::from_message).collect(),
            as_of: Some(WallMillis(message.created_ms)),
        };
        Ok(Self { cluster, metadata })
    }
}

/// Splits a backup file into the data format that its first line names, and the bytes after that line.
fn split_format(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let rest = bytes.strip_prefix(BACKUP_MAGIC.as_bytes())?;
    let line_end = rest.iter().position(|byte| *byte == b'\n')?;
    let format = std::str::from_utf8(&rest[..line_end]).ok()?.parse().ok()?;
    Some((format, &rest[line_end + 1..]))
}

/// Asks other nodes whether this node missed a disaster recovery of its cluster. If so, returns the new controllers.
///
/// This waits for all replies, because the first ones may come from former voters that also missed the recovery.
pub(crate) async fn find_recovery(world: &World, ours: ClusterIdentity, addresses: BTreeSet<String>) -> Option<Roster> {
    let peers = Seeds::new(world, &Vec::from_iter(addresses));
    let probes = peers.iter().map(|peer| timeout(SEED_TIMEOUT, peer.probe()));
    let rosters = join_all(probes).await.into_iter().filter_map(|reply| match reply {
        Ok(Ok(State::Initialized(peer))) => Roster::from_message(&peer.cluster_id, &peer.controllers),
        _ => None,
    });

    // Compare the bootstrap id too. A cluster that was bootstrapped again can have the same cluster id, but its
    // metadata is unrelated.
    let later = rosters.filter(|it| it.cluster.has_same_origin(ours) && it.cluster.recovery > ours.recovery);
    later.max_by_key(|roster| roster.cluster.recovery)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::MetadataRecord;
    use crate::metadata::mirrors::{ClientProperties, Mirror, MirrorRecord};

    #[test]
    fn a_backup_has_no_credentials_for_the_source_of_a_mirror() {
        let mut image = Image::default();
        image.apply(MetadataIndex(0), &MetadataRecord::Mirror(MirrorRecord::Set(Mirror::example().into())));
        let metadata = StoredMetadata { image, ..StoredMetadata::default() };
        let bytes = Backup { cluster: ClusterIdentity::default(), metadata }.encode();
        assert!(!String::from_utf8_lossy(&bytes).contains(Mirror::EXAMPLE_PASSWORD), "the backup has the password");
        let image = Backup::decode(&bytes).unwrap().metadata.image;
        assert_eq!(image.mirrors().named("old").unwrap().spec.client, ClientProperties(None));
    }

    #[test]
    fn a_backup_is_rejected_if_any_byte_is_changed_or_missing() {
        let (cluster, mut image) = (ClusterIdentity::default(), Image::default());
        image.apply(MetadataIndex(0), &MetadataRecord::ClusterCreated { cluster: cluster.id });
        let metadata = StoredMetadata { image, voters: vec![Member::default()], as_of: Some(WallMillis(5)) };
        let backup = Backup { cluster, metadata };
        let bytes = backup.encode();
        assert_eq!(Backup::decode(&bytes).unwrap(), backup);
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(Backup::decode(&changed).is_err() && Backup::decode(&bytes[..position]).is_err(), "{position}");
        }
    }
}
