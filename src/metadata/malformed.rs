//! The error that the decoders of metadata records and of controller commands share.

/// The reason why a metadata record could not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MalformedRecord {
    #[error("invalid protobuf message")]
    Protobuf,
    #[error("unknown record type")]
    UnknownKind,
    #[error("field {0} has an unknown value")]
    UnknownValue(&'static str),
    #[error("field {0} is missing")]
    Missing(&'static str),
    #[error("field {0} is not 16 bytes long")]
    InvalidId(&'static str),
    #[error("field {0} does not have one entry for each partition")]
    Column(&'static str),
    #[error("field {0} is out of range")]
    OutOfRange(&'static str),
}
