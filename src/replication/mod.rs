//! Replication between brokers. A follower opens a long-lived stream for each partition, and the leader pushes records.
//!
//! ```text
//!   Partition (leader) ─► leader ──frames──► follower ─► Partition (follower)
//!                           ▲                   │
//!                           └── acks, credit ───┘
//! ```
//!
//! Read `frames` first, then `leader`, then `follower`.

mod broker_view;
pub mod frames;

mod leader;

mod follower;

pub use broker_view::BrokerView;
pub use follower::ReplicationFollower;
pub use leader::ReplicationLeader;
