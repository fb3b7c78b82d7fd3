//! Divides the limits of a measurement between principals, so that one tenant's groups cannot hide those of the others.

use std::collections::BTreeMap;

use crate::base::ledger::Owner;

/// The room that each owner has left.
pub(super) struct FairShares(BTreeMap<Owner, usize>);

impl FairShares {
    /// Gives each owner an equal share of `total`. What one of them does not need goes to the others.
    pub fn new<'a>(total: usize, demands: impl Iterator<Item = (&'a Owner, usize)>) -> Self {
        let mut by_owner = BTreeMap::<&Owner, usize>::new();
        for (owner, amount) in demands {
            *by_owner.entry(owner).or_default() += amount;
        }
        let mut smallest_first: Vec<_> = by_owner.into_iter().collect();
        smallest_first.sort_by_key(|(_, amount)| *amount);

        let owners = smallest_first.len();
        let mut left = total;
        let mut shares = BTreeMap::new();
        for (served, (owner, amount)) in smallest_first.into_iter().enumerate() {
            let share = amount.min(left.div_ceil(owners - served));
            left -= share;
            shares.insert(owner.clone(), share);
        }
        Self(shares)
    }

    /// Takes `amount` from the owner's share, unless less is left.
    pub fn try_take(&mut self, owner: &Owner, amount: usize) -> bool {
        let Some(left) = self.0.get_mut(owner).filter(|left| **left >= amount) else { return false };
        *left -= amount;
        true
    }
}

/// Shortens `items` to at most `limit`, and keeps the first ones of each owner.
pub(super) fn truncate_fairly<T>(items: &mut Vec<T>, limit: usize, owner_of: impl Fn(&T) -> &Owner) {
    let mut shares = FairShares::new(limit, items.iter().map(|item| (owner_of(item), 1)));
    items.retain(|item| shares.try_take(owner_of(item), 1));
}
