//! Parses the JAAS syntax of `sasl.jaas.config`: `MODULE FLAG name="value" ...;`.
//!
//! Errors never quote the text, because it contains passwords.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// One login module with its options. It has no `Debug`, because the options contain passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct JaasConfig {
    /// The Java class name of the login module.
    pub module: String,
    pub options: BTreeMap<String, String>,
}

/// A syntax error in a JAAS configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}; expected MODULE required name=\"value\" ...;")]
pub struct JaasError(&'static str);

#[derive(PartialEq, Eq)]
enum Token {
    Text(String),
    Equals,
    Semicolon,
}

/// Parses a configuration, which must have exactly one login module, as in Kafka.
pub fn parse(text: &str) -> Result<JaasConfig, JaasError> {
    const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];
    let tokens = tokenize(text)?;
    let [Token::Text(module), Token::Text(flag), rest @ ..] = tokens.as_slice() else {
        return Err(JaasError("the login module or its control flag is missing"));
    };
    if !FLAGS.iter().any(|known| known.eq_ignore_ascii_case(flag)) {
        return Err(JaasError("the control flag is invalid"));
    }
    let mut rest = rest;
    let mut options = BTreeMap::new();
    while let [Token::Text(name), Token::Equals, Token::Text(value), others @ ..] = rest {
        options.insert(name.clone(), value.clone());
        rest = others;
    }
    match rest {
        [Token::Semicolon] => Ok(JaasConfig { module: module.clone(), options }),
        [] => Err(JaasError("the final semicolon is missing")),
        [Token::Semicolon, ..] => Err(JaasError("there is more than one login module")),
        _ => Err(JaasError("an option has no value")),
    }
}

fn tokenize(text: &str) -> Result<Vec<Token>, JaasError> {
    let is_word = |c: &char| !c.is_whitespace() && !"=;\"'/".contains(*c);
    let mut chars = text.chars().peekable();
    let mut tokens = Vec::new();
    while let Some(first) = chars.next() {
        match first {
            '=' => tokens.push(Token::Equals),
            ';' => tokens.push(Token::Semicolon),
            '"' | '\'' => tokens.push(Token::Text(read_quoted(&mut chars, first)?)),
            '/' if chars.next_if_eq(&'/').is_some() => while chars.next_if(|c| *c != '\n').is_some() {},
            '/' if chars.next_if_eq(&'*').is_some() => {
                while chars.next().is_some_and(|c| c != '*' || chars.next_if_eq(&'/').is_none()) {}
            }
            '/' => return Err(JaasError("a value that contains a slash must be quoted")),
            _ if first.is_whitespace() => {}
            _ => {
                let rest = std::iter::from_fn(|| chars.next_if(is_word));
                tokens.push(Token::Text(std::iter::once(first).chain(rest).collect()));
            }
        }
    }
    Ok(tokens)
}

/// Reads up to the closing `quote`, with the escape sequences of Java's `StreamTokenizer`.
fn read_quoted(chars: &mut Peekable<Chars<'_>>, quote: char) -> Result<String, JaasError> {
    let unclosed = JaasError("a quote is not closed");
    let mut value = String::new();
    loop {
        match chars.next().ok_or(unclosed)? {
            c if c == quote => return Ok(value),
            '\\' => value.push(match chars.next().ok_or(unclosed)? {
                'a' => '\x07',
                'b' => '\x08',
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\x0b',
                first @ '0'..='7' => {
                    let rest = std::iter::from_fn(|| chars.next_if(|c| c.is_digit(8)));
                    let digits = std::iter::once(first).chain(rest).take(if first <= '3' { 3 } else { 2 });
                    char::from(digits.fold(0, |code, digit| code * 8 + (digit as u8 - b'0')))
                }
                other => other,
            }),
            c => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;
    use crate::base::tests::{mutate, seeds};

    const EXAMPLE: &str = r#"a.b.Module Required /* "note" **/ user_a-b=word // end of line
        user_c = "x=\"; \\ \n\101//" "user_d@e"='it"s';"#;

    #[test]
    fn parses_words_quotes_escapes_and_comments() {
        let config = parse(EXAMPLE).unwrap();
        let options: Vec<_> = config.options.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(config.module, "a.b.Module");
        assert_eq!(options, [("user_a-b", "word"), ("user_c", "x=\"; \\ \nA//"), ("user_d@e", "it\"s")]);
    }

    #[test]
    fn names_the_syntax_error() {
        for (text, expected) in [
            ("", "the login module or its control flag is missing"),
            ("M always;", "the control flag is invalid"),
            ("M required a=b", "the final semicolon is missing"),
            ("M required; N required;", "there is more than one login module"),
            ("M required a=;", "an option has no value"),
            ("M required a=\"b;", "a quote is not closed"),
            ("M required a=/b;", "a value that contains a slash must be quoted"),
        ] {
            assert_eq!(parse(text).err(), Some(JaasError(expected)), "{text}");
        }
    }

    /// To fuzz for longer, run `DOHLE_FUZZ_SECONDS=600 cargo test --lib mutated_jaas`.
    #[test]
    fn mutated_jaas_never_panics_and_any_quoted_value_survives() {
        for seed in seeds(5_000) {
            let text = String::from_utf8_lossy(&mutate(&mut Rng::new(seed), EXAMPLE.as_bytes())).into_owned();
            drop(parse(&text));
            let quoted = format!("M required a=\"{}\";", text.replace('\\', "\\\\").replace('"', "\\\""));
            assert_eq!(parse(&quoted).unwrap().options["a"], text, "seed {seed}");
        }
    }
}
