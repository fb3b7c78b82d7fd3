//! Formats the counts in messages.

/// Formats a count with a noun whose plural ends in s, as in "1200 records".
pub(crate) fn count_of(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", plural_ending(count))
}

/// Returns the ending that a regular noun takes after `count`.
pub(crate) fn plural_ending(count: u64) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Formats a number with a comma between groups of three digits.
pub(crate) fn format_count(count: u64) -> String {
    match count {
        ..1000 => count.to_string(),
        _ => format!("{},{:03}", format_count(count / 1000), count % 1000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_of_one_takes_the_singular() {
        assert_eq!([0, 1, 1200].map(|count| count_of(count, "record")), ["0 records", "1 record", "1200 records"]);
    }

    #[test]
    fn digits_are_grouped_in_threes() {
        assert_eq!([0, 999, 1000, 12_005_060].map(format_count), ["0", "999", "1,000", "12,005,060"]);
    }
}
