//! The number that identifies the format of a node's files, and the error for data in another format.
//!
//! The number is stored in each place that can reach a node separately: `node.toml` for the data directory,
//! `meta.properties` for each log directory, and the first line of a metadata backup. It is checked before anything is
//! locked or written, so the build that wrote the data can still use it afterwards.

use std::fmt::Display;

use super::error::HintedError;

/// The only data format that this build reads and writes.
///
/// Do not raise this number, because nodes would then refuse the data of every release. A change to a stored format,
/// including the metadata records and the state hash, needs a feature level instead, so that clusters can be upgraded.
/// `tests/it/clients/releases.rs` enforces that this build still reads the archived files of each release.
pub const DATA_FORMAT: u32 = 17;

/// The error for a directory or backup that is not in [`DATA_FORMAT`].
#[derive(Debug, thiserror::Error)]
#[error(
    "{subject} is in data format {found}, but this build of Dohle reads only format {DATA_FORMAT}. Nothing was changed"
)]
pub struct FormatMismatch {
    subject: String,
    found: u32,
}

impl FormatMismatch {
    /// Returns what the operator can do about the error.
    pub fn hint(&self) -> &'static str {
        if self.found > DATA_FORMAT {
            return "use the newer build that wrote it";
        }
        "use the build that wrote it, or start a new cluster with empty directories. See docs/upgrade.md"
    }
}

impl From<&FormatMismatch> for HintedError {
    fn from(error: &FormatMismatch) -> Self {
        Self::new(error.to_string()).with_hint(error.hint())
    }
}

/// Fails unless `found` is [`DATA_FORMAT`]. `subject` names the data in the error, for example "the backup".
pub(crate) fn check_format(subject: impl Display, found: u32) -> Result<(), FormatMismatch> {
    if found == DATA_FORMAT { Ok(()) } else { Err(FormatMismatch { subject: subject.to_string(), found }) }
}
