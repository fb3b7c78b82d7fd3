//! The result of a request: a response, and the records that must be committed before it is sent.

use bytes::Bytes;
use serde::Serialize;

use super::messages::ErrorMessage;
use crate::base::quote::shorten;
use crate::coordinator::LogRecord;

/// Maximum length of an error's message, which may repeat a client's input. It has room for the longest list of
/// incompatibilities, with over a kilobyte for each.
const MAX_REGISTRY_ERROR_BYTES: usize = 64 * 1024;

/// Confluent's error codes.
pub(super) mod code {
    pub const BAD_REQUEST: u32 = 400;
    pub const FORBIDDEN: u32 = 40301;
    pub const SUBJECT_NOT_FOUND: u32 = 40401;
    pub const VERSION_NOT_FOUND: u32 = 40402;
    pub const SCHEMA_NOT_FOUND: u32 = 40403;
    pub const SUBJECT_SOFT_DELETED: u32 = 40404;
    pub const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
    pub const VERSION_SOFT_DELETED: u32 = 40406;
    pub const VERSION_NOT_SOFT_DELETED: u32 = 40407;
    pub const CONFIG_NOT_FOUND: u32 = 40408;
    pub const MODE_NOT_FOUND: u32 = 40409;
    pub const INCOMPATIBLE_SCHEMA: u32 = 409;
    pub const INVALID_SCHEMA: u32 = 42201;
    pub const INVALID_VERSION: u32 = 42202;
    pub const INVALID_CONFIG: u32 = 42203;
    pub const INVALID_MODE: u32 = 42204;
    pub const NOT_PERMITTED: u32 = 42205;
    pub const REFERENCE_EXISTS: u32 = 42206;
    pub const INVALID_SUBJECT: u32 = 42208;
    pub const SCHEMA_TOO_LARGE: u32 = 42209;
}

/// The result of a request: the leader appends `records` in order and responds once they are committed.
pub struct Outcome {
    pub response: Response,
    /// Every prefix of these records leaves a valid state, so they may be split into several batches.
    pub records: Vec<LogRecord>,
    /// The change that the records make, for the log.
    pub event: Option<RegistryEvent>,
}

impl From<Response> for Outcome {
    fn from(response: Response) -> Self {
        Self { response, records: Vec::new(), event: None }
    }
}

/// A change that a request makes.
#[derive(Clone, PartialEq, Debug)]
pub enum RegistryEvent {
    Registered {
        subject: String,
        version: i32,
        id: i32,
    },
    Deleted {
        subject: String,
        versions: Vec<i32>,
        is_permanent: bool,
    },
    /// `setting` is `config` or `mode`. `subject` is `None` for the global one, and `value` for a removal.
    Configured {
        subject: Option<String>,
        setting: &'static str,
        value: Option<String>,
    },
}

/// An HTTP status and a body in the registry's media type.
#[derive(Clone, PartialEq, Debug)]
pub struct Response {
    pub status: u16,
    pub body: Bytes,
}

impl Response {
    /// Builds `{"error_code":…,"message":…}`. The HTTP status is the first three digits of `code`.
    pub fn error(code: u32, message: &str) -> Self {
        let status = if code < 1000 { code } else { code / 100 };
        let message = shorten(message, MAX_REGISTRY_ERROR_BYTES).into_owned();
        let body = to_json(&ErrorMessage { error_code: code, message });
        Self { status: status.try_into().unwrap_or(500), body }
    }

    pub(super) fn json(body: &impl Serialize) -> Self {
        Self { status: 200, body: to_json(body) }
    }

    pub(super) fn text(body: &str) -> Self {
        Self { status: 200, body: Bytes::copy_from_slice(body.as_bytes()) }
    }
}

/// Returns an error response as the `Err` of a handler.
pub(super) fn fail<T>(code: u32, message: impl AsRef<str>) -> Result<T, Response> {
    Err(Response::error(code, message.as_ref()))
}

pub(super) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the registry's messages have only string keys").into()
}
