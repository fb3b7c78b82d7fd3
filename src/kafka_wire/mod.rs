//! Encodes and decodes the Kafka protocol.
//!
//! A frame consists of a length, a header and a message. The [`header`] identifies the [`api`] and its version. Each of
//! the [`messages`] is one plain struct for all versions, so a handler only checks the version where the behaviour
//! differs.
//!
//! ```text
//! frame  --RequestHeader::decode-->  header, body  --Message::decode-->  ProduceRequest
//! frame  <--Frame::response-------  header, ProduceResponse
//! ```
//!
//! The records in [`internal_topics`] and the payloads of the classic [`consumer_protocol`] use the same
//! encoding, but start with their own version number.
//!
//! The structs are generated from the schemas in `proto/kafka/`, whose language is documented in
//! `proto/kafka/compiler/mod.rs`. Generated code only determines the order of the fields. Bytes are encoded and
//! validated in [`reader`] and [`writer`]:
//!
//! - The reader does not trust its input. It never panics or allocates based on a declared length alone, and its errors
//!   name the message, the field and the byte position.
//! - Decoded strings, bytes and records are slices of the frame. Outgoing records are sent without copying, from memory
//!   or from a file.
//! - Unknown tagged fields are preserved, in order.
//!
//! The record format is in `record/`, authorization in `server/kafka/auth.rs`, and sockets in `server/`. Kafka's
//! replication and controller APIs are not implemented, because Dohle's nodes use `grpc/`.

pub mod api;
pub mod budget;
pub mod error;
pub(crate) mod limits;

pub mod message;
pub mod messages;

pub mod consumer_protocol;
pub mod internal_topics;

pub mod reader;
pub mod tagged;
pub mod text;
pub mod writer;

pub mod frame;
pub mod header;

pub use api::ApiKey;
pub use error::ErrorCode;
pub use frame::{Frame, Records};
pub use header::RequestHeader;
pub use message::{Message, Request, Versioned};
pub use reader::DecodeError;
pub use text::Text;
pub use writer::{EncodeError, Writer};

use crate::base::ids::Uuid;
