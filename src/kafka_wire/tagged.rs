//! Tagged fields (KIP-482): optional fields that can be added to a message without a new version.

use bytes::Bytes;

/// The tagged fields of a struct that are not in the schema, in ascending tag order.
///
/// This is nearly always empty, and then needs no allocation.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TaggedFields(Box<[TaggedField]>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaggedField {
    pub tag: u32,
    pub bytes: Bytes,
}

impl TaggedFields {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> std::slice::Iter<'_, TaggedField> {
        self.0.iter()
    }
}

impl From<Vec<TaggedField>> for TaggedFields {
    /// Wraps the fields without sorting them. The reader has already checked that the tags are ascending.
    fn from(fields: Vec<TaggedField>) -> Self {
        Self(fields.into_boxed_slice())
    }
}

/// A bit set that selects which of the schema's tagged fields to write.
#[derive(Clone, Copy, Default, Debug)]
pub struct KnownTags(u32);

impl KnownTags {
    pub fn add(&mut self, tag: u32) {
        self.0 |= 1 << tag; // the schema compiler rejects tags above 31
    }

    pub fn contains(self, tag: u32) -> bool {
        tag < u32::BITS && self.0 & (1 << tag) != 0
    }

    pub fn count(self) -> u32 {
        self.0.count_ones()
    }

    /// Returns the tags in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u32> {
        (0..u32::BITS).filter(move |tag| self.contains(*tag))
    }
}
