//! The cluster's metadata, the same on every node: an image, and the facts that change it.
//!
//! The active controller decides facts, Raft keeps them in order, every node applies them to its own [`Image`]. So a
//! broker and a controller look at the same value, and equal hashes prove it.
//!
//! ```text
//!  Batch ──codec──► bytes ──Raft, feed──► bytes ──codec──► Batch ──► image.apply_batch() ──► Delta
//!  Image ──snapshot::facts()──► facts ──► the same Image, the same hash
//! ```
//!
//! An image is a persistent value: a clone is a few pointers, and a change copies the path to what it changes.
//! Partitions sit in chunks of 64 behind an `Arc`. With 100,000 partitions, a clone and one change cost 1.8 µs when
//! every partition is a topic of its own; a plain `BTreeMap` behind an `Arc` took 8.8 ms there.
//!
//! Reading order: what can happen (`record`), what is (`image` and its nouns), how one becomes the other (`apply`),
//! what to do about it (`delta`), and their forms on disk and on the wire (`codec`, `snapshot`).
//!
//! To add a fact, for ACLs, quotas or SCRAM credentials, say, follow `NodeDiskSize`: `Fact` and the feature level that
//! it needs (`record.rs`), `proto/metadata.proto` and `codec.rs`, its place in the image and the hash (`apply.rs`),
//! `delta.rs`, and `snapshot.rs`, which the compiler does not ask for; `tests.rs` tries them together.

pub mod record;

pub mod cluster;
pub mod configs;
pub mod features;
pub mod image;
pub mod nodes;
pub mod partitions;
pub mod reports;
pub mod topics;

mod apply;
pub mod delta;
mod hash;

pub mod codec;
mod columns;
pub mod recovery;
pub mod report_codec;
pub mod snapshot;

pub use delta::Delta;
pub use hash::StateHash;
pub use image::Image;
pub use record::{Batch, Fact};

#[cfg(test)]
mod tests;
