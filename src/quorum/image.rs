//! The image of a controller: Raft's committed facts are applied to it, and each new one is published.
//!
//! Invariants: every entry is applied whole or ends the node with its position: an unknown kind of fact, a feature
//! level above ours and a wrong state hash are never passed over.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::watch;

use super::machine::{Encode, State};
use super::types::Facts;
use crate::base::ids::MetadataIndex;
use crate::metadata::{Image, StateHash, codec, snapshot};
use crate::rpc::controller as proto;

/// The newest image that is applied here, for all who read or watch it.
pub type Published = watch::Receiver<Arc<Image>>;

/// The image as Raft's state.
pub struct Metadata {
    image: watch::Sender<Arc<Image>>,
}

impl Metadata {
    /// An empty image, and where its successors appear.
    pub fn new() -> (Self, Published) {
        let (image, published) = watch::channel(Arc::default());
        (Self { image }, published)
    }
}

impl State for Metadata {
    fn apply(&mut self, index: MetadataIndex, facts: &Facts) -> io::Result<()> {
        let batch = codec::decode(index, facts.0.clone()).map_err(damaged)?;
        let mut image = Image::clone(&self.image.borrow());
        image.apply_batch(index, &batch).map_err(damaged)?;
        self.image.send_replace(Arc::new(image));
        Ok(())
    }

    fn snapshot(&self) -> Encode {
        let image = Arc::clone(&self.image.borrow());
        Box::new(move || encode_image(&image))
    }

    fn restore(&mut self, bytes: &Bytes) -> io::Result<()> {
        self.image.send_replace(Arc::new(decode_image(bytes.clone())?));
        Ok(())
    }
}

/// Encodes an image for a Raft snapshot or a backup.
pub(super) fn encode_image(image: &Image) -> Bytes {
    let facts: Vec<_> = snapshot::facts(image).collect();
    let (index, state_hash) = (image.applied().0, image.hash().0);
    proto::Snapshot { index, chunk: codec::encode_chunk(&facts), is_last: true, state_hash }.encode_to_vec().into()
}

/// Decodes the output of [`encode_image`], and checks its hash.
pub(super) fn decode_image(bytes: Bytes) -> io::Result<Image> {
    let whole = proto::Snapshot::decode(bytes)?;
    let index = MetadataIndex(whole.index);
    let facts = codec::decode_chunk(index, whole.chunk).map_err(damaged)?;
    snapshot::rebuild(index, StateHash(whole.state_hash), facts).map_err(damaged)
}

pub(super) fn damaged(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
