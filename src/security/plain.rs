//! The PLAIN mechanism (RFC 4616), in which a client sends its name and password in one message.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

/// Parses `[AUTHORIZATION_ID] NUL USER NUL PASSWORD`, and returns the user and the password.
///
/// Returns `None` if the message is malformed, or if the client asks to act as another user.
pub fn parse(message: &[u8]) -> Option<(&str, &str)> {
    let mut fields = str::from_utf8(message).ok()?.split('\0');
    let authorization_id = fields.next()?;
    let user = fields.next()?;
    let password = fields.next()?;
    let is_complete = !user.is_empty() && !password.is_empty() && fields.next().is_none();
    (is_complete && (authorization_id.is_empty() || authorization_id == user)).then_some((user, password))
}

/// Compares passwords in constant time. They are hashed first, so that the time does not reveal equal lengths.
pub(crate) fn is_same_password(expected: &str, given: &str) -> bool {
    let [expected, given] = [expected, given].map(|password| digest(&SHA256, password.as_bytes()));
    verify_slices_are_equal(expected.as_ref(), given.as_ref()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_examples_of_rfc_4616() {
        assert_eq!(parse(b"\0tim\0tanstaaftanstaaf"), Some(("tim", "tanstaaftanstaaf")));
        assert_eq!(parse(b"Kurt\0Kurt\0xipj3plmq"), Some(("Kurt", "xipj3plmq")));
        assert_eq!(parse(b"Ursel\0Kurt\0xipj3plmq"), None, "a user must not act as another");
    }

    #[test]
    fn rejects_malformed_messages() {
        for message in [&b""[..], b"\0\0", b"\0tim\0", b"\0\0word", b"tim\0word", b"\0tim\0word\0", b"\0t\xff\0word"] {
            assert_eq!(parse(message), None, "{message:?}");
        }
    }

    #[test]
    fn only_identical_passwords_match() {
        assert_eq!(["word", "Word", "wor", ""].map(|it| is_same_password("word", it)), [true, false, false, false]);
    }
}
