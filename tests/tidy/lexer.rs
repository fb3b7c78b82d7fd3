//! A minimal Rust lexer for the tests that check the repository's coding conventions.
//!
//! The lexer first replaces the contents of comments, strings and character literals with spaces, which preserves
//! offsets and line numbers. It then splits the rest into words, `::` and single punctuation characters. A string keeps
//! its two quotes as tokens, and [`Source::string`] returns its contents.
//!
//! The lexer does not parse the grammar or expand macros, and it understands no `#[cfg]` other than `test`.

use std::ops::{Range, RangeInclusive};

/// A tokenized Rust file.
pub struct Source<'a> {
    pub path: &'a str,
    pub text: &'a str,
    code: String,
    tokens: Vec<Range<usize>>,
    line_starts: Vec<usize>,
    test_lines: Vec<RangeInclusive<usize>>,
}

impl<'a> Source<'a> {
    pub fn read(path: &'a str, text: &'a str) -> Self {
        let code = blank_literals(text);
        let tokens = tokenize(&code);
        let line_starts = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();
        let mut source = Self { path, text, code, tokens, line_starts, test_lines: Vec::new() };
        source.test_lines = source.find_test_lines();
        source
    }

    /// Returns the number of tokens.
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    /// Returns the text of a token, or an empty string past the end, so that lookahead needs no bounds check.
    pub fn word(&self, token: usize) -> &str {
        self.tokens.get(token).map_or("", |range| &self.code[range.clone()])
    }

    /// Returns the 1-based line number of a token.
    pub fn line(&self, token: usize) -> usize {
        let offset = self.tokens.get(token).map_or(self.code.len(), |range| range.start);
        self.line_starts.partition_point(|start| *start <= offset)
    }

    /// Returns whether a line is test code: in a file or directory named `tests`, or under `#[cfg(test)]`.
    pub fn is_test(&self, line: usize) -> bool {
        self.path.starts_with("tests/")
            || self.path.contains("/tests/")
            || self.path.ends_with("/tests.rs")
            || self.test_lines.iter().any(|lines| lines.contains(&line))
    }

    /// Returns the token index at which each match of `pattern` starts. `pattern` lists tokens separated by spaces.
    pub fn find(&self, pattern: &str) -> Vec<usize> {
        let words: Vec<&str> = pattern.split(' ').collect();
        let is_match = |token: &usize| words.iter().enumerate().all(|(next, word)| self.word(token + next) == *word);
        (0..self.len()).filter(is_match).collect()
    }

    /// Returns the contents of the string literal that starts at `token`.
    pub fn string(&self, token: usize) -> Option<&'a str> {
        let (open, close) = (self.tokens.get(token)?, self.tokens.get(token + 1)?);
        (self.word(token) == "\"" && self.word(token + 1) == "\"").then(|| &self.text[open.end..close.start])
    }

    /// Returns the index of the token that closes the bracket at `open`, or the end of the file if there is none.
    pub fn closing_bracket(&self, open: usize) -> usize {
        let mut depth = 0;
        for token in open..self.len() {
            match self.word(token) {
                "(" | "[" | "{" => depth += 1,
                ")" | "]" | "}" => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return token;
            }
        }
        self.len()
    }

    /// Returns the index of the `>` that closes the `<` at `open`, or the end of the file if there is none.
    pub fn closing_angle_bracket(&self, open: usize) -> usize {
        let mut depth = 0;
        for token in open..self.len() {
            match self.word(token) {
                "<" => depth += 1,
                ">" if self.word(token - 1) != "-" => depth -= 1, // the arrow of a function type closes nothing
                _ => {}
            }
            if depth == 0 {
                return token;
            }
        }
        self.len()
    }

    /// Returns the name and token range of each inline module, outermost first.
    pub fn inline_modules(&self) -> Vec<(&str, Range<usize>)> {
        let is_inline = |token: &usize| self.word(*token) == "mod" && self.word(token + 2) == "{";
        let module = |token| (self.word(token + 1), token + 2..self.closing_bracket(token + 2));
        (0..self.len()).filter(is_inline).map(module).collect()
    }

    fn find_test_lines(&self) -> Vec<RangeInclusive<usize>> {
        let attribute = "# [ cfg ( test ) ]";
        let after = attribute.split(' ').count();
        let lines = |token| self.line(token)..=self.line(self.closing_bracket(self.body_start(token + after)));
        self.find(attribute).into_iter().map(lines).collect()
    }

    /// Returns the opening brace of the item at `token`, or its semicolon if the item has no body.
    fn body_start(&self, mut token: usize) -> usize {
        while !matches!(self.word(token), "{" | ";" | "") {
            token = match self.word(token) {
                "(" | "[" => self.closing_bracket(token) + 1,
                _ => token + 1,
            };
        }
        token
    }
}

pub fn is_word(token: &str) -> bool {
    token.starts_with(|first: char| first.is_alphabetic() || first == '_')
}

/// Replaces each byte inside comments and literals with a space.
fn blank_literals(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    while code.len() < text.len() {
        let rest = &text[code.len()..];
        match literal_len(rest) {
            Some(length) => push_blanked(&rest[..length], &mut code),
            None => code.push_str(&rest[..token_len(rest)]),
        }
    }
    code
}

/// Returns the length of the word or single character at the start of `rest`.
fn token_len(rest: &str) -> usize {
    let word = rest.find(|ch: char| !ch.is_alphanumeric() && ch != '_').unwrap_or(rest.len());
    word.max(rest.chars().next().map_or(0, char::len_utf8))
}

/// Appends a comment or literal to `code`, replacing everything except line breaks and string quotes with spaces.
fn push_blanked(literal: &str, code: &mut String) {
    let is_string = !literal.starts_with(['/', '\'']);
    let quotes = if is_string { [literal.find('"'), literal.rfind('"')] } else { [None, None] };
    for (at, ch) in literal.char_indices() {
        match ch {
            '\n' => code.push(ch),
            '"' if quotes.contains(&Some(at)) => code.push(ch),
            _ => code.extend(std::iter::repeat_n(' ', ch.len_utf8())),
        }
    }
}

/// Returns the length of the comment or literal at the start of `rest`, if there is one.
fn literal_len(rest: &str) -> Option<usize> {
    match rest.as_bytes()[0] {
        b'/' if rest.starts_with("//") => Some(rest.find('\n').unwrap_or(rest.len())),
        b'/' if rest.starts_with("/*") => Some(block_comment_len(rest)),
        b'\'' => char_literal_len(rest),
        b'"' => Some(string_len(rest)),
        b'r' | b'b' | b'c' => prefixed_string_len(rest),
        _ => None,
    }
}

/// Returns the length of a block comment, including any nested block comments.
fn block_comment_len(rest: &str) -> usize {
    let mut depth = 0;
    let mut at = 0;
    while at < rest.len() {
        let two = &rest.as_bytes()[at..rest.len().min(at + 2)];
        match two {
            b"/*" => (depth, at) = (depth + 1, at + 2),
            b"*/" => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    rest.len()
}

/// Returns the length of a character literal (`'a'`), or `None` for a lifetime (`'a`).
fn char_literal_len(rest: &str) -> Option<usize> {
    let mut chars = rest.char_indices().skip(1);
    let (_, first) = chars.next()?;
    let (second_at, second) = chars.next()?;
    if first == '\\' {
        let escaped_end = second_at + second.len_utf8(); // skip the escaped character, which may itself be a quote
        return rest[escaped_end..].find('\'').map(|end| escaped_end + end + 1);
    }
    (second == '\'').then_some(second_at + 1)
}

fn string_len(rest: &str) -> usize {
    let mut escaped = false;
    for (at, ch) in rest.char_indices().skip(1) {
        match ch {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => return at + 1,
            _ => {}
        }
    }
    rest.len()
}

/// Returns the length of a prefixed string (`b"…"`, `c"…"`, `r"…"`, `br#"…"#`), or `None` for an identifier (`r#type`).
fn prefixed_string_len(rest: &str) -> Option<usize> {
    let prefix = token_len(rest);
    let quoted = &rest[prefix..];
    match &rest[..prefix] {
        "b" | "c" if quoted.starts_with('"') => Some(prefix + string_len(quoted)),
        "r" | "br" | "cr" => {
            let hashes = quoted.len() - quoted.trim_start_matches('#').len();
            let inside = quoted[hashes..].strip_prefix('"')?;
            let end = format!("\"{}", "#".repeat(hashes));
            let opened = prefix + hashes + 1;
            Some(inside.find(&end).map_or(rest.len(), |at| opened + at + end.len()))
        }
        _ => None,
    }
}

fn tokenize(code: &str) -> Vec<Range<usize>> {
    let mut tokens = Vec::new();
    let mut at = 0;
    while at < code.len() {
        let rest = &code[at..];
        let length = if rest.starts_with("::") { 2 } else { token_len(rest) };
        if !rest.starts_with(char::is_whitespace) {
            tokens.push(at..at + length);
        }
        at += length;
    }
    tokens
}

mod tests {
    use super::*;

    /// Returns the tokens of `text`, separated by spaces.
    fn words(text: &str) -> String {
        let source = Source::read("src/kafka_wire/frame.rs", text);
        (0..source.len()).map(|token| source.word(token)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn comments_produce_no_tokens() {
        assert_eq!(words("a // b \" '\nc"), "a c");
        assert_eq!(words("/// a \" b\n//! c\nd"), "d");
        assert_eq!(words("a /* b /* c */ \" d */ e"), "a e");
        assert_eq!(words("a /* never closed"), "a");
        assert_eq!(words("a / b"), "a / b");
        assert_eq!(words("a /* ü */ b"), "a b");
    }

    #[test]
    fn strings_keep_only_their_quotes() {
        assert_eq!(words(r#"f("a // b", c)"#), r#"f ( " " , c )"#);
        assert_eq!(words(r#"f("a \" b \\", c)"#), r#"f ( " " , c )"#);
        assert_eq!(words(r#"b"a" c"d" e"#), r#"" " " " e"#);
        assert_eq!(words("\"never closed"), "\"");
    }

    #[test]
    fn raw_strings_end_at_matching_hashes() {
        assert_eq!(words(r####"r"a\" b"####), r#"" " b"#);
        assert_eq!(words(r####"r#"a "b" // c"# d"####), r#"" " d"#);
        assert_eq!(words(r####"br##"a "# b"## c"####), r#"" " c"#);
        assert_eq!(words(r####"for r#type in ber"####), "for r # type in ber");
    }

    #[test]
    fn distinguishes_char_literals_from_lifetimes() {
        assert_eq!(words("['{', '\"', '\\'', '\\\\', '\\u{7b}', b'}', 'ü'] x"), "[ , , , , , b , ] x");
        assert_eq!(words("fn f<'a, 'b>(x: &'a str) -> &'static str"), {
            "fn f < ' a , ' b > ( x : & ' a str ) - > & ' static str"
        });
    }

    #[test]
    fn preserves_line_numbers() {
        let source = Source::read("src/kafka_wire/frame.rs", "/* one\n two */ \"three\nfour\"\nfive 'ü' six");
        let line_of = |word: &str| source.find(word).into_iter().map(|token| source.line(token)).collect::<Vec<_>>();
        assert_eq!(line_of("five"), [4]);
        assert_eq!(line_of("six"), [4]);
        assert_eq!(source.string(0), Some("three\nfour"));
    }

    #[test]
    fn test_code_ends_with_its_block() {
        let text = "fn a() {}\n#[cfg(test)]\n#[rustfmt::skip]\nmod tests {\n  const S: &str = \"}\";\n}\nfn b() {}";
        let source = Source::read("src/kafka_wire/frame.rs", text);
        assert_eq!((1..=7).filter(|line| source.is_test(*line)).collect::<Vec<_>>(), [2, 3, 4, 5, 6]);

        let declared = Source::read("src/kafka_wire/frame.rs", "#[cfg(test)]\nmod tests;\nfn b() {}");
        assert_eq!((1..=3).filter(|line| declared.is_test(*line)).collect::<Vec<_>>(), [1, 2]);
    }
}
