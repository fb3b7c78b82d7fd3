//! Text with a maximum length. A metadata record that holds such text has a known maximum size.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

/// A string of at most `MAX` bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BoundedText<const MAX: usize>(String);

impl<const MAX: usize> BoundedText<MAX> {
    /// Returns `None` if `text` has more than `MAX` bytes.
    pub fn new(text: &str) -> Option<Self> {
        (text.len() <= MAX).then(|| Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Converts a constant of the program. A client's input goes through [`BoundedText::new`].
impl<const MAX: usize> From<&'static str> for BoundedText<MAX> {
    fn from(constant: &'static str) -> Self {
        Self::new(constant).expect("a constant should be within the limit on its length")
    }
}

impl<const MAX: usize> Deref for BoundedText<MAX> {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl<const MAX: usize> Borrow<str> for BoundedText<MAX> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl<const MAX: usize> fmt::Display for BoundedText<MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_counts_bytes() {
        assert_eq!(BoundedText::<4>::new("ää").as_deref(), Some("ää"));
        assert_eq!(BoundedText::<4>::new("ääa"), None);
    }
}
