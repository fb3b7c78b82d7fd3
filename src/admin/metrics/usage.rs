//! The metrics of the totals that principals share (`base/ledger.rs`).

use std::cmp::Reverse;

use crate::base::ledger::Usage;
use crate::telemetry::Exposition;

/// The principals that get a series for each resource. A cluster can have any number of principals.
const MAX_PRINCIPALS_PER_RESOURCE: usize = 5;

/// Writes each resource that is in use, with its largest users.
pub(super) fn write(mut usage: Vec<Usage>, out: &mut Exposition) {
    usage.sort_by_key(|usage| (usage.resource, Reverse(usage.used)));
    let resources: Vec<_> = usage.chunk_by(|a, b| a.resource == b.resource).collect();

    let mut limits = out.gauge("dohle_shared_resource_limit", "The size of a total that all principals share.");
    for uses in &resources {
        limits.sample(&[("resource", &uses[0].resource)], uses[0].total);
    }
    let mut sums = out.gauge("dohle_shared_resource_used", "The part of a shared total that is in use.");
    for uses in &resources {
        sums.sample(&[("resource", &uses[0].resource)], uses.iter().map(|usage| usage.used).sum::<u64>());
    }
    let mut largest =
        out.gauge("dohle_principal_resource_used", "The use of a shared total by each of its five largest users.");
    for usage in resources.iter().flat_map(|uses| uses.iter().take(MAX_PRINCIPALS_PER_RESOURCE)) {
        largest.sample(&[("resource", &usage.resource), ("principal", &usage.owner)], usage.used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ledger::{Ledger, Owner};

    #[test]
    fn only_the_largest_users_are_named_but_all_are_counted() {
        let mut ledger = Ledger::new("readers");
        (1..=8).for_each(|amount| ledger.add(&Owner::new(&format!("User:u{amount}")), amount));
        let mut out = Exposition::default();
        write(ledger.usage(100), &mut out);
        let text = out.into_text();
        assert!(text.contains("dohle_shared_resource_used{resource=\"readers\"} 36\n"), "{text}");
        assert!(text.contains("User:u4") && !text.contains("User:u3"), "{text}");
    }
}
