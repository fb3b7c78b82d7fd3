//! Cluster metadata: the [`Image`] that every node keeps, and the records that change it.
//!
//! The active controller writes metadata records, Raft orders them, and every node applies them to its own image.
//! Brokers and controllers therefore see the same state, which the state hash verifies.
//!
//! ```text
//!  MetadataBatch ─codec─► bytes ─Raft, feed─► bytes ─codec─► MetadataBatch ─► image.apply_batch() ─► Delta
//!  Image ─snapshot::records()─► records ─► the same Image, with the same hash
//! ```
//!
//! An image is a persistent data structure: a clone copies a few pointers, and an update copies only the path to the
//! changed value. Partitions are stored in shared chunks of 64. With 100,000 single-partition topics, a clone and one
//! update take 1.8 µs, compared with 8.8 ms for a `BTreeMap` behind an `Arc`.
//!
//! Start reading at `record` and `image`, then `apply` and `delta`. `codec` and `snapshot` define the formats.
//!
//! To add a record type, follow `NodeDiskSize` through `record.rs` (the variant and its feature level),
//! `proto/metadata.proto`, `codec.rs`, `apply.rs` (the image, its hash and its size), `delta.rs`, `snapshot.rs` and
//! `tests.rs`. The compiler does not catch an omission in `snapshot.rs`.

pub mod bounded;
pub(crate) mod limits;
pub mod record;
mod remote_claims;

pub mod acls;
pub mod configs;
pub mod deleted;
pub mod features;
pub mod foreign_epochs;
pub mod image;
pub mod mirrors;
pub mod nodes;
pub mod owners;
pub mod partitions;
pub mod past_names;
pub mod quotas;
pub mod remote;
pub mod saved_start;
pub mod security;
pub mod topics;
pub mod users;

mod apply;
pub mod delta;
mod hash;
mod mirror_apply;
mod remote_apply;
mod size;

pub mod codec;
mod columns;
mod malformed;
pub(crate) mod mirror_codec;
pub mod recovery;
pub(crate) mod remote_codec;
pub(crate) mod security_codec;
pub mod snapshot;

pub use delta::Delta;
pub use hash::StateHash;
pub use image::Image;
pub use record::{MetadataBatch, MetadataRecord};

#[cfg(test)]
mod tests;
