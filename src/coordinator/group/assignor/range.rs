//! The `range` assignor.

use std::collections::BTreeSet;

use super::pool::{TopicPool, partition_range};
use super::spec::{GroupSpec, TopicIdPartition};

pub(super) fn assign(spec: &GroupSpec<'_>, pools: &[TopicPool]) -> Vec<BTreeSet<TopicIdPartition>> {
    let mut assigned = vec![BTreeSet::new(); spec.members.len()];
    for pool in pools {
        let members = sort_members(spec, &pool.members);
        for (topic, count) in &pool.topics {
            let quota = count / members.len();
            let extra = count % members.len();
            let mut next = 0;
            for (index, member) in members.iter().enumerate().take_while(|(index, _)| quota > 0 || *index < extra) {
                let end = next + quota + usize::from(index < extra);
                assigned[*member].extend(partition_range(*topic, next..end));
                next = end;
            }
        }
    }
    assigned
}

/// Sorts static members first, by instance id, so that they get the same partitions after a restart.
fn sort_members(spec: &GroupSpec<'_>, members: &[usize]) -> Vec<usize> {
    let mut members = members.to_vec();
    let instance = |member: &usize| spec.members[*member].instance_id;
    members.sort_by_key(|member| (instance(member).is_none(), instance(member), *member));
    members
}
