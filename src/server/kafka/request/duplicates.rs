//! Finds or removes the duplicate items of a request.

use std::collections::BTreeSet;

/// Returns the items that occur more than once. Handlers do not apply these, because the request is ambiguous.
pub fn find_duplicates<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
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

/// Keeps only the first item with each key. Read-only requests use this so that repeating an item a million times does
/// not cost the memory of a million results.
pub fn dedup<T, K: Ord>(items: Vec<T>, key: impl Fn(&T) -> K) -> impl Iterator<Item = T> {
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
