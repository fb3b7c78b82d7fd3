//! Compiles regular expressions for topic names, translating Kafka's RE2 syntax into that of the `regex` crate.
//!
//! Topic names contain only ASCII letters, digits, dots, dashes and underscores. The crate's Unicode tables are
//! therefore omitted, and each Unicode class, such as `\p{Lu}`, is replaced by its ASCII equivalent.

use regex::bytes::{Regex, RegexBuilder};

use crate::base::error::HintedError;

/// The maximum length of a client's regular expression. A topic subscription must fit in a `__consumer_offsets` record.
const MAX_PATTERN_BYTES: usize = i16::MAX as usize;

/// The base size limit of a compiled regex, in bytes. The limit grows with the length of the pattern. It rejects
/// patterns that would be slow to match against every topic name, such as nested repetitions.
const BASE_COMPILED_BYTES: usize = 256 * 1024;
const COMPILED_BYTES_PER_CHARACTER: usize = 64;

/// Compiles a client's regular expression so that it only matches a whole topic name or transactional id.
///
/// # Errors
/// Returns a human-readable message if the pattern is invalid or too large.
pub(crate) fn compile(pattern: &str) -> Result<Regex, HintedError> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(HintedError::new(format!("the regular expression is longer than {MAX_PATTERN_BYTES} bytes")));
    }
    let size_limit = BASE_COMPILED_BYTES + pattern.len() * COMPILED_BYTES_PER_CHARACTER;
    let build = |pattern: &str| {
        let built = RegexBuilder::new(pattern).unicode(false).size_limit(size_limit).build();
        built.map_err(|error| HintedError::new(error.to_string()))
    };
    let pattern = translate(pattern)?;
    build(&pattern)?; // validate the bare pattern, since the parentheses added below would make `a)(b` valid
    build(&format!("^(?:{pattern})$"))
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
