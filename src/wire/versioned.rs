//! Data that says its own version: what is stored, or rides inside a message, rather than standing behind a header.

use std::fmt;

use bytes::Bytes;

use super::api::Versions;
use super::reader::{DecodeError, Reader};
use super::writer::{EncodeError, Writer};

/// Fields behind two bytes with their version, with the fields of all versions.
pub trait Versioned: Clone + Default + PartialEq + fmt::Debug + Send + Sync + 'static {
    /// `OffsetCommitValue`.
    const NAME: &'static str;
    const VERSIONS: Versions;
    /// The first version with compact lengths and tagged fields.
    const FLEXIBLE_FROM: Option<i16>;

    /// The version in which Kafka 4.3 writes this.
    fn version(&self) -> i16;

    /// Reads the fields that `version` has; the others get their defaults. The generated half of [`Self::decode`].
    fn read(version: i16, r: &mut Reader) -> Result<Self, DecodeError>;

    /// Writes the fields that `version` has. The generated half of [`Self::encode`].
    fn write(&self, version: i16, w: &mut Writer);

    /// Bytes behind the last field are ignored, as Kafka does.
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (version, fields) = split_version(bytes).map_err(|error| error.in_message(Self::NAME, -1))?;
        if !Self::VERSIONS.contain(version) {
            return Err(DecodeError::version(Self::NAME, version));
        }
        let mut r = Reader::new(fields, Self::is_flexible(version));
        Self::read(version, &mut r).map_err(|error| error.in_message(Self::NAME, version))
    }

    fn encode(&self, w: &mut Writer) -> Result<Bytes, EncodeError> {
        let version = self.version();
        w.begin_value();
        w.message(Self::NAME, version, Self::is_flexible(version));
        w.int16(version);
        self.write(version, w);
        Ok(w.finish()?.into_body())
    }

    fn is_flexible(version: i16) -> bool {
        Self::FLEXIBLE_FROM.is_some_and(|from| version >= from)
    }
}

/// The version, and the fields behind it.
pub(super) fn split_version(bytes: Bytes) -> Result<(i16, Bytes), DecodeError> {
    let mut r = Reader::new(bytes, false);
    let version = r.int16("version")?;
    Ok((version, r.rest()))
}
