//! Applies committed Raft entries to the controller's metadata image, and publishes each new image.
//!
//! An entry is either applied completely or stops the node with an error that gives its index. Unknown record types,
//! unsupported feature levels and state hash mismatches are never skipped.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::watch;

use super::raft::state_machine::{ReplicatedState, SnapshotEncoder};
use super::raft::types::EncodedRecords;
use super::recent_commands::RecentCommands;
use crate::base::error::HintedError;
use crate::base::ids::MetadataIndex;
use crate::grpc::controller as proto;
use crate::metadata::codec::MetadataError;
use crate::metadata::{Image, MetadataRecord, StateHash, codec, snapshot};

/// A receiver for the latest metadata image on this controller.
pub type ImageReceiver = watch::Receiver<Arc<Image>>;

/// The state machine that Raft replicates. It holds the metadata image.
pub struct ImageState {
    image: watch::Sender<Arc<Image>>,
    recent_commands: RecentCommands,
}

impl ImageState {
    /// Creates an empty image, and a receiver for its later versions.
    pub fn new() -> (Self, ImageReceiver) {
        let (image, receiver) = watch::channel(Arc::default());
        (Self { image, recent_commands: RecentCommands::default() }, receiver)
    }

    /// Returns the window into which this state machine puts the receipts of the entries that it applies.
    pub fn recent_commands(&self) -> RecentCommands {
        self.recent_commands.clone()
    }
}

impl ReplicatedState for ImageState {
    fn apply(&mut self, index: MetadataIndex, records: &EncodedRecords) -> io::Result<()> {
        let batch = codec::decode(index, records.0.clone()).map_err(invalid_metadata)?;
        let mut image = Image::clone(&self.image.borrow());
        image.apply_batch(index, &batch).map_err(invalid_metadata)?;
        let receipts = batch.header.origins.iter().filter_map(|origin| origin.receipt.as_deref());
        self.recent_commands.apply(index, receipts);
        self.image.send_replace(Arc::new(image));
        Ok(())
    }

    fn snapshot(&self) -> SnapshotEncoder {
        let image = Arc::clone(&self.image.borrow());
        Box::new(move || encode_image(&image))
    }

    fn restore(&mut self, bytes: &Bytes) -> io::Result<()> {
        let image = decode_image(bytes.clone())?;
        self.recent_commands.restart_after(image.applied());
        self.image.send_replace(Arc::new(image));
        Ok(())
    }
}

/// Encodes an image for a Raft snapshot.
pub(super) fn encode_image(image: &Image) -> Bytes {
    encode_records(image, &Vec::from_iter(snapshot::records(image)))
}

/// Encodes an image for a backup, which must not give its reader access to another cluster.
pub(super) fn encode_backup_image(image: &Image) -> Bytes {
    encode_records(image, &Vec::from_iter(snapshot::records_without_source_credentials(image)))
}

fn encode_records(image: &Image, records: &[MetadataRecord]) -> Bytes {
    let index = image.applied().0;
    let state_hash = image.hash().0;
    proto::Snapshot { index, chunk: codec::encode_chunk(records), is_last: true, state_hash }.encode_to_vec().into()
}

/// Decodes the output of [`encode_image`], and checks its hash.
pub(super) fn decode_image(bytes: Bytes) -> io::Result<Image> {
    let message = proto::Snapshot::decode(bytes)?;
    let index = MetadataIndex(message.index);
    let records = codec::decode_chunk(index, message.chunk).map_err(invalid_data)?;
    snapshot::rebuild(index, StateHash(message.state_hash), records).map_err(invalid_data)
}

/// Converts an error of the metadata log. `HintedError::from_io` recovers its hint.
pub(super) fn invalid_metadata(error: MetadataError) -> io::Error {
    invalid_data(HintedError::from(error))
}

pub(super) fn invalid_data(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
