//! Compiles clients' regular expressions, and matches them against topic names and transactional ids.
//!
//! In the worst case, a match visits the whole compiled pattern for each byte of the text. The work of a match is
//! therefore counted as the product of the two sizes. A client's pattern is matched only through a [`Search`], which
//! divides that work into limited steps. Callers pass it only the names that the client may see, and run each step as a
//! job on the regex worker.
//!
//! Kafka's RE2 syntax is translated into that of the `regex` crate. Topic names contain only ASCII letters, digits,
//! dots, dashes and underscores. The crate's Unicode tables are therefore omitted, and each Unicode class, such as
//! `\p{Lu}`, is replaced by its ASCII equivalent.

use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

use crate::base::error::HintedError;
use crate::kafka_wire::Text;

/// The maximum length of a client's regular expression. A topic subscription must fit in a `__consumer_offsets` record.
const MAX_PATTERN_BYTES: usize = i16::MAX as usize;

/// The base size limit of a compiled regex, in bytes. The limit grows with the length of the pattern. It rejects
/// patterns that would be slow to match against every topic name, such as nested repetitions.
const BASE_COMPILED_BYTES: usize = 256 * 1024;
const COMPILED_BYTES_PER_CHARACTER: usize = 64;

/// The smallest size that a compiled pattern is assumed to have, in bytes.
const MIN_COMPILED_BYTES: usize = 2 * 1024;

/// The maximum product of a pattern's compiled size and its number of capture groups. The `regex` crate may allocate a
/// table of about this many bytes for a match, even though no group is read.
const MAX_CAPTURE_TABLE_BYTES: usize = 64 * 1024 * 1024;

/// The maximum work of one step, and so of one match. The largest pattern can still match the longest topic name.
const MAX_STEP_WORK: u64 = 600_000_000;

/// A client's compiled regular expression.
pub(crate) struct Pattern {
    regex: Regex,
    /// An upper bound on the compiled size, in bytes.
    size: usize,
}

impl Pattern {
    /// Matches one name at once. This is only for a pattern that an operator has chosen, because the work has no limit.
    pub(crate) fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name.as_bytes())
    }

    fn estimate_work(&self, name: &Text) -> u64 {
        // The end of the name takes as much work as a byte.
        (name.as_bytes().len() as u64 + 1) * self.size as u64
    }
}

/// One match could take too long.
#[derive(Debug)]
pub(crate) struct TooExpensive;

/// Matches one pattern against a list of names, in steps of bounded work.
pub(crate) struct Search {
    pattern: Pattern,
    names: Arc<[Text]>,
    /// Whether each name matches, for the names that have been searched so far.
    results: Vec<bool>,
}

impl Search {
    /// Prepares a search. Its total work has no limit, because a group must keep working when topics are added.
    pub(crate) fn new(pattern: Pattern, names: Arc<[Text]>) -> Result<Self, TooExpensive> {
        if names.iter().any(|name| pattern.estimate_work(name) > MAX_STEP_WORK) {
            return Err(TooExpensive);
        }
        Ok(Self { pattern, names, results: Vec::new() })
    }

    /// Matches the next names. After the last one, returns whether each name matches, in the order of the names.
    pub(crate) fn step(&mut self) -> Option<Vec<bool>> {
        let mut work = 0;
        while let Some(name) = self.names.get(self.results.len()) {
            work += self.pattern.estimate_work(name);
            if work > MAX_STEP_WORK {
                return None;
            }
            self.results.push(self.pattern.regex.is_match(name.as_bytes()));
        }
        Some(std::mem::take(&mut self.results))
    }
}

/// Compiles a client's regular expression so that it only matches a whole topic name or transactional id.
///
/// # Errors
/// Returns a human-readable message if the pattern is invalid or too large.
pub(crate) fn compile(pattern: &str) -> Result<Pattern, HintedError> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(HintedError::new(format!("the regular expression is longer than {MAX_PATTERN_BYTES} bytes")));
    }
    let size_limit = BASE_COMPILED_BYTES + pattern.len() * COMPILED_BYTES_PER_CHARACTER;
    let build = |pattern: &str, size: usize| RegexBuilder::new(pattern).unicode(false).size_limit(size).build();
    let pattern = translate(pattern)?;

    // Validate the bare pattern, since the parentheses added below would make `a)(b` valid.
    build(&pattern, size_limit).map_err(|error| HintedError::new(error.to_string()))?;
    let anchored = format!("^(?:{pattern})$");

    // The crate does not report the compiled size, so the limit is doubled until it suffices. A long pattern starts
    // with a higher limit, because each attempt parses it again.
    let mut size = MIN_COMPILED_BYTES.max(4 * pattern.len()).min(size_limit);
    let regex = loop {
        match build(&anchored, size) {
            Ok(regex) => break regex,
            Err(regex::Error::CompiledTooBig(_)) if size < size_limit => size = size_limit.min(2 * size),
            Err(error) => return Err(HintedError::new(error.to_string())),
        }
    };
    if regex.captures_len().saturating_mul(size) > MAX_CAPTURE_TABLE_BYTES {
        return Err(HintedError::new("the regular expression has too many capture groups; write `(?:` instead of `(`"));
    }
    Ok(Pattern { regex, size })
}

/// Translates RE2's `\Q...\E` quoting and Unicode classes into the syntax of the `regex` crate.
fn translate(pattern: &str) -> Result<String, HintedError> {
    let mut translated = String::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some((before, escaped)) = rest.split_once('\\') {
        translated.push_str(before);
        let (kind, after) = split_first(escaped);
        rest = match kind {
            "Q" => {
                let (quoted, after) = after.split_once("\\E").unwrap_or((after, ""));
                translated.push_str(&regex::escape(quoted));
                after
            }
            "p" | "P" => {
                let (class, after) = parse_unicode_class(kind == "P", after)?;
                translated.push_str(&class);
                after
            }
            _ => {
                translated.push('\\');
                translated.push_str(kind);
                after
            }
        };
    }
    translated.push_str(rest);
    Ok(translated)
}

/// Parses the class name in `\pL`, `\p{Lu}` or `\p{^Lu}`. Returns the equivalent ASCII class and the remaining text.
fn parse_unicode_class(is_negated: bool, text: &str) -> Result<(String, &str), HintedError> {
    let (name, rest) = match text.strip_prefix('{') {
        Some(text) => text.split_once('}').ok_or("unclosed Unicode class")?,
        None => split_first(text),
    };
    let (is_negated, name) = name.strip_prefix('^').map_or((is_negated, name), |name| (!is_negated, name));
    let characters = match name {
        "Any" => r"\x00-\xFF",
        "L" | "Latin" => "A-Za-z",
        "Lu" => "A-Z",
        "Ll" => "a-z",
        "N" | "Nd" => "0-9",
        "P" => r"._\-",
        "Pc" => "_",
        "Pd" => r"\-",
        "Po" => ".",
        "Common" => r"0-9._\-",
        // These classes contain no character that is legal in a topic name.
        "C" | "Cc" | "Cf" | "Co" | "Cs" | "Lm" | "Lo" | "Lt" | "M" | "Mc" | "Me" | "Mn" | "Nl" | "No" | "Pe" | "Pf"
        | "Pi" | "Ps" | "S" | "Sc" | "Sk" | "Sm" | "So" | "Z" | "Zl" | "Zp" | "Zs" => r"\x80-\xFF",
        _ => return Err(HintedError::new(format!("unsupported Unicode class `{name}`"))),
    };
    Ok((format!("[{}{characters}]", if is_negated { "^" } else { "" }), rest))
}

/// Splits `text` after its first character, if it has one.
fn split_first(text: &str) -> (&str, &str) {
    text.split_at(text.chars().next().map_or(0, char::len_utf8))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prepares a search with a large pattern, in `count` names of `length` bytes that all match.
    fn prepare(count: usize, length: usize) -> Result<Search, TooExpensive> {
        let names = vec![Text::from("b".repeat(length)); count];
        Search::new(compile("b+|a[ab]{1000}c").unwrap(), names.into())
    }

    #[test]
    fn a_long_search_takes_several_steps_and_covers_every_name() {
        let mut search = prepare(500, 200).unwrap();
        assert_eq!(search.step(), None);
        assert!((1..100).contains(&search.results.len()));
        assert_eq!((0..500).find_map(|_| search.step()), Some(vec![true; 500]));
    }

    #[test]
    fn one_match_is_limited_but_their_number_is_not() {
        assert!(prepare(1, 32_000).is_err());
        assert!(prepare(200_000, 200).is_ok());
    }

    #[test]
    fn the_largest_pattern_can_match_the_longest_topic_name() {
        let size = BASE_COMPILED_BYTES + MAX_PATTERN_BYTES * COMPILED_BYTES_PER_CHARACTER;
        let largest = Pattern { size, ..compile("b+").unwrap() };
        assert!(largest.estimate_work(&Text::from("b".repeat(249))) <= MAX_STEP_WORK);
    }

    #[test]
    fn capture_groups_are_limited() {
        assert!(compile(&"(a)".repeat(100)).is_ok());
        assert!(compile(&"(a)".repeat(2_000)).is_err());
    }
}
