//! The limits on the size of Kafka messages and of their strings.

/// Maximum length of a string in a request, as in Kafka. Older protocol versions and coordinator records store the
/// length in 16 bits, so a longer string could not be returned to other clients or written to a log.
pub(crate) const MAX_KAFKA_STRING_BYTES: usize = i16::MAX as usize;

/// Maximum size of an encoded message, not counting record batches (`fetch.max.bytes` limits those). This is Kafka's
/// default limit on requests, and holds the metadata of more than a million partitions.
pub(crate) const MAX_KAFKA_MESSAGE_BYTES: usize = 100 * 1024 * 1024;
