//! Server-side assignors, which compute the target assignment of a consumer group (KIP-848).
//!
//! Assignors identify members and subscriptions by list index. Topics with the same set of subscribers are assigned
//! together as a [`TopicPool`], so a group whose members all have the same subscription has one pool.
//!
//! If members name their racks, they then exchange partitions to be near the replicas (`racks.rs`).

mod pool;
mod racks;
mod range;
mod spec;
mod uniform;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use pool::TopicPool;
pub use spec::{GroupSpec, MemberSpec, TopicIdPartition};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Assignor {
    /// Spreads partitions as evenly as the subscriptions allow, while moving as few partitions as possible.
    Uniform,
    /// Gives each member a contiguous range of every topic, so co-partitioned topics stay on the same member.
    Range,
}

impl Assignor {
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the partitions assigned to each member, in the order of `spec.members`.
    pub fn assign(self, spec: &GroupSpec<'_>) -> Vec<BTreeSet<TopicIdPartition>> {
        let pools = TopicPool::build_all(spec);
        let mut assigned = match self {
            Self::Uniform => uniform::assign(spec, &pools),
            Self::Range => range::assign(spec, &pools),
        };
        racks::improve_locality(self, spec, &pools, &mut assigned);
        assigned
    }
}
