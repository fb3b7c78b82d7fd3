//! A parser for Java properties files.
//!
//! ```text
//! # comment (or ! comment)    a = b    a : b    a b    a        four ways to set the key a
//! list = one,\                continues on the next line, whose leading whitespace is skipped
//!        two                  escapes: \t \n \r \f \uXXXX; \ before any other character yields that character
//! ```

use std::collections::BTreeMap;

use crate::base::error::HintedError;

/// A key-value pair from a file, with its line number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    pub line: usize,
    pub key: String,
    pub value: String,
}

/// A syntax error in a configuration file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SyntaxError {
    pub line: usize,
    pub reason: String,
}

/// Parses a properties file, continuing after malformed lines.
pub(super) fn parse(text: &str) -> (Vec<Entry>, Vec<SyntaxError>) {
    let mut entries = Vec::new();
    let mut malformed = Vec::new();
    for (line, logical) in logical_lines(text.trim_start_matches('\u{feff}')) {
        let (key, value) = split(&logical);
        match (unescape(key), unescape(value)) {
            (Ok(key), Ok(value)) => entries.push(Entry { line, key, value }),
            (Err(error), _) | (_, Err(error)) => malformed.push(SyntaxError { line, reason: error.message }),
        }
    }
    (entries, malformed)
}

/// Parses a client's properties file. Fails with the number of the first malformed line, whose text may be secret.
pub(crate) fn parse_properties(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let (entries, malformed) = parse(text);
    malformed.first().map_or(Ok(entries.into_iter().map(|it| (it.key, it.value)).collect()), |error| Err(error.line))
}

/// Returns the numbered lines with continuations joined, skipping comments and blank lines.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut physical = text.lines().enumerate();
    let mut lines = Vec::new();
    while let Some((index, first)) = physical.next() {
        let first = first.trim_start_matches(is_blank);
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = first.to_owned();
        while is_continued(&line) {
            line.pop();
            let Some((_, next)) = physical.next() else { break };
            line.push_str(next.trim_start_matches(is_blank));
        }
        lines.push((index + 1, line));
    }
    lines
}

fn is_blank(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\x0c')
}

/// Returns whether the line ends in an odd number of backslashes, so that the last backslash is unescaped.
fn is_continued(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits a line into key and value at the first unescaped `=`, `:` or whitespace.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.find(|character| {
        let ends = !escaped && (is_blank(character) || matches!(character, '=' | ':'));
        escaped = character == '\\' && !escaped;
        ends
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(is_blank);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(is_blank))
}

/// Decodes escapes. Uses UTF-16 internally, because `\uXXXX` can be half of a surrogate pair.
fn unescape(text: &str) -> Result<String, HintedError> {
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let plain = match (character, if character == '\\' { characters.next() } else { None }) {
            ('\\', Some('u')) => {
                units.push(parse_code_unit(&mut characters)?);
                continue;
            }
            ('\\', Some('t')) => '\t',
            ('\\', Some('n')) => '\n',
            ('\\', Some('r')) => '\r',
            ('\\', Some('f')) => '\x0c',
            ('\\', Some(other)) => other,
            (character, _) => character,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units)
        .map_err(|_| HintedError::new("unpaired surrogate: \\uD800 to \\uDFFF must be used in pairs"))
}

fn parse_code_unit(characters: &mut std::str::Chars<'_>) -> Result<u16, HintedError> {
    let digits: String = characters.by_ref().take(4).collect();
    let all_hex = digits.len() == 4 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let unit = all_hex.then(|| u16::from_str_radix(&digits, 16).ok()).flatten();
    unit.ok_or_else(|| format!("invalid escape \\u{digits}: expected four hexadecimal digits after \\u").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `text` and formats each entry or error on its own line.
    fn read(text: &str) -> String {
        let (entries, malformed) = parse(text);
        let entries = entries.iter().map(|entry| format!("{}: {:?} = {:?}\n", entry.line, entry.key, entry.value));
        let malformed = malformed.iter().map(|malformed| format!("{}: {}\n", malformed.line, malformed.reason));
        entries.chain(malformed).collect()
    }

    #[test]
    fn accepts_all_key_value_separators() {
        let text = "a=1\nb : 2\nc 3\n  d\t=\t4\ne\nf==\ng = = h\n";
        assert_eq!(
            read(text),
            "1: \"a\" = \"1\"\n2: \"b\" = \"2\"\n3: \"c\" = \"3\"\n4: \"d\" = \"4\"\n\
             5: \"e\" = \"\"\n6: \"f\" = \"=\"\n7: \"g\" = \"= h\"\n"
        );
    }

    #[test]
    fn skips_comments_and_blank_lines() {
        let text = "# one\n\n   ! three\n \t \na=b # kept\n";
        assert_eq!(read(text), "5: \"a\" = \"b # kept\"\n");
        assert_eq!(read("#comment\\\na=1\n"), "2: \"a\" = \"1\"\n");
        assert_eq!(read(""), "");
        assert_eq!(read("\u{feff}a=1"), "1: \"a\" = \"1\"\n");
    }

    #[test]
    fn odd_number_of_backslashes_continues_the_line() {
        assert_eq!(read("seeds=a,\\\n      b,\\\n\tc\nnext=1"), "1: \"seeds\" = \"a,b,c\"\n4: \"next\" = \"1\"\n");
        assert_eq!(read("path=c:\\\\\nnext=1"), "1: \"path\" = \"c:\\\\\"\n2: \"next\" = \"1\"\n");
        assert_eq!(read("a=1\\\n# not a comment"), "1: \"a\" = \"1# not a comment\"\n");
        assert_eq!(read("a=1\\"), "1: \"a\" = \"1\"\n");
    }

    #[test]
    fn accepts_all_line_endings() {
        assert_eq!(read("a=1\r\nb=2\rc=3\n"), "1: \"a\" = \"1\"\n2: \"b\" = \"2\"\n3: \"c\" = \"3\"\n");
        assert_eq!(read("a=1,\\\r\n  2\r\n"), "1: \"a\" = \"1,2\"\n");
    }

    #[test]
    fn decodes_escapes() {
        assert_eq!(read("a\\ b\\=c\\:=x"), "1: \"a b=c:\" = \"x\"\n");
        assert_eq!(read("a=\\t\\n\\q\\u00fc\\ud83d\\udc26"), "1: \"a\" = \"\\t\\nqü🐦\"\n");
    }

    #[test]
    fn continues_after_malformed_lines() {
        assert_eq!(
            read("a=\\u12\nb=\\uwxyz\nc=\\ud83d\nd=4\n"),
            "4: \"d\" = \"4\"\n1: invalid escape \\u12: expected four hexadecimal digits after \\u\n2: invalid escape \
             \\uwxyz: expected four hexadecimal digits after \\u\n3: unpaired surrogate: \\uD800 to \\uDFFF must be \
             used in pairs\n"
        );
    }
}
