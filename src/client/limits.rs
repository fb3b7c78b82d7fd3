//! The limits on the memory that the built-in Kafka client uses for responses and records.

/// The largest response that the built-in client accepts. One large batch can exceed the requested fetch size.
pub(crate) const MAX_CLIENT_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

/// The size of one batch after a console command has decompressed it. A reader holds one such batch at a time.
pub(crate) const MAX_READER_BATCH_BYTES: usize = 32 * 1024 * 1024;

/// The records that a console command prints and commits at once. A chunk ends with the record that reaches a limit.
/// The limits keep the encoding of a gRPC message short, because it happens on the admin port's thread.
pub(super) const MAX_READER_CHUNK_RECORDS: usize = 2_000;
pub(crate) const MAX_READER_CHUNK_BYTES: usize = 256 * 1024;

/// The budget for decoding the assignments or the subscriptions of one group, whose bytes its members choose. An entry
/// costs `KAFKA_REQUEST_ENTRY_BYTES`, so this allows about 250,000 partitions or topics, which take about 10 MB.
pub(super) const MAX_DECODED_GROUP_BYTES: usize = 64 * 1024 * 1024;
