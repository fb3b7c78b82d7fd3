//! Matches the regular expressions of `pattern` and `patternProperties`.
//!
//! A pattern is compiled when it is first needed. A schema therefore stays valid if it uses look-around, back
//! references or Unicode classes, which our build of the `regex` crate does not support.
//!
//! Each pattern is a `RegexSet` of its own, because a set does not capture. A search with a `Regex` may allocate a slot
//! for each pair of a group and a state, even in `is_match`. That takes gigabytes, and no size limit covers it.

use std::collections::BTreeMap;

use regex::{RegexSet, RegexSetBuilder};

use super::value::text_cost;
use crate::schema::{Budget, SchemaError};

/// The size limits in bytes with which a JSON Schema pattern is compiled, until one suffices. The `regex` crate does
/// not report a pattern's size, so the limit that sufficed determines the steps that a match costs.
const SCHEMA_PATTERN_SIZE_CLASSES: [usize; 4] = [4 << 10, 32 << 10, 256 << 10, 2 << 20];

/// How many times longer than other steps a step of a search can take. It may visit over a hundred states.
const SEARCH_STEP_SLOWDOWN: usize = 8;

/// The steps of time that compiling one byte of a pattern can take. For each `^`, the compiler may copy over a hundred
/// literal prefixes, and for each `\d` in a class, it sorts all ranges of that class.
const COMPILE_STEPS_PER_BYTE: usize = 64;

/// The characters that `\s` matches in ECMAScript.
const SPACES: &str = r"\t-\r \xA0\u1680\u2000-\u200A\u2028\u2029\u202F\u205F\u3000\uFEFF";

/// The patterns that one validation or comparison has compiled, each with its size class.
#[derive(Default)]
pub(super) struct Patterns<'a>(BTreeMap<&'a str, Option<(RegexSet, usize)>>);

impl<'a> Patterns<'a> {
    /// Returns whether `pattern` matches a part of `text`, or `None` if the pattern is not supported.
    pub(super) fn find(
        &mut self,
        pattern: &'a str,
        text: &str,
        budget: &mut Budget,
    ) -> Result<Option<bool>, SchemaError> {
        budget.spend(text_cost(pattern))?;
        if !self.0.contains_key(pattern) {
            self.0.insert(pattern, compile(pattern, budget)?);
        }
        let Some((regex, size)) = &self.0[pattern] else { return Ok(None) };
        // In the worst case, a search visits the whole compiled pattern for each byte, and once more at the end. Even
        // an empty text takes that long once an earlier search has filled the pattern's cache.
        let steps = (text.len() + 1).saturating_mul(size / SCHEMA_PATTERN_SIZE_CLASSES[0]);
        budget.spend(steps)?;
        budget.spend_on_time(steps.saturating_mul(SEARCH_STEP_SLOWDOWN - 1))?;
        Ok(Some(regex.is_match(text)))
    }
}

fn compile(pattern: &str, budget: &mut Budget) -> Result<Option<(RegexSet, usize)>, SchemaError> {
    let translated = translate(pattern);
    for size in SCHEMA_PATTERN_SIZE_CLASSES {
        budget.spend(size / 8 + translated.len() * 8)?;
        budget.spend_on_time(translated.len() * COMPILE_STEPS_PER_BYTE)?;
        match RegexSetBuilder::new([&translated]).size_limit(size).dfa_size_limit(size).build() {
            Ok(regex) => return Ok(Some((regex, size))),
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(_) => break,
        }
    }
    Ok(None)
}

/// Translates ECMAScript's syntax into that of the `regex` crate.
fn translate(pattern: &str) -> String {
    let mut output = String::new();
    let mut characters = pattern.chars();
    let mut in_class = false;
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some(class @ ('d' | 'D' | 'w' | 'W' | 's' | 'S')) => {
                    let members = match class {
                        'd' | 'D' => "0-9",
                        'w' | 'W' => "0-9A-Za-z_",
                        _ => SPACES,
                    };
                    output.extend([if class.is_lowercase() { "[" } else { "[^" }, members, "]"]);
                }
                Some('b') => output.push_str(if in_class { r"\x08" } else { r"(?-u:\b)" }),
                Some(literal @ ('<' | '>')) => output.push(literal),
                other => output.extend(['\\'].into_iter().chain(other)),
            },
            '[' | '&' | '~' if in_class => output.extend(['\\', character]),
            '.' if !in_class => output.push_str(r"[^\n\r\u2028\u2029]"),
            _ => {
                in_class = character == '[' || (in_class && character != ']');
                output.push(character);
            }
        }
    }
    output
}

/// Returns whether two patterns are anchored to different literal prefixes, so that no text matches both.
pub(super) fn are_exclusive(left: &str, right: &str) -> bool {
    literal_prefix(left).bytes().zip(literal_prefix(right).bytes()).any(|(left, right)| left != right)
}

fn literal_prefix(pattern: &str) -> &str {
    let Some(rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else { return "" };
    let end = rest.find(|it: char| !it.is_ascii_alphanumeric() && !"_-".contains(it)).unwrap_or(rest.len());
    // A repetition can make the last character optional, also when it follows another repetition.
    &rest[..end.saturating_sub(rest[end..].starts_with(['?', '*', '+', '{']).into())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_add_nothing_to_a_compiled_pattern() {
        let size_class = |item: &str| {
            let compiled = compile(&item.repeat(200), &mut Budget::default()).unwrap();
            compiled.expect("the pattern should be supported").1
        };
        assert_eq!(size_class("(((((((([ab]))))))))"), size_class("[ab]"));
    }

    #[test]
    fn a_request_can_afford_only_one_of_the_slowest_searches() {
        let text = "b".repeat(20_000);
        let mut budget = Budget::default();
        let mut search = || {
            budget.start_operation();
            Patterns::default().find("a[ab]{2500}[cd]", &text, &mut budget)
        };
        assert_eq!(search(), Ok(Some(false)));
        assert!(search().unwrap_err().0.contains("the request exceeds"));
    }

    #[test]
    fn a_search_in_an_empty_string_costs_the_size_of_the_pattern() {
        let can_afford_many = |pattern: &str| {
            let mut patterns = Patterns::default();
            let mut budget = Budget::default();
            (0..100_000).all(|_| patterns.find(pattern, "", &mut budget).is_ok())
        };
        assert!(can_afford_many("a[ab][cd]"));
        assert!(!can_afford_many("a[ab]{2500}[cd]"));
    }

    #[test]
    fn a_request_cannot_afford_to_compile_many_long_patterns() {
        // The pattern is invalid, so that the test does not take the time that it is charged for.
        let pattern = format!("){}", "^".repeat(150_000));
        let mut budget = Budget::default();
        assert!(compile(&pattern, &mut budget).is_ok());
        budget.start_operation();
        assert!(compile(&pattern, &mut budget).is_err());
    }
}
