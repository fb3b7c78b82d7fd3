//! Selects a mirror's topics and groups by name.

use super::pattern::{Pattern, compile};
use crate::base::error::HintedError;
use crate::base::quote::excerpt;
use crate::metadata::mirrors::NameFilter;

/// A compiled [`NameFilter`].
pub struct NameMatcher {
    include: Vec<Pattern>,
    exclude: Vec<Pattern>,
}

impl NameMatcher {
    /// Compiles a filter, and fails if one of its regular expressions is invalid.
    pub fn new(filter: &NameFilter) -> Result<Self, HintedError> {
        Ok(Self { include: compile_all(&filter.include)?, exclude: compile_all(&filter.exclude)? })
    }

    /// Returns whether the whole name is included and not excluded. An empty list of inclusions includes every name.
    pub fn matches(&self, name: &str) -> bool {
        let is_included = self.include.is_empty() || self.include.iter().any(|pattern| pattern.matches(name));
        is_included && !self.exclude.iter().any(|pattern| pattern.matches(name))
    }
}

fn compile_all(expressions: &[String]) -> Result<Vec<Pattern>, HintedError> {
    let mut patterns = Vec::new();
    for expression in expressions {
        // A group's id can contain a line break, which `.*` must match too.
        let pattern = compile(&format!("(?s){expression}")).map_err(|error| {
            // A syntax error first quotes the expression with the flag above, and ends with a line that has the reason.
            let reason = error.message.rsplit_once("\nerror: ").map_or(error.message.as_str(), |(_, reason)| reason);
            let message = format!("`{}` is not a valid regular expression: {reason}", excerpt(expression));
            HintedError::new(message).with_hint("a pattern is a regular expression; to match any text, write `.*`")
        })?;
        patterns.push(pattern);
    }
    Ok(patterns)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matcher(include: &[&str], exclude: &[&str]) -> Result<NameMatcher, HintedError> {
        let own = |expressions: &[&str]| expressions.iter().map(|it| (*it).to_owned()).collect::<Vec<String>>();
        NameMatcher::new(&NameFilter { include: own(include), exclude: own(exclude) })
    }

    #[test]
    fn whole_names_match_and_exclusions_win() {
        let matcher = matcher(&["orders|pay.*", "logs"], &[".*-tmp"]).unwrap();
        let names = ["orders", "orders2", "my-orders", "payments", "pay-tmp", "pay\nroll", "logs"];
        assert_eq!(names.map(|name| matcher.matches(name)), [true, false, false, true, false, true, true]);
    }

    #[test]
    fn a_filter_without_inclusions_includes_everything() {
        let matcher = matcher(&[], &["a"]).unwrap();
        assert_eq!(["a", "b"].map(|name| matcher.matches(name)), [false, true]);
    }

    #[test]
    fn an_invalid_expression_is_named() {
        let error = matcher(&["a"], &["a)(b"]).err().unwrap();
        assert_eq!(error.message, "`a)(b` is not a valid regular expression: unopened group");
    }
}
