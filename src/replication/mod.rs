//! Replication between brokers: a follower opens its partitions on long-lived streams, and their leader pushes.
//!
//! ```text
//!   Partition (leader) ─► leading ──frames──► following ─► Partition (follower)
//!                            ▲                    │
//!                            └── acks, credit ────┘
//! ```
//!
//! Reading order: what the frames say, the leader's side, the follower's side.

pub mod frames;
mod view;

mod leading;

mod following;

pub use following::Following;
pub use leading::Leading;
pub use view::BrokerView;
