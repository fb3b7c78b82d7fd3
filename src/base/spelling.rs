//! Suggestions for misspelled names.

/// Returns the known name that is most similar to `name`, or `None` if none is close.
pub(crate) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let length = name.chars().count();
    let max_distance = length / 4;
    // A comparison costs the product of both lengths, and a client chooses `name`. The distance is at least the
    // difference between the lengths, so a very long name is compared with nothing.
    let comparable = known.into_iter().filter(|known| known.chars().count().abs_diff(length) <= max_distance);
    let distances = comparable.map(|known| (strsim::levenshtein(name, known), known));
    let close = distances.filter(|(distance, _)| *distance <= max_distance);
    close.min().map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quarter_of_the_characters_may_differ() {
        assert_eq!(nearest("retention.ms.xyz", ["retention.ms"]), Some("retention.ms"));
        assert_eq!(nearest("retention.ms.wxyz", ["retention.ms"]), None);
        assert_eq!(nearest(&"🦀".repeat(100), ["retention.ms"]), None);
    }
}
