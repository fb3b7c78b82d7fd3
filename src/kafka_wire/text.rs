//! [`Text`], a string that shares memory with the frame that it was decoded from.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::str::Utf8Error;

use bytes::Bytes;
use bytestring::ByteString;

/// A reference-counted UTF-8 string that dereferences to `str`.
///
/// A `Text` keeps its entire frame in memory. Call [`detached`](Self::detached) to store one beyond the request.
///
/// The UTF-8 is validated once, on construction. A conversion to `str` must take constant time, because a lookup by
/// `&str` converts every key that it visits, and clients choose the lengths of those keys.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(ByteString);

impl Text {
    pub const fn from_static(text: &'static str) -> Self {
        Self(ByteString::from_static(text))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a copy that does not keep the frame in memory.
    pub fn detached(&self) -> Self {
        Self::from(self.as_str())
    }
}

impl TryFrom<Bytes> for Text {
    type Error = Utf8Error;

    #[inline]
    fn try_from(bytes: Bytes) -> Result<Self, Utf8Error> {
        ByteString::try_from(bytes).map(Self)
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self(ByteString::from(text))
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl AsRef<str> for Text {
    fn as_ref(&self) -> &str {
        self
    }
}

/// Allows looking up `Text` map keys by `&str`.
impl Borrow<str> for Text {
    fn borrow(&self) -> &str {
        self
    }
}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state); // `Borrow` requires the same hash as `str`
    }
}

impl PartialEq<str> for Text {
    fn eq(&self, other: &str) -> bool {
        self.as_str() == other
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        self.as_str() == *other
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::{BTreeMap, HashMap};

    #[test]
    fn text_keys_can_be_looked_up_by_str() {
        let hashed = HashMap::from([(Text::from("orders"), 1)]);
        let ordered = BTreeMap::from([(Text::from("orders"), 2)]);
        assert_eq!((hashed.get("orders"), ordered.get("orders")), (Some(&1), Some(&2)));
    }

    /// This test would run for hours if each lookup read the whole key.
    #[test]
    fn a_lookup_does_not_depend_on_the_length_of_the_keys() {
        let map = BTreeMap::from([(Text::from("é".repeat(8 << 20)), ())]);
        assert!((0..250_000).all(|_| !map.contains_key("z")));
    }

    #[test]
    fn text_is_utf8_and_a_slice_of_its_frame() {
        assert!(Text::try_from(Bytes::from_static(b"\xff")).is_err());

        let frame = Bytes::from(vec![b'a'; 64]);
        let text = Text::try_from(frame.slice(8..16)).unwrap();
        assert_eq!(text, "aaaaaaaa");
        assert_eq!(text.as_bytes().as_ptr(), frame[8..].as_ptr());
        assert_ne!(text.detached().as_bytes().as_ptr(), frame[8..].as_ptr());
    }
}
