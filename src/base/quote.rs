//! Quotes a client's input in an error message or a log line.
//!
//! A client chooses the length and the characters of a name. Escaping makes control characters several times longer,
//! so a message that repeated the whole name would cost far more than the request did.

use std::borrow::Cow;
use std::fmt;

/// The number of characters that a message quotes. Every valid topic name fits.
const MAX_QUOTED_CHARS: usize = 255;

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
