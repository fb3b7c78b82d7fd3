//! Records which segment lists an operator has chosen by claiming a foreign directory (T8).
//!
//! The lists of the other copy of the cluster stay in the store. They have the same offsets and leader epochs as this
//! cluster's, but other records, so no leader may adopt them. The decision is in the store, because lists are adopted
//! when the metadata was lost. It names the lists that are kept, because a frozen copy can write another at any time.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::bucket::Bucket;
use super::encoding::{self, MAX_OBJECT_BYTES, Magic};
use super::error::RemoteError;
use super::keys::PartitionKey;
use super::owner::{OwnerObjects, fork_key, generation, takeover_key, unproven_key};
use super::segment_list::{SegmentList, encode_name};
use crate::base::ids::{MetadataIndex, TopicId};
use crate::grpc::remote as proto;
use crate::metadata::Image;
use crate::metadata::remote::{RemoteStore, UploadId};

const MAGIC: Magic = *b"DTO1";

/// Completes a name that stands for a whole partition.
const NO_UPLOAD: UploadId = UploadId { index: MetadataIndex(0), nonce: 0 };

impl Bucket {
    /// Rejects the lists from before the claim with this number and token, apart from those that `image` names.
    pub async fn write_takeover(&self, number: u64, token: u64, image: &Image) -> Result<(), RemoteError> {
        let mut topics: BTreeSet<TopicId> = image.topics().iter().map(|topic| topic.id).collect();
        topics.extend(image.restorable().iter().map(|deleted| deleted.topic.id));

        let mut takeover = proto::Takeover::default();
        for (topic, index, log) in image.remote().logs() {
            topics.insert(topic);
            if log.is_recovered() && !log.skips_store() {
                takeover.undecided.push(encode_name((topic, index), NO_UPLOAD));
            } else if let Some(version) = log.version {
                takeover.kept.push(encode_name((topic, index), version));
            }
        }
        takeover.topics.extend(topics.iter().map(|topic| Bytes::copy_from_slice(&topic.0.0)));

        let object = takeover_key(number, token);
        let bytes = encoding::encode(MAGIC, &takeover).map_err(|defect| defect.before_writing(&object))?;
        self.put(&object, bytes).await
    }

    async fn read_takeover(&self, number: u64, token: u64) -> Result<proto::Takeover, RemoteError> {
        let object = takeover_key(number, token);
        let bytes = self.get(&object, 0..MAX_OBJECT_BYTES).await?;
        encoding::decode(MAGIC, &bytes).map_err(|defect| defect.in_object(&object))
    }
}

/// The result of checking a segment list against the takeovers and fork markers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListVerdict {
    Allowed,
    /// An operator has declared that the list is this cluster's, with a takeover or an acceptance.
    Accepted,
    /// An operator has given the list up.
    Rejected,
    /// The fork marker with this key shows that either of two copies may have written the list.
    Disputed(String),
}

/// The takeovers of a directory, and the forks that they may decide.
#[derive(Default)]
pub struct Takeovers {
    /// Newest first. Each is read only when a list is older than it.
    effective: Vec<(u64, u64, Option<proto::Takeover>)>,
    /// The number and the key of the newest fork marker that counts.
    newest_fork: Option<(u64, String)>,
    /// See [`RemoteStore::accepted_before`].
    accepted_before: u64,
}

impl Takeovers {
    /// Leaves out a takeover whose claim was never written, because the other cluster then still owns the directory.
    /// Also leaves out the fork markers of the claims that `store` knows as its own.
    pub fn of(owner: &OwnerObjects, store: Option<&RemoteStore>) -> Self {
        let is_own = |number: u64, token: u64| store.is_some_and(|store| store.has_made_claim(number, token));
        let unproven = owner.unproven.iter().rfind(|(number, token)| !is_own(*number, *token));
        let unproven = unproven.map(|(number, token)| (*number, unproven_key(*number, *token)));
        let lost = owner.forks.last().map(|(number, token)| (*number, fork_key(*number, *token)));

        let has_taken_effect = |number: u64| owner.claims.keys().any(|(claim, _)| *claim >= number);
        let effective = owner.takeovers.iter().rev().filter(|(number, _)| has_taken_effect(*number));
        Self {
            effective: effective.map(|(number, token)| (*number, *token, None)).collect(),
            newest_fork: lost.max(unproven),
            accepted_before: store.map_or(0, |store| store.accepted_before),
        }
    }

    /// Returns whether an operator has accepted the lists in the store for the searches that are running.
    pub fn has_acceptance(&self) -> bool {
        self.accepted_before > 0
    }

    /// Returns whether `list` may be adopted. The newest takeover that decides about its partition counts.
    /// Fails if a takeover cannot be read, because either guess could be wrong.
    pub async fn check(
        &mut self,
        bucket: &Bucket,
        key: PartitionKey,
        list: &SegmentList,
    ) -> Result<ListVerdict, RemoteError> {
        let name = encode_name(key, list.version);
        let partition = encode_name(key, NO_UPLOAD);
        for (number, token, loaded) in &mut self.effective {
            if list.claim >= *number {
                break;
            }
            let takeover = match loaded.take() {
                Some(takeover) => takeover,
                None => bucket.read_takeover(*number, *token).await?,
            };
            let takeover = loaded.insert(takeover);
            if takeover.topics.contains(&name.topic_id) && !takeover.undecided.contains(&partition) {
                return Ok(if takeover.kept.contains(&name) { ListVerdict::Accepted } else { ListVerdict::Rejected });
            }
        }

        if list.claim < self.accepted_before {
            return Ok(ListVerdict::Accepted);
        }

        // Only the copy that an operator has chosen writes lists in a later generation.
        let fork = self.newest_fork.as_ref().filter(|(number, _)| generation(*number) >= generation(list.claim));
        Ok(fork.map_or(ListVerdict::Allowed, |(_, marker)| ListVerdict::Disputed(marker.clone())))
    }
}
