//! Suggestions for misspelled names.

/// Returns the known name that is most similar to `name`, or `None` if none is close.
pub(crate) fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let max_distance = name.len() / 4;
    let candidates = known
        .into_iter()
        .map(|known| (strsim::levenshtein(name, known), known))
        .filter(|(steps, _)| *steps <= max_distance);
    candidates.min().map(|(_, known)| known)
}
