//! Parses numeric request fields, and finds or removes the duplicate items of a request.

use std::collections::BTreeSet;

use crate::base::ids::LeaderEpoch;
use crate::partition::Isolation;

/// Parses a consumer's isolation level.
pub(crate) fn parse_isolation(level: i8) -> Isolation {
    if level == 1 { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

/// Parses a client's leader epoch. Returns `None` for -1, which means that the epoch should not be checked.
pub(crate) fn parse_epoch(epoch: i32) -> Option<LeaderEpoch> {
    (epoch >= 0).then_some(LeaderEpoch(epoch))
}

/// Returns the items that occur more than once. Handlers do not apply these, because the request is ambiguous.
pub(crate) fn find_duplicates<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut unique = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for item in items {
        if unique.contains(&item) {
            duplicates.insert(item);
        } else {
            unique.insert(item);
        }
    }
    duplicates
}

/// Keeps only the first item with each key. Otherwise a client could exhaust the broker's memory by repeating an item,
/// because each repetition would get its own result.
pub(crate) fn dedup<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> impl Iterator<Item = T> {
    let mut unique = BTreeSet::new();
    items.into_iter().filter(move |item| unique.insert(key(item)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dedup_keeps_the_first_occurrence() {
        assert!(dedup(vec!["b", "a", "b", "c", "a"], |it| *it).eq(["b", "a", "c"]));
    }

    #[test]
    fn each_duplicate_is_reported_once() {
        assert_eq!(Vec::from_iter(find_duplicates(["b", "a", "b", "c", "a", "b"])), ["a", "b"]);
        assert!(find_duplicates([1, 2, 3]).is_empty());
    }
}
