//! Quotes a client's input in an error message, a log line or a suggested command.
//!
//! A client chooses the length and the characters of a name. Escaping makes control characters several times longer,
//! so a message that repeated the whole name would cost far more than the request did.

use std::borrow::Cow;
use std::fmt;

/// The number of characters that a message quotes. Every valid topic name fits.
const MAX_QUOTED_CHARS: usize = 255;

/// The longest name that a suggested command repeats. A group's id can have 32 KiB.
const MAX_WORD_BYTES: usize = 1024;

/// Displays the start of a client's input with its control characters escaped, and `...` in place of the rest.
pub(crate) fn excerpt(input: &str) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        let mut characters = input.chars();
        for character in characters.by_ref().take(MAX_QUOTED_CHARS) {
            if character.is_control() {
                write!(f, "{}", character.escape_debug())?;
            } else {
                write!(f, "{character}")?;
            }
        }
        if characters.next().is_some() { f.write_str("...") } else { Ok(()) }
    })
}

/// Removes the middle of a message that is longer than `max_bytes`. The end stays, because it often has the reason.
pub(crate) fn shorten(message: &str, max_bytes: usize) -> Cow<'_, str> {
    const GAP: &str = " ... ";
    if message.len() <= max_bytes {
        return Cow::Borrowed(message);
    }
    let half = max_bytes.saturating_sub(GAP.len()) / 2;
    let start = &message[..message.floor_char_boundary(half)];
    let end = &message[message.ceil_char_boundary(message.len() - half)..];
    Cow::Owned([start, GAP, end].concat())
}

/// Formats a `dohle` command for a shell. It ends with `names` that a user has chosen, and that must not be taken for
/// flags. Returns `None` if a word cannot be quoted safely.
pub(crate) fn format_command(arguments: &[&str], names: &[&str]) -> Option<String> {
    let separator: &[&str] = if names.iter().any(|name| name.starts_with('-')) { &["--"] } else { &[] };
    let words: Option<Vec<String>> = arguments.iter().chain(separator).chain(names).copied().map(quote).collect();
    Some(format!("dohle {}", words?.join(" ")))
}

/// Quotes one word for a shell. Returns `None` if shells or terminals could disagree about it, or if it has a backtick,
/// which would end the command early in a hint.
fn quote(word: &str) -> Option<String> {
    let is_visible = |c: char| c.is_alphanumeric() || c == ' ' || c.is_ascii_graphic() && !matches!(c, '\\' | '`');
    if word.is_empty() || word.len() > MAX_WORD_BYTES || !word.chars().all(is_visible) {
        None
    } else if word.chars().all(|c| c.is_ascii_alphanumeric() || "._-:,/=".contains(c)) && !word.starts_with('=') {
        Some(word.to_owned())
    } else {
        Some(format!("'{}'", word.replace('\'', r"'\''")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_loses_its_middle() {
        assert_eq!(shorten("aäääääääz", 16), "aäääääääz");
        assert_eq!(shorten("aäääääääz", 13), "aä ... äz");
    }

    #[test]
    fn input_is_escaped_and_shortened() {
        assert_eq!(excerpt("it's\n").to_string(), "it's\\n");
        let longest = "ä".repeat(MAX_QUOTED_CHARS);
        assert_eq!(excerpt(&longest).to_string(), longest);
        assert_eq!(excerpt(&format!("{longest}x")).to_string(), format!("{longest}..."));
    }
}
