//! Replication between brokers. A follower opens a long-lived stream for each partition, and the leader pushes records.
//!
//! ```text
//!   Partition (leader) ─► leader ──frames──► follower ─► Partition (follower)
//!                           ▲                   │
//!                           └── acks, credit ───┘
//! ```
//!
//! Read `frames` first, then `leader`, then `follower`.

pub mod frames;
mod view;

mod leading;

mod following;

pub use following::ReplicationFollower;
pub use leading::ReplicationLeader;
pub use view::BrokerView;
