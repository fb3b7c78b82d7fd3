//! The gRPC messages and services of the peer and admin ports, generated from `proto/*.proto`.
//!
//! The fields are documented in the `.proto` files. The clients and servers come from `proto/services.rs`, and share
//! the code in `client.rs`, `server.rs` and `codec.rs`.
//!
//! Nodes and the command line also share the hints in a status (`hints.rs`), the limits of calls (`limits.rs`), and the
//! text for the admin API's enums and events (`words.rs`, `sentences.rs`).
#![allow(unused_qualifications, clippy::large_enum_variant, clippy::too_many_lines, reason = "generated code")]
#![allow(clippy::doc_overindented_list_items, reason = "prost indents the continued lines of a comment")]

mod client;
mod codec;
mod decoded_size;
mod hints;
pub(crate) mod limits;
pub(crate) mod methods;
pub(crate) mod sentences;
mod server;
mod unavailable;
pub mod words;

use crate::base::ids::ClusterMismatch;

pub use client::Transport;
pub use codec::Streaming;
pub(crate) use hints::{join_hints, split_hints};
pub(crate) use server::ReceivedMessage;
pub use server::ResponseStream;
pub(crate) use unavailable::{is_node_unavailable, node_unavailable};

/// Mirrors the protobuf package hierarchy, because the generated code refers to other packages by relative path.
mod dohle {
    pub mod admin {
        pub mod v1 {
            tonic::include_proto!("dohle.admin.v1");
        }
    }

    pub mod controller {
        pub mod v1 {
            tonic::include_proto!("dohle.controller.v1");
        }
    }

    pub mod metadata {
        pub mod v1 {
            tonic::include_proto!("dohle.metadata.v1");
        }
    }
}

/// The admin API for operators and tools.
pub use self::dohle::admin::v1 as admin;
/// Requests from nodes to controllers.
pub use self::dohle::controller::v1 as controller;
/// The metadata log.
pub use self::dohle::metadata::v1 as metadata;

/// Raft between controllers.
pub mod raft {
    tonic::include_proto!("dohle.raft.v1");
}

/// Replication between brokers.
pub mod replication {
    tonic::include_proto!("dohle.replication.v1");
}

/// The Kafka requests that brokers send to each other.
pub mod peer {
    tonic::include_proto!("dohle.peer.v1");
}

/// The objects of tiered storage.
pub mod remote {
    tonic::include_proto!("dohle.remote.v1");
}

/// The protobuf descriptors of the admin services, including documentation, for gRPC reflection.
pub const ADMIN_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/admin.descriptors"));

/// The header that marks an admin response whose data may be out of date.
pub const STALE_HEADER: &str = "dohle-stale";

/// The header that marks a list of groups or transactions that lacks those of some coordinators.
pub const INCOMPLETE_HEADER: &str = "dohle-incomplete";

impl admin::MirrorLoss {
    /// Returns whether records may have been lost. Otherwise the mark is only for joining topics or missing groups.
    pub(crate) fn has_lost_records(&self) -> bool {
        !self.topics.is_empty() || self.has_more_topics
    }
}

impl From<ClusterMismatch> for tonic::Status {
    fn from(mismatch: ClusterMismatch) -> Self {
        Self::failed_precondition(mismatch.to_string())
    }
}
