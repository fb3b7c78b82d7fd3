//! Suggestions for misspelled names.

/// Returns the known name that is most similar to `name`, or `None` if none is close.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let max_distance = name.len() / 4;
    let candidates =
        known.into_iter().map(|known| (distance(name, known), known)).filter(|(steps, _)| *steps <= max_distance);
    candidates.min().map(|(_, known)| known)
}

/// Returns the Levenshtein distance between two strings, in bytes.
fn distance(from: &str, to: &str) -> usize {
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (line, a) in from.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = line + 1;
        for (column, b) in to.bytes().enumerate() {
            let changed = diagonal + usize::from(a != b);
            diagonal = row[column + 1];
            row[column + 1] = changed.min(diagonal + 1).min(row[column] + 1);
        }
    }
    row[to.len()]
}
